//! RESET GROUP: sets the committed offsets of a Kafka consumer group in a topic.

use super::super::ast::{ResetGroup, ResetTarget};
use super::super::error::ErrorKind;
use super::super::value::Value;
use super::OBJECT_BYTES;
use super::check_writable;
use super::connectors::metadata_after_reset;
use super::groups::{GroupDirectory, group_name, resolve};
use super::leader_retry::{retry_in_topic, wait_for_leaders, with_commit_timeout};
use super::permissions::StatementPermissions;
use super::readers::{Expiry, committed_offset_at};
use super::start::{epoch_ms, find_offsets, partitions};
use crate::MessagePosition;
use auth::Action;
use broker::{Broker, OffsetQuery, PartitionOffsets, PartitionQuery, ReaderChange};
use cluster::catalog::{MAX_GROUP_ID, Scope, Topic};
use consumer_groups::GroupSummary;
use consumer_groups::reader_name;
use partition_log::Offset;
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::PartitionId;

/// Runs RESET GROUP. Returns, for each partition, the old and the new committed offset and the resulting lag.
pub(super) async fn reset(
    broker: &Broker,
    groups: &GroupDirectory,
    reset: &ResetGroup,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    let topic = permissions.topic(&reset.topic, Action::Read)?;
    if !reset.preview {
        check_writable(broker)?;
    }
    retry_in_topic(broker, topic.id, || {
        reset_once(broker, groups, reset, topic, permissions)
    })
    .await
}

async fn reset_once(
    broker: &Broker,
    groups: &GroupDirectory,
    reset: &ResetGroup,
    topic: &Arc<Topic>,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    let (group_scope, id) = resolve(group_name(&reset.group), permissions)?;
    let group = if reset.is_new {
        permissions.may_move(group_scope, id, &reset.group)?;
        new_group(groups, group_scope, id).await?
    } else {
        groups.find_group(&reset.group, permissions).await?
    };
    if !reset.preview {
        permissions.may_move(group_scope, &group.group, &reset.group)?;
    }
    permissions.check_readable_in(group_scope, topic, &reset.group)?;
    if !reset.preview && group.members > 0 {
        return Err(ErrorKind::GroupHasMembers(reset.group.clone()));
    }
    let targets = resolve_target(broker, topic, reset.partition, reset.to, permissions).await?;

    let reader = reader_name(&group.group);
    let stored = broker.committed_offsets.of_reader(group_scope.key(), &reader).await?;
    let expiry = Expiry::like(stored.iter().map(|(_, offset)| offset));
    let connector_commits = BTreeMap::from_iter(stored.into_iter().filter(|_| group.is_connector));
    let mut rows = Vec::new();
    let mut changes = Vec::new();
    for PartitionTarget { index, offsets, to } in targets {
        let from = group
            .committed_offsets
            .binary_search_by_key(&(topic.id.0, index), |at| (at.topic, at.index));
        let from = from.ok().map(|at| Offset(group.committed_offsets[at].offset));
        rows.push(Value::object([
            ("from", from.and_then(MessagePosition::of_reader).into()),
            ("lag", offsets.unread(Some(to)).into()),
            ("partition", index.into()),
            ("to", MessagePosition::before(to).into()),
        ]));
        let id = PartitionId { topic: topic.id, index };
        let mut commit = committed_offset_at(broker, to, expiry);
        if let Some(metadata) = connector_commits
            .get(&id)
            .and_then(|old| metadata_after_reset(&old.metadata))
        {
            commit.metadata = metadata;
        }
        changes.push(ReaderChange::Set(id, commit));
    }
    if !reset.preview {
        changes.push(ReaderChange::ChargeTo(permissions.access.account()));
        with_commit_timeout(
            broker,
            broker.committed_offsets.change(group_scope.key(), &reader, changes),
        )
        .await??;
    }
    Ok(Value::Array(rows))
}

/// A group without members or offsets. Fails if the id is invalid, or if a group of any type has it.
async fn new_group(groups: &GroupDirectory, group_scope: Scope, id: &str) -> Result<GroupSummary, ErrorKind> {
    if !(1..=MAX_GROUP_ID).contains(&id.len()) {
        return Err(ErrorKind::InvalidValue(format!(
            "a group id must have 1 to {MAX_GROUP_ID} bytes"
        )));
    }
    if groups.describe(id, group_scope).await?.is_some() {
        return Err(ErrorKind::GroupExists(id.to_owned()));
    }
    Ok(GroupSummary {
        group: id.to_owned(),
        ..GroupSummary::default()
    })
}

/// The offset that a `TO` clause means in one partition.
#[derive(Clone, Copy)]
pub(super) struct PartitionTarget {
    pub(super) index: u32,
    pub(super) offsets: PartitionOffsets,
    /// At least the log start, and at most the high watermark.
    pub(super) to: Offset,
}

/// Resolves a `TO` clause in `partition`, or else in all partitions. Reserves memory for one result row for each.
pub(super) async fn resolve_target(
    broker: &Broker,
    topic: &Arc<Topic>,
    partition: Option<u32>,
    clause: ResetTarget,
    permissions: &StatementPermissions<'_>,
) -> Result<Vec<PartitionTarget>, ErrorKind> {
    let partitions = partitions(topic, partition)?;
    wait_for_leaders(broker, topic, partitions.clone()).await?;
    let find = |query| find_offsets(broker, topic, partitions.clone(), query);
    let targets = match clause {
        ResetTarget::Earliest => vec![Offset(0); partitions.len()],
        ResetTarget::Latest => vec![Offset::MAX; partitions.len()],
        ResetTarget::Time(time) => find(OffsetQuery::Since(epoch_ms(broker, time))).await?,
        // A negative timestamp means that a record has none.
        ResetTarget::Timestamp(time) => find(OffsetQuery::ByTimestamp(epoch_ms(broker, time).max(0))).await?,
        ResetTarget::Position(position) if partitions.len() == 1 => vec![position.next_offset()],
        ResetTarget::Position(_) => {
            let name = &topic.name;
            let count = partitions.len();
            let message =
                format!("{name} has {count} partitions, each with positions of its own; name one with PARTITION");
            return Err(ErrorKind::InvalidPosition(message));
        }
    };
    let queries = partitions
        .clone()
        .map(|index| PartitionQuery::new(topic, index, OffsetQuery::Offsets));
    let results = broker.queries.query_offsets(queries.collect()).await;
    let mut resolved = Vec::new();
    for ((index, target), result) in partitions.zip(targets).zip(results) {
        let offsets = result?.offsets;
        let end = offsets.high_watermark;
        if matches!(clause, ResetTarget::Position(_)) && target > end {
            let message = format!("the position {target} does not exist yet; the last is {end}");
            return Err(ErrorKind::InvalidPosition(message));
        }
        // Clamp the target to the offsets that the partition has. Consumers treat a committed offset before the oldest
        // message as an error.
        let to = target.max(offsets.log_start).min(end);
        resolved.push(PartitionTarget { index, offsets, to });
    }
    permissions.memory.try_reserve(resolved.len() * OBJECT_BYTES)?;
    Ok(resolved)
}
