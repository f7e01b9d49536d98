//! Java's share consumers work off a topic: see `QueueWorkers.java`.

use crate::failover::leader_pid;
use crate::java::java;
use crate::meter::Meter;
use crate::workload::{Load, Mode};
use anyhow::{Context, Result};
use serde_json::{Map, Value, json};

pub fn run(load: &Load) -> Result<Value> {
    let mut command = java()?;
    // The optimising compiler would take one of the cores for the whole round.
    command.arg("-XX:TieredStopAtLevel=1");
    command.arg(harness::paths::root().join("tests/bench/QueueWorkers.java"));
    command.args([
        &load.bootstrap,
        &load.topic,
        &load.workers.to_string(),
        &load.records.to_string(),
    ]);
    if load.mode == Mode::QueueFailover {
        command.arg(leader_pid(load)?.to_string());
    }
    let meter = Meter::start(&load.pid);
    let output = command.output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let result = printed
        .lines()
        .find_map(|line| line.strip_prefix("result ")?.split_once(' '));
    let (rate, pause_ms) = result.with_context(|| format!("{printed}{}", String::from_utf8_lossy(&output.stderr)))?;
    let mut out = Map::new();
    out.insert("records".into(), json!(load.records));
    out.insert("failed".into(), json!(0));
    out.insert("records_s".into(), json!(rate.parse::<u64>()?));
    out.insert("pause_ms".into(), json!(pause_ms.parse::<u64>()?));
    meter.report(0.0, &mut out);
    Ok(out.into())
}
