//! Brings batches into the page cache before they are read.
//!
//! The system reads ahead in a segment file by itself. A partition's extents lie between those of other partitions, so
//! only the references tell what comes next. The partitions of one fetch were often written together, so their extents are
//! requested together, in the order of the files.

use super::format::FileKind;
use super::partition::PartitionLog;
use super::reader::SegmentView;
use super::scan::BatchScanner;
use super::shared::LogContext;
use super::{Logs, Offset};
use std::ops::Range;
use storage::fs::File;
use storage::ids::PartitionId;
use storage::wal::Extent;

/// For a sequential reader, a prefetch covers this many of its reads.
const READS_AHEAD: usize = 16;

/// Most bytes of batches in one prefetch, for one partition and for all.
const MAX_BYTES: usize = 16 << 20;
const MAX_TOTAL_BYTES: usize = 128 << 20;

/// Most bytes of a segment file in which a prefetch looks for references. They hold 3,500.
const MAX_SCAN: u64 = 256 << 10;

/// Extents that are at most this far apart are requested as one. A sync leaves up to a page between them.
const MAX_GAP: u32 = 4608;

/// A read that will follow.
#[derive(Clone, Copy, Debug)]
pub struct PlannedRead {
    /// Its partition.
    pub partition: PartitionId,
    /// Its first offset.
    pub offset: Offset,
    /// Its limit.
    pub max_bytes: usize,
}

/// The last prefetch for a sequential reader of a partition. The next one begins before this one is used up, so that
/// the disk works while the reader does.
#[derive(Default)]
pub(super) struct Prefetched(Range<Offset>);

impl Prefetched {
    /// Whether a read of these offsets completes the first quarter.
    pub fn is_due(&self, read: Range<Offset>) -> bool {
        let Range { start, end } = self.0;
        start < end && read.contains(&(start + (end.0 - start.0) / 4))
    }

    /// The first offset that a prefetch from `at` on must still request.
    fn first_missing(&self, at: Offset) -> Offset {
        if self.0.contains(&at) { self.0.end } else { at }
    }
}

impl Logs {
    /// Requests the extents of these reads, all at once. For a read that continues an earlier one, it requests 16 times as
    /// much. It stops at the end of a segment, and at damage, which the read then reports. Blocks on the disk, but does not
    /// wait for the extents.
    pub fn prefetch(&self, reads: &[PlannedRead]) {
        let spans = self.spans(reads, |log, view, max_bytes, extents| {
            let bytes = bytes_ahead(&view, max_bytes).min(MAX_TOTAL_BYTES / reads.len());
            let first = log.state.lock().prefetched.first_missing(view.at);
            let end = log.find_extents(&view, log.seek(&view), bytes, first, extents);
            if view.continues_read {
                log.state.lock().prefetched = Prefetched(view.at..end);
            }
        });
        each_span(&self.shared, &spans, <dyn File>::prefetch);
    }

    /// Loads what these reads then return with [`DiskAccess::Avoid`](crate::DiskAccess::Avoid). Blocks on the disk.
    pub fn warm(&self, reads: &[PlannedRead]) {
        let spans = self.spans(reads, |log, view, max_bytes, extents| {
            log.find_extents(&view, log.seek(&view), max_bytes, view.at, extents);
        });
        each_span(&self.shared, &spans, <dyn File>::prefetch);
        each_span(&self.shared, &spans, <dyn File>::preload);
        for read in reads {
            if let Some(log) = self.get(read.partition) {
                log.warm(read.offset, read.max_bytes);
            }
        }
    }

    /// `find` adds the extents for one read, of which it gets the limit.
    fn spans(
        &self,
        reads: &[PlannedRead],
        find: impl Fn(&PartitionLog, SegmentView, usize, &mut Vec<Extent>),
    ) -> Vec<Extent> {
        let mut extents = Vec::new();
        for read in reads {
            if let Some(log) = self.get(read.partition)
                && let Some(view) = log.file_view(read.offset)
            {
                find(&log, view, read.max_bytes, &mut extents);
            }
        }
        merged(extents)
    }
}

fn bytes_ahead(view: &SegmentView, max_bytes: usize) -> usize {
    let reads = if view.continues_read { READS_AHEAD } else { 1 };
    max_bytes.saturating_mul(reads).min(MAX_BYTES)
}

impl PartitionLog {
    /// Loads what a read with [`DiskAccess::Avoid`](crate::DiskAccess::Avoid) then returns. Blocks on the disk.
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

    /// Prefetches for a read from the batch with this position and offset on. Returns the offset after the last batch that
    /// it met.
    pub(super) fn prefetch_from(&self, view: &SegmentView, start: (u64, Offset), max_bytes: usize) -> Offset {
        let mut extents = Vec::new();
        let end = self.find_extents(view, start, bytes_ahead(view, max_bytes), view.at, &mut extents);
        each_span(&self.shared, &merged(extents), <dyn File>::prefetch);
        end
    }

    /// Adds the extents among the next `bytes` to `extents`, except those below the offset `first`. Returns the offset
    /// after the last batch that it met.
    fn find_extents(
        &self,
        view: &SegmentView,
        start: (u64, Offset),
        bytes: usize,
        first: Offset,
        extents: &mut Vec<Extent>,
    ) -> Offset {
        let mut left = bytes.max(1);
        let mut end = start.1;
        let Ok(segment) = self.open_segment(view.id) else {
            return end;
        };
        let mut scanner = BatchScanner::new(&*segment, start, view.end);
        while left > 0
            && let Ok(Some(batch)) = scanner.next()
            && batch.position < start.0 + MAX_SCAN
        {
            if batch.last < view.at {
                continue;
            }
            left = left.saturating_sub(batch.size);
            end = batch.last + 1;
            if batch.last >= first {
                extents.extend(batch.reference.map(|reference| reference.extent));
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

/// Calls `action` with the file, the position and the length of each span. A read reports a file that is missing.
fn each_span(context: &LogContext, spans: &[Extent], action: fn(&(dyn File + 'static), u64, u64)) {
    for span in spans {
        if let Some(extents) = &context.config.extents
            && let Ok(file) = extents.open(span.segment)
        {
            action(&*file, span.position.into(), span.len.into());
        }
    }
}

fn merged(mut extents: Vec<Extent>) -> Vec<Extent> {
    extents.sort_by_key(|extent| (extent.segment, extent.position));
    extents.dedup_by(|next, span| try_merge(span, *next));
    extents
}

/// Extends a span by an extent that begins later, if that follows closely.
fn try_merge(span: &mut Extent, next: Extent) -> bool {
    let distance = next.position.wrapping_sub(span.position);
    let is_close = span.segment == next.segment && distance.saturating_sub(span.len) <= MAX_GAP;
    if is_close {
        span.len = span.len.max(distance.saturating_add(next.len));
    }
    is_close
}
