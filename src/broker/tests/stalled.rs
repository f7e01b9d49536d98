//! A stalled range must not block other ranges.

use super::replicated::ReplicatedCluster;
use super::store::{batch_at, host_config, partitions, to};
use crate::{AppendBatch, AppendError};
use cluster::raft::{HostConfig, ProposeError};
use std::task::Poll;
use std::time::Duration;
use storage::ids::NodeId;

/// The disks of both followers are full. They still respond to heartbeats, so the leader keeps leading, but they write
/// nothing.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_stalled_range_does_not_block_other_ranges() {
    let many = ReplicatedCluster::with(HostConfig {
        in_flight_bytes: 64 << 10,
        ..host_config()
    })
    .await;
    let topic = many.topic(1, "t", partitions(2)).await;
    let stalled = topic.partitions[0];
    let healthy = topic.partitions[1];
    assert_ne!(stalled, healthy);
    let one = many.member(1);
    one.host.change_voters(healthy, [NodeId(1)].into()).await.unwrap();
    for id in [2, 3] {
        let files = &many.member(id).files;
        files.set_capacity(files.used());
    }

    let large = batch_at(&[1; 1000]);
    let write = |index| {
        let batch = AppendBatch {
            ..to(&topic, index, large.clone())
        };
        one.broker.appender.append(vec![batch])
    };
    let mut submitted = Vec::new();
    // Write until the followers' files and the range's in-flight budget are full, and the range counts as stalled.
    let refused = async {
        loop {
            let mut response = Box::pin(write(0).await);
            match futures::poll!(&mut response) {
                Poll::Ready(responses) if responses[0].is_ok() => {}
                Poll::Ready(responses) => break responses,
                Poll::Pending => submitted.push(response),
            }
        }
    };
    let refused = tokio::time::timeout(Duration::from_secs(60), refused).await;
    if refused.is_err() {
        // Free the disks before failing, so that the members can stop.
        for id in [2, 3] {
            many.member(id).files.set_capacity(u64::MAX);
        }
    }
    let refused = refused.expect("a write to a stalled range is refused");
    let error = AppendError::Propose(ProposeError::Stalled(stalled));
    assert_eq!(refused, [Err(error.clone())]);
    assert!(!submitted.is_empty());
    // Further writes are refused at once, so that they hold no memory that other ranges need.
    for _ in 0..100 {
        assert_eq!(write(0).await.await, [Err(error.clone())]);
        let responses = write(1).await.await;
        assert!(responses[0].is_ok(), "{responses:?}");
    }

    // Once the followers can write again, all submitted batches are stored, and new ones are accepted.
    for id in [2, 3] {
        many.member(id).files.set_capacity(u64::MAX);
    }
    for response in submitted {
        assert!(response.await[0].is_ok());
    }
    let responses = write(0).await.await;
    assert!(responses[0].is_ok(), "{responses:?}");
}

/// Retention processes the ranges one after the other, so a deletion that waited forever would block all later ranges.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_deletion_does_not_wait_for_ever_for_a_majority() {
    let long = Duration::from_secs(100);
    let mut many = ReplicatedCluster::with(host_config()).await;
    let topic = many.topic(1, "t", partitions(1)).await;
    many.stop(2).await;
    many.stop(3).await;
    let trimmed = many.member(1).broker.ranges.trim(topic.partitions[0], Vec::new());
    let trimmed = tokio::time::timeout(long, trimmed).await;
    assert!(matches!(trimmed, Ok(Err(ProposeError::Unknown(_)))), "{trimmed:?}");
}
