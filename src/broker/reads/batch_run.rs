//! Reads stored batches with their append times from the partitions' leaders. For readers that decode records.

use crate::entry_ids::with_times;
use crate::reads::local::storage;
use crate::{AccessError, LocalReader, PartitionOffsets, StoredBatch};
use bytes::Bytes;
use cluster::catalog::Topic;
use partition_log::{Offset, ReadError};
use record::{BatchHeader, split_batches};
use std::ops::Range;
use std::sync::Arc;
use storage::ids::PartitionId;

/// A read of consecutive batches in one partition.
#[derive(Clone, Debug)]
pub struct BatchQuery {
    /// The partition's topic.
    pub topic: Arc<Topic>,
    /// The partition's number.
    pub index: u32,
    /// The first batch is the one that contains this offset or, if compaction removed it, the next one.
    pub offset: Offset,
    /// Maximum size of all batches. One is returned whatever its size.
    pub max_bytes: usize,
    /// Instead, the last batch is the one that begins last before `offset`.
    pub backwards: bool,
}

/// Consecutive batches.
#[derive(Clone, Debug)]
pub struct BatchRun {
    /// The partition's offsets, taken before the read.
    pub offsets: PartitionOffsets,
    /// The first offset read: the requested one, or the log start if that is higher. Backwards, that of the first
    /// batch.
    pub from: Offset,
    /// Empty at the end of the log, backwards at its start.
    pub batches: Vec<StoredBatch>,
}

impl LocalReader {
    /// Runs reads on partitions that this node leads. Blocks: it may read from disk.
    pub(crate) fn read_batch_runs(
        &self,
        queries: Vec<Result<BatchQuery, AccessError>>,
    ) -> Vec<Result<BatchRun, AccessError>> {
        let wanted = queries.iter().flatten().map(|query| query.max_bytes);
        let mut left = wanted.fold(1, usize::saturating_add);
        let mut read = |query: BatchQuery| -> Result<BatchRun, AccessError> {
            if left == 0 {
                return Ok(BatchRun {
                    offsets: self.offsets(&query.topic, query.index)?,
                    from: query.offset,
                    batches: Vec::new(),
                });
            }
            let (topic, index) = (query.topic.id, query.index);
            let run = match self.logs.get(PartitionId { topic, index }) {
                // A batch that compaction removes after it was read has no append time any more.
                Some(log) => log.between_rewrites(|| self.read_batches(&query))?,
                None => self.read_batches(&query)?,
            };
            let bytes: usize = run.batches.iter().map(|batch| batch.bytes.len()).sum();
            left = left.saturating_sub(bytes);
            Ok(run)
        };
        queries.into_iter().map(|query| read(query?)).collect()
    }

    fn read_batches(&self, query: &BatchQuery) -> Result<BatchRun, AccessError> {
        let (topic, index) = (&query.topic, query.index);
        'read: loop {
            let offsets = self.offsets(topic, index)?;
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
                self.read_up_to(query, start..end, &offsets)
            } else {
                self.read(topic, index, start, query.max_bytes)
                    .and_then(|(_, slice)| Ok(slice.load().map_err(|why| storage(start, why))?))
            };
            let bytes = match bytes {
                // Retention moved the log start during the read. Try again from there.
                Err(AccessError::Read(ReadError::OutOfRange { .. }))
                    if self.offsets(topic, index)?.log_start > start =>
                {
                    continue;
                }
                bytes => bytes?,
            };
            let log = self.led_partition(topic, index)?.log.ok_or(AccessError::NotLeader)?;
            let (mut from, mut batches) = (start, Vec::new());
            for batch in split_batches(bytes) {
                let (header, batch) = batch.map_err(|why| storage(start, why))?;
                if query.backwards && header.base_offset >= end {
                    break;
                }
                if query.backwards && batches.is_empty() {
                    from = start.max(header.base_offset);
                }
                match with_times(&log, &header, batch) {
                    Some(batch) => batches.push(batch),
                    None => continue 'read,
                }
            }
            return Ok(BatchRun { offsets, from, batches });
        }
    }

    /// Batches up to the last one in `range`, and maybe more behind it.
    fn read_up_to(
        &self,
        query: &BatchQuery,
        mut range: Range<Offset>,
        offsets: &PartitionOffsets,
    ) -> Result<Bytes, AccessError> {
        let stored = (offsets.high_watermark - offsets.log_start) as u64;
        // The number of records that have the wanted size on average. If those at the end are larger, fewer fit.
        let mut count = (query.max_bytes as u64).saturating_mul(stored) / offsets.size.max(1);
        loop {
            count = count.clamp(1, stored);
            let from = (range.end - count as i64).max(range.start);
            let (_, slice) = self.read(&query.topic, query.index, from, query.max_bytes)?;
            if slice.next < range.end && count > 1 {
                count /= 2;
                continue;
            }
            let bytes = slice.load().map_err(|why| storage(from, why))?;
            let is_gap = BatchHeader::parse(&bytes).is_ok_and(|first| first.base_offset >= range.end);
            if !is_gap || from == range.start {
                return Ok(bytes);
            }
            // Compaction removed these offsets. Look further back, in growing steps.
            range.end = from;
            count = count.saturating_mul(2);
        }
    }
}
