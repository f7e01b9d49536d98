//! READ OFFSETS and COMMIT GROUP. With READ BATCHES, they let a client commit only what it has processed.

use super::groups::group_name;
use super::leader_retry::{retry_in_topic, retry_without_leader, with_commit_timeout};
use super::permissions::StatementPermissions;
use super::readers::{Expiry, committed_offset_at, find_reader};
use super::start::{epoch_ms, partitions};
use super::{OBJECT_BYTES, Outcome, ScriptRun, check_writable};
use crate::ast::{Consume, ConsumeStep, OffsetMove, PointInTime};
use crate::error::ErrorKind;
use crate::value::Value;
use auth::Action;
use broker::{OffsetQuery, OffsetQueryResult, OffsetStoreError, PartitionQuery, ReaderChange};
use cluster::catalog::{Scope, Topic};
use consumer_groups::{GroupType, reader_name};
use futures::FutureExt;
use partition_log::Offset;
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::PartitionId;
use tokio::time::Instant;

/// A Kafka group without members, whose offsets the caller may commit. It need not exist yet.
struct IdleGroup {
    scope: Scope,
    reader: String,
}

impl Consume {
    /// Finds the topic, and checks its id and the permission to read it.
    pub(super) fn find_topic<'v>(&self, permissions: &StatementPermissions<'v>) -> Result<&'v Arc<Topic>, ErrorKind> {
        let topic = permissions.topic(&self.topic, Action::Read)?;
        if self.id.is_some_and(|id| id != topic.uuid) {
            return Err(ErrorKind::TopicRecreated(topic.name.clone()));
        }
        Ok(topic)
    }
}

impl ScriptRun<'_> {
    pub(super) async fn consume(&mut self, mut consume: Consume) -> Result<Outcome, ErrorKind> {
        let broker = &self.engine.broker;
        let view = broker.catalog().view();
        let permissions = self.engine.permissions(self.caller, &self.session, &view)?;
        let topic = consume.find_topic(&permissions)?;
        // Offsets mean nothing in another topic that takes this name during a wait.
        consume.id = Some(topic.uuid);
        let (value, bytes) = match &consume.step {
            ConsumeStep::Offsets {
                partition,
                group,
                since,
            } => {
                let read = || self.read_offsets(&consume, *partition, group.as_deref(), *since, &permissions);
                let value = retry_in_topic(broker, topic.id, read).await?;
                let bytes = value.to_string().len();
                (value, bytes)
            }
            ConsumeStep::Batches {
                offsets,
                max_bytes,
                wait,
            } => {
                let until = self.waits_until.min(Instant::now() + wait.unwrap_or_default());
                let read = || self.read_batches(&consume, offsets, *max_bytes, until);
                retry_without_leader(broker, read).await?
            }
            ConsumeStep::Commit { group, moves } => {
                self.commit_group(&consume, group, moves, &permissions).await?;
                return Ok(Outcome::Done);
            }
        };
        self.budget.take(bytes)?;
        Ok(Outcome::Value(value))
    }

    async fn read_offsets(
        &self,
        consume: &Consume,
        partition: Option<u32>,
        group: Option<&str>,
        since: Option<PointInTime>,
        permissions: &StatementPermissions<'_>,
    ) -> Result<Value, ErrorKind> {
        let broker = &self.engine.broker;
        let topic = consume.find_topic(permissions)?;
        let indexes = partitions(topic, partition)?;
        let mut committed = BTreeMap::new();
        if let Some(name) = group {
            let group = self.idle_group(name, topic, permissions).boxed().await?;
            committed = self.stored_offsets(&group, topic).await?;
            // A Kafka client may commit a negative offset, which is no position.
            committed.retain(|_, offset| *offset >= 0);
        }
        let since_ms = since.map(|time| epoch_ms(broker, time));
        let is_past = since_ms.is_some_and(|time| time <= broker.now_ms());
        let query = since_ms.map_or(OffsetQuery::Offsets, OffsetQuery::Since);
        let queries = indexes.clone().map(|index| PartitionQuery::new(topic, index, query));
        let results = broker.queries.query_offsets(queries.collect()).await;
        let results: Vec<_> = results.into_iter().collect::<Result<_, _>>()?;
        permissions.memory.try_reserve((1 + indexes.len()) * OBJECT_BYTES)?;
        let each = indexes
            .zip(results)
            .map(|(index, OffsetQueryResult { offsets, found })| {
                let since = found.map_or(offsets.high_watermark, |found| found.offset);
                Value::object([
                    ("committed", committed.get(&index).copied().into()),
                    ("end", offsets.high_watermark.0.into()),
                    ("partition", index.into()),
                    ("since", is_past.then_some(since.max(offsets.log_start).0).into()),
                    ("start", offsets.log_start.0.into()),
                ])
            });
        Ok(Value::object([
            ("each", Value::Array(each.collect())),
            ("id", Value::Uuid(topic.uuid)),
        ]))
    }

    async fn commit_group(
        &self,
        consume: &Consume,
        name: &str,
        moves: &[OffsetMove],
        permissions: &StatementPermissions<'_>,
    ) -> Result<(), ErrorKind> {
        let broker = &self.engine.broker;
        let topic = consume.find_topic(permissions)?;
        let group = self.idle_group(name, topic, permissions).boxed().await?;
        let mut negative = BTreeMap::new();
        if moves.iter().any(|one| one.from.is_none()) {
            negative = self.stored_offsets(&group, topic).await?;
            negative.retain(|_, offset| *offset < 0);
        }
        let mut changes = Vec::new();
        for one in moves {
            let id = PartitionId::new(topic.id.0, partitions(topic, Some(one.partition))?.start);
            let committed = committed_offset_at(broker, Offset(one.to), Expiry::Never);
            let from = one.from.or_else(|| negative.get(&one.partition).copied());
            changes.push(ReaderChange::SetIf(id, from.map(Offset), committed));
        }
        if !changes.is_empty() {
            changes.push(ReaderChange::ChargeTo(permissions.access.account()));
        }
        retry_without_leader(broker, || async {
            let change = broker
                .committed_offsets
                .change(group.scope.key(), &group.reader, changes.clone());
            match with_commit_timeout(broker, change).await? {
                Err(OffsetStoreError::Conflict) => Err(ErrorKind::OffsetsMoved(name.to_owned())),
                changed => Ok(changed?),
            }
        })
        .await
    }

    /// The group's committed offset in each partition of the topic.
    async fn stored_offsets(&self, group: &IdleGroup, topic: &Topic) -> Result<BTreeMap<u32, i64>, ErrorKind> {
        let store = &self.engine.broker.committed_offsets;
        let stored = store.of_reader(group.scope.key(), &group.reader).await?;
        let in_topic = stored.into_iter().filter(|(id, _)| id.topic == topic.id);
        Ok(in_topic.map(|(id, stored)| (id.index, stored.offset)).collect())
    }

    async fn idle_group(
        &self,
        name: &str,
        topic: &Topic,
        permissions: &StatementPermissions<'_>,
    ) -> Result<IdleGroup, ErrorKind> {
        let groups = &self.engine.groups;
        let name = group_name(name);
        let (scope, reader) = find_reader(&reader_name(name), topic, permissions)?;
        let id = group_name(&reader);
        // A Kafka consumer needs the same permission to commit.
        if !permissions.may_group(Action::Read, scope, id) {
            return Err(permissions.group_refusal(Action::Read, name));
        }
        permissions.check_readable_in(scope, topic, name)?;
        check_writable(&self.engine.broker)?;
        match groups.describe(id, scope).await? {
            Some(group) if group.group_type == GroupType::Share => {
                let message = format!("{name} is a share group, which has no offsets; choose another name");
                return Err(ErrorKind::InvalidValue(message));
            }
            Some(group) if !group.members.is_empty() => return Err(ErrorKind::GroupHasMembers(name.to_owned())),
            Some(_) => {}
            None => groups.check_unambiguous(name, topic, permissions).await?,
        }
        groups.check_continues(name, permissions).await?;
        Ok(IdleGroup { scope, reader })
    }
}
