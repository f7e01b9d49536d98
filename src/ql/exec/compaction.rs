//! Compacted topics in TessariQL: the keys of messages, and how COMPACT and RETAIN map to the cleanup policy.

use super::super::ast::Declaration;
use super::super::error::ErrorKind;
use super::super::value::{Object, Value};
use super::leader_retry::{retry_in_topic, wait_for_leaders};
use super::message::key_bytes;
use super::permissions::StatementPermissions;
use super::quotas::Cost;
use auth::Action;
use broker::{BatchQuery, Broker};
use cluster::catalog::{Cleanup, CleanupChange, CleanupPolicy, Topic, TopicChange};
use partition_log::Offset;
use record::{BatchDecodeError, BatchLimits, RecordReader};
use std::sync::Arc;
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

/// The retention that is in effect, in milliseconds and bytes.
pub(super) fn retention(topic: &Topic) -> (Option<u64>, Option<u64>) {
    if topic.cleanup.policy.deletes() {
        (topic.retain_ms, topic.retain_bytes)
    } else {
        (None, None)
    }
}

/// Converts a clause of ALTER TOPIC to changes for the catalog. In TessariQL, COMPACT and RETAIN are independent, but
/// the cleanup policy combines both.
///
/// Turning on COMPACT also removes the retention time if it equals the default, `default_ms`. The user probably never
/// chose that time, and retention would delete even the newest record of a key.
pub(super) fn topic_changes(topic: &Topic, change: TopicChange, default_ms: Option<u64>) -> Vec<TopicChange> {
    let (mut ms, mut bytes) = retention(topic);
    let mut compacts = topic.cleanup.policy.compacts();
    let is_usual = topic.cleanup.policy == CleanupPolicy::Delete;
    match change {
        TopicChange::RetainMs(to) if !is_usual => ms = to,
        TopicChange::RetainBytes(to) if !is_usual => bytes = to,
        TopicChange::Cleanup(CleanupChange::Policy(to)) => compacts = to.compacts(),
        other => return vec![other],
    }
    if is_usual && compacts && ms == default_ms {
        ms = None;
    }
    // A Kafka client may have set retention limits on a topic whose policy is only `compact`. They have no effect
    // there, and INFO does not show them. Overwrite both the time and the size limit, so that the new policy does not
    // activate such hidden values.
    let policy = CleanupPolicy::new(compacts, ms.or(bytes).is_some());
    vec![
        TopicChange::RetainMs(ms),
        TopicChange::RetainBytes(bytes),
        TopicChange::Cleanup(CleanupChange::Policy(policy)),
    ]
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

/// Refuses ALTER TOPIC .. COMPACT if the topic holds messages without keys, because compaction would delete them.
/// Looks only at the first and the last batch of each partition.
pub(super) async fn check_stored_keys(
    broker: &Broker,
    declaration: &Declaration,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    let Declaration::AlterTopic {
        name,
        change: TopicChange::Cleanup(CleanupChange::Policy(CleanupPolicy::Compact)),
    } = declaration
    else {
        return Ok(());
    };
    let topic = permissions.topic(name, Action::AlterConfigs)?;
    // Skip the check if the topic is already compacted, or if it was defined in the current BEGIN block and so does not
    // exist yet.
    if topic.cleanup.policy.compacts() || broker.catalog().view().topic_by_id(topic.id).is_none() {
        return Ok(());
    }
    for index in 0..topic.partitions.len() as u32 {
        let throttle = permissions.throttle;
        let debt = throttle.admit(Cost::Read)?;
        // A script that holds memory of the shared pool must not keep other requests waiting for it.
        if permissions.memory.shared_bytes() == 0 {
            throttle.sleep(debt).await;
        }
        throttle.check_connected()?;
        let check = retry_in_topic(broker, topic.id, || ends_have_keys(broker, topic, index));
        let (have_keys, _) = throttle.charge(Cost::Read, check).await;
        if !have_keys? {
            return Err(ErrorKind::InvalidValue(format!(
                "partition {index} of {} holds messages without a key, which compaction would delete; declare a new \
                     topic with COMPACT and copy the messages",
                topic.name
            )));
        }
    }
    Ok(())
}

async fn ends_have_keys(broker: &Broker, topic: &Arc<Topic>, index: u32) -> Result<bool, ErrorKind> {
    wait_for_leaders(broker, topic, index..index + 1).await?;
    let mut batches = Vec::new();
    for offset in [Offset(0), Offset::MAX] {
        let query = BatchQuery {
            topic: topic.clone(),
            index,
            offset,
            max_bytes: 1,
            backwards: offset == Offset::MAX,
        };
        for run in broker.queries.read_batch_runs(vec![query]).await {
            batches.extend(run?.batches);
        }
    }
    let check = move || {
        for batch in &batches {
            let mut records = RecordReader::new(&batch.bytes, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES)?;
            while let Some(record) = records.next_head()? {
                if !record.has_key {
                    return Ok(false);
                }
            }
        }
        Ok::<_, BatchDecodeError>(true)
    };
    let failed = |error: &dyn std::fmt::Display| ErrorKind::Internal(format!("can't read a stored batch: {error}"));
    let checked = storage::threads::blocking(check)
        .await
        .map_err(|error| failed(&error))?;
    checked.map_err(|error| failed(&error))
}
