//! Writes appended batches from memory to segment files. The writer thread and the syncs for checkpoints both use this
//! code.

use super::Offset;
use super::disk_queue::{FileSpan, MAX_WINDOW, REQUEST_BYTES};
use super::extent::Reference;
use super::format::{ENTRY_LEN, FILE_HEADER, FileId, FileKind, IndexEntry, SegmentId};
use super::partition::{PartitionLog, PartitionLogState};
use super::shared::{LogContext, Removal};
use bytes::Bytes;
use std::io::{self, IoSlice};
use std::sync::Arc;
use storage::fs::{File, is_full, is_shortage};

/// Maximal number of buffers per write: the limit of one system call.
const RUN_SLICES: usize = 1024;

/// Maximum bytes per write to a segment file.
///
/// Larger writes save nothing, and are slow in a virtual machine. Linux allocates page cache in blocks as large as the
/// write, up to 2 MiB. A virtual machine returns free blocks of 2 MiB to its host, so using one again causes page
/// faults. These faults cost more than twice as much as all other work of a produce request.
const RUN_BYTES: usize = 256 << 10;

/// Index entries are buffered in memory, and are written once a segment has this many, or at the next sync.
const INDEX_RUN: usize = 100;

enum WriteJob {
    Batches(BatchRun),
    /// Index entries to write: the segment, the number of the first entry in the index file, and the entries.
    Entries(SegmentId, u64, Vec<IndexEntry>),
}

/// Consecutive batches that are written to a segment file with one system call.
struct BatchRun {
    segment: SegmentId,
    position: u64,
    parts: Vec<Bytes>,
    bytes: u64,
    /// The offset after the last record.
    next: Offset,
}

/// Whether a flush always writes the pending index entries, or only if there are many.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexFlush {
    Always,
    IfMany,
}

/// Which pages of a segment to write back.
#[derive(Clone, Copy)]
pub(super) enum DirtyPages {
    All,
    /// Those that fill whole requests to the disk, up to [`MAX_WINDOW`] bytes.
    FullRequests,
}

impl PartitionLog {
    /// Writes all batches appended before the call. After an error, unwritten data is still in memory, and the call can
    /// be repeated.
    pub(super) fn flush(&self, index: IndexFlush) -> io::Result<()> {
        let _io = self.io.lock();
        let end = {
            let mut state = self.state.lock();
            state.queued = false;
            state.log_end
        };
        loop {
            let job = self.state.lock().next_job(index, end);
            match job {
                None => return Ok(()),
                Some(WriteJob::Batches(run)) => self.write_batches(&run)?,
                Some(WriteJob::Entries(segment, first, entries)) => self.write_entries(segment, first, &entries)?,
            }
        }
    }

    fn write_batches(&self, run: &BatchRun) -> io::Result<()> {
        let file = self.open_or_create(self.file(run.segment, FileKind::Segment), run.position == FILE_HEADER)?;
        let mut slices: Vec<IoSlice<'_>> = run.parts.iter().map(|part| IoSlice::new(part)).collect();
        file.write_all_vectored_at(&mut slices, run.position)?;
        let end = run.position + run.bytes;
        let cost = {
            let state = &mut *self.state.lock();
            if let Some(segment) = state.segment(run.segment) {
                let is_next = segment.written.max(FILE_HEADER) == run.position && end <= segment.len;
                assert!(is_next, "bytes {}..{end} do not continue their segment", run.position);
                segment.written = end;
                segment.dirty = true;
            }
            state.tail.drop_while(|tail| tail.batch.base_offset < run.next)
        };
        self.shared.release_tail(cost);
        Ok(())
    }

    fn write_entries(&self, id: SegmentId, first: u64, entries: &[IndexEntry]) -> io::Result<()> {
        let file = self.open_or_create(self.file(id, FileKind::Index), first == 0)?;
        let bytes: Vec<u8> = entries.iter().flat_map(IndexEntry::encode).collect();
        file.write_all_at(&bytes, FILE_HEADER + first * ENTRY_LEN as u64)?;
        if let Some(segment) = self.state.lock().segment(id) {
            segment.indexed = first + entries.len() as u64;
            segment.index_dirty = true;
            segment.pending.drain(..entries.len());
            segment.pending.shrink_to(INDEX_RUN);
        }
        Ok(())
    }

    fn open_or_create(&self, id: FileId, create: bool) -> io::Result<Arc<dyn File>> {
        if !create {
            return self.shared.files.open(id);
        }
        self.shared.wait_for_removal(self.id);
        self.shared.files.create(id)
    }

    /// The next part of a file that waits for write-back. The caller must write it back.
    pub(super) fn take_dirty_span(&self, id: FileId, pages: DirtyPages) -> Option<FileSpan> {
        let bytes = match (id.kind, self.state.lock().segment(id.segment)?) {
            (FileKind::Segment, segment) => {
                let from = segment.write_back_to;
                segment.write_back_to = match pages {
                    DirtyPages::All => segment.written,
                    DirtyPages::FullRequests => {
                        from.max(segment.written.min(from + MAX_WINDOW) / REQUEST_BYTES * REQUEST_BYTES)
                    }
                };
                from..segment.write_back_to
            }
            (FileKind::Index, segment) => 0..FILE_HEADER + segment.indexed * ENTRY_LEN as u64,
            (FileKind::Draft, _) => return None,
        };
        if bytes.is_empty() {
            return None;
        }
        // If the file can't be opened, its next sync reports that.
        let file = self.shared.files.open(id).ok()?;
        Some(FileSpan { file, bytes })
    }

    /// Returns the files that were written since their last sync, and clears their dirty flags.
    pub(super) fn take_dirty(&self) -> Vec<FileId> {
        let mut ids = Vec::new();
        for segment in &mut self.state.lock().segments {
            if std::mem::take(&mut segment.dirty) {
                ids.push(self.file(segment.id(), FileKind::Segment));
            }
            if std::mem::take(&mut segment.index_dirty) {
                ids.push(self.file(segment.id(), FileKind::Index));
            }
        }
        ids
    }

    /// Syncs one file, unless a trim has removed it. It is safe if the file was closed and reopened since the write:
    /// Linux 4.17 and later reports a write-back error to the next sync, even through a new descriptor.
    pub(super) fn sync(&self, id: FileId) -> io::Result<()> {
        let done = self.shared.files.open(id).and_then(|file| file.sync_data());
        match done {
            Err(e) if e.kind() == io::ErrorKind::NotFound && self.state.lock().segment(id.segment).is_none() => Ok(()),
            done => done,
        }
    }
}

impl PartitionLogState {
    /// The next write that is needed to get all batches before `end` into files. `None` if no write is needed.
    fn next_job(&self, index: IndexFlush, end: Offset) -> Option<WriteJob> {
        let settled = self.segments.iter().rev().take_while(|s| !s.is_settled()).count();
        for segment in self.segments.range(self.segments.len() - settled..) {
            if segment.written < segment.len && self.tail.first().is_some_and(|first| first < end) {
                return self.next_run(segment.base, segment.written.max(FILE_HEADER));
            }
            let due = index == IndexFlush::Always || segment.closed || segment.pending.len() >= INDEX_RUN;
            if due && !segment.pending.is_empty() {
                let entries = segment.pending.clone();
                return Some(WriteJob::Entries(segment.id(), segment.indexed, entries));
            }
        }
        None
    }

    /// A job that writes the oldest unwritten batches, as many as fit in one write.
    fn next_run(&self, segment: Offset, position: u64) -> Option<WriteJob> {
        let mut parts = Vec::new();
        let mut bytes = 0;
        let mut next = segment;
        for tail in self.tail.iter().take_while(|tail| tail.segment == segment) {
            let batch = &tail.batch;
            if !parts.is_empty() && (parts.len() + 2 > RUN_SLICES || bytes + batch.file_len() > RUN_BYTES) {
                break;
            }
            debug_assert_eq!(tail.position, position + bytes as u64);
            match batch.extent {
                Some(extent) => parts.push(Reference::encode(&batch.head, extent)),
                None => parts.extend([batch.head.clone(), batch.rest.clone()]),
            }
            bytes += batch.file_len();
            next = batch.last_offset + 1;
        }
        (bytes > 0).then_some(WriteJob::Batches(BatchRun {
            segment: SegmentId::appended(segment),
            position,
            parts,
            bytes: bytes as u64,
            next,
        }))
    }
}

/// Repeats a write while the disk is full, or while descriptors or memory are short. Any other error ends all writing.
pub(super) fn retry_while_full(shared: &LogContext, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
    loop {
        shared.check()?;
        match write() {
            Ok(()) => {
                shared.set_full(false);
                return Ok(());
            }
            Err(e) if is_full(&e) => {
                shared.set_full(true);
                if !shared.wait_for_space() {
                    return Err(e);
                }
            }
            Err(e) if is_shortage(&e) => {
                if !shared.wait_for_space() {
                    return Err(e);
                }
            }
            Err(e) => {
                shared.fail(&e);
                return Err(e);
            }
        }
    }
}

/// The body of the writer thread. It lets appends accumulate, and then writes all partitions with unwritten batches, so
/// that each partition gets few large writes.
pub(super) fn write_rounds(shared: &LogContext) {
    while let Some(logs) = shared.next_round() {
        for log in &logs {
            let timed = || {
                let bytes = shared.unwritten() as u64;
                shared.timer.begin();
                let flushed = log.flush(IndexFlush::IfMany);
                shared.timer.end(bytes);
                flushed
            };
            if retry_while_full(shared, timed).is_err() {
                // Stop the thread: a write has failed, or the node is shutting down while the disk is full. The
                // unwritten batches are still in the write-ahead log.
                return;
            }
        }
        write_back_full_requests(shared, &logs);
    }
}

/// Writes back the pages of the active segments that fill whole requests. The others stay in the page cache, where more
/// batches join them until the next checkpoint. Left to itself, the kernel would queue all dirty pages at once.
fn write_back_full_requests(shared: &LogContext, logs: &[Arc<PartitionLog>]) {
    // Appends depend on this thread, so it does not wait for a checkpoint.
    let Some(_one) = shared.syncing.try_lock() else { return };
    let next_span = |log: &PartitionLog| {
        // Copying comes first once memory runs short. A later round or checkpoint writes back the rest.
        if shared.unwritten() >= shared.config.tail_bytes / 2 || shared.is_closing() {
            return None;
        }
        shared.timer.begin();
        let active = log.state.lock().segments.back()?.id();
        log.take_dirty_span(log.file(active, FileKind::Segment), DirtyPages::FullRequests)
    };
    let spans = logs.iter().flat_map(|log| std::iter::from_fn(move || next_span(log)));
    if let Err(error) = shared.disk.write_back(spans) {
        shared.fail(&error);
    }
    shared.timer.cancel();
}

/// The remover thread: deletes the files of trimmed segments and dropped partitions, oldest first.
pub(super) fn remove_files(shared: &LogContext) {
    while let Some(Removal { log, segments, last }) = shared.next_removal() {
        // Wait until a running write to these files has ended. No new write to them can begin.
        drop(log.io.lock());
        for segment in segments {
            for kind in [FileKind::Segment, FileKind::Index] {
                let id = log.file(segment, kind);
                if let Err(error) = shared.files.remove(id) {
                    tracing::warn!(file = id.name(), %error, "can't remove a file, will retry at the next start");
                }
            }
        }
        if last {
            shared.removed(log.id);
        }
    }
}
