//! Clients that outlive a restore of the store from snapshots of its volumes.

use crate::support::requests::{create, idempotent_batch, new_producer_id, produce_one, until_led};
use harness::cluster::{Cluster, metadata};
use harness::process::{Process, run};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::ResponseError;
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

#[test]
#[ignore = "slow"]
fn three_restored_members_use_no_leader_epoch_twice() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    cluster.anywhere(&[0], "CREATE shop.orders.t = { id: 'saved' }");
    cluster.nodes.iter_mut().for_each(Process::kill);
    cluster.nodes.iter().for_each(take_snapshot);
    for _ in 0..2 {
        cluster.start_all();
        cluster.anywhere(&[0], "CREATE shop.orders.t = { id: 'undone' }");
        cluster.nodes.iter_mut().for_each(Process::kill);
    }
    cluster.start_all();
    let last_epoch = leader_epoch(&cluster.nodes[0]);

    for node in &mut cluster.nodes {
        restore_snapshot(node);
        let (status, _, errors) = run(&["unsafe-recover", ".", "--from-snapshot"], &node.data());
        assert_eq!(status, Some(0), "{errors}");
    }
    cluster.start_all();
    cluster.anywhere(&[0], "CREATE shop.orders.t = { id: 'later' }");
    assert!(leader_epoch(&cluster.nodes[0]) > last_epoch);
    let read = cluster.anywhere(&[1], "READ FROM shop.orders.t");
    assert_eq!(
        ["saved", "undone", "later"].map(|id| read.contains(id)),
        [true, false, true],
        "{read}"
    );
}
