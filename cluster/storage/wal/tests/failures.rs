//! Errors that end the log.

use super::*;
use crate::fs::MemoryFs;
use std::assert_matches;

#[test]
fn a_failed_sync_is_final() {
    let files = MemoryFs::new(4);
    let wal = Wal::open(files.for_process(), Path::new("/wal"), without_spares()).unwrap();
    let group = wal.group(RangeId(1));
    append(&group, vec![entry(1, 0, 10)]).unwrap();
    files.fail_sync(0);
    assert_matches!(append(&group, vec![entry(1, 1, 10)]), Err(WalError::Failed(_)));
    assert_matches!(append(&group, vec![entry(1, 2, 10)]), Err(WalError::Failed(_)));
    assert_matches!(save_vote(&wal.group(RangeId(2)), vote(1)), Err(WalError::Failed(_)));
    assert!(wal.fatal().borrow().is_some());
    let syncs = files.syncs();
    drop(wal);
    assert_eq!(files.syncs(), syncs, "a failed sync must not be retried");
    files.crash();
    let wal = Wal::open(Arc::new(files), Path::new("/wal"), small()).unwrap();
    assert_eq!(all(&wal.group(RangeId(1)))[0], entry(1, 0, 10));
}

/// Regression test: the next process read a batch whose sync had failed, and relied on it. After a power failure the
/// batch was gone, and the log counted as damaged.
#[test]
fn entries_recovered_after_a_failed_sync_are_durable() {
    let files = MemoryFs::new(4);
    let open = || Wal::open(files.for_process(), Path::new("/wal"), without_spares()).unwrap();
    let wal = open();
    append(&wal.group(RangeId(1)), vec![entry(1, 0, 10)]).unwrap();
    files.fail_sync(0);
    append(&wal.group(RangeId(1)), vec![entry(1, 1, 10)]).unwrap_err();
    drop(wal);
    files.kill();
    let wal = open();
    let group = wal.group(RangeId(1));
    append(&group, vec![entry(1, group.state().next(), 10)]).unwrap();
    let expected = all(&group);
    files.crash();
    drop((group, wal));
    assert_eq!(all(&open().group(RangeId(1))), expected);
}

#[test]
fn a_failed_write_is_final() {
    let files = MemoryFs::new(5);
    let wal = Wal::open(files.for_process(), Path::new("/wal"), without_spares()).unwrap();
    let group = wal.group(RangeId(1));
    append(&group, vec![entry(1, 0, 10)]).unwrap();
    files.fail_write(0);
    assert_matches!(append(&group, vec![entry(1, 1, 10)]), Err(WalError::Failed(_)));
    assert_matches!(append(&group, vec![entry(1, 2, 10)]), Err(WalError::Failed(_)));
}

#[test]
fn a_panic_of_the_writer_ends_the_log() {
    let wal = Wal::open(Arc::new(MemoryFs::new(5)), Path::new("/wal"), small()).unwrap();
    let group = wal.group(RangeId(1));
    group
        .append(vec![entry(1, 0, 10)], Box::new(|_| panic!("on purpose")))
        .unwrap();
    while wal.fatal().borrow().is_none() {
        std::thread::yield_now();
    }
    assert_matches!(append(&group, vec![entry(1, 1, 10)]), Err(WalError::Failed(_)));
}

#[test]
fn a_new_segment_waits_for_a_file_descriptor() {
    // The first call creates the file, and the second one syncs its directory.
    for call in 0..2 {
        let files = MemoryFs::new(1);
        let wal = Wal::open(files.for_process(), Path::new("/wal"), without_spares()).unwrap();
        let group = wal.group(RangeId(1));
        files.lack_descriptors(call, 2);
        let entries = Vec::from_iter((0..10).map(|n| entry(1, n, 20_000)));
        append(&group, entries.clone()).unwrap();
        assert!(!files.will_lack_descriptors());
        assert_eq!(all(&group), entries);
    }
}
