//! Measures the throughput of partition logs: appends, reads, checkpoints and opening. Plain writes and reads of the
//! same bytes are the baseline.
//!
//! ```text
//! cargo bench -p partition-log --bench log_throughput -- [directory] [MiB] [bytes per batch] [partitions]
//! ```
//!
//! The CPU time is that of the whole process, in seconds per GB.

use bytes::Bytes;
use partition_log::Offset;
use partition_log::{LogCheckpoint, LogConfig, Logs, StampedBatch};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;
use storage::fs::{Disk, FileSystem};
use storage::ids::{PartitionId, TopicId};

const MIB: usize = 1 << 20;
const CHECKPOINT: usize = 64 * MIB;

fn main() {
    let mut args = std::env::args().skip(1).filter(|argument| argument != "--bench");
    let dir = PathBuf::from(
        args.next()
            .unwrap_or_else(|| format!("{}/log_throughput", env!("CARGO_TARGET_TMPDIR"))),
    );
    let total = args.next().map_or(2048, |n| n.parse().expect("MiB")) * MIB;
    let mut only = args.map(|n| n.parse().expect("a number"));
    let sizes = only
        .next()
        .map_or_else(|| vec![1024, 16 * 1024, 256 * 1024], |n| vec![n]);
    let counts = only.next().map_or_else(|| vec![1, 12, 1000], |n| vec![n]);
    for size in sizes {
        raw(&dir, total, size);
        for partitions in counts.iter().copied() {
            logs(&dir, total, size, partitions);
        }
    }
    clear(&dir);
}

fn clear(dir: &Path) {
    Disk.remove_dir(dir).expect("remove");
}

#[allow(unsafe_code)]
fn cpu() -> f64 {
    // SAFETY: `rusage` is plain data, for which zeros are valid, and the call fills it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &mut usage);
        usage
    };
    let seconds = |t: libc::timeval| t.tv_sec as f64 + t.tv_usec as f64 / 1e6;
    seconds(usage.ru_utime) + seconds(usage.ru_stime)
}

/// Writes and deletes a file, so that the system has already mapped the memory that the page cache will take. Otherwise
/// a run would pay for the first touch of that memory, which on virtual machines costs several times as much as a
/// write.
fn warm(dir: &Path, total: usize) {
    clear(dir);
    Disk.create_dir(dir).expect("directory");
    let path = dir.join("warm");
    let file = Disk.create(&path).expect("file");
    let part = vec![7; MIB];
    for n in 0..total / MIB {
        file.write_all_at(&part, (n * MIB) as u64).expect("write");
    }
    Disk.remove(&path).expect("remove");
}

/// Calls `run`, and prints its throughput in MB/s and its CPU time in s/GB.
fn measure<T>(what: &str, bytes: usize, run: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let cpu_began = cpu();
    let result = run();
    let seconds = began.elapsed().as_secs_f64();
    let cpu = cpu() - cpu_began;
    let gb = bytes as f64 / 1e9;
    println!("{what:<60} {:>8.0} MB/s {:>7.3} CPU s/GB", gb * 1e3 / seconds, cpu / gb);
    result
}

/// The baseline without partition logs: plain writes of 1 MiB with continuous write-back and a sync at each checkpoint,
/// then plain reads.
fn raw(dir: &Path, total: usize, size: usize) {
    warm(dir, total);
    let file = Disk.create(&dir.join("raw")).expect("file");
    let part = vec![7; size];
    let parts = MIB / size;
    measure(&format!("raw writes of {parts} x {size}"), total, || {
        for n in 0..total / MIB {
            let mut slices: Vec<IoSlice<'_>> = (0..parts).map(|_| IoSlice::new(&part)).collect();
            file.write_all_vectored_at(&mut slices, (n * MIB) as u64)
                .expect("write");
            if n % 4 == 3 {
                file.write_back(((n - 3) * MIB) as u64, 4 * MIB as u64);
            }
            if ((n + 1) * MIB).is_multiple_of(CHECKPOINT) {
                file.sync_data().expect("sync");
            }
        }
    });
    let mut buf = vec![0; MIB];
    measure("raw reads of 1 MiB", total, || {
        for n in 0..total / MIB {
            file.read_exact_at(&mut buf, (n * MIB) as u64).expect("read");
        }
    });
}

fn logs(dir: &Path, total: usize, size: usize, partitions: usize) {
    warm(dir, total);
    let fs: Arc<dyn FileSystem> = Arc::new(Disk);
    let config = LogConfig {
        dir: dir.to_owned(),
        segment_bytes: 512 * MIB as u64,
        index_interval: 4096,
        tail_bytes: 64 * MIB,
        read_buffer_bytes: 64 * MIB,
        extents: None,
    };
    let name = |what: &str| format!("{what}, batches of {size}, {partitions} partitions");
    let logs = Logs::open(fs.clone(), config.clone(), Vec::new()).expect("open");
    let ids: Vec<PartitionId> = (0..partitions as u32)
        .map(|index| PartitionId {
            topic: TopicId(1),
            index,
        })
        .collect();
    let each: Vec<_> = ids.iter().map(|id| logs.partition(*id)).collect();
    let batch = Batch::new(size);
    let batches = total / size;
    let mut ends = vec![0; partitions];
    let mut sync_seconds = Vec::new();
    let began = Instant::now();
    let mut checkpoints = measure(&name("append with checkpoints"), total, || {
        let mut job = None;
        for n in 0..batches {
            let p = n % partitions;
            let append_ms = began.elapsed().as_millis() as i64;
            each[p].append(batch.stamped(ends[p], append_ms));
            ends[p] += 1;
            if ((n + 1) * size).is_multiple_of(CHECKPOINT) {
                finish(job.take(), &mut sync_seconds);
                let sync = logs.sync_job(ids.clone());
                job = Some(std::thread::spawn(move || {
                    let began = Instant::now();
                    sync().expect("sync");
                    began.elapsed().as_secs_f64()
                }));
            }
        }
        finish(job, &mut sync_seconds);
        checkpoint(&logs, &ids)
    });
    sync_seconds.sort_by(f64::total_cmp);
    if let Some(most) = sync_seconds.last() {
        let median = sync_seconds[sync_seconds.len() / 2];
        println!(
            "    checkpoint of 64 MiB: p50 {:.1} ms, most {:.1} ms",
            median * 1e3,
            most * 1e3
        );
    }
    for max in [64 * 1024, MIB] {
        measure(&name(&format!("read {max} at a time")), total, || consume(&each, max));
    }
    drop(each);
    logs.close();
    drop(logs);
    for kind in ["as closed", "1 MiB more than the checkpoint"] {
        let began = Instant::now();
        let logs = Logs::open(fs.clone(), config.clone(), checkpoints.clone()).expect("open");
        println!("    open, {kind}: {:.1} ms", began.elapsed().as_secs_f64() * 1e3);
        let each: Vec<_> = ids.iter().map(|id| logs.partition(*id)).collect();
        measure(&name("first read after open"), total, || consume(&each, MIB));
        checkpoints = checkpoint(&logs, &ids);
        for n in 0..MIB.max(partitions * size) / size {
            let p = n % partitions;
            each[p].append(batch.stamped(each[p].log_end().0, 0));
        }
        logs.close();
    }
}

/// A template batch that is appended repeatedly, each time with a new offset.
struct Batch {
    head: [u8; 61],
    body: Bytes,
}

impl Batch {
    fn new(size: usize) -> Self {
        let body = Bytes::from(vec![7u8; size - 61]);
        let mut head = [0; 61];
        head[8..12].copy_from_slice(&(size as u32 - 12).to_be_bytes());
        head[16] = 2;
        head[57..].copy_from_slice(&1u32.to_be_bytes());
        let mut crc = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        crc.update(&head[21..]);
        crc.update(&body);
        head[17..21].copy_from_slice(&(crc.finalize() as u32).to_be_bytes());
        Self { head, body }
    }

    fn stamped(&self, base: i64, append_ms: i64) -> StampedBatch {
        let mut head = self.head;
        head[..8].copy_from_slice(&base.to_be_bytes());
        StampedBatch {
            head: Bytes::copy_from_slice(&head),
            rest: self.body.clone(),
            base_offset: Offset(base),
            last_offset: Offset(base),
            leader_epoch: 0,
            append_ms,
            max_timestamp: 0,
            extent: None,
        }
    }
}

fn finish(job: Option<std::thread::JoinHandle<f64>>, seconds: &mut Vec<f64>) {
    if let Some(job) = job {
        seconds.push(job.join().expect("sync"));
    }
}

fn checkpoint(logs: &Logs, ids: &[PartitionId]) -> Vec<(PartitionId, LogCheckpoint)> {
    let sync = logs.sync_job(ids.to_vec());
    let at = ids.iter().map(|id| (*id, logs.partition(*id).checkpoint())).collect();
    sync().expect("sync");
    at
}

/// Reads all partitions from start to end, `max` bytes at a time.
fn consume(logs: &[Arc<partition_log::PartitionLog>], max: usize) {
    for log in logs {
        let mut at = log.log_start();
        while at < log.log_end() {
            at = log.read(at, max).expect("read").next;
        }
    }
}
