//! Uploads the records of partitions that this member leads.
//!
//! Batches that compaction has changed must not follow older runs: those may have a key whose tombstone is gone by now.
//! So an upload that meets a gap begins again, and replaces the whole partition.

use crate::error::{BackupError, Result};
use crate::manifest::{BatchStamp, PartitionUpdate};
use crate::messages::{UploadRequest, UploadTask, Uploaded};
use crate::pack::{LogChunk, Packer};
use crate::{Backup, blocking};
use broker::{LedRange, encode_clock};
use futures::future::join_all;
use partition_log::{Offset, PartitionLog, UNKNOWN_TIME, decode_chunk};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::RangeId;
use tokio::time::Instant;

const CHUNK_BYTES: usize = 1 << 20;
/// After this time a round takes no more new records, so that a manifest saves its progress.
const ROUND_TIME: Duration = Duration::from_secs(10);
/// Objects that a round writes at once. Rewrites write one.
const ROUND_WRITES: usize = 3;

/// Why a task is not done.
enum TaskError {
    /// Other tasks can go on.
    Partition(String),
    /// The log does not continue its runs.
    Diverged,
    Bucket(BackupError),
}

type TaskResult<T> = std::result::Result<T, TaskError>;

pub(crate) async fn upload(backup: &Backup, request: UploadRequest) -> Result<Uploaded> {
    let member = backup.name_of(backup.broker.node());
    let bucket = backup.bucket()?;
    let ranges: BTreeSet<u32> = request.tasks.iter().map(|task| task.range).collect();
    let leads = join_all(ranges.iter().map(|range| backup.confirm_lead(RangeId(*range)))).await;
    let leads: BTreeMap<u32, Result<LedRange>> = ranges.into_iter().zip(leads).collect();
    let mut uploaded = Uploaded {
        term: leads.values().flatten().map(|lead| lead.term).max().unwrap_or(0),
        ..Uploaded::default()
    };
    let mut sources = Vec::new();
    for task in request.tasks {
        match Source::new(task, &leads[&task.range]) {
            Ok(source) if source.has_work() || request.overwrites => sources.push(source),
            Ok(_) => {}
            Err(error) => note_failure(backup, &mut uploaded, &task, error)?,
        }
    }
    if sources.is_empty() {
        return Ok(uploaded);
    }
    request.confirmed.expect_in(bucket).await.map_err(|error| match error {
        BackupError::Damaged { .. } => BackupError::Unavailable(format!("{member} may have another --bucket: {error}")),
        error => BackupError::Unavailable(format!("{member}: {error}")),
    })?;

    // A large backlog must not keep the other partitions out of the bucket.
    sources.sort_by_key(|source| source.offsets.end - source.task.end);
    let max_writes = if sources[0].task.rewrite.is_some() {
        1
    } else {
        ROUND_WRITES
    };
    let mut upload = Upload {
        packer: Packer::new(
            bucket.clone(),
            request.confirmed.number + 1,
            backup.broker.now_ms(),
            max_writes,
        ),
        deadline: Instant::now() + ROUND_TIME,
        overwrites: request.overwrites,
    };
    for source in &sources {
        match upload.run(source).await {
            Ok(mut update) => {
                if let Some(log) = &source.log {
                    update.clock = encode_clock(&log.clock());
                }
                if source.task.rewrite.is_none() && update.replaces_to < source.offsets.end {
                    uploaded.problem = Some(format!("{member} is still uploading earlier records"));
                }
                uploaded.updates.push(update);
            }
            Err(error) => note_failure(backup, &mut uploaded, &source.task, error)?,
        }
    }
    upload.packer.finish(&mut uploaded.updates).await?;
    Ok(uploaded)
}

fn note_failure(backup: &Backup, uploaded: &mut Uploaded, task: &UploadTask, error: TaskError) -> Result<()> {
    let topic = backup
        .broker
        .catalog()
        .view()
        .topic_by_id(task.partition().topic)
        .map(|topic| topic.full_name());
    let partition = format!("partition {} of {}", task.index, topic.as_deref().unwrap_or("a topic"));
    match error {
        TaskError::Partition(why) => uploaded.problem = Some(format!("{partition}: {why}")),
        TaskError::Diverged => uploaded.diverged = Some(partition),
        TaskError::Bucket(error) => return Err(error),
    }
    Ok(())
}

/// A partition as its leader has it.
struct Source<'l> {
    task: UploadTask,
    lead: &'l LedRange,
    log: Option<Arc<PartitionLog>>,
    /// Those of the log, right after the read barrier.
    offsets: Range<i64>,
}

impl<'l> Source<'l> {
    fn new(task: UploadTask, lead: &'l Result<LedRange>) -> TaskResult<Self> {
        let lead = lead.as_ref().map_err(|error| TaskError::Partition(error.to_string()))?;
        let log = lead.log(task.partition());
        let (start, end) = log.as_ref().map(|log| log.bounds()).unwrap_or_default();
        let source = Self {
            task,
            lead,
            log,
            offsets: start.0..end.0,
        };
        source.check_lead()?;
        Ok(source)
    }

    fn check_lead(&self) -> TaskResult<()> {
        if !self.lead.still_has(self.task.partition()) {
            return Err(TaskError::Partition("its leader has changed".to_owned()));
        }
        Ok(())
    }

    fn has_work(&self) -> bool {
        match self.task.rewrite {
            None => self.offsets.end != self.task.end || self.offsets.start > self.task.start,
            Some(rewrite) => rewrite
                .whole_below
                .is_none_or(|bytes| self.log.as_ref().is_some_and(|log| log.size() < bytes)),
        }
    }

    /// Whether the log has lost the last batch that was saved. Its deletion or compaction does not count.
    async fn has_diverged(&self) -> TaskResult<bool> {
        let end = self.task.end;
        if self.offsets.end < end {
            return Ok(true);
        }
        let Some((saved, log)) = self.task.last.zip(self.log.as_ref()) else {
            return Ok(false);
        };
        let chunk = read(log, end - 1..end, 1).await?;
        Ok(chunk.last.is_some_and(|found| {
            let has_other_time =
                found.append_ms != saved.append_ms && ![found.append_ms, saved.append_ms].contains(&UNKNOWN_TIME);
            chunk.offsets.end != end || found.leader_epoch != saved.leader_epoch || has_other_time
        }))
    }

    /// An update without runs, whose next one begins at `from`.
    fn update(&self, start: i64, from: i64) -> PartitionUpdate {
        PartitionUpdate {
            topic: self.task.topic,
            index: self.task.index,
            start,
            replaces_from: from,
            replaces_to: from.max(start),
            ..PartitionUpdate::default()
        }
    }
}

struct Upload {
    packer: Packer,
    deadline: Instant,
    overwrites: bool,
}

impl Upload {
    async fn run(&mut self, source: &Source<'_>) -> TaskResult<PartitionUpdate> {
        if source.has_diverged().await? {
            if !self.overwrites {
                return Err(TaskError::Diverged);
            }
            let whole = self.copy_whole(source, source.offsets.start).await?;
            return Ok(PartitionUpdate {
                replaces_to: i64::MAX,
                ..whole
            });
        }
        let start = source.offsets.start.max(source.task.start);
        let (offsets, level) = match source.task.rewrite {
            None => (source.task.end..source.offsets.end, 0),
            Some(rewrite) if rewrite.whole_below.is_some() => return self.copy_whole(source, start).await,
            Some(rewrite) => (rewrite.from..rewrite.to, rewrite.level),
        };
        let mut update = source.update(start, offsets.start);
        let Some(log) = &source.log else { return Ok(update) };
        while update.replaces_to < offsets.end && (source.task.rewrite.is_some() || Instant::now() < self.deadline) {
            let chunk = read(log, update.replaces_to..offsets.end, CHUNK_BYTES).await?;
            if chunk.has_gaps {
                return self.copy_whole(source, start).await;
            }
            self.push(source, &mut update, chunk).await?;
        }
        update.runs.iter_mut().for_each(|run| run.level = level);
        Ok(update)
    }

    async fn copy_whole(&mut self, source: &Source<'_>, start: i64) -> TaskResult<PartitionUpdate> {
        let mut update = source.update(start, i64::MIN);
        let Some(log) = &source.log else { return Ok(update) };
        let mark = log.copy_mark();
        let mut end = source.offsets.end;
        while update.replaces_to < end {
            let chunk = read(log, update.replaces_to..end, CHUNK_BYTES).await?;
            if chunk.has_gaps {
                // The records that replace the removed ones may be anywhere in the log.
                end = log.log_end().0;
            }
            self.push(source, &mut update, chunk).await?;
        }
        if log.has_overtaken(mark) {
            return Err(TaskError::Partition(
                "compaction removed tombstones during its upload".to_owned(),
            ));
        }
        Ok(update)
    }

    async fn push(&mut self, source: &Source<'_>, update: &mut PartitionUpdate, chunk: LogChunk) -> TaskResult<()> {
        if chunk.log_start > update.replaces_to {
            // Records were deleted meanwhile, unless the whole copy was.
            source.check_lead()?;
            update.start = chunk.log_start;
        } else if chunk.offsets.is_empty() {
            return Err(TaskError::Partition(format!(
                "offset {} can't be read",
                update.replaces_to
            )));
        }
        update.replaces_to = chunk.offsets.end.max(update.start);
        if !chunk.offsets.is_empty() {
            self.packer
                .push(&mut update.runs, chunk)
                .await
                .map_err(TaskError::Bucket)?;
        }
        Ok(())
    }
}

async fn read(log: &Arc<PartitionLog>, offsets: Range<i64>, max_bytes: usize) -> TaskResult<LogChunk> {
    let log = log.clone();
    let read = blocking(move || read_verified(&log, offsets, max_bytes).map_err(BackupError::unavailable));
    read.await.map_err(|error| TaskError::Partition(error.to_string()))
}

fn read_verified(log: &PartitionLog, offsets: Range<i64>, max_bytes: usize) -> io::Result<LogChunk> {
    let bytes = log.between_rewrites(|| log.read_chunk(Offset(offsets.start), Offset(offsets.end), max_bytes))?;
    let (log_start, batches) = decode_chunk(bytes.clone())?;
    let batches = batches.collect::<io::Result<Vec<_>>>()?;
    let ends = batches.first().zip(batches.last());
    Ok(LogChunk {
        bytes,
        offsets: ends.map_or(0..0, |(first, last)| first.base_offset.0..last.last_offset.0 + 1),
        log_start: log_start.0,
        has_gaps: batches.iter().any(|batch| batch.has_gaps()),
        last: batches
            .last()
            .filter(|last| !last.rest.is_empty())
            .map(|last| BatchStamp {
                leader_epoch: last.leader_epoch,
                append_ms: last.append_ms,
            }),
    })
}
