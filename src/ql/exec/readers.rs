//! Finds the readers of a topic and the namespace that stores their positions.
//!
//! Usually that is the topic's namespace. The positions of a Kafka group (`kafka:..`) are stored in the
//! group's own namespace: that of its user, or of the database that the node selects for topic names without
//! one. The group may read topics of other namespaces.

use super::super::error::ErrorKind;
use super::leader_retry::retry_without_leader;
use super::rights::Rights;
use auth::{AccessTarget, Action};
use broker::{Broker, Position};
use cluster::catalog::Topic;
use consumer_groups::group_of_reader;
use partition_log::Offset;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::NamespaceId;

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

/// The other namespaces whose readers the caller may see and move: those in which it may read something, as over Kafka.
pub(super) fn visible_namespaces(rights: &Rights<'_>, topic: &Topic) -> BTreeSet<NamespaceId> {
    let others = rights.state.namespaces().filter(|row| row.id != topic.namespace);
    let may_read = |on| rights.access.may_within(Action::Read, on);
    let seen = others.filter(|row| may_read(AccessTarget::Namespace(row)));
    seen.map(|row| row.id).collect()
}

/// The readers of a topic; `None` if its namespace has no leader. If several namespaces know a name, the topic's
/// own takes precedence.
pub(super) async fn readers_of(
    broker: &Broker,
    topic: &Topic,
    others: &BTreeSet<NamespaceId>,
) -> Result<Option<Readers>, ErrorKind> {
    let own = || async { Ok(broker.positions.in_topic(topic).await?) };
    let own = match retry_without_leader(broker, own).await {
        Err(ErrorKind::NoLeader(why)) => {
            tracing::debug!(why, "the information about a topic is incomplete");
            return Ok(None);
        }
        own => own?.into_iter(),
    };
    let (mut in_others, missed) = broker.positions.in_namespaces(others, topic.id).await;
    if let Some(why) = missed {
        tracing::debug!(%why, "the information about a topic is incomplete");
    }
    in_others.sort_by_key(|(namespace, ..)| *namespace);
    let own = own.map(|(reader, partition, position)| (topic.namespace, reader, partition, position));
    let mut readers = Readers::new();
    let mut namespace_of = BTreeMap::new();
    for (namespace, reader, partition, position) in own.chain(in_others) {
        if *namespace_of.entry(reader.clone()).or_insert(namespace) == namespace {
            readers
                .entry(reader)
                .or_default()
                .insert(partition, Offset(position.offset));
        }
    }
    Ok(Some(readers))
}

/// The namespace that stores the reader's positions in the topic, or will store them.
pub(super) async fn position_namespace(
    broker: &Broker,
    reader: &str,
    topic: &Topic,
    others: &BTreeSet<NamespaceId>,
) -> Result<NamespaceId, ErrorKind> {
    let own = topic.namespace;
    let Some(group) = group_of_reader(reader).filter(|_| !others.is_empty()) else {
        return Ok(own);
    };
    let here = broker.positions.of_reader(own, reader).await?;
    if here.iter().any(|(partition, _)| partition.topic == topic.id) {
        return Ok(own);
    }
    let (in_others, missed) = broker.positions.in_namespaces(others, topic.id).await;
    let kept = in_others.into_iter().filter(|(_, name, ..)| name == reader);
    match (kept.map(|(namespace, ..)| namespace).min(), missed) {
        (Some(namespace), _) => Ok(namespace),
        // An unreachable namespace may have the position. Starting at the oldest message would be wrong.
        (None, Some(error)) => Err(error.into()),
        (None, None) => {
            let namespace_id = broker.catalog().view().group_namespace(group);
            Ok(namespace_id
                .filter(|namespace_id| others.contains(namespace_id))
                .unwrap_or(own))
        }
    }
}
