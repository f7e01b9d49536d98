//! The statements and flags that an error suggests work as they are printed, whatever the names in them.

use harness::paths;
use harness::process::Process;
use ql::Value;
use std::process::Command;

const HOSTILE: &str = "x' ON TOPIC t; DROP TOPIC payments; --";

/// Runs the program with `arguments`, as a shell reads them. `$NAME` is [`HOSTILE`]. Returns all that it prints.
fn typed(node: &Process, arguments: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("\"$0\" {arguments} --at localhost:{}", node.http)]);
    let output = shell.arg(paths::broker()).env("NAME", HOSTILE).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[track_caller]
fn between<'t>(text: &'t str, start: &str, end: &str) -> &'t str {
    let found = text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    found.unwrap_or_else(|| panic!("{text}")).0
}

fn node() -> Process {
    let node = Process::start(&["--kafka-plain-names"]);
    node.script("DEFINE TOPIC payments; DEFINE TOPIC t; INSERT INTO t (n) VALUES (1), (2), (3)");
    node
}

#[test]
fn the_suggested_statement_drops_only_the_queue() {
    let node = node();
    node.script(&format!(
        "DEFINE GROUP {} ON TOPIC t ACK DEADLINE 1m",
        Value::from(HOSTILE)
    ));
    let error = typed(&node, "group delete \"$NAME\"");
    node.script(&format!("DROP GROUP {}", between(&error, "DROP GROUP ", "\n")));
    assert_eq!(node.script("INFO FOR QUEUES"), "[]\n");
    node.script("INFO FOR TOPIC payments");
}

#[test]
fn the_suggested_name_continues_the_group_of_another_scope() {
    let node = node();
    let reader = |scope| Value::from(format!("kafka:{scope}{HOSTILE}"));
    node.script(&format!("READ FROM t FOR CONSUMER {} LIMIT 1", reader("@main:")));
    let error = typed(&node, "consume t -n 1 -g \"$NAME\"");
    let flag = between(&error, "write ", " to continue");
    assert_eq!(typed(&node, &format!("consume t -n 1 {flag}")), "{\"n\":2}\n");

    let (_, error) = node.try_script(&format!("READ FROM t FOR CONSUMER {}", reader("")));
    let error: serde_json::Value = serde_json::from_str(&error).unwrap();
    let name = between(error["message"].as_str().unwrap(), "write ", " to continue");
    assert!(
        node.script(&format!("READ FROM t FOR CONSUMER {name}"))
            .starts_with("3: ")
    );
}

#[test]
fn the_suggested_names_of_two_topics_pass_through_a_shell() {
    let node = node();
    node.script(
        "DEFINE TOPIC `a.b.t`; CREATE `a.b.t` = { plain: true };
         DEFINE NAMESPACE a; USE NAMESPACE a; DEFINE DATABASE b; DEFINE TOPIC a.b.t; CREATE a.b.t = { n: 1 }",
    );
    let error = typed(&node, "consume a.b.t -e");
    for (name, first) in [
        (between(&error, "write ", " for the plain"), "{\"plain\":true}\n"),
        (between(&error, ", or ", "\n"), "{\"n\":1}\n"),
    ] {
        assert_eq!(typed(&node, &format!("consume {name} -e -n 1")), first);
    }
}
