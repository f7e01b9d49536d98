//! A record on its way through the engine, and the work that is done for it outside of the driver.

use crate::dead_letter::{DeadLetters, Stage};
use crate::decode::Decoder;
use crate::deliver::{FailureMark, Run, Verdict};
use crate::event::{Event, EventOrigin};
use crate::record::{Failures, Record};
use crate::scheduler::QueueId;
use serde_json::value::RawValue;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tessaridb_registry::{CodecError, Part};
use tokio::sync::Semaphore;

/// Events up to this size, in bytes, are delivered at once.
const SMALL_EVENT_BYTES: usize = 1 << 20;
/// Memory for larger events that are being delivered, in KiB. The memory for records bounds what they are decoded from,
/// not what they become.
const LARGE_EVENTS_KIB: usize = 64 << 10;

/// A record on its way through the engine.
#[derive(Debug)]
pub struct Item {
    /// The record itself.
    pub record: Record,
    /// Its queue, which rests while a step of the record runs.
    pub queue: QueueId,
    /// What is to be done next.
    pub step: ItemStep,
    /// Why it was not accepted so far.
    pub failures: Option<Failures>,
    /// Its key as the event shows it, once that was decoded.
    pub key: Option<Box<RawValue>>,
    /// Attempts that have begun. Of a former owner's attempts, only those that counted are known.
    pub attempts: u32,
    /// How often its pause has doubled.
    pub retries: u8,
    /// When its last step began, or when it was read.
    pub started: Instant,
    /// A failure of which it may be the cause: the first since it was last overtaken.
    pub failed_at: Option<FailureMark>,
    /// The run accepted another record between that failure and the start of this step.
    pub was_overtaken: bool,
    /// The run worked between that failure and the start of this step.
    pub is_suspect: bool,
    /// How many records the run had accepted when it last refused this one.
    pub refused_at: Option<u64>,
    /// The log has said that it waits for a person.
    pub is_reported: bool,
    /// Its last attempt failed because of the Schema Registry.
    pub waits_for_registry: bool,
}

impl Item {
    /// A record that was just read, and that former owners have tried `attempts` times.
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

/// One step of a record that has ended.
#[derive(Debug)]
pub struct Attempt {
    /// The record.
    pub item: Item,
    /// What became of it.
    pub outcome: StepOutcome,
    /// How long the step took.
    pub took: Duration,
}

/// What is to be done next for a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemStep {
    /// Decode it and hand it to the run.
    Deliver,
    /// Write it to the dead-letter topic.
    DeadLetter(Stage),
}

/// What became of one step.
#[derive(Debug)]
pub enum StepOutcome {
    /// The run got the record.
    Delivered(Verdict, Box<Event>),
    /// The record cannot be decoded, whatever is tried.
    Undecodable(String),
    /// The Schema Registry did not help.
    RegistryTrouble(String),
    /// The dead-letter topic has the record.
    DeadLettered,
    /// The dead-letter topic did not take the record.
    DeadLetterFailed(String),
}

/// What the steps of all records share.
#[derive(Debug)]
pub struct Work {
    decoder: Decoder,
    pub(super) run: Run,
    /// The dead-letter topic, if there is one.
    pub dead_letters: Option<DeadLetters>,
    pub(super) origin: EventOrigin,
    /// Room for large events, in KiB.
    large: Semaphore,
}

impl Work {
    /// Work for the run, and for the dead-letter topic if there is one.
    pub fn new(decoder: Decoder, run: Run, dead_letters: Option<DeadLetters>, origin: EventOrigin) -> Self {
        Self {
            decoder,
            run,
            dead_letters,
            origin,
            large: Semaphore::new(LARGE_EVENTS_KIB),
        }
    }

    /// Does one step.
    pub async fn step(self: Arc<Self>, item: &mut Item) -> StepOutcome {
        match (item.step, &self.dead_letters) {
            (ItemStep::DeadLetter(stage), Some(dead_letters)) => {
                match dead_letters.write(&item.record, stage, item.failures.as_ref()).await {
                    Ok(()) => StepOutcome::DeadLettered,
                    Err(e) => StepOutcome::DeadLetterFailed(e),
                }
            }
            _ => match self.deliver(item).await {
                Ok((verdict, event)) => StepOutcome::Delivered(verdict, Box::new(event)),
                Err(CodecError::Record(reason)) => StepOutcome::Undecodable(reason),
                Err(e @ CodecError::Registry(_)) => StepOutcome::RegistryTrouble(e.to_string()),
            },
        }
    }

    async fn deliver(&self, item: &mut Item) -> Result<(Verdict, Event), CodecError> {
        let first = self.event(item).await?;
        if first.body.len() <= SMALL_EVENT_BYTES {
            return Ok((self.run.deliver(&first, item.attempts).await, first));
        }
        // Made again once there is room, so that none waits with its event in memory.
        let size = (first.body.len() >> 10).min(LARGE_EVENTS_KIB) as u32;
        drop(first);
        let _capacity = self.large.acquire_many(size).await;
        let event = self.event(item).await?;
        Ok((self.run.deliver(&event, item.attempts).await, event))
    }

    async fn event(&self, item: &mut Item) -> Result<Event, CodecError> {
        item.key = self.decoder.decode(&item.record, Part::Key).await?.map(|key| key.json);
        let value = self.decoder.decode(&item.record, Part::Value).await?;
        Event::new(&item.record, item.key.as_deref(), value, &self.origin)
    }
}
