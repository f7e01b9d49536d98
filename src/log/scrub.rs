//! Looks for damage in a partition's files, and remembers it for [`Repair`](super::Repair).

use super::format::{ENTRY_LEN, FILE_HEADER, FileKind, IndexEntry, SegmentId};
use super::partition::PartitionLog;
use super::scan::ScanError;
use super::{Offset, ReadError};
use std::io;
use std::sync::atomic::Ordering;

/// Bytes of batches that one call of `scrub` verifies.
const STEP_BYTES: usize = 1 << 20;

/// The number of index entries that the scrubber reads at a time.
const ENTRIES_PER_READ: u64 = 4096;

/// The result of [`PartitionLog::scrub`].
#[derive(Debug)]
pub struct Scrubbed {
    /// The offset at which the next call of `scrub` should begin. After damaged batches, this is the next intact batch.
    pub next: Offset,
    /// Bytes of batches that were verified.
    pub bytes: usize,
    /// The damage that was found, if any: in the batch at which the call began, or in the index or file headers of its
    /// segment.
    pub damage: Option<ReadError>,
    /// Set if a shortage prevented the verification. The offsets before `next` are then not known to be intact.
    pub shortage: Option<ReadError>,
}

impl PartitionLog {
    /// Verifies about a megabyte of one segment, starting at the offset `from`. If it reaches the segment's end, it
    /// also verifies the segment's index and file headers. Blocks.
    pub fn scrub(&self, from: Offset) -> Scrubbed {
        let (segment, end) = self.segment_around(from);
        let (next, bytes, mut damage) = match self.read(from, STEP_BYTES) {
            Ok(slice) if (from + 1..end).contains(&slice.next) => (slice.next, slice.bytes, None),
            Ok(slice) => {
                let damage = segment.and_then(|id| self.verify_files(id).err());
                (
                    end,
                    slice.bytes,
                    damage.inspect(|damage| self.note_damage(from, damage)),
                )
            }
            Err(ReadError::OutOfRange { log_start, .. }) => (log_start, 0, None),
            Err(shortage @ ReadError::Shortage { .. }) => (end, 0, Some(shortage)),
            // Skip to the next readable batch. `read` has already listed the segment as damaged.
            Err(damage) => (self.next_readable(from, end), 0, Some(damage)),
        };
        // Always advance by at least one offset, even if the segment was removed or replaced during this call.
        let next = next.max(from + 1);
        let shortage = damage.take_if(|error| matches!(error, ReadError::Shortage { .. }));
        Scrubbed {
            next,
            bytes,
            damage,
            shortage,
        }
    }

    /// Returns the next readable offset after `damaged`, or `end` if there is none. The search doubles its step each
    /// time, so it may skip a run of intact batches that is shorter than the damage before it.
    fn next_readable(&self, mut damaged: Offset, end: Offset) -> Offset {
        let is_intact = |offset| offset >= end || !self.is_damaged_at(offset);
        let mut step = 1;
        while !is_intact(damaged + step) {
            damaged += step;
            step *= 2;
        }
        let mut intact = end.min(damaged + step);
        while intact - damaged > 1 {
            let middle = damaged + (intact - damaged) / 2;
            *(if is_intact(middle) { &mut intact } else { &mut damaged }) = middle;
        }
        intact
    }

    /// Whether a read of the batch at `offset` finds damage. Blocks on the disk.
    pub(super) fn is_damaged_at(&self, offset: Offset) -> bool {
        matches!(self.read(offset, 0), Err(ReadError::Storage { .. }))
    }

    /// Whether the batch at `offset` is intact or deleted. False if a shortage leaves that unknown. Blocks on the disk.
    pub(super) fn is_readable(&self, offset: Offset) -> bool {
        matches!(self.read(offset, 0), Ok(_) | Err(ReadError::OutOfRange { .. }))
    }

    /// Checks whether the known damage at `offset` is still there. It may be gone, if the error was transient or the
    /// file was restored, and is then forgotten. Blocks.
    pub fn is_still_damaged(&self, offset: Offset) -> bool {
        let (segment, _) = self.segment_around(offset);
        let is_damaged = !self.is_readable(offset) || segment.is_some_and(|id| self.verify_files(id).is_err());
        if !is_damaged {
            let mut damaged = self.shared.damaged.lock();
            damaged.retain(|(id, _), at| (*id, *at) != (self.id, offset));
        }
        is_damaged
    }

    /// Called when a reader finds that the append time of `offset` is lost, which may mean that the segment's index is
    /// damaged. The first call for a segment verifies its files, so that a repair need not wait for the scrubber.
    /// Blocks.
    pub fn note_lost_time(&self, offset: Offset) {
        let (Some(id), _) = self.segment_around(offset) else {
            return;
        };
        let is_first = self
            .state
            .lock()
            .segment(id)
            .is_some_and(|segment| !std::mem::replace(&mut segment.has_lost_time, true));
        if is_first && let Err(damage) = self.verify_files(id) {
            self.note_damage(offset, &damage);
        }
    }

    /// Remembers that `offset` is damaged, unless `error` is a shortage. Logs the first damage of each segment.
    pub(super) fn note_damage(&self, offset: Offset, error: &ReadError) {
        if matches!(error, ReadError::Shortage { .. }) {
            return;
        }
        let base = self
            .segment_around(offset)
            .0
            .map_or(Offset::MIN, |segment| segment.base);
        self.shared.damaged.lock().entry((self.id, base)).or_insert_with(|| {
            self.shared.damage_found.fetch_add(1, Ordering::Relaxed);
            tracing::error!(partition = %self.id, %offset, %error, "stored records can't be read");
            offset
        });
    }

    /// Returns the segment that contains `offset`, and the offset after that segment. The segment is `None` if the
    /// log's first segment files are missing and `offset` was in one of them.
    pub(super) fn segment_around(&self, offset: Offset) -> (Option<SegmentId>, Offset) {
        let state = self.state.lock();
        match state.segment_of(offset) {
            Some(number) => (Some(state.segments[number].id()), state.segment_end(number)),
            None => (None, state.segments.front().map_or(state.log_end, |first| first.base)),
        }
    }

    /// Verifies that a segment's files exist under their names and have valid headers, and that its index is complete.
    pub(super) fn verify_files(&self, id: SegmentId) -> Result<(), ReadError> {
        let (entries, closed_at) = match self.state.lock().segment(id) {
            Some(segment) if segment.is_settled() => (segment.indexed, Some(segment.len)),
            Some(segment) if segment.indexed > 0 => (segment.indexed, None),
            _ => return Ok(()),
        };
        let opened = self.shared.files.open_again(self.file(id, FileKind::Segment));
        let verified = match opened {
            Ok(_) => (self.verify_index(id, entries, closed_at)).map_err(|error| (FileKind::Index, error)),
            Err(error) => Err((FileKind::Segment, error)),
        };
        match verified {
            Err((kind, error)) if self.state.lock().segment(id).is_some() => {
                Err(ScanError::io(0, &error).in_file(self.file(id, kind).name()))
            }
            _ => Ok(()),
        }
    }

    /// Verifies the first `entries` entries of a segment's index. For a closed segment, `closed_at` is the segment's
    /// length, and the last entry must point to that file position.
    fn verify_index(&self, id: SegmentId, entries: u64, closed_at: Option<u64>) -> io::Result<()> {
        let file = self.shared.files.open_again(self.file(id, FileKind::Index))?;
        let mut position = 0;
        for first in (0..entries).step_by(ENTRIES_PER_READ as usize) {
            let mut bytes = vec![0; ENTRIES_PER_READ.min(entries - first) as usize * ENTRY_LEN];
            file.read_exact_at(&mut bytes, FILE_HEADER + first * ENTRY_LEN as u64)?;
            for (number, entry) in (first..).zip(bytes.as_chunks::<ENTRY_LEN>().0) {
                let entry = IndexEntry::decode(entry).filter(|entry| entry.position >= position);
                position = entry
                    .ok_or_else(|| io::Error::other(format!("entry {number} is damaged")))?
                    .position;
            }
        }
        if closed_at.is_some_and(|len| len != position) {
            return Err(io::Error::other("it does not end where its segment does"));
        }
        Ok(())
    }
}
