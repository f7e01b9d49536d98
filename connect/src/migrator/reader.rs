//! Reads the committed records at given offsets of Kafka's partitions.
//!
//! The fetch size counts compressed bytes, and librdkafka decompresses a whole response at once. To bound memory, the
//! reader samples each topic, and uses small fetches for topics with a very high compression ratio.

use super::StepError;
use super::fetcher::SpanFetcher;
use crate::config::KafkaProperties;
use record::CopiedRecord;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const SMALL_FETCH_BYTES: &str = "4096";
/// The normal fetch size, in bytes, unless `[kafka]` sets `fetch.max.bytes`. Topics with a very high compression ratio
/// are read with smaller fetches, to bound memory.
const LARGE_FETCH_BYTES: &str = "262144";
/// How many records the Kafka consumer reads ahead when its fetch size is `LARGE_FETCH_BYTES`.
const QUEUED_RECORDS: usize = 2000;
/// The reader samples each topic with one small fetch. If the fetched records decompress to at least this many bytes,
/// the topic is read with small fetches only. They are fast enough for such a topic, and one large fetch could
/// decompress to 100 MB.
const EXPANDED_BYTES: usize = 1536 << 10;
/// A span with at most this many offsets is too short to measure its topic's compression ratio, which decides the fetch
/// size.
const SHORT_SPAN: i64 = 4;

/// The offsets `from..to` of a partition.
#[derive(Clone, Copy, Debug, derive_more::Display)]
#[display("topic {topic}, partition {partition}")]
pub(super) struct Span<'a> {
    pub topic: &'a str,
    pub partition: usize,
    pub from: i64,
    pub to: i64,
}

/// An event while reading a span of a partition's offsets. The span's records come first, in order, followed by either
/// `Complete` or `Gone`.
pub(super) enum SpanEvent<'a> {
    Record(CopiedRecord<'a>),
    Complete,
    /// Kafka no longer has the next offset: the topic was trimmed, truncated or deleted.
    Gone,
}

/// Reads records from a fixed set of Kafka topics.
pub(super) struct SpanReader {
    small: SpanFetcher,
    large: SpanFetcher,
    /// For each topic whose compression ratio was measured: whether it may be read with large fetches. False if they
    /// would take too much memory once decompressed.
    allows_large: RefCell<BTreeMap<String, bool>>,
}

impl SpanReader {
    pub fn new<'a>(kafka: &KafkaProperties, names: impl Iterator<Item = &'a str>) -> Result<Self, StepError> {
        let names = Vec::from_iter(names);
        let large_bytes = kafka.get("fetch.max.bytes").unwrap_or(LARGE_FETCH_BYTES);
        Ok(Self {
            small: SpanFetcher::new(kafka, &names, SMALL_FETCH_BYTES, 1)?,
            large: SpanFetcher::new(kafka, &names, large_bytes, QUEUED_RECORDS)?,
            allows_large: RefCell::default(),
        })
    }

    /// Reads spans of different partitions. `visit` gets each event with the index of its span.
    pub fn read(
        &self,
        spans: &[Span<'_>],
        mut visit: impl FnMut(usize, SpanEvent<'_>) -> Result<(), StepError>,
    ) -> Result<(), StepError> {
        self.sample(spans)?;
        let allows_large = |index: &usize| self.allows_large.borrow().get(spans[*index].topic) == Some(&true);
        let (large, small): (Vec<usize>, Vec<usize>) = (0..spans.len()).partition(allows_large);
        for (fetcher, indexes) in [(&self.small, small), (&self.large, large)] {
            let selected: Vec<Span<'_>> = indexes.iter().map(|index| spans[*index]).collect();
            fetcher.read(&selected, |index, event| visit(indexes[index], event))?;
        }
        Ok(())
    }

    /// Chooses between small and large fetches for each topic in `spans`, unless that was already decided. Makes two
    /// test fetches, at the start and in the middle of the topic's longest span of offsets. Chooses small fetches only
    /// if both results decompress to `EXPANDED_BYTES` or more, so that one unusually large batch does not slow down the
    /// whole topic.
    fn sample(&self, spans: &[Span<'_>]) -> Result<(), StepError> {
        let mut sampled = self.allows_large.borrow_mut();
        let mut spans = Vec::from_iter(spans.iter().filter(|span| span.to - span.from > SHORT_SPAN));
        spans.sort_by_key(|span| Reverse(span.to - span.from));
        for span in spans {
            if sampled.contains_key(span.topic) {
                continue;
            }
            let from = span.from.midpoint(span.to);
            let allows_large = self.small.measure_fetch(span)? < EXPANDED_BYTES
                || self.small.measure_fetch(&Span { from, ..*span })? < EXPANDED_BYTES;
            sampled.insert(span.topic.to_owned(), allows_large);
        }
        Ok(())
    }
}
