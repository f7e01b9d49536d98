//! Redrive: dead letters return to their original topic.

use super::file::{ConnectorFile, Read, read};
use harness::process::Process;
use harness::wait::until_some;

/// A run that rejects all values with a `bad` field.
const RUN: &str = r#"
import json, sys
for line in sys.stdin:
    event = json.loads(line)
    bad = "bad" in event["data"]["value"]
    print(json.dumps({"id": event["id"], "status": 422 if bad else 202, "error": "it is bad"}), flush=True)
"#;

fn node() -> Process {
    let node = Process::with_database();
    node.script(
        "USE NAMESPACE shop DATABASE orders; DEFINE TOPIC payments PARTITIONS 3 BY customer; DEFINE TOPIC dead",
    );
    node
}

/// A connector for a group. All groups share one dead-letter topic.
fn connector(node: &Process, group: &str) -> ConnectorFile {
    let settings = format!(
        "group.id = \"{group}\"\n[source]\ntopics = [\"payments\"]\n\
         [deliver]\nexec = [\"python3\", \"run.py\"]\ndead_letter = \"dead\"\n"
    );
    let connector = ConnectorFile::new(node, &settings);
    std::fs::write(connector.dir.path().join("run.py"), RUN).expect("a file");
    connector
}

/// Runs a connector until the dead-letter topic has `dead_letters` records.
fn run_until_dead_letters(node: &Process, connector: &ConnectorFile, dead_letters: usize) {
    let running = connector.start("run", &[]);
    until_some("dead letters", || {
        (read(node, "dead").len() == dead_letters).then_some(())
    });
    running.interrupt();
    assert_eq!(running.end().status, Some(0));
}

#[test]
#[ignore = "needs Python"]
fn dead_letters_are_copied_back_once_and_as_they_were() {
    let node = node();
    let ours = connector(&node, "ours");
    let others = connector(&node, "others");
    let records = r#"{"key":"a","value":{"bad":1},"headers":[["trace","x"]],"partition":2}
{"key":"b","value":{"good":1}}
{"key":"c","value":{"bad":2},"partition":1}"#;
    assert_eq!(ours.run("produce", &["--topic", "payments"], records).status, Some(0));
    run_until_dead_letters(&node, &ours, 2);
    run_until_dead_letters(&node, &others, 4);
    let bad = |records: Vec<Read>| -> Vec<Read> {
        let is_bad = |r: &Read| r.value.as_ref().is_some_and(|v| v.contains("bad"));
        records.into_iter().filter(is_bad).collect()
    };
    let before = bad(read(&node, "payments"));

    let listed = ours.run("redrive", &["--dry-run"], "");
    assert_eq!(listed.status, Some(0), "{}", listed.errors);
    assert!(
        listed
            .out
            .contains("payments-2-0  key \"a\"  422 Unprocessable Entity: it is bad"),
        "{}",
        listed.out
    );
    assert!(listed.out.contains("2 dead letters to copy back"), "{}", listed.out);
    assert_eq!(bad(read(&node, "payments")).len(), 2);

    let copied = ours.run("redrive", &[], "");
    assert_eq!(copied.status, Some(0), "{}", copied.errors);
    assert!(
        copied.out.contains("2 dead letters copied back, 2 skipped"),
        "{}",
        copied.out
    );
    let again = ours.run("redrive", &[], "");
    assert!(again.out.contains("0 dead letters copied back"), "{}", again.out);

    let after = bad(read(&node, "payments"));
    assert_eq!(after.len(), 4);
    for (mut expected, copy) in before.into_iter().zip([&after[1], &after[3]]) {
        assert!(copy.time > expected.time);
        let old_time = expected.time.map(|time| time.to_string());
        expected.headers.push(("tessari.timestamp".into(), old_time));
        expected.time = copy.time;
        assert_eq!(*copy, expected);
    }
}

#[test]
#[ignore = "needs Python"]
fn dead_letters_that_cannot_be_copied_stay() {
    let node = node();
    let connector = connector(&node, "ours");
    let record = r#"{"key":"a","value":{"bad":1}}"#;
    assert_eq!(
        connector.run("produce", &["--topic", "payments"], record).status,
        Some(0)
    );
    run_until_dead_letters(&node, &connector, 1);
    node.script("USE NAMESPACE shop DATABASE orders; DROP TOPIC payments");
    let refused = connector.run("redrive", &[], "");
    assert_ne!(refused.status, Some(0), "{}", refused.out);
    node.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC payments");
    let copied = connector.run("redrive", &[], "");
    assert!(
        copied.out.contains("1 dead letters copied back"),
        "{}{}",
        copied.out,
        copied.errors
    );
    assert_eq!(read(&node, "payments").len(), 1);
}
