//! Uploads the new records of the partitions that this member leads. If a partition's upload fails midway, the records
//! uploaded so far still count as saved.

mod holds;
mod rewrite;
mod source;

pub(crate) use holds::{Holds, read_starts};
pub(crate) use rewrite::{read_run, rewrite};

use crate::Backup;
use crate::error::{BackupError, Result};
use crate::generated::{
    PartitionAddress, PartitionLag, PartitionUpdate, UploadContext, UploadMode, UploadRequest, Uploaded,
};
use crate::pack::{Packer, WriteLimits};
use broker::encode_clock;
use source::{Source, confirm_leaderships};
use std::time::Duration;
use storage::planted::{self, Bug};
use tokio::time::Instant;

/// After this time a backup round stops reading new records, so that it can write a manifest for what it has uploaded.
const ROUND_TIME: Duration = Duration::from_secs(10);
const ROUND_WRITES: WriteLimits = WriteLimits {
    parallel: 3,
    attempts: 1,
};

/// Why an upload task did not finish.
enum TaskError {
    /// The log can't be read.
    Log(BackupError),
    /// The bucket can't be read or written.
    Bucket(BackupError),
    /// The log has lost records that the backup has already saved, so new records can't be added after them.
    Diverged,
    /// Compaction may have removed a tombstone before the backup saved it, so the backup may still have the deleted
    /// key. Or it has removed the batch by which the log is compared with the backup. In both cases, the whole
    /// partition must be uploaded again.
    Overtaken,
    /// Records were deleted before the upload, and no hold kept them readable.
    Deleted,
    OutOfTime,
}

type TaskResult<T> = std::result::Result<T, TaskError>;

impl Uploaded {
    /// Records that this round could not back up the partition completely. `end` is the end of the partition's log, if
    /// it is known.
    pub fn note_lag(&mut self, partition: PartitionAddress, end: Option<i64>) {
        self.lags.push(PartitionLag {
            topic: partition.topic,
            index: partition.index,
            complete_ms: None,
            end,
        });
    }

    fn note_failure(
        &mut self,
        context: &UploadContext,
        partition: PartitionAddress,
        end: Option<i64>,
        error: TaskError,
    ) {
        let topic = context.names.get(&partition.topic).map_or("a topic", String::as_str);
        let name = format!("partition {} of {topic}", partition.index);
        self.note_lag(partition, end);
        match error {
            TaskError::Log(error) => self.problem = Some(format!("{name}: {error}")),
            TaskError::Bucket(error) => {
                self.problem = Some(error.to_string());
            }
            TaskError::Diverged => self.diverged = Some(name),
            TaskError::Overtaken => {
                self.overtaken.push(partition);
                self.problem = Some(format!(
                    "{name} is uploaded again, because compaction may have removed tombstones"
                ));
            }
            TaskError::Deleted => self.problem = Some(format!("{name}: records were deleted during the round")),
            TaskError::OutOfTime => {
                self.problem
                    .get_or_insert_with(|| format!("{name}: its leader is still uploading earlier records"));
            }
        }
    }
}

pub(crate) async fn upload(backup: &Backup, request: UploadRequest) -> Result<Uploaded> {
    let mode = UploadMode::try_from(request.mode).map_err(BackupError::unavailable)?;
    let context = &request.context;
    let mut holds = backup.holds.take();
    backup.bucket()?;
    let led_ranges = confirm_leaderships(backup, request.tasks.iter().map(|task| task.partition.range).collect()).await;
    let mut uploaded = Uploaded {
        term: led_ranges
            .values()
            .flatten()
            .map(|led_range| led_range.term)
            .max()
            .unwrap_or(0),
        ..Uploaded::default()
    };
    let catalog = backup.broker.catalog().view();
    let mut sources = Vec::new();
    for task in request.tasks {
        let topic = catalog.stored_topic(task.partition.id().topic);
        let first_offset = topic.map_or(0, |topic| topic.gaps.first_offset(task.partition.index));
        let is_due = task.start > task.saved_start || mode == UploadMode::Overwrite;
        match Source::new(
            task,
            &led_ranges[&task.partition.range],
            holds.remove(&task.partition.id()),
        ) {
            // The log of a partition that was given up moves behind its gap only with its first record.
            Ok(source) if source.offsets.end == 0 && task.saved_end == first_offset => {}
            Ok(source) if is_due || source.offsets.end != task.saved_end => sources.push(source),
            Ok(source) => {
                if task.needs_comparison() && source.check_continues().await.is_err() {
                    sources.push(source);
                }
            }
            Err(error) => uploaded.note_failure(context, task.partition, None, TaskError::Log(error)),
        }
    }
    drop(holds);
    if sources.is_empty() {
        return Ok(uploaded);
    }
    let packer = match Packer::open(backup, context, ROUND_WRITES).await {
        Ok(packer) => packer,
        Err(error) => {
            for source in sources {
                uploaded.note_lag(source.task.partition, Some(source.offsets.end));
            }
            uploaded.problem = Some(error.to_string());
            return Ok(uploaded);
        }
    };
    let upload = Upload {
        packer,
        deadline: Instant::now() + ROUND_TIME,
        mode,
    };
    upload.run(context, sources, &mut uploaded).await;
    Ok(uploaded)
}

struct Upload<'c> {
    packer: Packer<'c>,
    deadline: Instant,
    mode: UploadMode,
}

impl Upload<'_> {
    async fn run(mut self, context: &UploadContext, mut sources: Vec<Source>, uploaded: &mut Uploaded) {
        // Upload the partitions with the least new data first, so that one large backlog can't use up the round's time.
        sources.sort_by_cached_key(backlog_bytes);
        let mut copies = Vec::new();
        for mut source in sources {
            let mut update = source.update(source.task.saved_end..source.task.saved_end);
            let result = self.copy(&mut source, &mut update).await;
            copies.push((source.task.partition, source.offsets.end, update, result));
        }
        self.packer.flush().await;
        for (partition, end, mut update, result) in copies {
            let written = self.packer.confirm(&mut update.runs).map_err(TaskError::Bucket);
            let is_usable = match written.and(result) {
                Ok(()) => true,
                Err(error) => {
                    let has_diverged = matches!(error, TaskError::Diverged);
                    uploaded.note_failure(context, partition, Some(end), error);
                    let must_be_complete = update.is_whole() && !update.is_forced();
                    !has_diverged && !must_be_complete && !planted::has(Bug::DiscardsProgress)
                }
            };
            if is_usable {
                uploaded.updates.push(update);
            }
        }
        if !planted::has(Bug::DiscardsProgress) {
            self.packer.delete_unused(&uploaded.updates).await;
        }
    }

    async fn copy(&mut self, source: &mut Source, update: &mut PartitionUpdate) -> TaskResult<()> {
        let mut result = source.check_continues().await;
        if self.mode == UploadMode::Compare && matches!(result, Err(TaskError::Overtaken)) {
            return result;
        }
        if self.mode == UploadMode::Overwrite && matches!(result, Err(TaskError::Diverged)) {
            result = Ok(());
            source.task.start = source.offsets.start;
            source.task.saved_start = source.offsets.start;
            source.task.saved_end = source.offsets.start;
            *update = source.update(i64::MIN..i64::MAX);
        }
        if planted::has(Bug::ReadsStartsLast) {
            update.start = source
                .log()
                .map_or(0, |log| log.log_start().0)
                .clamp(0, source.offsets.end);
        }
        if result.is_ok() {
            result = self.append(source, update).await;
        }
        match result {
            Err(TaskError::Overtaken) if rewrite::is_small(source) && !update.is_forced() => {
                *update = rewrite::copy_whole(&mut self.packer, source, update.start).await?;
                Ok(())
            }
            result => result,
        }
    }

    /// Uploads the partition's new records, and adds their backup runs to `update`. After an error, the backup runs
    /// that were already added stay valid.
    async fn append(&mut self, source: &mut Source, update: &mut PartitionUpdate) -> TaskResult<()> {
        let Some(log) = source.log().cloned() else {
            return Ok(());
        };
        let task = source.task;
        let compacted_end = log.compacted_end().0;
        update.compacted_end = match task.compacted_end {
            None if compacted_end == 0 => None,
            _ if task.saved_end == task.saved_start => Some(compacted_end),
            saved => Some(compacted_end.min(saved.unwrap_or(0))),
        };
        let mut next = task.saved_end.max(update.start);
        let mut result = Ok(());
        while next < source.offsets.end {
            self.packer.check().map_err(TaskError::Bucket)?;
            if self.mode == UploadMode::Compare || Instant::now() >= self.deadline {
                return Err(TaskError::OutOfTime);
            }
            let read = source.read(next..source.offsets.end, self.packer.chunk_bytes()).await;
            let chunk = read.map_err(TaskError::Log)?.ok_or(TaskError::Deleted)?;
            if chunk.offsets.start > next {
                result = Err(TaskError::Deleted);
            }
            if let Some(gaps) = &chunk.gaps
                && (update.compacted_end.is_some() || log.compacted_end().0 > 0)
            {
                // A gap in the offsets may mean that compaction removed a tombstone before the backup saved it. The
                // backup may then still have the deleted key, so fail.
                //
                // Gaps below `update.compacted_end` are safe. The log was already compacted up to that offset when the
                // earlier backup runs were read. Those runs therefore contain no record that a tombstone in such a gap
                // deleted.
                if gaps.start.max(update.compacted_end.unwrap_or(0)) < gaps.end.min(log.purged_end().0) {
                    return Err(TaskError::Overtaken);
                }
                // Compaction has removed some records from the batches just read, because newer records have the same
                // keys. The restore point must include those newer records, or the keys would be missing. They may be
                // anywhere in the log, so upload up to the log's current end.
                source.offsets.end = source.offsets.end.max(log.log_end().0);
                update.clock = encode_clock(&log.clock());
            }
            next = chunk.offsets.end;
            self.packer.push(update, chunk).await.map_err(TaskError::Bucket)?;
        }
        result
    }
}

/// An estimate of the size of the partition's records that the backup has not saved yet.
fn backlog_bytes(source: &Source) -> u64 {
    let offsets = &source.offsets;
    let record_bytes = source.log().map_or(0, |log| log.size()) / offsets.end.abs_diff(offsets.start).max(1);
    record_bytes
        .max(1)
        .saturating_mul(offsets.end.abs_diff(source.task.saved_end.max(offsets.start)))
}
