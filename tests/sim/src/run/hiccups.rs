//! Stalls members briefly, and then fails one member at a time. See [the invariants](crate::invariants::hiccups).

use super::{begins, ends_fault, pass};
use crate::history::Violation;
use crate::invariants::hiccups::{Promise, no_election};
use crate::invariants::{HEALING, LIVENESS};
use crate::node::Node;
use crate::plan::Fault;
use crate::plan::hiccups::Hiccups;
use crate::replicas::open_nodes;
use crate::workload::Clients;
use crate::workload::steady::SteadyClients;
use crate::world::World;
use std::collections::BTreeMap;
use storage::ids::{RangeId, SYSTEM_RANGE};

/// Milliseconds between two looks at a condition.
const LOOK_MS: u64 = 100;
/// Milliseconds in which the members exchange status reports and act on them.
const REACTION_MS: u64 = 2_000;

pub fn simulate(world: &mut World, hiccups: &Hiccups, clients: &Clients) -> Result<(), Violation> {
    let plan = &clients.plan;
    world.history.note(format_args!("{hiccups:?}"));
    let before = settle(world, clients)?;
    (0..plan.nodes).for_each(|node| world.set_sync_time(node, hiccups.sync.clone()));
    let sync = *hiccups.sync.end();
    for (faults, length) in &hiccups.stalls {
        with_clients(world, clients, None, Promise::during_stall(*length, sync), |world| {
            world.history.note(format_args!("{faults:?} for {length} ms"));
            faults.iter().for_each(|fault| begins(world, plan, fault));
            pass(world, clients, *length)?;
            faults.iter().for_each(|fault| ends_fault(world, fault));
            pass(world, clients, REACTION_MS)
        })?;
        world.history.report(|_| no_election(&before, &terms(world)));
    }
    for (node, fault) in &hiccups.failures {
        fail_and_return(world, clients, *node, fault, sync)?;
    }
    Ok(())
}

/// The member stays away until each client of the others has written without it.
fn fail_and_return(
    world: &mut World,
    clients: &Clients,
    node: usize,
    fault: &Fault,
    sync: u64,
) -> Result<(), Violation> {
    let detection = match fault {
        Fault::Stop { .. } | Fault::Kill { silent: false, .. } => 0,
        _ => clients.plan.longest_fence(),
    };
    let promise = Promise::during_failover(detection, sync);
    with_clients(world, clients, Some(node), promise, |world| {
        world.history.note(format_args!("{fault:?}"));
        begins(world, &clients.plan, fault);
        let stops = matches!(fault, Fault::Stop { .. });
        wait(world, clients, "a node does not stop", |world| {
            !stops || !world.is_up(node)
        })
    })?;
    with_clients(world, clients, Some(node), promise, |world| {
        world.history.note(format_args!("node {node} returns"));
        ends_fault(world, fault);
        pass(world, clients, REACTION_MS)?;
        wait(world, clients, "a node does not catch up", |world| {
            world.open(node).is_some_and(Node::is_in_sync)
        })
    })
}

/// Runs `events` while each member except `absent` has clients.
pub(super) fn with_clients(
    world: &mut World,
    clients: &Clients,
    absent: Option<usize>,
    promise: Promise,
    events: impl FnOnce(&mut World) -> Result<(), Violation>,
) -> Result<(), Violation> {
    let steady = {
        let _within = world.clients.enter();
        let nodes = (0..clients.plan.nodes).filter(|node| Some(*node) != absent);
        SteadyClients::start(clients, nodes, promise)
    };
    pass(world, clients, clients.endpoints.any(1_000))?;
    events(world)?;
    steady.end();
    // The promise limits each of their requests.
    while !steady.have_ended() {
        pass(world, clients, LOOK_MS)?;
    }
    Ok(())
}

/// Waits until the new store has spread its leaders. Returns their terms.
pub(super) fn settle(world: &mut World, clients: &Clients) -> Result<BTreeMap<RangeId, u64>, Violation> {
    let has_preferred_leaders = |node: &Node| {
        let routes = node.broker.routes().table();
        let view = node.broker.catalog().view();
        let leader = |range| routes.range(range).map(|leader| leader.node);
        view.ranges()
            .all(|row| row.leader.is_none() || row.leader == leader(row.id))
    };
    pass(world, clients, super::links::CALM_MS)?;
    wait(world, clients, "the leaders do not settle", |world| {
        open_nodes(world).all(has_preferred_leaders)
    })?;
    Ok(terms(world))
}

/// The highest term of each range at any member.
pub(super) fn terms(world: &World) -> BTreeMap<RangeId, u64> {
    let mut terms = BTreeMap::new();
    for node in open_nodes(world) {
        let view = node.broker.catalog().view();
        let ranges = view.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
        for range in ranges.filter_map(|id| node.host.range(id)) {
            let highest = terms.entry(range.id()).or_insert(0);
            *highest = range.leadership().borrow().term.max(*highest);
        }
    }
    terms
}

pub(super) fn wait(
    world: &mut World,
    clients: &Clients,
    failure: &str,
    is_done: impl Fn(&World) -> bool,
) -> Result<(), Violation> {
    // With the slowest syncs, a start alone takes much of the usual limit.
    let limit = clients.plan.limit(2 * HEALING);
    for _ in 0..limit / LOOK_MS {
        if is_done(world) {
            return Ok(());
        }
        pass(world, clients, LOOK_MS)?;
    }
    Err(Violation {
        invariant: LIVENESS,
        what: format!("{failure} within {limit} ms"),
    })
}
