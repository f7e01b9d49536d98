//! Moves that do not end by themselves, because they may fetch only a byte per second.

use crate::support::requests::{batch, create, large, list_offset, produce, produce_one};
use harness::cluster::{Cluster, metadata, stored_partitions};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::ResponseError;

const TOPIC: &str = "shop.orders.events";
const ALL: [usize; 3] = [0, 1, 2];

/// Three members, and a connection to the first.
fn with_slow_reassignments() -> (Cluster, Wire) {
    let cluster = Cluster::form(3);
    cluster.anywhere(&[0], "ALTER STORE MOVE RATE 1");
    let wire = Wire::connect(cluster.nodes[0].kafka);
    (cluster, wire)
}

/// Declares a namespace with a clause, and its database `orders`.
fn define_database(cluster: &Cluster, namespace: &str, clause: &str) {
    let define = format!("DEFINE NAMESPACE IF NOT EXISTS {namespace} {clause}");
    cluster.anywhere(
        &[0],
        &format!("{define}; USE NAMESPACE {namespace}; DEFINE DATABASE IF NOT EXISTS orders"),
    );
}

/// Writes more than one chunk. The first chunk of a reassignment does not wait for the reassignment rate.
fn fill(wire: &mut Wire, topic: &str, partition: i32) {
    let batches = [(partition, large(900_000))];
    for _ in 0..4 {
        until("a write", || produce(wire, topic, &batches)[0].error_code == 0);
    }
}

/// A store where [`TOPIC`] has one replica, and two members have begun to fetch further replicas.
fn with_incomplete_replicas() -> (Cluster, Wire) {
    let (cluster, mut wire) = with_slow_reassignments();
    define_database(&cluster, "shop", "REPLICATION NONE");
    create(&mut wire, "events", 1, &[("min.insync.replicas", "2")]);
    fill(&mut wire, TOPIC, 0);
    cluster.anywhere(&[0], "ALTER NAMESPACE shop REPLICATION FACTOR 3");
    until("all members have records", || holders(&cluster) == 3);
    (cluster, wire)
}

/// The number of members that have segment files.
fn holders(cluster: &Cluster) -> usize {
    cluster
        .nodes
        .iter()
        .filter(|node| !stored_partitions(node).is_empty())
        .count()
}

#[test]
#[ignore = "slow"]
fn no_write_is_acknowledged_with_fewer_replicas_than_min_insync_replicas() {
    let (cluster, mut wire) = with_incomplete_replicas();
    let before = list_offset(&mut wire, TOPIC, -1);
    for member in ALL {
        let mut wire = Wire::connect(cluster.nodes[member].kafka);
        until("the write is refused", || {
            let (error, _) = produce_one(&mut wire, TOPIC, batch(1));
            assert_ne!(error, 0, "acknowledged with one copy");
            error == ResponseError::NotEnoughReplicas.code()
        });
    }
    assert_eq!(list_offset(&mut wire, TOPIC, -1), before);
    cluster.anywhere(&[0], "ALTER STORE MOVE RATE 100000000");
    until("a write", || produce_one(&mut wire, TOPIC, batch(1)).0 == 0);
}

#[test]
#[ignore = "slow"]
fn a_new_topic_avoids_ranges_that_lack_voters() {
    const OLD: &str = "old.orders.events";
    let (mut cluster, mut wire) = with_slow_reassignments();
    define_database(&cluster, "old", "");
    // One partition in each range of the pool.
    cluster.anywhere(&[0], &format!("DEFINE TOPIC IF NOT EXISTS {OLD} PARTITIONS 6 BY id"));
    cluster.anywhere(&[0], "ALTER NAMESPACE old REPLICATION NONE");
    until("each partition has one copy, except in the range of the groups", || {
        let partitions = metadata(&mut wire, OLD).partitions;
        partitions.iter().filter(|of| of.replica_nodes.len() == 1).count() == 5
    });
    // The former replicas are not deleted yet, and would catch up regardless of the reassignment rate.
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");

    define_database(&cluster, "shop", "");
    create(&mut wire, "events", 1, &[("min.insync.replicas", "2")]);
    until("a write", || produce_one(&mut wire, TOPIC, batch(1)).0 == 0);
    let leader = cluster.leading_members("events")[0];
    cluster.nodes[leader].kill();
    let mut wire = Wire::connect(cluster.nodes[(leader + 1) % 3].kafka);
    until("another member has the record", || {
        list_offset(&mut wire, TOPIC, -1).1 > 0
    });
}

#[test]
#[ignore = "slow"]
fn a_reassignment_does_not_wait_for_the_records_of_a_dropped_topic() {
    let (cluster, _) = with_incomplete_replicas();
    cluster.until_members("members catch up", &[0], |info| info.voting() != 3);
    // The first namespace's coordinator range also has the first partition, so the range keeps its goal.
    cluster.verdict(0, &format!("DROP TOPIC {TOPIC}"));
    cluster.until_members("the move is complete", &[0], |info| info.voting() == 3);
}

#[test]
#[ignore = "slow"]
fn a_cancelled_reassignment_deletes_its_replica_and_can_begin_again() {
    let (cluster, mut wire) = with_incomplete_replicas();
    cluster.anywhere(&[0], "ALTER NAMESPACE shop REPLICATION NONE");
    until("the incomplete copies are deleted", || holders(&cluster) == 1);
    cluster.anywhere(
        &[0],
        "ALTER STORE MOVE RATE 100000000; ALTER NAMESPACE shop REPLICATION FACTOR 3",
    );
    until("three copies are in sync", || {
        metadata(&mut wire, TOPIC).partitions[0].isr_nodes.len() == 3
    });
}
