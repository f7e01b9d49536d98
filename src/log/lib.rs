//! Partition logs: they store the committed batches of a range, and serve fetches.
//!
//! ```text
//!   log_start <= log_end           only committed batches are appended, so the log end is the high watermark
//!
//!   append --> tail (memory, stamped batches by reference) --> writer thread --> segment files (page cache)
//!                 |                                                                    |
//!   read <--------+--------------------------------------------------------------------+   whole batches, verified
//!                                                                                      checkpoint: sync, then durable
//! ```
//!
//! An append is visible to reads as soon as it returns. It needs no sync, since the write-ahead log already contains
//! the batch. A partition that never stored a record has no file, only a map entry.
//!
//! The records of a large batch stay in the write-ahead log's file, as an [`Extent`]. The partition's segment gets only
//! the batch's header and a reference. Small batches are copied into the segment, so that the batches of a partition
//! lie together.

mod append_clock;
mod buffers;
mod compaction;
mod disk_queue;
mod epochs;
mod extent;
mod file_piece;
mod files;
mod format;
mod hold;
mod index;
mod logs;
mod partition;
mod piece;
mod prefetch;
mod reader;
mod recovery;
mod relocation;
mod repair;
mod rewrite;
mod scan;
mod scrub;
mod segment;
mod shared;
mod tail;
mod times;
mod tombstones;
mod transfer;
mod writer;

#[cfg(test)]
mod tests;

pub use append_clock::AppendClock;
pub use compaction::{Compaction, FieldKey};
pub use file_piece::FilePiece;
pub use hold::LogHold;
pub use logs::{COMPACTED_SEGMENT_BYTES, Logs};
pub use partition::{ClientTraffic, PartitionLog};
pub use piece::{DiskAccess, Piece, ReadLimit, Slice, release_buffers, reload_front};
pub use prefetch::PlannedRead;
pub use record::Offset;
pub use repair::{Repair, RepairStart};
pub use rewrite::{OnRead, RewriteError, RewriteResult};
pub use scrub::Scrubbed;
pub use shared::LogHealth;
pub use times::UNKNOWN_TIME;
pub use transfer::{TransferMark, decode_chunk, has_lost_times};

use bytes::{Buf, Bytes};
use record::{BatchHeader, HEADER_LEN, empty_batch};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use storage::wal::{Extent, Extents};

/// Configuration of partition logs.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// Directory of all partition logs.
    pub dir: PathBuf,
    /// Size at which a segment is closed. Default 512 MiB; minimum 1 MiB.
    pub segment_bytes: u64,
    /// Bytes between two index entries. Default 4096.
    pub index_interval: u32,
    /// Limit on the bytes that are appended but not yet written to segment files, for all partitions together. Appends
    /// beyond it wait. Default 64 MiB.
    pub tail_bytes: usize,
    /// Limit on the bytes that reads have taken from files and keep in memory, for all partitions together. Bytes
    /// beyond it are read a second time when they are sent. Default 64 MiB.
    pub read_buffer_bytes: usize,
    /// The extents of the write-ahead log. With `None`, all batches are copied into segment files.
    pub extents: Option<Arc<Extents>>,
}

/// A batch to append, with its offsets, leader epoch and append time already assigned. Its bytes are shared, not
/// copied.
#[derive(Clone, Debug)]
pub struct StampedBatch {
    /// The first bytes of the batch, with base offset and leader epoch filled in. If `extent` is set, this is exactly
    /// the batch header.
    pub head: Bytes,
    /// The bytes of the batch after `head`, as the producer sent them.
    pub rest: Bytes,
    /// Offset of the first record; must be the log end.
    pub base_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// Leader epoch: the Raft term of the entry.
    pub leader_epoch: i32,
    /// The append time according to the partition's [`AppendClock`], in milliseconds since the epoch. The log stores
    /// the exact time of each batch.
    pub append_ms: i64,
    /// Largest timestamp in the batch, milliseconds since the epoch.
    pub max_timestamp: i64,
    /// The location of the batch's records (`rest`) in a file of the write-ahead log, if known.
    pub extent: Option<Extent>,
}

impl StampedBatch {
    /// Whether the batch has fewer records than offsets, as after compaction.
    pub fn has_gaps(&self) -> bool {
        // The record count is the last field of the header.
        let mut bytes = Buf::chain(&self.head[..], &self.rest[..]);
        bytes.advance(HEADER_LEN - 4);
        i64::from(bytes.get_i32()) <= self.last_offset - self.base_offset
    }

    fn set_leader_epoch(&mut self, epoch: i32) {
        let mut head = self.head.to_vec();
        head[12..16].copy_from_slice(&epoch.to_be_bytes());
        self.head = head.into();
        self.leader_epoch = epoch;
    }

    /// A whole batch that was read from a log.
    pub fn stored(header: &BatchHeader, batch: &Bytes, append_ms: i64) -> Self {
        Self {
            head: batch.slice(..HEADER_LEN),
            rest: batch.slice(HEADER_LEN..),
            base_offset: header.base_offset,
            last_offset: header.base_offset + i64::from(header.last_offset_delta),
            leader_epoch: header.leader_epoch,
            append_ms,
            max_timestamp: header.max_timestamp,
            extent: None,
        }
    }

    /// Creates filler batches: batches without records that stand for offsets that compaction has removed. Reads skip
    /// them.
    ///
    /// Because fillers close all gaps, each stored batch begins at the offset where the previous batch ends. This makes
    /// a damaged base offset detectable, although no checksum covers it.
    pub fn fillers(gap: Range<Offset>, append_ms: i64) -> impl Iterator<Item = Self> {
        (gap.start.0..gap.end.0)
            .step_by(i32::MAX as usize)
            .map(Offset)
            .map(move |base_offset| {
                let last_offset = gap.end.min(base_offset + i64::from(i32::MAX)) - 1;
                Self {
                    head: empty_batch(base_offset, (last_offset - base_offset) as i32),
                    rest: Bytes::new(),
                    base_offset,
                    last_offset,
                    leader_epoch: -1,
                    append_ms,
                    max_timestamp: i64::MIN,
                    extent: None,
                }
            })
    }

    /// The size of the whole batch in bytes, as readers get it.
    fn len(&self) -> usize {
        self.head.len() + self.rest.len()
    }

    /// The bytes that the batch takes in the segment file. If its records are in an extent, that is only the header and
    /// the extent's location.
    fn file_len(&self) -> usize {
        self.extent.map_or_else(|| self.len(), |_| extent::REFERENCE_LEN)
    }
}

/// A partition log's state at a checkpoint. Opening the log truncates it to this state, and later batches are replayed
/// from the write-ahead log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogCheckpoint {
    /// First offset of the log.
    pub log_start: Offset,
    /// Next offset to be assigned.
    pub log_end: Offset,
    /// Base offset of the active segment. `None` if the partition has no segment file.
    pub segment: Option<Offset>,
    /// Length of the active segment in bytes.
    pub segment_len: u64,
    /// Append time of the active segment's last batch, or [`UNKNOWN_TIME`]. Recovery compares it with the segment's
    /// index, to detect lost index entries.
    pub last_append_ms: i64,
    /// Leader epochs with their start offsets, oldest first.
    pub epochs: Vec<(i32, Offset)>,
    /// For each segment with extents: its base offset, and the bytes of its batches that are stored in extents instead
    /// of the segment file.
    pub extent_bytes: Vec<(Offset, u64)>,
    /// The state that assigns append times to the partition's batches. It is saved as of the last applied Raft entry,
    /// even if the partition's log already has later batches.
    pub clock: AppendClock,
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is below the log start or above the log end (Kafka: OFFSET_OUT_OF_RANGE).
    #[error("offset {requested} is not in {log_start}..={log_end}")]
    OutOfRange {
        requested: Offset,
        /// First offset of the log.
        log_start: Offset,
        /// Next offset to be assigned.
        log_end: Offset,
    },
    /// A file is missing, can't be read or fails its checksum. Damaged data is reported, never served.
    #[error("{file} at byte {position}: {why}")]
    Storage {
        file: String,
        /// Byte position of the damage in the file.
        position: u64,
        why: String,
    },
    /// The node is short of file descriptors or memory. The file may be intact, and a later read may succeed.
    #[error("can't read {file} now: {why}; try again")]
    Shortage { file: String, why: String },
}
