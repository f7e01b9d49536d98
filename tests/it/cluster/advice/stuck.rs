//! Operations that make no progress. Health reports them only after five minutes, so they share one store.

use crate::support::requests::{large, produce};
use crate::support::scripts::{until_advises, until_stuck};
use harness::cluster::Cluster;
use harness::wait::until;
use harness::wire::Wire;

#[test]
#[ignore = "slow"]
fn the_advice_for_stuck_operations_works() {
    const TOPIC: &str = "shop.orders.events";
    let cluster = Cluster::form(4);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION NONE");
    cluster.define_topic("events", 1);
    cluster.until_whole();
    cluster.anywhere(&[0], "ALTER STORE MOVE RATE 1");
    let mut wire = Wire::connect(cluster.nodes[0].kafka);
    // The first chunk of a reassignment does not wait for the rate.
    for _ in 0..4 {
        until("a write", || {
            produce(&mut wire, TOPIC, &[(0, large(900_000))])[0].error_code == 0
        });
    }
    let leaving = cluster.leading_members("events")[0];
    let others = Vec::from_iter((0..4).filter(|member| *member != leaving));
    let node = &cluster.nodes[others[0]];
    cluster.anywhere(&[0], "ALTER NAMESPACE shop REPLICATION FACTOR 3");
    until_advises(node, "is catching up", "until it has finished");
    cluster.anywhere(&[0], "ALTER STORE PAUSE MOVES");
    cluster.drop_member(others[0], leaving);
    cluster.anywhere(&others[..1], "DEFINE REPLICA IF NOT EXISTS m9 AT '127.0.0.1:1'");

    until_stuck(node);
    until_advises(node, "the join of member m9", "DROP REPLICA");
    until_advises(node, &format!("the drain of member m{leaving}"), "PAUSE MOVES");
    until_advises(node, "the catch-up of member", "PAUSE MOVES");
    until_advises(node, "[1 partition (shop.orders.events)", "PAUSE MOVES");
    cluster.drop_member(others[0], 9);
    cluster.anywhere(&others[..1], "ALTER STORE MOVE RATE NONE; ALTER STORE RESUME MOVES");
    cluster.until_healthy(&others);
}
