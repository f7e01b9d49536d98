//! A panic in a background task stops the node, and fails the test that has started the node.

use harness::cluster::Cluster;
use harness::daemon::Daemon;
use harness::paths;
use harness::process::Process;
use harness::wait::until_some;
use std::process::Command;

const PLANTED: &str = "TESSARIDB_PLANTED_PANIC";

#[test]
#[ignore = "slow"]
fn a_panic_in_a_background_task_stops_the_node_with_its_name() {
    let mut cluster = Cluster::start_with_arguments(1, &["--retention-check-seconds", "1"]);
    let node = &mut cluster.nodes[0];
    node.script("DEFINE NAMESPACE a; USE NAMESPACE a; DEFINE DATABASE b; USE DATABASE b; DEFINE TOPIC t RETAIN 1d");
    node.script("CREATE a.b.t = {text: 'acknowledged'}");
    node.kill();
    let logs = tempfile::tempdir().expect("a temporary directory");
    for planted in [
        "task:retention",
        "task:compaction",
        "task:lock-expiry",
        "task:backup",
        "task:follow-catalog",
        "task:dead-letters",
        "task:controller",
        "thread:log-remover",
        // This is a blocking job of the task.
        "thread:retention",
    ] {
        let mut command = Command::new(paths::testing_broker());
        command.args(node.command().get_args()).env(PLANTED, planted);
        let log = logs.path().join(planted);
        let mut process = Daemon::spawn(&mut command, &log).expect("tessaridb starts");
        let status = until_some(planted, || process.exit_status());
        let log = std::fs::read_to_string(log).expect("a log");
        let (_, name) = planted.split_once(':').expect("a name");
        assert_eq!(status.code(), Some(101), "{log}");
        let line = format!("the background task {name} panicked: a planted panic");
        assert!(log.contains(&line), "{log}");
    }
    node.restart();
    assert!(node.script("READ FROM a.b.t").contains("acknowledged"));
}

#[test]
#[should_panic(expected = "the node's log has a panic")]
fn a_panic_in_the_log_of_a_node_fails_the_test() {
    let mut node = Process::start_program(&paths::testing_broker(), &[]);
    node.kill();
    node.add_variable(PLANTED, "task:retention");
    node.begin();
    node.ended();
}

/// Regression: each line of the log was a panic, if it could not be written.
#[test]
fn a_log_that_cannot_be_written_stops_nothing() {
    let mut node = Process::start_by(r#"exec "$0" "$@" 2>/dev/full"#, &[]);
    node.script("DEFINE NAMESPACE a");
    assert!(node.terminate().success());
}
