//! A record on its way through the engine, and the work that is done for it outside of the driver.

use crate::dead_letter::{DeadLetters, Stage};
use crate::decode::{DecodeError, Decoder};
use crate::deliver::{Run, Verdict};
use crate::event::{Event, EventOrigin};
use crate::record::{Failures, Record};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Events up to this size, in bytes, are delivered at once.
const SMALL_EVENT: usize = 1 << 20;
/// Memory for larger events that are being delivered, in KiB. The memory for records bounds what they are decoded from,
/// not what they become.
const LARGE_EVENTS: usize = 64 << 10;

/// A record on its way through the engine.
#[derive(Debug)]
pub struct Item {
    /// The record itself.
    pub record: Record,
    /// What is to be done next.
    pub step: ItemStep,
    /// Why it was not accepted so far.
    pub failures: Option<Failures>,
    /// Answers of the run when it last failed on this record; see
    /// [`Breaker::answers`](crate::deliver::Breaker::answers).
    pub answers: Option<u64>,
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
    Buried,
    /// The dead-letter topic did not take the record.
    NotBuried(String),
}

/// What the steps of all records share.
#[derive(Debug)]
pub struct Work {
    decoder: Decoder,
    run: Run,
    /// The dead-letter topic, if there is one.
    pub dead_letters: Option<DeadLetters>,
    origin: EventOrigin,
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
            large: Semaphore::new(LARGE_EVENTS),
        }
    }

    /// Lets the run end, once no step is under way.
    pub async fn close(&self) {
        self.run.close().await;
    }

    /// Does one step. `attempt` counts from 1.
    pub async fn step(self: Arc<Self>, item: &Item, attempt: u32) -> StepOutcome {
        match (item.step, &self.dead_letters) {
            (ItemStep::DeadLetter(stage), Some(dead_letters)) => {
                match dead_letters.bury(&item.record, stage, item.failures.as_ref()).await {
                    Ok(()) => StepOutcome::Buried,
                    Err(e) => StepOutcome::NotBuried(e),
                }
            }
            _ => match self.deliver(item, attempt).await {
                Ok((verdict, event)) => StepOutcome::Delivered(verdict, Box::new(event)),
                Err(DecodeError::Record(reason)) => StepOutcome::Undecodable(reason),
                Err(e @ DecodeError::Registry(_)) => StepOutcome::RegistryTrouble(e.to_string()),
            },
        }
    }

    async fn deliver(&self, item: &Item, attempt: u32) -> Result<(Verdict, Event), DecodeError> {
        let event = || Event::new(&item.record, &self.decoder, &self.origin);
        let first = event().await?;
        if first.body.len() <= SMALL_EVENT {
            return Ok((self.run.deliver(&first, attempt).await, first));
        }
        // Made again once there is room, so that none waits with its event in memory.
        let size = (first.body.len() >> 10).min(LARGE_EVENTS) as u32;
        drop(first);
        let _capacity = self.large.acquire_many(size).await;
        let event = event().await?;
        Ok((self.run.deliver(&event, attempt).await, event))
    }
}
