//! Logs of other format versions.

use super::*;
use crate::fs::{self, MemoryFs};

/// Rewrites a log's only segment in the format of version 1: the same mark in every log, and no mask.
fn as_version_1(files: &MemoryFs, dir: &Path) {
    let segments = files.list(dir).unwrap();
    let name = segments.into_iter().map(|e| e.name).min().unwrap();
    let file = files.open(&dir.join(name)).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let header = format::SegmentHeader::decode(&bytes).unwrap().unwrap();
    let mut chain = header.chain;
    let mut at = 4096;
    while at < bytes.len() {
        match format::RecordHeader::decode(&bytes[at..], header.salt) {
            Some(mut head) => {
                head.chain = chain;
                bytes[at..at + 40].copy_from_slice(&head.encode(format::Salt::NONE));
                chain = head.crc;
                at = format::align((at + 40 + head.len as usize) as u64) as usize;
            }
            None => at = (at + 1).next_multiple_of(4096),
        }
    }
    bytes[8..12].copy_from_slice(&1u32.to_le_bytes());
    bytes[32..40].fill(0);
    let sum = format::crc([&bytes[..12], &bytes[16..32]]);
    bytes[12..16].copy_from_slice(&sum.to_le_bytes());
    file.write_all_at(&bytes, 0).unwrap();
    file.sync_data().unwrap();
}

#[test]
fn a_log_of_version_1_is_read_and_goes_on_with_a_salt() {
    let files = MemoryFs::new(3);
    let dir = Path::new("/wal");
    let open = || Wal::open(Arc::new(files.clone()), dir, small()).unwrap();
    let entries: Vec<_> = (0..30).map(|n| entry(1, n, 900)).collect();
    let wal = open();
    save_vote(&wal.group(RangeId(1)), vote(1)).unwrap();
    entries[..10]
        .iter()
        .for_each(|entry| append(&wal.group(RangeId(1)), vec![entry.clone()]).unwrap());
    drop(wal);
    as_version_1(&files, dir);
    for life in 1..3 {
        let wal = open();
        let group = wal.group(RangeId(1));
        assert_eq!(group.state().vote, Some(vote(1)));
        assert_eq!(all(&group), entries[..10 * life]);
        append(&group, entries[10 * life..10 * (life + 1)].to_vec()).unwrap();
        drop((group, wal));
        files.crash();
    }
    assert_eq!(all(&open().group(RangeId(1))), entries);
    let salted = |entry: fs::DirEntry| {
        let bytes = fs::read(&files, &dir.join(entry.name), u64::MAX).unwrap();
        let header = format::SegmentHeader::decode(&bytes).unwrap();
        header.map(|header| header.salt != format::Salt::NONE)
    };
    let segments = files.list(dir).unwrap().into_iter().filter(|entry| !entry.is_dir);
    let used: Vec<bool> = segments.filter_map(salted).collect();
    assert!(used.contains(&true), "{used:?}");
}

#[test]
fn other_versions_are_refused() {
    let files = MemoryFs::new(8);
    let dir = Path::new("/wal");
    drop(Wal::open(Arc::new(files.clone()), dir, small()).unwrap());
    let name = files.list(dir).unwrap().into_iter().map(|e| e.name).min().unwrap();
    let file = files.open(&dir.join(name)).unwrap();
    let mut page = vec![0; 4096];
    file.read_exact_at(&mut page, 0).unwrap();
    page[8] = 9;
    let sum = format::crc([&page[..12], &page[16..40]]);
    page[12..16].copy_from_slice(&sum.to_le_bytes());
    file.write_all_at(&page, 0).unwrap();
    let refused = Wal::open(Arc::new(files), dir, small());
    assert!(matches!(refused, Err(OpenError::Version { version: 9, .. })));
}
