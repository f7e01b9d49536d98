//! Producers that each have one record in flight at a time.

use crate::client::{Client, Route, TopicHandle, now_ns, producer};
use crate::meter::{Meter, percentiles, round};
use crate::workload::Load;
use anyhow::{Result, anyhow, ensure};
use serde_json::{Map, Value, json};
use std::time::Instant;

pub fn run(load: &Load) -> Result<Value> {
    let connect = |_| {
        let client = producer(&load.bootstrap, "0", &load.properties)?;
        Ok((client, load.open_topics(client)?[0]))
    };
    let producers = (0..load.producers).map(connect).collect::<Result<Vec<_>>>()?;
    let pool = load.payloads();
    let each = load.records / u64::from(load.producers);
    let send_all = |records| {
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            let pool = &pool;
            for (number, &(client, topic)) in (0..).zip(&producers) {
                let partition = number % load.partitions;
                threads.push(scope.spawn(move || send(load, client, topic, partition, pool, records)));
            }
            let mut times = Vec::new();
            for thread in threads {
                times.extend(thread.join().map_err(|_| anyhow!("a producer panicked"))??);
            }
            anyhow::Ok(times)
        })
    };
    send_all((each / 10).min(200))?;
    let meter = Meter::start(&load.pid);
    let start = Instant::now();
    let times = send_all(each)?;
    let records = times.len() as f64;
    let seconds = start.elapsed().as_secs_f64();
    let failed: u64 = producers.iter().map(|(client, _)| client.failed()).sum();
    let mut out = Map::new();
    out.insert("mode".into(), json!("latency"));
    out.insert("records".into(), json!(times.len()));
    out.insert("failed".into(), json!(failed));
    out.insert("size".into(), json!(load.size));
    out.insert("seconds".into(), json!(round(seconds, 3)));
    out.insert("records_s".into(), json!((records / seconds).round()));
    percentiles(times, &mut out);
    meter.report(0.0, &mut out);
    if let Some(cpu) = out.get("broker_cpu_s").and_then(Value::as_f64) {
        out.insert("broker_cpu_us_per_record".into(), json!(round(cpu * 1e6 / records, 1)));
    }
    Ok(Value::Object(out))
}

/// Sends records to a partition one at a time, each after the previous response. Returns their latencies in
/// nanoseconds.
pub fn send(
    load: &Load,
    client: Client,
    topic: TopicHandle,
    partition: u32,
    pool: &[Vec<u8>],
    records: u64,
) -> Result<Vec<u64>> {
    let deadline = now_ns() + load.seconds * 1_000_000_000;
    let mut times = Vec::with_capacity(records as usize);
    for value in pool.iter().cycle().take(records as usize) {
        let start = now_ns();
        let before = client.completed();
        let is_queued = client.send(topic, Route::Partition(partition), value, true)?;
        ensure!(is_queued, "the queue is full");
        while client.completed() == before {
            ensure!(now_ns() < deadline, "not finished after {} s", load.seconds);
            client.poll(1000);
        }
        times.push(now_ns() - start);
    }
    Ok(times)
}
