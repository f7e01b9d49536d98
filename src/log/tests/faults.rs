//! Full and failing disks.

use super::*;
use futures::executor::block_on;
use std::assert_matches;
use std::thread;
use storage::fs::MemoryFs;

const DIR: &str = "/logs";

fn memory(seed: u64) -> (MemoryFs, Arc<dyn FileSystem>) {
    let memory = MemoryFs::new(seed);
    (memory.clone(), Arc::new(memory))
}

fn wait_for(logs: &Logs, wanted: impl FnMut(&LogHealth) -> bool) {
    let mut health = logs.health();
    // The writer thread, which changes the health, lives as long as `logs`.
    let _ = block_on(health.wait_for(wanted)).unwrap();
}

fn line(count: i64) -> Vec<StampedBatch> {
    (0..count).map(|n| batch(Offset(n), 1, 439, 1, n, n)).collect()
}

fn all(log: &PartitionLog) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut at = log.log_start();
    while at < log.log_end() {
        let slice = log.read(at, 5_000).unwrap();
        bytes.extend(fetched(&slice));
        at = slice.next;
    }
    bytes
}

#[test]
fn a_full_disk_is_reported_and_loses_nothing() {
    for capacity in [0, 30, 64, 500, 900, 4_000, 9_000] {
        let (memory, fs) = memory(capacity);
        let logs = open(&fs, &config(DIR), &[]);
        memory.set_capacity(capacity);
        let written = line(40);
        let log = logs.partition(id(0));
        for batch in &written {
            log.append(batch.clone());
        }
        wait_for(&logs, |health| *health == LogHealth::Full);
        let wanted: Vec<u8> = written.iter().flat_map(content).collect();
        assert!(all(&log) == wanted, "readable while full");
        memory.set_capacity(u64::MAX);
        wait_for(&logs, |health| *health == LogHealth::Good);
        let at = checkpoint(&logs, &[id(0)]).unwrap();
        memory.crash();
        logs.close();
        let logs = open(&fs, &config(DIR), &at);
        assert!(all(&logs.partition(id(0))) == wanted, "with {capacity} bytes");
    }
}

#[test]
fn appends_wait_for_capacity_and_go_on_when_space_returns() {
    let (memory, fs) = memory(1);
    let config = LogConfig {
        tail_bytes: 4_000,
        ..config(DIR)
    };
    let logs = open(&fs, &config, &[]);
    memory.set_capacity(0);
    let written = line(200);
    let log = logs.partition(id(0));
    let appender = thread::spawn({
        let log = log.clone();
        let written = written.clone();
        move || written.into_iter().for_each(|batch| log.append(batch))
    });
    wait_for(&logs, |health| *health == LogHealth::Full);
    // At most 4,000 bytes are unwritten, plus the one batch that exceeds the limit.
    assert!(log.log_end() <= Offset(8), "{} batches unwritten", log.log_end());
    memory.set_capacity(u64::MAX);
    appender.join().unwrap();
    assert!(all(&log) == written.iter().flat_map(content).collect::<Vec<u8>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_waiting_append_leaves_the_worker_to_others() {
    let (memory, fs) = memory(2);
    let config = LogConfig {
        tail_bytes: 4_000,
        ..config(DIR)
    };
    let logs = open(&fs, &config, &[]);
    memory.set_capacity(0);
    let log = logs.partition(id(0));
    let appender = tokio::spawn({
        let log = log.clone();
        async move { line(200).into_iter().for_each(|batch| log.append(batch)) }
    });
    // This task runs on the runtime's only worker thread, although the append is blocked on that thread.
    let mut health = logs.health();
    let other = tokio::spawn(async move {
        health.wait_for(|health| *health == LogHealth::Full).await.unwrap();
        memory.set_capacity(u64::MAX);
    });
    other.await.unwrap();
    appender.await.unwrap();
    assert_eq!(log.log_end(), Offset(200));
}

#[test]
fn closing_with_a_full_disk_does_not_wait_for_space() {
    let (memory, fs) = memory(3);
    let logs = open(&fs, &config(DIR), &[]);
    memory.set_capacity(0);
    logs.partition(id(0)).append(batch(Offset(0), 1, 100, 1, 1, 1));
    wait_for(&logs, |health| *health == LogHealth::Full);
    let job = logs.sync_job(vec![id(0)]);
    let job = thread::spawn(job);
    logs.close();
    assert!(job.join().unwrap().is_err());
}

#[test]
fn a_failed_write_ends_writing_but_not_reading() {
    let (memory, fs) = memory(4);
    let config = LogConfig {
        tail_bytes: 4_000,
        ..config(DIR)
    };
    let logs = open(&fs, &config, &[]);
    let log = logs.partition(id(0));
    let written = line(100);
    log.append(written[0].clone());
    let at = checkpoint(&logs, &[id(0)]).unwrap();
    memory.fail_write(0);
    log.append(written[1].clone());
    wait_for(&logs, |health| matches!(health, LogHealth::Failed(_)));
    // Appends don't wait for the writer after it has failed.
    written[2..].iter().for_each(|batch| log.append(batch.clone()));
    assert!(all(&log) == written.iter().flat_map(content).collect::<Vec<u8>>());
    for _ in 0..2 {
        assert!(checkpoint(&logs, &[id(0)]).is_err());
    }
    memory.crash();
    logs.close();
    let logs = open(&fs, &config, &at);
    assert!(all(&logs.partition(id(0))) == content(&written[0]));
}

#[test]
fn a_failed_sync_is_never_tried_again() {
    // Fail each sync in turn: of the segment, of the index, and of the directory.
    for sync in 0..3 {
        let (memory, fs) = memory(5 + sync);
        let logs = open(&fs, &config(DIR), &[]);
        let log = logs.partition(id(0));
        log.append(batch(Offset(0), 1, 100, 1, 1, 1));
        memory.fail_sync(sync);
        assert!(checkpoint(&logs, &[id(0)]).is_err());
        assert_matches!(&*logs.health().borrow(), LogHealth::Failed(_));
        let syncs = memory.syncs();
        assert!(checkpoint(&logs, &[id(0)]).is_err());
        assert_eq!(memory.syncs(), syncs);
    }
}

/// A failed write-back loses pages, and the sync after it succeeds.
#[test]
fn no_checkpoint_succeeds_after_a_failed_write_back() {
    let written = line(3);
    let wanted: Vec<u8> = written.iter().flat_map(content).collect();
    for failing_write in 0..12 {
        let (memory, fs) = memory(failing_write);
        let logs = open(&fs, &config(DIR), &[]);
        memory.fail_write(failing_write);
        for batch in &written {
            logs.partition(id(0)).append(batch.clone());
        }
        let Ok(at) = checkpoint(&logs, &[id(0)]).or_else(|_| checkpoint(&logs, &[id(0)])) else {
            continue;
        };
        memory.crash();
        logs.close();
        let logs = open(&fs, &config(DIR), &at);
        assert!(all(&logs.partition(id(0))) == wanted, "write {failing_write}");
    }
}
