//! The rows that measure a quiet topic, while a consumer or a background job reads a backlog from the device.

use super::clients::{Batches, QuietTopic, RECORD_BYTES, joined, megabytes, write_for};
use super::report::{Per, Report, Window, counters};
use super::store::{HTTP, Store};
use crate::client::consumer;
use crate::compare::machine::evict;
use crate::partitions::until;
use crate::peer::{TIMEOUT, add_members, metric, script};
use anyhow::{Result, ensure};
use std::thread::sleep;
use std::time::{Duration, Instant};

const PARTITIONS: u32 = 12;
const REMOVED_BYTES: &str = "tessaridb_compaction_removed_bytes_total";
/// A job has begun once the device has read this much.
const FIRST_BYTES: f64 = 500_000.0;

/// Connects the quiet topic, and then drops the backlog from the page cache.
fn prepare(store: &Store) -> Result<QuietTopic> {
    let quiet = QuietTopic::new(store)?;
    store.sync()?;
    evict(&store.volumes[0], 0);
    Ok(quiet)
}

/// Reads the whole backlog, and repeats that until half of the row's time has passed. A partial pass would count
/// read-ahead that is never consumed.
pub fn consume(store: &Store, batches: Batches) -> Result<Report> {
    let load = batches.load(store, PARTITIONS)?;
    let records = write_for(&load, store.duration)?;
    // The last fetch of a pass finds no records, and must not delay the next pass.
    let client = consumer(&load.bootstrap, &["fetch.wait.max.ms=5".into()])?;
    client.topic(&load.topic)?;
    let quiet = prepare(store)?;
    let dir = store.volumes[0].clone();
    let duration = store.duration;
    let window = Window::open(store)?;
    let reader = std::thread::spawn(move || {
        let start = Instant::now();
        let mut received = 0;
        loop {
            let at_end = false;
            client.assign(&load.topic, PARTITIONS, at_end)?;
            let end = received + records;
            while received < end {
                ensure!(
                    start.elapsed() < duration + TIMEOUT,
                    "{} records are missing",
                    end - received
                );
                received += client.receive(100, (end - received).min(1000) as usize, |_| ()) as u64;
            }
            if start.elapsed() >= duration / 2 {
                return Ok(received);
            }
            evict(&dir, 0);
        }
    });
    let times = quiet.measure_until(|| reader.is_finished())?;
    let report = window.close(Per::Megabyte(megabytes(joined(reader.join())?)))?;
    Ok(report.with_latency(&times)?.with("backlog_mb", megabytes(records)))
}

/// Measures from the job's first reads until the job returns or the row's time is over.
fn beside(store: &Store, records: u64, job: impl FnOnce() -> Result<()> + Send + 'static) -> Result<Report> {
    let quiet = prepare(store)?;
    let read_bytes = || counters(store).map(|devices| devices[0].read_bytes);
    let before = read_bytes()?;
    let job = std::thread::spawn(job);
    until("the job reads from the device", || {
        Ok(job.is_finished() || read_bytes()? > before + FIRST_BYTES)
    })?;
    let window = Window::open(store)?;
    let times = quiet.measure_until(|| job.is_finished() || window.is_over())?;
    if job.is_finished() {
        joined(job.join())?;
    }
    let report = window.close(Per::Second)?;
    Ok(report.with_latency(&times)?.with("backlog_mb", megabytes(records)))
}

fn write_backlog(store: &Store) -> Result<u64> {
    write_for(&Batches::Small.load(store, PARTITIONS)?, store.duration)
}

fn await_metric(name: &str, least: u64) {
    while metric(HTTP, name) < least {
        sleep(Duration::from_millis(100));
    }
}

pub fn compaction(store: &Store) -> Result<Report> {
    let load = Batches::Small.load(store, PARTITIONS)?;
    // Both producers use the same sequence of keys.
    let old = write_for(&load, store.duration / 2)?;
    let new = write_for(&load, store.duration / 2)?;
    let program = store.program.clone();
    beside(store, old + new, move || {
        script(
            &program,
            HTTP,
            &format!("ALTER TOPIC {0} MAX LAG 1s; ALTER TOPIC {0} COMPACT", load.topic),
        )?;
        await_metric(REMOVED_BYTES, old.min(new) * RECORD_BYTES as u64);
        Ok(())
    })
}

pub fn scrub(store: &Store) -> Result<Report> {
    beside(store, write_backlog(store)?, || {
        await_metric("tessaridb_scrub_rounds_total", 1);
        Ok(())
    })
}

pub fn backup(store: &Store) -> Result<Report> {
    let program = store.program.clone();
    beside(store, write_backlog(store)?, move || {
        script(&program, HTTP, "ALTER STORE BACKUP; BACKUP STORE").map(drop)
    })
}

pub fn snapshot(store: &Store) -> Result<Report> {
    // New replicas would replay a Raft log that is this short. After a compaction, they must begin with a snapshot.
    store.script(
        "DEFINE TOPIC bench.bench.compacted PARTITIONS 1 BY id COMPACT MAX LAG 1s; \
         CREATE bench.bench.compacted = { id: 1 }; CREATE bench.bench.compacted = { id: 1 }",
    )?;
    let records = write_backlog(store)?;
    until("a topic is compacted", || Ok(metric(HTTP, REMOVED_BYTES) > 0))?;
    beside(store, records, || add_members(3, HTTP))
}
