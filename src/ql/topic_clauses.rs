//! The clauses of DEFINE TOPIC and ALTER TOPIC: how they are written, and how they relate to a topic's settings.

use crate::print_statement::time;
use crate::value::Value;
use cluster::catalog::{CleanupChange, CleanupPolicy, Topic, TopicChange, TopicSpec};
use std::fmt::{self, Display, Formatter};

/// The Kafka configs that have an effect, but no field in [`Topic`].
pub(crate) const COMPRESSION: &str = "compression.type";
pub(crate) const GZIP_LEVEL: &str = "compression.gzip.level";
pub(crate) const ZSTD_LEVEL: &str = "compression.zstd.level";

pub(crate) const CODECS: [&str; 5] = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// The longest duration that TessariQL can write, in milliseconds.
const MAX_MS: u64 = u64::MAX / 1_000_000;

/// Prints each clause with a leading space.
pub(crate) struct TopicClauses<'a>(pub &'a [TopicChange]);

impl Display for TopicClauses<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|clause| match written(clause) {
            (keywords, Some(value)) if value.is_empty() => write!(f, " {keywords}"),
            (keywords, value) => write!(f, " {keywords} {}", value.as_deref().unwrap_or("NONE")),
        })
    }
}

/// The keywords of a clause, and its value. `None` is `NONE`, and a clause such as `COMPACT` has an empty value.
pub(crate) fn written(clause: &TopicChange) -> (&'static str, Option<String>) {
    fn text(value: Option<impl ToString>) -> Option<String> {
        value.map(|value| value.to_string())
    }
    match *clause {
        TopicChange::Partitions(count) => ("PARTITIONS", text(Some(count))),
        TopicChange::RetainMs(ms) => ("RETAIN", ms.map(time)),
        TopicChange::RetainBytes(bytes) => ("RETAIN BYTES", text(bytes)),
        TopicChange::MaxBytes(bytes) => ("MAX BYTES", text(bytes)),
        TopicChange::LogAppendTime(is_set) => ("APPEND TIME", is_set.then(String::new)),
        TopicChange::MaxAheadMs(ms) => ("MAX AHEAD", ms.map(time)),
        TopicChange::MaxBehindMs(ms) => ("MAX BEHIND", ms.map(time)),
        TopicChange::MinInSync(count) => ("MIN REPLICAS", text(count)),
        TopicChange::KafkaConfig(ref key, ref value) => match key.as_str() {
            GZIP_LEVEL => ("GZIP LEVEL", value.clone()),
            ZSTD_LEVEL => ("ZSTD LEVEL", value.clone()),
            _ => ("COMPRESSION", value.clone()),
        },
        TopicChange::Cleanup(change) => match change {
            CleanupChange::Policy(policy) => ("COMPACT", policy.compacts().then(String::new)),
            CleanupChange::MinDirtyRatio(ratio) => ("DIRTY RATIO", text(ratio.map(Value::Float))),
            CleanupChange::MinLagMs(ms) => ("MIN LAG", ms.map(time)),
            CleanupChange::MaxLagMs(ms) => ("MAX LAG", ms.map(time)),
            CleanupChange::TombstoneMs(ms) => ("TOMBSTONES", ms.map(time)),
            CleanupChange::SegmentMs(ms) => ("SEGMENT", ms.map(time)),
            CleanupChange::SegmentBytes(bytes) => ("SEGMENT BYTES", text(bytes)),
        },
    }
}

/// The settings of a new topic with these clauses.
pub(crate) fn new_topic(clauses: &[TopicChange]) -> TopicSpec {
    let mut spec = TopicSpec {
        partitions: 1,
        ..TopicSpec::default()
    };
    for clause in clauses.iter().cloned() {
        match clause {
            TopicChange::Partitions(count) => spec.partitions = count,
            // Kafka's value for an unlimited retention keeps the default retention from applying.
            TopicChange::RetainMs(None) => drop(spec.kafka_configs.insert("retention.ms".into(), "-1".into())),
            TopicChange::RetainMs(ms) => spec.retain_ms = ms,
            TopicChange::RetainBytes(bytes) => spec.retain_bytes = bytes,
            TopicChange::MaxBytes(bytes) => spec.max_bytes = bytes,
            TopicChange::LogAppendTime(is_set) => spec.log_append_time = is_set,
            TopicChange::MaxAheadMs(ms) => spec.max_ahead_ms = ms,
            TopicChange::MaxBehindMs(ms) => spec.max_behind_ms = ms,
            TopicChange::MinInSync(count) => spec.min_in_sync = count,
            TopicChange::KafkaConfig(key, value) => spec.kafka_configs.extend(value.map(|value| (key, value))),
            TopicChange::Cleanup(change) => spec.cleanup.apply(change),
        }
    }
    let has_retention = spec.retain_ms.or(spec.retain_bytes).is_some();
    spec.cleanup.policy = CleanupPolicy::new(spec.cleanup.policy.compacts(), has_retention);
    spec
}

/// The retention that is in effect, in milliseconds and bytes.
pub(crate) fn retention(topic: &Topic) -> (Option<u64>, Option<u64>) {
    if topic.cleanup.policy.deletes() {
        (topic.retain_ms, topic.retain_bytes)
    } else {
        (None, None)
    }
}

/// All settings of a topic as clauses, by subject. If a Kafka client has set a value that TessariQL can't write, such
/// as a retention of 0 or of 2⁶³ ms, the clause has the nearest value that it can.
pub(crate) struct TopicSettings {
    pub(crate) partitions: TopicChange,
    pub(crate) storage: [TopicChange; 4],
    pub(crate) compaction: [TopicChange; 6],
    /// The settings that `INFO FOR TOPIC` does not show.
    pub(crate) writes: [TopicChange; 4],
    pub(crate) compression: [TopicChange; 3],
}

impl TopicSettings {
    pub(crate) fn of(topic: &Topic) -> Self {
        let ms = |ms: Option<u64>| ms.map(|ms| ms.min(MAX_MS));
        let positive_ms = |ms: Option<u64>| ms.map(|ms| ms.clamp(1, MAX_MS));
        let config = |key: &str, default: &str| {
            let value = topic.kafka_configs.get(key).filter(|value| *value != default);
            TopicChange::KafkaConfig(key.to_owned(), value.cloned())
        };
        let (retain_ms, retain_bytes) = retention(topic);
        let cleanup = topic.cleanup;
        let compact = CleanupPolicy::new(cleanup.policy.compacts(), false);
        Self {
            partitions: TopicChange::Partitions(topic.partitions.len() as u32),
            storage: [
                TopicChange::RetainMs(positive_ms(retain_ms)),
                TopicChange::RetainBytes(retain_bytes.map(|bytes| bytes.max(1))),
                TopicChange::MaxBytes(topic.max_bytes.map(|bytes| bytes.max(1))),
                TopicChange::Cleanup(CleanupChange::Policy(compact)),
            ],
            compaction: [
                CleanupChange::MinLagMs(ms(cleanup.min_lag_ms)),
                CleanupChange::MaxLagMs(positive_ms(cleanup.max_lag_ms)),
                CleanupChange::TombstoneMs(ms(cleanup.tombstone_ms)),
                CleanupChange::MinDirtyRatio(cleanup.min_dirty_ratio),
                CleanupChange::SegmentMs(positive_ms(cleanup.segment_ms)),
                CleanupChange::SegmentBytes(cleanup.segment_bytes),
            ]
            .map(TopicChange::Cleanup),
            writes: [
                TopicChange::LogAppendTime(topic.log_append_time),
                TopicChange::MaxAheadMs(ms(topic.max_ahead_ms)),
                TopicChange::MaxBehindMs(ms(topic.max_behind_ms)),
                TopicChange::MinInSync(topic.min_in_sync),
            ],
            compression: [
                config(COMPRESSION, "producer"),
                config(GZIP_LEVEL, "-1"),
                config(ZSTD_LEVEL, ""),
            ],
        }
    }
}
