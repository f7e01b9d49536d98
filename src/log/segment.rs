//! In-memory state of a segment.
//!
//! `written` counts the bytes in the segment file. `len` also counts the appended batches that are still only in
//! memory. Once the file exists, `FILE_HEADER <= written <= len`.

use super::format::{CompactionMarks, FILE_HEADER, IndexEntry, Rewrite, SegmentId};
use super::{Offset, StampedBatch};
use std::ops::Range;
use std::time::Instant;

#[derive(Default)]
pub(super) struct Segment {
    /// Offset of the first record.
    pub base: Offset,
    /// Set if compaction wrote the segment.
    pub rewrite: Option<Rewrite>,
    pub marks: CompactionMarks,
    /// Bytes of the segment's batches that are in extents, and so are not included in `len`.
    pub extent_bytes: u64,
    /// The length in bytes that the segment file will have once all appended batches are written, including the file
    /// header.
    pub len: u64,
    /// Bytes in the file; 0 while there is no file.
    pub written: u64,
    /// Number of entries in the index file.
    pub indexed: u64,
    /// Index entries that are not written yet.
    pub pending: Vec<IndexEntry>,
    /// The newest append time and the largest record timestamp in the segment. If the segment was already closed when
    /// the node started, this is `None` until its index is read.
    pub times: Option<SegmentTimes>,
    /// Append time of the segment's first batch. `None` if the segment is empty, or was already closed when the node
    /// started.
    pub first_append_ms: Option<i64>,
    /// The position in the segment file to which the last index entry points.
    pub last_entry: u64,
    /// The index file can't be read; batches are found by their headers.
    pub index_damaged: bool,
    /// Whether a reader has asked for an append time that is missing from this segment's index. The first such request
    /// triggers a check of the index for damage.
    pub has_lost_time: bool,
    /// The segment takes no more batches.
    pub closed: bool,
    /// When this process closed the segment, or found it on disk. All its records are at least that old, whatever their
    /// append times say. `None` if a batch was appended since.
    pub closed_at: Option<Instant>,
    /// Bytes were written since the last sync.
    pub dirty: bool,
    /// Index entries were written since the last sync.
    pub index_dirty: bool,
    /// The byte position up to which the file's dirty pages have been written back to the disk.
    pub write_back_to: u64,
    /// The bytes of the file that are probably not cached, because they follow a consumer's last read from the disk.
    pub cold: Range<u64>,
}

/// A segment's newest append time and largest timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentTimes {
    pub last_append_ms: i64,
    pub max_timestamp: i64,
}

impl Segment {
    pub fn new(base: Offset) -> Self {
        Self {
            base,
            len: FILE_HEADER,
            write_back_to: FILE_HEADER,
            ..Self::default()
        }
    }

    /// A segment that recovery found on disk, with a file of `len` bytes and `indexed` index entries.
    pub fn found(base: Offset, len: u64, indexed: u64) -> Self {
        Self {
            len,
            written: len,
            indexed,
            closed: true,
            closed_at: Some(Instant::now()),
            write_back_to: len,
            ..Self::new(base)
        }
    }

    pub fn id(&self) -> SegmentId {
        SegmentId {
            base: self.base,
            rewrite: self.rewrite,
        }
    }

    /// The total size of the segment's batches in bytes, including the records that are stored as extents.
    pub fn data_len(&self) -> u64 {
        self.len - FILE_HEADER + self.extent_bytes
    }

    /// Accounts for an appended batch, and returns the byte position that it gets in the segment file.
    pub fn push(&mut self, batch: &StampedBatch, index_interval: u32) -> u64 {
        let position = self.len;
        let before = self.times;
        let due = before.is_none_or(|times| {
            times.last_append_ms != batch.append_ms || position - self.last_entry >= u64::from(index_interval)
        });
        if due {
            self.pending.push(IndexEntry {
                offset: batch.base_offset,
                position,
                append_ms: batch.append_ms,
                max_before: before.map_or(i64::MIN, |times| times.max_timestamp),
            });
            self.last_entry = position;
        }
        self.closed_at = None;
        self.first_append_ms.get_or_insert(batch.append_ms);
        self.times = Some(SegmentTimes {
            last_append_ms: batch.append_ms,
            max_timestamp: before.map_or(batch.max_timestamp, |times| {
                times.max_timestamp.max(batch.max_timestamp)
            }),
        });
        self.len += batch.file_len() as u64;
        self.extent_bytes += (batch.len() - batch.file_len()) as u64;
        position
    }

    /// Closes the segment, and adds a final index entry that marks its end. `next` is the base offset of the next
    /// segment.
    pub fn close(&mut self, next: Offset) {
        if let (false, Some(times)) = (self.closed, self.times) {
            self.pending.push(IndexEntry {
                offset: next,
                position: self.len,
                append_ms: times.last_append_ms,
                max_before: times.max_timestamp,
            });
        }
        self.closed = true;
        self.closed_at.get_or_insert_with(Instant::now);
    }

    /// Whether the segment is closed, and all its batches and index entries are written.
    pub fn is_settled(&self) -> bool {
        self.closed && self.written == self.len && self.pending.is_empty()
    }
}
