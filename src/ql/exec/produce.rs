//! PRODUCE: appends records with raw keys, values and headers, as a Kafka producer would.
//!
//! All records are checked before any is stored. Those of one partition are stored atomically, and in order.

mod idempotent;

use super::compaction::key_required;
use super::message::{self, key_bytes, record_value};
use super::outcome::{Outcome, ResultRecord};
use super::start::partitions;
use super::{Engine, MessageWriter, OBJECT_BYTES, check_writable, too_large};
use crate::MessagePosition;
use crate::ast::{Produce, ProducedRecord, ProducedRecords};
use crate::error::{Code, ErrorKind};
use crate::value::Value;
use broker::{AppendBatch, Appended, MAX_AHEAD_MS};
use bytes::{BufMut, Bytes};
use cluster::catalog::Topic;
use connections::{NoMemory, ResponseReservation};
use record::{
    BatchHeader, BatchLimits, Compression, CopiedBatch, CopiedRecord, HeaderView, Offset, RecordBatchError,
    RecordReader, TimestampType, Validated,
};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use storage::ids::PartitionId;

/// Adds the record's number to `error` if the record is invalid. `accepted` records come before it.
fn refusal_at(accepted: usize, error: ErrorKind) -> ErrorKind {
    if error.code() != Code::Invalid {
        return error;
    }
    ErrorKind::RefusedRecord {
        number: accepted + 1,
        cause: Box::new(error),
    }
}

/// Encodes a TessariQL value as a record's key, value or header value. Returns `None` for `NULL` and `NONE`. Subtracts
/// the size of JSON from `left`, and fails as soon as it would exceed that.
pub(super) fn encode(value: &Value, left: &mut usize) -> serde_json::Result<Option<Vec<u8>>> {
    Ok(match value {
        Value::None | Value::Null => None,
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Bytes(bytes) => Some(bytes.to_vec()),
        other => {
            let mut json = Vec::new();
            serde_json::to_writer((&mut json).limit(*left).writer(), other)?;
            *left -= json.len();
            Some(json)
        }
    })
}

fn invalid(error: impl Display) -> ErrorKind {
    ErrorKind::InvalidValue(error.to_string())
}

/// Appends records. Returns a single record with its position, or else the positions in each partition.
pub(super) async fn produce(
    engine: &Engine,
    topic: &Arc<Topic>,
    records: ProducedRecords,
    memory: &Arc<ResponseReservation>,
) -> Result<Outcome, ErrorKind> {
    check_writable(&engine.broker)?;
    let now_ms = engine.broker.confirmed_now_ms().await;
    let batcher = ProduceBatcher {
        writer: engine.writer.clone(),
        topic: topic.clone(),
        memory: memory.clone(),
        now_ms,
        keyless_partition: None,
        batches: BTreeMap::new(),
        count: 0,
    };
    match records {
        ProducedRecords::NewProducer => idempotent::new_producer(engine, topic).await,
        ProducedRecords::Idempotent { topic_id, batches } => {
            idempotent::append(engine, batcher, topic_id, batches).await
        }
        ProducedRecords::One(record) => produce_one(engine, batcher, &record).await,
        ProducedRecords::Many(records) => {
            produce_many(engine, batcher, move |batcher| {
                records.iter().try_for_each(|record| batcher.add_literal(record))
            })
            .await
        }
        ProducedRecords::Batches(batches) => {
            produce_many(engine, batcher, move |batcher| {
                let mut batches = batches.iter();
                batches.try_for_each(|(index, batch)| batcher.add_batch(*index, batch))
            })
            .await
        }
    }
}

/// Appends the records that `add` gives to the batcher. It runs on a blocking thread, since they may be many.
async fn produce_many(
    engine: &Engine,
    mut batcher: ProduceBatcher,
    add: impl FnOnce(&mut ProduceBatcher) -> Result<(), ErrorKind> + Send + 'static,
) -> Result<Outcome, ErrorKind> {
    let built = storage::threads::blocking(move || {
        add(&mut batcher).map_err(|error| refusal_at(batcher.count, error))?;
        batcher.build()
    });
    let batches = storage::threads::finished(built).await?;
    let appended = engine.writer.store(&batches).await?;
    Ok(Outcome::Value(positions(&batches, &appended)))
}

async fn produce_one(
    engine: &Engine,
    mut batcher: ProduceBatcher,
    record: &ProducedRecord,
) -> Result<Outcome, ErrorKind> {
    batcher.add_literal(record)?;
    let batches = batcher.build()?;
    let ProduceBatcher { topic, memory, .. } = batcher;
    let mut reader = RecordReader::new(&batches[0].bytes, 0).map_err(invalid)?;
    let record = reader.next().map_err(invalid)?;
    memory
        .reserve(record.map_or(0, |record| message::memory(&record, &batches[0].header)))
        .await?;
    let value = record.map(|record| record_value(&record, &batches[0].header));
    let appended = engine.writer.store(&batches).await?.remove(0);
    let partition = (topic.partitions.len() > 1).then_some(batches[0].partition.index);
    let mut record = ResultRecord::message(
        &topic,
        partition,
        appended.base_offset,
        appended.append_ms,
        value.into(),
    );
    record.is_kafka = true;
    Ok(Outcome::messages(vec![record]))
}

/// The first and last position that the batches got in each partition.
fn positions(batches: &[AppendBatch], appended: &[Appended]) -> Value {
    let mut ranges = BTreeMap::new();
    for (batch, appended) in batches.iter().zip(appended) {
        let end = appended.base_offset + batch.header.offset_count();
        ranges
            .entry(batch.partition.index)
            .or_insert(appended.base_offset..end)
            .end = end;
    }
    let rows = ranges.into_iter().map(|(partition, offsets)| {
        Value::object([
            ("first", MessagePosition::of(offsets.start).into()),
            ("last", MessagePosition::before(offsets.end).into()),
            ("partition", partition.into()),
        ])
    });
    Value::Array(rows.collect())
}

/// Checks the records of one statement, and sorts them into batches that their topic accepts.
struct ProduceBatcher {
    writer: Arc<MessageWriter>,
    topic: Arc<Topic>,
    memory: Arc<ResponseReservation>,
    now_ms: i64,
    /// The partition of all records that have neither a key nor a partition, so that they keep their order.
    keyless_partition: Option<u32>,
    /// The batches of each partition, each with the offset of its next record.
    batches: BTreeMap<u32, Vec<(CopiedBatch, Offset)>>,
    /// The number of accepted records. After an error, the number of records before the refused one.
    count: usize,
}

impl ProduceBatcher {
    fn build(&mut self) -> Result<Vec<AppendBatch>, ErrorKind> {
        let mut built = Vec::new();
        for (index, batches) in std::mem::take(&mut self.batches) {
            for (batch, _) in batches {
                built.push(self.append_batch(index, batch.build())?);
            }
        }
        Ok(built)
    }

    fn append_batch(&self, index: u32, bytes: Bytes) -> Result<AppendBatch, ErrorKind> {
        let header = BatchHeader::parse(&bytes).map_err(invalid)?;
        Ok(AppendBatch {
            partition: PartitionId::new(self.topic.id.0, index),
            range: self.topic.partitions[index as usize],
            header,
            bytes,
            log_append_time: self.topic.log_append_time,
            resumes: self.topic.gaps.may_resume(index, header.producer_id),
        })
    }

    fn add_literal(&mut self, record: &ProducedRecord) -> Result<(), ErrorKind> {
        let limit = self.writer.max_message_bytes(&self.topic);
        let mut left = limit;
        let mut bytes = |value| encode(value, &mut left).map_err(|_| too_large(&self.topic, limit));
        let key = if self.topic.cleanup.policy.compacts() && self.topic.by.is_some() {
            // Encode the key as the CREATE statement does, so that a tombstone has the same key bytes as the message
            // that it should delete.
            key_bytes(&record.key)
        } else {
            bytes(&record.key)?
        };
        let value = bytes(&record.value)?;
        let headers = record.headers.iter().map(|(key, value)| Ok((key, bytes(value)?)));
        let headers: Vec<_> = headers.collect::<Result<_, ErrorKind>>()?;
        let headers = headers.iter().map(|(key, value)| HeaderView {
            key: key.as_bytes(),
            value: value.as_deref(),
        });
        let encoded = CopiedRecord {
            offset: Offset(0),
            timestamp: record.timestamp.unwrap_or(self.now_ms),
            timestamp_type: TimestampType::CreateTime,
            key: key.as_deref(),
            value: value.as_deref(),
            headers: headers.collect(),
            compression: Compression::None,
        };
        self.add(record.partition, encoded)
    }

    fn add_batch(&mut self, partition: Option<u32>, batch: &[u8]) -> Result<(), ErrorKind> {
        let header = BatchHeader::parse(batch).map_err(invalid)?;
        if header.attributes != 0 || header.producer_id != -1 {
            return Err(invalid(
                "its batch must have no compression, other attribute or producer id",
            ));
        }
        self.validate(batch)?;
        let memory = self.memory.clone();
        let mut scratch = memory.scratch();
        let mut records = RecordReader::new(batch, 0).map_err(invalid)?;
        while let Some(record) = records.next().map_err(invalid)? {
            let header_bytes = record.headers.len() * size_of::<HeaderView<'_>>();
            if header_bytes > OBJECT_BYTES && !scratch.try_grow_to(header_bytes) {
                return Err(NoMemory::Busy.into());
            }
            self.add(partition, CopiedRecord::of(record, &header))?;
        }
        Ok(())
    }

    /// Checks a batch's form as the Kafka port does, but not its size.
    fn validate(&mut self, batch: &[u8]) -> Result<Validated, ErrorKind> {
        let limits = BatchLimits {
            max_batch_bytes: usize::MAX,
            ..BatchLimits::default()
        };
        match record::validate(batch, &limits) {
            Ok(valid) => Ok(valid),
            Err(RecordBatchError::Record { index, fault }) => {
                self.count += index as usize;
                Err(invalid(fault))
            }
            Err(error) => Err(invalid(error)),
        }
    }

    fn add(&mut self, partition: Option<u32>, mut record: CopiedRecord<'_>) -> Result<(), ErrorKind> {
        self.check(record.key, record.timestamp)?;
        let topic = &self.topic;
        let place = || self.writer.placement.partition_of_key(topic, record.key);
        let partition = match (partition, record.key) {
            (Some(_), _) => partitions(topic, partition)?.start,
            (None, Some(_)) => place(),
            (None, None) => *self.keyless_partition.get_or_insert_with(place),
        };
        let limit = self.writer.max_message_bytes(topic);
        let batches = self.batches.entry(partition).or_default();
        let is_added = batches.last_mut().is_some_and(|(batch, next)| {
            record.offset = *next;
            *next += 1;
            batch.has_space(&record, limit.min(Produce::MAX_SHARED_BATCH_BYTES)) && batch.try_push(&record)
        });
        if !is_added {
            self.memory.try_reserve(OBJECT_BYTES)?;
            record.offset = Offset(0);
            let batch = CopiedBatch::new(&record);
            if batch.uncompressed_len() > limit {
                return Err(too_large(topic, limit));
            }
            batches.push((batch, Offset(1)));
        }
        self.count += 1;
        Ok(())
    }

    /// Applies the rules that the Kafka port has for a record.
    fn check(&self, key: Option<&[u8]>, timestamp: i64) -> Result<(), ErrorKind> {
        let topic = &self.topic;
        if self.count == Produce::MAX_RECORDS {
            return Err(invalid(format_args!(
                "a statement takes at most {} records",
                self.count
            )));
        }
        if key.is_none() && topic.cleanup.policy.compacts() {
            return Err(key_required(topic, "give the field key a value"));
        }
        if topic.log_append_time || timestamp == -1 {
            return Ok(());
        }
        let (limit, side) = if timestamp > self.now_ms {
            (topic.max_ahead_ms.unwrap_or(MAX_AHEAD_MS), "after")
        } else {
            (topic.max_behind_ms.unwrap_or(u64::MAX), "before")
        };
        if timestamp.abs_diff(self.now_ms) > limit {
            return Err(invalid(format_args!(
                "the timestamp {timestamp} is over {limit} ms {side} the store's time (message.timestamp.{side}.max.ms)"
            )));
        }
        Ok(())
    }
}
