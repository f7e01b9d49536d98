//! The list of a segment's extents. docs/formats.md has the drawing.

use crate::fs::{self, File, FileSystem};
use crate::ids::{PartitionId, TopicId};
use crate::wal::format::crc;
use bytes::{Buf, BufMut};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Divides a disk sector, so an interrupted write leaves each row complete or zero.
const ROW: usize = 32;

/// The first row: magic and version.
const HEADER: &[u8; ROW] = b"TSDB-EXT\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// A longer file is damaged.
const MAX_LEN: u64 = 64 << 20;

/// An extent, and the batch that it holds.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub partition: PartitionId,
    pub last_offset: i64,
    pub position: u32,
    pub len: u32,
}

/// Adds claims to a list, which is created if it is missing. The caller syncs the returned file. A replay adds its claims
/// a second time, which does no harm.
pub(super) fn append(fs: &dyn FileSystem, path: &Path, claims: &[Claim]) -> io::Result<Arc<dyn File>> {
    let file = match fs.create(path) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => fs.open(path)?,
        created => created?,
    };
    let end = file.len()? / ROW as u64 * ROW as u64;
    let mut rows = if end == 0 { HEADER.to_vec() } else { Vec::new() };
    for claim in claims {
        let begin = rows.len();
        rows.put_u64_le(claim.partition.topic.0);
        rows.put_u32_le(claim.partition.index);
        rows.put_i64_le(claim.last_offset);
        rows.put_u32_le(claim.position);
        rows.put_u32_le(claim.len);
        rows.put_u32_le(crc([&rows[begin..]]));
    }
    file.write_all_at(&rows, end)?;
    // The syncs of several lists then share one commit of the file system's journal.
    file.write_back(end, rows.len() as u64);
    Ok(file)
}

/// Reads a list. `InvalidData` if it is damaged.
pub(super) fn read(fs: &dyn FileSystem, path: &Path) -> io::Result<Vec<Claim>> {
    let bytes = fs::read(fs, path, MAX_LEN)?;
    let rows = bytes.chunks_exact(ROW).filter(|row| row != HEADER && *row != [0; ROW]);
    let claims: Option<Vec<Claim>> = rows.map(decode).collect();
    let claims = claims.filter(|claims| !claims.is_empty());
    claims.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the list of its extents is damaged"))
}

fn decode(mut row: &[u8]) -> Option<Claim> {
    let checksum = crc([&row[..ROW - 4]]);
    let claim = Claim {
        partition: PartitionId {
            topic: TopicId(row.get_u64_le()),
            index: row.get_u32_le(),
        },
        last_offset: row.get_i64_le(),
        position: row.get_u32_le(),
        len: row.get_u32_le(),
    };
    (row.get_u32_le() == checksum).then_some(claim)
}
