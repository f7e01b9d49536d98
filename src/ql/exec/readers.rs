//! Finds the readers of a topic and their group scopes.
//!
//! A named reader belongs to the topic's database. For a Kafka group (`kafka:..`), the group's name determines its
//! group scope.

use super::super::error::ErrorKind;
use super::groups::{listed_name, resolve};
use super::leader_retry::retry_without_leader;
use super::permissions::StatementPermissions;
use auth::Action;
use broker::StoredOffset;
use broker::{Broker, CommittedOffset, VERBATIM_COMMITS_VERSION};
use cluster::catalog::Topic;
use cluster::catalog::{Scope, ScopeKey};
use connections::NoMemory;
use consumer_groups::{MAX_READER_NAME, group_of_reader, reader_name};
use partition_log::Offset;
use std::collections::{BTreeMap, BTreeSet};

/// Committed offsets by reader and partition.
pub(super) type Readers = BTreeMap<String, BTreeMap<u32, Offset>>;

/// Whether a committed offset of a Kafka group expires while the group is unused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    /// After `--offsets-retention-minutes`. A named reader is no Kafka group, and never expires.
    Default,
    /// A script may run once a month. It has no `auto.offset.reset`, and would read everything again.
    Never,
}

impl Expiry {
    /// The retention time that stands for [`Self::Never`]: 136 years.
    const LONGEST_SECONDS: u32 = u32::MAX;

    /// For the progress that a statement makes under the name `reader`.
    pub(super) fn of_reader(reader: &str) -> Self {
        group_of_reader(reader).map_or(Self::Default, |_| Self::Never)
    }

    /// For an offset that replaces one of `stored`, the offsets of a group.
    pub(super) fn like<'o>(stored: impl IntoIterator<Item = &'o CommittedOffset>) -> Self {
        let mut retentions = stored.into_iter().map(|offset| offset.retention_seconds).peekable();
        if retentions.peek().is_none() || retentions.any(|seconds| seconds == Some(Self::LONGEST_SECONDS)) {
            Self::Never
        } else {
            Self::Default
        }
    }
}

/// Builds the committed offset that a TessariQL statement stores for a reader. `next` is the offset of the next message
/// to read.
pub(super) fn committed_offset_at(broker: &Broker, next: Offset, expiry: Expiry) -> CommittedOffset {
    let stays = expiry == Expiry::Never && broker.catalog().view().store_version() >= VERBATIM_COMMITS_VERSION;
    CommittedOffset {
        offset: next.0,
        leader_epoch: -1,
        commit_ms: broker.now_ms(),
        retention_seconds: stays.then_some(Expiry::LONGEST_SECONDS),
        ..CommittedOffset::default()
    }
}

/// The group scopes in which to look for further readers of `topic`, because Kafka groups outside the topic's database
/// may read it too. Returns all scopes within the caller's scope, except that database.
fn other_group_scopes(permissions: &StatementPermissions<'_>, topic: &Topic) -> BTreeSet<ScopeKey> {
    let group_scopes = permissions
        .state
        .scopes()
        .filter(|group_scope| permissions.state.is_within(*group_scope, permissions.access.scope()));
    group_scopes
        .map(Scope::key)
        .filter(|id| *id != topic.database.into())
        .collect()
}

/// The name under which the caller sees a stored reader. `None` if the caller may not see the reader.
fn visible_name(
    permissions: &StatementPermissions<'_>,
    topic: &Topic,
    group_scope: Scope,
    reader: String,
) -> Option<String> {
    let Some(id) = group_of_reader(&reader) else {
        return permissions
            .access
            .may_message_group(Action::Describe, topic, &reader)
            .then_some(reader);
    };
    permissions
        .may_group(Action::Describe, group_scope, id)
        .then(|| reader_name(&listed_name(group_scope, id, permissions)))
}

/// Reserves response memory for `rows`, the committed offsets that a statement has read.
fn reserve<'p>(
    permissions: &StatementPermissions<'_>,
    rows: impl Iterator<Item = (&'p String, &'p CommittedOffset)>,
) -> Result<(), NoMemory> {
    permissions.memory.try_reserve(
        rows.map(|(reader, committed)| size_of::<StoredOffset>() + reader.len() + committed.metadata.len())
            .sum(),
    )
}

/// The readers of a topic that the caller may see, with their committed offsets. `None` if the coordinator range of the
/// topic's database has no leader.
pub(super) async fn readers_of(
    broker: &Broker,
    topic: &Topic,
    permissions: &StatementPermissions<'_>,
) -> Result<Option<Readers>, ErrorKind> {
    let own = || async { Ok(broker.committed_offsets.in_topic(topic).await?) };
    let own = match retry_without_leader(broker, own).await {
        Err(ErrorKind::NoLeader(why)) => {
            tracing::debug!(why, "the information about a topic is incomplete");
            return Ok(None);
        }
        own => own?,
    };
    reserve(
        permissions,
        own.iter().map(|(reader, _, committed)| (reader, committed)),
    )?;
    let (in_others, missed) = broker
        .committed_offsets
        .in_scopes(&other_group_scopes(permissions, topic), topic.id)
        .await;
    reserve(
        permissions,
        in_others.iter().map(|(_, reader, _, committed)| (reader, committed)),
    )?;
    if let Some(why) = missed {
        tracing::debug!(%why, "the information about a topic is incomplete");
    }
    let own = own
        .into_iter()
        .map(|(reader, partition, committed)| (topic.database.into(), reader, partition, committed));
    let mut readers = Readers::new();
    for (scope, reader, partition, committed) in own.chain(in_others) {
        if let Some(reader) = visible_name(permissions, topic, scope.scope(), reader) {
            readers
                .entry(reader)
                .or_default()
                .insert(partition, Offset(committed.offset));
        }
    }
    Ok(Some(readers))
}

/// Resolves a reader's name from a statement. Returns the reader's group scope, and the name under which the reader is
/// stored there.
pub(super) fn find_reader(
    name: &str,
    topic: &Topic,
    permissions: &StatementPermissions<'_>,
) -> Result<(Scope, String), ErrorKind> {
    let (group_scope, reader) = match group_of_reader(name) {
        Some(group) => resolve(group, permissions).map(|(group_scope, id)| (group_scope, reader_name(id)))?,
        None => (Scope::Database(topic.database), name.to_owned()),
    };
    if reader.is_empty() || reader.len() > MAX_READER_NAME {
        let message = format!("a reader's name must have 1 to {MAX_READER_NAME} bytes");
        return Err(ErrorKind::InvalidValue(message));
    }
    Ok((group_scope, reader))
}
