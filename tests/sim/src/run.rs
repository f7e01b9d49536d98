//! A simulation from its beginning to its end.

mod absence;
mod ageing;
pub mod clocks;
mod disasters;
mod hiccups;
pub mod lasting;
pub mod links;
mod power_cuts;
mod restored;
mod uplinks;

use crate::balancer::Balancer;
use crate::client::coverage::Coverage;
use crate::history::{History, Violation};
use crate::invariants::{FORMING, HEALING, LIVENESS, compaction, scrubbed};
use crate::node::id_of;
use crate::plan::timing::SLOWEST_SYNC;
use crate::plan::{Fault, Plan, Weather};
use crate::replicas;
use crate::seeded;
use crate::trace::Trace;
use crate::workload::{
    Clients, Operator, Shared, Stage, Working, change_roles, declare, pause_reassignments, scratch, split, wake_all,
};
use crate::world::{Motion, World};
use cluster::catalog::Topic;
use partition_log::{PartitionLog, Slice};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use storage::ids::{PartitionId, SYSTEM_RANGE};
use tokio::sync::watch;

/// Milliseconds between two looks at all replicas.
const COMPARE: u64 = 2_000;

/// Milliseconds between two checks for damage, or for replicas that have not settled.
const INTACT_CHECK_INTERVAL: u64 = 200;

/// How a simulation ended.
pub struct Outcome {
    pub violation: Option<Violation>,
    /// Milliseconds simulated.
    pub time: u64,
    /// Records acknowledged.
    pub records: usize,
    /// The longest time that a client has waited, in milliseconds.
    pub pause: u64,
    pub coverage: Coverage,
    /// Ranges that were split off.
    pub splits: usize,
    /// Number of events, and what they come to.
    pub trace: (u64, u64),
}

/// Runs a seed, on this thread alone. The process is the simulation's from then on.
pub fn run(seed: u64, nodes: usize, trace: Trace, only: Option<String>) -> Outcome {
    seeded::begin(seed);
    storage::threads::simulate();
    let plan = Arc::new(Plan::new(seed, nodes));
    let mut world = World::new(seed, plan.clone(), trace.clone(), only);
    let history = world.history.clone();
    panic_is_violation(history, plan.damages());
    let ended = simulate(&mut world, &plan);
    if let Err(violation) = ended {
        world.history.violate(violation);
    }
    let totals = world
        .history
        .report(|i| Ok((i.acknowledged.count(), i.pauses.longest, i.coverage.clone())));
    let (records, pause, coverage) = totals.unwrap_or_default();
    let outcome = Outcome {
        violation: world.history.violation(),
        time: world.now,
        records,
        pause,
        coverage,
        splits: replicas::splits(&world),
        trace: trace.sum(),
    };
    // What is left has no meaning any more, and need not be taken down.
    std::mem::forget(world);
    outcome
}

/// A panic on any thread ends the simulation: otherwise the loss of a task would stay unnoticed.
fn panic_is_violation(history: History, may_damage: bool) {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // redb panics at a damaged header, which the node catches.
        if may_damage && panic.location().is_some_and(|at| at.file().contains("/redb-")) {
            return;
        }
        let task = storage::tasks::current().unwrap_or("a thread or request");
        history.violate(Violation {
            invariant: "panics",
            what: format!("{task} {panic}").replace('\n', " "),
        });
        usual(panic);
    }));
}

fn simulate(world: &mut World, plan: &Arc<Plan>) -> Result<(), Violation> {
    world.history.note(format_args!("leases {:?}", plan.leases));
    world.history.note(format_args!("disks {:?}", plan.disks));
    let (stage, stages) = watch::channel(Stage::Faults);
    if let Some(disasters) = &plan.disasters {
        // These plans declare and check their topics themselves.
        let clients = clients(world, plan, Default::default(), stages);
        return disasters::simulate(world, disasters, &clients);
    }
    let topics = form(world, plan)?;
    let clients = clients(world, plan, topics, stages);
    let topic = clients.topic.clone();
    world.bucket.state().link = plan.backup.link;
    if let Some(fault) = plan.backup.lasting {
        return lasting::simulate(world, fault, &clients);
    }
    if !plan.clock_phases.is_empty() {
        return clocks::simulate(world, &clients);
    }
    if plan.ages {
        return ageing::simulate(world, &clients);
    }
    if let Some(slow) = plan.slow_uplinks {
        return uplinks::simulate(world, slow, &clients);
    }
    if let Some(hiccups) = &plan.hiccups {
        return hiccups::simulate(world, hiccups, &clients);
    }
    let working = {
        let _within = world.clients.enter();
        clients.start()
    };
    world.bucket.state().is_faulty = true;
    let operator = Operator::new(clients.clone(), world.bucket.clone());
    world.operate(|_| operator.run());
    world.history.note(format_args!("{:?}", plan.access));
    match (&plan.links, plan.absent) {
        (Some(pattern), _) => links::befall(world, pattern, &clients)?,
        (None, Some(node)) => absence::befall(world, node, &clients)?,
        (None, None) if !plan.power_cuts.is_empty() => power_cuts::befall(world, &clients)?,
        (None, None) => befall(world, plan, &topic)?,
    }
    heal(world, plan);
    stage.send_replace(Stage::Healed);
    while !world.operators_are_done() && world.now < plan.limit(FORMING + HEALING) + plan.length {
        ensure_up(world, plan);
        step(world, &topic)?;
    }
    let healed = world.now;
    let work = |world: &mut World, what: &str, done: &dyn Fn(&World) -> bool| {
        while !done(world) {
            if world.now > healed + plan.limit(HEALING) {
                return Err(Violation {
                    invariant: LIVENESS,
                    what: format!("{} ms after all has healed, {what}", plan.limit(HEALING)),
                });
            }
            ensure_up(world, plan);
            step(world, &topic)?;
        }
        Ok(())
    };
    work(world, "no point is restored", &|_| {
        clients.shared.restored.lock().is_some()
    })?;
    let done = |working: &Working| working.have_produced();
    work(world, "clients still wait for an acknowledgement", &|_| done(&working))?;
    let probes = {
        let _within = world.clients.enter();
        clients.probe()
    };
    let probed = || probes.iter().all(tokio::task::JoinHandle::is_finished);
    work(world, "a partition takes no records through a node", &|_| probed())?;
    let waiters = world.clients.spawn(wake_all(clients.clone()));
    work(world, "a waiting consumer gets no records", &|_| waiters.is_finished())?;
    stage.send_replace(Stage::Produced);
    work(world, "readers have not come to the end", &|_| working.have_read())?;
    let is_settled =
        |world: &World| world.now.is_multiple_of(INTACT_CHECK_INTERVAL) && replicas::unsettled(world, plan).is_none();
    let explain = |world: &World, violation: Violation| Violation {
        what: format!(
            "{}: {}",
            violation.what,
            replicas::unsettled(world, plan).unwrap_or_default()
        ),
        ..violation
    };
    work(world, "the copies have not settled", &is_settled).map_err(|violation| explain(world, violation))?;
    if plan.damages() {
        let rounds = RefCell::default();
        let is_repaired = |world: &World| {
            world.now.is_multiple_of(INTACT_CHECK_INTERVAL) && is_intact(world, &mut rounds.borrow_mut())
        };
        work(world, "a damaged copy is not repaired", &is_repaired)?;
        // The controller may have begun a move meanwhile.
        work(world, "the copies have not settled", &is_settled).map_err(|violation| explain(world, violation))?;
    }
    end(world, plan, &topic, &clients)?;
    restored::drill(world, &clients)
}

fn clients(world: &World, plan: &Arc<Plan>, topics: [Arc<Topic>; 3], stage: watch::Receiver<Stage>) -> Clients {
    let [topic, table, administered] = topics;
    Clients {
        endpoints: world.endpoints.clone(),
        plan: plan.clone(),
        topic,
        table,
        administered,
        sockets: world.net.sockets.clone(),
        balancer: Balancer::new(world.endpoints.clone(), world.net.sockets.clone()),
        stage,
        shared: Arc::new(Shared::default()),
    }
}

fn step(world: &mut World, topic: &Topic) -> Result<(), Violation> {
    world.step();
    if world.now.is_multiple_of(COMPARE) {
        compare(world, topic);
    }
    match world.history.violation() {
        Some(violation) => Err(violation),
        None => Ok(()),
    }
}

fn pass(world: &mut World, clients: &Clients, ms: u64) -> Result<(), Violation> {
    let end = world.now + ms;
    while world.now < end {
        step(world, &clients.topic)?;
    }
    Ok(())
}

/// Nodes become members of a store that has topics.
fn form(world: &mut World, plan: &Arc<Plan>) -> Result<[Arc<Topic>; 3], Violation> {
    for node in 0..plan.nodes {
        world.start(node);
    }
    let (send, mut topic) = tokio::sync::oneshot::channel();
    let forming = declare(world.endpoints.clone(), plan.clone());
    world.clients.spawn(async move {
        let _ = send.send(forming.await);
    });
    loop {
        world.step();
        if let Some(violation) = world.history.violation() {
            return Err(violation);
        }
        if let Ok(topic) = topic.try_recv() {
            return Ok(topic);
        }
        if world.now > plan.limit(FORMING) {
            return Err(Violation {
                invariant: LIVENESS,
                what: format!("the store does not form in {} ms", plan.limit(FORMING)),
            });
        }
    }
}

/// All faults of the plan, to the last.
fn befall(world: &mut World, plan: &Plan, topic: &Topic) -> Result<(), Violation> {
    let begin = world.now;
    let mut coming = plan.episodes.iter().peekable();
    let mut under_way = Vec::new();
    while world.now < begin + plan.length {
        let now = world.now - begin;
        under_way.retain(|episode: &&crate::plan::Episode| {
            let ends = episode.until <= now;
            if ends {
                ends_fault(world, &episode.fault);
            }
            !ends
        });
        while let Some(episode) = coming.next_if(|episode| episode.at <= now) {
            world.history.note(format_args!("{:?}", episode.fault));
            begins(world, plan, &episode.fault);
            under_way.push(episode);
        }
        step(world, topic)?;
    }
    for episode in under_way
        .iter()
        .filter(|episode| matches!(episode.fault, Fault::Unplug { .. }))
    {
        ends_fault(world, &episode.fault);
    }
    Ok(())
}

fn begins(world: &mut World, plan: &Plan, fault: &Fault) {
    match fault {
        Fault::Cut { side, both, reset } => {
            for one in side {
                for other in (0..plan.nodes).filter(|node| !side.contains(node)) {
                    let one = id_of(*one);
                    let other = id_of(other);
                    world.net.hold(one, other);
                    if *both {
                        world.net.hold(other, one);
                    }
                    if *reset {
                        world.net.reset(one, other);
                    }
                }
            }
        }
        Fault::Storm(weather) => world.net.weather(*weather),
        Fault::Kill { node, power, silent } => world.kill(*node, *power, *silent),
        Fault::Wipe { node } => world.wipe(*node),
        Fault::Replace { node } => world.replace(*node),
        Fault::Damage { node, damage } => world.aim(*node, *damage),
        Fault::Roles { node, lasts } => world.operate(|endpoints| change_roles(endpoints, *node, *lasts)),
        Fault::Grow { node } => world.operate(|endpoints| change_roles(endpoints, *node, 0)),
        Fault::PauseReassignments { lasts } => world.operate(|endpoints| pause_reassignments(endpoints, *lasts)),
        Fault::Slow { node } => world.set_sync_time(*node, 0..=SLOWEST_SYNC),
        Fault::AllSlow { most } => (0..plan.nodes).for_each(|node| world.set_sync_time(node, 0..=*most)),
        Fault::Stop { node } => world.stop(*node),
        Fault::OperatorError { node, operator_error } => world.begin_operator_error(*node, *operator_error),
        Fault::Split { range } => world.operate(|endpoints| split(endpoints, *range)),
        Fault::Scratch => world.operate(scratch),
        Fault::Full { node, left } => world.limit_space(*node, Some(*left)),
        Fault::Clock { node, ahead } => world.set_clock(*node, *ahead),
        Fault::Blackout => (0..plan.nodes).for_each(|node| world.kill(node, true, true)),
        Fault::Pause { node } => world.set_motion(*node, Motion::Paused),
        Fault::Stall { node } => world.set_motion(*node, Motion::Stalled),
        Fault::Unplug { node } => world.net.unplug(id_of(*node)),
        Fault::Narrow { node, rate } => {
            for other in (0..plan.nodes).map(id_of) {
                world.net.narrow(id_of(*node), other, *rate);
                world.net.narrow(other, id_of(*node), *rate);
            }
        }
        Fault::DiskError { node, after } => world.fail_sync(*node, *after),
        Fault::HandOver { range, to } => hand_over(world, plan, *range, *to),
    }
}

fn ends_fault(world: &mut World, fault: &Fault) {
    match fault {
        Fault::Cut { .. } | Fault::Narrow { .. } => world.net.free_all(),
        Fault::Unplug { node } => world.net.plug_in(id_of(*node)),
        Fault::Storm(_) => world.net.weather(Weather::CALM),
        Fault::Kill { node, .. } | Fault::Stop { node } | Fault::DiskError { node, .. } | Fault::Wipe { node } => {
            world.start(*node)
        }
        Fault::Blackout => (0..world.endpoints.count()).for_each(|node| world.start(node)),
        Fault::Pause { node } | Fault::Stall { node } => world.set_motion(*node, Motion::Runs),
        Fault::Full { node, .. } => world.limit_space(*node, None),
        Fault::Clock { node, .. } => world.set_clock(*node, 0),
        Fault::Damage { node, damage } => world.damage(*node, *damage),
        Fault::Slow { node } => world.reset_sync_time(*node),
        Fault::AllSlow { .. } => (0..world.endpoints.count()).for_each(|node| world.reset_sync_time(node)),
        Fault::OperatorError { node, operator_error } => world.end_operator_error(*node, *operator_error),
        Fault::HandOver { .. }
        | Fault::PauseReassignments { .. }
        | Fault::Replace { .. }
        | Fault::Roles { .. }
        | Fault::Grow { .. }
        | Fault::Split { .. }
        | Fault::Scratch => {}
    }
}

/// Makes the leader of the range transfer its leadership.
fn hand_over(world: &World, plan: &Plan, range: usize, to: usize) {
    let to = world.id(to);
    for node in 0..plan.nodes {
        world.command(node, |open| {
            let view = open.broker.catalog().view();
            let ranges: Vec<_> = view.ranges().map(|row| row.id).chain([SYSTEM_RANGE]).collect();
            let id = ranges[range % ranges.len()];
            let host = open.host.clone();
            async move {
                let leads = host
                    .range(id)
                    .is_some_and(|range| range.leadership().borrow().serves_here);
                if leads {
                    let _ = host.transfer_leader(id, to).await;
                }
            }
        });
    }
}

/// All faults are over.
fn heal(world: &mut World, plan: &Plan) {
    world.history.note(format_args!("healed"));
    world.bucket.state().is_faulty = false;
    world.net.free_all();
    world.net.weather(Weather::CALM);
    for node in 0..plan.nodes {
        world.set_motion(node, Motion::Runs);
        world.limit_space(node, None);
        world.set_clock(node, 0);
        world.reset_sync_time(node);
    }
    ensure_up(world, plan);
}

fn ensure_up(world: &mut World, plan: &Plan) {
    for node in 0..plan.nodes {
        if !world.is_up(node) {
            world.start(node);
        }
    }
}

/// Whether each node's scrubber has made a whole round, and all that it found is repaired. `rounds`: how many it had
/// made at the first call.
fn is_intact(world: &World, rounds: &mut BTreeMap<usize, u64>) -> bool {
    let mut is_intact = true;
    for number in 0..world.endpoints.count() {
        let Some(node) = world.open(number) else { return false };
        let now = node.broker.metrics().scrub_rounds.get();
        // A restart resets the count.
        let first = rounds
            .entry(number)
            .and_modify(|first| *first = now.min(*first))
            .or_insert(now);
        is_intact &=
            now > *first + 1 && node.logs.damaged().is_empty() && node.host.extents().lists_to_rebuild().is_empty();
        is_intact &= node.data_dir_damage.borrow().is_none() && node.host.wal().damaged_segments().borrow().is_empty();
    }
    is_intact
}

/// Reads all replicas and compares them.
fn compare(world: &World, topic: &Topic) {
    for node in (0..world.endpoints.count()).filter_map(|node| world.open(node)) {
        for index in 0..topic.partitions.len() as u32 {
            let partition = PartitionId { topic: topic.id, index };
            let Some(log) = node.logs.get(partition) else { continue };
            let mut offset = log.log_start();
            while offset < log.log_end() {
                // A node that is being crashed or fills up from a snapshot reads nothing now.
                let Ok(slice) = log.read(offset, 1) else {
                    let may_exist = replicas::may_be_intact_somewhere(world, partition, offset);
                    world
                        .history
                        .report(|i| i.replicas.unreadable(index, offset, may_exist));
                    break;
                };
                let Ok(sum) = sum(&slice) else { break };
                if slice.bytes == 0 {
                    break;
                }
                let base = slice.next;
                world.history.report(|i| i.replicas.hold(index, base.0, sum, node.id.0));
                offset = slice.next;
            }
        }
    }
}

fn sum(slice: &Slice) -> std::io::Result<u64> {
    let mut hasher = DefaultHasher::new();
    hasher.write(&slice.load()?);
    Ok(hasher.finish())
}

/// What must hold in the end.
fn end(world: &World, plan: &Plan, topic: &Topic, clients: &Clients) -> Result<(), Violation> {
    compare(world, topic);
    for partition in 0..plan.partitions {
        let ends = replicas::ends(
            world,
            PartitionId {
                topic: topic.id,
                index: partition,
            },
        );
        world.history.report(|i| i.replicas.end(partition, &ends));
        for (start, end) in ends.values() {
            world.history.report(|i| i.watermarks.end(partition, *end, *start));
        }
    }
    for node in (0..plan.nodes).filter_map(|node| world.open(node)) {
        let is_held = |log: &Arc<PartitionLog>| replicas::holds(node, log.id());
        for log in node.logs.all().into_iter().filter(is_held) {
            world.history.report(|_| scrubbed::replica(&log, node.id.0));
        }
        let repaired = node.broker.metrics().repaired_segments.get();
        world
            .history
            .report(|i| i.replicas.repaired(repaired, plan.damages(), node.id.0));
        world.history.note(format_args!("repaired {repaired}"));
        let log = |topic: &Topic, index| node.logs.get(PartitionId { topic: topic.id, index }).filter(is_held);
        for log in (0..plan.partitions).filter_map(|index| log(topic, index)) {
            world.history.report(|i| i.replicas.readable(&log, node.id.0));
        }
        restored::check_replicas(node, clients);
        if let Some(log) = log(&clients.table, 0) {
            let compacted = log.compacted_end();
            let end = log.log_end();
            world.history.note(format_args!("compacted to {compacted} of {end}"));
            world
                .history
                .report(|_| compaction::replica(&log, *clients.shared.kept_from.lock(), node.id.0));
        }
    }
    let sent = clients.shared.sent.lock().clone();
    world.history.report(|i| i.acknowledged.end(&sent));
    world.history.report(|i| i.acknowledged.check_attempts());
    match world.history.violation() {
        Some(violation) => Err(violation),
        None => Ok(()),
    }
}
