//! Reads from the partitions on this node: their stored batches, their offsets, and the offset at which a leader epoch
//! ends.

use crate::machine::MachineParts;
use crate::ranges::Ranges;
use crate::reads::pass::{MAX_COLD_READS, MAX_READ_AHEADS};
use crate::reads::wakeups::{Subscription, Wakeups};
use crate::{AccessError, DiskAccess, PartitionOffsets, ReadLimit};
use cluster::catalog::Topic;
use metrics::BrokerMetrics;
use partition_log::{Logs, Offset, PartitionLog, ReadError, Slice};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use storage::ids::PartitionId;
use tokio::sync::Semaphore;

/// A partition that this node may serve.
pub(crate) struct ServedPartition {
    /// `None`: the partition never stored a record.
    pub log: Option<Arc<PartitionLog>>,
    /// Where the log begins once it has a record.
    first_offset: Offset,
    leader_epoch: i32,
}

impl ServedPartition {
    /// Returns the largest leader epoch not above `epoch`, and its end offset (KIP-320). `None` for an unknown epoch.
    pub fn epoch_end(&self, epoch: i32) -> Option<(i32, Offset)> {
        let log_end = self.offsets().log_end;
        if epoch >= self.leader_epoch {
            // The current epoch ends at the log end, even if it has no record yet. Later epochs are unknown.
            return (epoch == self.leader_epoch).then_some((epoch, log_end));
        }
        let Some(log) = &self.log else {
            return (log_end > Offset(0)).then_some((epoch, log_end));
        };
        match log.latest_epoch() {
            Some(latest) if latest <= epoch => Some((latest, log_end)),
            _ => log.epoch_end(epoch),
        }
    }

    pub fn offsets(&self) -> PartitionOffsets {
        // Only committed entries are appended, so the high watermark is the log end.
        let empty = (self.first_offset, self.first_offset);
        let (log_start, log_end) = self.log.as_ref().map_or(empty, |log| log.bounds());
        PartitionOffsets {
            log_start,
            high_watermark: log_end,
            log_end,
            leader_epoch: self.leader_epoch,
            size: self.log.as_ref().map_or(0, |log| log.size()),
        }
    }
}

/// Reads the partitions of this node's replicas. It treats a partition that does not exist like one that this node does
/// not lead.
pub struct LocalReader {
    pub(crate) ranges: Arc<Ranges>,
    pub(crate) logs: Arc<Logs>,
    metrics: Arc<BrokerMetrics>,
    pub(crate) wakeups: Arc<Wakeups>,
    pub(crate) cold_reads: Semaphore,
    pub(crate) read_aheads: Arc<Semaphore>,
}

impl LocalReader {
    pub(crate) fn new(ranges: Arc<Ranges>, machines: &MachineParts) -> Self {
        Self {
            ranges,
            logs: machines.logs.clone(),
            metrics: machines.metrics.clone(),
            wakeups: machines.wakeups.clone(),
            cold_reads: Semaphore::new(MAX_COLD_READS),
            read_aheads: Arc::new(Semaphore::new(MAX_READ_AHEADS)),
        }
    }

    /// Returns a subscription that resolves when any of `partitions` may have changed since this call. To lose no
    /// wake-up, subscribe, check again, then wait. An idle subscription costs nothing.
    pub fn subscribe(&self, partitions: &[PartitionId]) -> Subscription {
        self.wakeups.subscribe(partitions)
    }

    /// The number of subscriptions that wait for changes. Each counts once for each of its partitions, or, if it has
    /// many, for each block of 64.
    pub fn waiting(&self) -> usize {
        self.wakeups.waiting()
    }

    pub(crate) fn led_partition(&self, topic: &Topic, index: u32) -> Result<ServedPartition, AccessError> {
        let term = self.ranges.led_term(topic, index).ok_or(AccessError::NotLeader)?;
        Ok(self.served(PartitionId { topic: topic.id, index }, term))
    }

    /// This node's replica of a partition, whose range is in `term`.
    pub(crate) fn served(&self, id: PartitionId, term: u64) -> ServedPartition {
        let first_offset = self.ranges.first_offset(id);
        let is_current = |log: &Arc<PartitionLog>| first_offset == Offset(0) || log.log_start() >= first_offset;
        ServedPartition {
            log: self.logs.get(id).filter(is_current),
            first_offset,
            leader_epoch: i32::try_from(term).unwrap_or(i32::MAX),
        }
    }

    /// Adds the bytes of a fetch to the metrics and to the range's load. Call it when the bytes are sent, not when they
    /// are read: a waiting fetch reads the same batches several times.
    pub fn count_sent(&self, id: PartitionId, bytes: usize) {
        if bytes > 0
            && let Some(log) = self.logs.get(id)
        {
            self.metrics.read_bytes.inc_by(bytes as u64);
            log.traffic.read_bytes.fetch_add(bytes as u64, Relaxed);
        }
    }

    /// Reads whole batches within `limit`, from the one that contains `from` up to the high watermark.
    /// `None`: with [`DiskAccess::Avoid`], the read would block on the disk.
    pub(crate) fn read_within(
        &self,
        led: &ServedPartition,
        from: Offset,
        limit: ReadLimit,
        disk: DiskAccess,
    ) -> Result<Option<(PartitionOffsets, Slice)>, AccessError> {
        // Read the high watermark before the records. If the read then ends below that high watermark, the cause is the
        // size limit, and not a concurrent append.
        let mut offsets = led.offsets();
        let start = offsets.behind_gap(from);
        let slice = match &led.log {
            Some(log) => log.read_within(start, limit, disk)?,
            None if start == offsets.log_end => Some(Slice {
                next: start,
                ..Slice::default()
            }),
            None => return Err(offsets.out_of_range(from)),
        };
        let Some(mut slice) = slice else { return Ok(None) };
        slice.cover_gap(from.max(start - 1), limit);
        if slice.bytes > 0 {
            offsets.high_watermark = offsets.high_watermark.max(slice.next);
            offsets.log_end = offsets.log_end.max(slice.next);
        }
        Ok(Some((offsets, slice)))
    }

    /// The partition's offsets and size.
    pub fn offsets(&self, topic: &Topic, index: u32) -> Result<PartitionOffsets, AccessError> {
        Ok(self.led_partition(topic, index)?.offsets())
    }

    /// The size in bytes of this node's replica of a partition, as leader or follower. `None` if this node does not
    /// hold the partition's range.
    pub fn replica_size(&self, topic: &Topic, index: u32) -> Option<u64> {
        self.ranges.get(*topic.partitions.get(index as usize)?)?;
        let log = self.logs.get(PartitionId { topic: topic.id, index });
        Some(log.map_or(0, |log| log.size()))
    }

    /// Append time of the batch that contains `offset`, in milliseconds since the epoch. Does not read the batch.
    /// `None` if the offset is outside the log, or if the index file that stored the append time was lost.
    pub fn append_ms(&self, topic: &Topic, index: u32, offset: Offset) -> Result<Option<i64>, AccessError> {
        let log = self.led_partition(topic, index)?.log;
        Ok(log
            .and_then(|log| log.append_ms(offset))
            .filter(|append_ms| *append_ms != partition_log::UNKNOWN_TIME))
    }

    /// Returns the largest leader epoch not above `epoch`, and its end offset (KIP-320). `None` for an unknown epoch.
    pub fn epoch_end(&self, topic: &Topic, index: u32, epoch: i32) -> Result<Option<(i32, Offset)>, AccessError> {
        Ok(self.led_partition(topic, index)?.epoch_end(epoch))
    }
}

pub(crate) fn storage(offset: Offset, why: impl std::fmt::Display) -> ReadError {
    ReadError::Storage {
        file: format!("the batch at offset {offset}"),
        position: 0,
        why: why.to_string(),
    }
}
