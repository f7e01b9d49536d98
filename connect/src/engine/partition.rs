//! One partition of this process: its progress, and whether it has room for another record.

use super::group::Callbacks;
use super::item::Item;
use crate::ledger::{Ledger, MAX_KEYS};
use crate::scheduler::QueueId;
use rdkafka::consumer::base_consumer::PartitionQueue;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

/// How much a partition may read.
#[derive(Clone, Copy)]
pub(super) struct ReadLimit {
    /// Its share of `source.buffer`, in bytes.
    pub share: usize,
    /// Keys beyond the usual number.
    pub read_ahead: usize,
}

/// One partition while this process owns it.
pub(super) struct Partition {
    pub topic: Arc<str>,
    pub number: i32,
    pub ledger: Ledger,
    /// Records that librdkafka has fetched.
    pub queue: PartitionQueue<Callbacks>,
    /// Memory of the records that were read and are not finished, in bytes.
    pub bytes: usize,
    /// Keys whose first record has failed at the run. They do not count towards [`MAX_KEYS`], so they stop no others.
    pub failed_keys: HashSet<QueueId>,
    /// A record has failed, and only records of failed keys were read since. Attempts count only while the run accepts
    /// others, so the partition reads beyond its share to find one. Otherwise a full buffer would never empty.
    pub needs_other_key: bool,
    /// First offset behind the last record that `read_committed` may read, if the cluster reported it.
    pub end: Option<i64>,
    /// Everything up to the end was read. Behind the last record there may be transaction markers, which count as
    /// offsets.
    pub at_end: bool,
    /// What was committed last.
    pub committed: Option<(i64, String)>,
    /// It is being given up: nothing more is read.
    pub leaving: bool,
    /// Its topic was recreated with fewer partitions. librdkafka keeps it assigned, but the cluster refuses its
    /// commits.
    pub absent: bool,
    /// When a record of it was last finished, or it had none to deliver.
    pub progress: Instant,
}

impl Partition {
    /// Offsets that are not finished. Unknown until the cluster reported the end of the partition.
    pub fn lag(&self) -> Option<i64> {
        if (self.at_end || self.absent) && self.ledger.open() == 0 {
            return Some(0);
        }
        self.end.map(|end| (end - self.ledger.frontier()).max(0))
    }

    /// The record needs nothing more: its offset may be committed.
    pub fn finish(&mut self, item: &Item) {
        self.failed_keys.remove(&item.queue);
        self.needs_other_key &= !self.failed_keys.is_empty();
        self.ledger.finish(item.record.offset);
        self.bytes = self.bytes.saturating_sub(item.record.size());
        self.progress = Instant::now();
    }

    /// Whether another record may be read.
    pub fn has_capacity(&self, read_limit: ReadLimit) -> bool {
        self.bytes < read_limit.share && self.ledger.keys() < MAX_KEYS + self.failed_keys.len() + read_limit.read_ahead
    }
}
