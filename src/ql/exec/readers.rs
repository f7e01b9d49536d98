//! Finds the readers of a topic and the database that stores their positions.
//!
//! Usually that is the topic's database. A Kafka group (`kafka:..`) has its own, and may read topics of others.

use super::super::error::ErrorKind;
use super::leader_retry::retry_without_leader;
use super::rights::Rights;
use auth::Action;
use broker::StoredPosition;
use broker::{Broker, Position};
use cluster::catalog::Scope;
use cluster::catalog::Topic;
use connections::NoMemory;
use consumer_groups::group_of_reader;
use partition_log::Offset;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::DatabaseId;

/// Positions by reader and partition.
pub(super) type Readers = BTreeMap<String, BTreeMap<u32, Offset>>;

/// A position that a statement sets.
pub(super) fn position_at(next: Offset, commit_ms: i64) -> Position {
    Position {
        offset: next.0,
        leader_epoch: -1,
        commit_ms,
        ..Position::default()
    }
}

/// The other databases whose groups the caller may be allowed to know.
fn other_databases(rights: &Rights<'_>, topic: &Topic) -> BTreeSet<DatabaseId> {
    let others = rights.state.group_databases().filter(|id| *id != topic.database);
    others
        .filter(|id| rights.state.is_within(Scope::Database(*id), rights.access.scope()))
        .collect()
}

fn may_know(rights: &Rights<'_>, database: DatabaseId, reader: &str) -> bool {
    group_of_reader(reader).is_none_or(|group| rights.may_group(Action::Describe, Scope::Database(database), group))
}

/// Reserves the memory of positions that have arrived.
fn reserve<'p>(rights: &Rights<'_>, rows: impl Iterator<Item = (&'p String, &'p Position)>) -> Result<(), NoMemory> {
    rights.memory.try_reserve(
        rows.map(|(reader, position)| size_of::<StoredPosition>() + reader.len() + position.metadata.len())
            .sum(),
    )
}

/// The readers of a topic; `None` if its database has no leader. If several databases know a name, the topic's
/// own takes precedence.
pub(super) async fn readers_of(
    broker: &Broker,
    topic: &Topic,
    rights: &Rights<'_>,
) -> Result<Option<Readers>, ErrorKind> {
    let own = || async { Ok(broker.positions.in_topic(topic).await?) };
    let own = match retry_without_leader(broker, own).await {
        Err(ErrorKind::NoLeader(why)) => {
            tracing::debug!(why, "the information about a topic is incomplete");
            return Ok(None);
        }
        own => own?,
    };
    reserve(rights, own.iter().map(|(reader, _, position)| (reader, position)))?;
    let (mut in_others, missed) = broker
        .positions
        .in_databases(&other_databases(rights, topic), topic.id, None)
        .await;
    reserve(
        rights,
        in_others.iter().map(|(_, reader, _, position)| (reader, position)),
    )?;
    if let Some(why) = missed {
        tracing::debug!(%why, "the information about a topic is incomplete");
    }
    in_others.sort_by_key(|(database, ..)| *database);
    let own = own
        .into_iter()
        .map(|(reader, partition, position)| (topic.database, reader, partition, position));
    let mut readers = Readers::new();
    let mut database_of = BTreeMap::new();
    for (database, reader, partition, position) in own.chain(in_others) {
        if may_know(rights, database, &reader) && *database_of.entry(reader.clone()).or_insert(database) == database {
            readers
                .entry(reader)
                .or_default()
                .insert(partition, Offset(position.offset));
        }
    }
    Ok(Some(readers))
}

/// The database that stores the reader's positions in the topic, or will store them.
pub(super) async fn position_database(
    broker: &Broker,
    reader: &str,
    topic: &Topic,
    rights: &Rights<'_>,
) -> Result<DatabaseId, ErrorKind> {
    let (own, others) = (topic.database, other_databases(rights, topic));
    let Some(group) = group_of_reader(reader).filter(|_| !others.is_empty()) else {
        return Ok(own);
    };
    if broker
        .positions
        .of_reader(own, reader)
        .await?
        .iter()
        .any(|(partition, _)| partition.topic == topic.id)
    {
        return Ok(own);
    }
    let (in_others, missed) = broker.positions.in_databases(&others, topic.id, Some(reader)).await;
    let kept = in_others
        .into_iter()
        .filter(|(database, ..)| may_know(rights, *database, reader));
    match (kept.map(|(database, ..)| database).min(), missed) {
        (Some(database), _) => Ok(database),
        // An unreachable database may have the position. Starting at the oldest message would be wrong.
        (None, Some(error)) => Err(error.into()),
        (None, None) if is_recorded(rights, group, own) => Ok(own),
        (None, None) => Ok(rights
            .state
            .group_database(kafka_scope(rights, own), group)
            .unwrap_or(own)),
    }
}

/// Whether Kafka clients can find the group in this database.
pub(super) fn is_recorded(rights: &Rights<'_>, group: &str, database: DatabaseId) -> bool {
    rights
        .state
        .records_of_group(group)
        .any(|record| record.database == database)
}

/// The scope whose groups the caller means in a database: its own, unless plain names hide that database from its Kafka clients.
pub(super) fn kafka_scope(rights: &Rights<'_>, database: DatabaseId) -> Scope {
    let is_hidden =
        rights.names.plain_database().is_some() && rights.names.default_database(rights.state) != Some(database);
    if is_hidden {
        Scope::Database(database)
    } else {
        rights.access.scope()
    }
}
