//! Counts what a node reads, writes and syncs.

use super::{HTTP, Store, run_all};
use crate::client::{Route, producer};
use crate::compare::machine::evict;
use crate::meter::{Usage, usage_of};
use crate::partitions::until;
use crate::peer::metric;
use crate::volume::sync;
use crate::workload::{Load, Mode, Spread};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};

const RECORD_BYTES: usize = 1024;
const MIXED_BYTES_PER_SECOND: f64 = 10e6;

fn usage(store: &Store) -> Result<Usage> {
    usage_of(&store.nodes.pids()).context("the node has ended")
}

/// Batches of 16 KiB from an idempotent producer.
fn small_batches(topic: Load, records: u64) -> Load {
    Load {
        records,
        size: RECORD_BYTES,
        spread: Spread::Keyed,
        properties: vec!["batch.size=16384".into(), "enable.idempotence=true".into()],
        ..topic
    }
}

/// The bytes that the node's system calls take from files, for each byte of a cold backlog.
pub fn read_per_byte(store: &Store) -> Result<f64> {
    let load = small_batches(store.topic("t", 12)?, 200_000);
    run_all(&load)?;
    let unwritten = r#"tessaridb_memory_used_bytes{budget="unwritten_records"}"#;
    until("all records are in files", || Ok(metric(HTTP, unwritten) == 0))?;
    sync(store.scratch.path())?;
    evict(store.scratch.path(), 0);
    let sent = || metric(HTTP, "tessaridb_read_bytes_total") as f64;
    let (read_before, sent_before) = (usage(store)?.read_by_calls, sent());
    run_all(&Load {
        mode: Mode::Consume,
        properties: Vec::new(),
        ..load
    })?;
    Ok((usage(store)?.read_by_calls - read_before) / (sent() - sent_before))
}

/// The bytes that the node writes for each byte of values, once it could reuse the files of its write-ahead log.
pub fn written_per_byte(store: &Store) -> Result<f64> {
    let load = store.topic("t", 1)?;
    // Each record is a batch.
    let client = producer(&load.bootstrap, "0", &["batch.num.messages=1".into()])?;
    let topic = client.topic(&load.topic)?;
    let value = vec![b'x'; 70_000];
    let write_for = |seconds: f64| {
        let start = Instant::now();
        let mut bytes = 0.0;
        for size in std::iter::repeat_n(16_000, 100).chain([value.len()]).cycle() {
            let due = Duration::from_secs_f64(bytes / MIXED_BYTES_PER_SECOND);
            if due.as_secs_f64() >= seconds {
                break;
            }
            std::thread::sleep(due.saturating_sub(start.elapsed()));
            let is_queued = client.send(topic, Route::Partition(0), &value[..size], true)?;
            ensure!(is_queued && client.failed() == 0, "the node does not take the records");
            client.poll(0);
            bytes += size as f64;
        }
        Ok(bytes)
    };
    write_for(120.0)?;
    let before = usage(store)?.written;
    let bytes = write_for(60.0)?;
    Ok((usage(store)?.written - before) / bytes)
}

/// The batches that share a sync of the write-ahead log.
pub fn batches_per_sync(store: &Store) -> Result<f64> {
    let load = small_batches(store.topic("t", 100)?, 100_000);
    let counts = || {
        let names = [
            "tessaridb_appended_batches_total",
            "tessaridb_write_ahead_log_sync_seconds_count",
        ];
        names.map(|name| metric(HTTP, name) as f64)
    };
    let [earlier_batches, earlier_syncs] = counts();
    run_all(&load)?;
    let [batches, syncs] = counts();
    Ok((batches - earlier_batches) / (syncs - earlier_syncs))
}
