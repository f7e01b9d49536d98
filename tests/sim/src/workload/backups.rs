//! An operator starts the backup, notes restore points, restores topics, and takes snapshots of the bucket for
//! [drills](Drill).

mod drops;
mod restores;

pub use drops::{DROPPED, RETAIN_MS};

use super::Clients;
use super::declare::propose;
use crate::bucket::SimulatedBucket;
use crate::endpoints::Life;
use crate::history::Violation;
use crate::invariants::restores::{Acknowledged, FENCE, NAME, NotedRestorePoint};
use crate::invariants::stores::Drill;
use crate::plan::Fault;
use crate::plan::backups::{BucketFault, Deletion};
use backup::{BackupError, IfDiverged};
use cluster::catalog::{BackupCommand, BackupSchedule};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::SYSTEM_RANGE;
use tokio::time::sleep;

pub const SCHEDULE: BackupSchedule = BackupSchedule {
    every_ms: 300,
    keep_ms: 4_000,
};

/// A statement that has failed.
struct Failure {
    error: BackupError,
    /// The last time at which the statement's restore point could have expired.
    at: u64,
}

/// Clones are the same operator.
#[derive(Clone)]
pub struct Operator {
    pub clients: Clients,
    pub bucket: SimulatedBucket,
    last_restore_point: Arc<Mutex<Option<NotedRestorePoint>>>,
}

impl Operator {
    pub fn new(clients: Clients, bucket: SimulatedBucket) -> Self {
        Self {
            clients,
            bucket,
            last_restore_point: Arc::default(),
        }
    }

    /// Ends once a restore point is restored, and a drill is planned.
    pub async fn run(self) {
        self.start(SCHEDULE).await;
        let drop = async {
            if self.clients.plan.backup.deletion == Some(Deletion::Drop) {
                self.drop_and_undo().await;
            }
        };
        let (restored, ..) = tokio::join!(
            self.save_and_restore().boxed(),
            self.disturb().boxed(),
            self.save_for_drill().boxed(),
            drop.boxed()
        );
        *self.clients.shared.restored.lock() = Some(restored);
    }

    pub async fn start(&self, schedule: BackupSchedule) {
        let endpoints = &self.clients.endpoints;
        while self
            .ask(|life| async move { life.node().backup.claim().await }.boxed())
            .await
            .is_err()
        {}
        propose(
            endpoints,
            endpoints.some(),
            BackupCommand::Schedule(Some(schedule)).into(),
        )
        .await;
    }

    /// Asks one node after another, until the response is final.
    async fn ask<T: Send + 'static>(
        &self,
        request: impl FnOnce(Life) -> BoxFuture<'static, backup::Result<T>> + Clone + Send + 'static,
    ) -> backup::Result<T> {
        let endpoints = &self.clients.endpoints;
        loop {
            match endpoints.ask(endpoints.some(), request.clone()).await {
                Ok(Err(BackupError::Unavailable(why))) => endpoints.history.note(format_args!("backup: {why}")),
                Ok(result) => return result,
                Err(_) => {}
            }
            endpoints.pause(100).await;
        }
    }

    async fn disturb(&self) {
        let Clients { endpoints, plan, .. } = &self.clients;
        endpoints.pause(plan.length / 2).await;
        endpoints.history.note(format_args!("bucket: {:?}", plan.backup.fault));
        match plan.backup.fault {
            Some(BucketFault::Outage) => self.bucket.state().is_away = true,
            Some(BucketFault::Differs) => self.bucket.state().differs_for = Some(endpoints.some()),
            Some(BucketFault::Damage) => endpoints
                .history
                .note(format_args!("bucket: {:?}", self.bucket.damage_any())),
            Some(BucketFault::FrozenBackupLeader) if plan.links.is_none() => return self.freeze_backup_leader().await,
            _ => return,
        }
        endpoints.pause(plan.length / 2).await;
        self.bucket.state().is_away = false;
        self.bucket.state().differs_for = None;
    }

    async fn freeze_backup_leader(&self) {
        let endpoints = &self.clients.endpoints;
        let time = Duration::from_millis(2 * SCHEDULE.keep_ms);
        self.bucket.state().freeze = Some(time);
        while self.bucket.state().frozen.is_none() {
            endpoints.pause(50).await;
        }
        let frozen = self.bucket.state().frozen.unwrap_or_default();
        let hand_over = endpoints.ask(frozen, |life| async move {
            let node = life.node();
            let other = node
                .broker
                .catalog()
                .view()
                .members()
                .filter_map(|member| member.node)
                .find(|id| *id != node.id)?;
            node.host.transfer_leader(SYSTEM_RANGE, other).await.ok()
        });
        let _ = tokio::join!(hand_over, sleep(time + Duration::from_millis(100)));
        let Some((node, number)) = self.bucket.state().revived else {
            return;
        };
        let confirmed = endpoints.ask(node, |life| async move {
            life.node().backup.metrics().backup_manifest.get()
        });
        if confirmed.await == Ok(number) {
            self.violate(
                FENCE,
                format!("node {node} has confirmed manifest {number}, which was deleted long ago"),
            );
        }
    }

    async fn save_for_drill(&self) {
        let Clients { endpoints, plan, .. } = &self.clients;
        endpoints.pause(plan.length / 2).await;
        while self.save().await.is_none() {
            endpoints.pause(600).await;
        }
        // The newest restore point is often partial while the faults last.
        let end = endpoints.history.now() + endpoints.any(plan.length / 2);
        while endpoints.history.now() < end && !self.clients.is_over() {
            endpoints.pause(200).await;
        }
        self.plan_drill(Vec::new());
    }

    /// Takes a snapshot of the bucket, if a restore point was confirmed. See [`Drill::progress`].
    pub fn plan_drill(&self, progress: Vec<(&'static str, u64)>) {
        let Clients {
            endpoints,
            plan,
            shared,
            ..
        } = &self.clients;
        let Some(point) = self.last_restore_point.lock().clone() else {
            return;
        };
        let taken = endpoints.history.now();
        let bucket = self.bucket.snapshot();
        // These faults may have destroyed the other copy of a manifest.
        let is_intact = !matches!(plan.backup.fault, Some(BucketFault::Damage | BucketFault::Differs));
        let damaged = if is_intact { bucket.damage_manifest() } else { None };
        let is_exact = progress.is_empty() && taken < point.requested + SCHEDULE.keep_ms && endpoints.any(3) == 0;
        endpoints
            .history
            .note(format_args!("a drill is planned, without {damaged:?}"));
        let has_right_clocks = !plan.has(|fault| matches!(fault, Fault::Clock { .. }));
        let epoch_ms = has_right_clocks.then(|| storage::clock::own_ms() - taken as i64);
        shared.drills.lock().push(Drill {
            bucket,
            taken,
            point,
            is_exact,
            progress,
            epoch_ms,
        });
    }

    fn may_lack_records(&self) -> bool {
        self.bucket.state().may_lack_records
    }

    fn failure(&self, error: BackupError) -> Failure {
        Failure {
            error,
            at: self.clients.endpoints.history.now(),
        }
    }

    /// Reports a violation unless the failure has a valid reason: a fault that the backup can't hide, or the expiry of
    /// the restore point that was requested at the time `requested`.
    fn judge(&self, Failure { error, at }: &Failure, requested: u64) {
        let Clients { endpoints, plan, .. } = &self.clients;
        let error = error.to_string();
        endpoints.history.note(format_args!("backup: {error}"));
        let is_full = error.contains("does not fit") && plan.has(|fault| matches!(fault, Fault::Full { .. }));
        if !self.may_lack_records() && !is_full && *at < requested + SCHEDULE.keep_ms {
            self.violate(NAME, error);
        }
    }

    fn violate(&self, invariant: &'static str, what: String) {
        self.clients.endpoints.history.violate(Violation { invariant, what });
    }

    /// Runs `BACKUP STORE`.
    pub async fn save(&self) -> Option<NotedRestorePoint> {
        let Clients {
            endpoints,
            plan,
            shared,
            ..
        } = &self.clients;
        let requested = endpoints.history.now();
        let earlier_ms = self.last_restore_point.lock().as_ref().map(|point| point.time_ms);
        let before = endpoints.history.report(|i| {
            Ok(Acknowledged {
                offsets: (0..plan.partitions)
                    .map(|index| i.watermarks.starts(index)[0]..i.watermarks.acknowledged(index))
                    .collect(),
                committed_offsets: (0..plan.groups)
                    .map(|group| i.committed_offsets.acknowledged(group))
                    .collect(),
                table_end: *shared.table_end.lock(),
            })
        })?;
        let saved = self
            .ask(|life| async move { life.node().backup.save(IfDiverged::Refuse).await }.boxed())
            .await;
        let time_ms = saved
            .map_err(|error| self.judge(&self.failure(error), endpoints.history.now()))
            .ok()?;
        if earlier_ms > Some(time_ms) {
            self.violate(NAME, format!("the point {time_ms} follows {earlier_ms:?}"));
        }
        endpoints
            .history
            .note(format_args!("backup: the point {time_ms} is confirmed"));
        let point = NotedRestorePoint {
            time_ms,
            requested,
            confirmed: endpoints.history.now(),
            before,
        };
        *self.last_restore_point.lock() = Some(point.clone());
        Some(point)
    }
}
