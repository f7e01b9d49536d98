//! Copies spans of partitions: collects their records into batches, and the batches into requests.

use super::progress::Progress;
use super::reader::{Span, SpanEvent, SpanReader};
use super::store::StoreClient;
use super::stored::CopiedSpan;
use super::{StepError, joined};
use bytes::Bytes;
use migration_api::{MigrationRequest, WritePart};
use record::{Compression, CopiedBatch, CopiedRecord};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// The maximum uncompressed bytes in a batch, unless the batch has only one record.
const BATCH_BYTES: usize = 128 << 10;
/// At most this many partitions have an unfinished batch. Each broker's records arrive one partition after another.
const OPEN_BATCHES: usize = 64;
/// A write request to the store is sent once it has this many uncompressed bytes.
const REQUEST_BYTES: usize = 4 << 20;
/// A write request to the store is sent once it has this many batches.
const REQUEST_BATCHES: usize = 1000;
/// A write request to the store is sent once this much time has passed since the previous one, even if it is not full.
const REQUEST_AGE: Duration = Duration::from_secs(1);
/// The number of uploaders, each of which has at most one write request to the store in flight. A partition always uses
/// the same uploader, so its batches stay in order.
const UPLOADERS: usize = 4;

/// Copies spans of offsets from Kafka into the store. `compression` replaces the codec of each record. Returns the
/// topics whose records Kafka deleted during the copy.
pub(super) fn transfer(
    reader: &SpanReader,
    store: &StoreClient,
    work: &[CopiedSpan<'_>],
    compression: Option<Compression>,
    mut progress: Progress,
) -> Result<BTreeSet<String>, StepError> {
    let spans: Vec<Span<'_>> = work.iter().map(|(_, span)| *span).collect();
    let mut batchers: Vec<Batcher> = work.iter().map(|(id, span)| Batcher::new(*id, span)).collect();
    let mut uploaders: Vec<Uploader<'_>> = (0..UPLOADERS).map(|_| Uploader::new(store)).collect();
    let mut incomplete = BTreeSet::new();
    let mut open = VecDeque::new();
    reader.read(&spans, |index, event| {
        if batchers[index].batch.is_none() {
            open.push_back(index);
        }
        if open.len() > OPEN_BATCHES
            && let Some(oldest) = open.pop_front()
        {
            batchers[oldest].flush(&mut uploaders[oldest % UPLOADERS])?;
        }
        let batcher = &mut batchers[index];
        let uploader = &mut uploaders[index % UPLOADERS];
        match event {
            SpanEvent::Record(mut record) => {
                record.compression = compression.unwrap_or(record.compression);
                progress.advance(record.offset.0 + 1 - batcher.part.to, record.size());
                batcher.push(&record, uploader)
            }
            SpanEvent::Complete => {
                progress.advance(spans[index].to - batcher.part.to, 0);
                batcher.part.to = spans[index].to;
                batcher.flush(uploader)
            }
            SpanEvent::Gone => {
                incomplete.insert(spans[index].topic.to_owned());
                batcher.flush(uploader)
            }
        }
    })?;
    uploaders.iter_mut().try_for_each(Uploader::send)?;
    uploaders.iter_mut().try_for_each(Uploader::wait)?;
    Ok(incomplete)
}

/// Collects the records of one partition into the next batch.
struct Batcher {
    /// The partition and the offsets that `batch` covers. This includes adjacent offsets that have no record to copy.
    part: WritePart,
    batch: Option<CopiedBatch>,
}

impl Batcher {
    fn new(topic: u64, span: &Span<'_>) -> Self {
        Self {
            part: WritePart {
                topic,
                partition: span.partition as u32,
                from: span.from,
                to: span.from,
                bytes: 0,
            },
            batch: None,
        }
    }

    fn push(&mut self, record: &CopiedRecord<'_>, uploader: &mut Uploader<'_>) -> Result<(), StepError> {
        let is_added = self
            .batch
            .as_mut()
            .is_some_and(|batch| batch.uncompressed_len() + record.size() <= BATCH_BYTES && batch.try_push(record));
        if !is_added {
            self.flush(uploader)?;
            self.batch = Some(CopiedBatch::new(record));
        }
        self.part.to = record.offset.0 + 1;
        if record.size() >= BATCH_BYTES {
            self.flush(uploader)?;
        }
        Ok(())
    }

    fn flush(&mut self, uploader: &mut Uploader<'_>) -> Result<(), StepError> {
        if self.part.from < self.part.to {
            uploader.add(self.part, self.batch.take())?;
            self.part.from = self.part.to;
        }
        Ok(())
    }
}

/// Fills the next write request while the previous request is in flight.
struct Uploader<'a> {
    store: &'a StoreClient,
    /// The content of the next request, by topic and partition.
    parts: BTreeMap<(u64, u32), (WritePart, Vec<CopiedBatch>)>,
    uncompressed_bytes: usize,
    batches: usize,
    last_sent: Instant,
    in_flight: Option<JoinHandle<Result<(), StepError>>>,
}

impl<'a> Uploader<'a> {
    fn new(store: &'a StoreClient) -> Self {
        Self {
            store,
            parts: BTreeMap::new(),
            uncompressed_bytes: 0,
            batches: 0,
            last_sent: Instant::now(),
            in_flight: None,
        }
    }

    fn add(&mut self, next: WritePart, batch: Option<CopiedBatch>) -> Result<(), StepError> {
        let size = batch.as_ref().map_or(0, CopiedBatch::uncompressed_len);
        // Send a large record in its own request, and wait for the response. This keeps several large records from
        // piling up in memory.
        let is_large = size > REQUEST_BYTES;
        if is_large {
            self.send()?;
        }
        let (part, batches) = self
            .parts
            .entry((next.topic, next.partition))
            .or_insert_with(|| (next, Vec::new()));
        part.to = next.to;
        batches.extend(batch);
        self.uncompressed_bytes += size;
        self.batches += 1;
        let is_full = self.uncompressed_bytes >= REQUEST_BYTES || self.batches >= REQUEST_BATCHES;
        if is_full || self.last_sent.elapsed() >= REQUEST_AGE {
            self.send()?;
        }
        if is_large {
            self.wait()?;
        }
        Ok(())
    }

    fn send(&mut self) -> Result<(), StepError> {
        if self.parts.is_empty() {
            return Ok(());
        }
        let parts = std::mem::take(&mut self.parts).into_values();
        // The batches are compressed on another thread, while the previous request is still in flight.
        let built = tokio::task::spawn_blocking(|| Ok(build(parts)));
        self.wait()?;
        self.uncompressed_bytes = 0;
        self.batches = 0;
        self.last_sent = Instant::now();
        let store = self.store.clone();
        self.in_flight = Some(tokio::spawn(async move {
            let (parts, batches) = joined(built.await)?;
            write(store, parts, batches).await
        }));
        Ok(())
    }

    fn wait(&mut self) -> Result<(), StepError> {
        match self.in_flight.take() {
            Some(request) => joined(Handle::current().block_on(request)),
            None => Ok(()),
        }
    }
}

impl Drop for Uploader<'_> {
    fn drop(&mut self) {
        if let Some(request) = &self.in_flight {
            request.abort();
        }
    }
}

/// Builds the batches of a request, and sets the size of each part.
fn build(pending: impl Iterator<Item = (WritePart, Vec<CopiedBatch>)>) -> (Vec<WritePart>, Vec<Bytes>) {
    let mut parts = Vec::new();
    let mut built = Vec::new();
    for (mut part, batches) in pending {
        for batch in batches.into_iter().map(CopiedBatch::build) {
            part.bytes += batch.len();
            built.push(batch);
        }
        parts.push(part);
    }
    (parts, built)
}

async fn write(store: StoreClient, parts: Vec<WritePart>, batches: Vec<Bytes>) -> Result<(), StepError> {
    let (ends, _): (Vec<i64>, _) = store.send(&MigrationRequest::Write(parts.clone()), batches).await?;
    if ends.len() != parts.len() || parts.iter().zip(ends).any(|(part, end)| end < part.to) {
        return Err(StepError::Changed(
            "the store has skipped batches, as it does if two migrators run".into(),
        ));
    }
    Ok(())
}
