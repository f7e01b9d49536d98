//! Stores the row count and checksum ([`ListSum`]) of the extent list of each WAL segment. While the segment is in the
//! WAL directory, its list may grow, and the `ListSum` is in the file `sums`. Once the segment has moved to the extents
//! directory, the `ListSum` is part of the segment's file name. docs/internals/formats.md shows the layout.

use super::ExtentError;
use super::list::ListSum;
use crate::fs::{self, FileSystem};
use crate::wal::format::crc;
use bytes::{Buf, BufMut};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const FILE: &str = "sums";
const MAGIC: &[u8; 8] = b"TSDB-SUM";
const ROW_LEN: usize = 16;

/// The size limit of the file `sums`, in bytes. A longer file counts as damaged.
const MAX_LEN: u64 = 64 << 20;

/// The row count and checksum of the extent list of each write-ahead log segment, by the segment's sequence number.
/// `None` means that the list is damaged, so the whole segment is kept.
pub(super) type Sums = BTreeMap<u64, Option<ListSum>>;

/// Decodes the stored row count and checksum of an extent list. Returns `None` for a count of zero, which marks the
/// list as damaged. Zero is free for that purpose, because nothing is stored for an empty list.
fn known(sum: ListSum) -> Option<ListSum> {
    (sum.rows > 0).then_some(sum)
}

/// Replaces the file `sums` in `dir`, durably.
pub(super) fn write(fs: &dyn FileSystem, dir: &Path, sums: &Sums) -> io::Result<()> {
    let mut bytes = MAGIC.to_vec();
    for (seq, sum) in sums {
        let ListSum { rows, checksums } = sum.unwrap_or_default();
        bytes.put_u64_le(*seq);
        bytes.put_u32_le(rows);
        bytes.put_u32_le(checksums);
    }
    bytes.put_u32_le(crc([&bytes[..]]));
    fs::replace(fs, &dir.join(FILE), &bytes)
}

/// Reads the file `sums` in `dir`.
///
/// # Errors
/// `Damaged` if the file is damaged or missing.
pub(super) fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Sums, ExtentError> {
    let path = dir.join(FILE);
    let bytes = fs::read(fs, &path, MAX_LEN).map_err(|e| ExtentError::of(&path, e))?;
    let rows = bytes
        .split_last_chunk()
        .filter(|(content, checksum)| crc([*content]).to_le_bytes() == **checksum)
        .and_then(|(content, _)| content.strip_prefix(MAGIC))
        .ok_or(ExtentError::Damaged(path))?;
    let decode = |row: &[u8; ROW_LEN]| {
        let mut row = row.as_slice();
        let seq = row.get_u64_le();
        let rows = row.get_u32_le();
        let checksums = row.get_u32_le();
        (seq, known(ListSum { rows, checksums }))
    };
    Ok(rows.as_chunks().0.iter().map(decode).collect())
}

/// The name of a segment's file in the extents directory. It encodes the sequence number, and the row count and
/// checksum of the segment's extent list.
pub(super) fn data_name(seq: u64, sum: Option<ListSum>) -> String {
    let ListSum { rows, checksums } = sum.unwrap_or_default();
    format!("{seq:012}-{rows}-{checksums:08x}.data")
}

/// The inverse of [`data_name`].
pub(super) fn parse_data_name(name: &str) -> Option<(u64, Option<ListSum>)> {
    let mut parts = name.strip_suffix(".data")?.split('-');
    let seq = parts.next()?.parse().ok()?;
    let rows = parts.next()?.parse().ok()?;
    let checksums = u32::from_str_radix(parts.next()?, 16).ok()?;
    let sum = known(ListSum { rows, checksums });
    (data_name(seq, sum) == name).then_some((seq, sum))
}
