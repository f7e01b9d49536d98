//! Members that catch up from snapshots: who sends the records, how fast, and in how many requests.

use crate::support::requests::{batch, produce};
use bytes::Bytes;
use harness::cluster::{Cluster, ClusterFlags, metadata};
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use record::{BatchBuilder, NewRecord};
use std::time::Instant;

const TOPIC: &str = "shop.orders.events";
const BATCH_BYTES: u64 = 500_000;

/// Writes to the first partition. The records can't be compressed.
fn write_megabytes(wire: &mut Wire, megabytes: u64) {
    let value: Vec<u8> = (0..BATCH_BYTES).map(|_| rand::random()).collect();
    let mut builder = BatchBuilder::new();
    let record = NewRecord {
        timestamp: 1,
        value: Some(&value),
        ..NewRecord::default()
    };
    builder.push(record).expect("a record");
    let batches = [(0, builder.build().expect("a batch"))];
    for _ in 0..megabytes * 1_000_000 / BATCH_BYTES {
        write(wire, &batches);
    }
}

fn write(wire: &mut Wire, batches: &[(i32, Bytes)]) {
    until("a write", || {
        produce(wire, TOPIC, batches)
            .iter()
            .all(|result| result.error_code == 0)
    });
}

fn until_in_sync(wire: &mut Wire, replicas: usize) {
    until("the number of replicas in sync", || {
        let partitions = metadata(wire, TOPIC).partitions;
        partitions.iter().all(|partition| partition.isr_nodes.len() == replicas)
    });
}

/// The sum of a field in the lines that `node` has logged about its fetches from the member `source`.
fn fetched(node: &Process, source: &str, field: &str) -> u64 {
    let log = node.log();
    let lines = log
        .lines()
        .filter(|line| line.contains("fetched records for a snapshot") && line.contains(source));
    let values = lines
        .flat_map(str::split_whitespace)
        .filter_map(|word| word.strip_prefix(field));
    values.map(|value| value.parse::<u64>().expect("a number")).sum()
}

#[test]
#[ignore = "slow"]
fn all_replicas_fill_a_replaced_disk_within_the_move_rate() {
    const RATE: u64 = 3_000_000;
    let mut cluster = Cluster::form_with(3, ClusterFlags::Members);
    cluster.define_topic("events", 1);
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    write_megabytes(&mut wire, 5);
    until_in_sync(&mut wire, 3);
    cluster.anywhere(&[0], "ALTER STORE MOVE RATE 1");
    cluster.nodes[2].wipe();
    cluster.nodes[2].restart();
    until("the first records arrive", || {
        !harness::cluster::stored_partitions(&cluster.nodes[2]).is_empty()
    });
    // These records are not in the snapshot. They follow it from the log, or with a second snapshot.
    write_megabytes(&mut wire, 115);
    let start = Instant::now();
    cluster.anywhere(&[0], &format!("ALTER STORE MOVE RATE {RATE}"));
    until_in_sync(&mut wire, 3);
    // The writes earn a credit of up to 64 MB, and the last 16 MiB are not delayed. A slow host only raises `allowed`.
    let allowed = start.elapsed().as_secs_f64() * RATE as f64 + 84e6;
    assert!(allowed > 120e6, "120 MB arrived, but only {allowed} bytes were allowed");
    let bytes = ["m0", "m1"].map(|source| fetched(&cluster.nodes[2], source, "bytes="));
    assert!(bytes.iter().all(|bytes| *bytes >= BATCH_BYTES), "{bytes:?}");
    assert!(bytes.iter().sum::<u64>() < 125_000_000, "{bytes:?}");
}

#[test]
#[ignore = "slow"]
fn a_member_that_returns_requests_many_partitions_at_once() {
    const PARTITIONS: i32 = 1000;
    let mut cluster = Cluster::form_with_arguments(3, &["--checkpoint-bytes", "4000000"]);
    cluster.define_topic("events", PARTITIONS as usize);
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    until_in_sync(&mut wire, 3);
    let installed = |node: &Process| {
        node.log()
            .matches("a snapshot from another member was installed")
            .count()
    };
    let before = installed(&cluster.nodes[2]);
    // The member catches up from the log instead, if it returns before the leader has finished a checkpoint.
    until("the member needs a snapshot", || {
        cluster.nodes[2].kill();
        until_in_sync(&mut wire, 2);
        write(
            &mut wire,
            &Vec::from_iter((0..PARTITIONS).map(|index| (index, batch(1)))),
        );
        // This is more than one range keeps of its log. That range has a sixth of the partitions.
        write_megabytes(&mut wire, 80);
        cluster.nodes[2].restart();
        until_in_sync(&mut wire, 3);
        installed(&cluster.nodes[2]) > before
    });
    let returned = &cluster.nodes[2];
    assert_eq!(installed(returned), before + 1);
    let requests = ["m0", "m1"].map(|source| fetched(returned, source, "requests="));
    assert!(requests.iter().all(|count| (1..40).contains(count)), "{requests:?}");
}

/// Kills the leader or the other follower, while the third member sleeps in a transfer that would take a day.
fn writes_go_on_despite_the_throttle(kills_leader: bool) {
    let arguments = ["--checkpoint-bytes=4000000", "--catch-up-bytes-per-second=1000"];
    let mut cluster = Cluster::form_with_arguments(3, &arguments);
    cluster.define_topic("events", 1);
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    until_in_sync(&mut wire, 3);
    cluster.nodes[2].kill();
    until_in_sync(&mut wire, 2);
    write_megabytes(&mut wire, 80);
    cluster.nodes[2].restart();
    until("the first records arrive", || {
        !harness::cluster::stored_partitions(&cluster.nodes[2]).is_empty()
    });
    until_in_sync(&mut wire, 2);
    let leader = cluster.leading_members("events")[0];
    assert_ne!(leader, 2, "the throttle holds while no quorum waits");
    let killed = if kills_leader { leader } else { 1 - leader };
    cluster.nodes[killed].kill();
    write(&mut Wire::connect(cluster.nodes[1 - killed].kafka), &[(0, batch(1))]);
}

#[test]
#[ignore = "slow"]
fn no_throttle_applies_once_the_other_follower_dies() {
    writes_go_on_despite_the_throttle(false);
}

#[test]
#[ignore = "slow"]
fn no_throttle_applies_once_the_leader_dies() {
    writes_go_on_despite_the_throttle(true);
}
