//! Reads stored batches with their append times, for readers that decode records.

use crate::entry_ids::with_times;
use crate::reads::local::{ServedPartition, storage};
use crate::{AccessError, LocalReader, PartitionOffsets, StoredBatch};
use bytes::Bytes;
use cluster::catalog::Topic;
use partition_log::{DiskAccess, Offset, ReadError, ReadLimit, Slice};
use record::{BatchHeader, BatchLimits, split_batches};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use storage::ids::{PartitionId, RangeId};

/// The most memory that is reserved for a batch whose size is not known yet.
const MAX_ADVANCE_BYTES: usize = 16 << 20;

/// A read of consecutive batches in one partition.
#[derive(Clone, Debug)]
pub struct BatchQuery {
    pub topic: Arc<Topic>,
    /// The partition's index within its topic.
    pub index: u32,
    /// The read starts with the batch that contains this offset. If compaction removed that batch, the read starts with
    /// the next batch.
    pub offset: Offset,
    /// Maximum total size of the batches. At least one batch is returned, whatever its size.
    pub max_bytes: usize,
    /// Reads backwards instead: the result ends with the last batch that begins before `offset`.
    pub backwards: bool,
}

/// The result of a [`BatchQuery`]: consecutive batches of one partition.
#[derive(Clone, Debug)]
pub struct BatchRun {
    /// The partition's log start, high watermark and log end, as they were just before the read.
    pub offsets: PartitionOffsets,
    /// The first offset read: the requested offset, or the log start if that is higher. In a backward read, the offset
    /// of the first batch.
    pub from: Offset,
    /// The batches that were read. Empty if the read began at the end of the log or, for a backward read, at the log's
    /// start.
    pub batches: Vec<StoredBatch>,
}

impl BatchQuery {
    /// The memory to reserve before a read of `max_bytes` from a topic that accepts batches of `max_batch_bytes`.
    ///
    /// A read returns at least one batch. Most batches are far below the default limit, so that limit is not reserved
    /// in advance. A reader that gets more than it has reserved must reserve the rest at once, or drop the batches.
    pub fn memory(max_bytes: usize, max_batch_bytes: usize) -> usize {
        if max_batch_bytes > BatchLimits::DEFAULT_MAX_BATCH_BYTES {
            max_bytes.max(max_batch_bytes.min(MAX_ADVANCE_BYTES))
        } else {
            max_bytes
        }
    }

    pub(crate) fn id(&self) -> PartitionId {
        PartitionId::new(self.topic.id.0, self.index)
    }
}

impl BatchRun {
    /// The total size of the batches.
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes.len()).sum()
    }

    /// Returns the offset after the last batch that was read, or `query.offset` if that is higher. The result of
    /// `query` depends only on the records below the returned offset.
    pub(crate) fn end(&self, query: &BatchQuery) -> Offset {
        let last = self
            .batches
            .last()
            .and_then(|batch| BatchHeader::parse(&batch.bytes).ok());
        let end = last.map_or(self.from, |header| header.base_offset + header.offset_count());
        end.max(query.offset)
    }
}

impl LocalReader {
    /// Runs `queries` on this node's replicas. Reads the partitions that this node leads, and also the partitions that
    /// it follows in the ranges listed in `replicas`. With [`DiskAccess::Avoid`], a query that needs the disk fails.
    pub(crate) fn read_batch_runs(
        &self,
        queries: Vec<Result<BatchQuery, AccessError>>,
        replicas: &BTreeSet<RangeId>,
        disk: DiskAccess,
    ) -> Vec<Result<BatchRun, AccessError>> {
        let wanted = queries.iter().flatten().map(|query| query.max_bytes);
        let mut left = wanted.fold(1, usize::saturating_add);
        let mut read = |query: BatchQuery| -> Result<BatchRun, AccessError> {
            let run = match self.led_partition(&query.topic, query.index) {
                Ok(led) => {
                    let run = self.read_run(&led, &query, left, disk);
                    // Check the leadership again. If the range was removed from this node during the read, its log
                    // looked empty, and the result is wrong.
                    self.led_partition(&query.topic, query.index).and(run)?
                }
                Err(error) => self.read_followed_run(&query, replicas, left, disk).ok_or(error)?,
            };
            left = left.saturating_sub(run.bytes());
            Ok(run)
        };
        queries.into_iter().map(|query| read(query?)).collect()
    }

    /// Adds the bytes that were read from each partition to the metrics and to its range's load. `ids` and `runs` are
    /// in the same order.
    pub(crate) fn count_runs(
        &self,
        ids: impl IntoIterator<Item = PartitionId>,
        runs: &[Result<BatchRun, AccessError>],
    ) {
        for (id, run) in ids.into_iter().zip(runs) {
            self.count_sent(id, run.as_ref().map_or(0, BatchRun::bytes));
        }
    }

    /// Reads from this node's follower replica. `None` if the leader must serve the read.
    fn read_followed_run(
        &self,
        query: &BatchQuery,
        replicas: &BTreeSet<RangeId>,
        left: usize,
        disk: DiskAccess,
    ) -> Option<BatchRun> {
        let id = query.id();
        if !replicas.contains(&self.ranges.current(id)?) {
            return None;
        }
        let run = self.read_run(&self.followed_partition(id)?, query, left, disk).ok()?;
        let has_times = run.batches.iter().all(|batch| batch.id_ms.is_some());
        (has_times && self.followed_partition(id).is_some()).then_some(run)
    }

    /// Runs `query` on `partition`. `left` is the remaining byte budget of the whole request: if it is 0, no batches
    /// are returned.
    fn read_run(
        &self,
        partition: &ServedPartition,
        query: &BatchQuery,
        left: usize,
        disk: DiskAccess,
    ) -> Result<BatchRun, AccessError> {
        if left == 0 {
            return Ok(BatchRun {
                offsets: partition.offsets(),
                from: query.offset,
                batches: Vec::new(),
            });
        }
        match &partition.log {
            // Repeat the read if compaction rewrites the log meanwhile. A batch's append time is looked up after the
            // batch is read, and is gone if compaction has removed the batch in between.
            Some(log) => log.between_rewrites(|| self.read_batches(partition, query, disk)),
            None => self.read_batches(partition, query, disk),
        }
    }

    fn read_slice(
        &self,
        partition: &ServedPartition,
        from: Offset,
        max_bytes: usize,
        disk: DiskAccess,
    ) -> Result<Slice, AccessError> {
        let read = self.read_within(partition, from, ReadLimit::at_least_one(max_bytes), disk)?;
        // A read that may wait for the disk always has a result.
        read.map(|(_, slice)| slice).ok_or(AccessError::NotLeader)
    }

    fn read_batches(
        &self,
        partition: &ServedPartition,
        query: &BatchQuery,
        disk: DiskAccess,
    ) -> Result<BatchRun, AccessError> {
        'read: loop {
            let offsets = partition.offsets();
            let (start, end) = if query.backwards {
                (offsets.log_start, query.offset.min(offsets.high_watermark))
            } else {
                (query.offset.max(offsets.log_start), offsets.high_watermark)
            };
            if start >= end {
                return Ok(BatchRun {
                    offsets,
                    from: start,
                    batches: Vec::new(),
                });
            }
            let bytes = if query.backwards {
                self.read_up_to(partition, query, start..end, &offsets)
            } else {
                self.read_slice(partition, start, query.max_bytes, disk)
                    .and_then(|slice| Ok(slice.load().map_err(|why| storage(start, why))?))
            };
            let bytes = match bytes {
                // Retention moved the log start during the read. Try again from there.
                Err(AccessError::Read(ReadError::OutOfRange { .. })) if partition.offsets().log_start > start => {
                    continue;
                }
                bytes => bytes?,
            };
            let log = partition.log.as_ref().ok_or(AccessError::NotLeader)?;
            let mut from = start;
            let mut batches = Vec::new();
            for batch in split_batches(bytes) {
                let (header, batch) = batch.map_err(|why| storage(start, why))?;
                if query.backwards && header.base_offset >= end {
                    break;
                }
                if query.backwards && batches.is_empty() {
                    from = start.max(header.base_offset);
                }
                match with_times(log, &header, batch)? {
                    Some(batch) => batches.push(batch),
                    // The log start has advanced since the batch was read, so the batch may be deleted. Read again.
                    None if log.log_start() > offsets.log_start => continue 'read,
                    None => return Err(AccessError::NotLeader),
                }
            }
            return Ok(BatchRun { offsets, from, batches });
        }
    }

    /// Reads the last batches within the offsets `range`, about `query.max_bytes` of them, for a backward read. The
    /// result may also include batches after `range`.
    fn read_up_to(
        &self,
        partition: &ServedPartition,
        query: &BatchQuery,
        mut range: Range<Offset>,
        offsets: &PartitionOffsets,
    ) -> Result<Bytes, AccessError> {
        let stored = (offsets.high_watermark - offsets.log_start) as u64;
        // Estimate how many records fit into `max_bytes`, from their average size. The loop lowers the estimate if the
        // last records are larger than average.
        let mut count = (query.max_bytes as u64).saturating_mul(stored) / offsets.size.max(1);
        loop {
            count = count.clamp(1, stored);
            let from = (range.end - count as i64).max(range.start);
            let slice = self.read_slice(partition, from, query.max_bytes, DiskAccess::Wait)?;
            if slice.next < range.end && count > 1 {
                count /= 2;
                continue;
            }
            let bytes = slice.load().map_err(|why| storage(from, why))?;
            let is_gap =
                BatchHeader::parse(&bytes).is_ok_and(|first| first.base_offset >= range.end || first.record_count == 0);
            if !is_gap || from == range.start {
                return Ok(bytes);
            }
            // The offsets just read have no records, for example after compaction. Try the offsets before them, and
            // double the step.
            range.end = from;
            count = count.saturating_mul(2);
        }
    }
}
