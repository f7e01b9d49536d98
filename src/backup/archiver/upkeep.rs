//! The archiver's work beside the rounds: one set of rewrites and one clean-up at a time. Both end with the archiver.

use crate::chain::Chain;
use crate::error::Result;
use crate::manifest::ObjectId;
use crate::messages::{UploadRequest, Uploaded};
use crate::round::upload_on_leaders;
use crate::{Backup, cleanup, rewrites};
use cluster::catalog::BackupSchedule;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::PartitionId;
use storage::tasks;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Rounds between two plans of rewrites.
const PLAN_ROUNDS: u32 = 8;
/// Clean-ups within the time of `KEEP`.
const CLEAN_UPS: u64 = 8;

#[derive(Default)]
pub(super) struct Upkeep {
    /// Objects of the point that are lost or damaged.
    pub damaged: BTreeSet<ObjectId>,
    rounds_since_plan: u32,
    rewrite: JoinSet<Uploaded>,
    /// The number in the names of its objects.
    rewrite_number: u64,
    /// The `replacements` of its partitions when it was planned.
    planned: BTreeMap<PartitionId, u64>,
    clean_up: JoinSet<Result<BTreeSet<ObjectId>>>,
    cleaned_up: Option<Instant>,
}

impl Upkeep {
    /// The number in the names of the objects that are being uploaded.
    pub fn open_since(&self) -> Option<u64> {
        (!self.rewrite.is_empty()).then_some(self.rewrite_number)
    }

    /// Takes the results of the work that has ended.
    pub fn collect(&mut self, chain: &mut Chain) {
        if let Some(Ok(uploaded)) = self.rewrite.try_join_next() {
            if let Some(why) = uploaded.problem {
                tracing::info!(why, "some runs of the backup were not rewritten, will retry");
            }
            for mut update in uploaded.updates {
                let id = PartitionId::new(update.topic, update.index);
                // Runs from before and after a whole upload must not mix.
                if let Some(saved) = chain.point.partitions.get(&id)
                    && self.planned.get(&id) == Some(&saved.replacements)
                {
                    update.start = update.start.max(saved.start);
                    chain.stage(update);
                }
            }
        }
        match self.clean_up.try_join_next() {
            Some(Ok(Ok(lost))) => {
                if let Some(object) = lost.first() {
                    tracing::warn!(
                        count = lost.len(),
                        first = object.name(),
                        "objects of the backup are lost: uploading them again"
                    );
                }
                self.damaged.extend(lost);
            }
            Some(Ok(Err(error))) => tracing::warn!(%error, "can't list the objects of the backup, will retry"),
            Some(Err(_)) | None => {}
        }
    }

    /// Starts the work that is due. The chain must have nothing unwritten. `old_ms`: the time `KEEP` ago.
    pub fn start(&mut self, backup: &Arc<Backup>, chain: &Chain, schedule: BackupSchedule, old_ms: i64) {
        let point = &chain.point;
        if !self.damaged.is_empty() {
            let needed = point.objects();
            self.damaged.retain(|object| needed.contains_key(object));
        }
        self.rounds_since_plan += 1;
        if self.rewrite.is_empty() && (self.rounds_since_plan >= PLAN_ROUNDS || !self.damaged.is_empty()) {
            self.rounds_since_plan = 0;
            self.start_rewrites(backup.clone(), chain, old_ms);
        }
        let interval = Duration::from_millis(schedule.keep_ms / CLEAN_UPS);
        if self.clean_up.is_empty() && self.cleaned_up.is_none_or(|last| last.elapsed() >= interval) {
            self.cleaned_up = Some(Instant::now());
            // After damage, the list of kept manifests may lack earlier ones that have not expired.
            let oldest = point.kept.first().filter(|oldest| oldest.time_ms <= old_ms);
            tasks::spawn_in(
                &mut self.clean_up,
                "backup-clean-up",
                cleanup::clean_up(
                    chain.bucket.clone(),
                    oldest.map(|oldest| oldest.number),
                    point.objects(),
                ),
            );
        }
    }

    fn start_rewrites(&mut self, backup: Arc<Backup>, chain: &Chain, old_ms: i64) {
        let tasks = rewrites::plan(&chain.point, &backup.broker.catalog().view(), &self.damaged, old_ms);
        if tasks.is_empty() {
            return;
        }
        let partitions = tasks.iter().map(|task| task.partition());
        self.planned = partitions
            .map(|id| (id, chain.point.partitions[&id].replacements))
            .collect();
        self.rewrite_number = chain.confirmed.number + 1;
        let request = UploadRequest {
            confirmed: chain.confirmed,
            tasks,
            overwrites: false,
        };
        tasks::spawn_in(&mut self.rewrite, "backup-rewrite", async move {
            upload_on_leaders(&backup, request).await
        });
    }
}
