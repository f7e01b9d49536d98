//! Cases that depend on Apache Kafka's transactions, retention and size limits. They share one node.

use super::trouble::{file, records};
use super::{Broker, Connector, Run, dead_letters, losses};
use differential::kafka::Kafka;
use differential::scenarios::Setup;
use harness::wait::{TIMEOUT, until};
use rdkafka::Offset;
use rdkafka::producer::{BaseRecord, Producer};

#[test]
#[ignore = "needs Java"]
fn commits_pass_aborted_records_and_no_dead_letter_vanishes() {
    let kafka = &Kafka::start(Setup::Plain).expect("Kafka starts");
    let cases = [
        the_commit_passes_aborted_records_and_markers,
        dead_letters::old_records_get_the_present_time,
        dead_letters::large_records_block_no_key,
        dead_letters::deleted_records_are_reported,
        losses::deleted_while_stopped,
        losses::deleted_before_the_first_start,
    ];
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || case(&Broker::apache(kafka)));
        }
    });
}

fn the_commit_passes_aborted_records_and_markers(broker: &Broker) {
    let topic = broker.topic("aborted", 1);
    let producer = broker.transactional();
    let run = Run::start();
    let connector = Connector::start(broker, "aborted", &file(&topic, &run.url, "none"));
    let write = |count| {
        producer.begin_transaction().expect("a transaction");
        for (key, value) in records(count) {
            let sent = producer.send(BaseRecord::to(&topic).key(&key).payload(&value));
            sent.expect("space in the queue");
        }
        producer.flush(TIMEOUT).expect("sent");
    };
    let reaches = |offset: i64| {
        connector.wait("it passes the marker", |state| {
            state["partitions"][0]["committed"] == offset
        });
        until("the group has the offset", || {
            broker.committed("aborted", &topic) == Offset::Offset(offset)
        });
    };
    write(5);
    producer.commit_transaction(TIMEOUT).expect("a commit");
    reaches(6);
    write(500);
    producer.abort_transaction(TIMEOUT).expect("an abort");
    reaches(507);
    write(1);
    producer.commit_transaction(TIMEOUT).expect("a commit");
    reaches(509);
    assert_eq!(run.book().deliveries, 6);
    assert_eq!(connector.metric(losses::LOST), 0.0);
}
