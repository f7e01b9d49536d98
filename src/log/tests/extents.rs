//! Large batches that stay in the write-ahead log.

use super::store::{LARGE, Store, eventually};
use super::*;
use crate::{DiskAccess, ReadLimit};
use std::path::Path;
use storage::fs::Disk;

const SIZE: usize = 40_000;
const EXTENTS: &str = "wal/extents";

fn numbered(offset: Offset, size: usize) -> Bytes {
    content(&batch(offset, 1, size, 1, offset.0, offset.0)).into()
}

/// Appends 30 large batches to each of two partitions, in turn. Returns the bytes of one partition.
fn fill(store: &mut Store) -> Vec<u8> {
    for offset in 0..30 {
        (0..2).for_each(|partition| store.append(partition, &numbered(Offset(offset), SIZE), offset));
    }
    store.checkpoint();
    (0..30).flat_map(|offset| numbered(Offset(offset), SIZE)).collect()
}

fn release(store: &Store) {
    store.release();
    eventually("all files with extents are moved", || {
        store.files(EXTENTS, ".data").len() == store.files(EXTENTS, ".list").len()
    });
}

fn all(store: &Store, partition: u32) -> Vec<u8> {
    let log = store.log(partition);
    fetched(&log.read(log.log_start(), usize::MAX).unwrap())
}

#[test]
fn large_batches_are_not_copied_but_count_in_full() {
    let (memory, mut store) = Store::in_memory(1, 200_000);
    let sizes = [SIZE, LARGE - 1, LARGE, 0, SIZE].into_iter().cycle();
    let batches: Vec<Bytes> = (0..50)
        .zip(sizes)
        .map(|(offset, size)| numbered(Offset(offset), size))
        .collect();
    batches.iter().for_each(|batch| store.append(0, batch, 1));
    store.checkpoint();
    for _ in 0..2 {
        assert!(all(&store, 0) == batches.concat());
        assert_eq!(store.log(0).size(), batches.concat().len() as u64);
        assert_eq!(store.files("logs", ".log").len(), 5);
        assert!(store.allocated("logs") < SIZE as u64 / 2);
        store = store.crash(&memory);
    }
}

#[test]
fn a_segment_with_extents_is_not_reused_after_a_crash() {
    for seed in 0..8 {
        let (memory, mut store) = Store::in_memory(seed, 1 << 20);
        let written = fill(&mut store);
        for _ in 0..3 {
            store = store.crash(&memory);
            store.release();
            assert!(all(&store, 0) == written && all(&store, 1) == written);
        }
    }
}

#[test]
fn space_returns_although_another_partition_shares_the_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(Arc::new(Disk), dir.path(), 16 << 20, Vec::new());
    let written = fill(&mut store);
    release(&store);
    let fits = |live: usize| store.allocated(EXTENTS) <= live as u64 * 13 / 10;
    assert!(!fits(written.len()));
    store.logs.drop_partition(id(0));
    eventually("a drop frees space", || fits(written.len()));
    assert!(all(&store, 1) == written);
    store.log(1).trim(Offset(15));
    eventually("a trim frees space", || fits(written.len() / 2));
    assert!(all(&store, 1) == written[written.len() / 2..]);
    store.log(1).trim(Offset(30));
    eventually("no file is left", || {
        [".data", ".list"]
            .iter()
            .all(|kind| store.files(EXTENTS, kind).is_empty())
    });
}

#[test]
fn a_start_frees_what_a_crash_left_even_on_a_full_disk() {
    let (memory, mut store) = Store::in_memory(2, 16 << 20);
    let written = fill(&mut store);
    release(&store);
    store.wal.extents().stop_sweeper();
    store.log(0).trim(Offset(30));
    store.checkpoint();
    let store = store.crash(&memory);
    memory.set_capacity(0);
    eventually("space returns", || {
        store.allocated(EXTENTS) <= written.len() as u64 * 13 / 10
    });
    assert!(all(&store, 1) == written);
}

#[test]
fn extents_stay_readable_for_a_reader_that_holds_them() {
    let (_, mut store) = Store::in_memory(3, 16 << 20);
    let written = fill(&mut store);
    release(&store);
    let held = store.log(0).read(Offset(0), 0).unwrap();
    store.logs.drop_partition(id(0));
    eventually("later files are swept", || {
        store.allocated(EXTENTS) <= written.len() as u64 * 3 / 2
    });
    assert!(fetched(&held) == numbered(Offset(0), SIZE));
    drop(held);
    let first = store.fs.open(&store.files(EXTENTS, ".data")[0]).unwrap();
    eventually("the first file is swept", || {
        first.allocated().unwrap() < 4 * SIZE as u64
    });
}

#[test]
fn a_damaged_list_frees_nothing() {
    let (memory, mut store) = Store::in_memory(4, 16 << 20);
    let written = fill(&mut store);
    release(&store);
    // Damage the topic id in the list's row for the second extent, which belongs to partition 1.
    memory.flip_bit(&store.files(EXTENTS, ".list")[0], 64 * 8).unwrap();
    store.logs.drop_partition(id(0));
    eventually("later files are swept", || {
        store.allocated(EXTENTS) <= written.len() as u64 * 3 / 2
    });
    assert!(all(&store, 1) == written);
}

#[test]
fn a_damaged_or_missing_extent_is_reported_and_never_served() {
    let (memory, mut store) = Store::in_memory(5, 16 << 20);
    fill(&mut store);
    release(&store);
    let files = store.files(EXTENTS, ".data");
    memory.flip_bit(&files[0], 20_000 * 8).unwrap();
    memory.remove(files.last().unwrap()).unwrap();
    memory.forget_pages(Path::new("/wal/extents"));
    for offset in [0, 0, 29] {
        let read = store.log(0).read(Offset(offset), 0);
        assert!(matches!(read, Err(ReadError::Storage { file, .. }) if file.ends_with(".data")));
    }
    assert!(fetched(&store.log(0).read(Offset(1), 0).unwrap()) == numbered(Offset(1), SIZE));
}

#[test]
fn a_damaged_length_is_refused_before_its_buffer_is_allocated() {
    let (memory, mut store) = Store::in_memory(5, 16 << 20);
    store.append(0, &numbered(Offset(0), SIZE), 0);
    store.checkpoint();
    // The length follows the batch's offset. This bit adds 1 GiB.
    let bit = (crate::format::FILE_HEADER + 8) * 8 + 6;
    memory.flip_bit(&store.files("logs", ".log")[0], bit).unwrap();
    let read = store.log(0).read(Offset(0), 0);
    assert!(matches!(read, Err(ReadError::Storage { why, .. }) if why.contains("does not fit")));
}

#[test]
fn only_a_cold_read_waits_for_an_extent() {
    let (memory, mut store) = Store::in_memory(6, 16 << 20);
    fill(&mut store);
    release(&store);
    // Ends the sweeper, which may close a file at any time.
    store.logs.close();
    let log = store.log(0);
    for (from, also_cold) in [(0, "/logs"), (0, "/"), (15, "/"), (15, "/logs")] {
        memory.forget_pages(Path::new(also_cold));
        memory.forget_pages(Path::new("/wal/extents"));
        assert!(
            log.read_within(Offset(from), ReadLimit::at_least_one(11 * SIZE), DiskAccess::Avoid)
                .unwrap()
                .is_none()
        );
        assert!(!memory.waited().contains(&std::thread::current().id()));
        let slice = std::thread::scope(|scope| {
            let read = || log.read_cold(Offset(from), ReadLimit::at_least_one(11 * SIZE));
            scope.spawn(read).join().unwrap()
        });
        assert_eq!(slice.map(|slice| slice.next), Some(Offset(from + 10)));
    }
}

/// Returns a store whose extents are not in the page cache, and a function that reads partition 0 without disk access.
fn with_cold_extents() -> (storage::fs::MemoryFs, Store, impl Fn(&Store) -> Option<(Offset, bool)>) {
    let (memory, mut store) = Store::in_memory(6, 16 << 20);
    fill(&mut store);
    release(&store);
    store.logs.close();
    all(&store, 0);
    memory.forget_pages(Path::new("/wal/extents"));
    let read = |store: &Store| {
        let limit = ReadLimit::at_least_one(usize::MAX);
        let slice = store.log(0).read_within(Offset(0), limit, DiskAccess::Avoid).unwrap();
        slice.map(|slice| (slice.next, slice.is_next_cold))
    };
    (memory, store, read)
}

#[test]
fn an_extent_is_cold_although_it_shares_pages_with_cached_ones() {
    let (_memory, store, read) = with_cold_extents();
    all(&store, 1);
    assert_eq!(read(&store), None);
}

fn prefetch(store: &Store, partition: u32, from: i64, max_bytes: usize) {
    store.logs.prefetch(&[crate::PlannedRead {
        partition: store.log(partition).id(),
        offset: Offset(from),
        max_bytes,
    }]);
}

#[test]
fn a_prefetch_loads_the_next_extents_of_its_partition_only() {
    let (_memory, store, read) = with_cold_extents();
    for partition in [0, 1] {
        store.log(partition).read(Offset(0), SIZE).unwrap();
    }
    prefetch(&store, 1, 1, usize::MAX);
    assert_eq!(read(&store), Some((Offset(1), true)));
    prefetch(&store, 0, 1, SIZE);
    assert_eq!(read(&store), Some((Offset(9), true)));
}

#[test]
fn prefetches_stay_ahead_of_a_sequential_reader() {
    let (_memory, store, _) = with_cold_extents();
    store.log(0).read(Offset(0), SIZE).unwrap();
    prefetch(&store, 0, 1, SIZE);
    for at in 1..30 {
        let limit = ReadLimit::at_least_one(SIZE);
        let read = store.log(0).read_within(Offset(at), limit, DiskAccess::Avoid).unwrap();
        if read.expect("the batch was prefetched").is_next_cold {
            prefetch(&store, 0, at + 1, SIZE);
        }
    }
}

#[test]
fn only_a_read_that_continues_another_one_reads_ahead() {
    let (_memory, store, read) = with_cold_extents();
    prefetch(&store, 0, 0, SIZE);
    assert_eq!(read(&store), None);
}

#[test]
fn a_list_that_a_crash_left_empty_keeps_no_file() {
    let (memory, store) = Store::in_memory(7, 16 << 20);
    memory.create(Path::new("/wal/extents/000000000001.list")).unwrap();
    memory.sync_dir(Path::new("/wal/extents")).unwrap();
    assert!(store.crash(&memory).files(EXTENTS, ".list").is_empty());
}

/// Faults that remove rows from a list of extents, but leave every checksum valid.
const LIST_FAULTS: [fn(&storage::fs::MemoryFs, &Path); 3] = [
    |memory, list| memory.open(list).unwrap().write_all_at(&[0; 64], 64).unwrap(),
    |memory, list| memory.open(list).unwrap().set_len(64).unwrap(),
    |memory, list| memory.remove(list).unwrap(),
];

#[test]
fn a_list_that_lost_rows_frees_nothing() {
    for fault in LIST_FAULTS {
        let (memory, mut store) = Store::in_memory(8, 16 << 20);
        let written = fill(&mut store);
        release(&store);
        fault(&memory, &store.files(EXTENTS, ".list")[0]);
        store.logs.drop_partition(id(0));
        eventually("later files are swept", || {
            store.allocated(EXTENTS) <= written.len() as u64 * 3 / 2
        });
        assert!(all(&store, 1) == written);
        assert_eq!(store.wal.extents().verify_lists().len(), 1);
    }
}

#[test]
fn a_segment_whose_list_lost_rows_before_its_release_is_kept_whole() {
    for fault in LIST_FAULTS {
        let (memory, mut store) = Store::in_memory(9, 16 << 20);
        let written = fill(&mut store);
        store.checkpoint();
        let list = store.files(EXTENTS, ".list").remove(0);
        fault(&memory, &list);
        if let Ok(file) = memory.open(&list) {
            file.sync_data().unwrap();
        }
        memory.sync_dir(Path::new("/wal/extents")).unwrap();
        let store = store.crash(&memory);
        store.release();
        eventually("later files are swept", || store.files(EXTENTS, ".data").len() > 2);
        assert!(all(&store, 0) == written && all(&store, 1) == written);
    }
}

#[test]
fn a_quiet_partition_does_not_keep_the_files_of_a_busy_one() {
    let (memory, mut store) = Store::in_memory(1, 16 << 20);
    for offset in 0..60 {
        store.append(0, &numbered(Offset(offset), SIZE), offset);
        store.append(1, &numbered(Offset(offset), LARGE), offset);
    }
    store.checkpoint();
    release(&store);
    assert!(store.logs.plan_relocations().is_empty(), "the files are in good use");
    let quiet = all(&store, 1);
    store.log(0).trim(Offset(60));
    store.checkpoint();
    eventually("the quiet partition has copied its batches", || {
        for (log, offsets) in store.logs.plan_relocations() {
            log.relocate(offsets, super::compaction::rules(), &|_| Ok(())).unwrap();
        }
        store.files(EXTENTS, ".data").is_empty()
    });
    assert!(all(&store, 1) == quiet);
    assert!(all(&store.crash(&memory), 1) == quiet);
}

#[test]
fn damaged_lists_are_rebuilt_from_the_references() {
    for is_released in [false, true] {
        let (memory, mut store) = Store::in_memory(1, 1 << 20);
        let written = fill(&mut store);
        if is_released {
            release(&store);
        }
        store
            .files(EXTENTS, ".list")
            .iter()
            .for_each(|list| memory.flip_bit(list, 40 * 8).unwrap());
        let store = store.crash(&memory);
        assert!(store.logs.rebuild_extent_lists().unwrap() > 0);
        eventually("all lists are intact", || store.wal.extents().verify_lists().is_empty());
        let store = store.crash(&memory);
        release(&store);
        assert!(all(&store, 0) == written && all(&store, 1) == written);
        (0..2).for_each(|partition| store.log(partition).trim(Offset(30)));
        eventually("the space returns", || store.files(EXTENTS, ".data").is_empty());
    }
}

#[test]
fn the_sweeper_waits_for_a_file_descriptor() {
    let (memory, mut store) = Store::in_memory(1, 16 << 20);
    fill(&mut store);
    memory.lack_descriptors(0, 5);
    store.release();
    eventually("the shortage is over", || {
        assert_eq!(*store.logs.health().borrow(), LogHealth::Good);
        !memory.will_lack_descriptors()
    });
    store.checkpoint();
}

#[test]
fn a_read_that_avoids_the_disk_leaves_out_a_first_batch_whose_end_is_cold() {
    let (memory, mut store) = Store::in_memory(6, 16 << 20);
    store.log(0).append(batch(Offset(0), 1, SIZE, 1, 0, 0));
    store.checkpoint();
    let log = store.log(0);
    let read = |disk| log.read_within(Offset(0), ReadLimit::at_least_one(1), disk).unwrap();
    assert!(read(DiskAccess::Wait).unwrap().is_from_files());
    memory.forget_pages(Path::new("/logs"));
    let segment = memory.open(&store.files("logs", ".log")[0]).unwrap();
    segment.prefetch(0, SIZE as u64 / 2);
    assert!(read(DiskAccess::Avoid).is_none());
    assert!(!memory.waited().contains(&std::thread::current().id()));
    segment.prefetch(0, 2 * SIZE as u64);
    assert!(read(DiskAccess::Avoid).is_some());
}
