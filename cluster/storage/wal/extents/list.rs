//! The file that lists a WAL segment's extents. docs/internals/formats.md shows its layout.
//!
//! Once Raft has released a segment, all of its bytes that are not in a listed extent are freed. A missing row would
//! thus lose data. So a list is trusted only if it matches a row count and checksum ([`ListSum`]) that are stored
//! elsewhere.

use super::ExtentError;
use crate::fs::{self, File, FileSystem};
use crate::ids::{PartitionId, TopicId};
use crate::wal::format::crc;
use bytes::{Buf, BufMut};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The size of a row in an extent list file, in bytes. It divides the size of a disk sector, so no row spans two
/// sectors, and an interrupted write leaves each row either old or new.
const ROW_LEN: usize = 32;

/// The first row of an extent list file: the magic bytes, padded with zeros.
const HEADER: &[u8; ROW_LEN] = b"TSDB-EXT\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// The size limit of an extent list file, in bytes. A longer file counts as damaged.
const MAX_LEN: u64 = 64 << 20;

/// One row of a segment's extent list: where the extent is, and which partition's batch it holds.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub partition: PartitionId,
    /// The offset of the batch's last record.
    pub last_offset: i64,
    /// Position of the extent's first byte in its segment.
    pub position: u32,
    /// The length of the extent, in bytes.
    pub len: u32,
}

/// The number of rows in a segment's extent list, and the sum of their checksums. Stored outside the list, to detect
/// missing rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ListSum {
    pub rows: u32,
    pub checksums: u32,
}

impl ListSum {
    /// Counts the next row of the extent list of WAL segment `seq`, and adds the row's checksum to the total. `fields`
    /// is the row's encoded content. Returns the row's checksum, which also covers `seq` and the row's number.
    fn add(&mut self, seq: u64, fields: &[u8]) -> u32 {
        let checksum = crc([&seq.to_le_bytes()[..], &self.rows.to_le_bytes(), fields]);
        self.rows += 1;
        self.checksums = self.checksums.wrapping_add(checksum);
        checksum
    }
}

/// Appends `claims` as rows to the file that lists the extents of a write-ahead log segment, creating the file if it is
/// missing. `sum` says how many rows the file already has, and is updated. The caller syncs the returned file.
///
/// A WAL replay after a restart can append the same rows again. Such duplicates are harmless.
pub(super) fn append(
    fs: &dyn FileSystem,
    path: &Path,
    seq: u64,
    sum: &mut ListSum,
    claims: &[Claim],
) -> io::Result<Arc<dyn File>> {
    let file = match fs.create(path) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => fs.open(path)?,
        created => created?,
    };
    let (at, mut rows) = match sum.rows {
        0 => (0, HEADER.to_vec()),
        rows => ((1 + u64::from(rows)) * ROW_LEN as u64, Vec::new()),
    };
    for claim in claims {
        let begin = rows.len();
        rows.put_u64_le(claim.partition.topic.0);
        rows.put_u32_le(claim.partition.index);
        rows.put_i64_le(claim.last_offset);
        rows.put_u32_le(claim.position);
        rows.put_u32_le(claim.len);
        rows.put_u32_le(sum.add(seq, &rows[begin..]));
    }
    file.write_all_at(&rows, at)?;
    // Starting the write-back now lets the later syncs of several lists share one commit of the file system's journal.
    file.write_back(at, rows.len() as u64);
    Ok(file)
}

/// Reads the extent list of a write-ahead log segment, up to its first invalid row. A missing file counts as an empty
/// list.
///
/// # Errors
/// `Damaged` if the list's first rows do not match the row count and checksum in `expected`. Additional rows after them
/// are not an error.
pub(super) fn read(fs: &dyn FileSystem, path: &Path, seq: u64, expected: ListSum) -> Result<Vec<Claim>, ExtentError> {
    let bytes = match fs::read(fs, path, MAX_LEN) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
        bytes => bytes.map_err(|e| ExtentError::of(path, e))?,
    };
    let mut claims = Vec::new();
    let mut sum = ListSum::default();
    let mut matches = sum == expected;
    for row in bytes.as_chunks::<ROW_LEN>().0.iter().skip(1) {
        let mut row = row.as_slice();
        if sum.add(seq, &row[..ROW_LEN - 4]).to_le_bytes() != row[ROW_LEN - 4..] {
            break;
        }
        matches |= sum == expected;
        claims.push(Claim {
            partition: PartitionId {
                topic: TopicId(row.get_u64_le()),
                index: row.get_u32_le(),
            },
            last_offset: row.get_i64_le(),
            position: row.get_u32_le(),
            len: row.get_u32_le(),
        });
    }
    if !matches {
        return Err(ExtentError::Damaged(path.into()));
    }
    Ok(claims)
}
