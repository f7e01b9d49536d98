//! Reads a consumer's backlog from the disk, within the bounds of the [disk queue](super::disk_queue).
//!
//! The kernel reads ahead in a segment file, which costs the least. It can't follow a partition's extents, which lie
//! between the extents of other partitions: only the references in the segment show which extent comes next.

use super::disk_queue::FileSpan;
use super::format::FileKind;
use super::partition::PartitionLog;
use super::reader::SegmentView;
use super::scan::BatchScanner;
use super::{DiskAccess, Logs, Offset, ReadLimit, Slice};
use std::ops::Range;
use storage::ids::PartitionId;
use storage::wal::Extent;

/// When a partition is read sequentially, each prefetch loads enough bytes for this many reads.
const READS_AHEAD: usize = 8;

/// Maximum bytes of batches that are loaded at a time for one partition.
const MAX_BYTES: usize = 8 << 20;
/// Maximum bytes of batches that one prefetch loads for all partitions together.
const MAX_TOTAL_BYTES: usize = 64 << 20;

/// Extents that are at most this many bytes apart are loaded together. A sync of the write-ahead log leaves a gap of up
/// to a page between extents.
const MAX_GAP: u32 = 4608;

/// A read that the caller is about to make, and whose data can be loaded in advance.
#[derive(Clone, Copy, Debug)]
pub struct PlannedRead {
    pub partition: PartitionId,
    /// The offset at which the read begins.
    pub offset: Offset,
    /// The maximum number of bytes that the read returns.
    pub max_bytes: usize,
}

/// What was prefetched for a sequential reader of a partition. The next prefetch begins when the reader reaches the
/// offsets of the last one, so that the disk and the reader work in parallel.
#[derive(Default)]
pub(super) struct Prefetched {
    /// Where the reader was when the last prefetch began.
    reader: Offset,
    /// The offsets of the last prefetch. Empty until it has ended.
    last: Range<Offset>,
    is_running: bool,
}

impl Prefetched {
    /// Whether a reader that continues at the offset `at` should start the next prefetch.
    pub fn is_due(&self, at: Offset) -> bool {
        self.last.contains(&at)
    }

    /// Begins a prefetch for a reader at the offset `at`, and returns its first offset. `None` if it is too early.
    fn begin(&mut self, at: Offset) -> Option<Offset> {
        if self.is_running || (self.reader..self.last.start).contains(&at) {
            return None;
        }
        let first = if self.is_due(at) { self.last.end } else { at };
        self.is_running = true;
        self.reader = at;
        self.last = first..first;
        Some(first)
    }
}

impl Logs {
    /// Loads the next extents for those of `reads` that continue an earlier read. Stops at the end of a segment or at
    /// damaged data, and leaves it to the read to report the damage. Blocks on the disk.
    pub fn prefetch(&self, reads: &[PlannedRead]) {
        let begin = |read: &PlannedRead| {
            let log = self.get(read.partition)?;
            log.file_view(read.offset)
                .filter(|view| view.continues_read && view.is_mostly_extents)?;
            let first = log.state.lock().prefetched.get_or_insert_default().begin(read.offset)?;
            Some((log, first, read.max_bytes.saturating_mul(READS_AHEAD)))
        };
        // Decide for all partitions first, because the reader moves on while this call waits for the disk.
        let begun: Vec<_> = reads.iter().filter_map(begin).collect();
        for (log, first, bytes) in begun {
            let end = log.load_batches(first, bytes.min(MAX_TOTAL_BYTES / reads.len()));
            if let Some(prefetched) = &mut log.state.lock().prefetched {
                prefetched.last.end = end;
                prefetched.is_running = false;
            }
        }
    }
}

impl PartitionLog {
    /// Makes a read for which [`DiskAccess::Avoid`] has found nothing. Blocks on the disk. `None` after an error, which
    /// the caller's next read reports.
    pub fn read_cold(&self, from: Offset, limit: ReadLimit) -> Option<Slice> {
        if let Some(view) = self.file_view(from) {
            if let Some(range) = view.index_range() {
                self.load_file(&view, FileKind::Index, range);
            }
            // The kernel keeps too few requests in flight to compete with bulk load.
            if self.shared.disk.is_busy() {
                self.load_file(&view, FileKind::Segment, self.segment_range(&view, limit.max_bytes));
            }
        }
        self.read_within(from, limit, DiskAccess::Queue).ok()?
    }

    /// Loads about `bytes` bytes of batches from the offset `from` on. Returns the offset after them.
    fn load_batches(&self, from: Offset, bytes: usize) -> Offset {
        let Some(view) = self.file_view(from) else { return from };
        self.load_extents(&view, self.seek(&view), bytes)
    }

    fn load_file(&self, view: &SegmentView, kind: FileKind, (from, to): (u64, u64)) {
        if let Ok(file) = self.shared.files.open(self.file(view.id, kind)) {
            self.shared.disk.load([FileSpan { file, bytes: from..to }]);
        }
    }

    /// Scans about `bytes` bytes of batches, and loads their extents. `start` is the file position and base offset of
    /// the batch to begin with. Returns the offset after the last scanned batch.
    pub(super) fn load_extents(&self, view: &SegmentView, start: (u64, Offset), bytes: usize) -> Offset {
        let mut left = bytes.clamp(1, MAX_BYTES);
        let mut end = start.1;
        let Ok(segment) = self.open_segment(view.id) else {
            return end;
        };
        let mut scanner = BatchScanner::new(&*segment, start, view.end);
        let mut extents = Vec::new();
        while left > 0
            && let Ok(Some(batch)) = scanner.next()
        {
            if batch.last >= view.at {
                left = left.saturating_sub(batch.size);
                end = batch.last + 1;
                extents.extend(batch.reference.map(|reference| reference.extent));
            }
        }
        extents.dedup_by(|next, span| try_merge(span, *next));
        self.shared.disk.load(extents.into_iter().filter_map(|extent| {
            let file = self.open_extent(extent, DiskAccess::Wait).ok()??;
            let position = u64::from(extent.position);
            let bytes = position..position + u64::from(extent.len);
            Some(FileSpan { file, bytes })
        }));
        end
    }

    /// A copy of the in-memory state of the segment that contains the offset `at`. `None` if that offset is in no
    /// segment file.
    fn file_view(&self, at: Offset) -> Option<SegmentView> {
        let state = self.state.lock();
        let end = state.tail.first().unwrap_or(state.log_end);
        (state.log_start..end).contains(&at).then(|| state.view(at))?
    }
}

/// Extends `span` to cover the later extent `next`, if both are in one file and at most `MAX_GAP` bytes apart. Returns
/// whether it did.
fn try_merge(span: &mut Extent, next: Extent) -> bool {
    let distance = next.position.wrapping_sub(span.position);
    let is_close = span.segment == next.segment && distance.saturating_sub(span.len) <= MAX_GAP;
    if is_close {
        span.len = span.len.max(distance.saturating_add(next.len));
    }
    is_close
}
