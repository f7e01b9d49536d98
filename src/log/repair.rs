//! Replaces a damaged segment by one with the same offsets.
//!
//! ```text
//!   begin_repair --> copy_intact --> add_chunk --> copy_intact --> .. --> commit
//!                    own batches     another member's                     one rename, as in compaction
//! ```
//!
//! Replicas have different files but the same offsets, so a repair fetches the missing batches by offset. The damaged
//! segment stays unchanged until the new segment is durable. A repair must never overlap with a compaction of the
//! partition.

use super::format::{CompactionMarks, FILE_HEADER, SegmentId};
use super::partition::PartitionLog;
use super::rewrite::{OnRead, RewriteError, RewriteResult, SegmentDraft};
use super::scan::check_crc;
use super::segment::Segment;
use super::times::{AppendTimes, UNKNOWN_TIME};
use super::transfer::{decode_chunk, malformed};
use super::{Offset, ReadError, StampedBatch};
use bytes::Bytes;
use record::split_batches;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// How many bytes a repair reads at a time when it copies intact batches from the local log.
const READ_BYTES: usize = 1 << 20;

/// The result of [`PartitionLog::begin_repair`].
pub enum RepairStart {
    /// The damaged segment is now closed, but a checkpoint must include it before the repair can begin. Otherwise
    /// recovery after a crash would truncate the repaired segment.
    NeedsCheckpoint,
    Begun(Box<Repair>),
}

/// The repair of one segment. Dropping an uncommitted repair leaves the log unchanged. All methods block.
pub struct Repair {
    log: Arc<PartitionLog>,
    draft: SegmentDraft,
    /// The damaged segment. `None` if the log's first segment files are missing, and the repair recreates their
    /// offsets.
    old: Option<SegmentId>,
    marks: CompactionMarks,
    /// The offsets that have yet to be written to the replacement segment.
    rest: Range<Offset>,
    /// Whether the repair reuses the intact batches of the local replica. It can do so only if the segment's index is
    /// intact, because only the index has the append times of these batches.
    takes_own: bool,
    /// Whether all segments before the damaged one have already been replaced with another replica's batches. Set by
    /// [`Self::distrust_own`].
    replaces_earlier: bool,
    /// Append time of the last batch that was added to the replacement segment.
    append_ms: i64,
}

/// If a log's first segments are missing, the repair replaces them with one segment. Returns that segment's id. The
/// segment begins at offset 0, with fillers for the offsets before the log start.
fn missing_first_segment() -> SegmentId {
    SegmentId::appended(Offset(0))
}

impl PartitionLog {
    /// Begins the repair of the segment with `offset`. Blocks.
    ///
    /// # Errors
    /// The new files can't be created.
    pub fn begin_repair(self: &Arc<Self>, offset: Offset) -> RewriteResult<RepairStart> {
        let (old, _) = self.segment_around(offset);
        let marks = {
            let state = &mut *self.state.lock();
            let log_end = state.log_end;
            let segment = old.and_then(|id| state.segment(id));
            segment.map_or_else(CompactionMarks::default, |segment| {
                segment.close(log_end);
                segment.marks
            })
        };
        // Look up the segment's end only now, because the segment grows until it is closed.
        let (now, end) = self.segment_around(offset);
        let id = old.unwrap_or_else(missing_first_segment);
        let rest = id.base.max(self.log_start())..end;
        if now != old || rest.is_empty() {
            return Err(RewriteError::Interrupted);
        }
        if end > self.state.lock().checkpoint_end {
            return Ok(RepairStart::NeedsCheckpoint);
        }
        let takes_own = match old.map(|id| self.verify_files(id)) {
            Some(Err(shortage @ ReadError::Shortage { .. })) => return Err(io::Error::other(shortage).into()),
            verified => matches!(verified, Some(Ok(()))),
        };
        Ok(RepairStart::Begun(Box::new(Repair {
            log: self.clone(),
            draft: SegmentDraft::new(self, &[id], end)?,
            old,
            marks,
            rest,
            takes_own,
            replaces_earlier: false,
            append_ms: UNKNOWN_TIME,
        })))
    }
}

impl Repair {
    /// Copies batches from the local replica into the replacement segment, up to the next damaged batch. Returns the
    /// offsets that the replacement still lacks.
    ///
    /// # Errors
    /// `Interrupted` if the log was trimmed meanwhile; otherwise I/O errors of the new files.
    pub fn copy_intact(&mut self, throttle: OnRead<'_>) -> RewriteResult<Range<Offset>> {
        let log = self.log.clone();
        let mut times = AppendTimes::new(&log);
        while self.takes_own && !self.rest.is_empty() {
            let slice = match log.read(self.rest.start, READ_BYTES) {
                Ok(slice) if slice.next > self.rest.start => slice,
                Ok(_) | Err(ReadError::OutOfRange { .. }) => return Err(RewriteError::Interrupted),
                Err(ReadError::Storage { .. }) => break,
                Err(shortage @ ReadError::Shortage { .. }) => return Err(io::Error::other(shortage).into()),
            };
            throttle(slice.bytes)?;
            for batch in split_batches(slice.load()?) {
                let (header, batch) = batch.map_err(malformed)?;
                if header.base_offset < self.rest.end {
                    // Verify the checksum again, because `load` has reread the batch from the file since it was first
                    // verified.
                    check_crc(&batch).map_err(malformed)?;
                    self.push(&StampedBatch::stored(&header, &batch, times.at(header.base_offset)?))?;
                }
            }
            self.rest.start = slice.next.min(self.rest.end);
        }
        Ok(self.rest.clone())
    }

    /// Whether the member that sent `chunk` has compacted further than this replica. That member may have dropped a
    /// tombstone whose key still has an older record in this replica. Mixing the batches of both replicas would then
    /// revive the deleted key.
    ///
    /// # Errors
    /// `InvalidData` if the chunk is malformed.
    pub fn is_overtaken_by(&self, chunk: Bytes) -> io::Result<bool> {
        let log = &self.log;
        let keeps_earlier = !self.replaces_earlier && self.rest.start > log.log_start();
        if !keeps_earlier || !log.shared.compacted.load().contains(&log.id.topic) {
            return Ok(false);
        }
        let compacted_end = log.compacted_end();
        for batch in decode_chunk(chunk)?.1 {
            let batch = batch?;
            if batch.last_offset >= compacted_end && batch.has_gaps() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes the repair take the whole segment from another replica, without reusing intact local batches. All segments
    /// before this one must already have been replaced in that way. Returns the offset after the segment.
    pub fn distrust_own(&mut self) -> Offset {
        self.takes_own = false;
        self.replaces_earlier = true;
        self.rest.end
    }

    /// Adds a chunk of another member's batches, from [`PartitionLog::read_chunk`], to the replacement segment. The
    /// chunk may contain records that compaction had already removed on this member. The log therefore counts as not
    /// compacted from the chunk's offsets on.
    ///
    /// # Errors
    /// `InvalidData` if the chunk is empty or malformed, or if its batches do not fit the missing offsets; otherwise
    /// I/O errors of the new files.
    pub fn add_chunk(&mut self, chunk: Bytes) -> RewriteResult<()> {
        let from = self.rest.start;
        let (log_start, batches) = decode_chunk(chunk)?;
        if log_start > from {
            return Err(malformed(format!("the other replica begins at offset {log_start}")).into());
        }
        self.marks.compacted_end = self.marks.compacted_end.min(from);
        for batch in batches {
            let mut batch = batch?;
            // Each batch must contain the next offset that the repair needs, but may begin before it. That happens when
            // the repair begins at the log start, and the log start lies inside a batch.
            let continues = batch.base_offset <= self.rest.start && self.rest.contains(&batch.last_offset);
            if !continues || batch.base_offset < self.draft.next() {
                let base = batch.base_offset;
                let last = batch.last_offset;
                let rest = &self.rest;
                return Err(malformed(format!("offsets {base}..={last} do not continue {rest:?}")).into());
            }
            // If this replica knows the batch's leader epoch, use that instead of the epoch in the batch. The batch's
            // checksum does not cover the epoch. The sender may not have verified it either, if it is salvaging a
            // damaged data directory.
            if let Some(epoch) = self.log.state.lock().epochs.at(batch.base_offset) {
                batch.set_leader_epoch(epoch);
            }
            if batch.append_ms == UNKNOWN_TIME {
                batch.append_ms = AppendTimes::new(&self.log).at(batch.base_offset)?;
            }
            self.push(&batch)?;
        }
        if self.rest.start == from {
            return Err(malformed("an empty chunk").into());
        }
        Ok(())
    }

    /// Completes the replacement segment without another replica: keeps the intact batches, and leaves out the damaged
    /// ones. Returns the offsets that are left out. If the index is damaged, the batches lose their append times.
    ///
    /// # Errors
    /// As for [`Self::copy_intact`].
    pub fn skip_damaged(&mut self) -> RewriteResult<Vec<Range<Offset>>> {
        self.takes_own = true;
        let mut skipped = Vec::new();
        loop {
            let lacking = self.copy_intact(&|_| Ok(()))?;
            if lacking.is_empty() {
                return Ok(skipped);
            }
            // Find the next readable offset. Try every offset, so that no intact batch between damaged ones is lost.
            let intact = (lacking.start.0..lacking.end.0)
                .map(Offset)
                .find(|offset| !self.log.is_damaged_at(*offset));
            self.rest.start = intact.unwrap_or(lacking.end).max(lacking.start + 1);
            skipped.push(lacking.start..self.rest.start);
        }
    }

    fn push(&mut self, batch: &StampedBatch) -> RewriteResult<()> {
        // Skip fillers: the replacement segment creates its own for any gap between batches.
        if !batch.rest.is_empty() {
            self.draft.push(batch)?;
        }
        self.rest.start = batch.last_offset + 1;
        self.append_ms = batch.append_ms;
        Ok(())
    }

    /// Makes the replacement segment durable, and swaps it for the damaged one.
    ///
    /// # Errors
    /// `Interrupted` if a trim has removed the old segment. After a failed sync, the node writes to no partition log
    /// again.
    ///
    /// # Panics
    /// If the replacement still lacks offsets.
    pub fn commit(self) -> RewriteResult<()> {
        assert!(self.rest.is_empty(), "a repair lacks the offsets {:?}", self.rest);
        let log = &self.log;
        let end = self.rest.end;
        if self.old.is_none() {
            let mut state = log.state.lock();
            if state.log_start >= end {
                return Err(RewriteError::Interrupted);
            }
            // The old segment's file is missing, so insert an empty placeholder that the new segment can replace.
            state
                .segments
                .push_front(Segment::found(missing_first_segment().base, FILE_HEADER, 0));
        }
        // Record that tombstones below `end` may be missing now. The repair's batches came from another replica, which
        // may already have removed tombstones that this replica still had.
        log.note_purge(end);
        self.draft.commit(self.append_ms, self.marks)?;
        let repaired = self.old.unwrap_or_else(missing_first_segment).base..end;
        let mut damaged = log.shared.damaged.lock();
        damaged.retain(|(id, _), at| *id != log.id || !repaired.contains(at));
        Ok(())
    }
}
