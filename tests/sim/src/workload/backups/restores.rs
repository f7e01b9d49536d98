//! Restores topics in the running store, often while the faults last.

use super::{Failure, Operator};
use crate::invariants::restores::{NotedRestorePoint, Restored};
use crate::workload::declare::propose;
use crate::workload::{Clients, queues};
use backup::{BackupError, RestorePlan, RestoreRequest, TopicRestore};
use broker::CommittedOffset;
use cluster::catalog::{BackupCommand, LackingOffsets, RestoreState, Scope, Topic};
use futures::FutureExt;
use std::sync::Arc;
use storage::ids::TopicId;

impl Operator {
    /// Notes some restore points, and restores the plain and the compacted topic from one of them under other names.
    pub(super) async fn save_and_restore(&self) -> Restored {
        let Clients { endpoints, plan, .. } = &self.clients;
        // A restore causes elections, and leaders must stay put while links are broken.
        let begin = if plan.links.is_some() {
            u64::MAX
        } else {
            endpoints.history.now() + endpoints.any(plan.length)
        };
        let mut attempt = 0;
        loop {
            let mut points = Vec::new();
            while points.is_empty() || (endpoints.history.now() < begin && !self.clients.is_over()) {
                endpoints.pause(600).await;
                points.extend(self.save().await);
            }
            let point = endpoints.pick(&points[points.len().saturating_sub(4)..]);
            match self.restore(&point, attempt).boxed().await {
                Ok(restored) => return restored,
                Err(failure) => self.judge(&failure, point.requested),
            }
            if self.may_lack_records() {
                // The check lets the members repair the bucket. It reads so much that a faulty bucket often fails it.
                let check = endpoints.ask(endpoints.some(), |life| {
                    async move { life.node().backup.check().await }.boxed()
                });
                let _ = check.await;
            }
            attempt += 1;
        }
    }

    async fn restore(&self, point: &NotedRestorePoint, attempt: u32) -> Result<Restored, Failure> {
        let Clients { topic, table, plan, .. } = &self.clients;
        let names = [topic, table].map(|topic| format!("{}{attempt}", topic.name));
        let copies = tokio::join!(
            self.restore_topic(&topic.name, &names[0], Some(point.time_ms)).boxed(),
            self.restore_topic(&table.name, &names[1], Some(point.time_ms)).boxed()
        );
        let (topic, mut lacks) = copies.0?;
        let (table, table_lacks) = copies.1?;
        lacks.extend(table_lacks);
        if !lacks.is_empty() {
            return Err(self.failure(BackupError::Invalid(format!("a complete point lacks {lacks:?}"))));
        }
        let mut committed_offsets = Vec::new();
        for group in 0..plan.groups {
            committed_offsets.push(self.committed(&format!("group{group}"), topic.id).await);
        }
        queues::check_restored(&self.clients, topic.id).await;
        Ok(Restored {
            before: point.before.clone(),
            topic,
            table,
            committed_offsets,
            lacks,
        })
    }

    /// The only committed offset of a group in a topic.
    pub(super) async fn committed(&self, group: &str, topic: TopicId) -> Option<CommittedOffset> {
        let reader = format!("kafka:{group}");
        let rows = self.ask(move |life| {
            Box::pin(async move {
                let committed_offsets = &life.node().broker.committed_offsets;
                let rows = committed_offsets.of_reader(Scope::Store.key(), &reader).await;
                rows.map_err(|error| BackupError::Unavailable(error.to_string()))
            })
        });
        let row = rows.await.ok()?.into_iter().find(|(id, _)| id.topic == topic);
        row.map(|(_, committed)| committed)
    }

    /// Returns the new topic, and the offsets that the response names as missing.
    pub(super) async fn restore_topic(
        &self,
        name: &str,
        copy: &str,
        at_ms: Option<i64>,
    ) -> Result<(Arc<Topic>, Vec<LackingOffsets>), Failure> {
        let endpoints = &self.clients.endpoints;
        let [from, to] = [name, copy].map(|name| ["shop", "orders", name].map(String::from));
        let request = RestoreRequest {
            topic: Some(TopicRestore { from, to }),
            at_ms,
            ..RestoreRequest::default()
        };
        let planned = self.ask(|life| async move { life.node().backup.plan_restore(&request).await }.boxed());
        let RestorePlan { id, command, .. } = planned.await.map_err(|error| self.failure(error))?;
        if let BackupCommand::BeginRestore { spec, .. } = &command
            && at_ms.is_some_and(|at_ms| at_ms != spec.point_ms)
        {
            return Err(self.failure(BackupError::Invalid(format!("the point at {at_ms:?} is not found"))));
        }
        propose(endpoints, endpoints.some(), command.into()).await;
        let begun = endpoints.history.now();
        let copy = copy.to_owned();
        let ended = self.ask(move |life| {
            let node = life.node();
            let catalog = node.broker.catalog().view();
            let restore = catalog.restores().find(|restore| restore.spec.id == id);
            let result = match restore.map(|restore| (&restore.state, &restore.report)) {
                Some((RestoreState::Done, report)) => {
                    Ok((node.topic(&copy).expect("a restored topic"), report.lacks.clone()))
                }
                Some((RestoreState::Failed(why), _)) => Err(BackupError::Invalid(why.clone())),
                _ => Err(BackupError::Unavailable(format!(
                    "{:?}",
                    node.backup.local_status().restore
                ))),
            };
            std::future::ready(result).boxed()
        });
        // A restore point does not expire while it is being restored.
        ended.await.map_err(|error| Failure { error, at: begun })
    }
}
