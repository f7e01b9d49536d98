//! COPY GROUP: gives a Kafka group the offsets of another one, usually of the group with its id in another scope.
//!
//! The source stays as it is, because another range may store it, so a move could not be atomic.
//! The copies are charged to the caller. They expire like offsets that were committed at the time of the statement.

use super::groups::{group_name, resolve};
use super::leader_retry::{retry_without_leader, with_commit_timeout};
use super::permissions::StatementPermissions;
use super::{Engine, OBJECT_BYTES, Outcome, ScriptRun, check_writable};
use crate::ast::{CopyGroups, Statement};
use crate::error::{Code, ErrorKind};
use crate::parser::value_memory;
use crate::value::Value;
use auth::{AccessTarget, Action};
use broker::queues::{Inspection, QueuePartition};
use broker::{Broker, CommittedOffset, ReaderChange};
use cluster::catalog::{CatalogCommand, Queue, QueueKind, Scope};
use consumer_groups::{GroupType, MAX_READER_NAME, reader_name};
use futures::FutureExt;
use partition_log::Offset;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{PartitionId, TopicId};

/// The source or the target of a copy. It has no members.
struct StoppedGroup<'n> {
    scope: Scope,
    id: &'n str,
    /// `None` if the group does not exist.
    is_share: Option<bool>,
    /// For a share group, the offset of the first unfinished record in each partition.
    offsets: BTreeMap<PartitionId, CommittedOffset>,
}

impl ScriptRun<'_> {
    /// Runs COPY GROUP as one statement for each pair, so each pair is copied atomically, charged and audited. After an
    /// error, the earlier groups remain copied, and the statement can be repeated.
    pub(super) async fn copy_groups(&mut self, copy: CopyGroups) -> Result<Outcome, ErrorKind> {
        let mut rows = Vec::new();
        for pair in copy.pairs {
            let pairs = vec![pair];
            match self.run_atomic(Statement::Copy(CopyGroups { pairs, ..copy })).await {
                Ok(Outcome::Value(row)) => rows.push(row),
                Ok(_) => {}
                Err(error) if !rows.is_empty() && matches!(error.code(), Code::Retry | Code::Unavailable) => {
                    return Err(error.after(format_args!("{} groups were copied", rows.len())));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Outcome::Value(Value::Array(rows)))
    }
}

/// Copies the only pair of `copy`, and returns its row of the result.
pub(super) async fn copy_pair(
    engine: &Engine,
    copy: &CopyGroups,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    debug_assert_eq!(copy.pairs.len(), 1);
    let (from, to) = &copy.pairs[0];
    check_writable(&engine.broker)?;
    let reserved = permissions.memory.bytes();
    let attempt = || copy_group(engine, from, to, copy.replace, permissions).boxed();
    let row = retry_without_leader(&engine.broker, attempt).await?;
    permissions.memory.try_resize(reserved + value_memory(&row))?;
    Ok(row)
}

async fn copy_group(
    engine: &Engine,
    from: &str,
    to: &str,
    replace: bool,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    let state = permissions.state;
    let (source_scope, source_id) = resolve(group_name(from), permissions)?;
    let (target_scope, target_id) = resolve(group_name(to), permissions)?;
    permissions.may_move(source_scope, source_id, from)?;
    permissions.may_move(target_scope, target_id, to)?;
    let invalid = |why: &str| Err(ErrorKind::InvalidValue(format!("can't copy {from} to {to}: {why}")));
    if (source_scope, source_id) == (target_scope, target_id) {
        return invalid("both names mean the same group; use full names, such as '@shop.orders:billing'");
    }
    if target_id.is_empty() || reader_name(target_id).len() > MAX_READER_NAME {
        return invalid(&format!(
            "a group id must have 1 to {} bytes",
            MAX_READER_NAME - reader_name("").len()
        ));
    }
    let mut source = load(engine, source_scope, source_id, from, permissions).await?;
    let is_share = source.is_share.ok_or_else(|| ErrorKind::NoSuchGroup(from.to_owned()))?;
    let target = load(engine, target_scope, target_id, to, permissions).await?;
    if target.is_share == Some(!is_share) {
        return invalid("only one of them is a share group; delete the target first");
    }

    let topic_ids: BTreeSet<TopicId> = source.offsets.keys().map(|id| id.topic).collect();
    let mut copied = BTreeSet::new();
    let mut left_out = Vec::new();
    for topic in topic_ids.into_iter().filter_map(|id| state.topic_by_id(id)) {
        if !permissions.access.may(Action::Read, AccessTarget::Topic(topic)) {
            return Err(permissions.refusal(Action::Read, &format!("all topics of the group {from}")));
        }
        if permissions.names.is_in_group_scope(state, target_scope, topic) {
            copied.insert(topic.id);
        } else {
            left_out.push(Value::String(topic.full_name()));
        }
    }
    source.offsets.retain(|id, _| copied.contains(&id.topic));
    // A negative offset is no position, so the target loses no progress with it.
    let differs = |(id, new): (_, &CommittedOffset)| {
        let old = target.offsets.get(id);
        old.is_some_and(|old| old.offset >= 0 && old.offset != new.offset)
    };
    if !replace && source.offsets.iter().any(differs) {
        return Err(ErrorKind::GroupHasOffsets(to.to_owned()));
    }

    let settings = state.group_settings(source_scope, source_id);
    let note = (!settings.is_empty() && settings != state.group_settings(target_scope, target_id))
        .then(|| format!("The settings of {from} were not copied. Set them for {to} with kafka-configs.sh."));
    let row = Value::object([
        ("from", from.into()),
        (
            "left_out",
            (!left_out.is_empty()).then_some(Value::Array(left_out)).into(),
        ),
        ("note", note.into()),
        ("partitions", Value::Int(source.offsets.len() as i64)),
        ("to", to.into()),
    ]);
    if source.offsets.is_empty() {
        return Ok(row);
    }
    if is_share {
        define_queues(&engine.broker, source, target, replace, permissions).await?;
    } else {
        commit_offsets(&engine.broker, source, target, permissions).await?;
    }
    Ok(row)
}

/// Reads a group's offsets. Fails if the group has members. `name` is the group's name for that error.
async fn load<'n>(
    engine: &Engine,
    scope: Scope,
    id: &'n str,
    name: &str,
    permissions: &StatementPermissions<'_>,
) -> Result<StoppedGroup<'n>, ErrorKind> {
    let broker = &engine.broker;
    let is_share = match engine.groups.describe(id, scope).await? {
        Some(group) if !group.members.is_empty() => return Err(ErrorKind::GroupHasMembers(name.to_owned())),
        group => group.map(|group| group.group_type == GroupType::Share),
    };
    let mut offsets = BTreeMap::new();
    match is_share {
        None => {}
        Some(false) => {
            offsets.extend(
                broker
                    .committed_offsets
                    .of_reader(scope.key(), &reader_name(id))
                    .await?,
            );
            let bytes = offsets.values().map(|at| size_of_val(at) + at.metadata.len());
            permissions.memory.try_reserve(2 * bytes.sum::<usize>())?;
        }
        Some(true) => {
            // The statement's view lacks the queues that it has declared for an earlier group.
            let state = broker.catalog().view();
            let mut partitions = Vec::new();
            for queue in state.share_queues(scope, id) {
                let indexes = state
                    .topic_by_id(queue.topic)
                    .map_or(0..0, |topic| queue.partitions(topic));
                permissions.memory.try_reserve(indexes.len() * OBJECT_BYTES)?;
                partitions.extend(indexes.map(|index| QueuePartition::new(queue, index)));
            }
            let windows = broker.queues.inspect(&partitions, Inspection::default()).await;
            for (at, window) in partitions.iter().zip(windows) {
                let offset = window?.summary.start;
                offsets.insert(
                    at.partition(),
                    CommittedOffset {
                        offset,
                        ..CommittedOffset::default()
                    },
                );
            }
        }
    }
    Ok(StoppedGroup {
        scope,
        id,
        is_share,
        offsets,
    })
}

/// Fails if a consumer has committed in the target since it was loaded.
async fn commit_offsets(
    broker: &Broker,
    source: StoppedGroup<'_>,
    target: StoppedGroup<'_>,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    let commit_ms = broker.now_ms();
    let mut changes = vec![ReaderChange::ChargeTo(permissions.access.account())];
    for (id, committed) in source.offsets {
        let seen = target.offsets.get(&id).map(|old| Offset(old.offset));
        changes.push(ReaderChange::SetIf(
            id,
            seen,
            CommittedOffset { commit_ms, ..committed },
        ));
    }
    let reader = reader_name(target.id);
    Ok(with_commit_timeout(
        broker,
        broker.committed_offsets.change(target.scope.key(), &reader, changes),
    )
    .await??)
}

/// Gives a share group queues that begin at the source's offsets. Existing queues are kept unless `replace` is set.
async fn define_queues(
    broker: &Broker,
    source: StoppedGroup<'_>,
    target: StoppedGroup<'_>,
    replace: bool,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    let mut starts: BTreeMap<TopicId, Vec<i64>> = BTreeMap::new();
    for (id, committed) in source.offsets {
        starts.entry(id.topic).or_default().push(committed.offset);
    }
    let state = broker.catalog().view();
    let mut commands = vec![CatalogCommand::drop_queues(
        state
            .share_queues(target.scope, target.id)
            .filter(|queue| replace && starts.contains_key(&queue.topic)),
    )];
    for (topic, starts) in starts {
        commands.push(CatalogCommand::DefineQueue(Box::new(Queue {
            id: Default::default(),
            topic,
            group: target.id.into(),
            kind: QueueKind::Share(target.scope),
            starts,
            stream_start: None,
            account: permissions.access.account(),
        })));
    }
    with_commit_timeout(broker, broker.declarations.declare(CatalogCommand::Batch(commands))).await??;
    Ok(())
}
