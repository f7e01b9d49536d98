//! Reads whole batches from segment files, and from the tail of the log that is still in memory. No lock is held during
//! file access.
//!
//! Each read of a file verifies the checksums of the batches that it returns, because many clients do not. An earlier
//! check is not enough: the operating system may since have evicted the pages and loaded them from the disk again. For
//! the same reason, a read returns the buffers that it has checked.

use super::epochs::Epochs;
use super::format::{ENTRY_LEN, FILE_HEADER, FileKind, IndexEntry, SegmentId};
use super::index;
use super::partition::{Cursor, PartitionLog, PartitionLogState};
use super::scan::{BatchLocation, BatchScanner, ScanError, WINDOW};
use super::{DiskAccess, Offset, Piece, ReadError, ReadLimit, Slice};
use bytes::Bytes;
use std::sync::Arc;
use storage::fs::{File, is_shortage};

/// The maximum number of batches that one read takes from a file. It keeps a read short even if the batches are tiny.
const MAX_BATCHES: usize = 10_000;

/// After a read from the disk, so many further bytes of its file count as not cached, without a test. A test loads a
/// single page, and the kernel must then split its read-ahead around that page.
const COLD_BYTES: u64 = 16 << 20;

/// A copy of a segment's in-memory state, taken for one read, so that the read can access files without the log's lock.
pub(super) struct SegmentView {
    /// The offset at which the read begins.
    pub at: Offset,
    pub id: SegmentId,
    /// File position of the batch that begins at the offset `at`, if known.
    start: Option<u64>,
    /// Whether a previous read ended at the offset where this read begins, which indicates a sequential reader.
    pub continues_read: bool,
    /// The end of the batches in the file: the file position, and the offset after the last batch.
    pub end: (u64, Offset),
    /// Whether a consumer has just read the preceding bytes from the disk, so that these are probably not cached
    /// either.
    is_cold: bool,
    /// Whether most bytes of the segment's batches are in extents.
    pub is_mostly_extents: bool,
    /// Whether the segment takes no more batches.
    pub is_closed: bool,
    /// Number of entries in the index file. The entries that are not written yet are in `pending`.
    pub indexed: u64,
    pending: Vec<IndexEntry>,
    epochs: Epochs,
}

/// Why a read of a file ended.
enum Stop {
    /// The read reached the end of the file.
    End,
    /// The read reached its limit of bytes or batches.
    Full,
    /// The next batch must be read from the disk first.
    Cold,
}

impl PartitionLogState {
    /// The segment that contains `at`. `None` if its file is missing.
    pub(super) fn view(&self, at: Offset) -> Option<SegmentView> {
        let number = self.segment_of(at)?;
        let segment = &self.segments[number];
        let end = match self.tail.first() {
            Some(first) if segment.written < segment.len => first,
            _ => self.segment_end(number),
        };
        let cursor = self.cursor(at, segment.id());
        Some(SegmentView {
            at,
            id: segment.id(),
            start: if at == segment.base { Some(FILE_HEADER) } else { cursor },
            continues_read: cursor.is_some(),
            is_cold: cursor.is_some_and(|position| segment.cold.contains(&position)),
            is_mostly_extents: segment.extent_bytes > segment.len,
            end: (segment.written, end),
            is_closed: segment.closed,
            indexed: if segment.index_damaged { 0 } else { segment.indexed },
            pending: segment.pending.clone(),
            // A backup upload with a hold can read below the log start, but the leader epochs of those records are no
            // longer known. Use an empty list, so that their epochs are not checked.
            epochs: if at < self.log_start {
                Epochs::default()
            } else {
                self.epochs.clone()
            },
        })
    }
}

impl SegmentView {
    /// The furthest file position that a read of `bytes` from the position `start` may touch.
    fn reach(&self, start: u64, bytes: usize) -> u64 {
        // Allow a margin of one read buffer (`WINDOW`) for each end of the read. The scan may have to skip batches
        // before the requested one, and it also reads the header after the last returned batch.
        let len = bytes.saturating_add(2 * WINDOW) as u64;
        start.saturating_add(len).min(self.end.0)
    }

    /// The byte range (from, to) of the index file that is needed to find the requested offset. `None` if the offset's
    /// file position is already known.
    pub fn index_range(&self) -> Option<(u64, u64)> {
        let end = FILE_HEADER + self.indexed * ENTRY_LEN as u64;
        (self.start.is_none() && self.indexed > 0).then_some((FILE_HEADER, end))
    }
}

impl PartitionLog {
    /// Reads whole batches, from the one that contains `from` up to the high watermark. Returns at most `max_bytes`,
    /// but always at least one batch if there is any. May block on the disk.
    pub fn read(&self, from: Offset, max_bytes: usize) -> Result<Slice, ReadError> {
        let slice = self.read_within(from, ReadLimit::at_least_one(max_bytes), DiskAccess::Wait)?;
        Ok(slice.unwrap_or_default())
    }

    /// Like [`Self::read`], but with a `ReadLimit`. With [`DiskAccess::Avoid`], returns only the batches that are in
    /// memory, or `None` if the first batch needs the disk.
    pub fn read_within(&self, from: Offset, limit: ReadLimit, disk: DiskAccess) -> Result<Option<Slice>, ReadError> {
        self.read_for(None, from, limit, disk)
    }

    /// Like [`Self::read_within`]. If the reader has a [hold](super::LogHold), `hold` is its first offset, and the read
    /// may begin below the log start.
    pub(super) fn read_for(
        &self,
        hold: Option<Offset>,
        from: Offset,
        limit: ReadLimit,
        disk: DiskAccess,
    ) -> Result<Option<Slice>, ReadError> {
        let mut read = self.between_rewrites(|| self.read_segments(hold, from, limit, disk));
        {
            // Check the log start again. If it was raised during the read, the space of the deleted extents may have
            // been freed, and the bytes that were read can't be trusted.
            let state = self.state.lock();
            let is_empty = matches!(&read, Ok(Some(slice)) if slice.bytes == 0);
            if from < state.start_for(hold) && !is_empty {
                return Err(out_of_range(&state, hold, from));
            }
            if let Ok(Some(slice)) = &mut read {
                slice.is_next_cold |= state.prefetched.as_ref().is_some_and(|ahead| ahead.is_due(slice.next));
            }
        }
        if let Ok(Some(slice)) = &mut read
            && self.shared.buffers.is_above_limit()
        {
            slice.release_first(slice.pieces.len());
        }
        read.map_err(|(offset, error)| {
            if let ReadError::Storage { .. } = error
                && offset >= self.log_start()
            {
                self.note_damage(offset, &error);
            }
            error
        })
    }

    /// Reads batches from consecutive segment files, and then the batches that are still only in memory. An error comes
    /// with the offset at which the read failed. That offset may be after `from`, because fillers are skipped.
    fn read_segments(
        &self,
        hold: Option<Offset>,
        from: Offset,
        limit: ReadLimit,
        disk: DiskAccess,
    ) -> Result<Option<Slice>, (Offset, ReadError)> {
        let mut slice = Slice {
            next: from,
            ..Slice::default()
        };
        loop {
            let view = {
                let state = &mut *self.state.lock();
                let start = state.start_for(hold);
                if slice.bytes == 0 && !state.dropped && !(start..=state.log_end).contains(&from) {
                    return Err((from, out_of_range(state, hold, from)));
                }
                let full = slice.bytes >= limit.max_bytes && !(limit.first_whole && slice.bytes == 0);
                if full || !(start..state.log_end).contains(&slice.next) {
                    return Ok(Some(slice));
                }
                if state.tail.first().is_some_and(|first| first <= slice.next) {
                    if let Some(end) = state.tail.read(&mut slice, limit) {
                        state.set_cursor(from, end);
                    }
                    return Ok(Some(slice));
                }
                state.view(slice.next)
            };
            let stop = match view {
                Some(view) if disk == DiskAccess::Avoid && !self.is_warm(&view, limit.max_bytes - slice.bytes) => {
                    Ok(Stop::Cold)
                }
                Some(view) => self.read_file(&view, &mut slice, limit, disk),
                None => Err(self.missing(slice.next)),
            };
            match stop {
                Ok(Stop::End) => {}
                Ok(Stop::Full) => return Ok(Some(slice)),
                Ok(Stop::Cold) => {
                    slice.is_next_cold = true;
                    return Ok((slice.bytes > 0).then_some(slice));
                }
                // Return the good data. The next read, from the damaged batch on, reports the error.
                Err(_) if slice.bytes > 0 => return Ok(Some(slice)),
                Err(error) => return Err((slice.next, error)),
            }
        }
    }

    /// Adds batches of one file to `slice`.
    fn read_file(
        &self,
        view: &SegmentView,
        slice: &mut Slice,
        limit: ReadLimit,
        disk: DiskAccess,
    ) -> Result<Stop, ReadError> {
        let file = self.open_segment(view.id)?;
        let start = self.seek(view);
        let mut scanner = BatchScanner::new(&*file, start, view.end);
        let reach = view.reach(start.0, limit.max_bytes.saturating_sub(slice.bytes));
        scanner.read_ahead_to(reach);
        scanner.buffers = Some(&self.shared.buffers);
        scanner.queue = (disk == DiskAccess::Queue).then_some(&self.shared.disk);
        let mut added = 0;
        let mut end = 0;
        let mut prefetched = start.1;
        let stop = loop {
            // Stop at the byte limit without reading the next batch's header. That header may not be in the page cache,
            // so reading it could block.
            if slice.bytes > 0 && slice.bytes >= limit.max_bytes {
                break Stop::Full;
            }
            let Some(batch) = scanner.next().map_err(|damage| self.damaged(view.id, damage))? else {
                break Stop::End;
            };
            if batch.last < view.at {
                continue;
            }
            if batch.is_filler {
                scanner.verify(&batch).map_err(|damage| self.damaged(view.id, damage))?;
            } else {
                if added >= MAX_BATCHES && slice.bytes > 0 || !slice.admits(batch.size, limit) {
                    break Stop::Full;
                }
                // A first batch may extend beyond the bytes that `is_warm` has tested.
                let is_untested = disk == DiskAccess::Avoid && batch.end() > reach;
                if is_untested && !file.is_cached(batch.position, batch.end() - batch.position) {
                    break Stop::Cold;
                }
                let earlier_pieces = slice.pieces.len();
                if !self.try_add_batch(view, &file, &mut scanner, &batch, slice, DiskAccess::Avoid)? {
                    if disk == DiskAccess::Avoid {
                        break Stop::Cold;
                    }
                    if batch.base >= prefetched {
                        let left = limit.max_bytes.saturating_sub(slice.bytes);
                        prefetched = self.load_extents(view, (batch.position, batch.base), left);
                    }
                    self.try_add_batch(view, &file, &mut scanner, &batch, slice, disk)?;
                }
                // The last piece keeps its buffer for now, so that the next batch can still join it.
                if slice.pieces.len() > earlier_pieces && self.shared.buffers.is_above_limit() {
                    slice.release_first(earlier_pieces);
                }
            }
            slice.next = batch.last + 1;
            slice.ends_in_gap = batch.is_filler;
            added += 1;
            end = batch.end();
        };
        if added > 0 {
            let cursor = Cursor {
                offset: slice.next,
                segment: view.id,
                position: end,
            };
            let mut state = self.state.lock();
            state.set_cursor(view.at, cursor);
            if disk == DiskAccess::Queue
                && !view.is_mostly_extents
                && let Some(segment) = state.segment(view.id)
            {
                let until = if view.is_cold {
                    segment.cold.end
                } else {
                    end + COLD_BYTES
                };
                segment.cold = end..until.min(view.end.0);
            }
        }
        Ok(stop)
    }

    /// Verifies a batch of the segment `file`, and adds the batch to `slice`. Returns `false` if the batch's extent is
    /// not in memory and `disk` is `DiskAccess::Avoid`.
    fn try_add_batch(
        &self,
        view: &SegmentView,
        file: &Arc<dyn File>,
        scanner: &mut BatchScanner<'_>,
        batch: &BatchLocation,
        slice: &mut Slice,
        disk: DiskAccess,
    ) -> Result<bool, ReadError> {
        let damaged = |damage| self.damaged(view.id, damage);
        // The batch's checksum does not cover the leader epoch, so compare the epoch with the log's list of epochs.
        if let Some(epoch) = view.epochs.at(batch.base).filter(|epoch| *epoch != batch.leader_epoch) {
            let position = batch.position;
            let why = format!("leader epoch {}, expected {epoch}", batch.leader_epoch);
            return Err(damaged(ScanError::damage(position, why)));
        }
        if let Some(reference) = &batch.reference {
            let Some(pieces) = self.read_extent(reference, disk)? else {
                return Ok(false);
            };
            pieces.into_iter().for_each(|piece| slice.push(piece));
            return Ok(true);
        }
        let buffer = scanner.verified(batch).map_err(damaged)?;
        // Fillers, which are not sent, lie between the batches of a compacted segment. A piece of the file for each
        // small batch would take about as much memory as the batch, and no limit would count it.
        let is_scattered = view.id.rewrite.is_some() && batch.size < WINDOW;
        slice.push(if is_scattered {
            Piece::Memory(Bytes::copy_from_slice(&buffer[..batch.size]))
        } else {
            Piece::checked(file, &self.shared.buffers, batch.position, batch.size, buffer)
        });
        Ok(true)
    }

    /// Whether a read of `bytes` bytes from a segment is likely to be served from the page cache. The read begins at
    /// the offset that `view` was created for.
    fn is_warm(&self, view: &SegmentView, bytes: usize) -> bool {
        if view.is_cold {
            return false;
        }
        let is_cached = |kind, range| self.is_cached(view, kind, range);
        let index_is_cached = view.index_range().is_none_or(|range| is_cached(FileKind::Index, range));
        index_is_cached && is_cached(FileKind::Segment, self.segment_range(view, bytes))
    }

    /// Whether the log has this offset, and the time of its Redis id is likely to be found without the disk.
    pub fn has_cached_time(&self, offset: Offset) -> bool {
        let view = {
            let state = self.state.lock();
            let is_simple = (state.log_start..state.log_end).contains(&offset) && state.clock.setbacks.is_empty();
            is_simple.then(|| state.view(offset)).flatten()
        };
        view.is_some_and(|view| {
            let is_pending = view.pending.first().is_some_and(|entry| entry.offset <= offset);
            let index = (FILE_HEADER, FILE_HEADER + view.indexed * ENTRY_LEN as u64);
            is_pending || self.is_cached(&view, FileKind::Index, index)
        })
    }

    fn is_cached(&self, view: &SegmentView, kind: FileKind, (from, to): (u64, u64)) -> bool {
        let file = self.shared.files.opened(self.file(view.id, kind));
        file.is_some_and(|file| file.is_cached(from, to.saturating_sub(from)))
    }

    /// The start and end byte positions in the segment file that a read of `bytes` bytes may touch. The read begins at
    /// the offset that `view` was created for.
    pub(super) fn segment_range(&self, view: &SegmentView, bytes: usize) -> (u64, u64) {
        let (start, _) = self.seek(view);
        (start, view.reach(start, bytes))
    }

    /// Where to start scanning the segment for the offset `view.at`: the file position and base offset of a batch at or
    /// before that offset.
    pub(super) fn seek(&self, view: &SegmentView) -> (u64, Offset) {
        if let Some(start) = view.start {
            return (start, view.at);
        }
        // A scan from the start of the segment finds the batch, too, if the index can't be read now.
        match self.search(view, |entry| entry.offset <= view.at).unwrap_or_default().0 {
            Some(entry) => (entry.position, entry.offset),
            None => (FILE_HEADER, view.id.base),
        }
    }

    /// Searches the index of a segment, as [`index::search`] does. If the index is damaged, no entry is found in it,
    /// and the caller scans the segment instead. Fails only with [`ReadError::Shortage`].
    pub(super) fn search(
        &self,
        view: &SegmentView,
        before: impl Fn(&IndexEntry) -> bool,
    ) -> Result<(Option<IndexEntry>, Option<IndexEntry>), ReadError> {
        let n = view.pending.partition_point(&before);
        let above = view.pending.get(n).copied();
        if n > 0 {
            return Ok((Some(view.pending[n - 1]), above));
        }
        let id = self.file(view.id, FileKind::Index);
        match index::search(&self.shared.files, id, view.indexed, before) {
            Ok((found, next)) => Ok((found, next.or(above))),
            Err(error) if is_shortage(&error) => Err(ScanError::io(0, &error).in_file(id.name())),
            Err(error) => {
                if let Some(segment) = self.state.lock().segment(view.id)
                    && !std::mem::replace(&mut segment.index_damaged, true)
                {
                    tracing::warn!(file = id.name(), %error, "can't read the index, scanning the segment instead");
                }
                Ok((None, above))
            }
        }
    }

    pub(super) fn open_segment(&self, id: SegmentId) -> Result<Arc<dyn File>, ReadError> {
        let file = self.shared.files.open(self.file(id, FileKind::Segment));
        file.map_err(|error| self.damaged(id, ScanError::io(0, &error)))
    }

    /// The error for a record whose segment file is missing.
    pub(super) fn missing(&self, offset: Offset) -> ReadError {
        let why = format!("the segment file with offset {offset} is missing");
        self.damaged(SegmentId::appended(offset), ScanError::damage(0, why))
    }

    pub(super) fn damaged(&self, id: SegmentId, error: ScanError) -> ReadError {
        error.in_file(self.file(id, FileKind::Segment).name())
    }
}

fn out_of_range(state: &PartitionLogState, hold: Option<Offset>, requested: Offset) -> ReadError {
    ReadError::OutOfRange {
        requested,
        log_start: state.start_for(hold),
        log_end: state.log_end,
    }
}
