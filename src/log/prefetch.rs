//! Brings batches into the page cache before they are read.
//!
//! The system reads ahead in a segment file by itself. A partition's extents lie between those of other partitions, so
//! only the references tell what comes next.

use super::format::FileKind;
use super::partition::PartitionLog;
use super::reader::SegmentView;
use super::scan::BatchScanner;
use super::{DiskAccess, Offset};

/// Most bytes of a segment file in which a prefetch looks for references. They hold 3,500.
const MAX_SCAN: u64 = 256 << 10;

impl PartitionLog {
    /// Loads what a read with [`DiskAccess::Avoid`] then returns. Blocks on the disk.
    pub fn warm(&self, from: Offset, max_bytes: usize) {
        self.prefetch(from, max_bytes);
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

    /// Starts reading the extents among the next `bytes` of batches from `from` on, all at once. Ends with the segment,
    /// and at damage, which a read then reports. Blocks on the disk, but does not wait for the extents.
    pub fn prefetch(&self, from: Offset, mut bytes: usize) {
        let Some(view) = self.file_view(from) else { return };
        let Ok(segment) = self.open_segment(view.id) else {
            return;
        };
        let start = self.seek(&view);
        let mut scanner = BatchScanner::new(&*segment, start, view.end);
        while bytes > 0
            && let Ok(Some(batch)) = scanner.next()
            && batch.position < start.0 + MAX_SCAN
        {
            if batch.last < from {
                continue;
            }
            bytes = bytes.saturating_sub(batch.size);
            if let Some(reference) = batch.reference
                && let Ok(Some(file)) = self.open_extent(reference.extent, DiskAccess::Wait)
            {
                reference.prefetch(&*file);
            }
        }
    }

    /// The segment with `at`. `None` if that offset is in no file.
    fn file_view(&self, at: Offset) -> Option<SegmentView> {
        let state = self.state.lock();
        let end = state.tail.first().unwrap_or(state.log_end);
        (state.log_start..end).contains(&at).then(|| state.view(at))?
    }
}
