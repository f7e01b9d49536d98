//! A long run at a fixed rate, with retention and with consumers that lag so far that they read from the device.

use super::clients::{Batches, QuietTopic, Writer, joined, megabytes};
use super::report::{Per, Report, Window};
use super::store::Store;
use crate::client::{Client, consumer};
use crate::compare::machine::{disk_gb, evict_file, files};
use crate::workload::Load;
use anyhow::{Result, ensure};
use std::collections::VecDeque;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The rate of each of the two topics.
const MB_S: f64 = 12.5;
/// The consumers lag by this time, or by a quarter of a short run. The retention is twice the lag.
const MAX_LAG: Duration = Duration::from_secs(60);

pub fn measure(store: &Store) -> Result<Report> {
    let lag = MAX_LAG.min(store.duration / 4);
    let mut loads = [Batches::Small.load(store, 12)?, Batches::Large.load(store, 1)?];
    for load in &mut loads {
        load.max_mb_s = Some(MB_S);
        store.script(&format!("ALTER TOPIC {} RETAIN {}ms", load.topic, 2 * lag.as_millis()))?;
    }
    let quiet = QuietTopic::new(store)?;
    let window = Window::open(store)?;
    let end = Instant::now() + store.duration;
    let mut writers = Vec::new();
    let mut readers = Vec::new();
    for load in loads {
        let writer = Writer::start(&load)?;
        let producer = writer.client;
        writers.push(writer);
        readers.push(std::thread::spawn(move || follow(&load, producer, lag, end)));
    }
    let dir = store.volumes[0].clone();
    std::thread::spawn(move || keep_cold(&dir, lag, end));
    let times = quiet.measure_until(|| readers.iter().any(|reader| reader.is_finished()))?;
    // A reader that has failed comes first, so that its error does not wait for the end of the other reader.
    readers.sort_by_key(|reader| !reader.is_finished());
    let consumed = readers.into_iter().map(|reader| joined(reader.join()));
    let consumed = megabytes(consumed.sum::<Result<_>>()?);
    let written = megabytes(writers.into_iter().map(Writer::finish).sum::<Result<_>>()?);
    let report = window.close(Per::Megabyte(written))?.with_latency(&times)?;
    Ok(report
        .with("consumed_share", consumed / written)
        .with("stored_gb", disk_gb(&store.volumes[0])))
}

/// Consumes each record `lag` after its acknowledgement. Returns the number of records.
fn follow(load: &Load, producer: Client, lag: Duration, end: Instant) -> Result<u64> {
    // With a long queue, the client would fetch the records while they are still cached.
    let properties = ["queued.max.messages.kbytes=4096", "auto.offset.reset=error"];
    let client = consumer(&load.bootstrap, &properties.map(String::from))?;
    let at_end = false;
    client.assign(&load.topic, load.partitions, at_end)?;
    let mut history = VecDeque::new();
    let mut received = 0;
    while Instant::now() < end {
        sleep(Duration::from_millis(20));
        history.push_back((Instant::now(), producer.acked()));
        while let Some(&(time, acked)) = history.front()
            && time.elapsed() >= lag
        {
            ensure!(time.elapsed() < 2 * lag, "the consumer has fallen behind the retention");
            if received < acked {
                received += client.receive(10, (acked - received) as usize, |_| ()) as u64;
            }
            if received < acked {
                break;
            }
            history.pop_front();
        }
    }
    Ok(received)
}

/// Drops each file from the page cache after its last write, and before the consumers reach it. Other files stay
/// cached, because dropping them would force early writes or discard read-ahead.
fn keep_cold(dir: &Path, lag: Duration, end: Instant) {
    while Instant::now() < end {
        for (path, _) in files(dir) {
            if let Ok(modified) = path.metadata().and_then(|metadata| metadata.modified())
                && modified.elapsed().is_ok_and(|age| (lag / 6..lag / 3).contains(&age))
            {
                evict_file(&path);
            }
        }
        // A file gets several attempts, because the first only starts to write its dirty pages.
        sleep(lag / 20);
    }
}
