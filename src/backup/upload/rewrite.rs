//! Rewrites: uploads of offsets that are already saved, to replace their old backup runs. A rewrite takes effect only
//! if it is complete, and never changes the partition's saved log start.

use super::source::{Source, confirm_leaderships};
use super::{TaskError, TaskResult};
use crate::bucket::Bucket;
use crate::error::{BackupError, Result, separate_damage};
use crate::generated::{ObjectId, PartitionUpdate, Rewrite, RewriteRequest, RunQuery, UploadTask, Uploaded};
use crate::object::Chunk;
use crate::pack::{Packer, WriteLimits};
use crate::{Backup, blocking};
use broker::encode_clock;
use bytes::Bytes;
use futures::{StreamExt, stream};
use std::time::Duration;
use storage::ids::RangeId;
use tokio::time::Instant;

const WRITES: WriteLimits = WriteLimits {
    parallel: 1,
    attempts: 3,
};
/// How long a member works on one request to upload backup runs again. After this time it starts no further upload and
/// responds, so that the finished uploads get into a manifest.
const REQUEST_TIME: Duration = Duration::from_secs(60);
/// When a compacted log must be uploaded again in full, a log up to this size is uploaded within the backup round. A
/// larger log is uploaded in the background.
const SMALL_LOG_BYTES: u64 = 1 << 20;
const PARALLEL_READS: usize = 8;

pub(crate) async fn rewrite(backup: &Backup, request: RewriteRequest) -> Result<Uploaded> {
    let RewriteRequest { context, mut rewrites } = request;
    let led_ranges = confirm_leaderships(
        backup,
        rewrites.iter().map(|rewrite| rewrite.task.partition.range).collect(),
    )
    .await;
    rewrites.retain(|rewrite| {
        let partition = rewrite.task.partition;
        let log = led_ranges[&partition.range]
            .as_ref()
            .ok()
            .and_then(|led_range| led_range.log(partition.id()));
        log.is_some_and(|log| rewrite.whole_below.is_none_or(|bytes| log.size() < bytes))
    });
    let mut uploaded = Uploaded::default();
    if rewrites.is_empty() {
        return Ok(uploaded);
    }
    let bucket = backup.bucket()?;
    let mut packer = Packer::open(backup, &context, WRITES).await?;
    let deadline = Instant::now() + REQUEST_TIME;
    for rewrite in rewrites {
        if Instant::now() >= deadline || packer.check().is_err() {
            break;
        }
        let partition = rewrite.task.partition;
        let attempt = async {
            let source = Source::new(rewrite.task, &led_ranges[&partition.range], None).map_err(TaskError::Log)?;
            source.check_continues().await?;
            if rewrite.whole_below.is_some() {
                return copy_whole(&mut packer, &source, source.offsets.start).await;
            }
            let chunk = read_runs(bucket, &source, &rewrite, &mut uploaded.damaged).await?;
            replace_runs(&mut packer, &source, &rewrite, chunk).await
        };
        match attempt.await {
            Ok(update) => uploaded.updates.push(update),
            Err(error) => uploaded.note_failure(&context, partition, None, error),
        }
    }
    packer.flush().await;
    uploaded
        .updates
        .retain_mut(|update| packer.confirm(&mut update.runs).is_ok());
    if let Err(error) = packer.check() {
        uploaded.problem = Some(error.to_string());
    }
    packer.delete_unused(&uploaded.updates).await;
    Ok(uploaded)
}

/// Reads the records of backup runs that are to be uploaded again. Uses the local log if it has all of them, and
/// otherwise the runs' existing objects in the bucket. The fallback keeps records in the backup that the log no longer
/// has.
async fn read_runs(
    bucket: &Bucket,
    source: &Source,
    rewrite: &Rewrite,
    damaged: &mut Vec<ObjectId>,
) -> TaskResult<Chunk> {
    let runs = &rewrite.runs;
    let (first, last) = runs.first().zip(runs.last()).ok_or(TaskError::Deleted)?;
    let from = first.from.max(source.task.saved_start);
    let has_gaps = runs.iter().any(|run| run.has_gaps);
    let local = match source
        .read_all(from..last.to, runs.iter().map(|run| run.bytes).sum())
        .await
    {
        Ok(Some(chunk)) if chunk.offsets.start <= from && chunk.gaps.is_none() && !has_gaps => return Ok(chunk),
        local => local,
    };
    let reads = stream::iter(runs.clone()).map(|run| async move { (run.object, run.read(bucket).await) });
    let mut reads = reads.buffered(PARALLEL_READS);
    let mut batches = Vec::new();
    while let Some((object, read)) = reads.next().await {
        match separate_damage(read).map_err(TaskError::Bucket)? {
            Ok(read) => batches.extend(read),
            Err(_) if source.task.compacted_end.is_some() => return Err(TaskError::Overtaken),
            Err(_) if runs.len() == 1 => return local.map_err(TaskError::Log)?.ok_or(TaskError::Deleted),
            Err(damage) => {
                damaged.push(object);
                return Err(TaskError::Bucket(damage));
            }
        }
    }
    batches.retain(|batch| batch.last_offset.0 >= from);
    let chunk = blocking(move || Ok(Chunk::of(&batches))).await;
    chunk.map_err(TaskError::Log)?.ok_or(TaskError::Deleted)
}

async fn replace_runs(
    packer: &mut Packer<'_>,
    source: &Source,
    rewrite: &Rewrite,
    chunk: Chunk,
) -> TaskResult<PartitionUpdate> {
    let first = rewrite.runs[0];
    let mut update = source.update(first.from..chunk.offsets.end);
    packer.push(&mut update, chunk).await.map_err(TaskError::Bucket)?;
    for run in &mut update.runs {
        run.level = rewrite.level;
        if rewrite.keeps_age {
            run.uploaded_ms = first.uploaded_ms;
        }
    }
    Ok(update)
}

pub(super) fn is_small(source: &Source) -> bool {
    source.log().is_none_or(|log| log.size() <= SMALL_LOG_BYTES)
}

/// Uploads a compacted log from offset `start` on. The result replaces all backup runs that were saved for the
/// partition.
pub(super) async fn copy_whole(packer: &mut Packer<'_>, source: &Source, start: i64) -> TaskResult<PartitionUpdate> {
    let mut update = source.update(i64::MIN..start);
    update.compacted_end = Some(0);
    let Some(log) = source.log() else { return Ok(update) };
    // Read a small log completely before adding it to a bucket object. Partitions share objects, so a read that fails
    // midway would leave useless data in an object that must be kept.
    let is_small = is_small(source);
    let mut unpacked = Vec::new();
    let mark = log.transfer_mark();
    let mut end = source.offsets.end;
    while update.replaces_to < end {
        let read = source.read(update.replaces_to..end, packer.chunk_bytes()).await;
        let chunk = read
            .map_err(TaskError::Log)?
            .filter(|chunk| chunk.offsets.start <= update.replaces_to);
        let chunk = chunk.ok_or(TaskError::Deleted)?;
        if chunk.gaps.is_some() {
            // Compaction has removed records from the part of the log just read, because newer records have the same
            // keys. The restore point must include those newer records, or the keys would be missing. They may be
            // anywhere in the log, so upload up to the log's current end.
            end = end.max(log.log_end().0);
        }
        update.replaces_to = chunk.offsets.end;
        if is_small {
            unpacked.push(chunk);
        } else {
            packer.push(&mut update, chunk).await.map_err(TaskError::Bucket)?;
        }
    }
    if log.has_overtaken(mark) {
        return Err(TaskError::Log(BackupError::unavailable(
            "compaction removed tombstones during its upload",
        )));
    }
    update.clock = encode_clock(&log.clock());
    for chunk in unpacked {
        packer.push(&mut update, chunk).await.map_err(TaskError::Bucket)?;
    }
    Ok(update)
}

/// Rebuilds the bytes of a backup run from the local log. The caller must compare them with the run's checksum.
pub(crate) async fn read_run(backup: &Backup, RunQuery { partition, run }: RunQuery) -> Result<Bytes> {
    let task = UploadTask {
        partition,
        ..UploadTask::default()
    };
    let source = Source::new(task, &backup.confirm_leadership(RangeId(partition.range)).await, None)?;
    let chunk = source.read_all(run.from..run.to, run.bytes).await?;
    Ok(chunk.map(|chunk| chunk.bytes).unwrap_or_default())
}
