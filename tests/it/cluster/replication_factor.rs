//! The replication factor is a promise: no statement takes replicas away in silence.

use harness::cluster::Cluster;
use harness::process::Process;

const ALL: [usize; 3] = [0, 1, 2];

/// A store of three members with a topic. Any further nodes run, but are not declared.
fn store(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes);
    cluster.add_members(0..3);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION FACTOR 3");
    cluster.define_topic_among(3, "events", 6);
    cluster.until_members("all vote", &ALL, |info| info.voting() == 3);
    cluster
}

fn until_health_says(cluster: &Cluster, node: usize, what: &str) {
    cluster.wait_for(what, &[node], "INFO FOR HEALTH", |health| health.contains(what));
}

fn until_gone(cluster: &Cluster, node: usize, member: usize) {
    let row = format!("name: 'm{member}'");
    cluster.wait("the member is gone", &[node], |info| !info.contains(&row));
}

#[test]
#[ignore = "slow"]
fn a_drop_that_costs_replicas_is_refused_unless_it_is_forced() {
    let mut cluster = store(3);
    let (status, why) = cluster.verdict(0, "DROP REPLICA m2");
    assert_ne!(status, 200, "{why}");
    for part in ["only 2 of 3 replicas", "DEFINE REPLICA", "DROP REPLICA m2 FORCE"] {
        assert!(why.contains(part), "{why}");
    }
    cluster.force_drop(0, 2);
    assert_eq!(cluster.nodes[2].ended().code(), Some(3));
    let (_, why) = cluster.verdict(0, "DROP REPLICA m1");
    assert!(why.contains("only 1 of 2 replicas"), "{why}");

    until_health_says(&cluster, 0, "namespace shop has only 2 of the 3 replicas");
    cluster.anywhere(&[0], "ALTER NAMESPACE shop REPLICATION FACTOR 2");
    cluster.nodes.pop();
    cluster.until_whole();
}

#[test]
#[ignore = "slow"]
fn a_dropped_member_keeps_each_vote_until_its_successor_has_it() {
    let mut cluster = store(4);
    cluster.nodes[3].kill();
    cluster.anywhere(&[1], &cluster.row(3));
    cluster.drop_member(1, 0);
    // The placement that moves its leaderships also decides about its votes.
    cluster.wait("it leads nothing", &[1], |info| {
        info.contains("leading: 0, leading_partitions: 0, load")
    });
    // Without the vote of m0, no range would have a majority.
    cluster.nodes[2].kill();
    cluster.anywhere(&[1], "DEFINE NAMESPACE IF NOT EXISTS later");
    for id in 0..12 {
        cluster.anywhere(&[1], &format!("CREATE shop.orders.events = {{ id: {id} }}"));
    }

    cluster.nodes[2].restart();
    cluster.nodes[3].begin();
    assert_eq!(cluster.nodes[0].ended().code(), Some(3));
    cluster.nodes.remove(0);
    cluster.until_whole();
}

#[test]
#[ignore = "slow"]
fn a_drop_that_has_lost_its_successor_is_reported_and_can_be_cancelled() {
    let cluster = store(3);
    cluster.anywhere(&[0], "DEFINE REPLICA IF NOT EXISTS m3 AT '127.0.0.1:1'");
    cluster.drop_member(0, 2);
    cluster.drop_member(0, 3);
    until_health_says(&cluster, 0, "m2 was dropped, but keeps its replicas");
    cluster.anywhere(&[0], "ALTER REPLICA m2 CANCEL DROP");
    cluster.until_members("all vote", &ALL, |info| info.voting() == 3);
    cluster.until_whole();
}

#[test]
#[ignore = "slow"]
fn a_drop_says_that_the_machine_is_still_needed() {
    let cluster = Cluster::form(4);
    let result = cluster.anywhere(&[0], "DROP REPLICA m3");
    assert!(result.contains("the machine of m3 is still needed"), "{result}");
    assert!(result.contains("until INFO FOR NODE no longer lists m3"), "{result}");
    until_gone(&cluster, 0, 3);
}

#[test]
#[ignore = "slow"]
fn a_dead_member_is_dropped_without_a_successor() {
    let mut cluster = store(3);
    cluster.nodes[2].kill();
    cluster.drop_member(0, 2);
    until_gone(&cluster, 0, 2);
}

#[test]
fn a_single_node_is_healthy_unless_a_higher_factor_is_declared() {
    let node = Process::with_database();
    let warns = || node.script("INFO FOR HEALTH").contains("replicas that were declared");
    node.script("DEFINE NAMESPACE usual; DEFINE NAMESPACE lone REPLICATION NONE");
    assert!(!warns());
    node.script("ALTER NAMESPACE usual REPLICATION FACTOR 2");
    assert!(warns());
}
