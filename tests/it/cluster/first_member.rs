//! A single node gets more members, although no statement has declared the node itself.

use crate::support::scripts::{assert_says, until_says};
use harness::cluster::{Cluster, ClusterFlags};
use harness::daemon::free_port;
use harness::process::Process;

#[test]
#[ignore = "slow"]
fn a_single_node_grows_to_three_members_and_gets_its_name_later() {
    let mut cluster = Cluster::stopped(vec![free_port(), free_port(), free_port()], ClusterFlags::Nothing, &[]);
    cluster.start_all();
    cluster.nodes[0].script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t; \
         CREATE t = { id: 'early' }",
    );
    for number in [1, 2] {
        cluster.anywhere(&[0], &cluster.row(number));
    }
    cluster.until_members("all vote", &[0, 1, 2], |info| info.voting() == 3);

    cluster.nodes[0].kill();
    until_says(&cluster.nodes[1], "READ FROM shop.orders.t", "early");
    let silent = format!("127.0.0.1:{} does not respond", cluster.peers[0]);
    until_says(&cluster.nodes[2], "INFO FOR HEALTH", &silent);
    cluster.nodes[0].restart();

    cluster.anywhere(&[1], &cluster.row(0));
    until_says(&cluster.nodes[1], "INFO FOR NODE", "name: 'm0'");
    cluster.until_members("the first member has one row", &[1], |info| {
        info.members.len() == 3 && info.voting() == 3
    });
}

#[test]
#[ignore = "slow"]
fn no_node_joins_while_the_first_members_address_is_unknown() {
    let mut cluster = Cluster::stopped(vec![free_port(), free_port()], ClusterFlags::Nothing, &[]);
    // The certificate is not valid for this address.
    cluster.nodes[0].set_argument("--cluster-address", &format!("127.0.0.2:{}", cluster.peers[0]));
    cluster.start_all();
    cluster.anywhere(&[0], &cluster.row(1));
    until_says(
        &cluster.nodes[0],
        "INFO FOR HEALTH",
        "declare it with DEFINE REPLICA first AT",
    );
    assert_says(&cluster.nodes[0], "INFO FOR NODE", "state: 'joining'");
}

#[test]
fn health_reports_a_member_that_a_node_without_a_cluster_port_cannot_add() {
    let node = Process::start(&[]);
    node.script("DEFINE REPLICA second AT 'db-2.internal:9180'");
    assert_says(&node, "INFO FOR HEALTH", "--cluster-address");
}
