//! A record's state within the engine, and the asynchronous work for it: decoding, delivery, and writing a dead letter.

use crate::dead_letter::{DeadLetters, Stage};
use crate::decode::Decoder;
use crate::deliver::{FailureMark, Gate, Run, Verdict};
use crate::event::{Event, EventOrigin};
use crate::record::{Failures, Record};
use crate::scheduler::QueueId;
use serde_json::value::RawValue;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tessaridb_registry::{CodecError, Part};
use tokio::sync::Semaphore;

/// An event is the message that delivers a record to the handler. Events up to this size, in bytes, are delivered
/// without waiting for the memory budget of large events.
const SMALL_EVENT_BYTES: usize = 1 << 20;
/// The memory budget, in KiB, for events in flight that exceed `SMALL_EVENT_BYTES`. `source.buffer` bounds only the raw
/// records, and a decoded event can be much larger.
const LARGE_EVENTS_KIB: usize = 64 << 10;

/// A record on its way through the engine.
#[derive(Debug)]
pub struct Item {
    pub record: Record,
    /// The per-key queue that the record belongs to. Each queue processes one record at a time, which keeps its records
    /// in order.
    pub queue: QueueId,
    /// What to do next with the record: deliver it, or write it as a dead letter.
    pub step: ItemStep,
    /// The failures of the attempts to deliver this record so far.
    pub failures: Option<Failures>,
    /// The record's key as it appears in the event. `None` until decoded, or if the record has no key.
    pub key: Option<Box<RawValue>>,
    /// The number of delivery attempts started for this record. After a rebalance or restart, it continues from the
    /// count in the offset commit's metadata, which includes only the failures that were blamed on the record.
    pub attempts: u32,
    /// How many times the pause between the record's retries has been doubled.
    pub retries: u8,
    /// When the record's latest delivery or dead-letter write began. Before the first one, when the record was read.
    pub started: Instant,
    /// A snapshot of the time and of the handler's success counts, taken when a delivery of this record failed. It is
    /// used to tell whether the handler has accepted other records since, which suggests that this record is bad.
    ///
    /// A later failure takes a new snapshot only if the handler has accepted another record in between, or has an
    /// outage.
    pub failed_at: Option<FailureMark>,
    /// Whether the handler accepted another record between this record's failure (`failed_at`) and the start of its
    /// current attempt.
    pub was_overtaken: bool,
    /// Whether the handler proved to be working, on other records, between this record's failure (`failed_at`) and the
    /// start of its current attempt. If so, another failure counts towards `retry.attempts`.
    pub is_suspect: bool,
    /// The total number of records that the handler had accepted at the time when it last refused this record.
    pub refused_at: Option<u64>,
    /// Whether the connector has already warned that this failing record holds up later records with the same key.
    pub is_reported: bool,
    /// Whether the record's last attempt failed because of the Schema Registry.
    pub waits_for_registry: bool,
}

impl Item {
    /// Wraps a record that was just read. `attempts` is the number of failures that the partition's former owners
    /// blamed on the record.
    pub(super) fn new(record: Record, queue: QueueId, attempts: u32) -> Self {
        Self {
            record,
            queue,
            step: ItemStep::Deliver,
            failures: None,
            key: None,
            attempts,
            retries: 0,
            started: Instant::now(),
            failed_at: None,
            was_overtaken: false,
            is_suspect: false,
            refused_at: None,
            is_reported: false,
            waits_for_registry: false,
        }
    }
}

/// A completed delivery attempt or dead-letter write, with its record and outcome.
#[derive(Debug)]
pub struct Attempt {
    pub item: Item,
    pub outcome: StepOutcome,
    pub took: Duration,
}

/// What is to be done next for a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemStep {
    /// Decode the record, and deliver it to the handler.
    Deliver,
    /// Write the record to the dead-letter topic.
    DeadLetter(Stage),
}

/// The outcome of one attempt to deliver a record, or to write its dead letter.
#[derive(Debug)]
pub enum StepOutcome {
    /// A delivery to the handler was attempted, with this verdict.
    Delivered(Verdict, Box<Event>),
    /// The record cannot be decoded, and a retry would not help.
    Undecodable(String),
    /// The Schema Registry could not supply a usable schema. The step is retried.
    RegistryTrouble(String),
    /// The record is stored in the dead-letter topic.
    DeadLettered,
    /// The write to the dead-letter topic failed.
    DeadLetterFailed(String),
}

/// The decoder, handler and dead-letter writer. All records are processed with the same ones.
#[derive(Debug)]
pub struct Work {
    decoder: Decoder,
    pub(super) run: Run,
    /// The dead-letter topic, if there is one.
    pub dead_letters: Option<DeadLetters>,
    pub(super) origin: EventOrigin,
    /// The memory budget for large events, with one permit per KiB.
    large: Semaphore,
}

impl Work {
    pub fn new(decoder: Decoder, run: Run, dead_letters: Option<DeadLetters>, origin: EventOrigin) -> Self {
        Self {
            decoder,
            run,
            dead_letters,
            origin,
            large: Semaphore::new(LARGE_EVENTS_KIB),
        }
    }

    /// Performs the next step of `item`: a delivery, or a write to the dead-letter topic.
    pub async fn step(self: Arc<Self>, item: &mut Item, gate: &Gate) -> StepOutcome {
        match (item.step, &self.dead_letters) {
            (ItemStep::DeadLetter(stage), Some(dead_letters)) => {
                match dead_letters.write(&item.record, stage, item.failures.as_ref()).await {
                    Ok(()) => StepOutcome::DeadLettered,
                    Err(e) => StepOutcome::DeadLetterFailed(e),
                }
            }
            _ => match self.deliver(item, gate).await {
                Ok((verdict, event)) => StepOutcome::Delivered(verdict, Box::new(event)),
                Err(CodecError::Record(reason)) => StepOutcome::Undecodable(reason),
                Err(e @ CodecError::Registry(_)) => StepOutcome::RegistryTrouble(e.to_string()),
            },
        }
    }

    async fn deliver(&self, item: &mut Item, gate: &Gate) -> Result<(Verdict, Event), CodecError> {
        let first = self.event(item).await?;
        if first.body.len() <= SMALL_EVENT_BYTES {
            return Ok((self.run.deliver(&first, item.attempts, gate).await, first));
        }
        // A large event must wait for its share of the memory budget. Drop the event before that wait, and build it
        // again afterwards, so that waiting deliveries hold no large events in memory.
        let size = (first.body.len() >> 10).min(LARGE_EVENTS_KIB) as u32;
        drop(first);
        let _capacity = self.large.acquire_many(size).await;
        let event = self.event(item).await?;
        Ok((self.run.deliver(&event, item.attempts, gate).await, event))
    }

    async fn event(&self, item: &mut Item) -> Result<Event, CodecError> {
        item.key = self.decoder.decode(&item.record, Part::Key).await?.map(|key| key.json);
        let value = self.decoder.decode(&item.record, Part::Value).await?;
        Event::new(&item.record, item.key.as_deref(), value, &self.origin)
    }
}
