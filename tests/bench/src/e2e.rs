//! From produce to consume at a steady rate; each record carries the moment it was handed to the client.

use crate::client::{Client, Route, TopicHandle, consumer, now_ns, producer};
use crate::meter::{Meter, percentiles, round};
use crate::workload::{Load, topic_name};
use anyhow::{Result, anyhow, ensure};
use serde_json::{Map, Value, json};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A producer, and a consumer that waits for its records.
pub struct Probe<'a> {
    load: &'a Load,
    sender: Client,
    topic: TopicHandle,
    /// The number of records, once all are sent.
    total: Arc<OnceLock<u64>>,
    /// Returns the time of each record in nanoseconds.
    received: JoinHandle<Vec<u64>>,
}

impl<'a> Probe<'a> {
    /// Connects both.
    pub fn new(load: &'a Load) -> Result<Self> {
        let sender = producer(&load.bootstrap, "0", &load.properties)?;
        let topic = load.open_topics(sender)?[0];
        let reader = consumer(&load.bootstrap, &[])?;
        reader.assign(&load.topic, load.partitions, true)?;
        let total = Arc::new(OnceLock::new());
        let wanted = total.clone();
        let received = std::thread::spawn(move || {
            let mut times = Vec::new();
            let mut idle = 0;
            while wanted
                .get()
                .is_none_or(|wanted| (times.len() as u64) < *wanted && idle < 1000)
            {
                let n = reader.receive(10, 1, |value| {
                    if let Some(sent) = value.first_chunk::<8>() {
                        times.push(now_ns().saturating_sub(u64::from_le_bytes(*sent)));
                    }
                });
                idle = if n == 0 && wanted.get().is_some() { idle + 1 } else { 0 };
            }
            times
        });
        // The consumer's first fetch must be waiting before the clock runs.
        std::thread::sleep(Duration::from_millis(1500));
        Ok(Self {
            load,
            sender,
            topic,
            total,
            received,
        })
    }

    /// Sends all records, and reports their times.
    pub fn measure(self) -> Result<Map<String, Value>> {
        self.measure_until(|| false)
    }

    /// Like [`Self::measure`], but sends no more records once `is_over`.
    pub fn measure_until(self, is_over: impl Fn() -> bool) -> Result<Map<String, Value>> {
        let Self { load, sender, .. } = self;
        let mut body = vec![b' '; load.size.max(16)];
        let meter = Meter::start(&load.pid);
        let start = Instant::now();
        let mut sent = 0;
        while sent < load.records && !is_over() {
            let due = Duration::from_nanos(sent * 1_000_000_000 / load.rate);
            while let Some(wait) = due.checked_sub(start.elapsed()) {
                std::thread::sleep(wait);
            }
            body[..8].copy_from_slice(&now_ns().to_le_bytes());
            let partition = Route::Partition((sent % u64::from(load.partitions)) as u32);
            ensure!(sender.send(self.topic, partition, &body, true)?, "the queue is full");
            sender.poll(0);
            sent += 1;
        }
        self.total.get_or_init(|| sent);
        let limit = Duration::from_secs(load.seconds);
        while sender.completed() < sent && start.elapsed() < limit {
            sender.poll(10);
        }
        let seconds = start.elapsed().as_secs_f64();
        let times = self.received.join().map_err(|_| anyhow!("the reader panicked"))?;
        let mut out = Map::new();
        out.insert("mode".into(), json!("e2e"));
        out.insert("records".into(), json!(times.len()));
        out.insert("failed".into(), json!(sent.abs_diff(times.len() as u64)));
        out.insert("seconds".into(), json!(round(seconds, 3)));
        out.insert("rate".into(), json!(load.rate));
        out.insert("size".into(), json!(body.len()));
        percentiles(times, &mut out);
        meter.report(0.0, &mut out);
        if let Some(cpu) = out.get("broker_cpu_s").and_then(Value::as_f64) {
            out.insert("broker_cores".into(), json!(round(cpu / seconds, 3)));
        }
        Ok(out)
    }
}

/// Runs a probe on each topic. The times are those of the first.
pub fn run(load: &Load) -> Result<Value> {
    let loads = Vec::from_iter((0..load.topics).map(|number| Load {
        topic: topic_name(&load.topic, number),
        topics: 1,
        ..load.clone()
    }));
    let mut results = std::thread::scope(|scope| {
        let probes = Vec::from_iter(loads.iter().map(|load| scope.spawn(|| Probe::new(load)?.measure())));
        probes
            .into_iter()
            .map(|probe| probe.join().map_err(|_| anyhow!("a probe panicked"))?)
            .collect::<Result<Vec<_>>>()
    })?;
    for key in ["records", "failed"] {
        results[0][key] = json!(results.iter().filter_map(|result| result[key].as_u64()).sum::<u64>());
    }
    Ok(results.swap_remove(0).into())
}
