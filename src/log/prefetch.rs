//! Brings batches into the page cache before they are read.
//!
//! The operating system reads ahead in a segment file by itself. It can't do so for a partition's extents, which lie
//! between the extents of other partitions: only the references in the segment show which extent comes next. The
//! partitions of one fetch were often written together, so their extents are requested together, in file order.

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

/// When a partition is read sequentially, each prefetch loads enough bytes for this many reads.
const READS_AHEAD: usize = 16;

/// Maximum bytes of batches that one prefetch requests for one partition.
const MAX_BYTES: usize = 16 << 20;
/// Maximum bytes of batches that one prefetch requests for all partitions together.
const MAX_TOTAL_BYTES: usize = 128 << 20;

/// Maximum bytes of a segment file that one prefetch scans to learn where the next extents are. This covers about 3,500
/// extents.
const MAX_SCAN: u64 = 256 << 10;

/// Extents that are at most this many bytes apart are prefetched in one request. A sync of the write-ahead log leaves a
/// gap of up to a page between extents.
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

/// The offsets of the last prefetch for a sequential reader of a partition. The next prefetch begins before the reader
/// has consumed these offsets, so that the disk and the reader work in parallel.
#[derive(Default)]
pub(super) struct Prefetched(Range<Offset>);

impl Prefetched {
    /// Whether the next prefetch should start. True if `read`, the offsets that were just read, takes the reader past
    /// the first quarter of the prefetched offsets.
    pub fn is_due(&self, read: Range<Offset>) -> bool {
        let Range { start, end } = self.0;
        start < end && read.contains(&(start + (end.0 - start.0) / 4))
    }

    /// The first offset from `at` on that the last prefetch has not requested.
    fn first_missing(&self, at: Offset) -> Offset {
        if self.0.contains(&at) { self.0.end } else { at }
    }
}

impl Logs {
    /// Asks the operating system to load the extents of all these reads at once. For a read that continues an earlier
    /// read, it asks for up to 16 times the read's byte limit. It stops at the end of a segment or at damaged data, and
    /// leaves it to the read to report the damage. Blocks while it reads segment files, but does not wait for the
    /// extents.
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

    /// Loads the data of these reads into the page cache, so that the reads succeed with
    /// [`DiskAccess::Avoid`](crate::DiskAccess::Avoid). Blocks on the disk.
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

    /// Collects the extents that `reads` need, and merges neighbouring extents into larger byte spans. `find` is called
    /// for each read with the read's byte limit, and must add the read's extents to the vector.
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
    /// Loads the data of a read into the page cache, so that the read succeeds with
    /// [`DiskAccess::Avoid`](crate::DiskAccess::Avoid). Blocks on the disk.
    pub fn warm(&self, from: Offset, max_bytes: usize) {
        // An error is ignored here: the caller's next read hits the same error and reports it.
        let _ = self.read(from, max_bytes);
        let Some(view) = self.file_view(from) else { return };
        let load = |kind, (from, to): (u64, u64)| {
            if let Ok(file) = self.shared.files.open(self.file(view.id, kind)) {
                file.preload(from, to.saturating_sub(from));
            }
        };
        // A non-blocking read runs only if the next `max_bytes` of the segment file, and the needed part of the index,
        // are in the page cache. So load both. The read above may have touched less of the segment file, because that
        // file holds only a short reference for each batch in an extent.
        if let Some(range) = view.index_range() {
            load(FileKind::Index, range);
        }
        load(FileKind::Segment, self.segment_range(&view, max_bytes));
    }

    /// Prefetches the extents that a read from `start` will need. `start` has a batch's position in the segment file,
    /// and its base offset. Returns the offset after the last batch that was scanned.
    pub(super) fn prefetch_from(&self, view: &SegmentView, start: (u64, Offset), max_bytes: usize) -> Offset {
        let mut extents = Vec::new();
        let end = self.find_extents(view, start, bytes_ahead(view, max_bytes), view.at, &mut extents);
        each_span(&self.shared, &merged(extents), <dyn File>::prefetch);
        end
    }

    /// Scans about `bytes` bytes of batches, and adds their extents to `extents`. `start` is the file position and base
    /// offset of the batch to begin with. The extents of batches below the offset `first` are left out. Returns the
    /// offset after the last scanned batch.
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

    /// A copy of the in-memory state of the segment that contains the offset `at`. `None` if that offset is in no
    /// segment file.
    fn file_view(&self, at: Offset) -> Option<SegmentView> {
        let state = self.state.lock();
        let end = state.tail.first().unwrap_or(state.log_end);
        (state.log_start..end).contains(&at).then(|| state.view(at))?
    }
}

/// Calls `action` with the file, the position and the length of each of `spans`. Skips missing files: the actual read,
/// which follows the prefetch, reports them.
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
