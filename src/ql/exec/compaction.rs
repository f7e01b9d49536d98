//! Compacted topics in TessariQL: the keys of messages, and how COMPACT and RETAIN map to the cleanup policy.

use super::super::error::ErrorKind;
use super::super::value::{Object, Value};
use super::message::key_bytes;
use crate::topic_clauses::retention;
use cluster::catalog::{Cleanup, CleanupChange, CleanupPolicy, Topic, TopicChange};
use std::time::Duration;

/// The key to store with a message: the value of its BY field on a compacted topic, and `None` on other topics.
pub(super) fn message_key(topic: &Topic, message: &Object) -> Result<Option<Vec<u8>>, ErrorKind> {
    if !topic.cleanup.policy.compacts() {
        return Ok(None);
    }
    let Some(by) = &topic.by else {
        let advice = "the topic has no BY field to take it from, so write with PRODUCE or a Kafka client";
        return Err(key_required(topic, advice));
    };
    match message.get(by).and_then(key_bytes) {
        None => Err(key_required(topic, &format!("give the field {by} a value"))),
        key => Ok(key),
    }
}

/// The error for writing a message without a key to a compacted topic.
pub(super) fn key_required(topic: &Topic, advice: &str) -> ErrorKind {
    let name = &topic.name;
    ErrorKind::InvalidValue(format!("{name} is compacted, and each message needs a key; {advice}"))
}

/// Converts the clauses of ALTER TOPIC to changes for the catalog. In TessariQL, COMPACT and RETAIN are independent,
/// but the cleanup policy combines both.
///
/// Without a RETAIN clause, turning on COMPACT also removes the retention time if it equals the default, `default_ms`.
/// The user probably never chose that time, and retention would delete even the newest record of a key.
pub(super) fn topic_changes(topic: &Topic, clauses: Vec<TopicChange>, default_ms: Option<u64>) -> Vec<TopicChange> {
    let (mut ms, mut bytes) = retention(topic);
    let compact = clauses.iter().find_map(|clause| match clause {
        TopicChange::Cleanup(CleanupChange::Policy(to)) => Some(to.compacts()),
        _ => None,
    });
    let compacts = compact.unwrap_or_else(|| topic.cleanup.policy.compacts());
    let is_usual = topic.cleanup.policy == CleanupPolicy::Delete;
    if is_usual && compacts && ms == default_ms {
        ms = None;
    }
    let mut sets_policy = compact.is_some();
    let mut changes = Vec::new();
    for clause in clauses {
        match clause {
            TopicChange::RetainMs(to) if sets_policy || !is_usual => (ms, sets_policy) = (to, true),
            TopicChange::RetainBytes(to) if sets_policy || !is_usual => (bytes, sets_policy) = (to, true),
            TopicChange::Cleanup(CleanupChange::Policy(_)) => {}
            // The catalog refuses a count that does not grow, as Kafka does.
            TopicChange::Partitions(count) if count as usize == topic.partitions.len() => {}
            other => changes.push(other),
        }
    }
    if !sets_policy {
        return changes;
    }
    // A Kafka client may have set retention limits on a topic whose policy is only `compact`. They have no effect
    // there, and INFO does not show them. Overwrite both the time and the size limit, so that the new policy does not
    // activate such hidden values.
    let policy = CleanupPolicy::new(compacts, ms.or(bytes).is_some());
    changes.extend([
        TopicChange::RetainMs(ms),
        TopicChange::RetainBytes(bytes),
        TopicChange::Cleanup(CleanupChange::Policy(policy)),
    ]);
    changes
}

/// The settings of compaction for INFO; NONE if the topic is not compacted.
pub(super) fn describe(cleanup: &Cleanup) -> Value {
    if !cleanup.policy.compacts() {
        return Value::None;
    }
    let time = |ms| Value::Duration(Duration::from_millis(ms));
    let ratio = cleanup.min_dirty_ratio.unwrap_or(Cleanup::MIN_DIRTY_RATIO);
    Value::object([
        ("dirty_ratio", Value::Float(ratio)),
        ("max_lag", cleanup.max_lag_ms.map(time).into()),
        ("min_lag", time(cleanup.min_lag_ms.unwrap_or(0))),
        ("segment", time(cleanup.segment_ms.unwrap_or(Cleanup::SEGMENT_MS))),
        ("segment_bytes", cleanup.segment_bytes.into()),
        (
            "tombstones",
            time(cleanup.tombstone_ms.unwrap_or(Cleanup::TOMBSTONE_MS)),
        ),
    ])
}
