//! Measures how long clients wait for a silent or slow leader.
//!
//! ```text
//! cargo test --release --test it -- links::pauses --ignored --nocapture --test-threads 1
//! ```

use super::finish;
use super::network::{BALANCER, Network, clients};
use crate::cluster::balancer::watch::Watch;
use crate::support::setting;
use std::time::Duration;

fn freeze_first(what: &str, network: &Network, bootstrap: &str) {
    let mut clients = clients(bootstrap);
    for _ in 0..3 {
        network.cluster.nodes[0].freeze();
        clients.goes_on("a leader is silent");
        println!("{what}, silent leader: {}", clients.longest_waits());
        network.cluster.nodes[0].signal(libc::SIGCONT);
        network.restore();
        clients.goes_on("the leader is back");
        println!("{what}, its return: {}", clients.longest_waits());
    }
    assert_eq!(clients.finish(), Ok(()));
}

#[test]
#[ignore = "needs Python, Java, apt, nftables; alone"]
fn clients_of_other_members_go_on_after_a_silent_leader() {
    let network = Network::form();
    network.cluster.anywhere(&[1], "ALTER REPLICA m0 KAFKA NONE");
    freeze_first("at other members", &network, &network.cluster.nodes[1].bootstrap());
}

#[test]
#[ignore = "needs Python, Java, apt, nftables; alone"]
fn clients_behind_a_balancer_go_on_after_a_silent_leader() {
    freeze_first("haproxy", &Network::form(), BALANCER);
}

/// The clients write 240 records a second, which are 400 kB/s.
#[test]
#[ignore = "needs Python, Java, apt, nftables; alone"]
fn clients_go_on_beside_a_link_that_is_too_slow() {
    let network = Network::form();
    let mut clients = Watch::start(&network.direct(), &["python", "java"], 1650);
    network.firewall.throttle(&network.cluster, 0, 1000);
    for _ in 0..setting("TESSARIDB_SLOW_LINK_SECONDS", 90) / 10 {
        clients.pass(Duration::from_secs(10));
        let led = network.cluster.nodes[0].try_metric("tessaridb_ranges_led");
        println!("1 Mbit/s, ranges led there: {led:?}, {}", clients.longest_waits());
    }
    clients.goes_on("a link is slow");
    finish("1 Mbit/s", &network, clients);
}
