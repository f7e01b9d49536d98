//! Members that are dropped, and die before they have handed over their replicas.

use super::{recover, store};
use crate::support::scripts::{until_advises, until_says};
use harness::cluster::{Cluster, metadata};
use harness::daemon::free_port;
use harness::process::run;
use harness::wait::until;
use harness::wire::Wire;
use std::path::Path;

const TOPIC: &str = "shop.orders.events";

/// Five members shrink to three, and the two die at once. They are a majority of the first partition's replicas.
/// Returns the cluster, the dead members and the others.
fn shrink_too_early() -> (Cluster, Vec<usize>, Vec<usize>) {
    let mut cluster = Cluster::form(5);
    cluster.define_topic("events", 1);
    cluster.anywhere(&[0], &format!("CREATE {TOPIC} = {{ id: 'early' }}"));
    cluster.until_whole();
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    let partition = metadata(&mut Wire::connect(cluster.nodes[0].kafka), TOPIC)
        .partitions
        .remove(0);
    let dead = Vec::from_iter(partition.replica_nodes[..2].iter().map(|broker| broker.0 as usize - 1));
    let others = Vec::from_iter((0..5).filter(|member| !dead.contains(member)));
    dead.iter().for_each(|member| cluster.drop_member(others[0], *member));
    dead.iter().for_each(|member| cluster.nodes[*member].kill());
    let leaderless = "1 partition (shop.orders.events) without a leader";
    until_advises(&cluster.nodes[others[0]], leaderless, "Start the members");
    cluster.anywhere(&others[..1], "ALTER STORE RESUME MOVES");
    (cluster, dead, others)
}

fn unfinished(member: usize) -> String {
    format!("m{member} does not respond, and its removal has not finished. It may still have replicas of")
}

#[test]
#[ignore = "slow"]
fn health_names_dropped_members_that_died_too_early_and_their_topics() {
    let (mut cluster, dead, others) = shrink_too_early();
    for node in others.iter().map(|other| &cluster.nodes[*other]) {
        for member in &dead {
            let what = format!("{} 1 partition ({TOPIC})", unfinished(*member));
            until_advises(node, &what, "Start it again");
        }
    }
    let node = &cluster.nodes[others[0]];
    let members = node.node_info().expect("a response").members;
    assert_eq!(members.iter().filter(|member| member.alive == Some(false)).count(), 2);
    let (_, status, _) = run(&["status", "--at", &format!("127.0.0.1:{}", node.http)], Path::new("."));
    assert_eq!(status.matches("draining, unreachable").count(), 2, "{status}");
    until("the metrics count both", || {
        node.metric("tessaridb_leaving_members") == 2 && node.metric("tessaridb_unreachable_members") == 2
    });

    dead.iter().for_each(|member| cluster.nodes[*member].begin());
    for member in dead {
        assert_eq!(cluster.nodes[member].ended().code(), Some(3));
    }
    cluster.until_healthy(&others);
    until_says(&cluster.nodes[others[0]], &format!("READ FROM {TOPIC}"), "early");
}

#[test]
#[ignore = "slow"]
fn the_remaining_replicas_continue_if_dropped_members_were_deleted_too_early() {
    let (mut cluster, dead, others) = shrink_too_early();
    until_advises(&cluster.nodes[others[0]], &unfinished(dead[0]), "unsafe-recover");
    dead.iter().for_each(|member| cluster.drop_member(others[0], *member));
    for other in &others {
        recover(&mut cluster.nodes[*other], &dead);
    }
    cluster.until_healthy(&others);
    cluster.until_members("the removals end", &others, |info| info.members.len() == 3);
    until_says(&cluster.nodes[others[0]], &format!("READ FROM {TOPIC}"), "early");
}

#[test]
#[ignore = "slow"]
fn a_topic_without_a_remaining_replica_can_be_declared_again() {
    let mut cluster = Cluster::form(3);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION NONE");
    cluster.define_topic("events", 1);
    let dead = cluster.leading_members("events")[0];
    let others = [(dead + 1) % 3, (dead + 2) % 3];
    cluster.nodes[dead].wipe();
    let node = &cluster.nodes[others[0]];
    until_advises(node, "(shop.orders.events) without a leader", "give up");
    cluster.drop_member(others[0], dead);
    cluster.verdict(others[0], &format!("DROP TOPIC {TOPIC}"));
    cluster.anywhere(&others[..1], &format!("DEFINE TOPIC IF NOT EXISTS {TOPIC}"));
    cluster.anywhere(&others[..1], &format!("CREATE {TOPIC} = {{ id: 'new' }}"));
    cluster.until_healthy(&others);
}

/// Drops a member, and then the successor for which it waits.
fn drop_without_successor(cluster: &Cluster, member: usize) {
    cluster.anywhere(&[0], "DEFINE REPLICA IF NOT EXISTS m9 AT '127.0.0.1:1'");
    cluster.drop_member(0, member);
    cluster.drop_member(0, 9);
}

#[test]
#[ignore = "slow"]
fn the_advice_for_drops_that_wait_for_a_successor_works() {
    let mut cluster = store(4);
    drop_without_successor(&cluster, 2);
    until_advises(&cluster.nodes[0], "has no successor", "DEFINE REPLICA");
    cluster.nodes[3].restart();
    cluster.anywhere(&[0], &cluster.row(3));
    assert_eq!(cluster.nodes[2].ended().code(), Some(3));
    cluster.until_healthy(&[0, 1, 3]);

    drop_without_successor(&cluster, 3);
    cluster.nodes[3].wipe();
    until_advises(&cluster.nodes[0], &unfinished(3), "DROP REPLICA again");
    cluster.drop_member(0, 3);
    cluster.until_healthy(&[0, 1]);

    drop_without_successor(&cluster, 1);
    until_advises(&cluster.nodes[0], "has no successor", "FORCE");
    cluster.force_drop(0, 1);
    cluster.until_healthy(&[0]);
}

#[test]
#[ignore = "slow"]
fn a_dropped_member_says_why_its_start_waits() {
    let mut cluster = store(3);
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    cluster.force_drop(0, 2);
    let dropped = &mut cluster.nodes[2];
    dropped.terminate();
    // It can call the catalog's leader, but gets no entries from it.
    dropped.set_argument("--cluster-address", &format!("127.0.0.1:{}", free_port()));
    dropped.begin();
    dropped.until_refuses("its read barrier fails");
}
