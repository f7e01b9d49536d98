//! Copies the runs of a point into the partitions of a restore.

use super::COMMAND_TIMEOUT;
use crate::Backup;
use crate::error::{BackupError, Result, within};
use crate::manifest::Run;
use crate::point::{Point, SavedPartition};
use broker::decode_clock;
use cluster::catalog::{Restore, RestoreSpec};
use futures::TryStreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use partition_log::{Offset, StampedBatch, UNKNOWN_TIME};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use storage::ids::PartitionId;
use tokio::sync::Semaphore;

const PARALLEL_PARTITIONS: usize = 64;
/// The limit on the runs in memory. A partition holds the run that it stores, and the next one.
const MEMORY_BYTES: u64 = 64 << 20;
/// The size of the records in one command.
const COMMAND_BYTES: usize = 1 << 20;
/// Most skipped runs that the result names. The log names all.
const MAX_SKIPPED: usize = 20;

/// Returns what was left out because of damage.
pub(super) async fn restore(backup: &Backup, restore: &Restore, point: &Point) -> Result<Vec<String>> {
    let memory = Semaphore::new(MEMORY_BYTES as usize);
    let skipped = Mutex::default();
    let mut copies = Vec::new();
    for &(from, to) in &restore.topics {
        let Some(topic) = point.declarations.topic_by_id(from) else {
            continue;
        };
        for index in 0..topic.partitions.len() as u32 {
            let Some(saved) = point.partitions.get(&PartitionId { topic: from, index }) else {
                continue;
            };
            copies.push(PartitionCopy {
                backup,
                spec: &restore.spec,
                skipped: &skipped,
                saved,
                id: PartitionId { topic: to, index },
                name: format!("partition {index} of {}", topic.full_name()),
                done_bytes: AtomicU64::new(0),
            });
        }
    }
    backup.status.lock().restore.bytes = copies.iter().map(|copy| copy.saved.bytes()).sum();
    let mut running = FuturesUnordered::new();
    for copy in &copies {
        if running.len() == PARALLEL_PARTITIONS {
            running.try_next().await?;
        }
        running.push(copy.run(&memory));
    }
    running.try_collect::<()>().await?;
    Ok(Vec::from_iter(skipped.into_inner()))
}

struct PartitionCopy<'r> {
    backup: &'r Backup,
    spec: &'r RestoreSpec,
    skipped: &'r Mutex<BTreeSet<String>>,
    saved: &'r SavedPartition,
    /// In the store.
    id: PartitionId,
    /// In the backup.
    name: String,
    done_bytes: AtomicU64,
}

impl PartitionCopy<'_> {
    async fn run(&self, memory: &Semaphore) -> Result<()> {
        let largest = self.saved.runs.iter().map(|run| run.bytes).max().unwrap_or(0);
        let _reserved = memory.acquire_many(MEMORY_BYTES.min(2 * largest) as u32).await;
        self.backup.repeat(|| self.copy_rest()).await
    }

    async fn copy_rest(&self) -> Result<()> {
        let SavedPartition { start, runs, .. } = self.saved;
        // The first batch may begin before the start. So only a partition without records skips to its start now.
        let mut end = self
            .store(if runs.is_empty() { *start } else { 0 }, vec![Vec::new()])
            .await?;
        let (stored, mut rest) = runs.split_at(runs.partition_point(|run| run.to <= end));
        let mut done_bytes = stored.iter().map(|run| run.bytes).sum();
        self.report(done_bytes);
        let mut next = self.read_first(rest).await;
        while let Some((batches, run)) = next.zip(rest.split_off_first()) {
            let from = end.max(*start);
            if run.from > from {
                return Err(BackupError::Invalid(format!(
                    "the backup lacks the offsets {from}..{} of {}",
                    run.from, self.name
                )));
            }
            let mut batches = batches.or_else(|error| self.fill_if_damaged(from, run.to, error))?;
            batches.retain(|batch| batch.last_offset.0 >= from);
            let stored;
            (stored, next) = tokio::join!(self.store(*start, into_commands(batches)), self.read_first(rest));
            end = stored?;
            if end < run.to {
                return Err(BackupError::Unavailable(format!(
                    "{} did not take all its records",
                    self.name
                )));
            }
            done_bytes += run.bytes;
            self.report(done_bytes);
        }
        Ok(())
    }

    async fn read_first(&self, runs: &[Run]) -> Option<Result<Vec<StampedBatch>>> {
        OptionFuture::from(runs.first().map(|run| async { run.read(self.backup.bucket()?).await })).await
    }

    /// Fillers for the offsets of a damaged run, if the restore may go on without them.
    fn fill_if_damaged(&self, from: i64, to: i64, error: BackupError) -> Result<Vec<StampedBatch>> {
        if !matches!(error, BackupError::Damaged { .. }) {
            return Err(error);
        }
        let lost = format!("{error}, so the offsets {from} to {} of {} are lost", to - 1, self.name);
        if !self.spec.skips_damaged {
            return Err(BackupError::Invalid(format!(
                "{lost}. Restore another point, or add SKIP DAMAGED"
            )));
        }
        tracing::warn!("{lost}");
        let mut skipped = self.skipped.lock();
        if skipped.len() < MAX_SKIPPED {
            skipped.insert(lost);
        }
        Ok(StampedBatch::fillers(Offset(from)..Offset(to), UNKNOWN_TIME).collect())
    }

    /// Submits all commands before it waits for any. Returns the end of the partition.
    async fn store(&self, start: i64, commands: Vec<Vec<StampedBatch>>) -> Result<i64> {
        let clock = decode_clock(&self.saved.clock).truncated(Offset(self.saved.end()));
        let mut answers = Vec::new();
        for batches in commands {
            let submitted =
                self.backup
                    .broker
                    .archive
                    .restore_batches(self.id, Offset(start), self.spec.min_term, &clock, batches);
            answers.push(within(COMMAND_TIMEOUT, &self.name, submitted).await?);
        }
        let mut end = 0;
        for answer in answers {
            end = within(COMMAND_TIMEOUT, &self.name, answer).await?.0;
        }
        Ok(end)
    }

    fn report(&self, done_bytes: u64) {
        let progress = &mut self.backup.status.lock().restore;
        let more = done_bytes.saturating_sub(self.done_bytes.fetch_max(done_bytes, Relaxed));
        if more > 0 {
            progress.done_bytes += more;
            progress.why = None;
        }
    }
}

fn into_commands(batches: Vec<StampedBatch>) -> Vec<Vec<StampedBatch>> {
    let mut commands = Vec::new();
    let mut command = Vec::new();
    let mut bytes = 0;
    for batch in batches {
        if bytes >= COMMAND_BYTES {
            commands.push(std::mem::take(&mut command));
            bytes = 0;
        }
        bytes += batch.head.len() + batch.rest.len();
        command.push(batch);
    }
    commands.push(command);
    commands
}
