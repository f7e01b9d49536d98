//! A disk without free space.

use super::*;
use crate::fs::{self, MemoryFs};

#[test]
fn a_full_disk_reports_what_is_left_of_its_headroom() {
    let files = MemoryFs::new(9);
    let config = WalConfig {
        headroom: 1 << 20,
        ..small()
    };
    let wal = Wal::open(files.for_process(), Path::new("/wal"), config).unwrap();
    let group = wal.group(RangeId(1));
    append(&group, vec![entry(1, 0, 10)]).unwrap();
    files.set_capacity(files.used() + (1 << 19));
    let mut n = 1;
    while wal.admits_records() {
        append(&group, vec![entry(1, n, 20_000)]).unwrap();
        n += 1;
    }
    let has_a_quarter = || wal.full_space().unwrap().free >= 1 << 18;
    assert!(has_a_quarter());
    files.set_capacity(files.used());
    while has_a_quarter() {
        std::thread::yield_now();
    }
    files.set_capacity(u64::MAX);
    while !wal.admits_records() {
        std::thread::yield_now();
    }
}

#[test]
fn an_append_that_meets_a_full_disk_waits_for_space() {
    let files = MemoryFs::new(6);
    let wal = Wal::open(files.for_process(), Path::new("/wal"), small()).unwrap();
    let group = wal.group(RangeId(1));
    append(&group, vec![entry(1, 0, 10)]).unwrap();
    files.set_capacity(0);
    let (reported, done) = mpsc::channel();
    for n in 1..40 {
        let reported = reported.clone();
        group
            .append(vec![entry(1, n, 20_000)], Box::new(move |r| reported.send(r).unwrap()))
            .unwrap();
    }
    // Waits until the log has noticed the full disk.
    while wal.admits_records() {
        std::thread::yield_now();
    }
    files.set_capacity(u64::MAX);
    for _ in 1..40 {
        done.recv().unwrap().unwrap();
    }
    while !wal.admits_records() {
        std::thread::yield_now();
    }
    drop(wal);
    let wal = Wal::open(Arc::new(files), Path::new("/wal"), small()).unwrap();
    let expected: Vec<_> = std::iter::once(entry(1, 0, 10))
        .chain((1..40).map(|n| entry(1, n, 20_000)))
        .collect();
    assert_eq!(all(&wal.group(RangeId(1))), expected);
}

#[test]
fn no_space_is_seen_before_the_disk_is_full() {
    let files = MemoryFs::new(7);
    let config = WalConfig {
        // Free space is measured when a segment is begun, before it and the next one are created.
        headroom: 3 * (64 << 10),
        ..small()
    };
    files.set_capacity(1 << 20);
    let wal = Wal::open(files.for_process(), Path::new("/wal"), config).unwrap();
    let group = wal.group(RangeId(1));
    let mut next = 0;
    while wal.admits_records() {
        append(&group, vec![entry(1, next, 5000)]).unwrap();
        next += 1;
    }
    assert!(next > 50 && fs::read(&files, Path::new("/wal/x"), 0).is_err());
    // Work admitted before still fits.
    append(&group, vec![entry(1, next, 5000)]).unwrap();
}

#[test]
fn reserved_space_is_not_free_until_it_is_released() {
    let files = MemoryFs::new(8);
    let config = WalConfig {
        headroom: 1 << 20,
        ..small()
    };
    files.set_capacity(8 << 20);
    let wal = Wal::open(files.for_process(), Path::new("/wal"), config).unwrap();
    let group = wal.group(RangeId(1));
    let mut reservation = wal.reserve_space();
    reservation.grow(8 << 20);
    // Free space is measured when a segment is begun.
    for n in 0..10 {
        append(&group, vec![entry(1, n, 20_000)]).unwrap();
    }
    assert!(!wal.admits_records());
    assert_eq!(wal.space().free, 0);
    assert!(wal.space().unallocated > 4 << 20);
    drop(reservation);
    while !wal.admits_records() {
        std::thread::yield_now();
    }
}
