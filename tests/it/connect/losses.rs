//! A connector reports the records that were deleted before it read them, and no others.

use super::trouble::records;
use super::{Broker, Connector, Reply, Run};
use crate::support::docs::read;
use harness::paths;
use harness::wait::until;
use rdkafka::Offset;

pub const LOST: &str = "tessari_connect_lost_records_total";

fn start(broker: &Broker, topic: &str, run: &Run) -> Connector {
    let file = format!(
        "[source]\ntopics = ['{topic}']\n[deliver]\nurl = '{}'\nretry.base = '50ms'",
        run.url
    );
    Connector::start(broker, topic, &file)
}

fn until_committed(broker: &Broker, topic: &str, offset: i64) {
    until("the offset is committed", || {
        broker.committed(topic, topic) == Offset::Offset(offset)
    });
}

#[test]
#[ignore = "slow"]
fn records_that_are_deleted_while_no_connector_runs_are_reported_once() {
    deleted_while_stopped(&Broker::start());
    assert!(read(&paths::root().join("deploy/alerts.yml")).contains(LOST));
}

pub fn deleted_while_stopped(broker: &Broker) {
    let topic = broker.topic("overtaken", 1);
    let run = Run::start();
    let mut connector = start(broker, &topic, &run);
    until_committed(broker, &topic, 0);
    assert!(connector.terminate().success());
    broker.produce(&topic, records(100));
    broker.delete_records(&topic, 100);
    connector.restart();
    let warning =
        format!("{topic} 0: up to 100 records are lost: retention or DeleteRecords removed the offsets 0 to 99");
    until("the log has the warning", || connector.log().contains(&warning));
    assert_eq!(connector.metric(LOST), 100.0);
    until_committed(broker, &topic, 100);
}

#[test]
#[ignore = "slow"]
fn records_that_are_deleted_ahead_of_a_slow_run_are_counted_exactly() {
    let broker = Broker::start();
    let topic = broker.topic("behind", 1);
    let run = Run::judging(|_| Reply::Status(503));
    let connector = start(&broker, &topic, &run);
    broker.produce(&topic, records(1));
    until("the first record is read", || run.book().deliveries > 0);
    // This is more than the connector and its Kafka client read ahead.
    for _ in 0..4 {
        broker.produce(&topic, records(10_000));
    }
    broker.delete_records(&topic, 39_900);
    run.judge(|_| Reply::Status(202));
    until_committed(&broker, &topic, 40_001);
    let lost = connector.metric(LOST) as usize;
    assert!(lost > 0);
    assert_eq!(lost + run.book().accepted.len(), 40_001);
}

#[test]
fn a_new_group_has_not_lost_the_records_before_the_oldest() {
    deleted_before_the_first_start(&Broker::start());
}

pub fn deleted_before_the_first_start(broker: &Broker) {
    let topic = broker.topic("trimmed", 1);
    broker.produce(&topic, records(10));
    broker.delete_records(&topic, 10);
    let run = Run::start();
    let connector = start(broker, &topic, &run);
    until("the group has an offset", || {
        broker.committed(&topic, &topic) != Offset::Invalid
    });
    // A commit of 0 would look like a loss to the next owner.
    assert_eq!(broker.committed(&topic, &topic), Offset::Offset(10));
    assert_eq!(connector.metric(LOST), 0.0);
}
