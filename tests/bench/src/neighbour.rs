//! From produce to consume on a quiet topic, while another topic is written at full speed.

use crate::e2e::Probe;
use crate::meter::round;
use crate::produce::BulkProducer;
use crate::workload::{Load, Spread, topic_name};
use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The busy producer has filled all queues after this time.
const LEAD: Duration = Duration::from_millis(300);

pub fn run(load: &Load) -> Result<Value> {
    let busy = Load {
        topic: topic_name(&load.topic, 1),
        partitions: 12,
        size: 1024,
        spread: Spread::RoundRobin,
        ..load.clone()
    };
    let bulk = BulkProducer::new(&busy)?;
    let probe = Probe::new(load)?;
    let client = bulk.client;
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sending = scope.spawn(move || bulk.send(u64::MAX, || is_over.load(Relaxed)));
        std::thread::sleep(LEAD);
        let start = Instant::now();
        let before = client.acked();
        let measured = probe.measure();
        let bytes = (client.acked() - before) as f64 * busy.size as f64;
        let mb_s = bytes / 1e6 / start.elapsed().as_secs_f64();
        is_over.store(true, Relaxed);
        sending.join().map_err(|_| anyhow!("the busy producer panicked"))??;
        ensure!(client.failed() == 0, "records of the busy topic failed");
        let mut out = measured?;
        out.insert("busy_mb_s".into(), json!(round(mb_s, 1)));
        Ok(Value::Object(out))
    })
}
