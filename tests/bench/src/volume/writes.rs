//! The rows that measure producers.

use super::clients::{Batches, QuietTopic, RECORD_BYTES, Writer, joined, megabytes, write_for};
use super::report::{Per, Report, Window};
use super::store::Store;
use crate::client::{Client, TopicHandle, producer};
use crate::meter::{median, percentiles};
use crate::workload::Load;
use crate::{java, latency};
use anyhow::{Context, Result, ensure};
use harness::daemon::Daemon;
use serde_json::Map;
use std::thread::sleep;
use std::time::Duration;

const LONE_RECORD_BYTES: usize = 16_000;
/// The JVM of a producer compiles its code in this time.
const JAVA_WARM_UP: Duration = Duration::from_secs(3);

/// Producers that each have one record in flight at a time.
struct WaitingProducers {
    load: Load,
    clients: Vec<(Client, TopicHandle)>,
    values: Vec<Vec<u8>>,
}

impl WaitingProducers {
    fn connect(load: Load, count: usize) -> Result<Self> {
        let connect = |_| {
            let client = producer(&load.bootstrap, "0", &[])?;
            Ok((client, client.topic(&load.topic)?))
        };
        Ok(Self {
            clients: (0..count).map(connect).collect::<Result<_>>()?,
            values: load.payloads(),
            load,
        })
    }

    /// Measures without a warm-up. The first records get their own figure, since a median would hide a slow start.
    fn measure(&self, store: &Store, mean_pause: Duration) -> Result<Report> {
        let Self { load, values, .. } = self;
        let window = Window::open(store)?;
        let send = |client: Client, topic, partition| {
            let mut times = Vec::new();
            for value in values.chunks(1).cycle().take_while(|_| !window.is_over()) {
                sleep(mean_pause.mul_f64(rand::random_range(0.0..2.0)));
                times.extend(latency::send(load, client, topic, partition, value, 1)?);
            }
            ensure!(client.failed() == 0, "{} records failed", client.failed());
            Ok(times)
        };
        let times = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (number, &(client, topic)) in (0..).zip(&self.clients) {
                threads.push(scope.spawn(move || send(client, topic, number % load.partitions)));
            }
            Result::<Vec<_>>::from_iter(threads.into_iter().map(|thread| joined(thread.join())))
        })?;
        let times = times.concat();
        let report = window.close(Per::Record(times.len()))?;
        let first = median(times.iter().take(100).map(|ns| *ns as f64 / 1e6).collect());
        let mut all = Map::new();
        percentiles(times, &mut all);
        let report = report.with_latency(&all)?;
        Ok(report.with("first_100_p50_ms", first.context("no record was measured")?))
    }
}

pub fn first_record(store: &Store) -> Result<Report> {
    WaitingProducers::connect(store.topic(1, LONE_RECORD_BYTES)?, 1)?.measure(store, Duration::ZERO)
}

pub fn mixed(store: &Store) -> Result<Report> {
    let small = WaitingProducers::connect(store.topic(1, RECORD_BYTES)?, 1)?;
    let large = Writer::start(&Load {
        max_mb_s: Some(5.0),
        ..Batches::Large.load(store, 1)?
    })?;
    let report = small.measure(store, Duration::ZERO)?;
    large.finish()?;
    Ok(report)
}

pub fn after_bulk(store: &Store) -> Result<Report> {
    let small = WaitingProducers::connect(store.topic(1, LONE_RECORD_BYTES)?, 1)?;
    write_for(&Batches::Large.load(store, 12)?, store.duration / 2)?;
    sleep(Duration::from_secs(1));
    small.measure(store, Duration::ZERO)
}

pub fn many_producers(store: &Store, mean_pause: Duration) -> Result<Report> {
    WaitingProducers::connect(store.topic(12, 200)?, 32)?.measure(store, mean_pause)
}

pub fn rate(store: &Store, batches: Batches, partitions: u32) -> Result<Report> {
    let writer = Writer::start(&batches.load(store, partitions)?)?;
    let window = Window::open(store)?;
    let before = writer.client.acked();
    sleep(store.duration);
    window.close(Per::Megabyte(megabytes(writer.finish()? - before)))
}

pub fn neighbour(store: &Store) -> Result<Report> {
    let quiet = QuietTopic::new(store)?;
    let writer = Writer::start(&Batches::Large.load(store, 12)?)?;
    let window = Window::open(store)?;
    let before = writer.client.acked();
    let times = quiet.measure_until(|| window.is_over())?;
    let report = window.close(Per::Megabyte(megabytes(writer.finish()? - before)))?;
    report.with_latency(&times)
}

/// Kafka's tool has no time limit. So this adds up its progress reports, and then kills it.
pub fn java_rate(store: &Store, partitions: u32) -> Result<Report> {
    let mut command = java::producer_command(&Load {
        records: 1_000_000_000,
        ..store.topic(partitions, RECORD_BYTES)?
    })?;
    let log = store.scratch.path().join("java.log");
    let mut process = Daemon::spawn(command.arg("--reporting-interval=20"), &log)?;
    let acked = || {
        let printed = std::fs::read_to_string(&log)?;
        let failure = printed.lines().find(|line| line.contains("Exception"));
        ensure!(failure.is_none(), "a record failed: {}", failure.unwrap_or_default());
        let reports = printed.lines().filter_map(java::parse_summary);
        Ok(reports.map(|(records, _)| records).sum::<u64>())
    };
    process.until_ready(|| !matches!(acked(), Ok(0)))?;
    sleep(JAVA_WARM_UP);
    // The writes of the warm-up must not be counted.
    process.signal(libc::SIGSTOP);
    store.sync()?;
    process.signal(libc::SIGCONT);
    let window = Window::open(store)?;
    let before = acked()?;
    sleep(store.duration);
    let records = acked()? - before;
    ensure!(process.exit_status().is_none(), "Java's producer has ended early");
    process.signal(libc::SIGKILL);
    window.close(Per::Megabyte(megabytes(records)))
}
