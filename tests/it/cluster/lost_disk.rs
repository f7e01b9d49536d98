//! Members that lose their data directory and restart with the same settings: they get their data from the other
//! members, and never serve an empty store.
//!
//! The test suite deletes only a few data directories. A manual run can delete more, and prints the longest pause of
//! any partition:
//!
//! ```text
//! TESSARIDB_WIPES=20 cargo test --test it -- --ignored --nocapture restore_a_lost_data_dir
//! ```

use crate::support::acknowledged::Acknowledged;
use crate::support::load::{Load, Stream};
use harness::cluster::{Cluster, ClusterFlags, metadata};
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
const PARTITIONS: usize = 6;
const STREAM: Stream = Stream {
    topic: "shop.orders.kept",
    partitions: PARTITIONS,
    interval: Duration::from_millis(20),
};

fn wipes() -> usize {
    let wipes = std::env::var("TESSARIDB_WIPES").ok();
    wipes.and_then(|n| n.parse().ok()).unwrap_or(3)
}

/// Whether a member reports all replicas of all partitions as in sync.
fn is_full(member: &Process) -> bool {
    let topic = metadata(&mut Wire::connect(member.kafka), STREAM.topic);
    topic.partitions.len() == PARTITIONS && topic.partitions.iter().all(|p| p.isr_nodes.len() == MEMBERS)
}

#[test]
#[ignore = "slow"]
fn members_restore_a_lost_data_dir_without_losing_records() {
    let mut cluster = Cluster::form_with(MEMBERS, ClusterFlags::Members);
    cluster.define_topic("kept", PARTITIONS);
    let bootstrap: Vec<String> = cluster.nodes.iter().map(|node| node.bootstrap()).collect();
    let acknowledged = Acknowledged::default();
    let load = Load::start(&acknowledged, &bootstrap.join(","), STREAM);
    let goes_on = || {
        for partition in 0..PARTITIONS {
            let next = load.next(partition);
            until("a partition stands still", || {
                acknowledged.first_from(partition as i32, next).is_some()
            });
        }
    };
    goes_on();
    let mut pauses = Vec::new();
    for round in 0..wipes() {
        let [wiped, killed, other] = [0, 1, 2].map(|n| (round + n) % MEMBERS);
        let start = Instant::now();
        cluster.nodes[wiped].wipe();
        cluster.nodes[wiped].restart();
        let ready = start.elapsed();
        until("the ISRs are full", || is_full(&cluster.nodes[other]));
        let full = start.elapsed();
        let filling = acknowledged.longest_wait(start);
        // The restored member is now part of every majority.
        let kill = Instant::now();
        cluster.nodes[killed].kill();
        goes_on();
        cluster.nodes[killed].restart();
        until("the ISRs are full again", || is_full(&cluster.nodes[other]));
        let killing = acknowledged.longest_wait(kill);
        eprintln!(
            "round {round}: member {wiped} ready after {ready:?}, ISRs full after {full:?}; \
             longest pause until then {filling:?}, and \
             after the kill of {killed} {killing:?}"
        );
        pauses.push(filling.max(killing));
    }
    pauses.sort();
    eprintln!("longest pause of each round: {pauses:?}");
    let sent = load.finish();
    assert_eq!(acknowledged.count(), sent, "all was acknowledged in the end");
    for bootstrap in &bootstrap {
        acknowledged.check(bootstrap, STREAM.topic, PARTITIONS as i32);
    }
}

#[test]
#[ignore = "slow"]
fn a_member_that_lost_its_data_dir_opens_no_port_while_the_others_are_down() {
    let mut cluster = Cluster::form_with(MEMBERS, ClusterFlags::Members);
    cluster.anywhere(&[0], "DEFINE NAMESPACE shop");
    cluster.nodes.iter_mut().for_each(Process::kill);
    cluster.nodes[0].wipe();
    cluster.nodes[0].begin();
    cluster.nodes[0].until_refuses("no response from");
    cluster.nodes[1].begin();
    cluster.nodes[0].until_refuses("waits to join the store");
    cluster.nodes[2].begin();
    cluster.nodes.iter_mut().for_each(Process::until_ready);
    assert!(cluster.nodes[0].script("INFO FOR STORE").contains("'shop'"));
}

#[test]
fn only_a_node_with_data_starts_without_the_list_of_members() {
    let mut cluster = Cluster::start(1);
    let node = &mut cluster.nodes[0];
    node.terminate();
    node.remove_flags("--cluster-members");
    node.restart();
    node.wipe();
    node.begin();
    assert_eq!(node.ended().code(), Some(2));
    node.until_logged("add --cluster-members");
}

#[test]
#[ignore = "slow"]
fn a_member_that_lost_its_data_dir_does_not_come_back_under_its_old_id() {
    let mut cluster = Cluster::form_with(MEMBERS, ClusterFlags::IdAndMembers);
    cluster.nodes[2].wipe();
    cluster.nodes[2].begin();
    cluster.wait("the others say why", &[0, 1], |reported| {
        reported.contains("start it without --node-id")
    });
    cluster.nodes[2].until_refuses("waits to join the store");
}
