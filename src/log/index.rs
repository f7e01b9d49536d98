//! Reads and searches index files.

use super::files::FileCache;
use super::format::{ENTRY_LEN, FILE_HEADER, FileId, IndexEntry};
use super::transfer::malformed;
use std::io;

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
    while low < high {
        let middle = low + (high - low) / 2;
        let found = entry(files, id, middle)?;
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
    files
        .open(id)?
        .read_exact_at(&mut bytes, FILE_HEADER + n * ENTRY_LEN as u64)?;
    let damaged = || malformed(format!("{}: wrong checksum of entry {n}", files.path(id).display()));
    IndexEntry::decode(&bytes).ok_or_else(damaged)
}
