//! Tests of reads from a follower.

use super::member::until;
use super::replicated::ReplicatedCluster;
use super::store::{batch_at, partitions, to};
use crate::{Broker, ChangeTracker, DiskAccess, FetchFrom, ReadLimit};
use cluster::catalog::Topic;
use partition_log::Offset;
use proto::DeletionNotice;
use std::sync::Arc;
use storage::ids::PartitionId;

/// Starts a cluster in which node 1 leads the topic's only partition, which has three batches of one record.
async fn cluster() -> (ReplicatedCluster, Arc<Topic>) {
    let many = ReplicatedCluster::new().await;
    let topic = many.topic(1, "t", partitions(1)).await;
    for _ in 0..3 {
        append(&many, &topic, 1).await;
    }
    until("the follower has a lease", || {
        is_leased(&many.member(3).broker, &topic, 1)
    })
    .await;
    (many, topic)
}

/// Appends one batch of `records` records, and returns its base offset.
async fn append(many: &ReplicatedCluster, topic: &Topic, records: usize) -> Offset {
    let batch = to(topic, 0, batch_at(&vec![1; records]));
    let mut responses = many.member(1).broker.appender.append(vec![batch]).await.await;
    responses.remove(0).unwrap().base_offset
}

/// Whether a follower serves the batch at `offset` without asking the leader.
fn is_leased(broker: &Broker, topic: &Topic, offset: i64) -> bool {
    let id = PartitionId::new(topic.id.0, 0);
    let from = FetchFrom {
        offset: Offset(offset),
        max_bytes: 1,
        leader_epoch: -1,
        last_fetched_epoch: -1,
    };
    let read = broker
        .local
        .fetch_followed(id, &from, ReadLimit::at_least_one(1), DiskAccess::Wait);
    matches!(read, Ok(Some(fetched)) if broker.follower_reads.is_backlog(id, &fetched))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_covers_neither_the_end_of_a_replica_nor_a_deletion_that_it_lacks() {
    let (many, topic) = cluster().await;
    let follower = &many.member(3).broker;
    assert!(!is_leased(follower, &topic, 2) && !is_leased(follower, &topic, 3));
    follower.follower_reads.note_deletion(DeletionNotice {
        topic: topic.id.0,
        index: 0,
        log_start: 1,
    });
    assert!(!is_leased(follower, &topic, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lease_covers_records_whose_deletion_was_acknowledged() {
    let (many, topic) = cluster().await;
    let follower = &many.member(3).broker;
    for (offset, at) in (0..12).zip([1, 2, 3].into_iter().cycle()) {
        until("the follower has a lease", || is_leased(follower, &topic, offset)).await;
        // Raft delays the notice of a commit that closely follows another commit.
        append(&many, &topic, 1).await;
        let deleter = &many.member(at).broker.deleter;
        deleter
            .delete_records(&topic, 0, Some(Offset(offset + 1)))
            .await
            .unwrap();
        assert!(!is_leased(follower, &topic, offset), "deleted at {at}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_stands_still_leaves_its_readers_to_the_leader() {
    let (many, topic) = cluster().await;
    let follower = many.member(3);
    let id = PartitionId::new(topic.id.0, 0);
    let log = follower.logs.get(id).unwrap();
    let range = topic.partitions[0];
    follower.files.set_capacity(follower.files.used());
    // Write more bytes than the follower's disk has space for.
    let mut last = Offset(0);
    for _ in 0..40 {
        last = append(&many, &topic, 10_000).await;
    }
    until("the pushed commits show the lag", || {
        let _watch = follower.broker.follower_reads.watch(&[range].into());
        !follower.broker.ranges.follows(range)
    })
    .await;
    let run = follower.broker.queries.read_batches(&topic, 0, last, 1).await;
    let own_end = log.log_end();
    follower.files.set_capacity(u64::MAX);
    assert!(own_end <= last);
    assert_eq!(run.unwrap().batches.len(), 1);
    until("the copy serves again", || is_leased(&follower.broker, &topic, 0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_lags_leaves_the_partitions_of_other_ranges_idle() {
    let (many, topic) = cluster().await;
    let follower = &many.member(3).broker;
    // A late notice of a new leader wakes all partitions, and the replica may already lag. In that case, try again.
    until("a session is signalled, and has no changed partition", || {
        let tracker = ChangeTracker::new(follower.local.clone());
        tracker.track(PartitionId::new(u64::MAX, 0), Offset(0)..Offset(0));
        let signal = tracker.subscribe();
        follower.follower_reads.note_lag_of(PartitionId::new(topic.id.0, 0));
        signal.has_changed().unwrap() && tracker.changed().is_empty()
    })
    .await;
}
