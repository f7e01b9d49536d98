//! Copies the backup runs of a restore point into the partitions that are being restored.
//!
//! A restore continues from the partitions' current end offsets. It orders the missing runs, downloads them ahead of
//! time, and proposes their records to the ranges in order.
//!
//! ```text
//!   ends of the partitions --> order: spans of objects --> download, ahead --> commands, in order --> ranges
//! ```

use super::download::{Download, DownloadedRun};
use super::{order, space};
use crate::error::{BackupError, Result, within};
use crate::manifest::Run;
use crate::restore_point::{RestorePoint, SavedPartition};
use crate::{Backup, RETRY_DELAY, blocking};
use broker::decode_clock;
use cluster::catalog::{BackupCommand, LackingOffsets, Restore, RestoreReport, RestoreSpec};
use futures::FutureExt;
use futures::future::BoxFuture;
use partition_log::{Offset, StampedBatch};
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use storage::ids::PartitionId;
use tokio::time::{Instant, sleep};

/// The approximate size in bytes of the records in one Raft command of a restore.
const COMMAND_BYTES: usize = 1 << 20;
/// The maximum total size of a restore's commands that are submitted but not yet applied.
const MAX_PENDING_BYTES: usize = 16 << 20;
const MAX_PENDING_COMMANDS: usize = 256;

/// Copies all records of a restore. Transient errors are retried without limit: the caller drops this future when the
/// restore ends.
pub(super) async fn restore(backup: &Arc<Backup>, restore: &Restore, point: &RestorePoint) -> Result<()> {
    let mut copier = Copier {
        backup,
        spec: &restore.spec,
        targets: targets(restore, point),
        pending: VecDeque::new(),
        pending_bytes: 0,
    };
    backup.status.lock().restore.bytes = copier.targets.iter().map(|target| target.saved.bytes()).sum();
    loop {
        match copier.copy_rest().await {
            Err(BackupError::Unavailable(why)) => backup.status.lock().restore.why = Some(why),
            result => return result,
        }
        copier.forget_pending();
        sleep(RETRY_DELAY).await;
    }
}

fn targets<'p>(restore: &Restore, point: &'p RestorePoint) -> Vec<Target<'p>> {
    let mut targets = Vec::new();
    for &(from, to) in &restore.topics {
        let Some(topic) = point.declarations.topic_by_id(from) else {
            continue;
        };
        for index in 0..topic.partitions.len() as u32 {
            if let Some(saved) = point.partitions.get(&PartitionId { topic: from, index }) {
                targets.push(Target {
                    saved,
                    id: PartitionId { topic: to, index },
                    topic: topic.full_name(),
                    end: None,
                    counted_runs: 0,
                });
            }
        }
    }
    targets
}

/// A partition that is being restored.
struct Target<'p> {
    saved: &'p SavedPartition,
    /// The partition's id in the store.
    id: PartitionId,
    /// The topic's full name in the backup.
    topic: String,
    /// The partition's end offset once the pending commands are applied. `None` if the end must be queried from the
    /// range.
    end: Option<i64>,
    /// The number of backup runs that are already counted in the restore's progress.
    counted_runs: usize,
}

impl Target<'_> {
    fn name(&self) -> String {
        format!("partition {} of {}", self.id.index, self.topic)
    }

    /// The backup runs that still have to be restored into this partition. Empty while the partition's end offset is
    /// unknown.
    fn rest(&self) -> &[Run] {
        let runs = &self.saved.runs;
        &runs[runs.partition_point(|run| self.end.is_none_or(|end| run.to <= end))..]
    }

    /// Turns `batches`, the content of the backup run `run`, into the batches to append to the partition. Drops the
    /// batches that the partition already has, and puts fillers in front for any offsets that the backup lacks.
    fn continuation(&self, run: Run, mut batches: Vec<StampedBatch>) -> Vec<StampedBatch> {
        let from = self.saved.start.max(self.end.unwrap_or(0));
        batches.retain(|batch| batch.last_offset.0 >= from);
        // Fillers must cover any offsets between `from` and the first batch, or the end of the run if it has no
        // batches. Choose an append time for them too, because retention and lookups by timestamp need one on every
        // batch.
        let (gap_end, append_ms) = match (batches.first(), run.last) {
            (Some(first), _) => (first.base_offset, first.append_ms),
            (None, Some(last)) => (Offset(run.to), last.append_ms),
            (None, None) => (Offset(run.to), decode_clock(&self.saved.clock).last_ms),
        };
        StampedBatch::fillers(Offset(from)..gap_end, append_ms)
            .chain(batches)
            .collect()
    }
}

struct PendingCommand {
    /// The index of the command's partition in [`Copier::targets`].
    target: usize,
    bytes: usize,
    /// The end offset of the command's batches. `None` if the command has no batches, and only queries the partition's
    /// end.
    end: Option<i64>,
    response: BoxFuture<'static, Result<Offset>>,
}

struct Copier<'r> {
    backup: &'r Arc<Backup>,
    spec: &'r RestoreSpec,
    targets: Vec<Target<'r>>,
    pending: VecDeque<PendingCommand>,
    pending_bytes: usize,
}

impl Copier<'_> {
    async fn copy_rest(&mut self) -> Result<()> {
        // Check for full disks even if the query for the end offsets fails. A full disk makes the query fail with a
        // transient error, which would be retried forever. The disk check returns a permanent error, which ends the
        // restore.
        let queried = self.query_ends().await;
        space::check_disks(self.backup, self.missing_bytes()).await?;
        queried?;
        let rest: Vec<Vec<Run>> = self.targets.iter().map(|target| target.rest().to_vec()).collect();
        let spans = blocking(move || Ok(order::plan(&rest))).await?;
        let mut download = Download::new(self.backup.clone(), spans);
        let mut checked = Instant::now();
        while let Some(runs) = self.next_runs(&mut download).await? {
            if checked.elapsed() >= space::CHECK_INTERVAL {
                space::check_disks(self.backup, self.missing_bytes()).await?;
                checked = Instant::now();
            }
            // Report the damaged offsets to the catalog before storing fillers for them. In the other order, a failover
            // in between would hide the damage: the new leader skips offsets that are already stored, so it would never
            // report them.
            let lacks = self.lacks(&runs)?;
            if !lacks.is_empty() {
                let report = RestoreReport::new(lacks, Vec::new());
                let id = self.spec.id;
                self.backup
                    .propose_step(BackupCommand::SkipDamaged { id, report })
                    .await?;
            }
            for DownloadedRun {
                partition,
                run,
                batches,
            } in runs
            {
                let batches = self.targets[partition].continuation(run, batches.unwrap_or_default());
                for command in into_commands(batches) {
                    self.submit(partition, command).await?;
                }
            }
        }
        self.settle_all().await
    }

    /// Waits for the next downloaded runs. Meanwhile it collects the results of pending commands, so that the progress
    /// is current even if the bucket hangs.
    async fn next_runs(&mut self, download: &mut Download) -> Result<Option<Vec<DownloadedRun>>> {
        let mut next = pin!(download.next());
        tokio::select! {
            biased;
            runs = &mut next => return runs,
            settled = self.settle_all() => settled?,
        }
        next.await
    }

    async fn query_ends(&mut self) -> Result<()> {
        for index in 0..self.targets.len() {
            if self.targets[index].end.is_none() {
                self.submit(index, Vec::new()).await?;
            }
        }
        self.settle_all().await?;
        self.backup.status.lock().restore.why = None;
        Ok(())
    }

    fn missing_bytes(&self) -> Vec<(PartitionId, u64)> {
        let bytes = |target: &Target<'_>| target.rest().iter().map(|run| run.bytes).sum();
        self.targets.iter().map(|target| (target.id, bytes(target))).collect()
    }

    /// Returns the offsets that are missing because backup runs in `runs` are damaged. A damaged run is an error unless
    /// the restore was started with `SKIP DAMAGED`.
    fn lacks(&self, runs: &[DownloadedRun]) -> Result<Vec<LackingOffsets>> {
        let mut lacks = Vec::new();
        for DownloadedRun {
            partition,
            run,
            batches,
        } in runs
        {
            let target = &self.targets[*partition];
            match batches {
                Ok(_) => {}
                Err(damage @ BackupError::Damaged { .. }) => lacks.push(LackingOffsets {
                    topic: target.topic.clone(),
                    partition: target.id.index,
                    from: run.from.max(target.saved.start).max(target.end.unwrap_or(0)),
                    to: Some(run.to),
                    why: damage.to_string(),
                }),
                Err(error) => return Err(error.clone()),
            }
        }
        match lacks.first() {
            Some(lack) if !self.spec.skips_damaged => Err(BackupError::Invalid(format!(
                "{lack}. Choose another restore point, or add SKIP DAMAGED"
            ))),
            _ => Ok(lacks),
        }
    }

    /// Submits a command that appends `batches` to the partition at `index` in `targets`, behind the earlier commands.
    /// Waits first while too many commands or bytes are pending.
    async fn submit(&mut self, index: usize, batches: Vec<StampedBatch>) -> Result<()> {
        while self.pending.len() >= MAX_PENDING_COMMANDS || self.pending_bytes >= MAX_PENDING_BYTES {
            self.settle_oldest().await?;
        }
        let target = &mut self.targets[index];
        let saved = target.saved;
        let bytes = batches.iter().map(batch_bytes).sum();
        let end = batches.last().map(|last| last.last_offset.0 + 1);
        // Each command carries a log start offset, and an empty log skips ahead to that offset. This must not happen
        // before the first batch is appended, because that batch may begin below the saved log start. So a command
        // without batches sends 0, unless the backup has no batches for the partition.
        let start = if batches.is_empty() && !saved.runs.is_empty() {
            0
        } else {
            saved.start
        };
        let clock = decode_clock(&saved.clock).truncated(Offset(saved.end()));
        let name = target.name();
        let access = &self.backup.broker.backup;
        let submitted = access.restore_batches(target.id, Offset(start), self.spec.min_term, &clock, batches);
        // Mark the partition's end offset as unknown during the submission, because a command may be applied even if
        // submitting it fails.
        target.end = None;
        let limit = self.backup.broker.timing().bulk_response();
        let response = within(limit, &name, submitted).await?;
        target.end = end;
        self.pending_bytes += bytes;
        self.pending.push_back(PendingCommand {
            target: index,
            bytes,
            end,
            response: async move { within(limit, &name, response).await }.boxed(),
        });
        Ok(())
    }

    async fn settle_all(&mut self) -> Result<()> {
        while !self.pending.is_empty() {
            self.settle_oldest().await?;
        }
        Ok(())
    }

    /// Waits for the result of the oldest pending command. Safe to cancel. After an error, the command stays pending
    /// until [`Self::forget_pending`].
    async fn settle_oldest(&mut self) -> Result<()> {
        let Some(command) = self.pending.front_mut() else {
            return Ok(());
        };
        let Offset(end) = (&mut command.response).await?;
        let target = &mut self.targets[command.target];
        match command.end {
            None => target.end = Some(end),
            Some(expected) if end < expected => {
                return Err(BackupError::Unavailable(format!(
                    "{} did not accept all its records",
                    target.name()
                )));
            }
            Some(_) => {}
        }
        self.pending_bytes -= command.bytes;
        self.pending.pop_front();
        let mut status = self.backup.status.lock();
        while let Some(run) = target.saved.runs.get(target.counted_runs)
            && run.to <= end
        {
            target.counted_runs += 1;
            status.restore.done_bytes += run.bytes;
            status.restore.why = None;
        }
        Ok(())
    }

    fn forget_pending(&mut self) {
        for command in self.pending.drain(..) {
            self.targets[command.target].end = None;
        }
        self.pending_bytes = 0;
    }
}

fn batch_bytes(batch: &StampedBatch) -> usize {
    batch.head.len() + batch.rest.len()
}

/// Groups batches into commands of about `COMMAND_BYTES`. Each command has at least one batch.
fn into_commands(batches: Vec<StampedBatch>) -> Vec<Vec<StampedBatch>> {
    let mut commands = Vec::new();
    let mut command = Vec::new();
    let mut bytes = 0;
    for batch in batches {
        bytes += batch_bytes(&batch);
        command.push(batch);
        if bytes >= COMMAND_BYTES {
            commands.push(std::mem::take(&mut command));
            bytes = 0;
        }
    }
    if !command.is_empty() {
        commands.push(command);
    }
    commands
}
