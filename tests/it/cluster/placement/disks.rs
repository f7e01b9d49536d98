//! Members whose disks differ in size, or are nearly full.
//!
//! The disks are in memory, and so small that the headroom limits them before any percentage does.

use super::{member_figures, until_no_moves};
use crate::storage::full_disk::on_a_disk;
use crate::support::requests::{large, produce};
use crate::support::scripts::until_advises;
use harness::cluster::{Cluster, ClusterFlags, alone};
use harness::daemon::free_port;
use harness::process::Process;
use harness::wait::{eventually, until};
use harness::wire::Wire;
use std::time::Duration;

const PARTITIONS: usize = 48;
/// A round of one batch for each partition has 16 MiB.
const BATCH_BYTES: usize = 350_000;
/// In MiB. The large disks are 3.6 times as large as the small ones.
const UNEQUAL_DISKS: [u32; 6] = [600, 600, 600, 2160, 2160, 2160];
const KAFKA_STORAGE_ERROR: i16 = 56;

/// Starts a node on each disk. The first `members` form a store with one topic.
fn form(mebibytes: &[u32], members: usize) -> Cluster {
    let peers = mebibytes.iter().map(|_| free_port()).collect();
    // Only a checkpoint frees the space of a deleted replica.
    let flags = ["--checkpoint-seconds", "2", "--retention-check-seconds", "1"];
    let mut cluster = Cluster::stopped(peers, ClusterFlags::IdAndMembers, &flags);
    for (node, size) in cluster.nodes.iter_mut().zip(mebibytes) {
        node.set_script(&on_a_disk(*size));
    }
    cluster.start_all();
    cluster.add_members(0..members);
    cluster.define_topic_among(members, "bulk", PARTITIONS);
    cluster
}

/// Sends a batch to each partition. Returns the partitions that refuse it for lack of space.
fn write_round(cluster: &Cluster) -> Vec<i32> {
    let batch = large(BATCH_BYTES);
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    let is_refused = |partition: &i32| {
        eventually("the partition has a leader", || {
            let response = produce(&mut wire, "shop.orders.bulk", &[(*partition, batch.clone())]).remove(0);
            match response.error_code {
                0 => Ok(false),
                KAFKA_STORAGE_ERROR => Ok(true),
                _ => Err((response.error_code, response.error_message)),
            }
        })
    };
    (0..PARTITIONS as i32).filter(is_refused).collect()
}

#[track_caller]
fn assert_writable(cluster: &Cluster) {
    let refused = write_round(cluster);
    assert!(
        refused.is_empty(),
        "{refused:?} refuse writes; the members hold {:?}",
        member_figures(cluster, "bytes")
    );
}

/// The bytes that a member can still store before it refuses records.
fn capacity(node: &Process) -> i64 {
    node.metric("tessaridb_disk_free_bytes") as i64 - node.metric("tessaridb_disk_headroom_bytes") as i64
}

/// Waits until each of the [`UNEQUAL_DISKS`] is within 15 points of the store's used percentage. Placement tolerates
/// ten points, and two files of the write-ahead log are five points of a small disk.
fn until_similar_fractions(cluster: &Cluster) {
    let sizes = UNEQUAL_DISKS.map(u64::from);
    let percents = eventually("the disks are used to similar percentages", || {
        let free = cluster
            .nodes
            .iter()
            .map(|node| node.metric("tessaridb_disk_free_bytes") >> 20);
        let used = Vec::from_iter(free.zip(sizes).map(|(free, size)| size - free));
        let mean = 100 * used.iter().sum::<u64>() / sizes.iter().sum::<u64>();
        let percents = Vec::from_iter(used.iter().zip(sizes).map(|(used, size)| 100 * used / size));
        let is_similar = percents.iter().all(|percent| percent.abs_diff(mean) <= 15);
        if is_similar { Ok(percents) } else { Err(percents) }
    });
    eprintln!("used percentages: {percents:?}");
}

#[test]
#[ignore = "needs user namespaces"]
fn small_disks_refuse_no_write_while_large_ones_have_capacity() {
    let _alone = alone();
    let cluster = form(&UNEQUAL_DISKS, 3);
    (0..8).for_each(|_| assert_writable(&cluster));
    cluster.add_members(3..6);
    until("the new members hold records", || {
        member_figures(&cluster, "bytes").iter().all(|bytes| *bytes > 0)
    });
    // That makes 704 MiB. A small disk cannot take half of it.
    for _ in 0..36 {
        // No placement can help if the writes are faster than the moves.
        std::thread::sleep(Duration::from_secs(1));
        until_no_moves(&cluster);
        assert_writable(&cluster);
    }
    until_similar_fractions(&cluster);
}

#[test]
#[ignore = "needs user namespaces"]
fn full_disks_take_writes_again_once_larger_ones_have_joined() {
    let _alone = alone();
    let cluster = form(&UNEQUAL_DISKS, 3);
    until("all partitions refuse writes", || {
        write_round(&cluster).len() == PARTITIONS
    });
    cluster.add_members(3..6);
    until_similar_fractions(&cluster);
    until_no_moves(&cluster);
    assert_writable(&cluster);
}

#[test]
#[ignore = "needs user namespaces"]
fn healing_leaves_capacity_for_writes_and_health_reports_the_rest() {
    let _alone = alone();
    let mut cluster = form(&[800; 4], 4);
    // The survivors can just hold the dead member's replicas, but would then be full.
    let capacity_after_healing =
        |cluster: &Cluster| cluster.nodes[..3].iter().map(capacity).sum::<i64>() - member_figures(cluster, "bytes")[3];
    while capacity_after_healing(&cluster) > 3 * (32 << 20) {
        assert_writable(&cluster);
    }
    cluster.anywhere(&[0], "ALTER STORE REPLACE AFTER 10s");
    let replicas_of_survivors = |cluster: &Cluster| member_figures(cluster, "replicas")[..3].iter().sum::<i64>();
    let before = replicas_of_survivors(&cluster);
    cluster.nodes[3].kill();
    // Health warns even before the healing begins.
    until("a replica is rebuilt", || replicas_of_survivors(&cluster) > before);

    cluster.wait_for("health says what is missing", &[0], "INFO FOR HEALTH", |health| {
        health.contains("cannot be rebuilt")
    });
    until_no_moves(&cluster);
    eprintln!("{}", cluster.anywhere(&[0], "INFO FOR HEALTH"));
    eprintln!(
        "capacity: {:?}",
        Vec::from_iter(cluster.nodes[..3].iter().map(capacity))
    );
    // Healing leaves 5 % of a disk, which is 40 MiB.
    (0..2).for_each(|_| assert_writable(&cluster));

    until_advises(&cluster.nodes[0], "(shop.orders.bulk)", "delete records");
    cluster.anywhere(&[0], "ALTER TOPIC shop.orders.bulk RETAIN 1s");
    cluster.drop_member(0, 3);
    // Health warns of disks of this size for good.
    cluster.until_health("the replicas are rebuilt", &[0], |health| {
        health
            .problems
            .iter()
            .all(|problem| problem.advice.starts_with("Enlarge the disk"))
    });
}
