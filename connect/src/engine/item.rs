//! A record's state within the engine.

use crate::dead_letter::Stage;
use crate::deliver::FailureMark;
use crate::ledger::TopicTag;
use crate::record::{Failures, Record};
use crate::scheduler::{QueueId, Scheduled};
use std::sync::Arc;
use std::time::Instant;
use tessaridb_registry::SchemaInfo;
use tessaridb_registry::json::JsonText;

/// A record on its way through the engine.
#[derive(Debug)]
pub struct Item {
    pub record: Record,
    /// The tag that the record's topic had when the record was read, if the cluster had reported its id.
    pub topic: Option<TopicTag>,
    /// The per-key queue that the record belongs to. A queue is in one delivery at a time, which keeps its records
    /// in order.
    pub queue: QueueId,
    /// What to do next with the record: deliver it, or write it as a dead letter.
    pub step: ItemStep,
    /// The failures of the attempts to deliver this record so far.
    pub failures: Option<Failures>,
    /// The parts of the record's event that the trace shows. `None` unless a delivery is under way.
    pub traced: Option<Box<Traced>>,
    /// The number of delivery attempts started for this record. After a rebalance or restart, it continues from the
    /// count in the offset commit's metadata, which includes only the failures that were blamed on the record.
    pub attempts: u32,
    /// How many times the pause between the record's retries has been doubled.
    pub retries: u8,
    /// When the record was read. Its wait for a full batch counts from then, even if it was left out of a batch since.
    read_at: Instant,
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
    /// The number of records in the largest batch that may contain this record. Halving a batch lowers it.
    pub max_batch: usize,
    /// Whether a batch with this record has failed in a way that a record may have caused.
    pub has_failed_in_batch: bool,
}

/// What the trace shows of an event.
#[derive(Debug, Default)]
pub struct Traced {
    /// `None` if the record has no key.
    pub key: Option<JsonText>,
    pub traceparent: String,
    pub schema: Option<Arc<SchemaInfo>>,
}

impl Item {
    /// Wraps a record that was just read. `attempts` is the number of failures that the partition's former owners
    /// blamed on the record.
    pub(super) fn new(record: Record, topic: Option<TopicTag>, queue: QueueId, attempts: u32) -> Self {
        let now = Instant::now();
        Self {
            record,
            topic,
            queue,
            step: ItemStep::Deliver,
            failures: None,
            traced: None,
            attempts,
            retries: 0,
            read_at: now,
            started: now,
            failed_at: None,
            was_overtaken: false,
            is_suspect: false,
            refused_at: None,
            is_reported: false,
            max_batch: usize::MAX,
            has_failed_in_batch: false,
        }
    }
}

impl Scheduled for Item {
    fn queue(&self) -> QueueId {
        self.queue
    }

    fn offset(&self) -> i64 {
        self.record.offset
    }

    fn bytes(&self) -> usize {
        self.record.event_bytes()
    }

    fn max_batch(&self) -> usize {
        self.max_batch
    }

    fn waits_since(&self) -> Option<Instant> {
        self.failures.is_none().then_some(self.read_at)
    }
}

/// What is to be done next for a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemStep {
    /// Decode the record, and deliver it to the handler.
    Deliver,
    /// Write the record to the dead-letter topic.
    DeadLetter(Stage),
}
