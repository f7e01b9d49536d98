//! Maintenance never reduces fault tolerance.

use harness::cluster::Cluster;
use harness::wait::until;

const ALL: [usize; 3] = [0, 1, 2];
const WRITE: &str = "CREATE shop.orders.events = { id: 'a' }";

fn store() -> Cluster {
    let cluster = Cluster::form(3);
    cluster.define_topic("events", 8);
    cluster.until_whole();
    cluster
}

/// A store of three members. The first has led the catalog, and is now drained.
fn drained_store() -> Cluster {
    let cluster = store();
    cluster.anywhere(&[1], "ALTER REPLICA m0 ROLES serving");
    cluster.until_members("it is drained", &ALL, |info| info.members[0].state == "following");
    cluster
}

#[test]
#[ignore = "slow"]
fn a_store_with_a_drained_member_survives_a_failure() {
    let mut cluster = drained_store();
    cluster.until_whole();
    cluster.nodes[1].kill();
    cluster.anywhere(&[2], "DEFINE NAMESPACE IF NOT EXISTS later");
    cluster.anywhere(&[2], WRITE);
    until("the drained member has handed on what it has won", || {
        cluster.nodes[2].metric("tessaridb_partitions_led") == 8 && cluster.nodes[0].metric("tessaridb_ranges_led") == 0
    });
}

#[test]
#[ignore = "slow"]
fn a_drained_member_forwards_writes_and_one_statement_undoes_the_drain() {
    let cluster = drained_store();
    cluster.anywhere(&[0], WRITE);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS later");
    cluster.until_in_sync();
    cluster.anywhere(&[0], "ALTER REPLICA m0 ROLES serving, writable, coordinating");
    until("it leads again", || {
        cluster.nodes[0].metric("tessaridb_partitions_led") > 0
    });
}

#[test]
#[ignore = "slow"]
fn a_running_member_keeps_the_replicas_that_no_other_member_can_take() {
    let cluster = store();
    for script in ["ALTER REPLICA m0 ROLES NONE", "DEFINE NODE ROLES coordinating"] {
        let (_, why) = cluster.verdict(0, script);
        assert!(why.contains("m0 must keep the role serving"), "{why}");
    }
}

#[test]
#[ignore = "slow"]
fn health_warns_if_the_store_would_not_survive_one_more_failure() {
    let until_warns = |cluster: &Cluster, contents: &str| {
        let warning = format!("one more failure would leave no majority for {contents}");
        cluster.wait_for("a warning", &[0], "INFO FOR HEALTH", |health| health.contains(&warning));
        until("the metric warns", || {
            cluster.nodes[0].metric("tessaridb_ranges_at_risk") > 0
        });
    };
    let mut cluster = store();
    cluster.nodes[2].kill();
    until_warns(&cluster, "the catalog, 8 partitions");
    cluster.anywhere(&[0], "ALTER REPLICA m2 ROLES NONE");
    cluster.nodes[2].restart();
    cluster.until_members("all members run", &[0], |info| info.members[2].state == "following");
    until_warns(&cluster, "8 partitions");
    cluster.anywhere(&[0], "ALTER REPLICA m2 ROLES serving, writable, coordinating");
    cluster.until_whole();
    until("nothing is at risk", || {
        cluster.nodes[0].metric("tessaridb_ranges_at_risk") == 0
    });
}
