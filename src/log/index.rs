//! Reads and searches index files.

use super::files::FileCache;
use super::format::{ENTRY_LEN, FILE_HEADER, FileId, IndexEntry};
use super::transfer::malformed;
use std::io;

/// About two pages.
const BLOCK_ENTRIES: u64 = 200;

/// Binary search in an index file with `count` entries. Returns the last entry for which `before` is true, and the
/// first entry for which it is false. `before` must be true for a prefix of the entries, and false for the rest.
pub(super) fn search(
    files: &FileCache,
    id: FileId,
    count: u64,
    before: impl Fn(&IndexEntry) -> bool,
) -> io::Result<(Option<IndexEntry>, Option<IndexEntry>)> {
    let mut low = 0;
    let mut high = count;
    let mut below = None;
    let mut above = None;
    // The last steps of the search share one read.
    let mut block: Option<(u64, Vec<u8>)> = None;
    while low < high {
        if block.is_none() && high - low <= BLOCK_ENTRIES {
            let mut bytes = vec![0; (high - low) as usize * ENTRY_LEN];
            // The part of a truncated index that is left can still be searched.
            let is_whole = files.open(id)?.read_exact_at(&mut bytes, position(low)).is_ok();
            block = is_whole.then_some((low, bytes));
        }
        let middle = low + (high - low) / 2;
        let found = match &block {
            Some((first, bytes)) => decode(files, id, middle, &bytes.as_chunks().0[(middle - first) as usize])?,
            None => entry(files, id, middle)?,
        };
        if before(&found) {
            low = middle + 1;
            below = Some(found);
        } else {
            high = middle;
            above = Some(found);
        }
    }
    Ok((below, above))
}

pub(super) fn entry(files: &FileCache, id: FileId, n: u64) -> io::Result<IndexEntry> {
    let mut bytes = [0; ENTRY_LEN];
    files.open(id)?.read_exact_at(&mut bytes, position(n))?;
    decode(files, id, n, &bytes)
}

fn position(n: u64) -> u64 {
    FILE_HEADER + n * ENTRY_LEN as u64
}

fn decode(files: &FileCache, id: FileId, n: u64, bytes: &[u8; ENTRY_LEN]) -> io::Result<IndexEntry> {
    let damaged = || malformed(format!("{}: wrong checksum of entry {n}", files.path(id).display()));
    IndexEntry::decode(bytes).ok_or_else(damaged)
}
