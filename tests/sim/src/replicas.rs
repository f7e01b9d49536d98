//! Which members hold a partition, and whether their replicas have settled.

use crate::node::Node;
use crate::plan::{FIRST_MEMBERS, Plan};
use crate::world::World;
use partition_log::{Offset, ReadError};
use std::collections::BTreeMap;
use storage::ids::{PartitionId, SYSTEM_RANGE};

pub fn open_nodes(world: &World) -> impl Iterator<Item = &Node> {
    (0..world.endpoints.count()).filter_map(|node| world.open(node))
}

/// Whether a node should have a replica of a partition, as far as it knows.
pub fn holds(node: &Node, id: PartitionId) -> bool {
    let view = node.broker.catalog().view();
    let range = view
        .topic_by_id(id.topic)
        .and_then(|topic| view.range(topic.partitions[id.index as usize]));
    range.is_some_and(|row| row.voters.contains(&node.id))
}

/// Where the replicas of a partition begin and end.
pub fn ends(world: &World, id: PartitionId) -> BTreeMap<u128, (i64, i64)> {
    let bounds = |node: &Node| {
        node.logs
            .get(id)
            .map_or((0, 0), |log| (log.log_start().0, log.log_end().0))
    };
    open_nodes(world)
        .filter(|node| holds(node, id))
        .map(|node| (node.id.0, bounds(node)))
        .collect()
}

/// `false` if all nodes are open, and every replica has damage at this offset.
pub fn may_be_intact_somewhere(world: &World, id: PartitionId, offset: Offset) -> bool {
    let may_have = |node: &Node| match node.logs.get(id) {
        Some(log) => !matches!(log.read(offset, 1), Err(ReadError::Storage { .. })),
        // The records may still be in its write-ahead log.
        None => holds(node, id),
    };
    (0..world.endpoints.count()).any(|node| world.open(node).is_none_or(may_have))
}

/// The number of ranges that were split off.
pub fn splits(world: &World) -> usize {
    let view = open_nodes(world)
        .next()
        .map(|node| node.broker.catalog().view())
        .unwrap_or_default();
    view.ranges().filter(|row| !row.ancestors.is_empty()).count()
}

/// Describes what is still changing. Returns `None` if no range is splitting, being reassigned or due to retire, and
/// all replicas hold the same amount.
pub fn unsettled(world: &World, plan: &Plan) -> Option<String> {
    if open_nodes(world).count() < plan.nodes {
        return Some("a node is not open".into());
    }
    let view = world.open(0)?.broker.catalog().view();
    if let Some(kept) = view.kept_topics().next() {
        return Some(format!("the dropped topic {} is not released", kept.topic.name));
    }
    let is_scratch = |replication: Option<u8>| replication.is_some() && view.namespace("scratch").is_none();
    if let Some(row) = view
        .ranges()
        .find(|row| row.split.is_some() || is_scratch(row.replication))
    {
        return Some(format!("{row:?} is not split or retired"));
    }
    for node in open_nodes(world) {
        let id = node.id.0;
        let members = node.broker.routes().members();
        if node.broker.catalog().view().version() != view.version() || !members.reassignments.is_empty() {
            return Some(format!(
                "node {id} has another catalog, or sees {:?}",
                members.reassignments
            ));
        }
        if plan.awaits_removals {
            let is_kept =
                |range| range == SYSTEM_RANGE || view.range(range).is_some_and(|row| row.voters.contains(&node.id));
            let range = node.host.ranges_in_log().into_iter().find(|range| !is_kept(*range));
            let log = node
                .logs
                .all()
                .into_iter()
                .map(|log| log.id())
                .find(|id| !holds(node, *id));
            if range.is_some() || log.is_some() {
                return Some(format!("node {id} still has {range:?} and {log:?}"));
            }
        }
    }
    let partitions = view
        .topics()
        .flat_map(|topic| (0..topic.partitions.len() as u32).map(|index| PartitionId { topic: topic.id, index }));
    partitions.into_iter().find_map(|id| {
        let ends = ends(world, id);
        let differ = ends.len() != FIRST_MEMBERS || ends.values().any(|end| Some(end) != ends.values().next());
        differ.then(|| format!("the copies of {id} have {ends:?}"))
    })
}
