//! As fast as the broker takes records.

use crate::client::{Client, Route, TopicHandle, producer};
use crate::meter::{Meter, round};
use crate::workload::{Load, Mode, Spread};
use anyhow::Result;
use serde_json::{Map, Value, json};
use std::time::{Duration, Instant};

/// A producer that keeps its queue full.
pub struct BulkProducer<'a> {
    /// Its client.
    pub client: Client,
    load: &'a Load,
    topics: Vec<TopicHandle>,
    /// The record values. They are never freed, because queued records point into them.
    pool: &'static [Vec<u8>],
}

impl<'a> BulkProducer<'a> {
    /// Connects, and prepares the topics.
    pub fn new(load: &'a Load) -> Result<Self> {
        let client = producer(&load.bootstrap, "5", &load.properties)?;
        Ok(Self {
            client,
            load,
            topics: load.open_topics(client)?,
            pool: load.payloads().leak(),
        })
    }

    /// Sends `records` to each topic, or fewer if it must give up. Returns their total number.
    pub fn send(&self, records: u64, must_give_up: impl Fn() -> bool) -> Result<u64> {
        let together = if self.load.mode == Mode::Turns {
            1
        } else {
            self.topics.len()
        };
        self.topics
            .chunks(together)
            .map(|topics| self.send_to(topics, records, &must_give_up))
            .sum()
    }

    fn send_to(&self, topics: &[TopicHandle], records: u64, must_give_up: impl Fn() -> bool) -> Result<u64> {
        let mut sent = 0;
        let start = Instant::now();
        for number in 0..records {
            let value = &self.pool[number as usize % self.pool.len()];
            let key = number.to_le_bytes();
            let route = match self.load.spread {
                Spread::RoundRobin => Route::Partition((number % u64::from(self.load.partitions)) as u32),
                Spread::Keyed => Route::Key(&key),
                Spread::Any => Route::Any,
            };
            for topic in topics {
                while !self.client.send(*topic, route, value, false)? {
                    self.client.poll(5);
                    if must_give_up() {
                        return Ok(sent);
                    }
                }
                sent += 1;
            }
            if number % 1024 == 0 {
                if let Some(mb_s) = self.load.max_mb_s {
                    let due = Duration::from_secs_f64(sent as f64 * self.load.size as f64 / 1e6 / mb_s);
                    std::thread::sleep(due.saturating_sub(start.elapsed()));
                }
                self.client.poll(0);
                if must_give_up() {
                    break;
                }
            }
        }
        Ok(sent)
    }
}

pub fn run(load: &Load) -> Result<Value> {
    let bulk = BulkProducer::new(load)?;
    let client = bulk.client;
    let meter = Meter::start(&load.pid);
    let start = Instant::now();
    let is_late = || start.elapsed() > Duration::from_secs(load.seconds);
    let sent = bulk.send(load.records, is_late)?;
    while client.completed() < sent && !is_late() {
        client.poll(10);
    }
    let seconds = start.elapsed().as_secs_f64();
    let acked = client.acked();
    let bytes = acked as f64 * load.size as f64;
    let mut out = Map::new();
    out.insert("mode".into(), json!("produce"));
    out.insert("records".into(), json!(acked));
    out.insert("failed".into(), json!(sent - acked));
    out.insert("size".into(), json!(load.size));
    out.insert("partitions".into(), json!(load.partitions));
    out.insert("seconds".into(), json!(round(seconds, 3)));
    out.insert("records_s".into(), json!((acked as f64 / seconds).round()));
    out.insert("mb_s".into(), json!(round(bytes / 1e6 / seconds, 1)));
    meter.report(bytes, &mut out);
    Ok(Value::Object(out))
}
