//! A single node gets more members, although no statement has declared the node itself.

use crate::support::scripts::{assert_says, until_advises, until_says};
use harness::cluster::{Cluster, ClusterFlags};
use harness::daemon::free_port;
use harness::launch::node_id;
use harness::process::Process;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::{io, thread};

#[test]
#[ignore = "slow"]
fn a_single_node_grows_to_three_members_and_gets_its_name_later() {
    let mut cluster = Cluster::stopped(vec![free_port(), free_port(), free_port()], ClusterFlags::Members, &[]);
    let members = Vec::from_iter(cluster.peers.iter().map(|port| format!("127.0.0.1:{port}")));
    cluster.nodes[0].set_argument("--cluster-members", &members[0]);
    cluster.nodes[0].restart();
    cluster.nodes[0].script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t; \
         CREATE t = { id: 'early' }",
    );
    for number in [1, 2] {
        cluster.nodes[number].begin();
        cluster.nodes[number].until_refuses("waits to join the store");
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
    let mut cluster = Cluster::stopped(vec![free_port(), free_port()], ClusterFlags::Itself, &[]);
    // Only a node with data starts without the list of members.
    cluster.nodes[0].add_argument(&format!("--node-id={}", node_id(0)));
    cluster.nodes[0].restart();
    cluster.nodes[0].terminate();
    cluster.nodes[0].remove_flags("--cluster-members");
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

    forward(cluster.peers[0]);
    cluster.anywhere(&[0], &format!("{} NODE '{}'", cluster.row(0), node_id(0)));
    cluster.until_healthy(&[0, 1]);
}

/// Forwards a port from 127.0.0.1 to 127.0.0.2, as the published port of a container does.
fn forward(port: u16) {
    let listener = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
    thread::spawn(move || {
        for outer in listener.incoming().flatten() {
            let Ok(inner) = TcpStream::connect(("127.0.0.2", port)) else {
                continue;
            };
            let ends = [outer, inner].map(Arc::new);
            for (from, to) in [(0, 1), (1, 0)].map(|(from, to)| (ends[from].clone(), ends[to].clone())) {
                thread::spawn(move || {
                    let _ = io::copy(&mut &*from, &mut &*to);
                    to.shutdown(Shutdown::Both)
                });
            }
        }
    });
}

#[test]
fn health_reports_a_member_that_a_node_without_a_cluster_port_cannot_add() {
    let node = Process::start(&[]);
    node.script("DEFINE REPLICA second AT 'db-2.internal:9180'");
    assert_says(&node, "INFO FOR HEALTH", "--cluster-address");
    node.script("DROP REPLICA second");
    assert!(!node.script("INFO FOR HEALTH").contains("member second"));
}

#[test]
#[ignore = "slow"]
fn a_declared_member_joins_once_the_first_node_has_the_cluster_flags() {
    let mut cluster = Cluster::stopped(vec![free_port(), free_port()], ClusterFlags::Itself, &[]);
    let command = cluster.nodes[0].command();
    let flags = command.get_args().map(|flag| flag.to_str().expect("text"));
    let flags = flags.skip_while(|flag| *flag != "--cluster-address");
    cluster.nodes[0].remove_flags("--cluster-");
    cluster.start_all();
    cluster.anywhere(&[0], &cluster.row(1));
    until_advises(&cluster.nodes[0], "m1 can", "Restart this node with --cluster-address");
    cluster.nodes[0].terminate();
    flags.for_each(|flag| cluster.nodes[0].add_argument(flag));
    cluster.nodes[0].restart();
    cluster.until_healthy(&[0, 1]);
}
