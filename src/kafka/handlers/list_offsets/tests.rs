//! OffsetForLeaderEpoch at every member, after several leader changes.

use crate::handlers::groups::tests::forwarded::KafkaCluster;
use broker::testing::store::{batch_at, to};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use partition_log::Offset;

/// Requests the end of an epoch. `current` is the client's current epoch, -1 if it sends none.
fn ask(topic: &str, epoch: i32, current: i32) -> OffsetForLeaderEpochRequest {
    let partition = OffsetForLeaderPartition::default()
        .with_partition(0)
        .with_current_leader_epoch(current)
        .with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default()
        .with_topic(TopicName(StrBytes::from_string(topic.to_owned())))
        .with_partitions(vec![partition]);
    OffsetForLeaderEpochRequest::default().with_topics(vec![topic])
}

/// The expected result: the largest epoch with records up to the requested epoch, and the first offset of the next
/// epoch.
fn end(written: &[(i32, i64)], current: i32, log_end: i64, requested: i32) -> (i32, i64) {
    if requested > current {
        return (-1, -1);
    }
    // No leader has had this epoch.
    if requested == 0 {
        return (0, log_end);
    }
    let after = written.iter().find(|(epoch, _)| *epoch > requested);
    let end = after.map_or(log_end, |(_, first)| *first);
    let last = written.iter().rev().find(|(epoch, _)| *epoch <= requested);
    match last {
        Some((epoch, _)) if requested != current => (*epoch, end),
        // The current epoch may have no records. An epoch older than all known epochs ends where the first known epoch
        // begins.
        _ => (requested, end),
    }
}

/// A wrong result makes consumers report data loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_reports_the_ends_of_earlier_epochs() {
    let cluster = KafkaCluster::new().await;
    let topic = &cluster.topic;
    let name = cluster.topic.full_name();
    let range = topic.partitions[0];
    let mut written = Vec::new();
    let mut log_end = 0;
    // One leader in the middle and one at the end write nothing.
    for (leader, records) in [(1, 3), (2, 0), (3, 4), (1, 2), (2, 0)] {
        cluster.transfer_leadership(range, leader).await;
        let broker = &cluster.many.member(leader).broker;
        let current = broker.ranges.leadership(range).unwrap().borrow().term as i32;
        if records > 0 {
            let batch = to(topic, 0, batch_at(&vec![1; records]));
            let appended = broker.appender.append(vec![batch]).await.await.remove(0).unwrap();
            assert_eq!(appended.base_offset, Offset(log_end));
            written.push((current, log_end));
            log_end += records as i64;
        }
        for at in 1..=3 {
            let mut client = cluster.client(at).await;
            for version in 2..=4 {
                for requested in 0..=current + 2 {
                    let response = client.call(version, &ask(&name, requested, -1)).await;
                    let reported = &response.topics[0].partitions[0];
                    assert_eq!(
                        (reported.error_code, (reported.leader_epoch, reported.end_offset)),
                        (0, end(&written, current, log_end, requested)),
                        "epoch {requested} of {current} at {at}, v{version}: {written:?}"
                    );
                }
                // A client with the wrong current epoch gets an error for any requested epoch.
                let outdated = (current > 1).then_some((current - 1, 74));
                for (known, error) in [(0, 0), (current, 0), (current + 1, 75)].into_iter().chain(outdated) {
                    let response = client.call(version, &ask(&name, 1, known)).await;
                    assert_eq!(
                        response.topics[0].partitions[0].error_code, error,
                        "{known} of {current}"
                    );
                }
            }
        }
    }
    cluster.stop().await;
}
