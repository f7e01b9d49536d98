//! Clients that run for a time, instead of a number of records.

use super::store::Store;
use crate::client::Client;
use crate::e2e::Probe;
use crate::partitions::until;
use crate::produce::BulkProducer;
use crate::workload::{Load, Spread};
use anyhow::{Result, anyhow, ensure};
use serde_json::{Map, Value};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

/// The size of the values in batches.
pub const RECORD_BYTES: usize = 1024;

/// The megabytes of so many values in batches.
pub fn megabytes(records: u64) -> f64 {
    records as f64 * RECORD_BYTES as f64 / 1e6
}

/// The result of a thread that has been joined.
pub fn joined<T>(result: std::thread::Result<Result<T>>) -> Result<T> {
    result.map_err(|_| anyhow!("a client panicked"))?
}

/// How a producer batches its records.
#[derive(Clone, Copy)]
pub enum Batches {
    /// Up to `--batch-bytes`, with keys and idempotence.
    Small,
    /// Up to 1 MiB.
    Large,
}

impl Batches {
    /// Creates a topic, and returns the load that writes such batches to it.
    pub fn load(self, store: &Store, partitions: u32) -> Result<Load> {
        let (bytes, spread) = match self {
            Self::Small => (store.options.batch_bytes, Spread::Keyed),
            Self::Large => (1 << 20, Spread::RoundRobin),
        };
        // The queue is long enough for full batches, and short enough to drain soon after the row's end.
        let queue_kib = (bytes / 1024 * partitions * 10).clamp(8 << 10, 64 << 10);
        Ok(Load {
            spread,
            properties: vec![
                format!("batch.size={bytes}"),
                format!("queue.buffering.max.kbytes={queue_kib}"),
                format!("enable.idempotence={}", matches!(self, Self::Small)),
            ],
            ..store.topic(partitions, RECORD_BYTES)?
        })
    }
}

/// A producer of batches that runs in the background.
pub struct Writer {
    pub client: Client,
    must_stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<u64>>,
}

impl Writer {
    /// Returns once the first batch has its response.
    pub fn start(load: &Load) -> Result<Self> {
        // Leaked like its client, because the process ends with the row.
        let bulk = BulkProducer::new(Box::leak(Box::new(load.clone())))?;
        let client = bulk.client;
        let must_stop = Arc::new(AtomicBool::new(false));
        let flag = must_stop.clone();
        let thread = std::thread::spawn(move || bulk.send(u64::MAX, || flag.load(Relaxed)));
        while client.completed() == 0 && !thread.is_finished() {
            client.poll(1);
        }
        Ok(Self {
            client,
            must_stop,
            thread,
        })
    }

    /// Stops sending, and checks that every record is acknowledged. Returns their number.
    pub fn finish(self) -> Result<u64> {
        self.must_stop.store(true, Relaxed);
        let sent = joined(self.thread.join())?;
        until("all records have a response", || {
            self.client.poll(0);
            Ok(self.client.completed() == sent)
        })?;
        ensure!(self.client.failed() == 0, "{} records failed", self.client.failed());
        Ok(sent)
    }
}

/// Writes for a time. Returns the number of records.
pub fn write_for(load: &Load, duration: Duration) -> Result<u64> {
    let writer = Writer::start(load)?;
    std::thread::sleep(duration);
    writer.finish()
}

/// A topic with 200 records of 100 bytes a second. Their time counts from the producer to the consumer.
pub struct QuietTopic(Probe<'static>);

impl QuietTopic {
    /// Creates the topic, and connects its clients.
    pub fn new(store: &Store) -> Result<Self> {
        let mut load = store.topic(1, 100)?;
        load.rate = 200;
        load.seconds += store.duration.as_secs();
        Probe::new(Box::leak(Box::new(load))).map(Self)
    }

    /// Sends records until `is_over`, and checks that all arrive. Returns the percentiles of their times.
    pub fn measure_until(self, is_over: impl Fn() -> bool) -> Result<Map<String, Value>> {
        let result = self.0.measure_until(is_over)?;
        ensure!(result["failed"] == 0, "{} quiet records failed", result["failed"]);
        Ok(result)
    }
}
