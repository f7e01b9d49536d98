//! `connect check`, and the errors of a connector without the necessary permissions.

use super::Broker;
use super::file::ConnectorFile;
use super::poison::framed;
use harness::process::Process;
use harness::registry::RegistryServer;

const PASSWORD: &str = "correct horse";

/// A store with the topics `payments` and `dead`. The user `tessel` may read only another topic.
fn node() -> Process {
    node_with(&[])
}

fn node_with(arguments: &[&str]) -> Process {
    let node = Process::start(arguments);
    node.script(
        "DEFINE NAMESPACE IF NOT EXISTS shop; USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS orders; \
         USE DATABASE orders;
         DEFINE TOPIC payments; DEFINE TOPIC dead; DEFINE TOPIC others;",
    );
    node.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    own(&node, &format!("DEFINE USER tessel ROLE none PASSWORD '{PASSWORD}'"));
    own(
        &node,
        "USE NAMESPACE shop DATABASE orders; GRANT read ON others TO tessel",
    );
    node
}

fn own(node: &Process, script: &str) {
    node.script_as("owner", PASSWORD, script);
}

fn connector(node: &Process) -> ConnectorFile {
    let connector = ConnectorFile::new(
        node,
        "group.id = \"tessel-orders\"
         security.protocol = \"SASL_PLAINTEXT\"
         sasl.mechanism = \"PLAIN\"
         sasl.username = \"tessel\"
         sasl.password = { file = \"password\" }
         [source]
         topics = [\"shop.orders.payments\"]
         [deliver]
         exec = [\"cat\"]
         dead_letter = \"shop.orders.dead\"\n",
    );
    std::fs::write(connector.dir.path().join("password"), PASSWORD).expect("a file");
    connector
}

fn grants(text: &str) -> Vec<&str> {
    text.lines()
        .map(str::trim)
        .filter(|line| line.contains("GRANT "))
        .collect()
}

#[test]
fn check_names_the_commands_that_grant_what_is_missing() {
    let node = node();
    let connector = connector(&node);
    let output = connector.run("check", &[], "");
    assert_eq!(output.status, Some(3), "{}{}", output.out, output.errors);
    for line in [
        "denied  topic shop.orders.payments",
        "denied  topic shop.orders.dead",
        "ok      run cat",
    ] {
        assert!(output.out.contains(line), "{line}: {}", output.out);
    }
    let grants = grants(&output.out);
    assert_eq!(grants.len(), 3, "{}", output.out);
    grants.iter().for_each(|grant| own(&node, grant));
    let output = connector.run("check", &[], "");
    assert_eq!(output.status, Some(0), "{}{}", output.out, output.errors);
    assert!(output.out.contains("ok      topic shop.orders.payments: READ allowed"));
}

#[test]
fn a_grant_keeps_the_dots_of_a_plain_name() {
    let node = node_with(&["--kafka-plain-names", "--kafka-database", "shop.orders"]);
    let own_in_database = |script: &str| own(&node, &format!("USE NAMESPACE shop DATABASE orders; {script}"));
    own_in_database("DROP TOPIC payments; DROP TOPIC dead");
    own_in_database("DEFINE TOPIC `shop.orders.payments`; DEFINE TOPIC `shop.orders.dead`");
    let connector = connector(&node);
    grants(&connector.run("check", &[], "").out)
        .into_iter()
        .for_each(own_in_database);
    let output = connector.run("check", &[], "");
    assert_eq!(output.status, Some(0), "{}{}", output.out, output.errors);
}

#[test]
fn with_plain_names_a_printed_grant_reaches_a_topic_by_its_full_name() {
    let node = node_with(&["--kafka-plain-names"]);
    own(&node, "DEFINE TOPIC plain");
    let connector = connector(&node);
    for grant in grants(&connector.run("check", &[], "").out) {
        own(&node, grant);
    }
    let output = connector.run("check", &[], "");
    assert_eq!(output.status, Some(0), "{}{}", output.out, output.errors);
}

#[test]
fn check_finds_a_missing_script() {
    let node = Process::with_database();
    node.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC payments");
    let settings = "group.id = \"g\"\n[source]\ntopics = [\"payments\"]\n[deliver]\nexec = [\"sh\", \"run.sh\"]";
    let connector = ConnectorFile::new(&node, settings);
    let output = connector.run("check", &[], "");
    assert!(
        output.out.contains("failed  run sh: its script run.sh"),
        "{}",
        output.out
    );
    std::fs::write(connector.dir.path().join("run.sh"), "").expect("a file");
    assert_eq!(connector.run("check", &[], "").status, Some(0));
}

#[test]
fn a_connector_that_is_refused_names_the_same_commands() {
    let node = node();
    let output = connector(&node).run("run", &[], "");
    assert_eq!(output.status, Some(3), "{}", output.errors);
    let grant = "GRANT read ON `shop`.`orders`.`payments` TO `tessel`;";
    assert!(grants(&output.errors).contains(&grant), "{}", output.errors);
}

#[test]
fn publishing_without_the_permission_to_write_is_refused_for_good() {
    let node = node();
    let connector = connector(&node);
    let publish = || connector.run("produce", &["--topic", "shop.orders.others"], "{\"value\": 1}\n");
    let output = publish();
    assert_eq!(output.status, Some(3), "{}{}", output.out, output.errors);
    assert!(output.out.contains("\"status\":403"), "{}", output.out);
    grants(&output.errors).iter().for_each(|grant| own(&node, grant));
    assert_eq!(publish().status, Some(0));
}

#[test]
fn errors_in_the_file_show_no_secret() {
    let node = Process::with_database();
    for settings in [
        "sasl.pasword = \"s3cret\"",
        "sasl.jaas.config = \"s3cret\"",
        "linger.ms = { file = \"secret\" }",
        "[registry]\nurl = \"http://user:s3cret@127.0.0.1:1\"",
        "[registry]\nurl = \"ftp://user:s3cret@127.0.0.1:1\"",
    ] {
        let connector = ConnectorFile::new(&node, &format!("{settings}\n[produce]\ntopics = [\"t\"]"));
        std::fs::write(connector.dir.path().join("secret"), "s3cret").expect("a file");
        let output = connector.run("check", &[], "");
        let text = output.out + &output.errors;
        assert!(output.status != Some(0) && !text.contains("s3cret"), "{text}");
    }
}

#[test]
fn a_wrong_password_is_named() {
    let node = node();
    let connector = connector(&node);
    std::fs::write(connector.dir.path().join("password"), "incorrect").expect("a file");
    let output = connector.run("check", &[], "");
    assert_eq!(output.status, Some(3), "{}{}", output.out, output.errors);
    assert!(output.out.contains("denied  cluster"), "{}", output.out);
    // It must not retry, or the store would lock the user out.
    let output = connector.run("run", &[], "");
    assert_eq!(output.status, Some(3), "{}", output.errors);
}

#[test]
fn check_finds_what_is_not_there() {
    let node = Process::with_database();
    let settings = "group.id = \"g\"
         [source]
         topics = [\"missing\"]
         [deliver]
         url = \"http://127.0.0.1:1/runs\"\n";
    let output = ConnectorFile::new(&node, settings).run("check", &[], "");
    assert_eq!(output.status, Some(1), "{}{}", output.out, output.errors);
    assert!(
        output
            .out
            .contains("failed  topic missing: the cluster has no such topic")
    );
    assert!(output.out.contains("failed  run http://127.0.0.1:1: "));
}

#[test]
fn a_compacted_dead_letter_topic_is_refused() {
    let node = Process::with_database();
    node.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC payments; DEFINE TOPIC dead COMPACT");
    let settings = "group.id = \"g\"
         [source]
         topics = [\"payments\"]
         [deliver]
         exec = [\"cat\"]
         dead_letter = \"dead\"\n";
    let connector = ConnectorFile::new(&node, settings);
    for (command, status) in [("check", 1), ("run", 2)] {
        let output = connector.run(command, &[], "");
        let text = output.out + &output.errors;
        assert_eq!(output.status, Some(status), "{text}");
        assert!(text.contains("\"dead\" is compacted"), "{text}");
    }
}

#[test]
fn the_grants_for_short_names_need_no_selected_database() {
    for (arguments, scope) in [
        (&["--kafka-database", "shop.orders"][..], ""),
        (&["--kafka-plain-names"], "ON shop.orders"),
    ] {
        let node = node_with(arguments);
        own(
            &node,
            &format!("DROP USER tessel; DEFINE USER tessel {scope} ROLE none PASSWORD '{PASSWORD}'"),
        );
        let connector = connector(&node);
        let path = connector.dir.path().join("connector.toml");
        let text = std::fs::read_to_string(&path).expect("a file");
        std::fs::write(&path, text.replace("shop.orders.", "")).expect("a file");
        own(&node, &grants(&connector.run("check", &[], "").out).join("\n"));
        let output = connector.run("check", &[], "");
        assert_eq!(output.status, Some(0), "{}{}", output.out, output.errors);
    }
}

const CONSUMES: &str = "group.id = \"g\"\n[source]\ntopics = [\"payments\"]\n[deliver]\ndead_letter = \"dead\"\n";

#[test]
fn a_file_with_which_run_cannot_start_is_status_2_for_check_too() {
    let node = Process::with_database();
    let keystore =
        "security.protocol = \"SSL\"\nssl.keystore.location = \"old.p12\"\nssl.keystore.password = { env = \"PATH\" }";
    for (kafka, rest, reason) in [
        (
            "partition.assignment.strategy = \"a.RangeAssignor\"",
            "",
            "cooperative-sticky",
        ),
        ("retries = 0", "", "retries"),
        ("session.timeout.ms = 400000", "", "max.poll.interval.ms"),
        ("security.protocol = \"SASL_PLAINTEXT\"", "", "SCRAM-SHA-512"),
        (keystore, "", "openssl pkcs12 -legacy"),
        ("", "headers.\"a b\" = \"c\"", "deliver.headers"),
        ("", "[observe]\ntrace = \"missing/trace\"", "observe.trace"),
        (
            "",
            "[produce]\nlisten = \"127.0.0.1:0\"\ntopics = [\"t\"]\ntoken = { file = \"missing\" }",
            "missing",
        ),
    ] {
        let connector = ConnectorFile::new(
            &node,
            &format!("{kafka}\n{CONSUMES}url = \"http://127.0.0.1:1\"\n{rest}"),
        );
        // Only the outer structure of a keystore.
        let keystore =
            b"\x30\x16\x02\x01\x03\x30\x11\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01\xa0\x04\x04\x02\x30\x00";
        std::fs::write(connector.dir.path().join("old.p12"), keystore).expect("a file");
        for command in ["check", "run"] {
            let output = connector.run(command, &[], "");
            assert!(
                output.status == Some(2) && output.errors.contains(reason),
                "{command}: {}",
                output.errors
            );
        }
    }
}

#[test]
fn check_keeps_its_status_if_its_output_is_closed() {
    let node = Process::with_database();
    let connector = ConnectorFile::new(&node, &format!("{CONSUMES}exec = [\"cat\"]"));
    let mut running = connector.start("check", &[]);
    drop(running.child.stdout.take());
    assert_eq!(running.child.wait().expect("an end").code(), Some(1));
}

#[test]
fn check_fails_for_a_schema_that_is_hidden_or_has_a_rule_that_encrypts() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    let id = registry.register("payments-value", "AVRO", "\"long\"", &[]);
    let broker = Broker::own();
    let topic = broker.topic("payments", 2);
    let connector = ConnectorFile::with_text(&format!(
        "{}group.id = \"g\"\n[source]\ntopics = [\"payments\"]\nvalue = \"registry\"\n[deliver]\nexec = [\"cat\"]\n\
         [produce]\ntopics = [\"payments\"]\nvalue = \"registry\"\n[registry]\nurl = \"{}\"",
        broker.section(),
        registry.url()
    ));
    let check = |status, lines: &[&str]| {
        let output = connector.run("check", &[], "");
        let is_complete = lines.iter().all(|line| output.out.contains(line));
        assert!(
            output.status == Some(status) && is_complete,
            "{}{}",
            output.out,
            output.errors
        );
    };
    let both = ["failed  values from payments", "failed  values for payments"];
    registry.forbid(Some("payments-value"));
    check(1, &both);
    broker.produce(&topic, [("k", framed(id, &[2]))]);
    check(1, &["may read the subject"]);
    registry.forbid(None);
    check(0, &["a recent one can be decoded"]);
    let rule = serde_json::json!({"name": "pii", "kind": "TRANSFORM", "type": "ENCRYPT", "mode": "WRITEREAD"});
    registry.set_rules(id, serde_json::json!({"domainRules": [rule]}));
    check(1, &both);
}
