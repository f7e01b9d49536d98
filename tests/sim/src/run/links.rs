//! Breaks a pattern of links, and checks the promise for broken networks. Within ten seconds with the short lease:
//!
//! * each member of a connected majority takes records for each partition that has most of its replicas there;
//! * no other member serves these partitions, and each knows that it must send its clients away;
//! * the leaders of these partitions have settled. A leadership only returns to its preferred member, after the
//!   hold-down.

use super::pass;
use crate::history::Violation;
use crate::node::id_of;
use crate::plan::links::{LinkPattern, Loss};
use crate::workload::Clients;
use crate::world::World;
use cluster::routes::Leader;
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use tokio::task::JoinHandle;

/// Name of the invariant.
pub const NAME: &str = "reachability";
/// Milliseconds before the links break, in which a new store spreads its leaders.
pub const CALM_MS: u64 = 8_000;
const PROMISE_MS: u64 = 10_000;
/// Milliseconds for which the leaders are then watched. Longer than the first hold-down.
const WATCH_MS: u64 = 16_000;

pub fn befall(world: &mut World, pattern: &LinkPattern, clients: &Clients) -> Result<(), Violation> {
    pass(world, clients, CALM_MS + clients.endpoints.any(1_000))?;
    let majority = pattern.majority();
    let ranges = ranges_within(world, &majority);
    let system = world.open(0).expect("no node ends").broker.routes().members();
    assert_eq!(
        system.catalog_voters.len(),
        clients.plan.nodes,
        "all nodes must vote on the catalog"
    );
    world.history.note(format_args!("{pattern:?} leaves {majority:?}"));
    for (from, to) in pattern.broken.iter().map(|(from, to)| (id_of(*from), id_of(*to))) {
        match pattern.loss {
            Loss::Everything => world.net.hold(from, to),
            Loss::LargePackets => world.net.drop_large(from, to),
            Loss::Connections => world.net.drop_connections(from, to),
        }
    }
    let check = |holds: bool, what: String| {
        holds.then_some(()).ok_or_else(|| Violation {
            invariant: NAME,
            what: format!("{what}, with {pattern:?}"),
        })
    };
    let mut leaders = Vec::new();
    for (round, time) in [(1, clients.plan.extend(PROMISE_MS)), (2, WATCH_MS)] {
        let writes = write_through(world, clients, round, &majority, &ranges);
        pass(world, clients, time)?;
        for (node, write) in majority.iter().zip(writes) {
            check(
                write.is_finished(),
                format!("a client of node {node} waits for {time} ms"),
            )?;
        }
        for node in (0..clients.plan.nodes).filter(|_| !majority.is_empty()) {
            let table = world.open(node).expect("no node ends").broker.routes().table();
            let is_ready = table.members().no_majority.is_none();
            check(
                is_ready == majority.contains(&node),
                format!("node {node} is ready: {is_ready}"),
            )?;
            let serves = |range: &RangeId| table.range(*range).is_some_and(|leader| leader.serves_here);
            check(
                is_ready || !ranges.iter().any(serves),
                format!("node {node} still leads"),
            )?;
        }
        leaders.extend(majority.first().map(|node| leaders_at(world, *node, &ranges)));
    }
    let (Some(node), [before, after]) = (majority.first(), leaders.as_slice()) else {
        return Ok(());
    };
    let catalog = world.open(*node).expect("no node ends").broker.catalog().view();
    for range in &ranges {
        let before = before[range];
        let after = after[range];
        let preferred = catalog.range(*range).and_then(|row| row.leader);
        // Among three nodes, a connected leader always keeps a direct majority.
        let preferred = preferred.filter(|_| clients.plan.nodes > 3);
        check(
            has_settled(before, after, preferred),
            format!("the leader of range {range} moves from {before:?} to {after:?}"),
        )?;
    }
    Ok(())
}

/// Whether a leader has stayed, or has made one transfer to the preferred leader. Among five nodes, that one may have
/// lost its leadership before its calls were relayed.
fn has_settled(before: Option<Leader>, after: Option<Leader>, preferred: Option<NodeId>) -> bool {
    before.zip(after).is_some_and(|(before, after)| {
        let has_returned = before.node != after.node && Some(after.node) == preferred;
        after.epoch == before.epoch + u64::from(has_returned)
    })
}

/// The ranges that have most of their voters among these nodes.
fn ranges_within(world: &World, nodes: &BTreeSet<usize>) -> BTreeSet<RangeId> {
    let ids: BTreeSet<NodeId> = nodes.iter().copied().map(id_of).collect();
    let catalog = world.open(0).expect("no node ends").broker.catalog().view();
    let within = catalog
        .ranges()
        .filter(|row| row.has_majority(|voter| ids.contains(&voter)));
    within.map(|row| row.id).chain([SYSTEM_RANGE]).collect()
}

fn write_through(
    world: &World,
    clients: &Clients,
    round: u32,
    nodes: &BTreeSet<usize>,
    ranges: &BTreeSet<RangeId>,
) -> Vec<JoinHandle<()>> {
    let catalog = world.open(0).expect("no node ends").broker.catalog().view();
    let topic = catalog.topic_by_id(clients.topic.id).expect("the topic");
    let is_served = |index: &u32| ranges.contains(&topic.partitions[*index as usize]);
    let partitions: Vec<u32> = (0..clients.plan.partitions).filter(is_served).collect();
    let _within = world.clients.enter();
    nodes
        .iter()
        .map(|node| clients.probe_through(*node, round, partitions.clone()))
        .collect()
}

/// The leader of each range, as a node knows it.
fn leaders_at(world: &World, node: usize, ranges: &BTreeSet<RangeId>) -> BTreeMap<RangeId, Option<Leader>> {
    let table = world.open(node).expect("no node ends").broker.routes().table();
    ranges.iter().map(|range| (*range, table.range(*range))).collect()
}
