//! The state of a partition that is assigned to this process: its progress, and whether it has capacity for another
//! record.

use super::group::Callbacks;
use super::item::Item;
use super::losses::LogStart;
use crate::ledger::Ledger;
use crate::scheduler::QueueId;
use rdkafka::consumer::base_consumer::PartitionQueue;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The part of `source.buffer` that is divided into the partitions' reserves, as a divisor. All share the rest.
const RESERVED_PART: usize = 4;
/// A partition with lag counts as stuck if it makes no progress for this long, beyond the wait for a batch.
const STUCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Limits on how much the connector may read ahead.
///
/// Each partition has a reserve, so that no other can stop it. Beyond that, it may use whatever the others leave. A
/// slow key therefore stops its partition only when the buffer is full.
pub(super) struct ReadLimit {
    /// The memory that each partition may always use, in bytes.
    reserve: usize,
    /// The memory that is neither used nor reserved, in bytes.
    shared: usize,
    /// The memory beyond `source.buffer` that is left to find a record of another key, in bytes. See
    /// [`Partition::needs_other_key`].
    search: usize,
    /// How many keys may have unfinished records in a partition, not counting those that have failed.
    max_keys: usize,
}

impl ReadLimit {
    /// The limits for a `buffer` of this many bytes, of which each partition has `used` some.
    pub fn new(buffer: usize, used: impl ExactSizeIterator<Item = usize>, max_keys: usize) -> Self {
        let reserve = buffer / RESERVED_PART / used.len().max(1);
        let taken: usize = used.map(|bytes| bytes.max(reserve)).sum();
        Self {
            reserve,
            shared: buffer.saturating_sub(taken),
            search: buffer.saturating_mul(2).saturating_sub(taken),
            max_keys,
        }
    }

    /// Whether `partition` may read another record, perhaps only to find another key.
    pub fn admits(&self, partition: &Partition) -> bool {
        partition.has_capacity(self) || (partition.needs_other_key && self.search > 0)
    }

    /// Notes that a partition, which had `used` bytes before, has read a record of `size` bytes.
    pub fn charge(&mut self, used: usize, size: usize) {
        let unreserved = size.saturating_sub(self.reserve.saturating_sub(used));
        self.shared = self.shared.saturating_sub(unreserved);
        self.search = self.search.saturating_sub(unreserved);
    }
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
    /// The record keys whose oldest unfinished record has failed or waits for its schema. They do not count towards the
    /// limit on keys, so that they can't hold up the other keys.
    pub failed_keys: HashSet<QueueId>,
    /// Whether the partition may exceed `source.buffer` to find a record of a key that has not failed.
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

    /// Whether the partition has lag, and has finished no record for too long.
    pub fn is_stuck(&self, batch_wait: Duration) -> bool {
        is_stuck(self.lag(), self.progress.elapsed(), batch_wait)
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
    pub fn has_capacity(&self, limit: &ReadLimit) -> bool {
        let has_memory = self.bytes < limit.reserve || limit.shared > 0;
        has_memory && self.ledger.keys() < limit.max_keys.saturating_add(self.failed_keys.len())
    }
}

/// Whether a partition that has finished no record for the time `idle` is stuck.
fn is_stuck(lag: Option<i64>, idle: Duration, batch_wait: Duration) -> bool {
    lag.is_some_and(|lag| lag > 0) && idle > batch_wait + STUCK_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_waits_for_its_batch_to_fill_is_not_stuck() {
        let minutes = |count: u64| Duration::from_secs(60 * count);
        assert!(is_stuck(Some(1), minutes(2), Duration::ZERO));
        assert!(!is_stuck(Some(1), minutes(2), minutes(5)));
        assert!(is_stuck(Some(1), minutes(7), minutes(5)));
    }
}
