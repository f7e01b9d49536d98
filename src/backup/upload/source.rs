//! Reads a partition that this member leads.

use super::holds::HeldLog;
use super::{TaskError, TaskResult};
use crate::error::{BackupError, Result};
use crate::generated::{PartitionUpdate, UploadTask};
use crate::object::Chunk;
use crate::{Backup, blocking};
use broker::{LedRange, encode_clock};
use futures::future::join_all;
use partition_log::{Offset, PartitionLog, StampedBatch, UNKNOWN_TIME, decode_chunk};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use storage::ids::RangeId;

const READ_BYTES: usize = 1 << 20;

pub(super) async fn confirm_leaderships(backup: &Backup, ranges: BTreeSet<u32>) -> BTreeMap<u32, Result<LedRange>> {
    let led_ranges = join_all(ranges.iter().map(|range| backup.confirm_leadership(RangeId(*range)))).await;
    ranges.into_iter().zip(led_ranges).collect()
}

/// The partition to upload, as its leader stores it.
pub(super) struct Source {
    pub task: UploadTask,
    /// The log's start and end offsets. They were read after a read barrier, so they cover all acknowledged writes.
    pub offsets: Range<i64>,
    /// The partition's log, with a hold that keeps deleted records readable. `None` if the partition has never stored a
    /// record.
    held_log: Option<Arc<HeldLog>>,
}

impl Source {
    /// Prepares to read the task's partition from a range that this member leads. `earlier` is the hold, if any, that
    /// has kept the partition's deleted records readable since the backup round began.
    pub fn new(task: UploadTask, led_range: &Result<LedRange>, earlier: Option<HeldLog>) -> Result<Self> {
        let led_range = led_range.as_ref().map_err(Clone::clone)?;
        let held_log = led_range.log(task.partition.id()).map(|log| match earlier {
            Some(earlier) if Arc::ptr_eq(&earlier.log, &log) => earlier,
            _ => HeldLog::new(log),
        });
        let (start, end) = held_log
            .as_ref()
            .map(|held_log| held_log.log.bounds())
            .unwrap_or_default();
        if !led_range.still_has(task.partition.id()) {
            return Err(BackupError::unavailable("its leader has changed"));
        }
        Ok(Self {
            task,
            offsets: start.0..end.0,
            held_log: held_log.map(Arc::new),
        })
    }

    pub fn log(&self) -> Option<&Arc<PartitionLog>> {
        self.held_log.as_ref().map(|held_log| &held_log.log)
    }

    /// Checks that the partition's log continues what the backup has saved. Fails with `Diverged` if the log ends
    /// before the saved end offset, or if the last saved batch differs from the log's batch at the same offset. If the
    /// log's batch was deleted, compacted or damaged, the two can't be compared, and the check passes.
    ///
    /// But a compacted batch gives `Overtaken` if the task needs a comparison. The saved runs might have keys that this
    /// log never had, so they must be replaced.
    pub async fn check_continues(&self) -> TaskResult<()> {
        let end = self.task.saved_end;
        // A log start never goes back, unless the store has returned to a state from before a deletion.
        let has_regained_records = self.task.needs_comparison() && self.offsets.start < self.task.saved_start;
        if self.offsets.end < end || has_regained_records {
            return Err(TaskError::Diverged);
        }
        if let Some(saved) = self.task.last
            && let Ok(Some(chunk)) = self.read(end - 1..end, 1).await
        {
            let Some(found) = chunk.last else {
                let is_compacted = self.log().is_some_and(|log| end <= log.compacted_end().0);
                if is_compacted && self.task.needs_comparison() {
                    return Err(TaskError::Overtaken);
                }
                return Ok(());
            };
            let has_other_time =
                found.append_ms != saved.append_ms && ![found.append_ms, saved.append_ms].contains(&UNKNOWN_TIME);
            if chunk.offsets.end != end || found.leader_epoch != saved.leader_epoch || has_other_time {
                return Err(TaskError::Diverged);
            }
        }
        Ok(())
    }

    /// Creates a manifest entry for this partition. The entry replaces whatever the backup has saved for the offsets in
    /// `replaces`. The caller adds the uploaded backup runs to it.
    pub fn update(&self, replaces: Range<i64>) -> PartitionUpdate {
        PartitionUpdate {
            topic: self.task.partition.topic,
            index: self.task.partition.index,
            start: self.task.start,
            replaces_from: replaces.start,
            replaces_to: replaces.end,
            runs: Vec::new(),
            clock: self.log().map(|log| encode_clock(&log.clock())).unwrap_or_default(),
            compacted_end: self.task.compacted_end,
        }
    }

    /// Reads the first batches in `offsets`, up to about `max_bytes`. Skips deleted offsets at the start of `offsets`,
    /// and returns `None` if all of them are deleted.
    pub async fn read(&self, offsets: Range<i64>, max_bytes: usize) -> Result<Option<Chunk>> {
        let Some(held_log) = self.held_log.clone() else {
            return Ok(None);
        };
        blocking(move || Ok(Chunk::of(&read_intact(&held_log, offsets, max_bytes)?))).await
    }

    /// Like [`Self::read`], but never stops early because of the size: reads all of `offsets`, or fails if more than
    /// `max_bytes` have been read before their end.
    pub async fn read_all(&self, mut offsets: Range<i64>, max_bytes: u64) -> Result<Option<Chunk>> {
        let Some(held_log) = self.held_log.clone() else {
            return Ok(None);
        };
        blocking(move || {
            let mut all = Vec::new();
            let mut bytes = 0;
            while !offsets.is_empty() {
                if bytes > max_bytes {
                    return Err(BackupError::unavailable("the log has more records than expected"));
                }
                let batches = read_intact(&held_log, offsets.clone(), READ_BYTES)?;
                let Some(last) = batches.last() else { return Ok(None) };
                if batches[0].base_offset.0 > offsets.start {
                    all.clear();
                }
                offsets.start = last.last_offset.0 + 1;
                bytes += batches.iter().map(|batch| batch.rest.len() as u64).sum::<u64>();
                all.extend(batches);
            }
            Ok(Chunk::of(&all))
        })
        .await
    }
}

/// Reads batches from the start of `offsets`, up to about `max_bytes`. After an error, retries with ever smaller sizes,
/// so that the intact batches before a damaged one can still be saved. Fails only if even the first batch can't be
/// read.
fn read_intact(held_log: &HeldLog, offsets: Range<i64>, mut max_bytes: usize) -> Result<Vec<StampedBatch>> {
    let read = |max_bytes| -> io::Result<Vec<StampedBatch>> {
        let read_chunk = || {
            held_log
                .hold
                .read_chunk(Offset(offsets.start), Offset(offsets.end), max_bytes)
        };
        decode_chunk(held_log.log.between_rewrites(read_chunk)?)?.1.collect()
    };
    let mut result = read(max_bytes);
    while result.is_err() && max_bytes > 1 {
        max_bytes = max_bytes.div_ceil(16);
        result = read(max_bytes);
    }
    result.map_err(|error| BackupError::Unavailable(format!("offset {} can't be read: {error}", offsets.start)))
}
