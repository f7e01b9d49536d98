//! The asynchronous work for records: decoding, delivery, and writing a dead letter.

use super::item::{Item, ItemStep, Traced};
use super::payload_memory::MemoryShare;
use crate::config::{ConfigError, ConnectorConfig, Deliver, Source};
use crate::dead_letter::DeadLetters;
use crate::decode::Decoder;
use crate::deliver::{Gate, Payload, PayloadBuilder, Run, Verdict};
use crate::event::{Event, EventOrigin};
use crate::observe::Terminal;
use crate::record::Record;
use crate::scheduler::QueueId;
use futures::FutureExt;
use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};
use tessaridb_registry::{DecodeError, Part, Registry};

/// One attempt to deliver a batch of records, or to write a dead letter.
#[derive(Debug)]
pub struct Attempt {
    /// Identifies the attempt among those in flight: the queue of the first record that was taken for it.
    pub id: QueueId,
    /// The records that `outcome` applies to, by offset.
    pub items: Vec<Item>,
    /// The records that were taken for the batch, but left out of it.
    pub left_out: Vec<(Item, LeftOut)>,
    /// `None` if all records were left out.
    pub outcome: Option<StepOutcome>,
    pub took: Duration,
}

/// Why a record was left out of its batch.
#[derive(Debug)]
pub enum LeftOut {
    /// An earlier record of its queue is in the attempt. What happens to that record decides when this one is next.
    Behind,
    /// The batch had reached its size limit.
    Full,
    /// It was not decoded.
    Undecoded(DecodeError),
}

/// The outcome of one attempt to deliver records, or to write a dead letter.
#[derive(Debug)]
pub enum StepOutcome {
    /// A delivery to the handler was attempted, with this verdict.
    Delivered(Verdict),
    /// The record is stored in the dead-letter topic.
    DeadLettered,
    /// The write to the dead-letter topic failed.
    DeadLetterFailed(String),
}

/// The decoder, handler and dead-letter writer. All records are processed with the same ones.
#[derive(Debug)]
pub struct Work {
    pub decoder: Decoder,
    pub run: Run,
    /// The dead-letter topic, if there is one.
    pub dead_letters: Option<DeadLetters>,
    pub origin: EventOrigin,
    /// The size limit of a batch, in bytes. `None` if events are delivered singly.
    pub max_batch_bytes: Option<usize>,
}

impl Work {
    /// Builds the parts that the connector file describes, without waiting for the cluster. The caller must set
    /// `origin.cluster` before it delivers a record.
    pub fn new(
        config: &ConnectorConfig,
        source: &Source,
        deliver: &Deliver,
        terminal: Option<Terminal>,
    ) -> Result<Self, ConfigError> {
        let registry = config.registry.as_ref().map(Registry::new).transpose()?;
        let dead_letters = config.dead_letter().map(|topic| DeadLetters::new(config, topic));
        Ok(Self {
            decoder: Decoder::new(source.key, source.value, registry),
            run: Run::new(deliver, source.concurrency, terminal)?,
            dead_letters: dead_letters.transpose()?,
            origin: EventOrigin {
                cluster: String::new(),
                group: config.group().to_owned(),
            },
            max_batch_bytes: deliver.batch.map(|batch| batch.max_bytes()),
        })
    }

    /// Performs the next step of `items`: their delivery, or the write of a single one to the dead-letter topic.
    pub(super) async fn attempt(&self, id: QueueId, items: Vec<Item>, gate: &Gate, memory: &MemoryShare) -> Attempt {
        let started = Instant::now();
        let mut attempt = Attempt {
            id,
            items,
            left_out: Vec::new(),
            outcome: None,
            took: Duration::ZERO,
        };
        // Catch panics: a bug that one record triggers must not stop the other records.
        let outcome = AssertUnwindSafe(self.step(&mut attempt, gate, memory))
            .catch_unwind()
            .await;
        let failed = || StepOutcome::Delivered(Verdict::no_response("the connector failed on this delivery"));
        attempt.outcome = outcome.unwrap_or_else(|_| Some(failed()));
        attempt.took = started.elapsed();
        attempt
    }

    async fn step(&self, attempt: &mut Attempt, gate: &Gate, memory: &MemoryShare) -> Option<StepOutcome> {
        if let ([item], Some(dead_letters)) = (&attempt.items[..], &self.dead_letters)
            && let ItemStep::DeadLetter(stage) = item.step
        {
            let written = dead_letters
                .write(&item.record, item.topic, stage, item.failures.as_ref())
                .await;
            return Some(written.map_or_else(StepOutcome::DeadLetterFailed, |()| StepOutcome::DeadLettered));
        }
        let mut payload = self.payload(attempt).await?;
        let bytes = payload.body.len();
        let _reservation = match memory.try_reserve(bytes) {
            Some(reservation) => reservation,
            None => {
                // Build the payload again after the wait, so that a waiting delivery holds no memory.
                drop(payload);
                let reservation = memory.reserve(bytes).await;
                payload = self.payload(attempt).await?;
                reservation
            }
        };
        for item in &mut attempt.items {
            item.attempts = item.attempts.saturating_add(1);
        }
        let verdict = self.run.deliver(&payload, attempt.items[0].attempts, gate).await;
        Some(StepOutcome::Delivered(verdict))
    }

    /// Decodes the attempt's records into a payload. Leaves out the records that can't be decoded now or do not fit,
    /// and the later records of their queues. `None` if no record remains.
    async fn payload(&self, attempt: &mut Attempt) -> Option<Payload> {
        let mut payload = PayloadBuilder::new(self.max_batch_bytes);
        let mut seen = HashSet::new();
        let mut stopped = HashSet::new();
        let mut is_full = false;
        for mut item in std::mem::take(&mut attempt.items) {
            let is_first = seen.insert(item.queue);
            let why = if stopped.contains(&item.queue) {
                LeftOut::Behind
            } else if is_full {
                LeftOut::Full
            } else {
                let event = self.event(&item.record, item.traced.get_or_insert_default()).await;
                match event.map(|event| payload.push(event)) {
                    Ok(true) => {
                        attempt.items.push(item);
                        continue;
                    }
                    Ok(false) => LeftOut::Full,
                    Err(error) => LeftOut::Undecoded(error),
                }
            };
            is_full |= matches!(why, LeftOut::Full);
            stopped.insert(item.queue);
            attempt
                .left_out
                .push((item, if is_first { why } else { LeftOut::Behind }));
        }
        payload.finish()
    }

    /// Decodes a record into its event, and notes in `traced` what the trace shows of it.
    pub async fn event(&self, record: &Record, traced: &mut Traced) -> Result<Event, DecodeError> {
        let decoding = async {
            traced.key = self.decoder.decode(record, Part::Key).await?.map(|key| key.json);
            let value = self.decoder.decode(record, Part::Value).await?;
            let event = Event::new(record, traced.key.as_ref(), value, &self.origin).map_err(DecodeError::Record)?;
            traced.traceparent.clone_from(&event.traceparent);
            traced.schema.clone_from(&event.schema);
            Ok(event)
        };
        let decoded = AssertUnwindSafe(decoding).catch_unwind().await;
        decoded.unwrap_or_else(|_| Err(DecodeError::Record("the connector failed on this record".into())))
    }
}
