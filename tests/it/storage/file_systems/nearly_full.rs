//! The two cases in which a member gets replicas although its disk is more than 90 % full.

use super::volume::{FileSystem, Volume};
use crate::support::requests::{large, produce};
use harness::cluster::{Cluster, ClusterFlags, metadata, stored_partitions};
use harness::daemon::free_port;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;

const TOPIC: &str = "shop.orders.kept";
const PARTITIONS: usize = 6;

/// Gives a node a volume of which other files leave 5 %, about 600 MiB.
fn assign_nearly_full_volume(node: &Process) -> Volume {
    let volume = Volume::new(FileSystem::Xfs);
    volume.fill_to(95);
    volume.assign_to(node);
    volume
}

fn write_megabytes(node: &Process, megabytes: usize) {
    let mut wire = Wire::connect(node.kafka);
    let batch = large(1_000_000);
    for partition in (0..PARTITIONS as i32).cycle().take(megabytes) {
        until("a batch is stored", || {
            produce(&mut wire, TOPIC, &[(partition, batch.clone())])[0].error_code == 0
        });
    }
}

fn until_three_replicas(cluster: &Cluster) {
    for node in &cluster.nodes {
        until("the member has all partitions", || {
            stored_partitions(node).len() == PARTITIONS
        });
    }
    until("three replicas are in sync", || {
        let partitions = metadata(&mut Wire::connect(cluster.nodes[0].kafka), TOPIC).partitions;
        partitions
            .iter()
            .filter(|partition| partition.isr_nodes.len() == 3)
            .count()
            == PARTITIONS
    });
}

#[test]
#[ignore = "needs loop devices"]
fn members_on_disks_that_other_files_fill_get_three_replicas() {
    let peers = (0..3).map(|_| free_port()).collect();
    let mut cluster = Cluster::stopped(peers, ClusterFlags::IdAndMembers, &["--checkpoint-seconds", "1"]);
    let _volumes = Vec::from_iter(cluster.nodes.iter().map(assign_nearly_full_volume));
    cluster.start_all();
    // These ranges begin with one replica, so the controller must add the others.
    cluster.nodes[0].script(&format!(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
         DEFINE TOPIC kept PARTITIONS {PARTITIONS} BY id"
    ));
    write_megabytes(&cluster.nodes[0], PARTITIONS);
    cluster.add_members(0..3);
    until_three_replicas(&cluster);
    write_megabytes(&cluster.nodes[0], PARTITIONS);
}

#[test]
#[ignore = "needs loop devices"]
fn a_replaced_disk_gets_its_ranges_back_if_they_fit_at_all() {
    let peers = (0..3).map(|_| free_port()).collect();
    let mut cluster = Cluster::stopped(peers, ClusterFlags::Members, &["--checkpoint-seconds", "1"]);
    cluster.start_all();
    cluster.add_members(0..3);
    cluster.define_topic("kept", PARTITIONS);
    // More than 1 % of the new disk, which any member may hold.
    write_megabytes(&cluster.nodes[0], 180);
    cluster.nodes[2].wipe();
    let _volume = assign_nearly_full_volume(&cluster.nodes[2]);
    cluster.nodes[2].restart();
    until_three_replicas(&cluster);
}
