//! Pieces, retention, idle partitions, and many partitions at once.

use super::*;
use crate::{DiskAccess, ReadLimit};
use std::assert_matches;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use storage::fs::{Disk, MemoryFs};

fn memory() -> Arc<dyn FileSystem> {
    Arc::new(MemoryFs::new(1))
}

fn fill(log: &Arc<PartitionLog>, count: i64, size: usize) {
    let end = log.log_end();
    for n in end.0..end.0 + count {
        log.append(batch(Offset(n), 1, size, 1, n, n));
    }
}

#[test]
fn the_batches_of_one_buffer_are_one_piece() {
    let fs = memory();
    let large = LogConfig {
        segment_bytes: 1 << 20,
        ..config("/logs")
    };
    let logs = open(&fs, &large, &[]);
    let log = logs.partition(id(0));
    for _ in 0..3 {
        fill(&log, 20, 500);
        checkpoint(&logs, &[id(0)]).unwrap();
        let slice = log.read(Offset(0), 1 << 20).unwrap();
        // The first batches are in the buffer with which the scan began.
        assert!(
            slice.is_from_files() && slice.pieces.len() <= 2,
            "{}",
            slice.pieces.len()
        );
        assert_eq!(slice.next, log.log_end());
    }
}

#[test]
fn a_read_returns_what_it_has_checked_or_nothing() {
    for (read_buffer_bytes, keeps_buffers) in [(1 << 20, true), (0, false)] {
        let memory = MemoryFs::new(1);
        let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
        let config = LogConfig {
            segment_bytes: 1 << 20,
            read_buffer_bytes,
            ..config("/logs")
        };
        let logs = open(&fs, &config, &[]);
        let log = logs.partition(id(0));
        fill(&log, 20, 30_000);
        checkpoint(&logs, &[id(0)]).unwrap();
        let slice = log.read(Offset(0), 1 << 20).unwrap();
        let checked = slice.load().unwrap();
        assert_eq!(logs.read_buffer_bytes().0 > 0, keeps_buffers);
        // This bit is in the first batch's offset, which the batch's checksum does not cover.
        let files = fs.list("/logs".as_ref()).unwrap();
        let segment = files.iter().find(|file| file.name.ends_with(".log")).unwrap();
        let path = PathBuf::from("/logs").join(&segment.name);
        memory.flip_bit(&path, crate::format::FILE_HEADER * 8).unwrap();
        assert_eq!(slice.load().ok(), keeps_buffers.then_some(checked));
        drop(slice);
        assert_eq!(logs.read_buffer_bytes().0, 0);
    }
}

#[test]
fn pieces_stay_readable_when_their_segment_goes() {
    let dir = tempfile::tempdir().unwrap();
    let fs: Arc<dyn FileSystem> = Arc::new(Disk);
    let logs = open(&fs, &config(dir.path()), &[]);
    let log = logs.partition(id(0));
    fill(&log, 100, 500);
    checkpoint(&logs, &[id(0)]).unwrap();
    let before = log.read(Offset(0), 1 << 20).unwrap();
    let bytes = fetched(&before);
    assert_eq!(before.next, Offset(100));
    log.trim(Offset(60));
    logs.drop_partition(id(0));
    logs.close();
    assert!(fs.list(dir.path()).unwrap().is_empty());
    assert!(fetched(&before) == bytes);
}

#[test]
fn a_partition_that_never_held_a_record_has_no_file_and_little_memory() {
    let fs = memory();
    let logs = open(&fs, &config("/logs"), &[]);
    let ids: Vec<PartitionId> = (0..1000).map(id).collect();
    let at = checkpoint(&logs, &ids).unwrap();
    assert!(fs.list(Path::new("/logs")).unwrap().is_empty());
    // The memory of an idle partition: the log, its reference counts, and its map entry at the map's lowest load.
    let entry = size_of::<(PartitionId, Arc<PartitionLog>)>() + 1;
    assert!(size_of::<PartitionLog>() + 16 + entry * 16 / 7 < 420);
    drop(logs);
    let logs = open(&fs, &config("/logs"), &at);
    assert!(logs.get(id(999)).is_some() && logs.get(id(1000)).is_none());
    assert_eq!(logs.partition(id(5)).read(Offset(0), 1).unwrap().next, Offset(0));
}

#[test]
fn checkpoints_of_many_partitions_are_durable() {
    for seed in 0..8 {
        let memory = MemoryFs::new(seed);
        let fs: Arc<dyn FileSystem> = Arc::new(memory.clone());
        let logs = open(&fs, &config("/logs"), &[]);
        let ids: Vec<PartitionId> = (0..256).map(id).collect();
        ids.iter().for_each(|id| fill(&logs.partition(*id), 20, 300));
        let syncs = memory.syncs();
        let at = checkpoint(&logs, &ids).unwrap();
        assert_eq!(memory.syncs(), syncs + 1, "the volume, once");
        memory.crash();
        let logs = open(&fs, &config("/logs"), &at);
        for id in &ids {
            let log = logs.partition(*id);
            assert_eq!(fetched(&log.read(Offset(0), 1 << 20).unwrap()).len(), 20 * 361);
        }
        memory.fail_sync(0);
        ids.iter().for_each(|id| fill(&logs.partition(*id), 1, 1));
        assert!(checkpoint(&logs, &ids).is_err());
        assert_matches!(&*logs.health().borrow(), LogHealth::Failed(_));
    }
}

/// Regression: two segments were written while the clock was ahead, and blocked retention until their append time had
/// come.
#[test]
fn retention_lets_whole_segments_go() {
    let fs = memory();
    let logs = open(&fs, &config("/logs"), &[]);
    let log = logs.partition(id(0));
    // Seven batches of 561 bytes per segment; batch n was appended at n ms.
    fill(&log, 30, 500);
    let at = checkpoint(&logs, &[id(0)]).unwrap();
    drop(logs);
    let logs = open(&fs, &config("/logs"), &at);
    let log = logs.partition(id(0));
    assert_eq!(log.size(), 30 * 561);
    let by_time = |now, age| log.retention_start(now, Some(age), None);
    assert_eq!(by_time(100, 100), Offset(0));
    assert_eq!(
        by_time(100, 94),
        Offset(0),
        "the sixth came 94 ms ago, which is not more"
    );
    assert_eq!(by_time(101, 94), Offset(7));
    assert_eq!(by_time(100, 80), Offset(14));
    assert_eq!(by_time(100, 71), Offset(28), "the newest came 71 ms ago");
    assert_eq!(by_time(100, 70), Offset(30), "all of it is too old");
    assert_eq!(by_time(100, u64::MAX), Offset(0));
    let by_bytes = |bytes| log.retention_start(100, None, Some(bytes));
    assert_eq!(by_bytes(30 * 561), Offset(0));
    assert_eq!(by_bytes(23 * 561), Offset(7));
    assert_eq!(by_bytes(23 * 561 + 1), Offset(0));
    assert_eq!(by_bytes(0), Offset(28), "the segment being written stays");
    assert_eq!(log.retention_start(100, Some(80), Some(10 * 561)), Offset(14));
    assert_eq!(log.retention_start(100, None, None), Offset(0));

    log.trim(Offset(17));
    assert_eq!((log.log_start(), log.size()), (Offset(17), 16 * 561));
    log.trim(Offset(3));
    assert_eq!(log.log_start(), Offset(17));
    log.trim(Offset(1000));
    assert_eq!(
        (log.log_start(), log.log_end(), log.size()),
        (Offset(30), Offset(30), 0)
    );
    fill(&log, 1, 10);
    assert_eq!(log.read(Offset(30), 1000).unwrap().next, Offset(31));
    logs.close();
    assert!(
        fs.list(Path::new("/logs"))
            .unwrap()
            .iter()
            .all(|e| e.name.contains("00000030."))
    );
}

#[test]
fn a_quiet_partition_rolls_by_age_and_size() {
    let fs = memory();
    let logs = open(&fs, &config("/logs"), &[]);
    let log = logs.partition(id(0));
    let segments = || {
        checkpoint(&logs, &[id(0)]).unwrap();
        fs.list(Path::new("/logs")).unwrap().len() / 2
    };
    log.roll_if(1000, Some(0), Some(0));
    fill(&log, 2, 10);
    log.roll_if(10, Some(10), Some(143));
    fill(&log, 1, 10);
    assert_eq!(segments(), 1);
    log.roll_if(11, Some(10), None);
    fill(&log, 1, 10);
    assert_eq!(segments(), 2);
    log.roll_if(11, None, Some(71));
    log.roll_if(11, None, Some(71));
    fill(&log, 1, 10);
    assert_eq!(segments(), 3);
}

#[test]
fn a_large_index_is_searched() {
    const BATCHES: i64 = 2_000;
    let fs = memory();
    let large = LogConfig {
        segment_bytes: 1 << 20,
        index_interval: 1,
        ..config("/logs")
    };
    let mut logs = open(&fs, &large, &[]);
    // Batches of different sizes with three records each. Timestamps come in pairs, some out of order.
    let made: Vec<StampedBatch> = (0..BATCHES)
        .map(|n| batch(Offset(n * 3), 3, (n * 37 % 101) as usize, 1, n, n / 2 * 10 - n % 7))
        .collect();
    for batch in &made[..1_950] {
        logs.partition(id(0)).append(batch.clone());
    }
    let at = checkpoint(&logs, &[id(0)]).unwrap();
    for reopened in [false, true] {
        if reopened {
            drop(logs);
            logs = open(&fs, &large, &at);
        }
        // Some index entries are in the file, some in memory.
        let log = logs.partition(id(0));
        for batch in &made[1_950..] {
            log.append(batch.clone());
        }
        let mut steps = [1usize, 13, 57, 211, 997].into_iter().cycle();
        let mut from = 0;
        for max in [500, 3_000, 20_000, 90_000].into_iter().cycle().take(60) {
            from = (from + steps.next().unwrap()) % made.len();
            let mut n = from;
            // A few sequential reads from there, like a consumer.
            for _ in 0..4 {
                let Some(first) = made.get(n) else { break };
                let slice = log.read(first.base_offset + 1, max).unwrap();
                let bytes = fetched(&slice);
                let end = made
                    .iter()
                    .position(|b| b.base_offset == slice.next)
                    .unwrap_or(made.len());
                assert!(bytes == made[n..end].iter().flat_map(content).collect::<Vec<u8>>());
                assert!(bytes.len() <= max && end > n);
                let next = made.get(end).map_or(0, |b| content(b).len());
                assert!(
                    end == made.len() || bytes.len() + next > max,
                    "{} of {max}",
                    bytes.len()
                );
                n = end;
            }
            assert_eq!(log.append_ms(made[from].last_offset), Some(made[from].append_ms));
            let timestamp = made[from].max_timestamp;
            let wanted = made.iter().find(|b| b.max_timestamp >= timestamp).unwrap();
            let found = log.batch_by_timestamp(timestamp).unwrap().unwrap();
            assert_eq!(
                (found, log.append_ms(found)),
                (wanted.base_offset, Some(wanted.append_ms))
            );
        }
    }
}

#[test]
fn a_batch_larger_than_a_segment_has_one_of_its_own() {
    let fs = memory();
    let logs = open(&fs, &config("/logs"), &[]);
    let log = logs.partition(id(0));
    for size in [100, 10_000, 100] {
        fill(&log, 1, size);
    }
    checkpoint(&logs, &[id(0)]).unwrap();
    assert_eq!(fs.list(Path::new("/logs")).unwrap().len(), 6);
    let slice = log.read(Offset(1), 10).unwrap();
    assert_eq!((slice.bytes, slice.next), (10_061, Offset(2)));
    assert_eq!(
        log.read_within(
            Offset(1),
            ReadLimit {
                max_bytes: 10,
                first_whole: false
            },
            DiskAccess::Wait
        )
        .unwrap()
        .unwrap()
        .bytes,
        0
    );
}

#[test]
fn readers_follow_a_writer_while_old_segments_go() {
    const BATCHES: i64 = 4_000;
    let dir = tempfile::tempdir().unwrap();
    let fs: Arc<dyn FileSystem> = Arc::new(Disk);
    let small = LogConfig {
        segment_bytes: 40_000,
        tail_bytes: 20_000,
        ..config(dir.path())
    };
    let logs = open(&fs, &small, &[]);
    let log = logs.partition(id(0));
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        for max in [1, 3_000, 30_000] {
            let log = &log;
            scope.spawn(move || {
                let mut at = 0;
                while at < BATCHES {
                    let slice = match log.read(Offset(at), max) {
                        Ok(slice) => slice,
                        Err(ReadError::OutOfRange { log_start, .. }) => {
                            at = log_start.0;
                            continue;
                        }
                        Err(e) => panic!("{e}"),
                    };
                    let wanted: Vec<u8> = (at..slice.next.0)
                        .flat_map(|n| content(&batch(Offset(n), 1, (n * 7 % 900) as usize, 1, n, n)))
                        .collect();
                    assert!(fetched(&slice) == wanted, "from {at}");
                    at = slice.next.0;
                }
            });
        }
        scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                checkpoint(&logs, &[id(0)]).unwrap();
                log.trim(log.log_end() - 1_000);
                let (start, end) = log.bounds();
                if start < end {
                    assert_eq!(log.append_ms(end - 1), Some((end - 1).0));
                    assert!(
                        log.batch_by_timestamp(start.0)
                            .unwrap()
                            .is_some_and(|base_offset| base_offset >= start)
                    );
                }
            }
        });
        for n in 0..BATCHES {
            let batch = batch(Offset(n), 1, (n * 7 % 900) as usize, 1, n, n);
            log.append(batch);
        }
        done.store(true, Ordering::Release);
    });
}
