//! Members that run without their data.

use super::{THREE, recover};
use crate::support::scripts::until_advises;
use harness::cluster::{Cluster, ClusterFlags};
use harness::process::{Process, run};

const EMPTY: &str = "runs with an empty data directory";

fn empty(node: &mut Process) {
    node.wipe();
    node.begin();
}

fn status(node: &Process) -> String {
    let at = format!("127.0.0.1:{}", node.http);
    let (_, output, errors) = run(&["status", "--at", &at], &std::env::temp_dir());
    output + &errors
}

#[test]
#[ignore = "slow"]
fn an_empty_majority_is_reported_with_its_recovery() {
    const COMMAND: &str = "`tessaridb unsafe-recover DIRECTORY --lost m1,m2`";
    let mut cluster = Cluster::form_with(3, ClusterFlags::Members);
    cluster.define_topic("events", 6);
    cluster.until_whole();
    cluster.nodes[2].kill();
    empty(&mut cluster.nodes[1]);
    // The member that is only down would bring the majority back.
    until_advises(&cluster.nodes[0], &format!("m1 {EMPTY}"), "by itself");
    assert!(!status(&cluster.nodes[0]).contains("--lost"));

    empty(&mut cluster.nodes[2]);
    for what in [&format!("m1 {EMPTY}"), &format!("m2 {EMPTY}"), "there is no majority"] {
        until_advises(&cluster.nodes[0], what, COMMAND);
    }
    let shown = status(&cluster.nodes[0]);
    assert!(shown.contains(COMMAND), "{shown}");
    for wrong in ["does not respond", "Start the", "then start it"] {
        assert!(!shown.contains(wrong), "{shown}");
    }
    cluster.wait("the reason is shown", &[0], |info| info.matches(EMPTY).count() == 2);
    cluster.nodes[1].until_refuses("If most members have lost their data");

    // A survivor that restarts has no catalog leader, so it runs no statements.
    cluster.nodes[0].kill();
    cluster.nodes[0].begin();
    cluster.nodes[0].until_refuses(COMMAND);
    assert!(status(&cluster.nodes[0]).contains(COMMAND));

    recover(&mut cluster.nodes[0], &[1, 2]);
    cluster.until_healthy(&THREE);
}

#[test]
#[ignore = "slow"]
fn an_empty_member_that_a_range_of_two_needs_is_reported_with_its_recovery() {
    let mut cluster = Cluster::form_with(3, ClusterFlags::Members);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION FACTOR 2");
    cluster.define_topic("events", 6);
    cluster.until_whole();
    empty(&mut cluster.nodes[2]);
    for what in [&format!("m2 {EMPTY}"), "without a leader", "has no leader"] {
        until_advises(&cluster.nodes[0], what, "in turn");
        until_advises(
            &cluster.nodes[0],
            what,
            "`tessaridb unsafe-recover DIRECTORY --lost m2`",
        );
    }
    for member in [0, 1] {
        recover(&mut cluster.nodes[member], &[2]);
    }
    cluster.until_healthy(&THREE);
}
