//! Space can always be freed: no write of a client uses up the headroom of a full disk.

use super::full_disk::on_a_disk;
use crate::support::requests::{create, large, produce_one};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::requests::{text, topic_name};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::*;
use std::fs::File;
use std::io::Write;

const MIB: u64 = 1 << 20;
const TOPIC: &str = "shop.orders.t";
const PARTITIONS: i32 = 256;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const ARGUMENTS: [&str; 3] = [
    "--kafka-database=shop.orders",
    "--checkpoint-seconds=1",
    "--retention-check-seconds=1",
];

fn free(node: &Process) -> u64 {
    node.metric("tessaridb_disk_free_bytes")
}

/// Takes the node's disk space, except for `left` bytes.
fn fill(node: &Process, left: u64) {
    let path = format!("/proc/{}/root{}/filler", node.pid(), node.data().display());
    let mut file = File::options()
        .create(true)
        .append(true)
        .open(path)
        .expect("the node's disk");
    let before = free(node);
    // It fails if the node has taken some of the last bytes meanwhile.
    let _ = file.write_all(&vec![0; (before - left) as usize]);
    // A full node removes its spare segments.
    until("the node sees it", || free(node) < left + 48 * MIB);
}

/// Commits an offset in each partition, with this much metadata. Returns the error code.
fn commit(wire: &mut Wire, group: &str, metadata_bytes: usize) -> i16 {
    // A debug build counts characters slowly, so these have four bytes.
    let metadata = "\u{10000}".repeat(metadata_bytes / 4);
    let partition = OffsetCommitRequestPartition::default().with_committed_metadata(Some(text(&metadata)));
    let partitions = (0..PARTITIONS).map(|index| partition.clone().with_partition_index(index));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(partitions.collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(vec![topic]);
    let response: OffsetCommitResponse = wire.call(ApiKey::OffsetCommit, 8, &request);
    response.topics[0].partitions[0].error_code
}

/// Tries to commit 120 MiB. Returns how many were taken.
fn flood(wire: &mut Wire) -> usize {
    (0..120)
        .filter(|n| commit(wire, &format!("flood-{n}"), 4096) == 0)
        .count()
}

/// Stores about 50 MiB of records, and the offsets of the group `billing`.
fn prepare(node: &Process) -> Wire {
    let mut wire = Wire::connect(node.kafka);
    let records = large(900_000);
    for _ in 0..60 {
        until("records are stored", || {
            produce_one(&mut wire, TOPIC, records.clone()).0 == 0
        });
    }
    until("offsets are stored", || commit(&mut wire, "billing", 0) == 0);
    wire
}

fn single_node() -> Process {
    let node = Process::start_by(&on_a_disk(500), &ARGUMENTS);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    create(&mut Wire::connect(node.kafka), "t", PARTITIONS, &[]);
    node
}

#[test]
#[ignore = "needs user namespaces"]
fn offset_commits_leave_the_space_to_drop_a_topic() {
    let node = single_node();
    let mut wire = prepare(&node);
    fill(&node, 200 * MIB);
    let taken = flood(&mut wire);
    assert!(taken < 30, "{taken} MiB of offsets leave {} MiB", free(&node) / MIB);
    assert_eq!(commit(&mut wire, "billing", 0), 0);
    let before = free(&node);
    node.script("DROP TOPIC shop.orders.t");
    until("space is freed", || free(&node) > before + 10 * MIB);
}

/// A node whose settings cause no checkpoint during a test.
fn node_with_rare_checkpoints(disk: &str) -> (Process, Wire) {
    let node = Process::start_by(disk, &["--checkpoint-seconds=3600", "--checkpoint-bytes=1073741824"]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "t", PARTITIONS, &[]);
    until("offsets are stored", || commit(&mut wire, "billing", 0) == 0);
    (node, wire)
}

#[test]
#[ignore = "needs user namespaces"]
fn overwritten_offsets_do_not_keep_space_reserved() {
    let (node, mut wire) = node_with_rare_checkpoints(&on_a_disk(750));
    for _ in 0..120 {
        assert_eq!(commit(&mut wire, "billing", 4096), 0);
    }
    // The log may keep the 120 MiB. A reservation for them would take another 240.
    until("the reservations are released", || free(&node) > 450 * MIB);
}

#[test]
#[ignore = "needs user namespaces"]
fn offsets_that_wait_for_a_checkpoint_count_as_used_space() {
    let (node, mut wire) = node_with_rare_checkpoints(&on_a_disk(440));
    let taken = (0..120)
        .take_while(|n| commit(&mut wire, &format!("flood-{n}"), 4096) == 0)
        .count();
    // Each byte takes three, so 100 MiB would leave less than half of the headroom.
    assert!((20..100).contains(&taken), "{taken} MiB of offsets were taken");
    until("the reservation is released", || free(&node) > 160 * MIB);
    until("consumers commit", || commit(&mut wire, "billing", 0) == 0);
}

#[test]
#[ignore = "needs user namespaces"]
fn deletions_need_no_free_byte() {
    let node = single_node();
    let mut wire = prepare(&node);
    until("no byte is free", || {
        fill(&node, 0);
        free(&node) == 0
    });
    node.script("ALTER TOPIC shop.orders.t RETAIN 1h");
    assert_eq!(commit(&mut wire, "billing", 0), COORDINATOR_NOT_AVAILABLE);
    assert_eq!(node.try_script("DEFINE NAMESPACE more").0, 503);

    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text("billing"))]);
    let response: DeleteGroupsResponse = wire.call(ApiKey::DeleteGroups, 2, &request);
    assert_eq!(response.results[0].error_code, 0);
    assert_eq!(delete_records(&mut wire, 1), 0);
    node.script("DROP TOPIC shop.orders.t; USE NAMESPACE shop; DROP DATABASE orders; DROP NAMESPACE shop");
    until("space is freed", || free(&node) > 40 * MIB);
}

/// Deletes the first partition's records before `offset`. Returns the error code.
fn delete_records(wire: &mut Wire, offset: i64) -> i16 {
    let partition = DeleteRecordsPartition::default().with_offset(offset);
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(10_000);
    let response: DeleteRecordsResponse = wire.call(ApiKey::DeleteRecords, 2, &request);
    response.topics[0].partitions[0].error_code
}

#[test]
#[ignore = "needs user namespaces"]
fn a_leader_with_space_does_not_use_up_the_headroom_of_its_followers() {
    let disk = on_a_disk(500);
    // The range needs one of the full members only in the second case.
    for scripts in [[None, None, Some(&*disk)], [None, Some(&*disk), Some(&*disk)]] {
        let cluster = Cluster::form_by(&scripts, &ARGUMENTS);
        cluster.define_topic("t", PARTITIONS as usize);
        let node = &cluster.nodes[0];
        let full = &cluster.nodes[3 - scripts.iter().flatten().count()..];
        let mut wire = prepare(node);
        if full.len() == 2 {
            // Without a healthier majority, a full member would keep its leaderships.
            cluster.anywhere(&[0], "ALTER REPLICA m1 ROLES serving; ALTER REPLICA m2 ROLES serving");
            until("they are drained", || {
                full.iter().all(|member| member.metric("tessaridb_ranges_led") == 0)
            });
        }
        for member in full {
            fill(member, 200 * MIB);
            until("it leads nothing", || member.metric("tessaridb_ranges_led") == 0);
        }
        if full.len() == 2 {
            // The followers must store what the leader admits before their reports reach it.
            until("the leader refuses records", || {
                produce_one(&mut wire, TOPIC, large(1)).0 != 0
            });
        }
        until("the group has a coordinator", || commit(&mut wire, "billing", 0) == 0);
        flood(&mut wire);
        until("consumers commit", || commit(&mut wire, "billing", 0) == 0);
        let before: Vec<u64> = full.iter().map(free).collect();
        assert!(before.iter().all(|free| *free > 128 * MIB), "{before:?}");
        until("records are deleted", || delete_records(&mut wire, -1) == 0);
        for (member, before) in full.iter().zip(before) {
            until("space is freed", || free(member) > before + 10 * MIB);
        }
    }
}
