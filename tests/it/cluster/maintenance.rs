//! What happens to a cluster over the years: certificates expire, addresses change, and members are down or replaced.

use harness::cluster::{Cluster, ClusterFlags, YEAR};
use harness::info::TopicInfo;
use harness::wait::until;
use std::time::{Duration, SystemTime};

const ALL: [usize; 3] = [0, 1, 2];

#[test]
#[ignore = "slow"]
fn members_warn_of_their_certificate_and_take_a_new_one_while_they_run() {
    let mut cluster = Cluster::form(3);
    let until_in_use = |cluster: &Cluster, expiry| {
        let series = r#"tessaridb_certificate_expiry_timestamp_seconds{for="members"}"#;
        until("all use the certificate", || {
            cluster.nodes.iter().all(|node| node.try_metric(series) == Some(expiry))
        });
    };
    // An expired certificate is not taken, so it must outlast the reload.
    let short = cluster.ca.issue(Duration::from_secs(20));
    until_in_use(&cluster, short);
    cluster.wait_for("a warning", &[0], "INFO FOR HEALTH", |health| {
        health.contains("a certificate of m2 expire")
    });
    until_in_use(&cluster, cluster.ca.issue(YEAR));
    until("the former one has expired", || {
        SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_secs() > short
    });
    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    cluster.until_healthy(&ALL);
}

#[test]
#[ignore = "slow"]
fn members_find_each_other_after_all_addresses_changed() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("kept", 3);
    cluster.anywhere(&ALL[..1], "CREATE shop.orders.kept = { id: 'before' }");
    let addresses = cluster.move_all();
    assert!(cluster.anywhere(&[1], "READ FROM shop.orders.kept").contains("before"));
    let moved = format!("m1 responds at {}", addresses[1]);
    cluster.wait_for("the new address is named", &[0], "INFO FOR HEALTH", |health| {
        health.contains(&moved)
    });
    for (number, address) in addresses.iter().enumerate() {
        cluster.anywhere(&[0], &format!("ALTER REPLICA m{number} AT '{address}'"));
    }
    cluster.until_healthy(&ALL);

    // Each member takes the address of the next one.
    let mut swapped = addresses.clone();
    swapped.rotate_left(1);
    cluster.move_to(&swapped);
    cluster.wait_for("both others are found", &[0], "INFO FOR HEALTH", |health| {
        health.matches("responds at").count() == 2
    });
    for number in [1, 2] {
        cluster.anywhere(&[0], &format!("ALTER REPLICA m{number} AT '{}'", swapped[number]));
    }
    cluster.until_healthy(&ALL);
    let (status, refusal) = cluster.verdict(0, &format!("ALTER REPLICA m1 AT '{}'", swapped[2]));
    assert!(status != 200 && refusal.contains("already the address"), "{refusal}");
}

#[test]
#[ignore = "slow"]
fn empty_ranges_do_not_keep_a_member_from_being_replaced_or_dropped() {
    let mut cluster = Cluster::form_with(3, ClusterFlags::Members);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS x REPLICATION NONE");
    cluster.verdict(0, "DROP NAMESPACE x");
    cluster.nodes[2].wipe();
    cluster.nodes[2].restart();
    cluster.until_healthy(&ALL);
    cluster.nodes[1].kill();
    cluster.drop_member(0, 1);
    cluster.wait("it is gone", &[0, 2], |reported| !reported.contains("name: 'm1'"));
}

#[test]
#[ignore = "slow"]
fn new_partitions_avoid_a_member_that_is_down() {
    let mut cluster = Cluster::form(3);
    // One pool of ranges exists before, the other does not.
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS early REPLICATION NONE");
    cluster.nodes[2].kill();
    cluster.wait("it is missed", &[0], |reported| reported.contains("unreachable"));
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS late REPLICATION FACTOR 2");
    for namespace in ["early", "late"] {
        let script = format!(
            "USE NAMESPACE {namespace}; DEFINE DATABASE IF NOT EXISTS d; USE DATABASE d; \
             DEFINE TOPIC IF NOT EXISTS t PARTITIONS 6 BY id; INFO FOR TOPIC t"
        );
        cluster.until_value("all partitions have leaders", &[0], &script, TopicInfo::is_led);
    }
}
