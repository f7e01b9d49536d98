//! In-memory state of a segment.
//!
//! ```text
//!   FILE_HEADER <= written <= len       bytes in the file, bytes assigned (the difference is in the tail)
//! ```

use super::format::{CompactionMarks, FILE_HEADER, IndexEntry, Rewrite, SegmentId};
use super::{Offset, StampedBatch};

/// Maximal number of verified ranges per segment. Beyond it, the smallest is dropped and verified again when needed.
const MAX_RANGES: usize = 32;

#[derive(Default)]
pub(super) struct Segment {
    /// Offset of the first record.
    pub base: Offset,
    /// Set if compaction wrote the segment.
    pub rewrite: Option<Rewrite>,
    pub marks: CompactionMarks,
    /// How many more bytes readers get than the file has, because they are in extents.
    pub extent_bytes: u64,
    /// Length with the file header, including batches that are still in the tail.
    pub len: u64,
    /// Bytes in the file; 0 while there is no file.
    pub written: u64,
    /// Number of entries in the index file.
    pub indexed: u64,
    /// Index entries that are not written yet.
    pub pending: Vec<IndexEntry>,
    /// Append times and timestamps. `None`: a closed segment from before the restart, not yet read.
    pub times: Option<SegmentTimes>,
    /// Append time of its first batch; `None` as for `times`.
    pub first_append_ms: Option<i64>,
    /// Position of the last index entry.
    pub last_entry: u64,
    /// The index file can't be read; batches are found by their headers.
    pub index_damaged: bool,
    /// The segment takes no more batches.
    pub closed: bool,
    /// Bytes were written since the last sync.
    pub dirty: bool,
    /// Index entries were written since the last sync.
    pub index_dirty: bool,
    /// Write-back was started up to here.
    pub write_back_to: u64,
    /// Bytes from here on were written by this process and stayed in the page cache, as far as known. Earlier bytes are
    /// verified on their first read.
    pub own_from: u64,
    /// Verified ranges before `own_from`.
    pub verified: ByteRanges,
}

/// A segment's newest append time and largest timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentTimes {
    pub last_append_ms: i64,
    pub max_timestamp: i64,
}

impl Segment {
    /// An empty segment.
    pub fn new(base: Offset) -> Self {
        Self {
            base,
            len: FILE_HEADER,
            write_back_to: FILE_HEADER,
            own_from: FILE_HEADER,
            ..Self::default()
        }
    }

    /// A segment found at start, with a file of `len` bytes and `indexed` index entries.
    pub fn found(base: Offset, len: u64, indexed: u64) -> Self {
        Self {
            len,
            written: len,
            indexed,
            closed: true,
            write_back_to: len,
            own_from: len,
            ..Self::new(base)
        }
    }

    pub fn id(&self) -> SegmentId {
        SegmentId {
            base: self.base,
            rewrite: self.rewrite,
        }
    }

    /// Bytes of batches, including their extents.
    pub fn data_len(&self) -> u64 {
        self.len - FILE_HEADER + self.extent_bytes
    }

    /// Assigns a position to a batch and returns it.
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

    /// Closes the segment. The next one begins at `next`.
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
    }

    /// Whether everything is written and nothing can follow.
    pub fn is_settled(&self) -> bool {
        self.closed && self.written == self.len && self.pending.is_empty()
    }
}

/// Sorted, disjoint byte ranges.
#[derive(Clone, Debug, Default)]
pub(super) struct ByteRanges {
    list: Vec<(u64, u64)>,
}

impl ByteRanges {
    /// Whether `from..to` is covered.
    pub fn covers(&self, from: u64, to: u64) -> bool {
        self.list.iter().any(|(start, end)| *start <= from && to <= *end)
    }

    /// Adds `from..to`.
    pub fn add(&mut self, mut from: u64, mut to: u64) {
        self.list.retain(|(start, end)| {
            let apart = *end < from || *start > to;
            if !apart {
                from = from.min(*start);
                to = to.max(*end);
            }
            apart
        });
        let at = self.list.partition_point(|(start, _)| *start < from);
        self.list.insert(at, (from, to));
        if self.list.len() > MAX_RANGES
            && let Some(least) = (0..self.list.len()).min_by_key(|n| self.list[*n].1 - self.list[*n].0)
        {
            self.list.remove(least);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge() {
        let mut ranges = ByteRanges::default();
        assert!(!ranges.covers(10, 20));
        ranges.add(10, 20);
        ranges.add(30, 40);
        assert_eq!(ranges.list, [(10, 20), (30, 40)]);
        assert!(ranges.covers(10, 20) && ranges.covers(32, 33));
        for (from, to) in [(5, 50), (9, 20), (15, 31), (30, 41), (20, 30)] {
            assert!(!ranges.covers(from, to), "{from}..{to}");
        }
        ranges.add(20, 30);
        assert_eq!(ranges.list, [(10, 40)]);
        assert!(ranges.covers(15, 31));
        for n in 0..100 {
            ranges.add(100 + n * 10, 105 + n * 10);
        }
        assert_eq!(ranges.list.len(), MAX_RANGES);
        assert!(ranges.list.contains(&(10, 40)));
    }
}
