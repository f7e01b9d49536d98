//! What Kafka clients get for offsets without records.

use super::{Migrator, batch_at, batch_with, source, start};
use crate::support::requests::{batch, produce_one};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::requests::{fetch_partition, fetch_request, fetch_topic};
use harness::wait::until_some;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, FetchResponse};
use kafka_protocol::records::RecordBatchDecoder;

/// Checks the offsets in the response to a fetch, at both isolation levels. A marker's offset is in brackets.
#[track_caller]
fn assert_fetches(node: &Process, topic: &str, from: i64, expected: &str) {
    let mut wire = Wire::connect(node.kafka);
    for isolation in [0, 1] {
        let topics = vec![fetch_topic(topic, vec![fetch_partition(0, from, 1000)])];
        let request = fetch_request(topics).with_isolation_level(isolation);
        let mut batches = until_some("the partition is served", || {
            let mut response: FetchResponse = wire.call(ApiKey::Fetch, 11, &request);
            let partition = response.responses[0].partitions.remove(0);
            (partition.error_code == 0).then_some(partition.records.unwrap_or_default())
        });
        let mut offsets = Vec::new();
        for batch in RecordBatchDecoder::decode_all(&mut batches).expect("whole batches") {
            assert!(!batch.records.is_empty(), "an empty batch in {topic} from {from}");
            for record in batch.records {
                offsets.push(if record.control {
                    format!("[{}]", record.offset)
                } else {
                    record.offset.to_string()
                });
            }
        }
        assert_eq!(offsets.join(" "), expected, "{topic} from {from}");
    }
}

fn migrate_gaps(migrator: &Migrator) {
    let topics = [
        ("paid", [batch_at(&[2, 3]), batch_at(&[6])].concat()),
        ("large", [batch_at(&[0]), batch_with(&[6], 1, &[7; 2000])].concat()),
        ("aborted", Vec::new()),
    ];
    for (name, batches) in topics {
        let kafka = source(name, 0..12);
        let id = migrator.declare(&kafka);
        migrator.write(id, 0..9, &batches);
        migrator.write(id, 9..12, &[]);
        migrator.finish(&kafka);
    }
}

fn assert_gaps_are_served(node: &Process) {
    assert_fetches(node, "paid", 0, "2 3 6 [11]");
    assert_fetches(node, "paid", 5, "6 [11]");
    for from in 7..12 {
        assert_fetches(node, "paid", from, "[11]");
    }
    assert_fetches(node, "paid", 12, "");
    assert_fetches(node, "aborted", 0, "[11]");
    assert_fetches(node, "large", 0, "0");
    assert_fetches(node, "large", 1, "6");
    assert_fetches(node, "large", 7, "[11]");
}

#[test]
fn a_gap_gets_a_marker_while_it_ends_its_partition() {
    let (mut node, migrator) = start();
    migrate_gaps(&migrator);
    assert_gaps_are_served(&node);
    // After the restart, the gaps are read from files.
    assert!(node.terminate().success());
    node.restart();
    assert_gaps_are_served(&node);

    assert_eq!(produce_one(&mut Wire::connect(node.kafka), "paid", batch(1)), (0, 12));
    assert_fetches(&node, "paid", 0, "2 3 6 12");
    assert_fetches(&node, "paid", 8, "12");
}

#[test]
#[ignore = "slow"]
fn followers_and_members_without_a_replica_serve_gaps_alike() {
    let cluster = Cluster::form_with_arguments(4, &["--kafka-plain-names"]);
    migrate_gaps(&Migrator::at(&cluster.nodes[0]));
    cluster.nodes.iter().for_each(assert_gaps_are_served);
}
