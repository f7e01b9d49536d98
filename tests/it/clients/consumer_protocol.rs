//! Java and librdkafka with the group protocol of KIP-848.

use crate::support::acknowledged::Acknowledged;
use crate::support::load::{Load, Stream};
use crate::support::watcher::{CLIENTS, Watcher};
use differential::kafka::Kafka;
use differential::scenarios::Setup;
use harness::process::Process;
use std::time::{Duration, Instant};

const STREAM: Stream = Stream {
    topic: "shop.orders.events",
    partitions: 6,
    interval: Duration::from_millis(50),
};

fn node() -> Process {
    let node = Process::with_database();
    node.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC events PARTITIONS 6 BY k;");
    node
}

fn shared_by(watcher: &Watcher, consumers: usize) {
    watcher.until("equal shares", |_, group| group.is_shared(consumers, STREAM.partitions));
    watcher.reads_on("the group reads", STREAM.partitions, 1);
}

#[test]
#[ignore = "needs Python, Java"]
fn records_have_the_topic_name_of_the_subscription() {
    let node = node();
    let load = Load::start(&Acknowledged::default(), &node.bootstrap(), STREAM);
    for client in CLIENTS {
        let watcher = Watcher::start(client, &node.bootstrap());
        for (group, topic) in [
            ("short", "events"),
            ("full", STREAM.topic),
            ("pattern", r"^shop\..*\.ev.*"),
        ] {
            watcher.join(&format!("{group}_{client}/a"), "consumer", topic);
        }
        shared_by(&watcher, 1);
        for (name, group) in watcher.groups().iter() {
            let expected = if name.starts_with("short") {
                "events"
            } else {
                STREAM.topic
            };
            assert_eq!(Vec::from_iter(&group.topics), [expected], "{name}");
        }
    }
    load.finish();
}

#[test]
#[ignore = "needs Python, Java"]
fn a_live_group_migrates_to_the_consumer_protocol_and_back() {
    let node = node();
    let load = Load::start(&Acknowledged::default(), &node.bootstrap(), STREAM);
    for client in CLIENTS {
        let watcher = Watcher::start(client, &node.bootstrap());
        let name = |number: usize| format!("{client}/{number}");
        let group_type = || node.script(&format!("INFO FOR GROUP '{client}'"));
        // Each new consumer replaces the oldest of two.
        let protocols = ["classic", "classic", "consumer", "consumer", "classic", "classic"];
        for (number, protocol) in protocols.into_iter().enumerate() {
            watcher.join(&name(number), protocol, "events");
            shared_by(&watcher, (number + 1).min(3));
            if number >= 2 {
                assert!(group_type().contains("type: 'consumer'"));
                watcher.leave(&name(number - 2));
                shared_by(&watcher, 2);
            }
        }
        assert!(group_type().contains("type: 'classic'"));
    }
    load.finish();
}

/// Prints the times, beside Kafka's: `cargo test --test it -- a_third_consumer --ignored --nocapture`.
#[test]
#[ignore = "needs Python, Java; alone"]
fn a_third_consumer_takes_its_share_and_only_that_pauses() {
    let node = node();
    let kafka = Kafka::start(Setup::Declared).unwrap();
    let mut session = differential::session::Session::new(kafka.address, "third").unwrap();
    let on_kafka = session.topic("events", 6).unwrap().to_string();
    let brokers = [
        ("tessaridb", node.bootstrap(), STREAM.topic),
        ("Kafka", kafka.address.to_string(), &on_kafka),
    ];
    for (broker, bootstrap, topic) in brokers {
        for client in CLIENTS {
            let watcher = Watcher::start(client, &bootstrap);
            let mut times: Vec<_> = (0..5).map(|round| third_consumer(&watcher, round, topic)).collect();
            times.sort();
            println!("{broker}, {client}: time to the share, and longest pause: {times:.2?}");
        }
    }
}

fn third_consumer(watcher: &Watcher, round: u64, topic: &str) -> (Duration, Duration) {
    let group = format!("{}{round}", watcher.client);
    let shared_by = |count| {
        watcher.until("equal shares", |name, events| {
            name != group || events.is_shared(count, 6)
        })
    };
    for name in ["a", "b"] {
        watcher.join(&format!("{group}/{name}"), "consumer", topic);
    }
    shared_by(2);
    // Wait until the heartbeats are back at their longest interval. Each round starts at a different time within that
    // interval.
    std::thread::sleep(Duration::from_millis(5_000 + round * 1_200));
    let start = Instant::now();
    watcher.join(&format!("{group}/c"), "consumer", topic);
    shared_by(3);
    let groups = watcher.groups();
    let since = |event: &'static str| {
        let callbacks = groups[&group].callbacks.iter();
        callbacks.filter(move |(at, _, what, partitions)| *at > start && what == event && !partitions.is_empty())
    };
    assert_eq!(
        since("revoked").map(|(.., partitions)| partitions.len()).sum::<usize>(),
        2
    );
    let pauses = since("revoked").map(|(revoked, _, _, moved)| {
        let assigned = since("assigned").find(|(.., partitions)| partitions.contains(&moved[0]));
        assigned.unwrap().0 - *revoked
    });
    (since("assigned").next_back().unwrap().0 - start, pauses.max().unwrap())
}
