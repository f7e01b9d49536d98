//! Finds the records with given offsets in a log, and the offsets that have no record any more.

use super::{AcquireLimits, FoundRecords, MAX_RECORDS, OffsetRun, QueueError, QueueResult, Records, Span};
use crate::StoredBatch;
use crate::entry_ids::{EntryId, first_from, first_from_cache, successor, with_times};
use crate::reads::queries::MAX_INLINE_BYTES;
use partition_log::{DiskAccess, Offset, PartitionLog, ReadError, ReadLimit};
use record::{BatchHeader, BatchLimits, RecordReader, split_batches};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The most reads of a selection with [`DiskAccess::Avoid`].
const MAX_INLINE_READS: usize = 4;

/// Selects records in one ascending pass over a log.
pub(super) struct Selection {
    log: Arc<PartitionLog>,
    /// With [`DiskAccess::Avoid`], the selection fails if it needs the disk, or more than a few small reads.
    disk: DiskAccess,
    reads: usize,
    /// How many more records and bytes the selection may take.
    pub limits: AcquireLimits,
    /// Whether to note the time part of each selected record's Redis id. That time can differ between batches, so the
    /// selected offsets can be stored more compactly without it.
    has_ids: bool,
    /// Batches that were read ahead from the log, and not yet searched for wanted records.
    ahead: VecDeque<(BatchHeader, StoredBatch)>,
    /// The offset after the last batch that was read.
    read_to: i64,
    /// The offsets of the current batch that still have a record. Compaction may have removed the others.
    present: Vec<Range<i64>>,
    /// The error that has ended the selection.
    error: Option<QueueError>,
    records: Records,
    runs: Vec<OffsetRun>,
}

impl Selection {
    pub fn new(log: Arc<PartitionLog>, limits: AcquireLimits, has_ids: bool, disk: DiskAccess) -> Self {
        Self {
            log,
            disk,
            reads: 0,
            limits,
            has_ids,
            ahead: VecDeque::new(),
            read_to: 0,
            present: Vec::new(),
            error: None,
            records: Records::default(),
            runs: Vec::new(),
        }
    }

    /// Adds the records at the offsets of `span` to the selection. Stops at the record or byte limit, or at the end of
    /// the log.
    pub fn take(&mut self, span: Span) {
        let end = span.end.min(self.log.log_end().0);
        let mut at = span.start;
        while at < end && self.limits.records > 0 && self.error.is_none() {
            let mut run = match self.run_at(at..end) {
                Ok(Some(run)) => run,
                Ok(None) => return,
                Err(error) => {
                    self.error = Some(error);
                    return;
                }
            };
            run.end = run.end.min(end);
            if !run.is_gone {
                let most = if self.limits.completes_batch {
                    MAX_RECORDS as i64
                } else {
                    self.limits.records
                };
                run.end = run.end.min(at + most);
                if self.has_ids {
                    run.id_ms = self.records.batches.last().and_then(|batch| batch.id_ms).unwrap_or(0);
                }
                self.limits.records -= run.end - at;
                self.records.spans.push(Span {
                    start: at,
                    end: run.end,
                    ..span
                });
            }
            match self.runs.last_mut() {
                Some(last) if last.end == at && (last.is_gone, last.id_ms) == (run.is_gone, run.id_ms) => {
                    last.end = run.end
                }
                _ => self.runs.push(run),
            }
            at = run.end;
        }
    }

    /// Selects the records from offset `start` on whose Redis id is greater than `id`.
    pub fn take_after(&mut self, start: i64, id: EntryId) {
        // Read the log end before searching for `id`, and select only up to that end. Records appended after the search
        // may also have ids below `id`, and must not be selected.
        let log_end = self.log.log_end().0;
        let first = match self.disk {
            DiskAccess::Avoid => first_from_cache(&self.log, successor(id)),
            _ => first_from(&self.log, successor(id)).ok(),
        };
        let Some(Offset(end)) = first else {
            self.error = Some(QueueError::Unreadable);
            return;
        };
        if end > start {
            self.runs.push(OffsetRun {
                start,
                end,
                is_gone: true,
                id_ms: 0,
            });
        }
        self.take(Span::new(start.max(end)..log_end));
    }

    /// Returns the selected records. A selection that may use the disk fails only if it has selected nothing.
    pub fn finish(self) -> QueueResult<FoundRecords> {
        match self.error {
            Some(error) if self.runs.is_empty() || self.disk == DiskAccess::Avoid => Err(error),
            _ => Ok(FoundRecords {
                records: self.records,
                runs: self.runs,
            }),
        }
    }

    /// Returns a span of offsets that begins at `wanted.start`. Either every offset in the span has a record, or none
    /// has. `None` if reading another batch would exceed the byte limit.
    fn run_at(&mut self, wanted: Range<i64>) -> Result<Option<OffsetRun>, QueueError> {
        let start = wanted.start;
        let run = |end, is_gone| {
            Ok(Some(OffsetRun {
                start,
                end,
                is_gone,
                id_ms: 0,
            }))
        };
        loop {
            match self
                .present
                .get(self.present.partition_point(|present| present.end <= start))
            {
                Some(present) if present.start <= start => return run(present.end, false),
                Some(present) => return run(present.start, true),
                None if self.limits.bytes <= 0 && !self.records.is_empty() => return Ok(None),
                None => {}
            }
            if let Some((next, _)) = self.ahead.front().filter(|(next, _)| next.base_offset.0 > start) {
                return run(next.base_offset.0, true);
            }
            match self.ahead.pop_front() {
                Some((header, batch)) if header.base_offset.0 + header.offset_count() > start => {
                    self.take_batch(&header, batch)?
                }
                Some(_) => {}
                None if self.read_to > start => return run(self.read_to, true),
                None => {
                    self.reads += 1;
                    (self.ahead, self.read_to) = self.log.between_rewrites(|| self.read(wanted.clone()))?;
                }
            }
        }
    }

    /// Reads about as many bytes as the wanted records take, judging by the log's average record size. Returns the
    /// batches, and the offset after the last batch.
    fn read(&self, wanted: Range<i64>) -> Result<(VecDeque<(BatchHeader, StoredBatch)>, i64), QueueError> {
        let (log_start, log_end) = self.log.bounds();
        let record_bytes = self.log.size() as i64 / (log_end - log_start).max(1) + 1;
        let bytes = record_bytes * self.limits.records.min(wanted.end - wanted.start);
        let bytes = bytes.min(self.limits.bytes).max(1) as usize;
        let is_short = bytes <= MAX_INLINE_BYTES && self.reads <= MAX_INLINE_READS;
        if self.disk == DiskAccess::Avoid && !(is_short && self.log.has_cached_time(Offset(wanted.start))) {
            return Err(QueueError::Unreadable);
        }
        let limit = ReadLimit::at_least_one(bytes);
        let slice = match self.log.read_within(Offset(wanted.start), limit, self.disk) {
            Ok(Some(slice)) if slice.next.0 > wanted.start => slice,
            Err(ReadError::OutOfRange { log_start, .. }) if log_start.0 > wanted.start => {
                return Ok((VecDeque::new(), log_start.0));
            }
            // The read error need not be passed on, because the partition log itself reports any damage.
            Ok(_) | Err(_) => return Err(QueueError::Unreadable),
        };
        let mut batches = VecDeque::new();
        for batch in split_batches(slice.load().map_err(|_| QueueError::Unreadable)?) {
            let (header, bytes) = batch.map_err(|_| QueueError::Unreadable)?;
            if header.record_count > 0 {
                let batch = with_times(&self.log, &header, bytes).map_err(|_| QueueError::Unreadable)?;
                batches.extend(batch.map(|batch| (header, batch)));
            }
        }
        Ok((batches, slice.next.0))
    }

    fn take_batch(&mut self, header: &BatchHeader, batch: StoredBatch) -> Result<(), QueueError> {
        self.present.clear();
        if i64::from(header.record_count) == header.offset_count() {
            self.present
                .push(header.base_offset.0..header.base_offset.0 + header.offset_count());
        } else if self.disk == DiskAccess::Avoid {
            // Finding the gaps may take a long decompression.
            return Err(QueueError::Unreadable);
        } else {
            let mut records = RecordReader::new(&batch.bytes, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES)?;
            while let Some(Offset(offset)) = records.next_head()?.map(|record| record.offset) {
                match self.present.last_mut() {
                    Some(last) if last.end == offset => last.end += 1,
                    _ => self.present.push(offset..offset + 1),
                }
            }
        }
        // Batches that have yielded no wanted record must not use up the byte limit, or no request would ever get past
        // them. So while no record is selected, discard the earlier batches and refund their bytes.
        if self.records.is_empty() {
            self.limits.bytes += self.records.bytes() as i64;
            self.records.batches.clear();
        }
        self.limits.bytes -= batch.bytes.len() as i64;
        self.records.batches.push(batch);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::store::{Store, partitions, to};
    use record::{BatchBuilder, NewRecord};
    use std::path::Path;
    use storage::ids::PartitionId;

    #[tokio::test]
    async fn a_selection_that_avoids_the_disk_reads_no_cold_index() {
        let store = Store::new().await;
        let topic = store.topic("t", partitions(1)).await;
        let mut builder = BatchBuilder::new();
        builder.push(NewRecord::default()).unwrap();
        let batch = builder.build().unwrap();
        for _ in 0..3 {
            let results = store.broker.appender.append(vec![to(&topic, 0, batch.clone())]);
            assert!(results.await.await[0].is_ok());
        }
        let id = PartitionId::new(topic.id.0, 0);
        store.logs.sync_job(vec![id])().unwrap();
        let log = store.logs.get(id).unwrap();
        let select = |disk| {
            let has_ids = true;
            let mut selection = Selection::new(log.clone(), AcquireLimits::new(1, 1 << 20), has_ids, disk);
            selection.take(Span::new(0..3));
            selection.finish().map(|found| found.runs)
        };
        store.files.forget_pages(Path::new("/data/partitions"));
        // This loads the segment, but not its index.
        log.read(Offset(0), 1 << 20).unwrap();
        let waits = store.files.waited().len();
        assert_eq!(select(DiskAccess::Avoid), Err(QueueError::Unreadable));
        assert_eq!(store.files.waited().len(), waits);
        let runs = select(DiskAccess::Wait).unwrap();
        assert_eq!(select(DiskAccess::Avoid), Ok(runs));
    }
}
