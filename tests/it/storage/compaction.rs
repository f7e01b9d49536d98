//! Compacted topics from end to end: what is written on one port survives, or goes, on all of them.
//!
//! [`gaps`] reads a log with gaps of every shape.

mod gaps;

use crate::clients::record::{Consume, Produce, Read, Record};
use crate::clients::stock::Client;
use crate::resp::wire::{Wire, timeless};
use harness::process::Process;
use harness::requests::text;
use harness::wait::until;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{ApiKey, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};

/// The clauses of a topic that is compacted as early as possible.
const EAGER: &str = "COMPACT SEGMENT 100ms DIRTY RATIO 0";

fn node() -> Process {
    let arguments = "--kafka-database shop.orders --checkpoint-seconds 1 --retention-check-seconds 1";
    let node = Process::start(&arguments.split(' ').collect::<Vec<_>>());
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    node
}

fn run(node: &Process, script: &str) -> String {
    node.script(&format!("USE NAMESPACE shop DATABASE orders; {script}"))
}

/// The positions that `READ FROM` returns with this topic and these clauses.
fn positions(node: &Process, read: &str) -> Vec<i64> {
    let response = run(node, &format!("READ FROM {read}"));
    let number = |rest: &str| rest.split(',').next().unwrap().parse().unwrap();
    response.split("position: ").skip(1).map(number).collect()
}

fn until_left(node: &Process, topic: &str, left: &[i64]) {
    until(&format!("{topic} is compacted to {left:?}"), || {
        positions(node, &format!("{topic} LIMIT {}", left.len() + 1)) == left
    });
}

#[test]
#[ignore = "needs Python, kcat"]
fn every_client_reads_the_newest_record_of_each_key_in_every_codec_after_a_kill() {
    let mut node = node();
    // Every seventh key is written once. The others repeat, and one of them ends with a tombstone.
    let record = |n: i64| Record {
        partition: 0,
        key: Some(if n % 7 == 3 {
            format!("once-{n}")
        } else {
            format!("key-{}", n % 5)
        }),
        value: (n != 97).then(|| format!("value {n} ").repeat(20)),
        headers: vec![("n".to_owned(), Some(n.to_string()))],
        timestamp: Some(1_700_000_000_000 + n),
    };
    let newest = (0..100).filter(|n| (n + 1..100).all(|later| record(later).key != record(*n).key));
    let expected: Vec<Read> = newest
        .map(|offset| Read {
            offset,
            record: record(offset),
        })
        .collect();
    let mut topics = Vec::new();
    // These two frame snappy differently.
    for client in [Client::RdKafka, Client::KafkaPython] {
        let tasks = ["none", "gzip", "snappy", "lz4", "zstd"].map(|codec| {
            let topic = format!("{}-{codec}", client.name());
            run(&node, &format!("DEFINE TOPIC {topic} {EAGER}"));
            topics.push(Consume {
                topic: topic.clone(),
                counts: vec![expected.len() as i64],
            });
            Produce {
                topic,
                codec,
                records: (0..100).map(record).collect(),
            }
        });
        client.produce(&node.bootstrap(), &tasks);
    }
    let left: Vec<i64> = expected.iter().map(|read| read.offset + 1).collect();
    let until_compacted = |node: &Process| topics.iter().for_each(|task| until_left(node, &task.topic, &left));
    until_compacted(&node);
    node.kill();
    node.restart();
    until_compacted(&node);
    for client in Client::ALL {
        for consumed in client.consume(&node.bootstrap(), &topics) {
            assert_eq!(consumed.records, expected, "{client:?} reads {}", consumed.topic);
        }
    }
}

#[test]
#[ignore = "slow"]
fn tessariql_and_redis_write_the_same_keys_and_a_tombstone_removes_one() {
    let mut node = node();
    run(
        &node,
        &format!("DEFINE TOPIC t PARTITIONS 1 BY id {EAGER} TOMBSTONES 0s"),
    );
    run(&node, "INSERT INTO t (id, n) VALUES (1, 'a'), (2, 'b'), (3, 'c')");
    assert_eq!(
        timeless(Wire::connect(node.resp).ask(&["XADD", "t", "*", "id", "1", "n", "d"])),
        "T-4"
    );
    until_left(&node, "t", &[2, 3, 4]);

    assert!(node.terminate().success());
    node.restart();
    run(
        &node,
        "PRODUCE INTO t { key: 2, value: NULL }; CREATE t = { id: 3, n: 'e' }",
    );
    until_left(&node, "t", &[4, 6]);
    let entries = Wire::connect(node.resp).ask(&["XRANGE", "t", "-", "+"]);
    assert_eq!(timeless(entries), "[[T-4 [id 1 n d]] [T-6 [id 3 n e]]]");
}

#[test]
fn redis_counts_the_entries_that_compaction_has_left() {
    let node = node();
    run(&node, &format!("DEFINE TOPIC t PARTITIONS 1 BY id {EAGER}"));
    let mut redis = Wire::connect(node.resp);
    for id in "a x x b c x x x".split(' ') {
        redis.run(&format!("XADD t * id {id}"));
    }
    until_left(&node, "t", &[1, 4, 5, 8]);
    assert_eq!(redis.run("XLEN t"), ":4");
    assert!(redis.run("XINFO STREAM t").starts_with("[length :4 "));
    run(&node, "ALTER TOPIC t COMPACT NONE");
    redis.run("XADD t MAXLEN 4 * id d");
    assert_eq!(redis.run("XTRIM t MAXLEN 3"), ":2");
    assert_eq!(positions(&node, "t"), [5, 8, 9]);
}

#[test]
fn redis_refuses_entries_without_a_key_and_trims_that_the_policy_forbids() {
    let node = node();
    run(
        &node,
        "DEFINE TOPIC t PARTITIONS 1 BY id COMPACT; DEFINE TOPIC both PARTITIONS 1 BY id COMPACT RETAIN 1d",
    );
    let mut redis = Wire::connect(node.resp);
    for (command, expected) in [
        ("XADD t * n 1", "give the field id a value"),
        ("XADD t MAXLEN 1 * id 1", "cannot be trimmed"),
        ("XTRIM t MINID 1", "cannot be trimmed"),
        ("XLEN t", ":0"),
        ("XADD both * id 1", "-1"),
        ("XTRIM both MAXLEN 0", "trim it with MINID"),
        ("XTRIM both MINID 99999999999999", ":1"),
    ] {
        let response = redis.ask(&command.split(' ').collect::<Vec<_>>());
        assert!(
            response.ends_with(expected) || response.contains(&format!("{expected};")),
            "{command}: {response}"
        );
    }
}

#[test]
fn compaction_takes_the_by_field_as_a_key_and_keeps_records_without_any() {
    let node = node();
    run(
        &node,
        "DEFINE TOPIC t PARTITIONS 1 BY account RETAIN 1d; ALTER TOPIC t SEGMENT 100ms; ALTER TOPIC t DIRTY RATIO 0;
         ALTER TOPIC t TOMBSTONES 0s;
         INSERT INTO t (account, n) VALUES ('a', 1), ('b', 2), ('a', 3), ('c', 4), (NULL, 5);
         PRODUCE INTO t [{ value: 'no key' }, { value: NULL }, { key: 'c', value: NULL }, { key: 'd', value: 9 }]",
    );
    let config = AlterableConfig::default()
        .with_name(text("cleanup.policy"))
        .with_value(Some(text("compact,delete")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text("t"))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let mut kafka = harness::wire::Wire::connect(node.kafka);
    let response: IncrementalAlterConfigsResponse = kafka.call(ApiKey::IncrementalAlterConfigs, 1, &request);
    assert_eq!(response.responses[0].error_code, 0);
    until_left(&node, "t", &[2, 3, 5, 6, 7, 9]);

    // A trim counts the records, and not the gaps, also once compaction is off.
    assert!(run(&node, "TRIM TOPIC t TO POSITION 5 PREVIEW").contains("deleted: 3,"));
    assert!(run(&node, "ALTER TOPIC t COMPACT NONE; TRIM TOPIC t TO LATEST").contains("deleted: 6,"));
}
