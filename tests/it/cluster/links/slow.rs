//! A member whose link is too slow for the load.

use super::network::ALL;
use crate::support::requests::{elect_preferred_leaders, leader_epochs};
use bytes::Bytes;
use harness::cluster::Cluster;
use harness::firewall::Firewall;
use harness::requests::produce_request;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, ProduceResponse};
use record::{BatchBuilder, NewRecord};
use std::hash::{BuildHasher, RandomState};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

const TOPIC: &str = "shop.orders.busy";

fn incompressible_batch(bytes: usize) -> Bytes {
    let random = RandomState::new();
    let value = Vec::from_iter((0..bytes).map(|index| random.hash_one(index) as u8));
    let mut builder = BatchBuilder::new();
    let record = NewRecord {
        timestamp: 1,
        value: Some(&value),
        ..NewRecord::default()
    };
    builder.push(record).expect("a record");
    builder.build().expect("a batch")
}

/// Writes `bytes` to a partition twice a second, until the result is dropped.
fn start_producer(port: u16, partition: usize, bytes: usize) -> Sender<()> {
    let request = produce_request(-1, TOPIC, &[(partition as i32, incompressible_batch(bytes))]);
    let (running, stopped) = mpsc::channel();
    thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
            let _: Option<ProduceResponse> = Wire::connect(port).ask(ApiKey::Produce, 9, &request);
        }
    });
    running
}

/// Three members, each of which leads one partition of the topic.
fn form() -> (Firewall, Cluster) {
    let firewall = Firewall::enter();
    let scripts = ALL.map(Firewall::script);
    let cluster = Cluster::form_by(&scripts.each_ref().map(|script| Some(script.as_str())), &[]);
    cluster.define_topic("busy", 3);
    until("each member leads", || {
        elect_preferred_leaders(&cluster.nodes[0]);
        let leaders = cluster.leading_members("busy");
        ALL.iter().all(|member| leaders.contains(member))
    });
    (firewall, cluster)
}

#[test]
#[ignore = "needs nftables"]
fn a_leader_that_sends_slowly_is_replaced_and_named_until_its_link_recovers() {
    let (firewall, cluster) = form();
    let leads = || cluster.leading_members("busy").iter().position(|leader| *leader == 2);
    // No other range has load, so only the member's own commits show the fault.
    let partition = leads().expect("a partition");
    let producers = [(); 8].map(|()| start_producer(cluster.nodes[0].kafka, partition, 100_000));
    firewall.throttle_sending(&cluster, 2, 1000);
    let throttled_at = Instant::now();
    until("the member loses its leadership", || leads().is_none());
    println!("replaced after {:.1?}", throttled_at.elapsed());
    cluster.wait_for("health names the link", &ALL, "INFO FOR HEALTH", |health| {
        health.contains("to the other members is slow")
    });

    let epochs = leader_epochs(&cluster.nodes[0], TOPIC);
    // This is more than twice the first hold-down.
    for _ in 0..40 {
        thread::sleep(Duration::from_secs(1));
        assert_eq!(leader_epochs(&cluster.nodes[0], TOPIC), epochs, "{}", cluster.logs());
    }
    firewall.heal();
    until("the leadership returns", || leads().is_some());
    cluster.until_healthy(&ALL);
    drop(producers);
}

#[test]
#[ignore = "needs nftables"]
fn leaderships_stay_away_from_a_member_while_its_link_is_too_slow() {
    let (firewall, cluster) = form();
    let leaders = cluster.leading_members("busy");
    let mut producers = ALL.map(|partition| {
        Some(start_producer(
            cluster.nodes[leaders[partition]].kafka,
            partition,
            150_000,
        ))
    });
    firewall.throttle(&cluster, 2, 1000);
    let throttled_at = Instant::now();
    until("the member loses its leadership", || {
        !cluster.leading_members("busy").contains(&2)
    });
    println!("replaced after {:.1?}", throttled_at.elapsed());

    // The member can now catch up in its former range, but not in the others.
    producers[leaders.iter().position(|leader| *leader == 2).expect("a partition")] = None;
    let epochs = leader_epochs(&cluster.nodes[0], TOPIC);
    // This is more than twice the first hold-down.
    for _ in 0..40 {
        thread::sleep(Duration::from_secs(1));
        assert_eq!(leader_epochs(&cluster.nodes[0], TOPIC), epochs, "{}", cluster.logs());
    }
    firewall.heal();
    until("the leadership returns", || {
        cluster.leading_members("busy").contains(&2)
    });
    drop(producers);
}
