//! Every topic setting of Kafka: its bounds, and how its values read back.

use super::compaction_configs::{SET, change};
use super::configs::{TOPIC, wait_for, wanted};
use super::requests::*;
use super::{Scenario, scenario};
use crate::batch::Batch;
use crate::normal::DAY;
use crate::session::Session;
use anyhow::Result;
use kafka_protocol::messages::DescribeConfigsRequest;

pub const SCENARIOS: &[Scenario] = &[
    scenario("topic_settings", settings),
    scenario("topic_settings_past", past),
];

const BOOLEANS: &[&str] = &["false", " TRUE ", "yes"];
const INTS: &[&str] = &["-1", "0", "3", "4", " +05", "2147483647", "2147483648"];
const LONGS: &[&str] = &["-3", "-2", "-1", "0", "1", "60000", "1.5", "9223372036854775807"];
const REPLICAS: &[&str] = &["", "*", "0:1, 1:2", "*,0:1", "x"];

const VALUES: [(&str, &[&str]); 33] = [
    (
        "cleanup.policy",
        &["delete", "delete, compact", "compact,compact", "", "compact,"],
    ),
    ("compression.gzip.level", &["-2", "-1", "0", "1", "9", "10"]),
    ("compression.lz4.level", &["0", "1", "17", "18"]),
    (
        "compression.type",
        &[
            "producer",
            "uncompressed",
            "gzip",
            "snappy",
            " lz4",
            "zstd",
            "none",
            "LZ4",
        ],
    ),
    ("compression.zstd.level", &["-131073", "-131072", "22", "23"]),
    ("delete.retention.ms", LONGS),
    ("file.delete.delay.ms", LONGS),
    ("flush.messages", LONGS),
    ("flush.ms", LONGS),
    ("follower.replication.throttled.replicas", REPLICAS),
    ("index.interval.bytes", INTS),
    ("leader.replication.throttled.replicas", REPLICAS),
    ("local.retention.bytes", LONGS),
    ("local.retention.ms", LONGS),
    ("max.compaction.lag.ms", LONGS),
    ("max.message.bytes", INTS),
    ("message.timestamp.after.max.ms", LONGS),
    ("message.timestamp.before.max.ms", LONGS),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime", "createtime"]),
    (
        "min.cleanable.dirty.ratio",
        &["0", "0.5", "1", "1e-2", "0.0001", "0.00025", "2"],
    ),
    ("min.compaction.lag.ms", LONGS),
    ("min.insync.replicas", INTS),
    ("preallocate", BOOLEANS),
    ("remote.log.copy.disable", BOOLEANS),
    ("remote.log.delete.on.disable", BOOLEANS),
    ("remote.storage.enable", BOOLEANS),
    ("retention.bytes", LONGS),
    ("retention.ms", LONGS),
    ("segment.bytes", &["1048575", "1048576", "1073741824"]),
    ("segment.index.bytes", INTS),
    ("segment.jitter.ms", LONGS),
    ("segment.ms", LONGS),
    ("unclean.leader.election.enable", BOOLEANS),
];

fn settings(s: &mut Session) -> Result<()> {
    let topic = s.topic("t", 1)?;
    let marker = s.topic("marker", 1)?;
    let mut step = 0;
    for (key, values) in VALUES {
        for value in values {
            let altered = s.call(format!("{key} '{value}'"), 1, &change(&topic, key, SET, value))?;
            if altered.responses.iter().any(|response| response.error_code != 0) {
                continue;
            }
            // Changes apply in order, so this one shows when the first has taken effect.
            step += 1;
            s.quiet(1, &change(&marker, "flush.ms", SET, &step.to_string()))?;
            wait_for(s, &marker, "flush.ms", Some(&step.to_string()))?;
            let describe = DescribeConfigsRequest::default().with_resources(vec![wanted(TOPIC, &topic, Some(&[key]))]);
            s.call(format!("{key} '{value}' read back"), 4, &describe)?;
        }
    }
    Ok(())
}

fn past(s: &mut Session) -> Result<()> {
    let name = s.topic_with("t", 1, &[("message.timestamp.before.max.ms", "3600000")])?;
    let topic = Topic {
        id: s.topic_id(&name)?,
        name,
    };
    let second_is_old = Batch::of(s.time() + DAY, &["a", "b"]).with(|b| b.records[1].timestamp_delta = -DAY);
    for (what, batch) in [
        ("now", Batch::of(s.time() + DAY, &["a"])),
        ("a day ago", Batch::of(s.time(), &["a"])),
        ("no time", Batch::of(-1, &["a"])),
        ("the second a day ago", second_is_old),
    ] {
        s.call(what, 9, &produce(&topic, 0, batch.encode()?))?;
    }
    Ok(())
}
