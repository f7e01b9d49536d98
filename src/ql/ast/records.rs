//! The statements that work as Kafka's producers and consumers do: with raw records, and with offsets from 0.

use super::{PointInTime, TopicName};
use crate::print_statement::clause;
use crate::value::{Value, duration_text};
use bytes::Bytes;
use cluster::catalog::identifier::Quoted;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;
use uuid::Uuid;

/// `PRODUCE INTO`.
#[derive(Clone, Debug, PartialEq)]
pub struct Produce {
    pub topic: TopicName,
    pub records: ProducedRecords,
}

impl Produce {
    /// Maximum number of records in one statement.
    pub const MAX_RECORDS: usize = 100_000;
    /// A batch with several records has at most this many bytes, because consumers fetch whole batches.
    pub const MAX_SHARED_BATCH_BYTES: usize = 1 << 20;
    /// Maximum number of a producer's batches for one partition in one statement. A partition remembers no more.
    pub const MAX_BATCHES_PER_PARTITION: usize = 5;
}

/// The records of `PRODUCE INTO`.
#[derive(Clone, Debug, PartialEq)]
pub enum ProducedRecords {
    /// One record, which the result repeats.
    One(ProducedRecord),
    /// An array of records.
    Many(Vec<ProducedRecord>),
    /// `BATCHES`: uncompressed Kafka batches, each with the partition of its records, if that is given.
    Batches(Vec<(Option<u32>, Bytes)>),
    /// `NEW PRODUCER`: stores nothing, and issues the id of an idempotent producer.
    NewProducer,
    /// `ID .. BATCHES`: uncompressed batches of an idempotent producer, each with its partition.
    Idempotent { topic_id: Uuid, batches: Vec<(u32, Bytes)> },
}

/// A record as Kafka clients send it.
#[derive(Clone, Debug, PartialEq)]
pub struct ProducedRecord {
    /// The record's key. With `NONE` or `NULL`, the record has no key.
    pub key: Value,
    /// The record's value. With `NONE` or `NULL`, the record has no value.
    pub value: Value,
    /// The headers in order. Names may repeat.
    pub headers: Vec<(String, Value)>,
    /// Milliseconds since the epoch, or -1 for no timestamp. `None` means the current time.
    pub timestamp: Option<i64>,
    /// The partition to append to. With `None`, the key determines the partition.
    pub partition: Option<u32>,
}

/// A statement of a consumer that commits its offsets itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consume {
    pub topic: TopicName,
    /// The `ID` clause: the statement fails if the topic has another id.
    pub id: Option<Uuid>,
    pub step: ConsumeStep,
}

/// What a [`Consume`] statement does. No list names a partition twice.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
pub enum ConsumeStep {
    /// `READ OFFSETS`.
    Offsets {
        partition: Option<u32>,
        /// The Kafka group whose committed offsets are wanted.
        group: Option<String>,
        /// The append time whose offsets are wanted.
        since: Option<PointInTime>,
    },
    /// `READ BATCHES`.
    Batches {
        /// Partitions with the first offset to read. Earlier entries are served first.
        offsets: Vec<(u32, i64)>,
        max_bytes: Option<usize>,
        wait: Option<Duration>,
    },
    /// `COMMIT GROUP`.
    Commit { group: String, moves: Vec<OffsetMove> },
}

/// A change of a committed offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetMove {
    pub partition: u32,
    /// The offset that the group must have. `None` if it must have none.
    pub from: Option<i64>,
    pub to: i64,
}

impl ProducedRecord {
    fn literal(&self) -> Value {
        let header = |(key, value): (String, Value)| Value::object([("key", key.into()), ("value", value)]);
        let headers = self.headers.iter().cloned();
        let headers = match &self.headers[..] {
            [] => Value::None,
            all if all.is_sorted_by(|a, b| a.0 < b.0) => Value::Object(headers.collect()),
            _ => Value::Array(headers.map(header).collect()),
        };
        Value::object([
            ("headers", headers),
            ("key", self.key.clone()),
            ("partition", self.partition.into()),
            ("timestamp", self.timestamp.into()),
            ("value", self.value.clone()),
        ])
    }
}

fn array<T>(items: &[T], literal: impl Fn(&T) -> Value) -> Value {
    Value::Array(items.iter().map(literal).collect())
}

impl Display for Produce {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "PRODUCE INTO {} ", self.topic)?;
        match &self.records {
            ProducedRecords::One(record) => record.literal().fmt(f),
            ProducedRecords::Many(records) => array(records, ProducedRecord::literal).fmt(f),
            ProducedRecords::Batches(batches) => {
                let rows = array(batches, |(partition, batch)| {
                    Value::Array(vec![(*partition).into(), Value::Bytes(batch.clone())])
                });
                write!(f, "BATCHES {rows}")
            }
            ProducedRecords::NewProducer => f.write_str("NEW PRODUCER"),
            ProducedRecords::Idempotent { topic_id, batches } => {
                let rows = array(batches, |(partition, batch)| {
                    Value::Array(vec![(*partition).into(), Value::Bytes(batch.clone())])
                });
                write!(f, "ID {} BATCHES {rows}", Value::Uuid(*topic_id))
            }
        }
    }
}

impl Display for Consume {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.step {
            ConsumeStep::Offsets { .. } => write!(f, "READ OFFSETS FROM {}", self.topic)?,
            ConsumeStep::Batches { .. } => write!(f, "READ BATCHES FROM {}", self.topic)?,
            ConsumeStep::Commit { group, .. } => write!(f, "COMMIT GROUP {} ON {}", Quoted(group), self.topic)?,
        }
        clause(f, "ID", self.id.map(Value::Uuid))?;
        match &self.step {
            ConsumeStep::Offsets {
                partition,
                group,
                since,
            } => {
                clause(f, "PARTITION", *partition)?;
                clause(f, "FOR GROUP", group.as_deref().map(Quoted))?;
                clause(f, "SINCE", *since)
            }
            ConsumeStep::Batches {
                offsets,
                max_bytes,
                wait,
            } => {
                let rows = array(offsets, |&(partition, offset)| {
                    Value::Array(vec![partition.into(), offset.into()])
                });
                write!(f, " OFFSETS {rows}")?;
                clause(f, "MAX BYTES", *max_bytes)?;
                clause(f, "WAIT", wait.map(duration_text))
            }
            ConsumeStep::Commit { moves, .. } => {
                let rows = array(moves, |one| {
                    Value::Array(vec![one.partition.into(), one.from.into(), one.to.into()])
                });
                write!(f, " OFFSETS {rows}")
            }
        }
    }
}
