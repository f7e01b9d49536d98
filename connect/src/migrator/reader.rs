//! Reads the committed records at given offsets of Kafka's partitions.
//!
//! The client is librdkafka's simple consumer, which has no group. It commits nothing, and each of its errors says
//! which partition has failed. Its memory is bounded by `librdkafka/patches/batch-by-batch.patch`.

use super::StepError;
use super::kafka::GRANT_ADVICE;
use super::survey::Survey;
use crate::config::{KafkaProperties, MigrationConfig, Purpose};
use crate::engine::EngineError;
use librdkafka::{FetchedMessage, PartitionFetch, SimpleConsumer, error_message};
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use record::CopiedRecord;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Partitions that are read at the same time. Each fetch request lists all of them that its broker leads.
const PARTITIONS_AT_ONCE: usize = 2000;
/// The total size of one fetch from each broker.
const CLUSTER_FETCH_BYTES: usize = 32 << 20;
/// The limits on the size of one broker's fetch. A fetch takes a round trip, however small it is.
const MIN_FETCH_BYTES: usize = 256 << 10;
const MAX_FETCH_BYTES: usize = 8 << 20;
/// A batch that exceeds a partition's fetch size needs a fetch of its own, so this covers Kafka's default limit.
const MIN_PARTITION_BYTES: usize = 1025 << 10;
/// The highest values that librdkafka accepts for one partition's fetch, and for its queue.
const MAX_PARTITION_BYTES: usize = 1_000_000_000;
const MAX_QUEUE_KIB: usize = 2_097_151;
/// The size of a fetch from one partition, if only a few of its records are wanted.
const SAMPLE_BYTES: usize = 64 << 10;
/// A read from Kafka fails as stalled if, for this long, it gets no record and receives fewer than [`STALL_BYTES`]
/// bytes.
const STALL_TIME: Duration = Duration::from_secs(30);
/// Receiving this many bytes from Kafka restarts a read's timeout, even if no record has arrived. That happens with
/// aborted transactions, whose records the client drops.
const STALL_BYTES: u64 = 4 << 20;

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

/// How many compressed bytes a fetch asks for. Kafka returns at least one batch, even if that is larger.
#[derive(Clone, Copy)]
pub(super) struct FetchSize {
    broker_bytes: usize,
    partition_bytes: usize,
}

impl FetchSize {
    /// For reading a few records of each partition.
    pub const SAMPLE: Self = Self {
        broker_bytes: 1 << 20,
        partition_bytes: SAMPLE_BYTES,
    };

    /// For reading whole partitions. `is_throttled` says whether the reader keeps to `move.rate`.
    pub fn bulk(config: &MigrationConfig, survey: &Survey, is_throttled: bool) -> Self {
        let total = match config.section.rate {
            None => CLUSTER_FETCH_BYTES,
            // A quarter of a second, so that Kafka sees no long bursts.
            Some(rate) if is_throttled => rate.0 as usize / 4,
            // The link may be no faster than the rate, and a response must arrive within `STALL_TIME`.
            Some(rate) => rate.0.saturating_mul(STALL_TIME.as_secs() / 4) as usize,
        };
        let share = total.min(CLUSTER_FETCH_BYTES) / survey.broker_count.max(1);
        let given = config.kafka.get("fetch.max.bytes").and_then(|text| text.parse().ok());
        let broker_bytes = given.unwrap_or_else(|| share.clamp(MIN_FETCH_BYTES, MAX_FETCH_BYTES));
        let partitions: usize = survey.topics.values().map(|topic| topic.kafka.partitions.len()).sum();
        Self {
            broker_bytes,
            partition_bytes: (broker_bytes / partitions.max(1)).clamp(MIN_PARTITION_BYTES, MAX_PARTITION_BYTES),
        }
    }
}

/// A Kafka consumer that reads spans of offsets from a fixed set of topics.
pub(super) struct SpanReader {
    /// When the consumer was last polled for its log messages and statistics.
    polled: Cell<Instant>,
    consumer: SimpleConsumer<ReceivedBytes>,
}

/// A span of one partition's offsets that is being fetched. Dropping this value stops the fetch.
struct ActiveSpan<'c> {
    index: usize,
    fetch: PartitionFetch<'c>,
    /// The offset after the last record received so far.
    next: i64,
}

impl SpanReader {
    pub fn new(kafka: &KafkaProperties, names: &[&str], size: FetchSize) -> Result<Self, StepError> {
        let queue_kib = (2 * size.broker_bytes / 1024).min(MAX_QUEUE_KIB);
        let consumer: BaseConsumer<_> = kafka
            .client(Purpose::Inspect)
            .set("isolation.level", "read_committed")
            .set("check.crcs", "true")
            .set("auto.offset.reset", "error")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("enable.partition.eof", "true")
            .set("fetch.max.bytes", size.broker_bytes.to_string())
            .set("max.partition.fetch.bytes", size.partition_bytes.to_string())
            // librdkafka requires `message.max.bytes` to be no larger than the fetch size. The setting does not limit
            // the size of the records that are read.
            .set("message.max.bytes", "1000")
            .set("receive.message.max.bytes", "2147483647")
            // Only bytes limit the queue. It holds two fetches, so that it lasts until the next response arrives.
            .set("queued.min.messages", "10000000")
            .set("queued.max.messages.kbytes", queue_kib.to_string())
            .set("fetch.queue.backoff.ms", "1")
            // Keep the wait short: a fetch that waits at the end of one partition delays the next partition.
            .set("fetch.wait.max.ms", "2")
            .set("statistics.interval.ms", "10000")
            .create_with_context(ReceivedBytes::default())
            .map_err(|e| StepError::Failed(format!("cannot create a consumer: {e}. Check [kafka]")))?;
        let consumer = kafka.share(consumer, |consumer| consumer.client());
        let consumer = SimpleConsumer::new(consumer, names)
            .map_err(|code| StepError::Failed(format!("cannot create a consumer: {}", error_message(code))))?;
        Ok(Self {
            polled: Cell::new(Instant::now()),
            consumer,
        })
    }

    /// Reads spans of different partitions. `visit` gets each event with the index of its span.
    pub fn read(
        &self,
        spans: &[Span<'_>],
        mut visit: impl FnMut(usize, SpanEvent<'_>) -> Result<(), StepError>,
    ) -> Result<(), StepError> {
        let mut waiting = spans.iter().enumerate();
        let mut active = BTreeMap::new();
        loop {
            while active.len() < PARTITIONS_AT_ONCE
                && let Some((index, span)) = waiting.next()
            {
                if span.from < span.to {
                    let started = self.start(index, span)?;
                    active.insert(started.fetch.key(), started);
                } else {
                    visit(index, SpanEvent::Complete)?;
                }
            }
            let Some(unfinished) = active.values().next() else {
                return Ok(());
            };
            let message = self.receive(&spans[unfinished.index])?;
            let Some(source) = active.get_mut(&message.source()) else {
                continue;
            };
            let index = source.index;
            let span = &spans[index];
            let offset = message.offset();
            let last = match message.code() {
                RDKafkaErrorCode::NoError | RDKafkaErrorCode::PartitionEOF if offset >= span.to => SpanEvent::Complete,
                RDKafkaErrorCode::NoError if offset < source.next => continue,
                RDKafkaErrorCode::NoError => {
                    let damaged = || unreadable(span, offset, RDKafkaErrorCode::BadMessage);
                    visit(index, SpanEvent::Record(message.record().ok_or_else(damaged)?))?;
                    source.next = offset + 1;
                    if source.next < span.to {
                        continue;
                    }
                    SpanEvent::Complete
                }
                RDKafkaErrorCode::PartitionEOF
                | RDKafkaErrorCode::AutoOffsetReset
                | RDKafkaErrorCode::LogTruncation
                | RDKafkaErrorCode::UnknownPartition
                | RDKafkaErrorCode::UnknownTopic
                | RDKafkaErrorCode::UnknownTopicOrPartition => SpanEvent::Gone,
                code => return Err(unreadable(span, source.next, code)),
            };
            active.remove(&message.source());
            visit(index, last)?;
        }
    }

    fn start(&self, index: usize, span: &Span<'_>) -> Result<ActiveSpan<'_>, StepError> {
        let fetch = self.consumer.start(span.topic, span.partition as i32, span.from);
        Ok(ActiveSpan {
            index,
            fetch: fetch.map_err(|code| unreadable(span, span.from, code))?,
            next: span.from,
        })
    }

    /// Waits for the next message from Kafka, and fails if fetching stalls for `STALL_TIME`. The error names
    /// `unfinished`, one of the spans that are being read.
    fn receive(&self, unfinished: &Span<'_>) -> Result<FetchedMessage<'_>, StepError> {
        let received = || self.consumer.client().context().0.load(Ordering::Relaxed);
        let mut since = Instant::now();
        let mut before = received();
        loop {
            if self.polled.get().elapsed() >= Duration::from_millis(100) {
                while self.consumer.client().poll(Duration::ZERO).is_some() {}
                self.polled.set(Instant::now());
            }
            if let Some(message) = self.consumer.receive(Duration::from_millis(100)) {
                return Ok(message);
            }
            // Restart the timeout if data keeps arriving. The client drops the records of aborted transactions, so a
            // healthy fetch may return no message for a long time.
            if received() > before + STALL_BYTES {
                since = Instant::now();
                before = received();
            }
            if since.elapsed() >= STALL_TIME {
                return Err(StepError::Failed(format!(
                    "Kafka has sent no record for {STALL_TIME:?}, for example of {unfinished}. Check that all brokers \
                     can be reached, and repeat the command. On a very slow link, set move.rate to its speed"
                )));
            }
        }
    }
}

fn unreadable(span: &Span<'_>, offset: i64, code: RDKafkaErrorCode) -> StepError {
    let cure = if EngineError::is_denial(code) {
        GRANT_ADVICE
    } else {
        "Repeat the command. If Kafka's log is damaged, elect another leader, or delete the records up to the damage"
    };
    StepError::Failed(format!(
        "{span}: cannot read offset {offset} from Kafka: {}. {cure}",
        error_message(code)
    ))
}

/// The bytes that the client has received, as of its last statistics.
#[derive(Default)]
struct ReceivedBytes(AtomicU64);

impl ClientContext for ReceivedBytes {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!("kafka client: {facility}: {message}");
    }

    fn error(&self, _: KafkaError, reason: &str) {
        tracing::warn!("kafka: {reason}");
    }

    fn stats_raw(&self, json: &[u8]) {
        #[derive(serde::Deserialize)]
        struct Totals {
            rx_bytes: u64,
        }
        if let Ok(Totals { rx_bytes }) = serde_json::from_slice(json) {
            self.0.store(rx_bytes, Ordering::Relaxed);
        }
    }
}

impl ConsumerContext for ReceivedBytes {}
