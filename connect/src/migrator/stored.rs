//! Reads the store's copies of many partitions at once, so that the round trips don't grow with the partitions.

use super::compare::{Fingerprint, fingerprints, undecodable};
use super::reader::{Span, SpanEvent, SpanReader};
use super::store::StoreClient;
use super::survey::SurveyedTopic;
use super::{Migrator, StepError};
use bytes::Bytes;
use migration_api::{Bounds, MigrationRequest, ReadPart, ReadPosition};
use record::{BatchHeader, Compression, split_batches};
use std::collections::BTreeSet;
use tokio::runtime::Handle;

/// The maximum number of partitions in one request.
const PARTS_PER_REQUEST: usize = 5000;

/// Offsets of a partition, with the store's id of its topic.
pub(super) type CopiedSpan<'a> = (u64, Span<'a>);

/// The first or the last record of a partition in the store.
pub(super) struct SingleRead {
    /// The partition's offsets.
    pub bounds: Bounds,
    pub record: Option<Fingerprint>,
    pub codec: Option<Compression>,
}

fn part((topic, span): &CopiedSpan<'_>, position: ReadPosition) -> ReadPart {
    ReadPart {
        topic: *topic,
        partition: span.partition as u32,
        position,
    }
}

impl SurveyedTopic {
    /// All offsets that Kafka has in each partition. Empty unless the store has an unfinished copy of the topic.
    pub fn copied_spans(&self) -> impl Iterator<Item = CopiedSpan<'_>> {
        self.spans().filter_map(|span| Some((self.kafka.known?, span)))
    }

    /// All offsets that Kafka has in each partition.
    pub fn spans(&self) -> impl Iterator<Item = Span<'_>> {
        self.kafka
            .partitions
            .iter()
            .enumerate()
            .map(|(partition, bounds)| Span {
                topic: &self.kafka.name,
                partition,
                from: bounds.start,
                to: bounds.end,
            })
    }
}

impl StoreClient {
    /// Reads the first or the last record of each span's partition.
    pub fn read_records(&self, spans: &[CopiedSpan<'_>], position: ReadPosition) -> Result<Vec<SingleRead>, StepError> {
        let parts: Vec<_> = spans.iter().map(|span| part(span, position)).collect();
        let mut found = Vec::new();
        self.read_parts(&parts, |_, bounds, batch| {
            let codec = BatchHeader::parse(&batch).ok().and_then(|header| header.compression());
            let record = fingerprints(batch)?.pop();
            found.push(SingleRead { bounds, record, codec });
            Ok(())
        })?;
        Ok(found)
    }

    /// Calls `visit` for each part, in order, with its index, its partition's offsets and its batches.
    fn read_parts(
        &self,
        parts: &[ReadPart],
        mut visit: impl FnMut(usize, Bounds, Bytes) -> Result<(), StepError>,
    ) -> Result<(), StepError> {
        let mut next = 0;
        while next < parts.len() {
            let requested = &parts[next..parts.len().min(next + PARTS_PER_REQUEST)];
            let request = MigrationRequest::ReadMany(requested.to_vec());
            let (results, mut batches): (Vec<(Bounds, usize)>, _) =
                Handle::current().block_on(self.send(&request, Vec::new()))?;
            let bytes = results.iter().map(|(_, bytes)| *bytes).fold(0, usize::saturating_add);
            if !(1..=requested.len()).contains(&results.len()) || bytes != batches.len() {
                return Err(undecodable("the response does not match the request"));
            }
            for (bounds, bytes) in results {
                visit(next, bounds, batches.split_to(bytes))?;
                next += 1;
            }
        }
        Ok(())
    }

    /// Calls `visit` for each batch that the store has in each span, with the span's index. A span ends early if
    /// `visit` returns `false`.
    pub fn read_spans(
        &self,
        mut spans: Vec<CopiedSpan<'_>>,
        mut visit: impl FnMut(usize, &BatchHeader, Bytes) -> Result<bool, StepError>,
    ) -> Result<(), StepError> {
        loop {
            let unread = spans.iter().enumerate().filter(|(_, (_, span))| span.from < span.to);
            let (indexes, parts): (Vec<_>, Vec<_>) = unread
                .map(|(index, copied)| (index, part(copied, ReadPosition::From(copied.1.from))))
                .unzip();
            if parts.is_empty() {
                return Ok(());
            }
            self.read_parts(&parts, |number, _, batches| {
                let (_, span) = &mut spans[indexes[number]];
                let from = std::mem::replace(&mut span.from, span.to);
                for batch in split_batches(batches) {
                    let (header, batch) = batch.map_err(undecodable)?;
                    if !visit(indexes[number], &header, batch)? {
                        span.from = span.to;
                        break;
                    }
                    span.from = (from + 1).max(header.base_offset.0 + header.offset_count());
                }
                Ok(())
            })?;
        }
    }

    /// A hash of all records that the store has in each span.
    fn digests(&self, spans: Vec<CopiedSpan<'_>>) -> Result<Vec<u64>, StepError> {
        let mut digests = vec![0; spans.len()];
        self.read_spans(spans.clone(), |index, _, batch| {
            let (_, span) = spans[index];
            let records = fingerprints(batch)?;
            let wanted = records
                .iter()
                .filter(|record| (span.from..span.to).contains(&record.offset));
            wanted.for_each(|record| record.add_to(&mut digests[index]));
            Ok(true)
        })?;
        Ok(digests)
    }
}

impl Migrator {
    /// The topics of those spans in which Kafka and the store don't have exactly the same records.
    pub(super) fn unequal_topics<'a>(
        &self,
        reader: &SpanReader,
        copied: Vec<CopiedSpan<'a>>,
    ) -> Result<BTreeSet<&'a str>, StepError> {
        let spans: Vec<_> = copied.iter().map(|(_, span)| *span).collect();
        let in_store = self.store.digests(copied)?;
        let mut in_kafka = vec![0; spans.len()];
        let mut unequal = BTreeSet::new();
        reader.read(&spans, |index, event| {
            match event {
                SpanEvent::Record(record) => Fingerprint::of(&record).add_to(&mut in_kafka[index]),
                SpanEvent::Complete if in_kafka[index] == in_store[index] => {}
                SpanEvent::Complete | SpanEvent::Gone => {
                    unequal.insert(spans[index].topic);
                }
            }
            Ok(())
        })?;
        Ok(unequal)
    }
}
