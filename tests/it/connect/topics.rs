//! Topics change while a connector reads them.

use super::{Broker, Connector, Reply, Run};
use harness::wait::until_some;
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::message::OwnedHeaders;
use std::collections::HashSet;
use std::sync::{Arc, Mutex};

/// Client properties that find new partitions within a second.
pub const FAST_METADATA: &str = "topic.metadata.refresh.interval.ms = 1000";

fn file(topic: &str, run: &Run) -> String {
    format!("[source]\ntopics = [\"{topic}\"]\n[deliver]\nurl = \"{}\"", run.url)
}

fn records(count: usize, value: &str) -> impl Iterator<Item = (String, &str)> {
    (0..count).map(move |n| (format!("k{n}"), value))
}

#[test]
fn a_committed_minus_two_means_the_oldest_record_and_other_negative_offsets_mean_none() {
    use crate::cluster::late::client::{GROUP, commit, committed};
    for (offset, delivered) in [(-2, 3), (-5, 0), (i64::MIN, 0), (i64::MAX, 3)] {
        let broker = Broker::own();
        let node = broker.node.as_ref().expect("a node");
        let topic = broker.topic("late", 1);
        broker.produce(&topic, records(3, "1"));
        commit(node, offset);
        let run = Run::judging(|_| Reply::Status(202));
        let file = file(&topic, &run).replace("[deliver]", "from = \"latest\"\n[deliver]");
        let _connector = Connector::start(&broker, GROUP, &file);
        until_some("the end is committed", || (committed(node) == 3).then_some(()));
        assert_eq!(run.book().accepted.len(), delivered, "{offset}");
    }
}

/// A connector that has finished 10 records of a topic.
struct Reader {
    connector: Connector,
    broker: Broker,
    run: Run,
    /// The group, and the topic without its prefix.
    name: &'static str,
    topic: String,
    /// Keys that arrived from the recreated topic.
    new_keys: Arc<Mutex<HashSet<String>>>,
}

impl Reader {
    fn start(name: &'static str, partitions: i32) -> Self {
        Self::start_with(name, partitions, "")
    }

    /// `properties` are further lines of `[kafka]`.
    fn start_with(name: &'static str, partitions: i32, properties: &str) -> Self {
        let broker = Broker::start();
        let topic = broker.topic(name, partitions);
        let new_keys = Arc::new(Mutex::new(HashSet::new()));
        let seen = new_keys.clone();
        let run = Run::judging(move |event| {
            if event["data"]["value"] == 2 {
                seen.lock().expect("no panic").insert(event["subject"].to_string());
            }
            Reply::Status(202)
        });
        let file = file(&topic, &run).replace("[deliver]", "from = \"latest\"\n[deliver]");
        let file = format!("topic.metadata.refresh.interval.ms = 5000\n{properties}\n{file}");
        let connector = Connector::start(&broker, name, &file);
        until_some("a commit names the topic", || {
            broker.commits(name, &topic, 1).elements()[0]
                .metadata()
                .contains('@')
                .then_some(())
        });
        broker.produce(&topic, records(10, "1"));
        run.accepted(10);
        Self {
            connector,
            broker,
            run,
            name,
            topic,
            new_keys,
        }
    }

    fn recreate(&self, partitions: i32) {
        self.broker.delete_topic(&self.topic);
        self.broker.topic(self.name, partitions);
        self.broker.produce(&self.topic, records(90, "2"));
    }

    /// The connector never sees the topic missing or short, so its old offsets stay in range.
    fn recreate_unseen(&self, partitions: i32) {
        self.connector.signal(libc::SIGSTOP);
        self.recreate(partitions);
        self.connector.signal(libc::SIGCONT);
    }

    fn expect_all_new_records(&self) {
        until_some("all new records arrive", || {
            (self.new_keys.lock().expect("no panic").len() == 90).then_some(())
        });
        // No new record has the id of an old one, and one that is repeated keeps its id.
        self.run.accepted(100);
        assert_eq!(self.run.book().accepted.len(), 100);
        assert_eq!(self.connector.metric(super::losses::LOST), 0.0);
    }
}

#[test]
#[ignore = "slow"]
fn old_and_new_partitions_of_a_recreated_topic_are_read_from_their_start() {
    let reader = Reader::start("grown", 1);
    reader.recreate_unseen(3);
    reader.expect_all_new_records();
}

#[test]
#[ignore = "slow"]
fn a_recreated_topic_is_noticed_even_if_the_statistics_are_unreadable() {
    let reader = Reader::start_with("quoted", 1, r#"client.id = 'the "first" one'"#);
    reader.recreate_unseen(1);
    reader.expect_all_new_records();
}

#[test]
#[ignore = "slow"]
fn partitions_that_a_recreated_topic_lacks_have_no_lag_and_no_commit() {
    let mut reader = Reader::start("shrunk", 4);
    reader.recreate_unseen(2);
    reader.expect_all_new_records();
    reader.connector.wait("no partition lags", |state| {
        state["partitions"]
            .as_array()
            .is_some_and(|all| all.iter().all(|p| p["lag"] == 0))
    });
    assert!(reader.connector.terminate().success());
}

#[test]
#[ignore = "slow"]
fn a_commit_for_a_deleted_topic_skips_nothing_in_its_successor() {
    let mut reader = Reader::start("inherited", 1);
    assert!(reader.connector.terminate().success());
    let old = reader.broker.commits(reader.name, &reader.topic, 1);
    assert_eq!(old.elements()[0].offset(), Offset::Offset(10));
    reader.recreate(1);
    // As if the connector had committed once more before it noticed.
    let consumer: BaseConsumer = reader
        .broker
        .client()
        .set("group.id", reader.name)
        .create()
        .expect("a consumer");
    consumer.commit(&old, CommitMode::Sync).expect("a commit");
    reader.connector.restart();
    reader.expect_all_new_records();
}

#[test]
fn a_partition_that_is_added_later_begins_at_its_start() {
    let broker = Broker::start();
    let run = Run::start();
    let topic = broker.topic("added", 1);
    let produce = |partition, value: &str| broker.produce_to(&topic, partition, value.as_bytes(), OwnedHeaders::new());
    produce(0, "0");
    let file = file(&topic, &run).replace("[deliver]", "from = \"latest\"\n[deliver]");
    let mut connector = Connector::start(&broker, "added", &format!("{FAST_METADATA}\n{file}"));
    connector.wait("it has joined", |state| state["partitions"][0]["committed"] == 1);

    // The record must be there before the connector finds the partition.
    connector.signal(libc::SIGSTOP);
    broker.add_partitions(&topic, 2);
    produce(1, "1");
    connector.signal(libc::SIGCONT);
    run.accepted(1);

    // The same holds for a partition that is added while no connector runs.
    assert!(connector.terminate().success());
    broker.add_partitions(&topic, 3);
    produce(2, "2");
    connector.restart();
    run.accepted(2);
    assert_eq!(run.book().by_key["null"], [1, 2]);
}

#[test]
fn a_topic_that_is_created_later_begins_at_its_start() {
    let broker = Broker::own();
    let run = Run::start();
    broker.topic("early", 1);
    let file = file("early\", \"late", &run).replace("[deliver]", "from = \"latest\"\n[deliver]");
    let connector = Connector::start(&broker, "late", &format!("{FAST_METADATA}\n{file}"));
    connector.wait("it has joined", |state| state["assigned"] == true);
    connector.signal(libc::SIGSTOP);
    broker.produce(&broker.topic("late", 1), records(1, "1"));
    connector.signal(libc::SIGCONT);
    run.accepted(1);
}

#[test]
#[ignore = "slow"]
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

#[test]
fn a_connector_leaves_its_group_even_if_its_topic_is_gone() {
    let broker = Broker::own();
    let topic = broker.topic("dropped", 1);
    let run = Run::start();
    let file = format!(
        "{FAST_METADATA}\ntopic.metadata.propagation.max.ms = 100\n{}",
        file(&topic, &run)
    );
    let mut connector = Connector::start(&broker, "dropped", &file);
    connector.wait("it has joined", |state| state["partitions"][0]["lag"] == 0);
    broker.delete_topic(&topic);
    connector.wait("it has no partition", |state| state["partitions"][0].is_null());
    assert!(connector.terminate().success());
    let groups = broker.node.as_ref().expect("a node").script("INFO FOR GROUPS");
    assert!(!groups.contains("members: 1"), "{groups}");
}
