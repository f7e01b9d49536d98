//! Measures how long clients wait in each distinct pattern of broken links. docs/operate/networks.md has the bound.
//!
//! ```text
//! cargo test --release --test it -- links::patterns --ignored --nocapture
//! ```
//!
//! These are the longest pauses of any partition, in seconds, including the return of the leaderships. The clients were
//! Java and librdkafka, the lease was 1.2 s, and two stores of three members shared two cores with a compiler.
//!
//! | fault | direct | behind haproxy | with a `KAFKA NONE` member |
//! |---|---|---|---|
//! | one link, in one direction or both | 0.3 | 3.4 | 3.0 |
//! | one link drops large packets | 0.3 | 2.8 | 2.9 |
//! | both links of a member, in any directions | 4.0 | 4.4 | 4.2 |
//! | both links of a member drop large packets | 3.2 | 4.3 | 3.2 |
//! | a member's new connections fail | 0.1 | 0.2 | 0.2 |
//! | a member's open connections are forgotten | 3.3 | 3.4 | 3.3 |
//! | a member cannot connect to any other member | 2.6 | 3.7 | 2.5 |
//! | no other member can connect to a member | 2.1 | 5.1 | 6.5 |
//!
//! On a host with saturated CPUs, the longest pause was 9.8 s. After a period without any majority, clients needed up
//! to 10 s more, or 13 s on that host.

use super::network::{BALANCER, LINKS_OF_FIRST, Network, clients_with};
use harness::firewall::Loss::{self, Everything, LargePackets, NewConnections, OpenConnections};
use std::time::Duration;

type Links = &'static [(usize, usize)];

/// Members 1 and 2 stay connected. All other patterns of that kind differ only in the numbers of the members.
const WITH_MAJORITY: [(Links, &[Loss]); 17] = [
    (&[(0, 1)], &[Everything]),
    (&[(0, 1), (1, 0)], &[Everything]),
    (&[(0, 1), (0, 2)], &[Everything]),
    (&[(1, 0), (2, 0)], &[Everything]),
    (&[(0, 1), (2, 0)], &[Everything]),
    (&[(0, 1), (1, 0), (0, 2)], &[Everything]),
    (&[(0, 1), (1, 0), (2, 0)], &[Everything]),
    (&LINKS_OF_FIRST, &[Everything]),
    (&[(0, 1)], &[LargePackets]),
    (&[(0, 1), (0, 2)], &[LargePackets]),
    (&[(1, 0), (2, 0)], &[LargePackets]),
    (&LINKS_OF_FIRST, &[LargePackets]),
    (&LINKS_OF_FIRST, &[NewConnections]),
    (&LINKS_OF_FIRST, &[OpenConnections]),
    (&[(0, 1)], &[NewConnections, OpenConnections]),
    (&[(0, 1), (0, 2)], &[NewConnections, OpenConnections]),
    (&[(1, 0), (2, 0)], &[NewConnections, OpenConnections]),
];

/// No two members are connected. TCP needs both directions, so the other patterns of that kind act like these.
const WITHOUT_MAJORITY: [Links; 2] = [
    &[(0, 1), (1, 2), (2, 0)],
    &[(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)],
];

/// How long a pattern lasts at least.
const FAULT_TIME: Duration = Duration::from_secs(8);

fn measure(name: &str, mut network: Network, bootstrap: &str) {
    // Without a majority, all members close their connections. librdkafka would then rebootstrap, which can deadlock
    // its consumer: https://github.com/confluentinc/librdkafka/issues/5476
    let mut clients = clients_with(bootstrap, &["metadata.recovery.strategy=none"]);
    let outages = WITHOUT_MAJORITY.map(|links| (links, [Everything].as_slice()));
    for (links, losses) in WITH_MAJORITY.into_iter().chain(outages) {
        let what = format!("{name}, {losses:?} of {links:?}");
        losses.iter().for_each(|loss| network.cut(links, *loss));
        clients.pass(FAULT_TIME);
        if !WITHOUT_MAJORITY.contains(&links) {
            clients.goes_on(&what);
        }
        network.restore();
        // Direct clients return to the member.
        clients.pass(Duration::from_secs(3));
        clients.goes_on(&what);
        println!("{what}: {}", clients.longest_waits());
    }
    assert_eq!(clients.finish(), Ok(()));
}

fn measure_direct(name: &str, hidden: Option<usize>) {
    let network = Network::form();
    if let Some(member) = hidden {
        network
            .cluster
            .anywhere(&[0], &format!("ALTER REPLICA m{member} KAFKA NONE"));
    }
    let bootstrap = network.direct();
    measure(name, network, &bootstrap);
}

#[test]
#[ignore = "needs Python, Java, apt, nftables; alone"]
fn direct_clients_go_on() {
    measure_direct("direct", None);
}

#[test]
#[ignore = "needs Python, Java, apt, nftables; alone"]
fn clients_behind_a_balancer_go_on() {
    measure("haproxy", Network::form(), BALANCER);
}

#[test]
#[ignore = "needs Python, Java, apt, nftables; alone"]
fn clients_go_on_if_a_hidden_member_is_hit() {
    measure_direct("m0 hidden", Some(0));
}

#[test]
#[ignore = "needs Python, Java, apt, nftables; alone"]
fn clients_go_on_if_a_stand_in_is_hit() {
    measure_direct("m1 hidden", Some(1));
}

#[test]
#[ignore = "needs Python, Java, apt, nftables; alone"]
fn open_connections_outlive_a_short_outage_while_new_ones_fail() {
    let mut network = Network::form();
    network.cut(&LINKS_OF_FIRST, NewConnections);
    let nodes = &network.cluster.nodes;
    nodes[0].freeze();
    network
        .cluster
        .wait_for("it is missed", &[1, 2], "INFO FOR HEALTH", |health| {
            health.contains("m0 does not respond")
        });
    nodes[0].signal(libc::SIGCONT);
    network.cluster.until_whole();
}
