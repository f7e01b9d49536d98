//! Compaction: which records survive, and what readers see of the gaps.
//!
//! Kafka closes a segment only when a record with a much later timestamp arrives. So each log ends with such a record,
//! which has a key of its own. A scenario then waits until certain offsets are gone, and compares what is left.

use super::compaction_configs::{SET, change};
use super::offset_queries::delete;
use super::requests::*;
use super::{Scenario, scenario};
use crate::batch::{Batch, Codec, Record, describe_records};
use crate::normal::{DAY, Projection};
use crate::session::Session;
use anyhow::{Result, ensure};
use serde_json::Value;

pub const SCENARIOS: &[Scenario] = &[
    scenario("compaction_codecs", codecs),
    scenario("compaction_gaps", gaps),
    scenario("compaction_tombstones", tombstones),
    scenario("compaction_lag", lag),
    scenario("compaction_later", later),
    scenario("compaction_producers", producers),
    scenario("compaction_refusals", refusals),
];

/// Creates a topic that is compacted as early as possible. `configs` replace settings or add some.
fn topic(s: &mut Session, suffix: &str, configs: &[(&str, &str)]) -> Result<Topic> {
    let mut all = vec![
        ("cleanup.policy", "compact"),
        ("segment.ms", "500"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    all.retain(|(name, _)| configs.iter().all(|(other, _)| other != name));
    all.extend(configs);
    let name = s.topic_with(suffix, 1, &all)?;
    Ok(Topic {
        id: s.topic_id(&name)?,
        name,
    })
}

/// A batch that begins `after` ms after the scenario's time. `a=1` is a record, `a` a tombstone, and `?=1` has no key.
fn batch(s: &Session, after: i64, records: &str) -> Batch {
    let record = |(timestamp_delta, text): (i64, &str)| {
        let (key, value) = text
            .split_once('=')
            .map_or((text, None), |(key, value)| (key, Some(value)));
        Record {
            timestamp_delta,
            key: (key != "?").then(|| key.into()),
            value: value.map(Vec::from),
            headers: vec![(b"of".to_vec(), Some(key.into()))],
            ..Record::new("", "")
        }
    };
    Batch::of(s.time() + after, &[]).with(|batch| batch.records = (0..).zip(records.split(' ')).map(record).collect())
}

/// Appends batches that are 10 ms apart, and then the record that closes their segment.
fn write(s: &mut Session, topic: &Topic, codec: Codec, after: i64, batches: &[&str]) -> Result<()> {
    let end = format!("end{after}=0");
    let timed = (after..).step_by(10).zip(batches.iter().copied());
    for (after, records) in timed.chain([(after + 1000, end.as_str())]) {
        let records = batch(s, after, records).codec(codec).encode()?;
        let response = s.quiet(9, &produce(topic, 0, records))?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        ensure!(partitions.all(|partition| partition.error_code == 0), "{response:?}");
    }
    Ok(())
}

/// Waits until the batch from each of these offsets on meets a condition.
fn until(s: &mut Session, topic: &Topic, offsets: &[i64], done: impl Fn(i64, &Value) -> bool) -> Result<()> {
    offsets.iter().try_for_each(|offset| {
        s.until(&format!("offset {offset} of {:?} is compacted", topic.name), |s| {
            let response = s.quiet(12, &fetch(topic, 0, *offset))?;
            let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            let mut fetched = partitions.filter_map(|partition| partition.records.as_ref());
            Ok(fetched.any(|bytes| done(*offset, &describe_records(bytes)[0])))
        })
    })
}

fn until_removed(s: &mut Session, topic: &Topic, offsets: &[i64]) -> Result<()> {
    until(s, topic, offsets, |offset, batch| {
        let records = batch["records"].as_array();
        records.is_some_and(|records| records.iter().all(|record| record["offset"] != offset))
    })
}

/// Fetches at each offset below `end`, one batch at a time: a longer response ends where the server's segment does.
fn read(s: &mut Session, step: &str, topic: &Topic, end: i64) -> Result<()> {
    // Consumers see only the sum of the base timestamp and a record's delta.
    s.look(Projection {
        decoded: true,
        ..Projection::hide(&["base_timestamp"])
    });
    for offset in 0..end {
        s.call(
            format!("{step} at {offset}"),
            12,
            &fetch(topic, 0, offset).with_max_bytes(1),
        )?;
    }
    s.look(Projection::default());
    Ok(())
}

fn codecs(s: &mut Session) -> Result<()> {
    let mut topics = Vec::new();
    for codec in Codec::ALL {
        let topic = topic(s, &format!("{codec:?}"), &[])?;
        // An empty key is a key, and an empty value is no tombstone.
        write(s, &topic, codec, 0, &["a=1 b=1 =1 c= a=2", "a=3 =2"])?;
        topics.push((codec, topic));
    }
    for (codec, topic) in topics {
        until_removed(s, &topic, &[0, 2, 4])?;
        read(s, &format!("{codec:?}"), &topic, 8)?;
    }
    Ok(())
}

/// Gaps at the log start, between batches, and at the start, in the middle and at the end of a batch.
fn gaps(s: &mut Session) -> Result<()> {
    let created = topic(s, "created", &[])?;
    let appended = topic(
        s,
        "appended",
        &[("message.timestamp.type", "LogAppendTime"), ("segment.ms", "1")],
    )?;
    let batches = ["a=1 b=1", "a=2 c=1 b=2 d=1 a=3", "b=3", "a=4 b=4"];
    write(s, &created, Codec::None, 0, &batches)?;
    write(s, &appended, Codec::None, 0, &batches)?;
    until_removed(s, &created, &[0, 1, 2, 4, 6, 7])?;
    read(s, "fetch", &created, 13)?;
    for (what, time) in [("latest", -1), ("earliest", -2), ("largest timestamp", -3)] {
        s.call(what, 7, &list_offsets(&created.name, &[(0, time)]))?;
    }
    for after in [0, 10, 11, 12, 13, 14, 20, 31, 32, 1001] {
        s.call(
            format!("time {after}"),
            7,
            &list_offsets(&created.name, &[(0, s.time() + after)]),
        )?;
    }
    // Time has passed by now, so this closes the segment.
    write(s, &appended, Codec::None, 1, &[])?;
    until_removed(s, &appended, &[0, 1, 2])?;
    s.call("append time", 7, &list_offsets(&appended.name, &[(0, 0)]))?;
    Ok(())
}

fn tombstones(s: &mut Session) -> Result<()> {
    const DELETE_HORIZON: i64 = 1 << 6;
    let kept = topic(s, "kept", &[])?;
    let expired = topic(s, "expired", &[("delete.retention.ms", "0")])?;
    for topic in [&kept, &expired] {
        write(s, topic, Codec::Gzip, 0, &["a=1 b=1 c=1", "a d=1 never", "b", "c c=2"])?;
    }
    for topic in [&kept, &expired] {
        until_removed(s, topic, &[0, 1, 2, 7])?;
        // Kafka removes tombstones in a second pass, which needs new records.
        write(s, topic, Codec::None, 2000, &["e=1 e=2"])?;
    }
    until_removed(s, &expired, &[3, 5, 6, 10])?;
    until_removed(s, &kept, &[10])?;
    until(s, &kept, &[3, 6], |_, batch| {
        batch["attributes"]
            .as_i64()
            .is_some_and(|bits| bits & DELETE_HORIZON != 0)
    })?;
    read(s, "kept", &kept, 13)?;
    read(s, "expired", &expired, 13)
}

fn lag(s: &mut Session) -> Result<()> {
    const MIN_LAG: &str = "min.compaction.lag.ms";
    let young = topic(s, "young", &[(MIN_LAG, &(2 * DAY).to_string())])?;
    let overdue = [
        ("max.compaction.lag.ms", "500"),
        ("min.cleanable.dirty.ratio", "1"),
        ("segment.ms", "604800000"),
    ];
    let overdue = topic(s, "overdue", &overdue)?;
    for topic in [&young, &overdue] {
        write(s, topic, Codec::None, 0, &["a=1", "a=2"])?;
    }
    until_removed(s, &overdue, &[0])?;
    read(s, "beyond the maximum lag", &overdue, 3)?;
    read(s, "within the minimum lag", &young, 3)?;
    s.call("lower the lag", 1, &change(&young.name, MIN_LAG, SET, "1"))?;
    until_removed(s, &young, &[0])?;
    read(s, "beyond the minimum lag", &young, 3)
}

/// A topic becomes compacted when it already holds records, some of them without a key.
fn later(s: &mut Session) -> Result<()> {
    let topic = topic(s, "t", &[("cleanup.policy", "delete")])?;
    write(s, &topic, Codec::None, 0, &["?=1", "a=1 ?=2 b=1", "a=2"])?;
    s.call("compact", 1, &change(&topic.name, "cleanup.policy", SET, "compact"))?;
    until_removed(s, &topic, &[1])?;
    read(s, "fetch", &topic, 6)
}

/// An idempotent producer continues after compaction removed all its records.
fn producers(s: &mut Session) -> Result<()> {
    let topic = topic(s, "t", &[])?;
    let producer = s.quiet(4, &init_producer())?;
    let send = |s: &mut Session, step: &str, sequence| {
        let batch = batch(s, 0, "a=1 b=1").from_producer(producer.producer_id.0, producer.producer_epoch, sequence);
        s.look(Projection::hide(&["log_append_time_ms", "log_start_offset"]));
        s.call(step, 9, &produce(&topic, 0, batch.encode()?)).map(drop)
    };
    send(s, "the first batch", 0)?;
    write(s, &topic, Codec::None, 10, &["a=2 b=2"])?;
    until_removed(s, &topic, &[0, 1])?;
    read(s, "fetch", &topic, 1)?;
    send(s, "its retry", 0)?;
    send(s, "a missing sequence", 3)?;
    send(s, "the next batch", 2)
}

fn refusals(s: &mut Session) -> Result<()> {
    for (suffix, policy) in [("compact", "compact"), ("both", "compact,delete")] {
        let topic = topic(s, suffix, &[("cleanup.policy", policy)])?;
        write(s, &topic, Codec::None, 0, &["a=1 b=1"])?;
        for codec in Codec::ALL {
            let records = batch(s, 0, "a=1 ?=2 b=3 ?").codec(codec).encode()?;
            s.call(
                format!("{policy}: null keys, {codec:?}"),
                9,
                &produce(&topic, 0, records),
            )?;
        }
        for (partition, offset) in [(0, 0), (0, 1), (0, 9), (0, -2), (0, -1), (1, 0)] {
            let step = format!("{policy}: delete up to {offset} of partition {partition}");
            s.call(step, 2, &delete(&topic.name, &[(partition, offset)]))?;
        }
    }
    Ok(())
}
