//! One compaction of a partition that has two records for each key, on average.
//!
//! Both brokers begin at a timer's tick, so the clock starts with their first reads. The partition ends with markers,
//! which have the same key. The compaction has ended when the first of them is gone.

use super::broker;
use crate::admin::set_topic_configs;
use crate::compare::machine::settle;
use crate::interfaces::input::Input;
use crate::interfaces::side::Side;
use crate::interfaces::topic::Topic;
use crate::interfaces::trial::{Sample, Stopwatch, Trial, check_count, run, until};
use crate::meter::usage_of;
use crate::peer::TIMEOUT;
use anyhow::{Context, Result};
use harness::connection::Connection;
use harness::requests::{fetch_partition, fetch_request, fetch_topic};
use kafka_protocol::messages::{ApiKey, FetchResponse};
use std::collections::HashSet;
use std::path::Path;

pub fn open(mut side: Side) -> Result<Trial> {
    // A node compacts only what a checkpoint covers. The usual waits of half a minute would only lengthen the run.
    let brokers = broker(&side, &["--retention-check-seconds=1", "--checkpoint-seconds=1"])?;
    Ok(Trial::new(brokers.pids(), move || {
        let side = &mut side;
        let mut topic = Topic::new(brokers.clone(), 1)?;
        let records = side.input.count(400_000, 25_000);
        let keys = fill(&mut topic, &mut side.input, records)?;
        let sample = compact(&mut topic, records)?;
        let output = side.dir.join("offsets");
        let args = format!(
            "-C -e -q -Xfetch.wait.max.ms=10 -f %o\n -b {} -t {}",
            topic.bootstrap, topic.name
        );
        run(
            Path::new("kcat"),
            &Vec::from_iter(args.split(' ')),
            Path::new("/dev/null"),
            &output,
        )?;
        let offsets = std::fs::read_to_string(output)?;
        let kept = offsets
            .lines()
            .filter(|line| line.parse().is_ok_and(|offset: u64| offset < records));
        check_count("records after the compaction", kept.count() as u64, keys)?;
        Ok(sample)
    }))
}

/// Returns the number of different keys.
fn fill(topic: &mut Topic, input: &mut Input, records: u64) -> Result<u64> {
    let mut keys = HashSet::new();
    topic.append((0..records).map(|_| {
        let record = input.record(records / 2);
        let value = record.json().into_bytes();
        keys.insert(record.key.clone());
        (record.key, value)
    }))?;
    add_marker(topic)?;
    add_marker(topic)?;
    settle(&topic.pids());
    Ok(keys.len() as u64)
}

/// Appends a marker, in a batch of its own.
fn add_marker(topic: &mut Topic) -> Result<()> {
    topic.append([("end".to_owned(), b"end".to_vec())])
}

fn compact(topic: &mut Topic, records: u64) -> Result<Sample> {
    let pids = topic.pids();
    let read_bytes = || Ok::<_, anyhow::Error>(usage_of(&pids).context("the broker has ended")?.read_by_calls);
    let mut connection = Connection::open(topic.bootstrap.parse()?, TIMEOUT)?;
    let request = fetch_request(vec![fetch_topic(
        &topic.name,
        vec![fetch_partition(0, records as i64, 1)],
    )]);
    let mut is_marker_gone = || {
        let id = connection.send(ApiKey::Fetch, 11, &request)?;
        let response: Option<FetchResponse> = connection.receive(ApiKey::Fetch, 11, id, TIMEOUT)?;
        let response = response.context("the broker has closed the connection")?;
        let batches = response.responses[0].partitions[0].records.as_ref();
        let base_offset = batches.and_then(|batches| batches.first_chunk());
        Ok(base_offset.is_some_and(|offset| u64::from_be_bytes(*offset) > records))
    };
    let settings = [("cleanup.policy", "compact"), ("segment.ms", "500")];
    set_topic_configs(&topic.bootstrap, &topic.name, &settings)?;
    let begun = read_bytes()? + topic.bytes as f64 / 50.0;
    let mut watch = Stopwatch::start(&pids);
    until("the compaction begins", || {
        if read_bytes()? > begun {
            return Ok(true);
        }
        watch = Stopwatch::start(&pids);
        // Kafka closes a segment only at a write.
        add_marker(topic).map(|()| false)
    })?;
    until("the compaction ends", &mut is_marker_gone)?;
    Ok(watch.stop(records as f64))
}
