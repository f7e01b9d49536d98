//! A store runs for six weeks. Twice a day, clients come and go, and the simulation jumps over the time in between.
//!
//! Each long period passes several times: the expiry of producers, sessions, offsets, tombstones and restore points,
//! retention, and both scrubs. Nothing may expire early, and [nothing may keep growing](crate::invariants::growth).

use super::clocks::Observer;
use super::lasting::finish;
use super::pass;
use super::restored::drill;
use crate::history::Violation;
use crate::invariants::growth;
use crate::workload::visits::{DAY_MS, INTERVAL_MS, Visitors};
use crate::workload::{Clients, Operator};
use crate::world::World;
use cluster::catalog::BackupSchedule;

const DAYS: u64 = 42;
const SCHEDULE: BackupSchedule = BackupSchedule {
    every_ms: 1_000,
    keep_ms: 3 * DAY_MS,
};
/// Milliseconds after a visit, in which its sessions end, and the members save and delete what it has left.
const SETTLE_MS: u64 = 5_000;

pub fn simulate(world: &mut World, clients: &Clients) -> Result<(), Violation> {
    let operator = Operator::new(clients.clone(), world.bucket.clone());
    let starting = operator.clone();
    let (mut observer, mut visitors) = finish(world, clients, "the clients do not start", async move {
        starting.start(SCHEDULE).await;
        tokio::join!(Observer::new(starting.clients.clone()), Visitors::new(starting.clients))
    })?;
    let mut measurements = Vec::new();
    for _ in 0..DAYS * DAY_MS / INTERVAL_MS {
        world.skip(INTERVAL_MS);
        (observer, visitors) = finish(world, clients, "the clients are not served", async move {
            tokio::join!(observer.work(0), Box::pin(visitors.visit()))
        })?;
        pass(world, clients, SETTLE_MS)?;
        measurements.push(world.sizes());
    }
    world.history.report(|_| growth::levels_off(&measurements));

    // The aged files must still start the members, and the aged bucket a new store.
    for node in 0..clients.plan.nodes {
        let loses_power = true;
        let is_silent = false;
        world.kill(node, loses_power, is_silent);
        world.start(node);
    }
    finish(world, clients, "the restarted store does not work", async move {
        tokio::join!(observer.work(0), Box::pin(visitors.visit()));
        operator.save().await;
        operator.plan_drill(Vec::new());
    })?;
    drill(world, clients)
}
