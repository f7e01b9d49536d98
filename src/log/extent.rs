//! References to extents. For a batch whose records stay in the write-ahead log (WAL), the partition's segment file
//! stores only this reference. The leading numbers are byte positions:
//!
//! ```text
//!   0 the batch's header, with magic 0x82 instead of 2 | 61 WAL segment u64 | 69 position u32 | 73
//! ```
//!
//! A reference needs no checksum of its own: if it points to the wrong bytes, the batch's checksum fails.

use super::partition::PartitionLog;
use super::scan::{ScanError, compare_crc};
use super::{DiskAccess, Piece, ReadError};
use bytes::{Buf, Bytes};
use crc_fast::{CrcAlgorithm, Digest};
use record::HEADER_LEN;
use std::io;
use std::sync::Arc;
use storage::fs::File;
use storage::wal::Extent;

pub(super) const REFERENCE_LEN: usize = HEADER_LEN + 12;

/// A batch's checksum covers everything from this byte on.
const CHECKED_FROM: usize = 21;

const MAGIC_AT: usize = 16;
const MAGIC: u8 = 0x82;

/// What a segment file stores for a batch whose records are in an extent: the batch's header, and the extent's
/// location.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reference {
    pub head: [u8; HEADER_LEN],
    pub extent: Extent,
}

impl Reference {
    pub fn encode(head: &[u8], extent: Extent) -> Bytes {
        let mut bytes = [head, &extent.segment.to_be_bytes(), &extent.position.to_be_bytes()].concat();
        bytes[MAGIC_AT] = MAGIC;
        bytes.into()
    }

    /// Decodes a reference: a batch header, followed by the location of the extent that holds the batch's records.
    /// `None` if `bytes` begin with anything else, such as an ordinary batch.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, mut rest) = bytes.split_first_chunk().filter(|(head, _)| head[MAGIC_AT] == MAGIC)?;
        let mut head: [u8; HEADER_LEN] = *head;
        head[MAGIC_AT] = 2;
        let extent = Extent {
            segment: rest.try_get_u64().ok()?,
            position: rest.try_get_u32().ok()?,
            len: (&head[8..]).get_u32().checked_sub(HEADER_LEN as u32 - 12)?,
        };
        Some(Self { head, extent })
    }
}

impl PartitionLog {
    /// Opens the file that contains an extent. `None` if the file is not open yet and `disk` forbids blocking.
    pub(super) fn open_extent(&self, extent: Extent, disk: DiskAccess) -> Result<Option<Arc<dyn File>>, ReadError> {
        let file = match &self.shared.config.extents {
            Some(extents) if disk != DiskAccess::Avoid => extents.open(extent.segment).map(Some),
            Some(extents) => Ok(extents.opened(extent.segment)),
            None => Err(io::ErrorKind::NotFound.into()),
        };
        file.map_err(|error| self.damaged_extent(extent, &error))
    }

    /// Reads an extent, and verifies its checksum. Returns the batch's header and its records. `None` if the read needs
    /// the disk and `disk` forbids blocking.
    pub(super) fn read_extent(&self, reference: &Reference, disk: DiskAccess) -> Result<Option<[Piece; 2]>, ReadError> {
        let Some(file) = self.open_extent(reference.extent, disk)? else {
            return Ok(None);
        };
        let position = u64::from(reference.extent.position);
        let len = reference.extent.len as usize;
        // Test a single page first. Even a read that does not wait queues its missing pages at the disk.
        if disk == DiskAccess::Avoid && !file.is_cached(position, len as u64) {
            return Ok(None);
        }
        let verify = || {
            // No checksum has covered the length yet.
            if position + len as u64 > file.len()? {
                let why = format!("an extent of {len} bytes does not fit into its file");
                return Err(io::Error::other(why));
            }
            let mut bytes = vec![0; len];
            match disk {
                DiskAccess::Wait | DiskAccess::Queue => file.read_exact_at(&mut bytes, position)?,
                DiskAccess::Avoid if file.read_cached_at(&mut bytes, position)? => {}
                DiskAccess::Avoid => return Ok(None),
            }
            let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
            digest.update(&reference.head[CHECKED_FROM..]);
            digest.update(&bytes);
            compare_crc(&reference.head, digest.finalize() as u32).map_err(io::Error::other)?;
            let buffers = &self.shared.buffers;
            let records = Piece::checked(&file, buffers, position, len, buffers.count(bytes));
            Ok(Some([Piece::Memory(Bytes::copy_from_slice(&reference.head)), records]))
        };
        verify().map_err(|error| self.damaged_extent(reference.extent, &error))
    }

    fn damaged_extent(&self, extent: Extent, error: &io::Error) -> ReadError {
        let extents = self.shared.config.extents.as_ref();
        let path = extents.map(|all| all.data_path(extent.segment)).unwrap_or_default();
        let file = path.file_name().unwrap_or_default().display().to_string();
        ScanError::io(extent.position.into(), error).in_file(file)
    }

    /// The offset below which the partition needs no extents: those batches are deleted, or a rewrite such as
    /// compaction has copied them into segment files.
    pub(super) fn first_needed_extent(&self) -> super::Offset {
        let state = self.state.lock();
        let mut needed = state.stored_start();
        for segment in &state.segments {
            // Stop at the first segment that compaction has not rewritten. Also stop at a gap between segments. A gap
            // means that a segment file is missing, and the batches of that file may still need their extents.
            match segment.rewrite.filter(|_| segment.base <= needed) {
                Some(rewrite) => needed = needed.max(rewrite.end),
                None => break,
            }
        }
        needed
    }
}
