//! Records without a key.

use super::{Broker, Connector, Reply, Run};
use harness::wait::until;
use rdkafka::Message;
use rdkafka::message::OwnedHeaders;

/// A topic whose records have no key, and count from 0.
fn keyless(broker: &Broker, count: u32) -> String {
    let topic = broker.topic("keyless", 1);
    (0..count).for_each(|n| broker.produce_to(&topic, 0, n.to_string().as_bytes(), OwnedHeaders::new()));
    topic
}

fn file(topic: &str, source: &str, run: &Run) -> String {
    format!(
        "[source]\ntopics = [\"{topic}\"]\n{source}\n[deliver]\nurl = \"{}\"",
        run.url
    )
}

#[test]
fn keyless_records_share_one_queue_that_holds_up_no_key() {
    for (order, unfinished) in [("", 3), ("order = \"key-only\"", 1)] {
        let broker = Broker::start();
        let topic = keyless(&broker, 3);
        broker.produce(&topic, [("key", "3")]);
        let run = Run::judging(|event| match event["data"]["value"].as_u64() {
            Some(0) => Reply::WhenReleased,
            _ => Reply::Status(202),
        });
        let connector = Connector::start(&broker, "keyless", &file(&topic, order, &run));
        connector.wait("only the first record is in flight", |state| {
            let partition = &state["partitions"][0];
            partition["gap"] == 4 && partition["unfinished"] == unfinished && state["in_flight"] == 1
        });
        run.release();
        run.accepted(4);
        assert_eq!(run.book().by_key["null"].last().expect("a value"), unfinished - 1);
    }
}

#[test]
fn keyless_records_that_0_3_left_unfinished_are_delivered_and_no_others() {
    let broker = Broker::start();
    let topic = keyless(&broker, 7);
    // Its commit after it had finished 0, 2 and 5 of the first six.
    broker.commit_with("keyless", &topic, 1, "t2:WRczVQUAAAIAAQA");
    let run = Run::start();
    let _connector = Connector::start(&broker, "keyless", &file(&topic, "", &run));
    run.accepted(4);
    assert_eq!(run.book().by_key["null"], [1, 3, 4, 6]);
}

#[test]
fn keyless_dead_letters_share_a_partition_and_a_record_that_holds_up_the_others_is_logged() {
    let broker = Broker::start();
    let topic = keyless(&broker, 5);
    let dead = broker.topic("keyless_dead", 50);
    let run = Run::judging(|event| match event["data"]["value"].as_u64() {
        Some(3) => Reply::Status(500),
        _ => Reply::Status(422),
    });
    let connector = Connector::start(&broker, "keyless", &super::trouble::file(&topic, &run.url, &dead));
    until("the log names the record", || {
        connector.log().contains("a record keeps failing")
    });
    let dead_letters = broker.read(&dead, 3);
    let found = Vec::from_iter(
        dead_letters
            .iter()
            .map(|one| (one.partition(), one.payload().expect("a value"))),
    );
    assert_eq!(found, [(0, &b"0"[..]), (0, b"1"), (0, b"2")]);
}
