//! One member is away, and nothing else is wrong. The clients must go on meanwhile, and the member must return without
//! running or reporting anything from before.

use super::{begins, ends_fault, pass};
use crate::history::Violation;
use crate::invariants::pauses;
use crate::node::id_of;
use crate::plan::timing::SHORT_LEASE;
use crate::plan::{Episode, Fault};
use crate::workload::{Clients, alter_around_absence, ask_twice, probe};
use crate::world::World;

/// Milliseconds in which a new producer at another member has written to all partitions, after the fence.
const ELECTION_MS: u64 = 260;
/// Milliseconds before the absence and before its end, at which idle clients send a request.
const LEAD_MS: u64 = 200;
/// Milliseconds for which a member hears only its clients after a stall.
const PEERS_LATE_MS: u64 = 50;

pub fn befall(world: &mut World, absent: usize, clients: &Clients) -> Result<(), Violation> {
    let plan = &clients.plan;
    let Episode { at, until, fault } = &plan.episodes[0];
    let runtime = world.clients.handle().clone();
    world.operate(|_| alter_around_absence(clients.clone(), absent, *at));
    pass(world, clients, at - LEAD_MS)?;
    for partition in 0..plan.partitions {
        runtime.spawn(ask_twice(clients.clone(), absent, partition, until - at));
    }
    pass(world, clients, LEAD_MS)?;
    world.history.note(format_args!("{fault:?}"));
    begins(world, plan, fault);
    // A suspended machine receives nothing. Here, its clients retransmit before its peers do.
    if let Fault::Stall { .. } = fault {
        (0..plan.nodes).for_each(|peer| world.net.hold(id_of(peer), id_of(absent)));
    }
    let other = (absent + 1) % plan.nodes;
    let newcomer = |node| probe(clients.clone(), node, 1, (0..plan.partitions).collect());
    world.operate(|_| newcomer(None));
    let pinned = runtime.spawn(newcomer(Some(other)));
    let failover = plan.longest_fence().max(SHORT_LEASE) + ELECTION_MS;
    pass(world, clients, failover)?;
    if !pinned.is_finished() {
        world.history.violate(Violation {
            invariant: pauses::NAME,
            what: format!("a client of node {other} waits for more than {failover} ms after {fault:?}"),
        });
    }
    pass(world, clients, until - at - failover)?;
    world.history.note(format_args!("node {absent} returns"));
    ends_fault(world, fault);
    pass(world, clients, PEERS_LATE_MS)?;
    world.net.free_all();
    pass(world, clients, plan.length - until)
}
