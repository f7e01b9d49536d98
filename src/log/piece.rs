//! The results of reading a partition's log. They refer to the stored bytes, in memory or in files.

use super::{Offset, StampedBatch, UNKNOWN_TIME};
use bytes::Bytes;
use std::io;
use std::sync::Arc;
use storage::fs::File;

/// Maximum number of buffers and file ranges that one read returns, so that the log's lock is held only briefly.
const MAX_PIECES: usize = 2048;

/// A consecutive part of the bytes that a read returns. Together, the pieces of a read form whole batches, as their
/// producers sent them.
#[derive(Clone)]
pub enum Piece {
    /// Bytes in memory, for which the reader must reserve response memory.
    Memory(Bytes),
    /// A part of a file. The kernel can send it directly.
    File {
        /// The file stays readable while this handle is held, even after retention has deleted it.
        file: Arc<dyn File>,
        position: u64,
        len: usize,
    },
}

impl Piece {
    /// The size of the piece in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::File { len, .. } => *len,
        }
    }

    /// How many bytes of the memory budget the holder of this piece must reserve for it.
    pub fn memory(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::File { .. } => 0,
        }
    }

    /// Appends the piece's bytes to `out`. May block on the disk.
    ///
    /// # Errors
    /// I/O errors.
    pub fn load_into(&self, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Memory(bytes) => out.extend_from_slice(bytes),
            Self::File { file, position, len } => {
                let from = out.len();
                out.resize(from + len, 0);
                file.read_exact_at(&mut out[from..], *position)?;
            }
        }
        Ok(())
    }
}

/// How much a read may return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimit {
    /// Maximum total size of the returned batches, in bytes.
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds `max_bytes`.
    pub first_whole: bool,
}

impl ReadLimit {
    /// A limit of `max_bytes` that still allows one batch of any size.
    pub fn at_least_one(max_bytes: usize) -> Self {
        let first_whole = true;
        Self { max_bytes, first_whole }
    }
}

/// Whether a read may block on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskAccess {
    /// The read may block. Use this on a blocking thread, or right after
    /// [`PartitionLog::warm`](crate::PartitionLog::warm).
    Wait,
    /// The read must not block. Use this on an async worker.
    Avoid,
}

/// The record batches that a read of a partition's log returns.
#[derive(Clone, Default)]
pub struct Slice {
    /// Whole batches. Empty if the read began at the high watermark.
    pub pieces: Vec<Piece>,
    /// Total bytes of all pieces.
    pub bytes: usize,
    /// The offset at which the next read begins. It follows the last returned batch. If compaction has removed the
    /// offsets that come next, it skips them too.
    pub next: Offset,
    /// Whether the read has skipped a filler after its last batch of records. Not set for a read at another member.
    pub ends_in_gap: bool,
    /// Whether the caller should now load the following batches into the page cache (prefetch). True if the next batch
    /// is not cached, or if the reader has reached the batches of the last prefetch.
    pub is_next_cold: bool,
}

impl Slice {
    /// Adds a filler if the read, which began at `from`, found only offsets whose records were removed. A reader
    /// advances its offset only past batches that it receives. Without the filler, it would never get past a gap at the
    /// end of the log.
    pub fn cover_gap(&mut self, from: Offset, limit: ReadLimit) {
        if self.bytes == 0
            && let Some(filler) = StampedBatch::fillers(from..self.next, UNKNOWN_TIME).next()
        {
            self.next = from;
            if self.admits(filler.len(), limit) {
                self.next = filler.last_offset + 1;
                self.push(Piece::Memory(filler.head));
            }
        }
    }

    /// Whether a batch of `size` bytes may be added.
    pub(super) fn admits(&self, size: usize, limit: ReadLimit) -> bool {
        let fits = self.bytes.saturating_add(size) <= limit.max_bytes || limit.first_whole && self.bytes == 0;
        fits && self.pieces.len() < MAX_PIECES
    }

    /// Adds a piece. Joins adjacent parts of a file.
    pub(super) fn push(&mut self, piece: Piece) {
        self.bytes += piece.size();
        if let Piece::File { file, position, len } = &piece
            && let Some(Piece::File {
                file: before,
                position: start,
                len: so_far,
            }) = self.pieces.last_mut()
            && Arc::ptr_eq(before, file)
            && *start + *so_far as u64 == *position
        {
            *so_far += len;
            return;
        }
        self.pieces.push(piece);
    }

    /// Loads all pieces into one buffer. May block on the disk.
    ///
    /// # Errors
    /// See [`Piece::load_into`].
    pub fn load(&self) -> io::Result<Bytes> {
        if let [Piece::Memory(bytes)] = &self.pieces[..] {
            return Ok(bytes.clone());
        }
        let mut all = Vec::with_capacity(self.bytes);
        self.pieces.iter().try_for_each(|piece| piece.load_into(&mut all))?;
        Ok(all.into())
    }
}
