//! Work that moves a partition, beside a synced copy of a file with the same values. Each round has new nodes.

use super::Row;
use super::side::Side;
use super::topic::Topic;
use super::trial::{Sample, Stopwatch, Trial, check_count, run};
use crate::backup::restore_store;
use crate::partitions::until;
use crate::peer::{metric, script};
use anyhow::Result;
use harness::http::Api;
use std::fs;
use std::path::Path;

const PEER: &str = "a plain copy";

pub(super) const ROWS: &[Row] = &[
    Row::new("backup", "MB", PEER, |side| {
        open(side, |side| Ok(back_up_and_restore(side)?.0))
    }),
    Row::new("restore", "MB", PEER, |side| {
        open(side, |side| Ok(back_up_and_restore(side)?.1))
    }),
    Row::new("catch-up", "MB", PEER, |side| open(side, catch_up)),
];

/// The large input exceeds the entries that members keep for each other, so its catch-up needs a snapshot.
fn records(side: &Side) -> u64 {
    side.input.count(1_000_000, 100_000)
}

fn open(mut side: Side, round: fn(&mut Side) -> Result<Sample>) -> Result<Trial> {
    if !side.is_peer {
        return Ok(Trial::new(Vec::new(), move || round(&mut side)));
    }
    let original = side.dir.join("original");
    let copy = side.dir.join("copy");
    let records = records(&side);
    side.input.write_lines(&original, records)?;
    let bytes = original.metadata()?.len();
    Ok(Trial::new(Vec::new(), move || {
        let watch = Stopwatch::start(&[]);
        // cp might only share the file's blocks.
        let cpu_s = run(Path::new("dd"), &["bs=1M", "conv=fsync"], &original, &copy)?;
        let sample = watch.stop(bytes as f64 / 1e6);
        check_count("copied bytes", copy.metadata()?.len(), bytes)?;
        fs::remove_file(&copy)?;
        Ok(Sample { cpu_s, ..sample })
    }))
}

/// The bucket is a directory on the same disk. The restore shows that the backup was complete.
fn back_up_and_restore(side: &mut Side) -> Result<(Sample, Sample)> {
    let bucket = tempfile::tempdir_in(&side.dir)?;
    let flag = format!("--bucket=file://{}", bucket.path().display());
    let records = records(side);
    let node = side.store(1, &[&flag])?;
    let mut topic = Topic::on(&node, 1)?;
    script(&side.program, side.http(), "ALTER STORE BACKUP EVERY 1h; BACKUP STORE")?;
    topic.fill(&mut side.input, records)?;
    let megabytes = topic.bytes as f64 / 1e6;
    let watch = Stopwatch::start(&node.pids());
    Api::local(side.http()).value::<serde_json::Value>("BACKUP STORE")?;
    let backup = watch.stop(megabytes);
    drop(node);

    let node = side.store(1, &[&flag])?;
    let watch = Stopwatch::start(&node.pids());
    restore_store(&side.program, side.http())?;
    let restore = watch.stop(megabytes);
    check_count("restored records", topic.records()?, records)?;
    Ok((backup, restore))
}

/// One of three members is down while the records are written. The clock includes the start of its process.
fn catch_up(side: &mut Side) -> Result<Sample> {
    const SIZE: &str = "tessaridb_topic_size_bytes";
    let records = records(side);
    let mut store = side.store(3, &[])?;
    let mut topic = Topic::on(&store, 1)?;
    store.kill(2);
    topic.fill(&mut side.input, records)?;
    let mut size = 0;
    until("the first member has the records", || {
        let before = std::mem::replace(&mut size, metric(side.http(), SIZE));
        Ok(size == before && size >= topic.bytes)
    })?;
    let mut watch = Stopwatch::start(&store.pids()[..2]);
    store.restart_ended()?;
    watch.pids = store.pids();
    until("the member has caught up", || Ok(metric(side.http() + 2, SIZE) >= size))?;
    Ok(watch.stop(topic.bytes as f64 / 1e6))
}
