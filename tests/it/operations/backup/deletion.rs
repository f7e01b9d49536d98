//! Deletions are saved last: a restore point keeps a pipeline's input until it has the output. No restore point expires
//! early.

use super::{DirectoryBucket, assert_says, offsets, save};
use crate::support::requests::{batch, produce_one};
use harness::process::Process;
use harness::requests::topic_name;
use harness::slow_bucket::SlowBucket;
use harness::wire::Wire;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::{ApiKey, DeleteRecordsRequest, DeleteRecordsResponse};
use std::time::Duration;

pub(super) fn delete_records(wire: &mut Wire, topic: &str, offset: i64) {
    let partition = DeleteRecordsPartition::default().with_offset(offset);
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(10_000);
    let response: DeleteRecordsResponse = wire.call(ApiKey::DeleteRecords, 2, &request);
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
}

#[test]
#[ignore = "slow"]
fn each_record_of_a_pipeline_that_purges_is_in_its_input_or_its_output() {
    let bucket = SlowBucket::start();
    let node = Process::start_by(&bucket.launcher(), &["--kafka-plain-names"]);
    node.script("DEFINE TOPIC source; DEFINE TOPIC sink; ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    let wire = &mut Wire::connect(node.kafka);
    assert_eq!(produce_one(wire, "source", batch(1)).0, 0);
    bucket.set_latency(Duration::from_millis(200));
    let points = std::thread::scope(|scope| {
        let saves = scope.spawn(|| [save(&node), save(&node), save(&node)]);
        while !saves.is_finished() {
            assert_eq!(produce_one(wire, "source", batch(1)).0, 0);
            let (_, copied) = produce_one(wire, "sink", batch(1));
            delete_records(wire, "source", copied + 1);
        }
        saves.join().expect("three points")
    });
    bucket.set_latency(Duration::ZERO);
    for (number, point) in points.iter().enumerate() {
        let [source, sink] = ["source", "sink"].map(|topic| {
            let response = node.script(&format!("RESTORE TOPIC {topic} AT {point} AS {topic}{number}"));
            assert!(!response.contains("deleted"), "{response}");
            offsets(&node, &format!("{topic}{number}"))
        });
        assert!(
            source[0] <= sink[1],
            "the input has {source:?}, and the output {sink:?}"
        );
    }
}

#[test]
fn a_shorter_keep_does_not_delete_the_earlier_restore_points_at_once() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    let point = save(&node);
    node.script("ALTER STORE BACKUP EVERY 100ms KEEP 200ms");
    node.script(&"CREATE paid = { n: 0 }; BACKUP STORE;".repeat(10));
    node.script(&format!(
        "ALTER STORE BACKUP KEEP 3d; RESTORE TOPIC paid AT {point} AS earlier"
    ));
    assert_eq!(offsets(&node, "earlier"), [0, 3]);
}

#[test]
#[ignore = "needs faketime"]
fn a_clock_that_was_ahead_ends_no_restore_point_and_lets_no_time_fall() {
    let library = chaos::faketime().expect("libfaketime");
    let restart = |node: &mut Process, shift: &str| {
        let variables = format!(
            "LD_PRELOAD={} FAKETIME={shift} FAKETIME_DONT_FAKE_MONOTONIC=1",
            library.display()
        );
        node.terminate();
        node.set_script(&format!(r#"{variables} exec "$0" "$@""#));
        node.restart();
    };
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    node.script("ALTER TOPIC paid RETAIN NONE");
    let before = save(&node);
    // This start writes a full manifest, which would let the first one expire.
    restart(&mut node, "+1h");
    node.script("CREATE paid = { n: 4 }; BACKUP STORE");
    restart(&mut node, "+30d");
    let ahead = save(&node);
    restart(&mut node, "+0");
    node.script("CREATE paid = { n: 5 }");
    let after = save(&node);
    let to_seconds = "datetime '2026-01-01T00:00:00".len();
    assert!(after[..to_seconds] >= ahead[..to_seconds], "{after} follows {ahead}");
    assert_says(&node, "INFO FOR BACKUP", "state: 'ok'");
    for (point, end) in [(&before, 3), (&ahead, 4), (&after, 5)] {
        node.script(&format!("RESTORE TOPIC paid AT {point} AS to{end}"));
        assert_eq!(offsets(&node, &format!("to{end}")), [0, end]);
    }
    node.script("RESTORE TOPIC paid AT 1ms AS recent");
    assert_eq!(offsets(&node, "recent"), [0, 5]);
}
