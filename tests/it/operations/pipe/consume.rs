//! Where `consume` begins and ends, and what it commits.

use super::{command, fail, node, run, succeed};
use crate::cluster::late::client::{GROUP, TOPIC, commit, committed};
use harness::process::Process;
use harness::program::Program;
use harness::wait::{until, until_some};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
fn slow_lines_and_new_partitions_are_followed_until_the_topic_is_replaced() {
    let node = node();
    let mut consumer = Program::start(&mut command(node.http, "consume one --from-beginning"));
    let mut producer = command(node.http, "produce one").stdin(Stdio::piped()).spawn().unwrap();
    for (input, line) in [("first\nsec", "first"), ("ond\n", "second")] {
        producer.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
        consumer.until(line);
    }
    assert!(producer.wait().unwrap().success());
    node.script("ALTER TOPIC one PARTITIONS 2; PRODUCE INTO one { value: 'grown', partition: 1 }");
    consumer.until("grown");
    node.script("DROP TOPIC one; DEFINE TOPIC one PARTITIONS 2");
    assert_eq!(consumer.ended().code(), Some(1));
}

#[test]
fn times_partitions_and_counts_select_records() {
    let node = node();
    succeed(node.http, "produce three -p 1", "a\nb\n");
    let created = node.script("CREATE one = { n: 1 }; PRODUCE INTO three { value: 'c', partition: 2 }");
    let time = created.lines().last().unwrap().split('\'').nth(1).unwrap();
    for (flags, expected) in [
        ("one --from-beginning --until-end", "{\"n\":1}\n"),
        ("three --until-end", "a\nb\nc\n"),
        ("three --from-beginning -p 1 -n 1", "a\n"),
        (&format!("three --since {time} --until-end"), "c\n"),
        (&format!("three --until {time}"), "a\nb\n"),
    ] {
        assert_eq!(succeed(node.http, &format!("consume {flags}"), ""), expected, "{flags}");
    }
    let (status, _, errors) = run(node.http, "consume one --since 1h --until 2h", "");
    assert!(status == 2 && errors.contains("later than --until"), "{errors}");
}

#[test]
fn a_group_whose_id_begins_with_kafka_has_its_own_offsets() {
    let node = node();
    succeed(node.http, "produce one", "a\n");
    for group in ["kafka:billing", "billing"] {
        let command = format!("consume one --group {group} --until-end");
        assert_eq!(succeed(node.http, &command, ""), "a\n", "{group}");
    }
}

#[test]
fn a_group_continues_after_what_was_written_out() {
    let node = node();
    succeed(node.http, "produce one", "a\nb\nc\nd\n");
    let (_, closed) = std::io::pipe().unwrap();
    let quiet = command(node.http, "consume one -g g").stdout(closed).output().unwrap();
    assert!(quiet.status.success(), "{quiet:?}");
    assert_eq!(succeed(node.http, "consume one -g g -n 1", ""), "a\n");
    let (status, error) = node.try_script("COMMIT GROUP 'g' ON one OFFSETS [[0, NONE, 4]]");
    assert!(status == 409 && error.contains("another consumer"), "{error}");

    node.script("TRIM TOPIC one TO POSITION 2");
    let (status, output, errors) = run(node.http, "consume one -g g -n 1", "");
    assert_eq!((status, &*output), (1, "c\n"));
    assert!(
        errors.contains("offsets 1 to 1 of partition 0 were deleted"),
        "{errors}"
    );

    let mut follower = Program::start(&mut command(node.http, "consume one -g g"));
    follower.until("d");
    let interrupt = format!("kill -INT {}", follower.child.id());
    Command::new("sh").args(["-c", &interrupt]).status().unwrap();
    assert!(follower.ended().success());
    assert_eq!(succeed(node.http, "consume one -g g --until-end", ""), "");
}

#[test]
fn a_kafka_consumer_continues_the_group_and_then_keeps_consume_out() {
    let node = node();
    succeed(node.http, "produce one", "a\nb\n");
    succeed(node.http, "consume one -g g -n 1", "");
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", node.bootstrap())
        .set("group.id", "g")
        .set("group.protocol", "consumer");
    let member: BaseConsumer = config.create().unwrap();
    member.subscribe(&["one"]).unwrap();
    let record = until_some("a record", || member.poll(Duration::from_millis(100))).unwrap();
    assert_eq!(record.payload(), Some(&b"b"[..]));
    fail(node.http, "consume one -g g", "", "has members");
    assert_eq!(node.try_script("COMMIT GROUP 'g' ON one OFFSETS [[0, 1, 2]]").0, 409);
}

#[test]
fn a_closed_pipe_ends_an_idle_consumer_quietly() {
    let node = node();
    succeed(node.http, "produce one", "a\n");
    let mut command = command(node.http, "consume one --from-beginning");
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0; 2]).unwrap();
    until("the consumer ends", || child.try_wait().unwrap().is_some());
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn a_negative_offset_counts_as_none_and_is_replaced_even_without_records() {
    let node = Process::with_database();
    node.script(&format!("DEFINE TOPIC {TOPIC}"));
    commit(&node, -1);
    succeed(node.http, &format!("consume {TOPIC} -g {GROUP} --until-end"), "");
    assert_eq!(committed(&node), 0);
}

#[test]
fn a_signal_commits_while_a_quota_delays_the_read() {
    let node = node();
    succeed(node.http, "produce one", &format!("{:500}\n", "line").repeat(1000));
    node.script("DEFINE USER root ROLE owner PASSWORD 'a long password'");
    let as_root = |arguments| {
        let mut command = command(node.http, arguments);
        command
            .env("TESSARIDB_USER", "root")
            .env("TESSARIDB_PASSWORD", "a long password");
        command
    };
    assert!(
        as_root("--format=json")
            .args(["-e", "ALTER QUOTA FOR USER root READ 2000"])
            .status()
            .unwrap()
            .success()
    );
    let mut follower = Program::start(&mut as_root("consume one -g g"));
    follower.until("line");
    let interrupt = format!("kill {}", follower.child.id());
    Command::new("sh").args(["-c", &interrupt]).status().unwrap();
    assert!(follower.ended().success());
    assert!(as_root("group describe g").output().unwrap().status.success());
}
