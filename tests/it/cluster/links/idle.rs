//! The links of a store without clients.

use super::network::ALL;
use crate::support::setting;
use harness::cluster::Cluster;
use harness::firewall::{Firewall, Loss};
use harness::wait::eventually;
use std::time::{Duration, Instant};

/// The bytes of all packets in this thread's network, with their headers.
fn network_bytes() -> f64 {
    let devices = std::fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let (_, loopback) = devices.split_once("lo:").unwrap();
    loopback.split_whitespace().next().unwrap().parse().unwrap()
}

fn measure_gb_per_day() -> f64 {
    let start = Instant::now();
    let before = network_bytes();
    std::thread::sleep(Duration::from_secs(6));
    (network_bytes() - before) / start.elapsed().as_secs_f64() * 86_400.0 / 1e9
}

#[test]
#[ignore = "needs nftables"]
fn an_idle_store_is_quiet_and_finds_a_link_that_drops_large_packets() {
    let mut firewall = Firewall::enter();
    let scripts = ALL.map(Firewall::script);
    let cluster = Cluster::form_by(&scripts.each_ref().map(|script| Some(script.as_str())), &[]);
    cluster.define_topic("idle", 3);
    let rate = eventually("the members exchange less than 3 GB a day", || {
        let rate = measure_gb_per_day();
        if rate < 3.0 { Ok(rate) } else { Err(rate) }
    });
    firewall.cut(&cluster, &[(0, 1)], Loss::LargePackets);
    let cut_at = Instant::now();
    cluster.wait_for("the link counts as broken", &[2], "INFO FOR HEALTH", |health| {
        health.contains("the link between m0 and m1 is broken, so m2 relays")
    });
    println!(
        "{rate:.2} GB a day; the fault was reported after {:?}",
        cut_at.elapsed()
    );
    firewall.heal();
    cluster.until_healthy(&ALL);
}

#[test]
#[ignore = "needs nftables"]
fn a_dead_member_does_not_multiply_the_traffic_of_the_others() {
    let _network = Firewall::enter();
    let mut cluster = Cluster::start(setting("TESSARIDB_IDLE_MEMBERS", 5) as usize);
    for member in 0..cluster.nodes.len() {
        cluster.anywhere(&[0], &cluster.row(member));
    }
    cluster.until_members("five vote", &[0], |info| info.voting() >= 5);
    cluster.until_whole();
    // Members report more often for a few seconds after a change.
    let before = (0..3).map(|_| measure_gb_per_day()).fold(f64::INFINITY, f64::min);
    cluster.nodes.last_mut().unwrap().kill();
    // The traffic peaks while the members look for detours.
    let after = measure_gb_per_day();
    println!("{before:.1} GB a day with all members, {after:.1} without one");
    assert!(after < 3.0 * before, "{before} GB a day became {after}");
}
