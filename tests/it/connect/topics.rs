//! Topics change while a connector reads them.

use super::file::until;
use super::{Broker, Connector, Reply, Run};
use std::collections::HashSet;
use std::sync::{Arc, Mutex};

fn file(topic: &str, run: &Run) -> String {
    format!("[source]\ntopics = [\"{topic}\"]\n[deliver]\nurl = \"{}\"", run.url)
}

fn records(count: usize, value: &str) -> impl Iterator<Item = (String, &str)> {
    (0..count).map(move |n| (format!("k{n}"), value))
}

#[test]
fn a_recreated_topic_is_read_from_its_start() {
    let broker = Broker::start();
    let topic = broker.topic("recreated", 1);
    let keys = Arc::new(Mutex::new(HashSet::new()));
    let seen = keys.clone();
    let run = Run::judging(move |event| {
        if event["data"]["value"] == 2 {
            seen.lock().expect("no panic").insert(event["subject"].to_string());
        }
        Reply::Status(202)
    });
    let connector = Connector::start(&broker, "recreated", &file(&topic, &run));
    broker.produce(&topic, records(10, "1"));
    run.accepted(10);
    until("it knows the topic", || {
        connector.log().contains("has id").then_some(())
    });
    // The connector never sees the topic missing or short, so its old offset stays valid.
    connector.signal(libc::SIGSTOP);
    broker.delete_topic(&topic);
    broker.topic("recreated", 1);
    broker.produce(&topic, records(30, "2"));
    connector.signal(libc::SIGCONT);
    until("all new records arrive", || {
        (keys.lock().expect("no panic").len() == 30).then_some(())
    });
}

#[test]
fn the_lag_grows_while_a_partition_is_not_read() {
    let broker = Broker::start();
    let topic = broker.topic("lagging", 1);
    let run = Run::judging(|_| Reply::Status(401));
    let connector = Connector::start(&broker, "lagging", &file(&topic, &run));
    // The first round fills the ledger and the Kafka client's queue, which ends the fetches.
    for round in 1..=3 {
        broker.produce(&topic, records(5_000, "1"));
        connector.wait("the lag counts all records", |state| {
            state["partitions"][0]["lag"] == round * 5_000
        });
    }
}
