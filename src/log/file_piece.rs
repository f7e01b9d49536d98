//! Checked bytes of a file, which can give their buffer back.
//!
//! A reader must get the very bytes that were checked: the disk may return others at the next read. Normally the buffer
//! is therefore kept until it is sent. If its memory is needed, a checksum of the buffer takes its place, and the
//! second read must match that checksum. Unlike the checksum of a batch, it also covers the offset and the leader
//! epoch.

use super::DiskAccess;
use super::buffers::ReadBuffers;
use bytes::{Buf, Bytes};
use crc_fast::crc32_iscsi;
use std::io;
use std::sync::Arc;
use storage::fs::File;
use storage::planted::{self, Bug};

/// The most bytes of one released piece, and so the memory that reading it again takes.
pub(super) const MAX_RELEASED_BYTES: usize = 256 << 10;

/// Consecutive bytes of a file that a read has checked.
#[derive(Clone)]
pub struct FilePiece {
    /// The file stays readable while this handle is held, even after retention has deleted it.
    file: Arc<dyn File>,
    pub(super) buffers: Arc<ReadBuffers>,
    position: u64,
    len: usize,
    content: Content,
}

#[derive(Clone)]
enum Content {
    /// Begins with the piece's bytes. Any further bytes are those that follow in the file.
    Buffered(Bytes),
    Released {
        crc: u32,
    },
}

impl FilePiece {
    /// `buffer` has the bytes of `file` from `position` on, of which the first `len` were checked.
    pub(super) fn new(
        file: Arc<dyn File>,
        buffers: Arc<ReadBuffers>,
        position: u64,
        len: usize,
        buffer: Bytes,
    ) -> Self {
        debug_assert!(len <= buffer.len());
        let content = Content::Buffered(buffer);
        Self {
            file,
            buffers,
            position,
            len,
            content,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.len
    }

    pub(super) fn buffered(&self) -> Option<&[u8]> {
        match &self.content {
            Content::Buffered(buffer) => Some(&buffer[..self.len]),
            Content::Released { .. } => None,
        }
    }

    /// Adds `next` to this piece if it follows in the same buffer. Returns whether it did.
    pub(super) fn try_extend(&mut self, next: &Self) -> bool {
        let (Content::Buffered(buffer), Some(added)) = (&self.content, next.buffered()) else {
            return false;
        };
        let follows = buffer[self.len..].as_ptr() == added.as_ptr() && self.len + next.len <= buffer.len();
        if follows {
            self.len += next.len;
        }
        follows
    }

    /// Removes the first `count` bytes of a piece that has its buffer.
    pub(super) fn advance(&mut self, count: usize) {
        let Content::Buffered(buffer) = &mut self.content else {
            panic!("a released piece has no bytes to skip");
        };
        buffer.advance(count);
        self.position += count as u64;
        self.len -= count;
    }

    /// The same bytes as pieces without a buffer.
    pub(super) fn released(self) -> Vec<Self> {
        let Some(bytes) = self.buffered() else {
            return vec![self];
        };
        let positions = (self.position..).step_by(MAX_RELEASED_BYTES);
        let release = |(part, position): (&[u8], u64)| Self {
            file: self.file.clone(),
            buffers: self.buffers.clone(),
            position,
            len: part.len(),
            content: Content::Released { crc: crc32_iscsi(part) },
        };
        bytes.chunks(MAX_RELEASED_BYTES).zip(positions).map(release).collect()
    }

    /// Returns the bytes. If the piece was released, reads and checks them again, which blocks on the disk.
    pub(super) fn load(&self) -> io::Result<Bytes> {
        let mut piece = self.clone();
        piece.reload(DiskAccess::Wait)?;
        Ok(match piece.content {
            Content::Buffered(buffer) => buffer.slice(..self.len),
            Content::Released { .. } => unreachable!("a read that may wait has a result"),
        })
    }

    /// Gives a released piece a buffer again, unless that needs the disk and `disk` forbids blocking.
    pub(super) fn reload(&mut self, disk: DiskAccess) -> io::Result<()> {
        let Content::Released { crc } = self.content else {
            return Ok(());
        };
        let mut bytes = vec![0; self.len];
        if disk != DiskAccess::Avoid {
            self.file.read_exact_at(&mut bytes, self.position)?;
        } else if !self.file.read_cached_at(&mut bytes, self.position)? {
            return Ok(());
        }
        if crc32_iscsi(&bytes) != crc && !planted::has(Bug::TrustsDisk) {
            let Self { len, position, .. } = self;
            let why = format!("{len} stored bytes at position {position} have changed since they were checked");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        self.content = Content::Buffered(self.buffers.count(bytes));
        Ok(())
    }
}
