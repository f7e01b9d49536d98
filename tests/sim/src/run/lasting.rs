//! One fault keeps a backlog out of the backup for several times `KEEP`. The bucket must stay bounded. If the fault
//! affects only the backlog's partition, the rest of the store must still be saved, and old restore points must expire.

use super::restored::drill;
use super::{pass, step};
use crate::history::Violation;
use crate::invariants::{HEALING, LIVENESS};
use crate::plan::backups::LastingFault;
use crate::workload::pipeline::{self, INPUT, OUTPUT};
use crate::workload::sequence::{self, SequenceWriter};
use crate::workload::{BACKLOG, Clients, Operator, SCHEDULE, declare_backlog};
use crate::world::World;
use futures::FutureExt;

/// Name of the invariant.
pub const NAME: &str = "bounded";

/// The backlog has about 260 kB.
const BATCHES: u64 = 30;
const BATCH_RECORDS: u64 = 40;
const DAMAGED_BATCH: u64 = 26;
/// The bucket may have the backlog three times, because replaced objects stay for `KEEP`, and 300 kB of other objects.
const MAX_BYTES: usize = 1_100_000;
/// Bytes per millisecond.
const NARROW_RATE: u64 = 40;
const FAULT_MS: u64 = 3 * SCHEDULE.keep_ms;
/// Milliseconds between two looks at the bucket's size.
const LOOK_MS: u64 = 100;
/// Milliseconds within which the other topics are saved.
const PROGRESS_MS: u64 = 4_000;

pub fn simulate(world: &mut World, fault: LastingFault, clients: &Clients) -> Result<(), Violation> {
    let operator = Operator::new(clients.clone(), world.bucket.clone());
    world.clients.spawn(pipeline::run(clients.clone()).boxed());
    let intact_until = finish(
        world,
        clients,
        "the backlog is not written",
        write_backlog(operator.clone()),
    )?;
    let earlier = world.bucket.manifests();
    let owner = begin(world, fault, clients)?;
    for _ in 0..FAULT_MS / LOOK_MS {
        pass(world, clients, LOOK_MS)?;
        let bytes = world.bucket.bytes();
        if bytes > MAX_BYTES {
            return Err(Violation {
                invariant: NAME,
                what: format!("the bucket has {bytes} bytes under {fault:?}"),
            });
        }
    }
    let mut progress = Vec::new();
    if let LastingFault::UnreadableBatch | LastingFault::NoLeader = fault {
        progress.extend([INPUT, OUTPUT].map(|topic| (topic, world.now - PROGRESS_MS)));
        if let Some(old) = world.bucket.manifests().iter().find(|name| earlier.contains(name)) {
            return Err(Violation {
                invariant: NAME,
                what: format!("{old} does not expire under {fault:?}"),
            });
        }
    }
    if fault == LastingFault::UnreadableBatch {
        progress.push((BACKLOG, intact_until));
        operator.plan_drill(progress);
    } else {
        operator.plan_drill(progress);
        heal(world, owner);
        finish(world, clients, "no point is complete", async move {
            operator.save().await;
            operator.plan_drill(Vec::new());
        })?;
    }
    drill(world, clients)
}

/// Starts the backup, and writes while the bucket is away. Returns a time just before the batch that may get damaged.
async fn write_backlog(operator: Operator) -> u64 {
    let endpoints = &operator.clients.endpoints;
    declare_backlog(endpoints).await;
    let mut writer = SequenceWriter::new(&operator.clients, BACKLOG).await;
    operator.start(SCHEDULE).await;
    operator.save().await;
    operator.bucket.state().is_away = true;
    let mut intact_until = 0;
    for batch in 0..BATCHES {
        if batch == DAMAGED_BATCH {
            intact_until = endpoints.history.now() + 1;
        }
        writer.append(BATCH_RECORDS).await;
    }
    intact_until
}

/// Returns the member that has the backlog.
fn begin(world: &mut World, fault: LastingFault, clients: &Clients) -> Result<usize, Violation> {
    let damaged = sequence::value((DAMAGED_BATCH * BATCH_RECORDS) as i64);
    if fault == LastingFault::UnreadableBatch {
        // Without a checkpoint, the restart would need the damaged batch.
        pass(world, clients, 2 * clients.plan.checkpoint)?;
        wait_for_release(world, clients, &damaged)?;
    }
    let owner = (0..clients.plan.nodes)
        .find(|number| leads_backlog(world, *number))
        .expect("a leader");
    world
        .history
        .note(format_args!("{fault:?}, with the backlog on node {owner}"));
    match fault {
        LastingFault::UnreadableBatch => world.damage_record(owner, &damaged),
        LastingFault::NoLeader => world.kill(owner, false, false),
        LastingFault::RefusedMember => world.bucket.state().refused_node = Some(owner),
        LastingFault::RefusedManifests => world.bucket.state().refuses_manifests = true,
        LastingFault::LostResponses => world.bucket.state().loses_responses = true,
        LastingFault::NarrowLink => world.bucket.state().link.rate = Some(NARROW_RATE),
    }
    world.bucket.state().is_away = false;
    Ok(owner)
}

/// Waits until the write-ahead log has released a record of the backlog. Entries of other ranges may keep its segment
/// after the checkpoint, and a node does not start with a damaged segment.
fn wait_for_release(world: &mut World, clients: &Clients, value: &str) -> Result<(), Violation> {
    for _ in 0..HEALING / LOOK_MS {
        if (0..clients.plan.nodes).any(|number| leads_backlog(world, number) && world.has_released(number, value)) {
            return Ok(());
        }
        pass(world, clients, LOOK_MS)?;
    }
    Err(Violation {
        invariant: LIVENESS,
        what: "the write-ahead log does not release the backlog".into(),
    })
}

fn leads_backlog(world: &World, number: usize) -> bool {
    let node = world.open(number).expect("no node has ended");
    let range = node
        .topic(BACKLOG)
        .and_then(|topic| node.host.range(topic.partitions[0]));
    range.is_some_and(|range| range.leadership().borrow().serves_here)
}

/// A narrow link stays, because the backup must catch up through it.
fn heal(world: &mut World, owner: usize) {
    world.start(owner);
    let mut bucket = world.bucket.state();
    bucket.refused_node = None;
    bucket.refuses_manifests = false;
    bucket.loses_responses = false;
}

/// Runs the simulation until a client has done its work. `failure` describes the violation if that takes too long.
pub(super) fn finish<T: Send + 'static>(
    world: &mut World,
    clients: &Clients,
    failure: &str,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, Violation> {
    let task = world.clients.spawn(work.boxed());
    let deadline = world.now + HEALING;
    while !task.is_finished() && world.now < deadline {
        step(world, &clients.topic)?;
    }
    task.now_or_never().and_then(Result::ok).ok_or_else(|| Violation {
        invariant: LIVENESS,
        what: format!("{failure} within {HEALING} ms"),
    })
}
