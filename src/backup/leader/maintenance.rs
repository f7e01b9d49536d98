//! The backup leader's three kinds of background work:
//!
//! - Rewrites upload saved records again, to merge or replace their backup runs.
//! - The clean-up deletes expired objects, and repairs damaged ones.
//! - The scrub looks for damaged objects.
//!
//! At most one task of each kind runs at a time. All are cancelled when the backup leader stops.

use crate::chain::Chain;
use crate::cleanup::{CleanUp, Losses};
use crate::error::Result;
use crate::generated::{Header, RewriteRequest, Uploaded};
use crate::manifest::ObjectId;
use crate::round::{topics_to_save, upload_on_leaders};
use crate::scrub::{Findings, Scrub};
use crate::{Backup, rewrites};
use cluster::catalog::BackupSchedule;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::PartitionId;
use storage::tasks;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Once in this many backup rounds, the backup leader looks for backup runs to merge or upload again.
const PLAN_ROUNDS: u32 = 8;
/// How many times per retention period the backup deletes expired objects from the bucket.
const CLEAN_UPS: u64 = 8;
/// After a background re-upload of backup runs fails, re-uploads pause for the duration of the failed attempt times
/// this factor, but at most for `MAX_PAUSE`. Repairs pause in the same way after each attempt.
const PAUSE_FACTOR: u32 = 8;
const MAX_PAUSE: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Maintenance {
    /// Objects of the restore point that are lost or damaged.
    pub damaged: BTreeSet<ObjectId>,
    /// The partitions in which compaction may have removed a tombstone before the backup saved it. A restore would
    /// bring the deleted key back, so each of these partitions must be uploaded again as a whole.
    pub overtaken: BTreeSet<PartitionId>,
    rounds_since_plan: u32,
    paused_until: Option<Instant>,
    rewrite: JoinSet<(Uploaded, Duration)>,
    /// The number of the next manifest at the time when the running background re-upload began. The re-upload names its
    /// objects `data/<rewrite_number>-<random>`.
    rewrite_number: u64,
    /// For each partition in the running background re-upload, its `SavedPartition::replacements` when the re-upload
    /// began. If that counter has changed by the end, another upload has replaced the whole partition in the backup.
    /// The re-upload's result for that partition is then discarded.
    planned: BTreeMap<PartitionId, u64>,
    clean_up: JoinSet<Result<Losses>>,
    cleaned_up: Option<Instant>,
    pub scrub: Scrub,
    /// The damage that waits for a clean-up to repair it.
    findings: Findings,
    /// The damage that the running clean-up repairs.
    repairing: Findings,
    repairs_paused_until: Option<Instant>,
}

impl Maintenance {
    /// `header` belongs to the last manifest.
    pub fn new(header: &Header) -> Self {
        Self {
            scrub: Scrub::resume(header),
            ..Self::default()
        }
    }

    /// Has the records of damaged objects uploaded again for new restore points, and the objects repaired for earlier
    /// ones.
    pub fn note_damage(&mut self, findings: Findings) {
        self.damaged.extend(&findings.objects);
        self.findings.extend(findings);
    }

    /// Records the scrub's progress, unless damage waits for its repair. A new backup leader must find that again.
    pub fn save_scrub_in(&self, header: &mut Header) {
        if self.findings.is_empty() && self.repairing.is_empty() {
            self.scrub.save_in(header);
        }
    }

    /// Returns the manifest number in the names of the objects that a background re-upload is writing, or `None` if no
    /// re-upload is running. No manifest refers to these objects yet, so the clean-up must spare all objects with this
    /// number or a later one.
    pub fn open_since(&self) -> Option<u64> {
        (!self.rewrite.is_empty()).then_some(self.rewrite_number)
    }

    /// Collects the results of the background tasks that have finished. Backup runs that they have uploaded again will
    /// go into the next manifest. Also notes the objects that the tasks found to be lost from the bucket.
    pub fn collect(&mut self, chain: &mut Chain) {
        if let Some(Ok((uploaded, time))) = self.rewrite.try_join_next() {
            if let Some(why) = uploaded.problem {
                tracing::info!(why, "some runs of the backup were not rewritten, will retry");
                self.paused_until = Some(Instant::now() + MAX_PAUSE.min(PAUSE_FACTOR * time));
            }
            self.damaged.extend(uploaded.damaged);
            self.overtaken
                .extend(uploaded.overtaken.iter().map(|partition| partition.id()));
            for mut update in uploaded.updates {
                let id = update.partition();
                let saved = chain.point.partitions.get(&id);
                // Discard this result if the whole partition was uploaded again after this background re-upload was
                // planned. Its older backup runs must not be mixed with the newer ones.
                if self.planned.get(&id) != Some(&saved.map_or(0, |saved| saved.replacements)) {
                    continue;
                }
                update.start = saved.map_or(0, |saved| saved.start);
                if update.is_whole() {
                    self.overtaken.remove(&id);
                } else {
                    update.compacted_end = saved.and_then(|saved| saved.compacted_end);
                }
                chain.stage(update);
            }
        }
        if let Some(Ok(result)) = self.clean_up.try_join_next() {
            self.collect_clean_up(chain, result);
        }
        let findings = self.scrub.collect(chain);
        self.note_damage(findings);
    }

    fn collect_clean_up(&mut self, chain: &mut Chain, result: Result<Losses>) {
        let losses = result
            .inspect_err(|error| tracing::warn!(%error, "can't list the objects of the backup, will retry"))
            .unwrap_or_default();
        let findings = std::mem::take(&mut self.repairing);
        if let Some(begun) = self.cleaned_up
            && !findings.is_empty()
        {
            self.repairs_paused_until = Some(Instant::now() + MAX_PAUSE.min(PAUSE_FACTOR * begun.elapsed()));
        }
        match losses.repaired {
            Some(repaired) => self.damaged.retain(|object| !repaired.contains(object)),
            None => self.findings.extend(findings),
        }
        self.damaged.extend(losses.objects);
        chain.needs_full |= losses.has_manifest;
        if let Some(name) = losses.unrepaired {
            self.scrub.note_unrepaired(name, chain.confirmed.number);
        }
    }

    /// Starts the background tasks that are due. `chain` must have no unwritten changes. Restore points from before
    /// `old_ms`, on the backup's clock, have expired.
    pub fn start(&mut self, backup: &Arc<Backup>, chain: &Chain, schedule: BackupSchedule, old_ms: i64) {
        let point = &chain.point;
        if !self.damaged.is_empty() {
            let needed = point.objects();
            self.damaged.retain(|object| needed.contains_key(object));
        }
        self.rounds_since_plan += 1;
        let is_due = self.rounds_since_plan >= PLAN_ROUNDS || !self.damaged.is_empty() || !self.overtaken.is_empty();
        if is_due && self.rewrite.is_empty() && self.paused_until.is_none_or(|end| end <= Instant::now()) {
            self.rounds_since_plan = 0;
            self.start_rewrites(backup.clone(), chain, old_ms);
        }
        self.scrub.start(chain, schedule);
        // A repair waits for the rewrite of the damaged runs. It can then use the new runs if the logs are deleted.
        let repairs = !self.findings.is_empty()
            && (self.damaged.is_empty() || self.rewrite.is_empty())
            && self.repairs_paused_until.is_none_or(|end| end <= Instant::now());
        let interval = Duration::from_millis(schedule.keep_ms / CLEAN_UPS);
        if self.clean_up.is_empty() && (repairs || self.cleaned_up.is_none_or(|last| last.elapsed() >= interval)) {
            self.cleaned_up = Some(Instant::now());
            if repairs {
                self.repairing = std::mem::take(&mut self.findings);
            }
            let clean_up = CleanUp::new(point, old_ms, self.repairing.clone()).run(backup.clone());
            tasks::spawn_in(&mut self.clean_up, "backup-clean-up", clean_up);
        }
    }

    fn start_rewrites(&mut self, backup: Arc<Backup>, chain: &Chain, old_ms: i64) {
        let topics = topics_to_save(&backup.broker.catalog().view());
        let overtaken = std::mem::take(&mut self.overtaken);
        let rewrites = rewrites::plan(&chain.point, topics.values(), &self.damaged, &overtaken, old_ms);
        if rewrites.is_empty() {
            return;
        }
        let replacements = |id| chain.point.partitions.get(&id).map_or(0, |saved| saved.replacements);
        let partitions = rewrites.iter().map(|rewrite| rewrite.task.partition.id());
        self.planned = partitions.map(|id| (id, replacements(id))).collect();
        self.rewrite_number = chain.confirmed.number + 1;
        let context = chain.upload_context(topics.values());
        let rewrites = rewrites
            .into_iter()
            .map(|rewrite| (rewrite.task.partition, rewrite))
            .collect();
        tasks::spawn_in(&mut self.rewrite, "backup-rewrite", async move {
            let begun = Instant::now();
            let request = |rewrites| RewriteRequest {
                context: context.clone(),
                rewrites,
            };
            let uploaded = upload_on_leaders(&backup, rewrites, request).await;
            (uploaded, begun.elapsed())
        });
    }
}
