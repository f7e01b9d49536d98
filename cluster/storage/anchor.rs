//! An anchor is a small file that says how far the write-ahead log or the metadata store had been written.
//!
//! Neither the log nor the store can tell by itself that its end is missing: a shorter log and an older database are
//! both valid. So the writer advances the anchor after each sync, before it acknowledges anything. If recovery finds
//! less data than the anchor says, writes were lost.
//!
//! ```text
//!   0 magic "TSDB-ANC" | 8 owner u64 | 16 sequence u64 | 24 offset u32 | 28 checksum u32 (over 0..28)
//! ```
//!
//! Little-endian. The file is overwritten in place, which needs no free space. It lies within one sector, so an
//! interrupted write leaves the old or the new content.

use crate::fs::{self, File, FileSystem};
use bytes::{Buf, BufMut};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"TSDB-ANC";
const LEN: usize = 32;

/// The content of an anchor file: the id of a write-ahead log or metadata store, and how far it had been written.
/// Recovery compares this with the data that it finds, to detect lost writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AnchorPoint {
    /// A random id that is also stored in the write-ahead log or metadata store that this anchor guards. A mismatch
    /// reveals files of another member.
    pub owner: u64,
    /// For a write-ahead log, the sequence number of its newest segment. For a metadata store, the number of writes to
    /// it. 0 before the first write.
    pub sequence: u64,
    /// The byte position at which the write-ahead log ends within its newest segment. Always 0 for the metadata store.
    pub offset: u32,
}

impl AnchorPoint {
    /// The initial anchor of a new write-ahead log or metadata store: a fresh random `owner` id, and nothing written
    /// yet.
    pub fn first() -> Self {
        Self {
            owner: rand::random(),
            sequence: 0,
            offset: 0,
        }
    }

    fn encode(self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        let mut out = &mut bytes[..];
        out.put_slice(MAGIC);
        out.put_u64_le(self.owner);
        out.put_u64_le(self.sequence);
        out.put_u32_le(self.offset);
        let checksum = crc_fast::crc32_iscsi(&bytes[..LEN - 4]);
        bytes[LEN - 4..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = bytes.strip_prefix(MAGIC)?;
        let point = Self {
            owner: fields.try_get_u64_le().ok()?,
            sequence: fields.try_get_u64_le().ok()?,
            offset: fields.try_get_u32_le().ok()?,
        };
        (point.encode() == bytes).then_some(point)
    }
}

#[derive(Debug)]
pub(crate) struct Anchor {
    file: Arc<dyn File>,
    point: AnchorPoint,
    /// The last value of `AnchorPoint::sequence` that this process has synced to the anchor file. The file is synced
    /// again only when that value changes.
    synced: Option<u64>,
}

impl Anchor {
    /// The path of the anchor file, which records how far the file or directory `anchored` was written. The anchor file
    /// lies next to `anchored`, not inside it. So if `anchored` is a directory that is not mounted, the anchor file
    /// still shows that data is missing.
    pub fn path(anchored: &Path) -> PathBuf {
        anchored.with_extension("anchor")
    }

    /// Durably creates or replaces the anchor file, which records how far the file or directory `anchored` was written.
    pub fn create(files: &dyn FileSystem, anchored: &Path, point: AnchorPoint) -> io::Result<Self> {
        let path = Self::path(anchored);
        fs::replace(files, &path, &point.encode())?;
        Ok(Self::new(files.open(&path)?, point))
    }

    /// Opens the anchor that belongs to the file or directory `anchored`. Returns `None` if the anchor is missing.
    ///
    /// # Errors
    /// `InvalidData` if the anchor is damaged.
    pub fn open(files: &dyn FileSystem, anchored: &Path) -> io::Result<Option<Self>> {
        let path = Self::path(anchored);
        let bytes = match fs::read(files, &path, LEN as u64) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", path.display()));
        let point = AnchorPoint::decode(&bytes).ok_or_else(damaged)?;
        Ok(Some(Self::new(files.open(&path)?, point)))
    }

    fn new(file: Arc<dyn File>, point: AnchorPoint) -> Self {
        Self {
            file,
            point,
            synced: None,
        }
    }

    /// Repairs the anchor's file: writes it again if it is missing, damaged or outdated.
    pub fn restore(&mut self, files: &dyn FileSystem, anchored: &Path) -> io::Result<()> {
        // This check misses one case: another program has replaced the anchor file by an identical copy. A later call
        // repairs that. This process keeps writing to the original file through its open handle, so the copy soon
        // differs from the expected content.
        let stored = match Self::open(files, anchored) {
            Err(error) if fs::is_shortage(&error) => return Err(error),
            stored => stored,
        };
        if !matches!(stored, Ok(Some(stored)) if stored.point == self.point) {
            tracing::warn!(file = %Self::path(anchored).display(), "the file is damaged: rewriting it");
            *self = Self::create(files, anchored, self.point)?;
        }
        Ok(())
    }

    pub fn point(&self) -> AnchorPoint {
        self.point
    }

    /// Records in the anchor file how far the write-ahead log or metadata store is durable. `sequence` is the log's
    /// segment number or the store's write count, and `offset` is the byte position in that segment.
    ///
    /// A new sequence is durable when this returns. A new offset is not synced: it survives the end of the process, but
    /// a power cut may leave an earlier offset.
    ///
    /// # Errors
    /// If the disk is full, the call may be repeated. Any other error is fatal.
    pub fn advance(&mut self, sequence: u64, offset: u32) -> io::Result<()> {
        assert!(
            (sequence, offset) >= (self.point.sequence, self.point.offset),
            "an anchor at {:?} goes back to {sequence}, {offset}",
            self.point
        );
        self.point.sequence = sequence;
        self.point.offset = offset;
        self.file.write_all_at(&self.point.encode(), 0)?;
        if self.synced != Some(sequence) {
            // The error's kind is replaced, so that a failed sync never looks like a full disk. Callers retry after a
            // full disk, but a failed sync is fatal.
            self.file.sync_data().map_err(io::Error::other)?;
            self.synced = Some(sequence);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::MemoryFs;

    #[test]
    fn every_flipped_bit_is_noticed() {
        let files = MemoryFs::new(1);
        let log = Path::new("/wal");
        let mut anchor = Anchor::create(&files, log, AnchorPoint::first()).unwrap();
        anchor.advance(3, 4096).unwrap();
        for bit in 0..LEN as u64 * 8 {
            files.flip_bit(&Anchor::path(log), bit).unwrap();
            let refused = Anchor::open(&files, log).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::InvalidData, "bit {bit}");
            files.flip_bit(&Anchor::path(log), bit).unwrap();
        }
        assert_eq!(Anchor::open(&files, log).unwrap().unwrap().point(), anchor.point());
    }
}
