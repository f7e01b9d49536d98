//! Writes migrated Kafka records to the store's topics, and raises the log starts of their partitions. Clients can't
//! see these topics yet. The migrator first declares a start and an end offset for each partition. The log start is
//! never raised beyond that start, and no record is written beyond that end.

use crate::declare::declared_offsets;
use crate::{MigrationService, PARALLEL_STEPS, Result, blocking, ended, not_stored, unavailable};
use backup::BackupError;
use bytes::Bytes;
use cluster::catalog::{CatalogState, Topic};
use futures::FutureExt;
use futures::future::try_join_all;
use migration_api::{MigrationError, WritePart};
use partition_log::StampedBatch;
use record::{Offset, split_batches, validate_migrated};
use std::ops::Range;
use std::sync::Arc;
use storage::ids::{PartitionId, TopicId};

/// Maximum number of parts in one `Write` request. A part holds consecutive offsets of one partition.
const MAX_PARTS: usize = 10_000;
/// The lowest append time that a migrated batch can get. Append times never decrease within a partition, so a batch
/// with this value is stored with the append time of the preceding batch.
const EARLIEST_MS: i64 = 1;

/// One part of a `Write` request (a [`WritePart`]) that has passed validation.
struct ValidPart {
    topic: Arc<Topic>,
    index: u32,
    batches: Vec<StampedBatch>,
}

impl MigrationService {
    pub(crate) async fn write(
        &self,
        state: Arc<CatalogState>,
        parts: Vec<WritePart>,
        batches: Bytes,
    ) -> Result<Vec<i64>> {
        let size = |part: &WritePart| (PartitionId::new(part.topic, part.partition), part.bytes as u64);
        let sizes: Vec<_> = parts.iter().map(size).collect();
        let now_ms = self.broker.confirmed_now_ms().await;
        let parts = blocking(move || validate(&state, &parts, batches, now_ms)).await?;
        self.backup
            .check_capacity(sizes)
            .boxed()
            .await
            .map_err(|error| match error {
                BackupError::Invalid(why) => MigrationError::Invalid(why),
                error => unavailable(error),
            })?;
        let mut pending = Vec::new();
        for part in parts {
            let submitted = self
                .broker
                .backup
                .migrate_batches(&part.topic, part.index, part.batches);
            pending.push(submitted.await.map_err(not_stored)?);
        }
        let ends = try_join_all(pending).await.map_err(not_stored)?;
        Ok(ends.into_iter().map(|end| end.0).collect())
    }

    /// Raises the log start of each partition to the start offset that the migrator has declared for it.
    pub(crate) async fn raise_starts(&self, topics: &[Arc<Topic>]) -> Result<()> {
        let stored = self.stored_offsets(topics).await?;
        let mut steps = Vec::new();
        for (topic, stored) in topics.iter().zip(stored) {
            for ((declared, stored), index) in declared_offsets(topic).iter().zip(stored).zip(0..) {
                if stored.start < declared.start {
                    steps.push(
                        self.raise_start(topic, index, Offset(stored.end), Offset(declared.start))
                            .boxed(),
                    );
                }
                if steps.len() == PARALLEL_STEPS {
                    try_join_all(std::mem::take(&mut steps)).await?;
                }
            }
        }
        try_join_all(steps).await.map(drop)
    }

    /// Raises a partition's log start to `start`. `end` is the current log end. If it is below `start`, the log is
    /// first extended to `start` with fillers.
    ///
    /// The log start is raised with the ordinary command that deletes records (a trim), because crash recovery
    /// recognises deletions only by that command.
    async fn raise_start(&self, topic: &Arc<Topic>, index: u32, mut end: Offset, start: Offset) -> Result<()> {
        // Append fillers until the log reaches `start`. This may take several attempts: if another migrator has moved
        // the log end meanwhile, the range skips these fillers and returns the new end.
        while end < start {
            let fillers = StampedBatch::fillers(end..start, EARLIEST_MS).collect();
            let submitted = self.broker.backup.migrate_batches(topic, index, fillers).await;
            end = submitted.map_err(not_stored)?.await.map_err(not_stored)?;
        }
        let trimmed = self.broker.deleter.delete_records(topic, index, Some(start)).await;
        trimmed.map(drop).map_err(unavailable)
    }
}

fn validate(state: &CatalogState, parts: &[WritePart], mut batches: Bytes, now_ms: i64) -> Result<Vec<ValidPart>> {
    let bytes = parts.iter().map(|part| part.bytes).fold(0, usize::saturating_add);
    if parts.len() > MAX_PARTS || bytes != batches.len() {
        return Err(MigrationError::Invalid(format!(
            "a request needs at most {MAX_PARTS} parts, whose sizes add up to its {} bytes of batches",
            batches.len()
        )));
    }
    let validate_part = |part: &WritePart| {
        let (topic, source) = state.migrating_topic(TopicId(part.topic)).ok_or_else(ended)?;
        let index = part.partition;
        let stamped = match source.offsets.get(index as usize) {
            Some(declared) => stamp(part, declared, batches.split_to(part.bytes), now_ms),
            None => Err("it is not declared".to_owned()),
        };
        Ok(ValidPart {
            topic: topic.clone(),
            index,
            batches: stamped
                .map_err(|why| MigrationError::Invalid(format!("topic {}, partition {index}: {why}", topic.name)))?,
        })
    };
    parts.iter().map(validate_part).collect()
}

/// Validates the batches of one part of a `Write` request, and gives them append times. Adds fillers for the offsets of
/// `part` that no batch covers.
fn stamp(
    part: &WritePart,
    declared: &Range<i64>,
    bytes: Bytes,
    now_ms: i64,
) -> std::result::Result<Vec<StampedBatch>, String> {
    let WritePart { from, to, .. } = *part;
    if !(0..=to).contains(&from) || to > declared.end {
        return Err(format!(
            "the offsets {from} to {to} are not within the declared end, {}",
            declared.end
        ));
    }
    let mut stamped = Vec::new();
    let mut next = Offset(from);
    for batch in split_batches(bytes) {
        let (header, batch) = batch.map_err(|error| error.to_string())?;
        let base = header.base_offset;
        let end = base.saturating_add(header.offset_count());
        if base < next || end > Offset(to) {
            return Err(format!("the batch at offset {base} is not within {next} to {to}"));
        }
        validate_migrated(&batch).map_err(|error| format!("the batch at offset {base} is invalid: {error}"))?;
        // Use the batch's newest timestamp as its append time, so that the migration does not restart the retention
        // period. A batch without timestamps has -1, and gets the current time.
        let append_ms = match header.max_timestamp {
            ..0 => now_ms,
            newest_ms => newest_ms.max(EARLIEST_MS).min(now_ms),
        };
        stamped.extend(StampedBatch::fillers(next..base, append_ms));
        stamped.push(StampedBatch::stored(&header, &batch, append_ms));
        next = end;
    }
    // Choose the append time of the fillers after the last batch. Normally pass the lowest time, `EARLIEST_MS`: the
    // partition raises it to the time of the preceding batch. If the partition has no batch yet, pass the current time.
    // Otherwise retention would delete the fillers at once, and so raise the log start.
    let append_ms = if next.0 <= declared.start { now_ms } else { EARLIEST_MS };
    stamped.extend(StampedBatch::fillers(next..Offset(to), append_ms));
    Ok(stamped)
}
