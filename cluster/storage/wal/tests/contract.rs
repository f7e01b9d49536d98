//! The contract of the log, on each file system.

use super::*;
use crate::fs::{Disk, MemoryFs};
use std::assert_matches;
use std::path::PathBuf;

fn suite(files: Arc<dyn FileSystem>, dir: PathBuf) {
    let open = || Wal::open(files.clone(), &dir, small()).unwrap();
    let wal = open();
    let one = wal.group(RangeId(1));
    let two = wal.group(RangeId(2));
    assert_eq!(one.state(), GroupLogState::default());
    save_vote(&one, vote(3)).unwrap();
    append(&one, (0..10).map(|n| entry(1, n, 100)).collect()).unwrap();
    append(&two, vec![entry(1, 0, 5)]).unwrap();
    append(&one, (10..20).map(|n| entry(2, n, 3000)).collect()).unwrap();
    assert!(wal.times().syncs.count() >= 4, "each call waits for a sync");
    let expected: Vec<_> = (0..20)
        .map(|n| entry(if n < 10 { 1 } else { 2 }, n, if n < 10 { 100 } else { 3000 }))
        .collect();
    assert_eq!(all(&one), expected);
    assert_eq!(one.term_ends(0, 15), [id(1, 9), id(2, 15)]);
    assert_eq!(one.term_ends(10, 99), [id(2, 19)]);
    assert_eq!((one.term(9), one.term(10), one.term(20)), (Some(1), Some(2), None));

    // The limit on bytes applies to reads from disk just as to reads from memory.
    one.applied(20);
    assert!(!one.is_cached(19));
    assert_eq!(all(&one), expected);
    assert_eq!(one.read(10, 20, 1).unwrap(), expected[10..11]);
    assert_eq!(one.read(5, 8, usize::MAX).unwrap(), expected[5..8]);
    assert_eq!(one.read(20, 30, usize::MAX).unwrap(), []);

    assert_matches!(append(&one, vec![entry(2, 21, 1)]), Err(WalError::Invalid(_)));
    truncate(&one, 15);
    append(&one, vec![entry(4, 15, 9)]).unwrap();
    one.purge(id(1, 3));
    save_vote(&two, vote(8)).unwrap();
    one.save_committed(Some(id(1, 7)));
    let expected: Vec<_> = expected[4..15].iter().cloned().chain([entry(4, 15, 9)]).collect();
    assert_eq!(all(&one), expected);
    wal.close();
    assert_matches!(append(&one, vec![entry(4, 16, 1)]), Err(WalError::Closed));
    drop(wal);

    let wal = open();
    let one = wal.group(RangeId(1));
    let two = wal.group(RangeId(2));
    assert_eq!(all(&one), expected);
    assert_eq!(
        one.state(),
        GroupLogState {
            vote: Some(vote(3)),
            purged: Some(id(1, 3)),
            last: Some(id(4, 15)),
            committed: Some(id(1, 7)),
            first: 4,
        }
    );
    assert_eq!((two.state().vote, all(&two)), (Some(vote(8)), vec![entry(1, 0, 5)]));
    assert_eq!(wal.groups(), [RangeId(1), RangeId(2)]);

    // Purges the whole log and beyond its end, as the installation of a snapshot does.
    one.purge(id(9, 100));
    assert_eq!(all(&one), []);
    append(&one, vec![entry(9, 101, 50)]).unwrap();
    let (reported, done) = mpsc::channel();
    two.remove(Box::new(move |r| reported.send(r).unwrap()));
    done.recv().unwrap().unwrap();
    drop(wal);
    let wal = open();
    assert_eq!(wal.groups(), [RangeId(1)]);
    assert_eq!(all(&wal.group(RangeId(1))), [entry(9, 101, 50)]);
    assert_eq!(wal.group(RangeId(1)).state().purged, Some(id(9, 100)));

    // Writes a record that is longer than a segment, and then enough data to reuse many segments repeatedly.
    let one = wal.group(RangeId(1));
    append(&one, vec![entry(9, 102, 300 << 10)]).unwrap();
    for n in 103..400 {
        append(&one, vec![entry(9, n, 2000)]).unwrap();
        if n % 20 == 0 {
            one.applied(n);
            one.purge(id(9, n - 5));
        }
    }
    assert_eq!(all(&one), (376..400).map(|n| entry(9, n, 2000)).collect::<Vec<_>>());
    let disk: u64 = files.list(&dir).unwrap().iter().map(|e| e.len).sum();
    assert!(disk < 12 * (64 << 10), "{disk} bytes for a log of 24 entries");
    drop(wal);
    let wal = open();
    assert_eq!(all(&wal.group(RangeId(1))).len(), 24);
}

#[test]
fn the_log_on_a_disk_keeps_the_contract() {
    let dir = tempfile::tempdir().unwrap();
    suite(Arc::new(Disk), dir.path().join("wal"));
}

#[test]
fn the_log_in_memory_keeps_the_contract() {
    suite(Arc::new(MemoryFs::new(1)), PathBuf::from("/wal"));
}

#[test]
fn the_log_keeps_the_contract_with_short_writes() {
    let files = MemoryFs::new(2);
    files.short_writes(true);
    suite(Arc::new(files), PathBuf::from("/wal"));
}

#[test]
fn a_log_may_begin_at_any_index() {
    let files = Arc::new(MemoryFs::new(1));
    let wal = Wal::open(files.clone(), Path::new("/wal"), small()).unwrap();
    // Writes more than a segment, so that the state record in the next segment says where the log began.
    let entries: Vec<_> = (100..130).map(|n| entry(1, n, 5000)).collect();
    append(&wal.group(RangeId(1)), entries.clone()).unwrap();
    drop(wal);
    files.crash();
    let wal = Wal::open(files, Path::new("/wal"), small()).unwrap();
    assert_eq!(wal.group(RangeId(1)).state().first, 100);
    assert_eq!(all(&wal.group(RangeId(1))), entries);
}

/// Regression test: once the log was too long, ranges kept nothing for members that lag, not even new entries.
#[test]
fn entries_are_kept_if_they_are_in_the_last_part_of_the_log() {
    let wal = Wal::open(Arc::new(MemoryFs::new(1)), Path::new("/wal"), small()).unwrap();
    let idle = wal.group(RangeId(1));
    let busy = wal.group(RangeId(2));
    append(&idle, (0..3).map(|n| entry(1, n, 100)).collect()).unwrap();
    assert_eq!(idle.first_index_to_keep(u64::MAX, 1), 0);
    // Fills three segments or more.
    append(&busy, (0..30).map(|n| entry(1, n, 5000)).collect()).unwrap();
    assert_eq!(idle.first_index_to_keep(u64::MAX, 1), 3);
    assert_eq!(idle.first_index_to_keep(u64::MAX, u64::MAX), 0);
    assert!((1..30).contains(&busy.first_index_to_keep(u64::MAX, 1)));
    assert_eq!(busy.first_index_to_keep(0, u64::MAX), 30);
}

/// Regression test: a read of a few small entries kept whole segments in memory.
#[test]
fn entries_read_from_disk_keep_no_bytes_of_other_groups() {
    let wal = Wal::open(Arc::new(MemoryFs::new(1)), Path::new("/wal"), small()).unwrap();
    let sparse = wal.group(RangeId(1));
    let dense = wal.group(RangeId(2));
    for n in 0..4 {
        append(&sparse, vec![entry(1, n, 100)]).unwrap();
        append(&dense, vec![entry(1, n, 5000)]).unwrap();
    }
    let log = wal.shared.groups.read()[&RangeId(1)].clone();
    let stored = |record| read::StoredEntry::new(record, &wal.shared.segments).unwrap();
    let entries: Vec<_> = log.lock().records_from(0).map(stored).collect();
    let bodies = read::read_bodies(&wal.shared.segments, RangeId(1), &entries).unwrap();
    assert_eq!(bodies.len(), 4);
    assert!(bodies.iter().all(Bytes::is_unique));
}

#[test]
fn writes_of_several_threads_are_all_durable() {
    const ENTRIES: u64 = 300;
    let files = Arc::new(MemoryFs::new(11));
    let wal = Wal::open(files.clone(), Path::new("/wal"), small()).unwrap();
    std::thread::scope(|scope| {
        for n in 1..=4u32 {
            let group = wal.group(RangeId(n));
            scope.spawn(move || {
                let (reported, done) = mpsc::channel();
                for index in 0..ENTRIES {
                    let reported = reported.clone();
                    let reported = Box::new(move |r: Result<(), WalError>| reported.send((index, r.is_ok())).unwrap());
                    let entries = vec![entry(n.into(), index, 900)];
                    group.append(entries, reported).unwrap();
                    // Group 1 never waits for a vote. The other groups wait at different intervals.
                    if index % u64::from(n) == 1 {
                        save_vote(&group, vote(index)).unwrap();
                    }
                }
                let reported: Vec<_> = done.iter().take(ENTRIES as usize).collect();
                assert_eq!(reported, (0..ENTRIES).map(|index| (index, true)).collect::<Vec<_>>());
            });
        }
    });
    drop(wal);
    let wal = Wal::open(files, Path::new("/wal"), small()).unwrap();
    for n in 1..=4u32 {
        let entries: Vec<_> = (0..ENTRIES).map(|index| entry(n.into(), index, 900)).collect();
        assert_eq!(all(&wal.group(RangeId(n))), entries);
    }
}

#[test]
fn a_quiet_group_keeps_its_commit_index_through_a_restart() {
    let files = Arc::new(MemoryFs::new(1));
    let open = || Wal::open(files.clone(), Path::new("/wal"), small()).unwrap();
    let wal = open();
    let group = wal.group(RangeId(1));
    append(&group, vec![entry(1, 0, 100)]).unwrap();
    let last = group.state().last;
    group.save_committed(last);
    wal.write_commit_indexes();
    append(&group, vec![entry(1, 1, 100)]).unwrap();
    drop((group, wal));
    assert_eq!(open().group(RangeId(1)).state().committed, last);
}
