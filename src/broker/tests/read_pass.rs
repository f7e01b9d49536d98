//! Tests of how much a fetch of many partitions reads from files.

use super::store::{Store, partitions, to};
use crate::{EarlierReads, FetchFrom, ReadPass};
use cluster::catalog::Topic;
use partition_log::{DiskAccess, Offset, ReadLimit};
use record::{BatchBuilder, NewRecord};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use storage::ids::PartitionId;

const PARTITIONS: u32 = 40;

/// A topic with two batches in the files of each partition.
struct Backlog {
    store: Store,
    topic: Arc<Topic>,
    batch_bytes: usize,
}

struct Response {
    batches: usize,
    /// How often a partition was asked for records.
    reads: usize,
    /// How many of these reads blocked the async worker.
    blocking_reads: usize,
    earlier: EarlierReads,
}

impl Backlog {
    async fn new(value_bytes: usize) -> Self {
        let store = Store::new().await;
        let topic = store.topic("t", partitions(PARTITIONS)).await;
        let value = vec![7; value_bytes];
        let record = NewRecord {
            value: Some(&value),
            ..NewRecord::default()
        };
        let mut builder = BatchBuilder::new();
        builder.push(record).unwrap();
        let batch = builder.build().unwrap();
        for _ in 0..2 {
            let batches = (0..PARTITIONS).map(|index| to(&topic, index, batch.clone()));
            let results = store.broker.appender.append(batches.collect()).await.await;
            assert!(results.iter().all(Result::is_ok));
        }
        let ids = (0..PARTITIONS).map(|index| PartitionId { topic: topic.id, index });
        store.logs.sync_job(ids.collect())().unwrap();
        Self {
            store,
            topic,
            batch_bytes: batch.len(),
        }
    }

    fn evict(&self) {
        self.store.files.forget_pages(Path::new("/data/partitions"));
    }

    /// Fetches from the start of all partitions, at most `each` batches of a partition, and `max_bytes` in all.
    async fn fetch(&self, each: usize, max_bytes: usize, earlier: EarlierReads) -> Response {
        let from = FetchFrom {
            offset: Offset(0),
            max_bytes: each * self.batch_bytes,
            leader_epoch: -1,
            last_fetched_epoch: -1,
        };
        let local = &self.store.broker.local;
        let (reads, blocking_reads) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let read = |pass: &mut ReadPass, index| {
            let topic = self.topic.id;
            let fetched = pass.read(PartitionId { topic, index }, &from, |limit, disk| {
                reads.fetch_add(usize::from(limit.max_bytes > 0), Relaxed);
                blocking_reads.fetch_add(usize::from(disk != DiskAccess::Avoid), Relaxed);
                local.fetch(&self.topic, index, &from, limit, disk)
            });
            fetched.unwrap().map_or(0, |fetched| fetched.slice.bytes)
        };
        let read_all = |pass: &mut ReadPass| (0..PARTITIONS).map(|index| read(pass, index)).sum::<usize>();
        let limit = ReadLimit::at_least_one(max_bytes);
        let (bytes, earlier) = local.read_pass(limit, earlier, read_all).await;
        Response {
            batches: bytes / self.batch_bytes,
            reads: reads.into_inner(),
            blocking_reads: blocking_reads.into_inner(),
            earlier,
        }
    }
}

/// Regression test: each pass of a wide fetch found one more cold partition, until the fetch blocked its worker.
#[tokio::test]
async fn one_wait_for_the_disk_fills_a_response() {
    let backlog = Backlog::new(500).await;
    backlog.evict();
    // Each cold read returns a fifth of the bytes that were set aside for it.
    let max_bytes = 20 * backlog.batch_bytes;
    let response = backlog.fetch(10, max_bytes, EarlierReads::default()).await;
    assert_eq!((response.batches, response.blocking_reads), (20, 0));
}

/// Regression test: the last few bytes of a response made a fetch read a page of each remaining partition.
#[tokio::test]
async fn a_full_response_stops_reading() {
    let backlog = Backlog::new(500).await;
    let max_bytes = 3 * backlog.batch_bytes + 100;
    let response = backlog.fetch(1, max_bytes, EarlierReads::default()).await;
    assert_eq!(response.batches, 3);
    assert!(response.reads < PARTITIONS as usize / 2, "{}", response.reads);
}

/// Regression test: a follower read a backlog again after it had asked the leader about another partition.
#[tokio::test]
async fn a_fetch_reads_a_backlog_once_but_the_end_of_a_log_again() {
    let backlog = Backlog::new(500).await;
    for (each, repeated) in [(1, 0), (3, PARTITIONS as usize)] {
        let first = backlog.fetch(each, 1 << 20, EarlierReads::default()).await;
        let second = backlog.fetch(each, 1 << 20, first.earlier).await;
        assert_eq!((second.batches, second.reads), (first.batches, repeated));
    }
}

#[tokio::test]
async fn a_large_response_ends_where_the_read_buffers_are_used_up() {
    let backlog = Backlog::new(100_000).await;
    let response = backlog.fetch(1, 50 << 20, EarlierReads::default()).await;
    assert!((10..20).contains(&response.batches), "{}", response.batches);
}
