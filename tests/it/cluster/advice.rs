//! Health names the cause, and its advice works. Each case produces a problem, does what the advice says, and waits
//! until the store is healthy again.

mod missing_data;
mod removal;
mod stuck;

use crate::support::scripts::until_advises;
use harness::cluster::Cluster;
use harness::process::{Process, run};

const THREE: [usize; 3] = [0, 1, 2];

/// Starts `nodes` nodes. The first three form a store with the topic `events`, and the others are stopped again.
fn store(nodes: usize) -> Cluster {
    let mut cluster = Cluster::start(nodes);
    cluster.nodes[3..].iter_mut().for_each(Process::kill);
    cluster.add_members(0..3);
    cluster.define_topic_among(3, "events", 6);
    cluster.until_healthy(&THREE);
    cluster
}

/// Stops a member, lets it continue without those of the `lost` members that it still lists, and starts it again.
fn recover(node: &mut Process, lost: &[usize]) {
    node.terminate();
    let run = |lost: &str| run(&["unsafe-recover", ".", "--lost", lost], &node.data());
    let mut names = Vec::from_iter(lost.iter().map(|member| format!("m{member}")));
    while !names.is_empty() {
        let (status, _, error) = run(&names.join(","));
        let has_left = |name: &String| error.contains(&format!("{name} is neither a member"));
        let Some(left) = names.iter().position(has_left) else {
            assert_eq!(status, Some(0), "{error}");
            break;
        };
        names.remove(left);
    }
    node.restart();
}

#[test]
#[ignore = "slow"]
fn the_advice_for_members_that_do_not_respond_works() {
    let mut cluster = store(3);
    cluster.nodes[2].kill();
    let silent = "m2 does not respond. It has replicas of 6 partitions (shop.orders.events)";
    until_advises(&cluster.nodes[0], silent, "start it");
    let incomplete = "6 partitions (shop.orders.events) with a replica that is unreachable";
    until_advises(&cluster.nodes[0], incomplete, "Do not stop another member");
    until_advises(&cluster.nodes[0], "one more failure", "Start those that are down");
    cluster.nodes[1].kill();
    until_advises(&cluster.nodes[0], "there is no majority", "Start the missing members");
    cluster.nodes[1..3].iter_mut().for_each(Process::restart);
    cluster.until_healthy(&THREE);

    cluster.nodes[2].wipe();
    until_advises(&cluster.nodes[0], silent, "empty data directory and without --node-id");
    cluster.nodes[2].remove_flags("--node-id");
    cluster.nodes[2].restart();
    cluster.until_healthy(&THREE);

    cluster.nodes[1..3].iter_mut().for_each(Process::wipe);
    until_advises(&cluster.nodes[0], "there is no majority", "unsafe-recover");
    let health: harness::info::Health = cluster.value(&[0], "INFO FOR HEALTH");
    assert!(
        health.problems[0].what.contains("there is no majority"),
        "the worst comes first"
    );
    let mut problems = health.problems.iter();
    assert!(problems.all(|problem| !problem.advice.contains("start it with an empty")));
    recover(&mut cluster.nodes[0], &[1, 2]);
    for member in [1, 2] {
        let silent = format!("m{member} does not respond");
        until_advises(&cluster.nodes[0], &silent, "DROP REPLICA");
        cluster.drop_member(0, member);
    }
    cluster.until_healthy(&[0]);
}

#[test]
#[ignore = "slow"]
fn the_advice_for_joins_moves_and_racks_works() {
    let mut cluster = store(4);
    cluster.anywhere(&[0], "DEFINE REPLICA IF NOT EXISTS m9 AT '127.0.0.1:1'");
    until_advises(&cluster.nodes[0], "m9 has not joined", "DROP REPLICA");
    assert_eq!(cluster.nodes[0].metric("tessaridb_joining_members"), 1);
    cluster.drop_member(0, 9);
    cluster.until_healthy(&THREE);

    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    until_advises(&cluster.nodes[0], "are paused", "ALTER STORE RESUME MOVES");
    cluster.anywhere(&[0], "ALTER STORE RESUME MOVES");
    cluster.until_healthy(&THREE);

    cluster.anywhere(&[0], "ALTER REPLICA m0 RACK 'a'");
    until_advises(&cluster.nodes[0], "m1 has no rack", "ALTER REPLICA .. RACK");
    cluster.anywhere(&[0], "ALTER REPLICA m1 RACK 'a'");
    until_advises(&cluster.nodes[0], "m2 has no rack", "--rack");
    cluster.nodes[2].terminate();
    cluster.nodes[2].add_argument("--rack=b");
    cluster.nodes[2].restart();
    let crowded = "rack a would leave no majority for the catalog, 6 partitions (shop.orders.events)";
    until_advises(&cluster.nodes[0], crowded, "three racks");
    cluster.anywhere(&[0], &format!("{} RACK 'c'", cluster.row(3)));
    until_advises(&cluster.nodes[0], "m3 has not joined", "Start it");
    cluster.nodes[3].restart();
    cluster.until_healthy(&[0, 1, 2, 3]);
}

#[test]
#[ignore = "slow"]
fn the_advice_for_a_namespace_below_its_factor_works() {
    let mut cluster = store(4);
    cluster.anywhere(&[0], "ALTER NAMESPACE shop REPLICATION FACTOR 4");
    until_advises(&cluster.nodes[0], "only 3 of the 4 replicas", "Add members");
    cluster.nodes[3].restart();
    cluster.anywhere(&[0], &cluster.row(3));
    cluster.until_healthy(&[0, 1, 2, 3]);
}
