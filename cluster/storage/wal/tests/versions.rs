//! Logs of other format versions.

use super::*;
use crate::fs::MemoryFs;

#[test]
fn other_versions_are_refused() {
    let files = MemoryFs::new(8);
    let dir = Path::new("/wal");
    drop(Wal::open(files.for_process(), dir, small()).unwrap());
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
