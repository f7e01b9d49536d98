//! Damaged files: the damage is reported, never served, and never mistaken for a shorter log.

use super::*;
use crate::{DiskAccess, ReadLimit};
use format::{ENTRY_LEN, FILE_HEADER};
use std::path::Path;
use storage::fs::MemoryFs;

const DIR: &str = "/logs";

/// A closed store with one partition: `batches` batches of 300 bytes over several segments.
fn stored(memory: &MemoryFs, batches: i64) -> (Vec<StampedBatch>, Vec<(PartitionId, LogCheckpoint)>) {
    let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
    let logs = open(&fs, &config(DIR), &[]);
    let written: Vec<StampedBatch> = (0..batches)
        .map(|n| batch(Offset(n * 2), 2, 239, 1, n / 3, n))
        .collect();
    let log = logs.partition(id(0));
    for batch in &written {
        log.append(batch.clone());
    }
    let at = checkpoint(&logs, &[id(0)]).unwrap();
    logs.close();
    (written, at)
}

fn names(memory: &MemoryFs, extension: &str) -> Vec<String> {
    let mut names: Vec<String> = memory
        .list(Path::new(DIR))
        .unwrap()
        .into_iter()
        .map(|e| e.name)
        .filter(|name| name.ends_with(extension))
        .collect();
    names.sort();
    names
}

fn path(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

#[test]
fn damaged_batches_are_reported_and_never_served() {
    let memory = MemoryFs::new(1);
    let (written, at) = stored(&memory, 40);
    let first = names(&memory, ".log").remove(0);
    let second_batch = FILE_HEADER + 300;
    // Flip a bit in every field and in the records.
    for byte in 0..300 {
        let bit = (second_batch + byte) * 8 + byte % 8;
        memory.flip_bit(&path(&first), bit).unwrap();
        let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
        let logs = open(&fs, &config(DIR), &at);
        let log = logs.partition(id(0));
        let slice = log.read(Offset(0), 1 << 20).unwrap();
        assert_eq!(
            (slice.next, fetched(&slice)),
            (Offset(2), content(&written[0])),
            "byte {byte}"
        );
        let error = log.read(Offset(2), 1 << 20).err().unwrap();
        match error {
            ReadError::Storage { file, position, .. } => {
                assert_eq!((file, position), (first.clone(), second_batch), "byte {byte}");
            }
            other => panic!("byte {byte}: {other}"),
        }
        memory.flip_bit(&path(&first), bit).unwrap();
    }
    // An undamaged log returns everything, also on the second read.
    let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
    let logs = open(&fs, &config(DIR), &at);
    for _ in 0..2 {
        let all = fetched(&logs.partition(id(0)).read(Offset(0), 1 << 20).unwrap());
        assert!(all == written.iter().flat_map(content).collect::<Vec<u8>>());
    }
}

/// Regression: a read that verified earlier batches also marked the newly written batches as verified.
#[test]
fn batches_of_this_process_are_verified_when_read_back_from_the_disk() {
    let memory = MemoryFs::new(8);
    let (_, at) = stored(&memory, 5);
    let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
    let logs = open(&fs, &config(DIR), &at);
    let log = logs.partition(id(0));
    log.append(batch(Offset(10), 2, 239, 1, 5, 5));
    checkpoint(&logs, &[id(0)]).unwrap();
    assert_eq!(log.read(Offset(0), 1 << 20).unwrap().next, Offset(12));
    memory.forget_pages(Path::new(DIR));
    let last = path(&names(&memory, ".log")[0]);
    memory.flip_bit(&last, (FILE_HEADER + 6 * 300 - 1) * 8).unwrap();
    assert!(
        log.read_within(Offset(10), ReadLimit::at_least_one(1 << 20), DiskAccess::Avoid)
            .unwrap()
            .is_none()
    );
    assert!(log.read_cold(Offset(10), ReadLimit::at_least_one(1 << 20)).is_none());
    assert!(matches!(log.read(Offset(10), 1 << 20), Err(ReadError::Storage { .. })));
}

#[test]
fn a_damaged_index_costs_no_data() {
    let memory = MemoryFs::new(2);
    let (written, at) = stored(&memory, 40);
    for name in names(&memory, ".index") {
        let len = memory.open(&path(&name)).unwrap().len().unwrap();
        // Damage the index in its file header, its first entry and its last entry.
        for byte in [3, FILE_HEADER + 9, len - ENTRY_LEN as u64 + 9] {
            memory.flip_bit(&path(&name), byte * 8).unwrap();
        }
    }
    let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
    let logs = open(&fs, &config(DIR), &at);
    let log = logs.partition(id(0));
    for batch in &written {
        let slice = log.read(batch.last_offset, 0).unwrap();
        assert!(fetched(&slice) == content(batch));
    }
    assert_eq!(log.batch_by_timestamp(30).unwrap(), Some(Offset(60)));
    let next = batch(Offset(80), 1, 10, 1, 99, 99);
    log.append(next.clone());
    assert_eq!(log.append_ms(Offset(80)), Some(99));
    checkpoint(&logs, &[id(0)]).unwrap();
    assert!(fetched(&log.read(Offset(80), 0).unwrap()) == content(&next));
}

#[test]
fn retention_by_time_works_with_a_damaged_index() {
    let memory = MemoryFs::new(6);
    let (_, at) = stored(&memory, 40);
    memory.flip_bit(&path(&names(&memory, ".index")[0]), 8).unwrap();
    let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
    let logs = open(&fs, &config(DIR), &at);
    let log = logs.partition(id(0));
    // The first segment has batches 0 to 12. The next segment's first batch was appended at 4 ms.
    assert_eq!(log.retention_start(1_000, Some(996), None), Offset(0));
    drop(logs);
    let logs = open(&fs, &config(DIR), &at);
    let log = logs.partition(id(0));
    assert_eq!(log.retention_start(1_000, Some(995), None), Offset(26));
}

#[test]
fn a_file_replaces_no_segment_by_its_name_alone() {
    let memory = MemoryFs::new(3);
    let (written, at) = stored(&memory, 40);
    let stray = names(&memory, ".log")[0].replace(".log", "-80-1.log");
    memory.create(&path(&stray)).unwrap();
    let logs = open(&memory.for_process(), &config(DIR), &at);
    for batch in &written {
        assert!(fetched(&logs.partition(id(0)).read(batch.base_offset, 0).unwrap()) == content(batch));
    }
}

#[test]
fn the_index_of_a_missing_segment_is_kept() {
    let memory = MemoryFs::new(3);
    let (_, at) = stored(&memory, 40);
    let indexes = names(&memory, ".index");
    for segment in &names(&memory, ".log")[1..] {
        memory.remove(&path(segment)).unwrap();
    }
    drop(open(&memory.for_process(), &config(DIR), &at));
    assert_eq!(names(&memory, ".index"), indexes);
}

#[test]
fn missing_durable_bytes_are_reported_and_their_offsets_are_not_used_again() {
    let memory = MemoryFs::new(3);
    let (written, at) = stored(&memory, 40);
    let newest = names(&memory, ".log").pop().unwrap();
    let last = written.last().unwrap();
    let assert_reported = || {
        let logs = open(&memory.for_process(), &config(DIR), &at);
        let log = logs.partition(id(0));
        assert!(
            log.read(last.base_offset, 0)
                .err()
                .unwrap()
                .to_string()
                .contains(&newest)
        );
        assert_eq!(log.log_end(), last.last_offset + 1);
    };
    let file = memory.open(&path(&newest)).unwrap();
    file.set_len(file.len().unwrap() - 1).unwrap();
    assert_reported();
    memory.remove(&path(&newest)).unwrap();
    assert_reported();
}

/// Regression: a log whose files were lost opened as if its records had been deleted.
#[test]
fn records_of_missing_files_are_reported_until_their_deletion_is_replayed() {
    // In the first case all files are missing. In the second, only the files of the first segment are missing.
    for first in [80, 26] {
        let memory = MemoryFs::new(7);
        let (written, at) = stored(&memory, 40);
        let lost = |name: &String| first == 80 || name.contains("-00000000000000000000.");
        for name in names(&memory, "").iter().filter(|name| lost(name)) {
            memory.remove(&path(name)).unwrap();
        }
        let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
        let mut logs = open(&fs, &config(DIR), &at);
        let next = batch(Offset(80), 1, 10, 1, 99, 99);
        logs.partition(id(0)).append(next.clone());
        let rest = written.iter().filter(|batch| batch.base_offset >= Offset(first));
        let rest: Vec<u8> = rest.chain([&next]).flat_map(content).collect();
        // A second restart does not hide the loss.
        for _ in 0..2 {
            let log = logs.partition(id(0));
            assert_eq!(log.bounds(), (Offset(0), Offset(81)));
            for offset in [0, first - 1] {
                let error = log.read(Offset(offset), 1 << 20).err();
                assert!(matches!(error, Some(ReadError::Storage { .. })), "offset {offset}");
            }
            assert!(fetched(&log.read(Offset(first), 1 << 20).unwrap()) == rest);
            assert!(log.read_chunk(Offset(0), Offset(80), 1000).is_err());
            for found in [log.batch_by_timestamp(0), log.batch_with_max_timestamp()] {
                assert!(matches!(found, Err(ReadError::Storage { .. })));
            }
            let at = checkpoint(&logs, &[id(0)]).unwrap();
            logs.close();
            logs = open(&fs, &config(DIR), &at);
        }
        let log = logs.partition(id(0));
        log.trim(Offset(first));
        assert!(matches!(log.read(Offset(0), 1), Err(ReadError::OutOfRange { .. })));
        assert!(fetched(&log.read(Offset(first), 1 << 20).unwrap()) == rest);
        assert_eq!(log.batch_by_timestamp(99).unwrap(), Some(Offset(80)));
    }
}

#[test]
fn a_newest_segment_with_a_bad_header_is_not_served_and_appends_go_on() {
    let memory = MemoryFs::new(4);
    let (_, at) = stored(&memory, 5);
    let name = names(&memory, ".log").remove(0);
    memory.flip_bit(&path(&name), 8 * 11).unwrap();
    let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
    let logs = open(&fs, &config(DIR), &at);
    let log = logs.partition(id(0));
    let next = batch(Offset(10), 1, 10, 1, 99, 99);
    assert!(matches!(log.read(Offset(0), 0), Err(ReadError::Storage { file, .. }) if file == name));
    log.append(next.clone());
    checkpoint(&logs, &[id(0)]).unwrap();
    assert!(fetched(&log.read(Offset(10), 0).unwrap()) == content(&next));
}

#[test]
fn files_without_a_checkpoint_are_removed_and_unknown_files_ignored() {
    let memory = MemoryFs::new(5);
    let (written, at) = stored(&memory, 40);
    memory.create(&path("README")).unwrap();
    memory.create(&path("9-0-00000000000000000000.log")).unwrap();
    memory.create(&path("1-0-00000000000000009999.log")).unwrap();
    memory.create(&path("1-0-00000000000000009999.index")).unwrap();
    let before = names(&memory, "");
    let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
    let logs = open(&fs, &config(DIR), &at);
    assert!(fetched(&logs.partition(id(0)).read(Offset(0), 1 << 20).unwrap()).len() == written.len() * 300);
    let after = names(&memory, "");
    assert_eq!(after.len(), before.len() - 3);
    assert!(after.contains(&"README".to_owned()));
    drop(logs);
    drop(open(&fs, &config(DIR), &[]));
    assert_eq!(names(&memory, ""), ["README"]);
}

#[test]
fn a_batch_that_was_read_before_is_verified_again() {
    let memory = MemoryFs::new(9);
    let (_, at) = stored(&memory, 5);
    let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
    let logs = open(&fs, &config(DIR), &at);
    let log = logs.partition(id(0));
    assert_eq!(log.read(Offset(0), 1 << 20).unwrap().next, Offset(10));
    memory
        .flip_bit(&path(&names(&memory, ".log")[0]), (FILE_HEADER + 299) * 8)
        .unwrap();
    assert!(matches!(
        log.read_within(Offset(0), ReadLimit::at_least_one(1 << 20), DiskAccess::Avoid),
        Err(ReadError::Storage { .. })
    ));
}
