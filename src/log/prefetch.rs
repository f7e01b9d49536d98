//! Brings batches into the page cache before they are read.
//!
//! The system reads ahead in a segment file by itself. A partition's extents lie between those of other partitions, so
//! only the references tell what comes next.

use super::format::FileKind;
use super::partition::PartitionLog;
use super::reader::SegmentView;
use super::scan::BatchScanner;
use super::{DiskAccess, Offset};
use storage::wal::Extent;

/// For a sequential reader, a prefetch covers this many of its reads.
const READS_AHEAD: usize = 16;

/// Most bytes of batches in one prefetch.
const MAX_BYTES: usize = 16 << 20;

/// Most bytes of a segment file in which a prefetch looks for references. They hold 3,500.
const MAX_SCAN: u64 = 256 << 10;

/// Extents that are at most this far apart are requested as one. A sync leaves up to a page between them.
const MAX_GAP: u32 = 4608;

impl PartitionLog {
    /// Loads what a read with [`DiskAccess::Avoid`] then returns. Blocks on the disk.
    pub fn warm(&self, from: Offset, max_bytes: usize) {
        // On an error, the next read meets it again and reports it.
        let _ = self.read(from, max_bytes);
        let Some(view) = self.file_view(from) else { return };
        let load = |kind, (from, to): (u64, u64)| {
            if let Ok(file) = self.shared.files.open(self.file(view.id, kind)) {
                file.preload(from, to.saturating_sub(from));
            }
        };
        // The read may have skipped bytes that `is_warm` needs: those behind references, which take less space than
        // `max_bytes`.
        if let Some(range) = view.index_range() {
            load(FileKind::Index, range);
        }
        load(FileKind::Segment, self.segment_range(&view, max_bytes));
    }

    /// Requests the extents of the next `max_bytes` at `from`, all at once. If an earlier read has ended at `from`, it
    /// requests 16 times as much. It stops at the end of the segment, and at damage, which a read then reports.
    /// Blocks on the disk, but does not wait for the extents.
    pub fn prefetch(&self, from: Offset, max_bytes: usize) {
        if let Some(view) = self.file_view(from) {
            self.prefetch_from(&view, self.seek(&view), max_bytes);
        }
    }

    /// The same, from the batch with this position and offset on. Returns the offset after the last batch that it met.
    pub(super) fn prefetch_from(&self, view: &SegmentView, start: (u64, Offset), max_bytes: usize) -> Offset {
        let reads = if view.continues_read { READS_AHEAD } else { 1 };
        let (mut left, mut end) = (max_bytes.saturating_mul(reads).clamp(1, MAX_BYTES), start.1);
        let Ok(segment) = self.open_segment(view.id) else {
            return end;
        };
        let mut scanner = BatchScanner::new(&*segment, start, view.end);
        let mut spans = Vec::new();
        while left > 0
            && let Ok(Some(batch)) = scanner.next()
            && batch.position < start.0 + MAX_SCAN
        {
            if batch.last < view.at {
                continue;
            }
            (left, end) = (left.saturating_sub(batch.size), batch.last + 1);
            if let Some(reference) = batch.reference {
                add_span(&mut spans, reference.extent);
            }
        }
        for span in spans {
            if let Ok(Some(file)) = self.open_extent(span, DiskAccess::Wait) {
                file.prefetch(span.position.into(), span.len.into());
            }
        }
        end
    }

    /// The segment with `at`. `None` if that offset is in no file.
    fn file_view(&self, at: Offset) -> Option<SegmentView> {
        let state = self.state.lock();
        let end = state.tail.first().unwrap_or(state.log_end);
        (state.log_start..end).contains(&at).then(|| state.view(at))?
    }
}

/// Adds an extent to the last span if it follows closely, or else begins a new one.
fn add_span(spans: &mut Vec<Extent>, next: Extent) {
    if let Some(last) = spans.last_mut()
        && last.segment == next.segment
        && let Some(distance) = next.position.checked_sub(last.position)
        && distance.saturating_sub(last.len) <= MAX_GAP
    {
        last.len = distance.saturating_add(next.len);
    } else {
        spans.push(next);
    }
}
