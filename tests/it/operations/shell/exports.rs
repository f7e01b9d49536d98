//! A script that reads a topic and then trims it deletes only what it has read.

use super::address;
use harness::paths;
use harness::process::{Process, run};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// A node whose topic `t` has 125 messages in each of two partitions. Together they exceed the buffer of a pipe.
fn node() -> Process {
    let node = Process::start(&["--kafka-plain-names"]);
    let records = (0..250).map(|n| format!("{{ partition: {}, value: '{n:1000}' }}", n % 2));
    let records = Vec::from_iter(records).join(", ");
    node.script(&format!("DEFINE TOPIC t PARTITIONS 2; PRODUCE INTO t [{records}]"));
    node
}

fn messages(output: &str) -> usize {
    output.lines().filter(|line| line.contains("position: ")).count()
}

fn left(node: &Process) -> usize {
    messages(&node.script("READ FROM t LIMIT 1000"))
}

fn piped(node: &Process, script: &str) -> String {
    let (status, output, errors) = run(&["--at", &address(node.http), "-e", script], Path::new("."));
    assert_eq!(status, Some(0), "{errors}");
    output
}

#[test]
fn an_export_has_all_messages_and_its_trim_spares_later_ones() {
    let node = node();
    let mut shell = Command::new(paths::broker());
    shell.args([
        "--at",
        &address(node.http),
        "-e",
        "READ FROM t; TRIM TOPIC main.main.t TO LATEST",
    ]);
    let mut shell = shell.stdout(Stdio::piped()).spawn().unwrap();
    let mut pipe = BufReader::new(shell.stdout.take().unwrap());
    pipe.fill_buf().unwrap();
    node.script("ALTER TOPIC t PARTITIONS 3; PRODUCE INTO t [{ partition: 1 }, { partition: 2 }]");
    let output = std::io::read_to_string(pipe).unwrap();
    assert!(shell.wait().unwrap().success());
    assert_eq!((messages(&output), left(&node)), (250, 2));
    let rows = "[{ deleted: 125, first: 126, partition: 0 }, { deleted: 125, first: 126, partition: 1 }, \
                { deleted: 0, first: 1, partition: 2 }]";
    assert_eq!(output.lines().last(), Some(rows));
}

#[test]
fn a_trim_deletes_no_message_that_a_limit_has_left_out() {
    for execute in [piped, |node: &Process, script: &str| node.script(script)] {
        let node = node();
        for (read, exported, remaining) in [
            ("FOR CONSUMER 'r'", 100, 150),
            ("LIMIT 10", 10, 140),
            ("PARTITION 1 LIMIT 5", 5, 135),
            ("LIMIT 1000; CREATE t = {}", 136, 1),
        ] {
            let output = execute(&node, &format!("READ FROM t {read}; TRIM TOPIC t TO LATEST"));
            assert_eq!((messages(&output), left(&node)), (exported, remaining), "{read}");
        }
    }
}

#[test]
fn a_read_over_http_keeps_its_default_limit() {
    let node = node();
    let output = node.script("READ FROM t; TRIM TOPIC t TO LATEST");
    assert_eq!((messages(&output), left(&node)), (100, 150));
}

#[test]
fn a_read_of_another_topic_does_not_limit_a_trim() {
    let node = node();
    node.script("USE NAMESPACE main; DEFINE DATABASE other; DEFINE TOPIC main.other.t");
    piped(&node, "READ FROM main.other.t; TRIM TOPIC t TO LATEST");
    assert_eq!(left(&node), 0);
}

#[test]
fn neither_a_lookup_nor_a_queue_extends_an_export() {
    for execute in [piped, |node: &Process, script: &str| node.script(script)] {
        let node = node();
        node.script("DEFINE GROUP 'q' ON TOPIC t ACK DEADLINE 1h IN FLIGHT 100; READ FROM t FOR CONSUMER 'q' LIMIT 5");
        for (reads, remaining) in [
            ("READ FROM t FOR CONSUMER 'q' LIMIT 5", 250),
            ("READ FROM t LAST 1; READ FROM t LIMIT 10", 240),
            ("READ FROM t LIMIT 1; READ FROM t LAST 1", 239),
        ] {
            execute(&node, &format!("{reads}; TRIM TOPIC t TO LATEST"));
            assert_eq!(left(&node), remaining, "{reads}");
        }
    }
}
