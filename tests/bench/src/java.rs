//! Kafka's own `kafka-producer-perf-test`, with its defaults: batches of 16 KiB, idempotence and acks=all.

use crate::apache::kafka_home;
use crate::client::producer;
use crate::meter::{Meter, round};
use crate::workload::Load;
use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use std::process::Command;

/// Java with Kafka's jars.
pub fn java() -> Result<Command> {
    let mut command = Command::new("java");
    command
        .args(["-Xmx512M", "-cp"])
        .arg(kafka_home(&std::env::current_dir()?)?.join("libs/*"));
    Ok(command)
}

/// The command line of the load's producer.
pub fn producer_command(load: &Load) -> Result<Command> {
    let mut command = java()?;
    command.args(["org.apache.kafka.tools.ProducerPerformance", "--throughput=-1"]);
    command.args([
        "--topic",
        &load.topic,
        "--num-records",
        &load.records.to_string(),
        "--record-size",
        &load.size.to_string(),
    ]);
    command.args(["--command-property", &format!("bootstrap.servers={}", load.bootstrap)]);
    command.args(load.java_config.iter().map(|file| format!("--command-config={file}")));
    Ok(command)
}

pub fn run(load: &Load) -> Result<Value> {
    if load.create {
        producer(&load.bootstrap, "0", &[])?.create_topic(&load.topic, load.partitions)?;
    }
    let mut command = producer_command(load)?;
    let meter = Meter::start(&load.pid);
    let output = command.output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let summary = printed.lines().rev().find_map(parse_summary);
    let (records, rate) = summary.with_context(|| format!("{printed}{}", String::from_utf8_lossy(&output.stderr)))?;

    let mut out = Map::new();
    out.insert("mode".into(), json!("java"));
    out.insert("records".into(), json!(records));
    out.insert("failed".into(), json!(load.records - records));
    out.insert("mb_s".into(), json!(round(rate * load.size as f64 / 1e6, 1)));
    meter.report(records as f64 * load.size as f64, &mut out);
    Ok(out.into())
}

/// Reads `500000 records sent, 81234.5 records/sec ..`.
pub fn parse_summary(line: &str) -> Option<(u64, f64)> {
    let (records, rest) = line.split_once(" records sent, ")?;
    Some((records.parse().ok()?, rest.split(' ').next()?.parse().ok()?))
}
