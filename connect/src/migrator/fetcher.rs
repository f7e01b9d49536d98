//! Fetches offset ranges of partitions from Kafka. A fetcher has one client, with a fixed fetch size.
//!
//! The client is librdkafka's simple consumer, which has no group. It commits nothing, and each of its errors says
//! which partition has failed.

use super::StepError;
use super::kafka::GRANT_ADVICE;
use super::reader::{Span, SpanEvent};
use crate::config::{KafkaProperties, Purpose};
use crate::engine::EngineError;
use librdkafka::{FetchedMessage, PartitionFetch, SimpleConsumer, error_message};
use rdkafka::client::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Partitions that are read at the same time.
const PARTITIONS_AT_ONCE: usize = 16;
/// A read from Kafka fails as stalled if, for this long, it gets no record and receives fewer than [`STALL_BYTES`]
/// bytes.
const STALL_TIME: Duration = Duration::from_secs(30);
/// Receiving this many bytes from Kafka restarts a read's timeout, even if no record has arrived. That happens with
/// aborted transactions, whose records the client drops.
const STALL_BYTES: u64 = 4 << 20;
/// The memory that librdkafka needs for each record, in addition to the record's bytes.
const RECORD_OVERHEAD_BYTES: usize = 400;

/// A Kafka consumer that fetches spans of offsets from a fixed set of topics.
pub(super) struct SpanFetcher {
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

impl SpanFetcher {
    /// Creates a client that fetches whenever fewer than `queued_records` records are queued. A fetch returns up to
    /// `fetch_bytes`, or one batch if that is larger.
    pub fn new(
        kafka: &KafkaProperties,
        names: &[&str],
        fetch_bytes: &str,
        queued_records: usize,
    ) -> Result<Self, StepError> {
        let consumer: BaseConsumer<_> = kafka
            .client(Purpose::Inspect)
            .set("isolation.level", "read_committed")
            .set("check.crcs", "true")
            .set("auto.offset.reset", "error")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("enable.partition.eof", "true")
            .set("fetch.max.bytes", fetch_bytes)
            .set("max.partition.fetch.bytes", fetch_bytes)
            // librdkafka requires `message.max.bytes` to be no larger than the fetch size. The setting does not limit
            // the size of the records that are read.
            .set("message.max.bytes", fetch_bytes)
            .set("receive.message.max.bytes", "2147483647")
            .set("queued.min.messages", queued_records.to_string())
            .set("queued.max.messages.kbytes", "4096")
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
        let mut active: Vec<ActiveSpan<'_>> = Vec::new();
        loop {
            while active.len() < PARTITIONS_AT_ONCE
                && let Some((index, span)) = waiting.next()
            {
                if span.from < span.to {
                    active.push(self.start(index, span)?);
                } else {
                    visit(index, SpanEvent::Complete)?;
                }
            }
            let Some(oldest) = active.first() else {
                return Ok(());
            };
            let message = self.receive(&spans[oldest.index])?;
            let Some(slot) = active.iter().position(|span| span.fetch.is_source_of(&message)) else {
                continue;
            };
            let index = active[slot].index;
            let span = &spans[index];
            let offset = message.offset();
            let last = match message.code() {
                RDKafkaErrorCode::NoError | RDKafkaErrorCode::PartitionEOF if offset >= span.to => SpanEvent::Complete,
                RDKafkaErrorCode::NoError if offset < active[slot].next => continue,
                RDKafkaErrorCode::NoError => {
                    let damaged = || unreadable(span, offset, RDKafkaErrorCode::BadMessage);
                    visit(index, SpanEvent::Record(message.record().ok_or_else(damaged)?))?;
                    active[slot].next = offset + 1;
                    if active[slot].next < span.to {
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
                code => return Err(unreadable(span, active[slot].next, code)),
            };
            active.remove(slot);
            visit(index, last)?;
        }
    }

    /// Fetches once from the start of `span`, and returns how many bytes of memory the fetched records take after
    /// decompression. The client must be configured not to fetch ahead.
    pub fn measure_fetch(&self, span: &Span<'_>) -> Result<usize, StepError> {
        let _active = self.start(0, span)?;
        let first = self.receive(span)?;
        let others = (0..self.consumer.queued()).map_while(|_| self.consumer.receive(Duration::ZERO));
        let size = |message: FetchedMessage<'_>| match message.code() {
            RDKafkaErrorCode::NoError => RECORD_OVERHEAD_BYTES + message.record().map_or(0, |record| record.size()),
            _ => 0,
        };
        Ok(size(first) + others.map(size).sum::<usize>())
    }

    fn start(&self, index: usize, span: &Span<'_>) -> Result<ActiveSpan<'_>, StepError> {
        let fetch = self.consumer.start(span.topic, span.partition as i32, span.from);
        Ok(ActiveSpan {
            index,
            fetch: fetch.map_err(|code| unreadable(span, span.from, code))?,
            next: span.from,
        })
    }

    /// Waits for the next message from Kafka, and fails if fetching stalls for `STALL_TIME`. `oldest` is the span with
    /// the longest-running fetch. It is used only to name a partition in the error.
    fn receive(&self, oldest: &Span<'_>) -> Result<FetchedMessage<'_>, StepError> {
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
                    "{oldest}: Kafka has sent no record for {STALL_TIME:?}. Check that the partition's leader can be \
                     reached, and repeat the command"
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
