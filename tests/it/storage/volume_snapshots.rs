//! Clients that outlive a restore of the store from snapshots of its volumes.

use crate::support::requests::{batch, create, idempotent_batch, list_offset, new_producer_id, produce_one, until_led};
use bytes::Bytes;
use harness::cluster::{Cluster, metadata, stored_partitions};
use harness::process::{Process, run};
use harness::wait::{until, until_some};
use harness::wire::Wire;
use kafka_protocol::ResponseError;
use record::{BatchBuilder, NewRecord};
use std::path::{Path, PathBuf};
use std::process::Command;

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp").success());
}

fn snapshot_path(node: &Process) -> PathBuf {
    node.data().with_extension("snapshot")
}

fn take_snapshot(node: &Process) {
    copy(&node.data(), &snapshot_path(node));
}

fn restore_snapshot(node: &mut Process) {
    node.kill();
    std::fs::remove_dir_all(node.data()).expect("a directory");
    copy(&snapshot_path(node), &node.data());
}

fn recover_from_snapshot(node: &mut Process, flags: &[&str]) {
    restore_snapshot(node);
    let arguments = [&["unsafe-recover", ".", "--from-snapshot"], flags].concat();
    let (status, _, errors) = run(&arguments, &node.data());
    assert_eq!(status, Some(0), "{errors}");
}

fn start(node: &mut Process) -> Wire {
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, "t");
    wire
}

/// A stopped node that was restored, and the id of a producer that wrote one record after the snapshot.
fn restored_node() -> (Process, i64) {
    let mut node = Process::with_database();
    create(&mut Wire::connect(node.kafka), "t", 1, &[]);
    node.kill();
    take_snapshot(&node);
    let mut wire = start(&mut node);
    let producer = new_producer_id(&mut wire);
    assert_eq!(produce_one(&mut wire, "t", idempotent_batch(producer, 0, 0)), (0, 0));
    restore_snapshot(&mut node);
    (node, producer)
}

#[test]
fn no_producer_id_is_issued_twice() {
    let (mut node, old) = restored_node();
    assert!(new_producer_id(&mut start(&mut node)) > old);
}

#[test]
fn a_forgotten_producer_goes_on_with_a_new_epoch() {
    let (mut node, old) = restored_node();
    let mut wire = start(&mut node);
    let (code, _) = produce_one(&mut wire, "t", idempotent_batch(old, 0, 1));
    assert_eq!(code, ResponseError::UnknownProducerId.code());
    assert_eq!(produce_one(&mut wire, "t", idempotent_batch(old, 1, 0)), (0, 0));
}

/// The leader epoch of the topic's first partition, once it has a leader.
fn leader_epoch(node: &Process) -> i32 {
    let mut epoch = -1;
    until("the partition has a leader", || {
        let topic = metadata(&mut Wire::connect(node.kafka), "shop.orders.t");
        let led = topic.partitions.first().filter(|partition| partition.error_code == 0);
        epoch = led.map_or(-1, |partition| partition.leader_epoch);
        epoch >= 0
    });
    epoch
}

/// A topic's restore lifts its ranges to the highest term in the backup. A young range thus rises by millions.
#[test]
fn leader_epochs_do_not_fall_although_a_topic_was_restored_since_the_snapshot() {
    let bucket = tempfile::tempdir().expect("a temporary directory");
    let mut node = Process::start(&["--bucket", &format!("file://{}", bucket.path().display())]);
    node.script("DEFINE NAMESPACE old; USE NAMESPACE old; DEFINE DATABASE d; DEFINE TOPIC old.d.t PARTITIONS 8 BY id");
    node.kill();
    take_snapshot(&node);
    recover_from_snapshot(&mut node, &[]);
    node.restart();
    // Another replication factor gets ranges of its own.
    node.script("DEFINE NAMESPACE shop REPLICATION NONE; USE NAMESPACE shop; DEFINE DATABASE orders");
    node.script("DEFINE TOPIC shop.orders.t");
    node.script("CREATE old.d.t = { id: 1 }; ALTER STORE BACKUP EVERY 1s; BACKUP STORE");
    let young = leader_epoch(&node);
    std::fs::remove_dir_all(snapshot_path(&node)).expect("the first snapshot");
    take_snapshot_while_running(&node);

    node.script("RESTORE TOPIC old.d.t AS shop.orders.restored");
    let lifted = until_some("the range is lifted", || {
        Some(leader_epoch(&node)).filter(|epoch| *epoch > young + 1_000_000)
    });
    recover_from_snapshot(&mut node, &[]);
    node.restart();
    assert!(leader_epoch(&node) > lifted);
}

#[test]
fn leader_epochs_do_not_fall_if_an_older_snapshot_is_restored_after_a_newer_one() {
    let bucket = tempfile::tempdir().expect("a temporary directory");
    let mut node = Process::start(&["--bucket", &format!("file://{}", bucket.path().display())]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    node.script("DEFINE TOPIC shop.orders.t PARTITIONS 8 BY id");
    node.script("CREATE shop.orders.t = { id: 1 }; ALTER STORE BACKUP EVERY 1s; BACKUP STORE");
    node.kill();
    let older = node.data().with_extension("older");
    copy(&node.data(), &older);
    node.restart();
    // This lifts the terms of the topic's ranges far above that of the catalog.
    node.script("RESTORE TOPIC shop.orders.t AS shop.orders.restored");
    until("the range is lifted", || leader_epoch(&node) > 1000);
    node.kill();
    take_snapshot(&node);
    recover_from_snapshot(&mut node, &[]);
    node.restart();
    let newer = leader_epoch(&node);

    // The new terms count the clock's seconds, so the clock must pass the term of the last election.
    std::thread::sleep(std::time::Duration::from_secs(3));
    std::fs::remove_dir_all(snapshot_path(&node)).expect("the newer snapshot");
    copy(&older, &snapshot_path(&node));
    recover_from_snapshot(&mut node, &[]);
    node.restart();
    assert!(leader_epoch(&node) > newer);
}

/// Three stopped members, each with a snapshot that has the record `saved`.
fn cluster_with_snapshots() -> Cluster {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    cluster.anywhere(&[0], "CREATE shop.orders.t = { id: 'saved' }");
    cluster.until_whole();
    until("all members have the record", || {
        cluster.nodes.iter().all(|node| !stored_partitions(node).is_empty())
    });
    cluster.nodes.iter_mut().for_each(Process::kill);
    cluster.nodes.iter().for_each(take_snapshot);
    cluster
}

/// Writes records in new leader epochs, and returns the last epoch.
fn use_leader_epochs(cluster: &mut Cluster) -> i32 {
    for _ in 0..2 {
        cluster.start_all();
        cluster.anywhere(&[0], "CREATE shop.orders.t = { id: 'undone' }");
        cluster.nodes.iter_mut().for_each(Process::kill);
    }
    cluster.start_all();
    leader_epoch(&cluster.nodes[0])
}

#[track_caller]
fn assert_continues_from_snapshot(cluster: &Cluster, reader: usize) {
    cluster.anywhere(&[0], "CREATE shop.orders.t = { id: 'later' }");
    let read = cluster.anywhere(&[reader], "READ FROM shop.orders.t");
    assert_eq!(
        ["saved", "undone", "later"].map(|id| read.contains(id)),
        [true, false, true],
        "{read}"
    );
}

#[test]
#[ignore = "slow"]
fn three_restored_members_use_no_leader_epoch_twice() {
    let mut cluster = cluster_with_snapshots();
    let last_epoch = use_leader_epochs(&mut cluster);
    for node in &mut cluster.nodes {
        recover_from_snapshot(node, &[]);
    }
    cluster.start_all();
    assert_continues_from_snapshot(&cluster, 1);
    assert!(leader_epoch(&cluster.nodes[0]) > last_epoch);
}

#[test]
#[ignore = "slow"]
fn one_restored_member_continues_alone_and_uses_no_leader_epoch_twice() {
    let mut cluster = cluster_with_snapshots();
    let last_epoch = use_leader_epochs(&mut cluster);
    cluster.nodes.iter_mut().for_each(Process::kill);
    recover_from_snapshot(&mut cluster.nodes[0], &["--lost", "m1,m2"]);
    cluster.nodes[0].restart();
    assert_continues_from_snapshot(&cluster, 0);
    assert!(leader_epoch(&cluster.nodes[0]) > last_epoch);
}

#[test]
#[ignore = "slow"]
fn a_member_from_a_later_snapshot_stops_and_the_others_go_on() {
    let mut cluster = cluster_with_snapshots();
    cluster.nodes[1..].iter_mut().for_each(Process::begin);
    // With only two members running, the second write shows that both know the first to be committed.
    for _ in 0..2 {
        cluster.anywhere(&[2], "CREATE shop.orders.t = { id: 'undone' }");
    }
    cluster.nodes.iter_mut().for_each(Process::kill);
    std::fs::remove_dir_all(snapshot_path(&cluster.nodes[2])).expect("a directory");
    take_snapshot(&cluster.nodes[2]);
    for node in &mut cluster.nodes {
        recover_from_snapshot(node, &[]);
    }
    cluster.nodes[..2].iter_mut().for_each(Process::begin);
    // The leader's log grows beyond that of the third member.
    for _ in 0..10 {
        assert_continues_from_snapshot(&cluster, 1);
    }

    let late = &mut cluster.nodes[2];
    for _ in 0..2 {
        let logged = late.log().len();
        late.begin();
        assert!(!late.ended().success());
        assert!(late.log()[logged..].contains("the leader's log contradicts the committed entries"));
    }
    assert_continues_from_snapshot(&cluster, 1);
}

fn write(node: &Process, batch: &Bytes, times: usize) {
    let mut wire = Wire::connect(node.kafka);
    for _ in 0..times {
        until("a write", || {
            produce_one(&mut wire, "shop.orders.t", batch.clone()).0 == 0
        });
    }
}

/// A batch of about 900 kB that can't be compressed.
fn bulk(records: usize) -> Bytes {
    let mut builder = BatchBuilder::new();
    for _ in 0..records {
        let value: Vec<u8> = (0..900_000 / records).map(|_| rand::random()).collect();
        let record = NewRecord {
            timestamp: 1,
            value: Some(&value),
            ..NewRecord::default()
        };
        builder.push(record).expect("a record");
    }
    builder.build().expect("a batch")
}

fn take_snapshot_while_running(node: &Process) {
    node.freeze();
    take_snapshot(node);
    node.signal(libc::SIGCONT);
}

/// Restores three members from snapshots. That of the third member has `later` more batches, of one record each. The
/// other two then write batches of `records` records, until their Raft logs are purged. The third is not started.
fn restored_apart(later: usize, records: usize, skips_epochs: bool) -> Cluster {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    write(&cluster.nodes[2], &batch(1), 1);
    cluster.until_whole();
    cluster.nodes[..2].iter().for_each(take_snapshot_while_running);
    write(&cluster.nodes[2], &batch(1), later);
    cluster.anywhere(&[2], "READ FROM shop.orders.t");
    cluster.nodes[..2].iter_mut().for_each(Process::kill);
    // A clean stop saves the commit index.
    cluster.nodes[2].terminate();
    take_snapshot(&cluster.nodes[2]);
    for node in &mut cluster.nodes {
        node.add_argument("--checkpoint-seconds=1");
        if skips_epochs {
            recover_from_snapshot(node, &[]);
        } else {
            restore_snapshot(node);
        }
    }
    cluster.nodes[..2].iter_mut().for_each(Process::begin);
    cluster.nodes[..2].iter_mut().for_each(Process::until_ready);
    write(&cluster.nodes[0], &bulk(records), 100);
    cluster
}

#[test]
#[ignore = "slow"]
fn a_member_from_a_later_snapshot_stops_even_if_the_leaders_log_is_purged() {
    // The third member's records end within a batch of the leader, between two batches, or beyond the leader's log.
    for (later, records, skips_epochs) in [(10, 7, true), (10, 1, false), (300, 1, true)] {
        let mut cluster = restored_apart(later, records, skips_epochs);
        let late = &mut cluster.nodes[2];
        for _ in 0..2 {
            let logged = late.log().len();
            late.begin();
            assert!(!late.ended().success());
            assert!(late.log()[logged..].contains("the leader's log contradicts the committed entries"));
        }
        write(&cluster.nodes[0], &batch(1), 1);

        let late = &mut cluster.nodes[2];
        let (status, _, errors) = run(&["unsafe-recover", ".", "--lost", "m0,m1"], &late.data());
        assert_eq!(status, Some(0), "{errors}");
        late.restart();
        let mut wire = Wire::connect(late.kafka);
        until_led(&mut wire, "shop.orders.t");
        let (_, end, _) = list_offset(&mut wire, "shop.orders.t", -1);
        assert!(end > later as i64, "it has kept only {end} records");
    }
}

#[test]
#[ignore = "slow"]
fn a_member_that_is_only_behind_catches_up() {
    let mut cluster = restored_apart(0, 7, true);
    cluster.nodes[2].restart();
    cluster.until_whole();
}
