//! Reads the last N entries within a span of offsets, for XREVRANGE. The first of them is not simply N offsets before
//! the end, because in a compacted topic not every offset has an entry.

use super::call::RespCall;
use super::errors::RespError;
use super::stream::{EncodedEntries, EntryRange, SMALL_READ_BYTES, StreamPartition};
use broker::{AccessError, BatchQuery, BatchRun};
use partition_log::Offset;
use record::{BatchDecodeError, BatchLimits, RecordReader};
use std::ops::Range;

/// A lower bound on the size of an encoded entry, in bytes.
const MIN_ENTRY_BYTES: usize = 16;

impl StreamPartition {
    /// Reads the last `span.count` entries of a span, the oldest first.
    pub(crate) async fn read_last_entries(
        &self,
        call: &RespCall<'_>,
        span: EntryRange,
    ) -> Result<EncodedEntries, RespError> {
        // First assume that every offset has an entry, and start `span.count` offsets before the end. If gaps leave too
        // few entries, the loop moves the start further back.
        let mut from = span
            .from
            .max(Offset(span.to.0.saturating_sub_unsigned(span.count as u64)));
        loop {
            let taken = self.read_entries(call, EntryRange { from, ..span }, 0).await?;
            if taken.is_cut || taken.len() == span.count || from <= span.from {
                return Ok(taken);
            }
            let missing = (span.count - taken.len()).min(span.bytes / MIN_ENTRY_BYTES + 1);
            drop(taken);
            from = self.start_of_last(call, span.from..from, missing).await?;
        }
    }

    /// Returns the offset at which the last `count` entries of `range` begin, or the start of `range` if it has fewer
    /// entries.
    pub(crate) async fn start_of_last(
        &self,
        call: &RespCall<'_>,
        range: Range<Offset>,
        mut count: usize,
    ) -> Result<Offset, RespError> {
        let mut offset = range.end;
        while count > 0 && offset > range.start {
            call.peer.check_load()?;
            call.reserve(self.load_bytes(call, SMALL_READ_BYTES)).await;
            let query = BatchQuery {
                topic: self.topic.clone(),
                index: self.index,
                offset,
                max_bytes: SMALL_READ_BYTES,
                backwards: true,
            };
            let run = call.shared.broker.queries.read_batch_runs(vec![query]).await.pop();
            let run = run.unwrap_or(Err(AccessError::NotLeader))?;
            if run.batches.is_empty() {
                return Ok(range.start);
            }
            // Use a blocking thread, because batches may have to be decompressed.
            (offset, count) = tokio::task::spawn_blocking(move || step_back(&run, offset, count))
                .await
                .map_err(|_| RespError::invalid("internal error: the read failed"))?
                .map_err(|error| {
                    tracing::error!(topic = self.topic.full_name(), %error, "can't read a stored batch");
                    RespError::invalid("the stored entries cannot be read")
                })?;
        }
        Ok(offset.max(range.start))
    }
}

/// Finds the offset that lies `count` records before the offset `end`, using only the batches in `run`. Returns that
/// offset and 0. If `run` has too few records, returns the start of `run` and the number of records that are missing.
fn step_back(run: &BatchRun, end: Offset, mut count: usize) -> Result<(Offset, usize), BatchDecodeError> {
    for batch in run.batches.iter().rev() {
        let reader = || RecordReader::new(&batch.bytes, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES);
        let mut records = reader()?;
        let mut in_batch = 0;
        while records.next_head()?.is_some_and(|record| record.offset < end) {
            in_batch += 1;
        }
        if in_batch >= count {
            // The first pass only counted the records. Decode the batch again to reach the wanted one, so that the
            // offsets of all records need not be kept in memory.
            records = reader()?;
            for _ in count..in_batch {
                records.next_head()?;
            }
            return Ok((records.next_head()?.map_or(run.from, |record| record.offset), 0));
        }
        count -= in_batch;
    }
    Ok((run.from, count))
}
