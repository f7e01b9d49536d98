//! Compares a topic in Kafka with its copy in the store, record by record.

use super::keys::{KeyTable, Side};
use super::progress::Progress;
use super::reader::{Span, SpanEvent, SpanReader};
use super::store::StoreClient;
use super::survey::SurveyedTopic;
use super::{Migrator, StepError, repeat};
use crate::inspector::OffsetKind;
use bytes::Bytes;
use migration_api::{Bounds, MigrationRequest};
use record::{BatchLimits, CopiedRecord, RecordReader, TimestampType, split_batches};
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use tokio::runtime::Handle;

/// A compacted partition is compared in passes, each of which tracks at most this many keys. That many keys take about
/// 60 MB.
const MAX_KEYS: usize = 1_500_000;

/// The hasher for fingerprints. It is seeded randomly, so no producer can craft records with colliding hashes.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A record in which hashes replace the key, the value and the headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint {
    pub offset: i64,
    pub key: Option<u64>,
    pub value: Option<u64>,
    pub headers: u64,
    pub timestamp: i64,
    pub is_append_time: bool,
}

impl Fingerprint {
    pub fn of(record: &CopiedRecord<'_>) -> Self {
        Self {
            offset: record.offset.0,
            key: record.key.map(|key| HASHER.hash_one(key)),
            value: record.value.map(|value| HASHER.hash_one(value)),
            headers: record
                .headers
                .iter()
                .fold(0, |before, header| HASHER.hash_one((before, header.key, header.value))),
            timestamp: record.timestamp,
            is_append_time: record.timestamp_type == TimestampType::LogAppendTime,
        }
    }

    /// Adds this record to a hash of the records before it.
    pub fn add_to(&self, digest: &mut u64) {
        *digest = HASHER.hash_one((*digest, self));
    }

    fn difference(&self, other: &Self) -> Option<&'static str> {
        let parts = [
            (self.key != other.key, "the keys differ"),
            (self.value != other.value, "the values differ"),
            (self.headers != other.headers, "the headers differ"),
            (self.timestamp != other.timestamp, "the timestamps differ"),
            (
                self.is_append_time != other.is_append_time,
                "the timestamp types differ",
            ),
        ];
        parts.into_iter().find_map(|(differs, text)| differs.then_some(text))
    }
}

/// Decodes batches from the store, and returns the fingerprint of each record.
pub(super) fn fingerprints(batches: Bytes) -> Result<Vec<Fingerprint>, StepError> {
    let mut found = Vec::new();
    for batch in split_batches(batches) {
        let (header, bytes) = batch.map_err(undecodable)?;
        let mut reader = RecordReader::new(&bytes, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES).map_err(undecodable)?;
        while let Some(record) = reader.next().map_err(undecodable)? {
            found.push(Fingerprint::of(&CopiedRecord::of(record, &header)));
        }
    }
    Ok(found)
}

pub(super) fn undecodable(error: impl std::fmt::Display) -> StepError {
    StepError::Failed(format!(
        "the store has sent a damaged batch: {error}. Check `tessaridb status`"
    ))
}

/// Reads a partition of the store in order.
struct StoreCursor<'a> {
    store: &'a StoreClient,
    topic: u64,
    /// The offsets that remain to be read. `span.from` advances as batches are decoded.
    span: Span<'a>,
    /// The partition's start and end offsets, as of the last response.
    bounds: Bounds,
    batches: Bytes,
    records: VecDeque<Fingerprint>,
}

impl<'a> StoreCursor<'a> {
    /// Opens a cursor at the first offset of `span`, or at the partition's log start if that is later.
    fn open(store: &'a StoreClient, topic: u64, span: Span<'a>) -> Result<Self, StepError> {
        let mut cursor = Self {
            store,
            topic,
            span,
            bounds: Bounds::default(),
            batches: Bytes::new(),
            records: VecDeque::new(),
        };
        cursor.fetch()?;
        cursor.span.from = span.from.max(cursor.bounds.start);
        Ok(cursor)
    }

    fn fetch(&mut self) -> Result<(), StepError> {
        let request = MigrationRequest::Read {
            topic: self.topic,
            partition: self.span.partition as u32,
            from: Some(self.span.from),
        };
        (self.bounds, self.batches) = Handle::current().block_on(self.store.send(&request, Vec::new()))?;
        Ok(())
    }

    /// Takes the next record, if its offset is below `limit`.
    fn next_below(&mut self, limit: i64) -> Result<Option<Fingerprint>, StepError> {
        while self.records.is_empty() && self.span.from < limit.min(self.bounds.end) {
            let from = self.span.from;
            if self.batches.is_empty() {
                self.fetch()?;
            }
            if self.bounds.start > from {
                return Err(StepError::Changed(format!(
                    "{}: the store has deleted records",
                    self.span
                )));
            }
            let Some(batch) = split_batches(self.batches.clone()).next() else {
                self.span.from = self.bounds.end;
                break;
            };
            let (header, bytes) = batch.map_err(undecodable)?;
            let records = fingerprints(self.batches.split_to(bytes.len()))?;
            self.records
                .extend(records.into_iter().filter(|record| record.offset >= from));
            self.span.from = (from + 1).max(header.base_offset.0 + header.offset_count());
        }
        match self.records.front() {
            Some(next) if next.offset < limit => Ok(self.records.pop_front()),
            _ => Ok(None),
        }
    }
}

/// The result of comparing a topic.
#[derive(Default)]
pub(super) struct Comparison {
    /// Records that are the same on both sides.
    pub equal: usize,
    /// The first difference of each partition that has one.
    pub differences: Vec<String>,
    /// The number of keys that have a value in Kafka, but are missing in the store for a possibly valid reason: clients
    /// may have deleted them after switching to the store. They are not reported as differences.
    pub undecided_keys: usize,
}

/// The state of one comparison pass over a partition.
#[derive(Default)]
struct Pass {
    /// The last value of each key. `None` unless the partition is compacted.
    keys: Option<KeyTable>,
    equal: usize,
    has_unpaired: bool,
    difference: Option<(i64, &'static str)>,
    undecided_keys: usize,
}

impl Pass {
    fn paired(&mut self, original: &Fingerprint, copy: &Fingerprint) {
        match original.difference(copy) {
            Some(text) => self.differs(original.offset, text),
            None => self.equal += 1,
        }
        if let Some(keys) = &mut self.keys {
            keys.add(Side::Kafka, original);
            keys.add(Side::Store, copy);
        }
    }

    /// Handles a record that exists only on `side`. In a compacted partition, this need not be a difference, because
    /// the other side may have compacted the record away.
    fn unpaired(&mut self, side: Side, record: &Fingerprint) {
        self.has_unpaired = true;
        match (&mut self.keys, side) {
            (Some(keys), _) => keys.add(side, record),
            (None, Side::Kafka) => self.differs(record.offset, "the record is missing in the store"),
            (None, Side::Store) => self.differs(record.offset, "only the store has a record"),
        }
    }

    fn differs(&mut self, offset: i64, text: &'static str) {
        self.difference.get_or_insert((offset, text));
    }

    fn compare_records(
        &mut self,
        reader: &SpanReader,
        cursor: &mut StoreCursor<'_>,
        progress: &mut Progress,
    ) -> Result<(), StepError> {
        let span = cursor.span;
        let mut next = span.from;
        reader.read(&[span], |_, event| {
            let original = match event {
                SpanEvent::Record(record) => {
                    progress.advance(record.offset.0 + 1 - next, record.size());
                    next = record.offset.0 + 1;
                    Some(Fingerprint::of(&record))
                }
                SpanEvent::Complete => None,
                SpanEvent::Gone => return Err(StepError::Changed(format!("{span}: Kafka has deleted records"))),
            };
            while let Some(copy) = cursor.next_below(original.map_or(span.to, |record| record.offset))? {
                self.unpaired(Side::Store, &copy);
            }
            if let Some(original) = original {
                match cursor.next_below(next)? {
                    Some(copy) => self.paired(&original, &copy),
                    None => self.unpaired(Side::Kafka, &original),
                }
            }
            Ok(())
        })?;
        if cursor.bounds.end < span.to {
            self.differs(cursor.bounds.end, "the partition ends here in the store");
        }
        Ok(())
    }

    /// Compares the last value of each key in Kafka and in the store. To bound memory, one pass covers only a range of
    /// key hashes. Returns the hash at which the next pass starts, or `None` if no further pass is needed.
    fn compare_keys(&mut self, cursor: &mut StoreCursor<'_>) -> Result<Option<u64>, StepError> {
        let (true, Some(mut keys)) = (self.has_unpaired, self.keys.take()) else {
            return Ok(None);
        };
        // Clients may have changed keys in the store since the cut-over, so exclude the keys of all later records from
        // the comparison. Compaction may already have removed some of those records, so count them in `removed`. Each
        // may have been a tombstone, so up to that many keys may be missing in the store without being an error.
        let end = cursor.bounds.end;
        let mut removed = end - cursor.span.to;
        while let Some(later) = cursor.next_below(end)? {
            keys.forget(&later);
            removed -= 1;
        }
        for offsets in keys.differences() {
            match offsets {
                [Some(_), None] if (self.undecided_keys as i64) < removed => self.undecided_keys += 1,
                [Some(offset), _] => self.differs(offset, "this last value of a key is missing in the store"),
                [None, offset] => self.differs(offset.unwrap_or_default(), "only the store has a value for this key"),
            }
        }
        Ok(keys.next_pass())
    }
}

impl Migrator {
    /// Compares a topic in Kafka with its copy in the store. In each partition, the comparison starts at the first
    /// offset that both sides still have. It ends at the Kafka end offset that the migration last recorded in the
    /// store.
    pub(super) fn compare(&self, reader: &SpanReader, topic: &SurveyedTopic) -> Result<Comparison, StepError> {
        let mut result = Comparison::default();
        let Some(copy) = &topic.copy else {
            return Ok(result);
        };
        let offsets = topic
            .kafka
            .partitions
            .iter()
            .map(|bounds| bounds.end.abs_diff(bounds.start));
        let mut progress = self.progress("comparing", offsets.sum());
        for (partition, (declared, now)) in copy.declared.iter().zip(&topic.kafka.partitions).enumerate() {
            let mut span = Span {
                topic: &copy.name,
                partition,
                from: now.start,
                to: declared.end.min(now.end),
            };
            let mut next_pass = Some(0);
            while let Some(first_hash) = next_pass {
                let pass = repeat(|| {
                    let partitions = [(span.topic, partition)];
                    let starts = self
                        .kafka
                        .query(|inspector| inspector.offsets(&partitions, OffsetKind::Start))?;
                    span.from = starts[0].min(span.to);
                    let mut cursor = StoreCursor::open(&self.store, copy.id, span)?;
                    let mut pass = Pass {
                        keys: topic.is_compacted().then(|| KeyTable::new(first_hash, MAX_KEYS)),
                        ..Pass::default()
                    };
                    pass.compare_records(reader, &mut cursor, &mut progress)?;
                    next_pass = pass.compare_keys(&mut cursor)?;
                    Ok(pass)
                })?;
                result.undecided_keys += pass.undecided_keys;
                if let Some((offset, text)) = pass.difference {
                    result.differences.push(format!("{span}, offset {offset}: {text}"));
                    break;
                }
                if next_pass.is_none() {
                    result.equal += pass.equal;
                }
            }
        }
        Ok(result)
    }
}
