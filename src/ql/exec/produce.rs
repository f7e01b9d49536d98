//! PRODUCE: appends a record with a raw key, value and headers, as a Kafka producer would.

use super::super::ast::Produce;
use super::super::error::ErrorKind;
use super::super::value::Value;
use super::append::batch;
use super::compaction::key_required;
use super::message::{key_bytes, record_value};
use super::outcome::{Outcome, ResultRecord};
use super::start::partitions;
use super::{MessageWriter, check_writable, too_large};
use cluster::catalog::Topic;
use record::{BatchBuilder, BatchLimits, NewRecord, RecordReader};

/// Encodes a TessariQL value as a record's key, value or header value. Returns `None` for `NULL` and `NONE`.
fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::None | Value::Null => None,
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Bytes(bytes) => Some(bytes.to_vec()),
        // Serializing to JSON can't fail, because a value's objects have string keys, and its numbers are finite.
        other => Some(serde_json::to_vec(other).unwrap_or_default()),
    }
}

impl MessageWriter {
    /// Appends a record and returns it with its position.
    pub(super) async fn produce(&self, topic: &Topic, record: Produce) -> Result<Outcome, ErrorKind> {
        check_writable(&self.broker)?;
        let compacts = topic.cleanup.policy.compacts();
        let key = if compacts && topic.by.is_some() {
            // Encode the key as the CREATE statement does, so that a tombstone has the same key bytes as the message
            // that it should delete.
            key_bytes(&record.key)
        } else {
            bytes(&record.key)
        };
        if compacts && key.is_none() {
            return Err(key_required(topic, "give the field key a value"));
        }
        let value = bytes(&record.value);
        let partition = match record.partition {
            Some(_) => partitions(topic, record.partition)?.start,
            None => self.placement.partition_of_key(topic, key.as_deref()),
        };
        let header_values: Vec<_> = record.headers.values().map(bytes).collect();
        let header_names = record.headers.keys().map(String::as_str);
        let headers: Vec<_> = header_names.zip(header_values.iter().map(Option::as_deref)).collect();
        let mut builder = BatchBuilder::new();
        let new = NewRecord {
            timestamp: self.broker.now_ms(),
            key: key.as_deref(),
            value: value.as_deref(),
            headers: &headers,
        };
        let invalid = |error: &dyn std::fmt::Display| ErrorKind::InvalidValue(error.to_string());
        builder.push(new).map_err(|error| invalid(&error))?;
        let mut batch = batch(topic, partition, builder)?;
        batch.log_append_time = topic.log_append_time;
        let limit = self.max_message_bytes(topic);
        if batch.bytes.len() > limit {
            return Err(too_large(topic, limit));
        }

        let stored = batch.bytes.clone();
        let appended = self.store(&[batch]).await?.remove(0);
        let unknown = || ErrorKind::OutcomeUnknown("the response is incomplete".to_owned());
        let reader = RecordReader::new(&stored, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES);
        let mut reader = reader.map_err(|error| invalid(&error))?;
        let header = *reader.header();
        let record = reader.next().map_err(|error| invalid(&error))?.ok_or_else(unknown)?;
        let value = record_value(&record, &header);
        let partition = (topic.partitions.len() > 1).then_some(partition);
        let record = ResultRecord::message(topic, partition, appended.base_offset, appended.append_ms, value);
        Ok(Outcome::messages(vec![record]))
    }
}
