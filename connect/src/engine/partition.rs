//! The state of a partition that is assigned to this process: its progress, and whether it has capacity for another
//! record.

use super::group::Callbacks;
use super::item::Item;
use super::losses::LogStart;
use crate::ledger::{Ledger, MAX_KEYS};
use crate::scheduler::QueueId;
use rdkafka::consumer::base_consumer::PartitionQueue;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

/// Limits on how much the connector may read ahead in one partition.
#[derive(Clone, Copy)]
pub(super) struct ReadLimit {
    /// The partition's share of `source.buffer`, in bytes.
    pub share: usize,
    /// Raises the limit on how many record keys may have unfinished records in the partition. It is added to the base
    /// limit, `MAX_KEYS`.
    pub read_ahead: usize,
}

/// One partition while this process owns it.
pub(super) struct Partition {
    pub topic: Arc<str>,
    pub number: i32,
    pub ledger: Ledger,
    pub log_start: LogStart,
    /// Records that librdkafka has fetched.
    pub queue: PartitionQueue<Callbacks>,
    /// Memory of the records that were read and are not finished, in bytes.
    pub bytes: usize,
    /// The record keys whose oldest unfinished record has failed at the handler. Reading normally pauses once
    /// [`MAX_KEYS`] keys have unfinished records. Failed keys do not count towards that limit, so that they can't hold
    /// up the other keys.
    pub failed_keys: HashSet<QueueId>,
    /// Whether the partition may exceed its share of `source.buffer` to find a record of a key that has not failed.
    ///
    /// Set when a record fails, if there is a dead-letter topic and the handler is not simply unavailable. Cleared when
    /// a record of a key that has not failed is read.
    ///
    /// A failure counts towards `retry.attempts` only if the handler accepts other records. If all buffered records
    /// belong to failing keys, that can't happen, and the partition would be stuck without reading further.
    pub needs_other_key: bool,
    /// The last stable offset: a `read_committed` consumer can read only the records before it. `None` until the
    /// cluster has reported it.
    pub end: Option<i64>,
    /// Whether everything up to the end was read. Offsets alone do not show this, because transaction markers may
    /// follow the last record.
    pub at_end: bool,
    /// The offset and metadata of the last commit.
    pub committed: Option<(i64, String)>,
    /// Whether the partition is being given up. No more records are read then.
    pub leaving: bool,
    /// Set if the topic was recreated without this partition. librdkafka keeps the partition assigned, but the cluster
    /// refuses its commits.
    pub absent: bool,
    /// When a record of this partition was last finished, or when the partition last had no lag.
    pub progress: Instant,
}

impl Partition {
    /// The number of offsets from the first unfinished record to the end. `None` until the cluster has reported the end
    /// of the partition.
    pub fn lag(&self) -> Option<i64> {
        if (self.at_end || self.absent) && self.ledger.open() == 0 {
            return Some(0);
        }
        self.end.map(|end| (end - self.ledger.frontier()).max(0))
    }

    /// Marks the record as finished, so that its offset may be committed, and frees its share of the buffer.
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
