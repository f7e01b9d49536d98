//! The backup on a real S3 server.

use super::{assert_fails, offsets, until_says};
use crate::support::acknowledged::{Acknowledged, next, watermarks};
use crate::support::load::{Load, Stream};
use harness::cluster::{Cluster, alone};
use harness::process::Process;
use harness::seaweedfs::{self, KEYS, SeaweedFs};
use harness::wait::{TIMEOUT, eventually, until};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, Message, Offset, TopicPartitionList};
use serde_json::Value;
use std::time::{Duration, Instant};

const STREAM: Stream = Stream {
    topic: "shop.orders.paid",
    partitions: 6,
    interval: Duration::from_millis(20),
};

fn server() -> SeaweedFs {
    SeaweedFs::start(&seaweedfs::install()).expect("SeaweedFS starts")
}

/// A script that starts a node with the server's variables, and then with `changed`.
fn launcher(server: &SeaweedFs, changed: &str) -> String {
    let variables = Vec::from_iter(
        server
            .variables("store")
            .iter()
            .map(|(name, value)| format!("{name}={value}")),
    );
    format!(r#"exec env {} {changed} "$0" "$@""#, variables.join(" "))
}

fn consumer(node: &Process) -> BaseConsumer {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", node.bootstrap())
        .set("group.id", "billing")
        .set("enable.auto.commit", "false");
    config.set("check.crcs", "true").create().expect("a consumer")
}

fn position(partition: i32, offset: i64) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(STREAM.topic, partition, Offset::Offset(offset))
        .expect("an offset");
    list
}

#[test]
#[ignore = "needs curl, micromamba"]
fn six_lost_members_are_restored_on_three_and_on_one() {
    let _alone = alone();
    let server = server();
    let launcher = launcher(&server, "");
    let mut cluster = Cluster::form_by(&[Some(launcher.as_str()); 6], &["--retention-check-seconds", "1"]);
    cluster.define_topic("paid", STREAM.partitions);
    cluster.anywhere(
        &[0],
        "DEFINE TOPIC IF NOT EXISTS shop.orders.prices COMPACT SEGMENT 100ms DIRTY RATIO 0; ALTER STORE BACKUP",
    );
    let acknowledged = Acknowledged::default();
    let load = Load::start(&acknowledged, &cluster.nodes[0].bootstrap(), STREAM);
    let group = consumer(&cluster.nodes[1]);
    for round in 1..=30 {
        until("more is written", || acknowledged.count_in(0) >= 10 * round);
        eventually("a commit", || {
            group.commit(&position(0, 10 * round as i64), CommitMode::Sync)
        });
        cluster.anywhere(
            &[2],
            &format!(
                "PRODUCE INTO shop.orders.prices {{ key: 'k{}', value: 'v{round}' }}",
                round % 3
            ),
        );
    }
    let counts = Vec::from_iter((0..6).map(|partition| acknowledged.count_in(partition) as i64));

    // These rounds run on schedule, without a statement. Wait for two new restore points, because the first may have
    // begun before the counts were taken.
    let counted = Instant::now();
    let mut points = std::collections::BTreeSet::new();
    until("two more points", || {
        let info: Value = cluster.value(&[3], "INFO FOR BACKUP");
        points.extend(info["newest"].as_str().map(str::to_owned));
        points.len() > 2
    });
    cluster.nodes.iter_mut().for_each(Process::wipe);
    println!("killed {:?} after the records were counted", counted.elapsed());
    load.abandon();

    let three = Cluster::form_by(&[Some(launcher.as_str()); 3], &[]);
    let one = Process::start_by(&launcher, &[]);
    for node in [&three.nodes[1], &one] {
        eventually("the restore begins", || match node.try_script("RESTORE STORE") {
            (status, response) if status == 200 || response.contains("without topics") => Ok(()),
            other => Err(other),
        });
        until_says(node, "INFO FOR BACKUP", "state: 'done'");
        check_restored(node, &counts);
    }
}

fn check_restored(node: &Process, counts: &[i64]) {
    let consumer = consumer(node);
    let committed = eventually("the offsets", || consumer.committed_offsets(position(0, 0), TIMEOUT));
    assert_eq!(committed.elements()[0].offset(), Offset::Offset(300));
    for (partition, count) in (0..).zip(counts) {
        let (start, end) = watermarks(&consumer, STREAM.topic, partition);
        assert!(start == 0 && end >= *count, "{start}..{end} of {count}");
        consumer.assign(&position(partition, 0)).expect("an assignment");
        for offset in 0..end {
            let record = next(&consumer);
            let number = STREAM.number(partition as usize, offset as u64);
            assert_eq!(
                (record.offset(), &record.payload().expect("a value")[..8]),
                (offset, &number.to_le_bytes()[..])
            );
        }
    }
    for round in 28..=30 {
        let script = format!(
            "READ FROM shop.orders.prices WHERE key = 'k{}' AND value CONTAINS 'v{round}'",
            round % 3
        );
        until_says(node, &script, "appended");
    }
}

#[test]
#[ignore = "needs curl, micromamba"]
fn wrong_keys_and_names_get_a_clear_error_without_the_keys() {
    let server = server();
    for (changed, why) in [
        ("AWS_SECRET_ACCESS_KEY=hunter2", "SignatureDoesNotMatch"),
        ("AWS_ACCESS_KEY_ID=hunter2", "InvalidAccessKeyId"),
        ("AWS_ENDPOINT=http://127.0.0.1:1", "refused"),
    ] {
        let node = Process::start_by(&launcher(&server, changed), &[]);
        assert_fails(&node, "ALTER STORE BACKUP", why);
        let shown = node.try_script("RESTORE STORE").1 + &node.script("INFO FOR BACKUP") + &node.log();
        for key in ["hunter2", KEYS[0].1, KEYS[1].1] {
            assert!(!shown.contains(key), "{shown}");
        }
    }
}

/// KAFKA-15859.
#[test]
#[ignore = "needs curl, micromamba"]
fn clients_go_on_while_the_bucket_hangs() {
    let server = server();
    let mut node = Process::start_by(&launcher(&server, ""), &["--kafka-plain-names"]);
    node.script("DEFINE TOPIC paid; DEFINE TOPIC other; ALTER STORE BACKUP EVERY 100ms; BACKUP STORE");
    server.process.signal(libc::SIGSTOP);
    node.script("CREATE paid = { n: 1 }; DROP TOPIC other");
    until_says(&node, "INFO FOR BACKUP", "state: 'late'");
    assert!(node.terminate().success());
    node.restart();
    node.script("CREATE paid = { n: 2 }");
    server.process.signal(libc::SIGCONT);
    until_says(&node, "BACKUP STORE", "point");
    node.script("RESTORE TOPIC paid AS copy");
    assert_eq!(offsets(&node, "copy"), [0, 2]);
}
