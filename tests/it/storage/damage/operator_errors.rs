//! An operator starts the wrong data directory, leaves out flags, or recovers a store that is not lost.

use super::store::{Store, TOPIC, files};
use super::{REJOINS, restore};
use crate::support::requests::{batch, produce_one};
use harness::cluster::Cluster;
use harness::daemon::free_port;
use harness::process::{Process, run};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse};
use std::fs;

/// Runs `unsafe-recover` on the data directory of a stopped node, and returns its report.
fn recover(node: &Process, arguments: &[&str]) -> String {
    let (status, report, error) = run(&[&["unsafe-recover", "."], arguments].concat(), &node.data());
    assert_eq!(status, Some(0), "{error}");
    report
}

#[test]
#[ignore = "slow"]
fn a_restore_drill_does_not_touch_the_running_store() {
    let store = Store::with_records(3);
    store.script(&format!("ALTER REPLICA m0 KAFKA AT '{}'", store.nodes()[0].bootstrap()));
    let mut store = store.stopped(0);
    let mut drill = store.nodes()[0].copy();
    store.restart(0);
    store.append(10);
    (0..2).for_each(|_| drop(recover(&drill, &["--lost", "m1,m2"])));
    let address = format!("127.0.0.1:{}", free_port());
    drill.set_argument("--cluster-address", &address);
    drill.restart();
    let mut wire = Wire::connect(drill.kafka);
    let metadata: MetadataResponse = wire.call(ApiKey::Metadata, 12, &MetadataRequest::default());
    assert_eq!(
        Vec::from_iter(metadata.brokers.iter().map(|broker| broker.port)),
        [i32::from(drill.kafka)]
    );
    until("the drill takes records", || {
        produce_one(&mut wire, TOPIC, batch(1)).0 == 0
    });
    until("it has met the members", || {
        drill.log().contains("a member cannot join")
    });

    // The drill knows these addresses, too, and has given their members up for longer.
    store.replace_disk(2);
    store.assert_whole(2);
    drill.script(&format!("ALTER REPLICA m0 AT '{address}'"));
    store.replace_disk(1);
    store.assert_whole(1);
    assert!(!drill.log().contains("lost its disk"));
}

#[test]
#[ignore = "slow"]
fn a_copy_that_starts_before_its_member_gets_no_vote() {
    let mut store = Store::with_records(3).stopped(1);
    // Of the two nodes that will run, only the copy has a log that could win.
    store.script("DEFINE NAMESPACE later");
    store.append(3);
    store.kill(0);
    store.kill(2);
    let mut copy = store.nodes()[0].copy();
    copy.begin();
    store.nodes_mut()[1].begin();
    copy.until_refuses("no catalog received yet");
    store.restart(0);
    store.restart(2);
    store.assert_whole(0);
}

#[test]
#[ignore = "slow"]
fn an_old_data_dir_is_noticed_although_no_member_responds_at_its_start() {
    let mut store = Store::with_records(3).stopped(0);
    let old = store.nodes()[0].copy();
    store.restart(0);
    store.append(10);
    store.until_checkpoint(0);
    store.kill(0);
    restore(&old.data(), &store.nodes()[0].data());
    store.nodes()[1..].iter().for_each(|node| node.signal(libc::SIGSTOP));
    store.nodes_mut()[0].begin();
    store.nodes()[0].until_refuses("no catalog received yet");
    store.nodes()[1..].iter().for_each(|node| node.signal(libc::SIGCONT));
    store.assert_whole(0);
    store.nodes()[0].until_logged("it is an old copy");
}

#[test]
#[ignore = "slow"]
fn a_copy_of_a_data_dir_does_not_act_as_its_member() {
    let mut store = Store::with_records(3).stopped(0);
    let mut copy = store.nodes()[0].copy();
    copy.begin();
    copy.until_refuses("catalog");
    store.restart(0);
    store.append(10);
    store.until_checkpoint(0);
    copy.kill();
    copy.begin();
    copy.until_refuses("it is an old copy");
    store.assert_whole(0);
    assert!(!copy.log().contains(REJOINS));
}

#[test]
fn the_data_dir_of_a_member_does_not_open_without_the_cluster_flags() {
    let mut cluster = Cluster::form(2);
    cluster.nodes.iter_mut().for_each(Process::kill);
    let mut recovered = cluster.nodes[0].copy();
    recover(&recovered, &["--lost", "m1"]);
    for node in cluster.nodes.iter_mut().chain([&mut recovered]) {
        node.remove_flags("--cluster-");
        node.begin();
        assert_eq!(node.ended().code(), Some(2));
        assert!(node.log().contains("Start it with --cluster-address"));
    }
}

#[test]
#[ignore = "slow"]
fn an_empty_node_creates_no_store_beside_damaged_members() {
    let mut store = Store::with_records(3);
    (0..3).for_each(|member| store.kill(member));
    for node in &mut store.nodes_mut()[..2] {
        fs::remove_file(node.data().join("wal.anchor")).expect("the anchor");
        node.begin();
        node.until_refuses("data directory is damaged");
    }
    store.replace_disk(2);
    store.nodes()[2].until_refuses("waits to join the store");
}

#[test]
#[ignore = "slow"]
fn a_damaged_data_dir_of_another_store_is_not_emptied() {
    // All these stores have a node with the id of the first member.
    let single = Store::with_records(1).stopped(0);
    let mut other = Cluster::form(2);
    other.nodes.iter_mut().for_each(Process::kill);
    let mut store = Store::with_records(3).stopped(0);
    let data_dir = store.nodes()[0].data();
    let put_in_place = |foreign: &Process| {
        restore(&foreign.data(), &data_dir);
        fs::remove_file(data_dir.join("wal.anchor")).expect("the anchor");
        files(&data_dir, "")
    };

    let before = put_in_place(&single.nodes()[0]);
    assert!(store.refusal(0).contains("wal.anchor is missing"));
    assert_eq!(files(&data_dir, ""), before);

    let before = put_in_place(&other.nodes[0]);
    store.nodes_mut()[0].begin();
    store.until_says("INFO FOR NODE", "belongs to another store");
    assert_eq!(files(&data_dir, ""), before);
}

/// Declares a topic, stores records in all its partitions, and returns a check that a member reads them.
fn with_topic(cluster: &Cluster, replication: &str) -> impl Fn(&Cluster, usize) + use<> {
    cluster.anywhere(
        &[0],
        &format!("DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION {replication}"),
    );
    cluster.define_topic("t", 6);
    for id in 0..24 {
        cluster.anywhere(&[0], &format!("CREATE shop.orders.t = {{ id: '{id}' }}"));
    }
    |cluster, member| {
        cluster.wait_for(
            "all records are read",
            &[member],
            "READ FROM shop.orders.t LIMIT 100",
            |read| (0..24).all(|id| read.contains(&format!("id: '{id}'"))),
        );
    }
}

#[test]
#[ignore = "slow"]
fn one_of_two_replicas_continues_alone_only_if_the_other_is_lost() {
    let mut cluster = Cluster::form(3);
    let assert_records = with_topic(&cluster, "FACTOR 2");
    let recover_both = |cluster: &mut Cluster| {
        for node in &mut cluster.nodes[..2] {
            node.terminate();
            recover(node, &["--lost", "m2"]);
            node.restart();
        }
    };
    recover_both(&mut cluster);
    until("the recovery is cancelled", || {
        cluster
            .logs()
            .contains("the forced recovery is cancelled: m2 is not lost")
    });
    cluster.until_healthy(&[0, 1, 2]);

    cluster.nodes[2].kill();
    recover_both(&mut cluster);
    assert_records(&cluster, 0);
    let lost = &mut cluster.nodes[2];
    lost.begin();
    assert_eq!(lost.ended().code(), Some(3), "its old data directory is refused");
    lost.wipe();
    lost.remove_flags("--node-id");
    lost.restart();
    cluster.until_healthy(&[0, 1, 2]);
    assert_records(&cluster, 2);
}

#[test]
#[ignore = "slow"]
fn a_recovered_store_takes_back_empty_members_and_survivors_without_a_vote() {
    // With three members, the catalog could not spare a vote.
    let mut cluster = Cluster::form(4);
    cluster.anywhere(&[0], "ALTER REPLICA m3 ROLES writable, coordinating");
    let assert_records = with_topic(&cluster, "FACTOR 3");
    cluster.anywhere(&[0], "ALTER REPLICA m2 ROLES serving");
    cluster.until_members("it has no vote on the catalog", &[0, 2], |info| {
        info.members[2].state == "following" && info.has_no_lag()
    });
    cluster.nodes.iter_mut().for_each(Process::kill);
    let report = recover(&cluster.nodes[0], &["--lost", "m1,m3"]);
    let (_, incarnation) = report.trim_end().rsplit_once("--incarnation ").expect("the next step");
    recover(&cluster.nodes[2], &["--lost", "m1,m3", "--incarnation", incarnation]);
    for lost in [1, 3] {
        cluster.nodes[lost].wipe();
        cluster.nodes[lost].remove_flags("--node-id");
    }
    cluster.nodes.iter_mut().for_each(Process::begin);
    cluster.until_healthy(&[0, 1, 2]);
    assert_records(&cluster, 1);
}

#[test]
#[ignore = "slow"]
fn a_recovered_store_founds_no_range_on_its_lost_members() {
    let mut store = Store::with_records(3);
    (0..3).for_each(|member| store.kill(member));
    recover(&store.nodes()[0], &["--lost", "m1,m2"]);
    store.restart(0);
    store.until_says("INFO FOR HEALTH", "m2 does not respond");
    store.script("DEFINE TOPIC shop.orders.later");
    store.script(
        "DEFINE NAMESPACE pair REPLICATION FACTOR 2; USE NAMESPACE pair; DEFINE DATABASE d; DEFINE TOPIC pair.d.t",
    );
    store.script("CREATE shop.orders.later = { id: 'a' }; CREATE pair.d.t = { id: 'b' }");
    (1..3).for_each(|member| store.replace_disk(member));
    store.assert_whole(1);
}

#[test]
#[ignore = "slow"]
fn a_member_with_the_only_replica_of_a_range_is_not_declared_lost_by_accident() {
    let mut cluster = Cluster::form(3);
    let _ = with_topic(&cluster, "FACTOR 2");
    cluster.anywhere(
        &[0],
        "DEFINE NAMESPACE one REPLICATION NONE; USE NAMESPACE one; DEFINE DATABASE d; \
         DEFINE TOPIC one.d.t PARTITIONS 6",
    );
    let node = &mut cluster.nodes[0];
    node.terminate();
    let (status, _, error) = run(&["unsafe-recover", ".", "--lost", "m2"], &node.data());
    assert_eq!(status, Some(2));
    assert!(
        error.contains("only the lost members have a replica of range"),
        "{error}"
    );
    recover(node, &["--lost", "m2", "--give-up-only-replicas"]);
}
