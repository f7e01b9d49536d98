//! The results of reading a partition's log.

use super::buffers::ReadBuffers;
use super::file_piece::MAX_RELEASED_BYTES;
use super::{FilePiece, Offset, StampedBatch, UNKNOWN_TIME};
use bytes::{Buf, Bytes};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use storage::fs::{DescriptorBudget, File};

/// Maximum number of pieces that one read returns, so that the log's lock is held only briefly.
const MAX_PIECES: usize = 2048;

/// A consecutive part of the bytes that a read returns. Together, the pieces of a read form whole batches, as their
/// producers sent them.
#[derive(Clone)]
pub enum Piece {
    /// Bytes that can't be read again, and for which the reader must therefore reserve response memory.
    Memory(Bytes),
    /// Checked bytes of a file. Their buffer counts against [`LogConfig::read_buffer_bytes`](super::LogConfig).
    File(FilePiece),
}

impl Piece {
    /// The `len` checked bytes at the start of `buffer`, which has the bytes of `file` from `position` on. The piece
    /// keeps the file open, unless the node is short of descriptors.
    pub(super) fn checked(
        file: &Arc<dyn File>,
        buffers: &Arc<ReadBuffers>,
        position: u64,
        len: usize,
        buffer: Bytes,
    ) -> Self {
        if DescriptorBudget::get().are_files_exhausted() {
            Self::Memory(Bytes::copy_from_slice(&buffer[..len]))
        } else {
            Self::File(FilePiece::new(file.clone(), buffers.clone(), position, len, buffer))
        }
    }

    /// The size of the piece in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::File(piece) => piece.size(),
        }
    }

    /// How many bytes of the memory budget the holder of this piece must reserve for it.
    pub fn memory(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::File(_) => 0,
        }
    }

    /// The piece's bytes. `None` if it has [given its buffer back](release_buffers).
    pub fn buffered(&self) -> Option<&[u8]> {
        match self {
            Self::Memory(bytes) => Some(bytes),
            Self::File(piece) => piece.buffered(),
        }
    }

    /// Removes the first `count` bytes.
    ///
    /// # Panics
    /// If [`Self::buffered`] has fewer bytes, or none.
    pub fn advance(&mut self, count: usize) {
        match self {
            Self::Memory(bytes) => bytes.advance(count),
            Self::File(piece) => piece.advance(count),
        }
    }

    /// Returns the piece's bytes. Blocks on the disk if it has given its buffer back.
    ///
    /// # Errors
    /// I/O errors. `InvalidData` if the file no longer has the bytes that were checked.
    pub fn load(&self) -> io::Result<Bytes> {
        match self {
            Self::Memory(bytes) => Ok(bytes.clone()),
            Self::File(piece) => piece.load(),
        }
    }

    /// Whether the piece is from a file, and the node's read buffers are used up.
    pub fn is_memory_scarce(&self) -> bool {
        matches!(self, Self::File(piece) if piece.buffers.is_above_limit())
    }
}

/// Gives buffers to the first of `pieces`: to at least one, and to at most `MAX_RELEASED_BYTES`.
///
/// # Errors
/// See [`Piece::load`].
pub async fn reload_front(mut pieces: VecDeque<Piece>) -> io::Result<VecDeque<Piece>> {
    let reload = |pieces: &mut VecDeque<Piece>, disk| {
        let mut bytes = 0;
        for piece in pieces {
            bytes += piece.size();
            match piece {
                _ if bytes > MAX_RELEASED_BYTES => break,
                Piece::File(piece) => piece.reload(disk)?,
                Piece::Memory(_) => {}
            }
            if piece.buffered().is_none() {
                break;
            }
        }
        io::Result::Ok(())
    };
    reload(&mut pieces, DiskAccess::Avoid)?;
    let buffers = match pieces.front() {
        Some(Piece::File(first)) if first.buffered().is_none() => first.buffers.clone(),
        _ => return Ok(pieces),
    };
    // Acquiring can't fail, because the semaphore is never closed.
    let _permit = buffers.cold_reloads.acquire().await;
    let reloading = storage::threads::blocking(move || reload(&mut pieces, DiskAccess::Wait).map(|()| pieces));
    reloading.await.map_err(io::Error::other)?
}

/// Returns the same bytes as `pieces`, but without the buffers that can be read from a file again.
pub fn release_buffers(pieces: impl IntoIterator<Item = Piece>) -> Vec<Piece> {
    let mut released = Vec::new();
    for piece in pieces {
        match piece {
            Piece::Memory(_) => released.push(piece),
            Piece::File(piece) => released.extend(piece.released().into_iter().map(Piece::File)),
        }
    }
    released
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
    /// Allows no batch.
    pub const NOTHING: Self = Self {
        max_bytes: 0,
        first_whole: false,
    };

    /// A limit of `max_bytes` that still allows one batch of any size.
    pub fn at_least_one(max_bytes: usize) -> Self {
        let first_whole = true;
        Self { max_bytes, first_whole }
    }
}

/// Whether a read may block on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskAccess {
    /// The read may block. Use this on a blocking thread.
    Wait,
    /// Like `Wait`, for a consumer's data that is not in memory. The read takes turns with other such reads, so that
    /// they leave room for the syncs of the write-ahead log.
    Queue,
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
    /// Whether the caller should now [prefetch](crate::Logs::prefetch) the following batches. True if the next batch is
    /// not cached, or if the reader has reached the batches of the last prefetch.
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

    /// Whether any of the bytes come from a file.
    pub fn is_from_files(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::File(_)))
    }

    /// Adds a piece. Joins adjacent parts of a buffer.
    pub(super) fn push(&mut self, piece: Piece) {
        self.bytes += piece.size();
        if let (Some(Piece::File(last)), Piece::File(next)) = (self.pieces.last_mut(), &piece)
            && last.try_extend(next)
        {
            return;
        }
        self.pieces.push(piece);
    }

    /// Gives back the buffers of the first `count` pieces.
    pub(super) fn release_first(&mut self, count: usize) {
        let later = self.pieces.split_off(count);
        let last_released = self.pieces.iter().rposition(|piece| piece.buffered().is_none());
        let buffered = self.pieces.split_off(last_released.map_or(0, |last| last + 1));
        self.pieces.extend(release_buffers(buffered).into_iter().chain(later));
    }

    /// Returns all pieces in one buffer, which counts against no limit. May block on the disk.
    ///
    /// # Errors
    /// See [`Piece::load`].
    pub fn load(&self) -> io::Result<Bytes> {
        if let [Piece::Memory(bytes)] = &self.pieces[..] {
            return Ok(bytes.clone());
        }
        let mut all = Vec::with_capacity(self.bytes);
        for piece in &self.pieces {
            all.extend_from_slice(&piece.load()?);
        }
        Ok(all.into())
    }
}
