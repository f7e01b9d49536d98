//! Replaces consecutive closed segments by a new one, atomically.
//!
//! ```text
//!   write and sync <name>.index and <name>.draft --> rename to <name>.log --> sync the directory --> delete the old segments
//! ```
//!
//! After a crash before the rename, recovery deletes the new files. After a crash after the rename, recovery deletes
//! the old files.

use super::disk_queue::{FileSpan, MIN_WINDOW};
use super::format::{CompactionMarks, ENTRY_LEN, FILE_HEADER, FileKind, IndexEntry, Rewrite, SegmentId};
use super::partition::PartitionLog;
use super::segment::Segment;
use super::shared::Removal;
use super::{Offset, StampedBatch};
use std::io;
use std::sync::Arc;
use storage::fs::File;

/// A rewrite writes its buffer to the new segment file once the buffer has this many bytes.
const WRITE_BYTES: usize = MIN_WINDOW as usize;

/// Why a compaction, a relocation or a repair has ended early. No record is lost.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// The work was abandoned without a fault: the log was trimmed or closed meanwhile, or more urgent work, such as a
    /// repair, must run first.
    #[error("the rewrite was interrupted")]
    Interrupted,
    /// The work failed because of damaged data or an I/O error. A failed sync also stops all writes to the logs, which
    /// `Logs::health` reports.
    #[error(transparent)]
    Failed(#[from] io::Error),
}

impl From<tokio::task::JoinError> for RewriteError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Failed(error.into())
    }
}

/// The result of work that replaces segments.
pub type RewriteResult<T> = Result<T, RewriteError>;

/// A callback that throttles a rewrite. It gets the size of each read in bytes, and may wait. Its error ends the
/// rewrite.
pub type OnRead<'a> = &'a dyn Fn(usize) -> RewriteResult<()>;

/// A replacement segment that is being written. Its files are deleted on drop, unless it was committed.
pub(super) struct SegmentDraft {
    log: Arc<PartitionLog>,
    /// The first of the old segments that this new segment replaces.
    first: SegmentId,
    next: Offset,
    end: Offset,
    segment: Segment,
    buffer: Vec<u8>,
    committed: bool,
}

impl SegmentDraft {
    /// Begins a new segment that will replace the segments `old`, which end before the offset `end`. `old` must not be
    /// empty.
    pub fn new(log: &Arc<PartitionLog>, old: &[SegmentId], end: Offset) -> RewriteResult<Self> {
        let generations = old.iter().filter_map(|id| id.rewrite).map(|old| old.generation);
        let generation = generations.max().unwrap_or(0) + 1;
        let draft = Self {
            log: log.clone(),
            first: old[0],
            next: old[0].base,
            end,
            segment: Segment {
                rewrite: Some(Rewrite { end, generation }),
                written: FILE_HEADER,
                ..Segment::new(old[0].base)
            },
            buffer: Vec::new(),
            committed: false,
        };
        for kind in [FileKind::Index, FileKind::Draft] {
            let id = log.file(draft.segment.id(), kind);
            log.shared.while_open(|| log.shared.files.create(id))?;
        }
        Ok(draft)
    }

    /// The offset after the last batch that was added.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// Adds a batch. If there is a gap in the offsets before the batch, adds fillers for the gap first.
    pub fn push(&mut self, batch: &StampedBatch) -> RewriteResult<()> {
        self.fill(batch.base_offset, batch.append_ms);
        self.add(batch);
        if self.buffer.len() >= WRITE_BYTES {
            self.log.shared.clone().while_open(|| self.write())?;
        }
        Ok(())
    }

    fn fill(&mut self, to: Offset, append_ms: i64) {
        StampedBatch::fillers(self.next..to, append_ms).for_each(|filler| self.add(&filler));
    }

    fn add(&mut self, batch: &StampedBatch) {
        self.segment.push(batch, self.log.shared.config.index_interval);
        self.buffer.extend_from_slice(&batch.head);
        self.buffer.extend_from_slice(&batch.rest);
        self.next = batch.last_offset + 1;
    }

    fn open(&self, kind: FileKind) -> io::Result<Arc<dyn File>> {
        self.log.shared.files.open(self.log.file(self.segment.id(), kind))
    }

    fn write(&mut self) -> io::Result<()> {
        let file = self.open(FileKind::Draft)?;
        let index = self.open(FileKind::Index)?;
        let segment = &mut self.segment;
        file.write_all_at(&self.buffer, segment.written)?;
        // Without this, the final sync would queue all pages at once, and delay the syncs of the write-ahead log.
        let bytes = segment.written..segment.len;
        let shared = &self.log.shared;
        let written = shared.disk.write_back([FileSpan { file, bytes }]);
        written.inspect_err(|error| shared.fail(error))?;
        let entries: Vec<u8> = segment.pending.iter().flat_map(IndexEntry::encode).collect();
        index.write_all_at(&entries, FILE_HEADER + segment.indexed * ENTRY_LEN as u64)?;
        segment.written = segment.len;
        segment.indexed += std::mem::take(&mut segment.pending).len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Makes the new segment durable, and replaces the old segments with it. `append_ms` is the append time of the last
    /// offset. Returns by how many bytes the log has shrunk.
    ///
    /// # Errors
    /// `Interrupted` if a trim has removed one of the old segments. If a sync fails, the node stops writing to all of
    /// its partition logs.
    pub fn commit(mut self, append_ms: i64, marks: CompactionMarks) -> RewriteResult<u64> {
        self.fill(self.end, append_ms);
        self.segment.close(self.end);
        self.segment.marks = marks;
        let log = self.log.clone();
        let shared = &log.shared;
        let [draft, name] = [FileKind::Draft, FileKind::Segment].map(|kind| log.file(self.segment.id(), kind));
        shared.while_open(|| {
            self.write()?;
            self.open(FileKind::Draft)?.write_all_at(&name.header(marks), 0)?;
            for kind in [FileKind::Index, FileKind::Draft] {
                self.open(kind)?.sync_data().inspect_err(|error| shared.fail(error))?;
            }
            // This lock blocks the deletion of the partition's files. Hold it from the rename until the new segment is
            // listed in the log's state. In between, retention does not know the new file. It could delete later
            // segments but leave that file, and the log on disk would have a gap.
            let _io = log.io.lock();
            if log.state.lock().segment(self.first).is_none() {
                return Err(RewriteError::Interrupted);
            }
            shared.files.rename(draft, name)?;
            self.committed = true;
            let synced = shared.wait_for_descriptor("a rewritten segment", || shared.files.sync_dir());
            synced.inspect_err(|error| shared.fail(error))?;
            if let Some(saved) = self.replace() {
                return Ok(saved);
            }
            self.committed = false;
            shared.files.remove(name)?;
            Err(RewriteError::Interrupted)
        })
    }

    /// Replaces the old segments with the new segment in the log's state. Returns the bytes saved, or `None` if all the
    /// old segments were deleted meanwhile, for example by retention.
    fn replace(&mut self) -> Option<u64> {
        let mut state = self.log.state.lock();
        let [from, to] = [self.first.base, self.end].map(|at| state.segments.partition_point(|s| s.base < at));
        if from == to {
            return None;
        }
        let old: Vec<Segment> = state.segments.drain(from..to).collect();
        let before = old.iter().map(Segment::data_len).sum::<u64>();
        let after = self.segment.data_len();
        self.segment.closed_at = old.iter().filter_map(|segment| segment.closed_at).max();
        state.segments.insert(from, std::mem::take(&mut self.segment));
        state.size = state.size - before + after;
        state.rewrites += 1;
        // A hold lets the backup read deleted records below the log start. The new segment may lack those records, so
        // move the first offset that a hold can read up to the log start.
        if self.first.base < state.log_start && state.held_start.is_some() {
            state.held_start = Some(state.log_start);
        }
        // Queue the deletion of the old segments' files before unlocking the state. Retention may queue the new segment
        // for deletion right afterwards, and the old files must not outlive their replacement.
        self.log.shared.remove(Removal {
            log: self.log.clone(),
            segments: old.iter().map(Segment::id).collect(),
            last: false,
        });
        self.log.shared.trimmed(self.log.id);
        Some(before.saturating_sub(after))
    }
}

impl Drop for SegmentDraft {
    fn drop(&mut self) {
        let log = &self.log;
        let id = self.segment.id();
        for kind in [FileKind::Draft, FileKind::Index]
            .into_iter()
            .filter(|_| !self.committed)
        {
            // If the removal fails, recovery deletes the file at the next start.
            let _ = log.shared.while_open(|| log.shared.files.remove(log.file(id, kind)));
        }
    }
}
