//! Groups without writes, beside busy ones.

use super::*;
use crate::fs::MemoryFs;

#[test]
fn an_idle_group_holds_no_old_segment() {
    let files = MemoryFs::new(9);
    let dir = Path::new("/wal");
    let entries: Vec<_> = (0..40).map(|n| entry(1, n, 500)).collect();
    let mut next = 0;
    for life in 0..3 {
        let wal = Wal::open(files.for_process(), dir, small()).unwrap();
        let idle = wal.group(RangeId(1));
        let busy = wal.group(RangeId(2));
        if life == 0 {
            save_vote(&idle, vote(1)).unwrap();
            append(&idle, entries.clone()).unwrap();
            idle.purge(id(1, 4));
            idle.applied(40);
        }
        for _ in 0..300 {
            append(&busy, vec![entry(2, next, 4000)]).unwrap();
            busy.applied(next + 1);
            busy.purge(id(2, next));
            next += 1;
        }
        assert_eq!(all(&idle), entries[5..]);
        // Copied entries are dropped like any others.
        if life == 1 {
            truncate(&idle, 38);
            append(&idle, vec![entry(3, 38, 10)]).unwrap();
            truncate(&idle, 38);
            append(&idle, entries[38..].to_vec()).unwrap();
        }
        // Segments are released after jobs complete, so the span is exact only once the writer has ended.
        wal.close();
        assert!(wal.span() <= 18 * (64 << 10), "{} bytes held", wal.span());
        drop(wal);
        files.crash();
        let wal = Wal::open(files.for_process(), dir, small()).unwrap();
        assert_eq!(all(&wal.group(RangeId(1))), entries[5..]);
        assert_eq!(wal.group(RangeId(1)).state().vote, Some(vote(1)));
    }
}

#[test]
fn a_group_that_is_copied_in_pieces_stays_idle() {
    let wal = Wal::open(Arc::new(MemoryFs::new(9)), Path::new("/wal"), small()).unwrap();
    let idle = wal.group(RangeId(1));
    let busy = wal.group(RangeId(2));
    let entries: Vec<_> = (0..40).map(|n| entry(1, n, 500)).collect();
    let mut next = 0;
    let mut run = |appends: u64| {
        for _ in 0..appends {
            append(&busy, vec![entry(2, next, 4000)]).unwrap();
            busy.applied(next + 1);
            busy.purge(id(2, next));
            next += 1;
        }
    };
    append(&idle, entries[..20].to_vec()).unwrap();
    run(50);
    append(&idle, entries[20..].to_vec()).unwrap();
    // The idle group's entries lie in two segments, which are copied one after the other. An earlier version moved the
    // two pieces ever further apart.
    run(3000);
    assert_eq!(all(&idle), entries);
    wal.close();
    assert!(wal.span() <= 18 * (64 << 10), "{} bytes held", wal.span());
}

#[test]
fn a_group_that_was_busy_is_copied_only_if_it_never_purges() {
    let wal = Wal::open(Arc::new(MemoryFs::new(9)), Path::new("/wal"), small()).unwrap();
    let quiet = wal.group(RangeId(1));
    let busy = wal.group(RangeId(2));
    append(&quiet, vec![entry(1, 2, 1 << 20)]).unwrap();
    let first = wal.shared.segments.newest();
    let mut next = 0;
    let mut is_moved_after = |segments| {
        while wal.shared.segments.newest() < first + segments {
            append(&busy, vec![entry(2, next, 4000)]).unwrap();
            busy.purge(id(2, next));
            next += 1;
        }
        quiet.last_up_to_segment(first).is_none()
    };
    assert!(!is_moved_after(15));
    assert!(is_moved_after(30));
}
