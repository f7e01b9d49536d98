//! INFO FOR TOPICS and TOPIC: settings, sizes, replicas and readers.

use super::super::error::ErrorKind;
use super::super::value::Value;
use super::OBJECT_BYTES;
use super::compaction::describe;
use super::info::duration;
use super::leader_retry::wait_for_leaders;
use super::permissions::StatementPermissions;
use super::queues::info_queues;
use super::readers::{Readers, readers_of};
use crate::MessagePosition;
use crate::topic_clauses::retention;
use auth::AccessTarget;
use broker::{AccessError, Broker, OffsetQuery, OffsetQueryResult, PartitionQuery};
use cluster::catalog::{CatalogState, Topic};
use cluster::routes::Table;
use partition_log::Offset;
use std::sync::Arc;
use storage::ids::{NodeId, RangeId};

/// The replicas of a range.
pub(super) struct RangeReplicas {
    /// The range's leader. `None` if no leader is known, or the leader is unreachable. Kafka clients see the same
    /// leader.
    pub(super) leader: Option<NodeId>,
    pub(super) all: Vec<NodeId>,
    /// The replicas that are in sync with the leader.
    pub(super) in_sync: Vec<NodeId>,
    /// The number of replicas that the range should have. `all` has more during a reassignment.
    wanted: usize,
}

impl RangeReplicas {
    pub(super) fn new(range: RangeId, state: &CatalogState, routes: &Table) -> Self {
        let row = state.range(range);
        let members = routes.members();
        let all = row.map(|row| members.replicas(row.id, &row.voters)).unwrap_or_default();
        let in_sync = all.iter().filter(|node| members.is_in_sync(range, **node));
        let leader = routes.range(range).map(|leader| leader.node);
        Self {
            leader: leader.filter(|node| !members.unreachable.contains(node)),
            in_sync: in_sync.copied().collect(),
            all,
            wanted: row.map_or(0, |row| row.voters.len()),
        }
    }

    /// Whether the range has a leader, but fewer in-sync replicas than it should have.
    pub(super) fn is_under_replicated(&self) -> bool {
        self.leader.is_some() && self.in_sync.len() < self.wanted
    }
}

/// Lists the topics of the selected database, of the selected namespace, or of the store.
pub(super) async fn info_topics(broker: &Broker, permissions: &StatementPermissions<'_>) -> Result<Value, ErrorKind> {
    let state = permissions.state;
    let topics = state.topics().filter(|topic| permissions.is_selected(topic));
    let topics = topics.filter(|topic| permissions.sees(AccessTarget::Topic(topic)));
    let topics: Vec<&Arc<Topic>> = topics.collect();
    let queries = topics.iter().flat_map(|topic| queries(topic)).collect();
    let mut results = broker.queries.query_offsets(queries).await.into_iter();
    let routes = broker.routes().table();
    let rows = topics.into_iter().map(|topic| {
        let ranges = topic.partitions.iter();
        let replicas: Vec<_> = ranges.map(|range| RangeReplicas::new(*range, state, &routes)).collect();
        let count = |is: fn(&RangeReplicas) -> bool| replicas.iter().filter(|range| is(range)).count() as u64;
        // Add up the figures of the topic's partitions. The response's field `written` is the sum of their high
        // watermarks. Clients compute the write rate from it, so it counts no gap. If the offsets of any partition
        // are unavailable, no sum is known.
        let mut messages = 0;
        let mut bytes = 0;
        let mut written = Some(0);
        for result in results.by_ref().take(replicas.len()) {
            let Ok(OffsetQueryResult { offsets, .. }) = result else {
                written = None;
                continue;
            };
            messages += offsets.high_watermark - offsets.log_start;
            bytes += offsets.size;
            written = written.map(|written| written + (offsets.high_watermark - offsets.behind_gap(Offset(0))));
        }
        let if_known = |sum: Value| if written.is_some() { sum } else { Value::Null };
        let replication = replicas.iter().map(|range| range.wanted as u64).max();
        Value::object([
            ("bytes", if_known(bytes.into())),
            ("compact", describe(&topic.cleanup)),
            ("database", topic.database_name.as_str().into()),
            ("leaderless", count(|range| range.leader.is_none()).into()),
            ("messages", if_known(messages.into())),
            ("name", topic.name.as_str().into()),
            ("namespace", topic.namespace_name.as_str().into()),
            ("partitions", (replicas.len() as u64).into()),
            ("replication", replication.into()),
            ("retain", duration(retention(topic).0)),
            ("retain_bytes", retention(topic).1.into()),
            ("under_replicated", count(RangeReplicas::is_under_replicated).into()),
            ("written", written.into()),
        ])
    });
    Ok(Value::Array(rows.collect()))
}

/// Runs INFO FOR TOPIC. `max_bytes` is the limit on the size of the topic's messages.
pub(super) async fn info_topic(
    broker: &Broker,
    topic: &Arc<Topic>,
    max_bytes: usize,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    let count = topic.partitions.len() as u32;
    // If some partitions have no leader, the statement still succeeds and shows what is known about them.
    if let Err(error) = wait_for_leaders(broker, topic, 0..count).await {
        tracing::debug!(%error, "the information about a topic is incomplete");
    }
    let mut readers = readers_of(broker, topic, permissions).await?;
    let (left_out, reader_bytes) = readers
        .as_mut()
        .map_or((0, 0), |readers| limit_readers(readers, count as usize));
    permissions.memory.try_reserve(reader_bytes)?;
    let cluster = permissions.state.members().nth(1).is_some();
    let routes = broker.routes().table();
    let results = broker.queries.query_offsets(queries(topic).collect()).await;
    let mut each = Vec::with_capacity(topic.partitions.len());
    for ((index, range), result) in (0..).zip(&topic.partitions).zip(results) {
        let offsets = match result {
            Ok(result) => Some(result.offsets),
            // The partition's leader does not respond. Show the partition without its offsets.
            Err(AccessError::NotLeader) => None,
            Err(error) => return Err(error.into()),
        };
        let consumers = offsets.zip(readers.as_ref()).map(|(offsets, readers)| {
            Value::object(readers.iter().map(|(reader, committed_offsets)| {
                let position = committed_offsets.get(&index).copied();
                let lag = offsets.unread(position).into();
                (
                    reader,
                    Value::object([
                        ("lag", lag),
                        ("position", position.and_then(MessagePosition::of_reader).into()),
                    ]),
                )
            }))
        });
        let mut fields: Vec<(&str, Value)> = vec![
            ("bytes", offsets.map(|offsets| offsets.size).into()),
            ("consumers", consumers.into()),
            (
                "first",
                offsets.map(|offsets| MessagePosition::of(offsets.log_start)).into(),
            ),
            (
                "last",
                offsets
                    .map(|offsets| MessagePosition::before(offsets.high_watermark))
                    .into(),
            ),
            ("partition", index.into()),
        ];
        if cluster {
            let replicas = RangeReplicas::new(*range, permissions.state, &routes);
            let name = |node: &NodeId| Value::from(permissions.state.member_name(*node));
            let leader = replicas.leader.map(|node| Value::from(node.to_string()));
            fields.extend([
                ("in_sync", Value::Array(replicas.in_sync.iter().map(name).collect())),
                ("leader", leader.unwrap_or(Value::Null)),
                ("leader_name", replicas.leader.as_ref().map(name).into()),
                ("range", range.0.into()),
                ("replicas", Value::Array(replicas.all.iter().map(name).collect())),
            ]);
        }
        each.push(Value::object(fields));
    }
    let groups = Box::pin(info_queues(broker, permissions, Some(topic))).await?;
    Ok(Value::object([
        ("by", topic.by.as_deref().into()),
        ("compact", describe(&topic.cleanup)),
        ("consumers_left_out", (left_out > 0).then_some(left_out as u64).into()),
        ("each", Value::Array(each)),
        (
            "groups",
            Some(groups).filter(|groups| !groups.items().is_empty()).into(),
        ),
        ("max_bytes", (max_bytes as u64).into()),
        ("name", topic.name.as_str().into()),
        ("partitions", count.into()),
        ("retain", duration(retention(topic).0)),
        ("retain_bytes", retention(topic).1.into()),
    ]))
}

/// Removes the readers that don't fit into the response, so that clients can't break INFO FOR TOPIC by creating many
/// readers. A reader's size is multiplied by `partitions`, because the response lists it under each partition. Returns
/// how many readers were removed, and the bytes of memory for the remaining ones.
fn limit_readers(readers: &mut Readers, partitions: usize) -> (usize, usize) {
    const MAX_BYTES: usize = 96 << 20;
    // Each byte of a reader's name counts as this many bytes towards the memory limit `MAX_BYTES`. Names are
    // overcounted on purpose: they are also printed in the response, whose text has a far lower size limit.
    const NAME_WEIGHT: usize = 16;
    let all = readers.len();
    let mut bytes = 0;
    readers.retain(|name, _| {
        let more = partitions * (OBJECT_BYTES + NAME_WEIGHT * name.len());
        let fits = bytes + more <= MAX_BYTES;
        if fits {
            bytes += more;
        }
        fits
    });
    (all - readers.len(), bytes)
}

/// Builds one query for each partition of `topic`, which asks for the partition's offsets and size.
fn queries(topic: &Arc<Topic>) -> impl Iterator<Item = PartitionQuery> {
    (0..topic.partitions.len() as u32).map(|index| PartitionQuery::new(topic, index, OffsetQuery::Offsets))
}
