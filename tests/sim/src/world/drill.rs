//! Restores a whole store on a new machine. The members stand still meanwhile, so this comes last in a simulation.

use super::{STEP, World, runtime, step};
use crate::history::Violation;
use crate::invariants::HEALING;
use crate::invariants::restores::NAME;
use crate::invariants::stores::{Drill, RestoredStore};
use crate::node::{Beginning, Launch, id_of};
use crate::plan::disks::ReportedDisk;
use crate::seeded;
use backup::RestoreRequest;
use cluster::catalog::RestoreState;
use futures::FutureExt;
use std::time::Duration;
use storage::fs::MemoryFs;
use tokio::time::{sleep, timeout};

impl World {
    pub fn restore_store(&mut self, drill: Drill) -> Result<RestoredStore, Violation> {
        let machine = self.machines.len();
        let taken = drill.taken;
        let beginning = Beginning {
            net: self.net.clone(),
            line: self.net.begin(id_of(machine)),
            kafka: None,
            id: None,
            files: MemoryFs::new(self.now),
            disk: ReportedDisk::AMPLE,
            bucket: drill.bucket.for_node(machine),
            plan: self.plan.clone(),
            timing: self.plan.timing(machine),
            launch: Launch::WithoutClusterFlags,
        };
        let runtime = runtime();
        let limit = Duration::from_millis(HEALING);
        let task = runtime.spawn(async move { timeout(limit, restore(beginning, drill).boxed()).await? });
        while !task.is_finished() {
            self.now += STEP;
            seeded::pass(Duration::from_millis(self.now));
            step(&runtime, STEP);
        }
        let restored = runtime.block_on(task).unwrap_or_else(|panic| Err(panic.into()));
        // The checks read the node's state, which ends with its tasks.
        std::mem::forget(runtime);
        restored.map_err(|error| Violation {
            invariant: NAME,
            what: format!("no store is restored from the bucket as it was at {taken}: {error:#}"),
        })
    }
}

async fn restore(beginning: Beginning, drill: Drill) -> anyhow::Result<RestoredStore> {
    let node = beginning.open().boxed().await?;
    let request = RestoreRequest {
        at_ms: drill.is_exact.then_some(drill.point.time_ms),
        skips_damaged: drill.bucket.state().may_lack_records,
        ..RestoreRequest::default()
    };
    let plan = node.backup.plan_restore(&request).boxed().await?;
    node.broker.catalog().propose(plan.command.into()).await?;
    loop {
        let restore = node.broker.catalog().view().restores().next().cloned();
        if let Some(restore) = restore.filter(|restore| restore.state != RestoreState::Running) {
            return Ok(RestoredStore { drill, node, restore });
        }
        sleep(Duration::from_millis(STEP)).await;
    }
}
