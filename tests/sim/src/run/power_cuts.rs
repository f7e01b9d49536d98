//! Cuts the power in the same step in which a producer gets an acknowledgement, or a candidate gets its deciding vote.

use super::{begins, ensure_up, pass};
use crate::history::Violation;
use crate::node::Node;
use crate::plan::Fault;
use crate::plan::power_cuts::{PowerCut, Trigger};
use crate::workload::Clients;
use crate::world::{STEP, World};
use std::collections::BTreeMap;
use storage::ids::{RangeId, SYSTEM_RANGE};

/// The longest wait for an acknowledgement or an election, in milliseconds. The run then goes on without it, because
/// liveness is checked after the faults.
const PATIENCE_MS: u64 = 15_000;

pub fn befall(world: &mut World, clients: &Clients) -> Result<(), Violation> {
    await_acknowledgement(world, clients)?;
    for cut in &clients.plan.power_cuts {
        pass(world, clients, cut.delay)?;
        world.history.note(format_args!("{cut:?}"));
        match &cut.trigger {
            Trigger::Acknowledgement { nodes } => {
                await_acknowledgement(world, clients)?;
                cut_power(world, clients, cut, nodes)?;
            }
            Trigger::Vote { leader, stops } => cut_after_vote(world, clients, cut, *leader, *stops)?,
        }
        ensure_up(world, &clients.plan);
        await_acknowledgement(world, clients)?;
    }
    // An idempotent producer cannot continue after a lost record, so the run would not reach its final checks.
    world.history.report(|i| i.acknowledged.check_distinct_offsets());
    Ok(())
}

fn cut_after_vote(
    world: &mut World,
    clients: &Clients,
    cut: &PowerCut,
    leader: usize,
    stops: bool,
) -> Result<(), Violation> {
    let before = leaders(world);
    let Some(&leader) = before.values().cycle().nth(leader) else {
        return Ok(());
    };
    if stops {
        world.stop(leader);
    } else {
        world.kill(leader, false, false);
    }
    let new_leader = |world: &World| leaders(world).into_iter().find(|(key, _)| !before.contains_key(key));
    let Some(((range, term), winner)) = wait_for(world, clients, new_leader)? else {
        return Ok(());
    };
    world
        .history
        .note(format_args!("node {winner} wins term {term} of range {range}"));
    let isolation = Fault::Cut {
        side: vec![winner],
        both: true,
        reset: true,
    };
    begins(world, &clients.plan, &isolation);
    let has_voted = |node: &Node| {
        let vote = node
            .host
            .range(range)
            .and_then(|_| node.host.wal().group(range).state().vote);
        vote.is_some_and(|vote| vote.term == term && vote.node == world.id(winner))
    };
    let others = (0..clients.plan.nodes).filter(|node| *node != winner);
    // The old leader may still be stopping, and the rival needs its vote.
    let victims = others.filter(|node| *node == leader || world.open(*node).is_some_and(has_voted));
    let victims = Vec::from_iter(victims);
    cut_power(world, clients, cut, &victims)?;
    let is_rival = |((led, _), node): &((RangeId, u64), usize)| *led == range && *node != winner;
    wait_for(world, clients, |world| leaders(world).into_iter().find(is_rival))?;
    world.net.free_all();
    Ok(())
}

/// Afterwards starts every member that is down.
fn cut_power(world: &mut World, clients: &Clients, cut: &PowerCut, nodes: &[usize]) -> Result<(), Violation> {
    for node in nodes {
        world.kill(*node, true, cut.silent);
    }
    pass(world, clients, cut.outage)?;
    ensure_up(world, &clients.plan);
    Ok(())
}

fn await_acknowledgement(world: &mut World, clients: &Clients) -> Result<(), Violation> {
    let count = |world: &World| world.history.report(|i| Ok(i.acknowledged.count()));
    let before = count(world);
    wait_for(world, clients, |world| (count(world) > before).then_some(()))?;
    Ok(())
}

/// Returns in the step in which `find` finds something, or `None` after [`PATIENCE_MS`].
fn wait_for<T>(
    world: &mut World,
    clients: &Clients,
    find: impl Fn(&World) -> Option<T>,
) -> Result<Option<T>, Violation> {
    for _ in 0..clients.plan.limit(PATIENCE_MS) / STEP {
        pass(world, clients, STEP)?;
        if let Some(found) = find(world) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// The nodes that consider themselves leaders, by range and term.
fn leaders(world: &World) -> BTreeMap<(RangeId, u64), usize> {
    let mut leaders = BTreeMap::new();
    for number in 0..world.endpoints.count() {
        let Some(node) = world.open(number) else { continue };
        let view = node.broker.catalog().view();
        let ranges = view.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
        for range in ranges.filter_map(|id| node.host.range(id)) {
            let now = *range.leadership().borrow();
            if now.leader == Some(node.id) {
                leaders.insert((range.id(), now.term), number);
            }
        }
    }
    leaders
}
