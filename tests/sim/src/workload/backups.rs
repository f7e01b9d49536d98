//! An operator starts the backup, notes some points, and restores both topics from one of them under other names. The
//! restores often run while the faults last.

use super::declare::propose;
use super::{Clients, queues};
use crate::bucket::SimulatedBucket;
use crate::endpoints::Life;
use crate::history::Violation;
use crate::invariants::restores::{Acknowledged, FENCE, NAME, Restored};
use crate::plan::{BucketFault, Fault};
use backup::{BackupError, IfDiverged, RestorePlan, RestoreRequest, TopicRestore};
use cluster::catalog::{BackupCommand, BackupSchedule, RestoreState, Scope};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::time::Duration;
use storage::ids::{SYSTEM_RANGE, TopicId};
use tokio::time::sleep;

const SCHEDULE: BackupSchedule = BackupSchedule {
    every_ms: 300,
    keep_ms: 4_000,
};

/// A point that `BACKUP STORE` has answered with.
struct NotedPoint {
    time_ms: i64,
    /// When it was requested, in the time of the simulation.
    requested: u64,
    before: Acknowledged,
}

/// Ends once a point is restored.
pub async fn back_up(clients: Clients, bucket: SimulatedBucket) {
    let operator = Operator { clients, bucket };
    let endpoints = &operator.clients.endpoints;
    while operator
        .ask(|life| async move { life.node().backup.claim().await }.boxed())
        .await
        .is_err()
    {}
    propose(
        endpoints,
        endpoints.some(),
        BackupCommand::Schedule(Some(SCHEDULE)).into(),
    )
    .await;
    tokio::join!(operator.disturb().boxed(), operator.save_and_restore().boxed());
}

struct Operator {
    clients: Clients,
    bucket: SimulatedBucket,
}

impl Operator {
    /// Asks one node after another, until the answer is final.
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
        endpoints.history.note(format_args!("bucket: {:?}", plan.bucket_fault));
        match plan.bucket_fault {
            Some(BucketFault::Outage) => self.bucket.state().is_away = true,
            Some(BucketFault::Differs) => self.bucket.state().differs_for = Some(endpoints.some()),
            Some(BucketFault::Damage) => endpoints
                .history
                .note(format_args!("bucket: {:?}", self.bucket.damage())),
            Some(BucketFault::FrozenArchiver) if plan.links.is_none() => return self.freeze_archiver().await,
            _ => return,
        }
        endpoints.pause(plan.length / 2).await;
        self.bucket.state().is_away = false;
        self.bucket.state().differs_for = None;
    }

    async fn freeze_archiver(&self) {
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

    async fn save_and_restore(&self) {
        let Clients {
            endpoints,
            plan,
            shared,
            ..
        } = &self.clients;
        // A restore causes elections, and leaders must stay put while links are broken.
        let begin = if plan.links.is_some() {
            u64::MAX
        } else {
            endpoints.history.now() + endpoints.any(plan.length)
        };
        let mut points = Vec::new();
        for attempt in 0.. {
            while points.is_empty() || endpoints.history.now() < begin && !self.clients.is_over() {
                endpoints.pause(600).await;
                points.extend(self.save().await);
            }
            let point = &points[points.len() - 1 - endpoints.any(points.len().min(6) as u64) as usize];
            match self.restore(point, attempt).await {
                Ok(restored) => return *shared.restored.lock() = Some(restored),
                Err(error) => self.judge(&error, point.requested),
            }
            points.clear();
            // It lets the members repair the bucket.
            let _ = self
                .ask(|life| async move { life.node().backup.check().await }.boxed())
                .await;
        }
    }

    /// An error needs a reason: a fault that the backup can't hide, or the expiry of the point.
    fn judge(&self, error: &BackupError, requested: u64) {
        let Clients { endpoints, plan, .. } = &self.clients;
        endpoints.history.note(format_args!("backup: {error}"));
        let has_reason = matches!(plan.bucket_fault, Some(BucketFault::Damage | BucketFault::Differs))
            || plan.has(|fault| matches!(fault, Fault::Clock { .. }))
            || endpoints.history.now() >= requested + SCHEDULE.keep_ms;
        if !has_reason {
            self.violate(NAME, error.to_string());
        }
    }

    fn violate(&self, invariant: &'static str, what: String) {
        self.clients.endpoints.history.violate(Violation { invariant, what });
    }

    async fn save(&self) -> Option<NotedPoint> {
        let Clients {
            endpoints,
            plan,
            shared,
            ..
        } = &self.clients;
        let requested = endpoints.history.now();
        let before = endpoints.history.report(|i| {
            Ok(Acknowledged {
                offsets: (0..plan.partitions)
                    .map(|index| i.watermarks.starts(index)[0]..i.watermarks.acknowledged(index))
                    .collect(),
                positions: (0..plan.groups).map(|group| i.positions.acknowledged(group)).collect(),
                table_end: *shared.table_end.lock(),
            })
        })?;
        let saved = self
            .ask(|life| async move { life.node().backup.save(IfDiverged::Refuse).await }.boxed())
            .await;
        let time_ms = saved
            .map_err(|error| self.judge(&error, endpoints.history.now()))
            .ok()?;
        Some(NotedPoint {
            time_ms,
            requested,
            before,
        })
    }

    async fn restore(&self, point: &NotedPoint, attempt: u32) -> backup::Result<Restored> {
        let Clients { topic, table, plan, .. } = &self.clients;
        let copies = tokio::join!(
            self.restore_topic(&topic.name, point, attempt),
            self.restore_topic(&table.name, point, attempt)
        );
        let mut restored = Restored {
            before: point.before.clone(),
            topic: copies.0?,
            table: copies.1?,
            positions: Vec::new(),
        };
        let database = Scope::Store.storage_id();
        for group in 0..plan.groups {
            let rows = self.ask(move |life| {
                Box::pin(async move {
                    let rows = life
                        .node()
                        .broker
                        .positions
                        .of_reader(database, &format!("kafka:group{group}"))
                        .await;
                    rows.map_err(|error| BackupError::Unavailable(error.to_string()))
                })
            });
            let row = rows.await?.into_iter().find(|(id, _)| id.topic == restored.topic);
            restored.positions.push(row.map(|(_, position)| position));
        }
        queues::check_restored(&self.clients, restored.topic).await;
        Ok(restored)
    }

    async fn restore_topic(&self, name: &str, point: &NotedPoint, attempt: u32) -> backup::Result<TopicId> {
        let endpoints = &self.clients.endpoints;
        let copy = format!("{name}{attempt}");
        let [from, to] = [name, &copy].map(|name| ["shop", "orders", name].map(String::from));
        let request = RestoreRequest {
            topic: Some(TopicRestore { from, to }),
            at_ms: Some(point.time_ms),
            ..RestoreRequest::default()
        };
        let RestorePlan { id, command, .. } = self
            .ask(|life| async move { life.node().backup.plan_restore(&request).await }.boxed())
            .await?;
        if !matches!(&command, BackupCommand::BeginRestore { spec, .. } if spec.point_ms == point.time_ms) {
            return Err(BackupError::Invalid(format!(
                "the point at {} is not found",
                point.time_ms
            )));
        }
        propose(endpoints, endpoints.some(), command.into()).await;
        let begun = endpoints.history.now();
        let ended = self.ask(move |life| {
            let catalog = life.node().broker.catalog().view();
            let result = match catalog
                .restores()
                .find(|restore| restore.spec.id == id)
                .map(|restore| &restore.state)
            {
                Some(RestoreState::Done(_)) => Ok(catalog.topic("shop", "orders", &copy).expect("a restored topic").id),
                Some(RestoreState::Failed(why)) => Err(BackupError::Invalid(why.clone())),
                _ => Err(BackupError::Unavailable(format!(
                    "{:?}",
                    life.node().backup.local_status().restore
                ))),
            };
            std::future::ready(result).boxed()
        });
        // A point does not expire while it is being restored.
        ended
            .await
            .inspect_err(|error| self.judge(error, point.requested + endpoints.history.now() - begun))
    }
}
