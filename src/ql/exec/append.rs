//! CREATE and INSERT, and appends by other ports ([`MessageWriter::prepare`]).
//!
//! The messages of a statement are appended with one command per partition, so their positions are consecutive. They
//! form one batch, or several batches if a single batch would exceed the topic's limit.

use super::super::error::ErrorKind;
use super::super::json::{Document, TYPES_HEADER};
use super::super::value::{Object, Value, prune};
use super::check_writable;
use super::compaction::message_key;
use super::leader_retry::{LeaderRetry, explain_by_drop, with_commit_timeout};
use super::outcome::{Outcome, ResultRecord};
use super::placement::Placement;
use broker::{AppendBatch, AppendError, Appended, Broker};
use cluster::catalog::Topic;
use cluster::raft::ProposeError;
use connections::ResponseReservation;
use record::{BatchBuilder, BatchHeader, NewRecord};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::clock::own_ms;
use storage::ids::PartitionId;

/// A message with more bytes of text than this is encoded on a blocking thread, so that it does not delay other tasks.
const MAX_INLINE_BYTES: usize = 256 << 10;

/// A statement splits its messages into batches that fit the topic's size limit. If that limit is below this many
/// bytes, this value is used instead, to leave room for the batch header. Each message must still fit the topic's
/// limit.
const MIN_BATCH_LIMIT: usize = 64 << 10;
/// The highest size limit, in bytes, for a batch that a statement builds, even if the topic allows more. Consumers
/// based on librdkafka get stuck at a batch of 100 MB.
const MAX_BATCH_LIMIT: usize = 16 << 20;
/// Maximum bytes that a record needs besides its key, its value and the value of its `tessari.types` header: the length
/// and number fields, and that header's name.
const RECORD_OVERHEAD: usize = 64;

/// Turns values into batches, and appends them.
pub struct MessageWriter {
    pub(super) broker: Arc<Broker>,
    pub(super) placement: Placement,
    /// The maximum size of a message, for topics that set no limit.
    max_message_bytes: u32,
}

impl MessageWriter {
    pub(super) fn new(broker: Arc<Broker>, max_message_bytes: u32) -> Self {
        let placement = Placement::default();
        Self {
            broker,
            placement,
            max_message_bytes,
        }
    }

    /// Appends messages and returns them with their positions, in the order given.
    pub(super) async fn append(
        &self,
        topic: &Topic,
        mut values: Vec<Object>,
        memory: &ResponseReservation,
    ) -> Result<Outcome, ErrorKind> {
        check_writable(&self.broker)?;
        let limit = self.max_message_bytes(topic);
        // The parser has reserved the memory of the values and their JSON, but not that of their types.
        let paths = values.iter().map(|value| Document::paths_bytes(value, limit));
        let paths = paths.sum::<Option<usize>>().ok_or_else(|| too_large(topic, limit))?;
        memory.reserve(2 * paths).await?;
        // The batches to append, each with its partition. The batches of one partition are in message order.
        let mut builders: Vec<(u32, BatchBuilder)> = Vec::new();
        // For each partition, the index of the batch that is currently being filled, in the list above.
        let mut open: BTreeMap<u32, usize> = BTreeMap::new();
        // For each message, the index of its batch and its index within that batch.
        let mut locations = Vec::with_capacity(values.len());
        for value in &mut values {
            prune(value);
            let document = Document::encode(value, &[], limit).ok_or_else(|| too_large(topic, limit))?;
            let key = message_key(topic, value)?;
            let key = key.as_deref();
            let partition = self.placement.partition(topic, key, value);
            let at = match open.get(&partition).copied() {
                Some(at) if has_capacity(&builders[at].1, key, &document, limit) => at,
                _ => {
                    builders.push((partition, document_batch()));
                    open.insert(partition, builders.len() - 1);
                    builders.len() - 1
                }
            };
            let builder = &mut builders[at].1;
            locations.push((at, i64::from(builder.count())));
            push(builder, key, &document)?;
        }

        let build = |(index, builder)| batch(topic, index, builder);
        let batches: Vec<_> = builders.into_iter().map(build).collect::<Result<_, _>>()?;
        let appended = self.store(&batches).await?;
        let records = locations.into_iter().zip(values).map(|((at, index_in_batch), value)| {
            let offset = appended[at].base_offset + index_in_batch;
            let time = appended[at].log_append_time;
            let partition = (topic.partitions.len() > 1).then_some(batches[at].partition.index);
            ResultRecord::message(topic, partition, offset, time, Value::Object(value))
        });
        Ok(Outcome::messages(records.collect()))
    }

    /// Stores the batches of a statement, which are all for one topic. Returns where each batch was appended, or fails
    /// if any batch was not stored.
    pub(super) async fn store(&self, batches: &[AppendBatch]) -> Result<Vec<Appended>, ErrorKind> {
        let mut batches = batches.to_vec();
        self.broker.recompressor.compress_built(&mut batches).await;
        let results = with_commit_timeout(&self.broker, self.append_with_retry(&batches)).await?;
        let partitions: Vec<u32> = batches.iter().map(|batch| batch.partition.index).collect();
        match failure(&partitions, &results) {
            Some(failure) => Err(explain_by_drop(&self.broker, batches[0].partition.topic, failure)),
            None => Ok(results.into_iter().flatten().collect()),
        }
    }

    /// Maximum size of a message of this topic, as JSON.
    pub fn max_message_bytes(&self, topic: &Topic) -> usize {
        topic.max_bytes.unwrap_or(self.max_message_bytes) as usize
    }

    /// Encodes a message as CREATE does, but with its fields in the order of `names`. If `partition` is `None`, the
    /// message's value determines the partition. The caller must have checked the permission to append. `byte_names`
    /// lists the fields whose original names are not text, and were converted to hex by [`byte_name`].
    ///
    /// [`byte_name`]: crate::json::byte_name
    ///
    /// # Errors
    /// The message is too large or lacks its key, this node takes no writes, or the partition does not exist.
    pub async fn prepare(
        &self,
        topic: &Arc<Topic>,
        partition: Option<u32>,
        mut value: Object,
        names: Vec<String>,
        byte_names: Vec<String>,
    ) -> Result<AppendBatch, ErrorKind> {
        check_writable(&self.broker)?;
        prune(&mut value);
        let large = text_bytes(&value) > MAX_INLINE_BYTES;
        let limit = self.max_message_bytes(topic);
        let key = message_key(topic, &value)?;
        let partition = partition.unwrap_or_else(|| self.placement.partition(topic, key.as_deref(), &value));
        let topic = topic.clone();
        let encode = move || {
            let mut builder = document_batch();
            let document = Document::encode_in_order(&value, names.iter(), &byte_names, limit);
            let document = document.ok_or_else(|| too_large(&topic, limit))?;
            push(&mut builder, key.as_deref(), &document)?;
            batch(&topic, partition, builder)
        };
        if large {
            let encoded = storage::threads::blocking(encode).await;
            encoded.map_err(|error| ErrorKind::Internal(format!("the message was not encoded: {error}")))?
        } else {
            encode()
        }
    }

    /// Appends batches, and retries those that were refused for lack of a leader. Retries can't reorder batches: within
    /// one partition, an attempt refuses either all batches or none.
    async fn append_with_retry(&self, batches: &[AppendBatch]) -> Vec<Result<Appended, AppendError>> {
        let mut retry = LeaderRetry::new(&self.broker);
        let mut results = self.broker.appender.append(batches.to_vec()).await.await;
        loop {
            let refused =
                |at: &usize| matches!(results[*at], Err(AppendError::Propose(ProposeError::NotLeader { .. })));
            let left: Vec<usize> = (0..results.len()).filter(refused).collect();
            let Some(Err(error)) = left.first().map(|at| &results[*at]) else {
                return results;
            };
            let why = explain_by_drop(&self.broker, batches[0].partition.topic, error.clone().into());
            if !retry.wait_for_retry(&why).await {
                return results;
            }
            let again = left.iter().filter_map(|at| batches.get(*at).cloned()).collect();
            for (at, result) in left.iter().zip(self.broker.appender.append(again).await.await) {
                results[*at] = result;
            }
        }
    }
}

/// Whether another message fits into the batch.
fn has_capacity(builder: &BatchBuilder, key: Option<&[u8]>, document: &Document, limit: usize) -> bool {
    let types = document.types.as_ref().map_or(0, Vec::len);
    let record = key.map_or(0, <[u8]>::len) + document.json.len() + types + RECORD_OVERHEAD;
    builder.uncompressed_len() + record <= limit.clamp(MIN_BATCH_LIMIT, MAX_BATCH_LIMIT)
}

/// The statement's error, or `None` if all its batches were stored. `partitions` gives the partition index for each
/// entry of `results`.
fn failure(partitions: &[u32], results: &[Result<Appended, AppendError>]) -> Option<ErrorKind> {
    let errors = || results.iter().filter_map(|result| result.as_ref().err());
    // If the outcome of any batch is unknown, the outcome of the whole statement is unknown.
    let unknown = errors().find(|error| matches!(error, AppendError::Propose(ProposeError::Unknown(_))));
    let error = unknown.or_else(|| errors().next())?;
    if results.iter().all(Result::is_err) {
        return Some(error.clone().into());
    }
    let failed = partitions.iter().zip(results).filter(|(_, result)| result.is_err());
    let failed: BTreeSet<u32> = failed.map(|(partition, _)| *partition).collect();
    let all: BTreeSet<u32> = partitions.iter().copied().collect();
    Some(ErrorKind::OutcomeUnknown(format!(
        "{} of {} partitions stored their messages, others failed: {error}",
        all.len() - failed.len(),
        all.len()
    )))
}

/// The error for a message that exceeds its topic's limit.
pub fn too_large(topic: &Topic, limit: usize) -> ErrorKind {
    ErrorKind::TopicMessageTooLarge {
        topic: topic.name.clone(),
        limit: limit as u64,
    }
}

/// Size of the strings, byte strings and names in a message's fields.
fn text_bytes(value: &Object) -> usize {
    let text = |(name, value): (&String, &Value)| match value {
        Value::String(text) => name.len() + text.len(),
        Value::Bytes(bytes) => name.len() + bytes.len(),
        _ => name.len(),
    };
    value.iter().map(text).sum()
}

/// A builder for a batch of TessariQL documents, with the current time as its timestamp.
fn document_batch() -> BatchBuilder {
    BatchBuilder::new()
        .attributes(BatchHeader::DOCUMENTS)
        .append_time(own_ms())
}

fn push(builder: &mut BatchBuilder, key: Option<&[u8]>, document: &Document) -> Result<(), ErrorKind> {
    let types = document.types.as_deref().map(|types| (TYPES_HEADER, Some(types)));
    let record = NewRecord {
        key,
        value: Some(&document.json),
        headers: types.as_slice(),
        ..NewRecord::default()
    };
    builder
        .push(record)
        .map_err(|error| ErrorKind::InvalidValue(error.to_string()))
}

/// Builds a batch for the partition `index`. Its records get their append time as their timestamp.
fn batch(topic: &Topic, index: u32, builder: BatchBuilder) -> Result<AppendBatch, ErrorKind> {
    let internal = |error: &dyn std::fmt::Display| ErrorKind::Internal(format!("the batch was not built: {error}"));
    let range = topic.partitions.get(index as usize).copied();
    let bytes = builder.build().map_err(|error| internal(&error))?;
    Ok(AppendBatch {
        partition: PartitionId { topic: topic.id, index },
        range: range.ok_or_else(|| internal(&"no such partition"))?,
        header: BatchHeader::parse(&bytes).map_err(|error| internal(&error))?,
        bytes,
        log_append_time: true,
        resumes: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use partition_log::Offset;
    use std::assert_matches;

    fn stored() -> Result<Appended, AppendError> {
        Ok(Appended {
            base_offset: Offset(0),
            log_append_time: 0,
            append_ms: 0,
            id_ms: 0,
            log_start: Offset(0),
        })
    }

    #[test]
    fn one_unknown_batch_makes_the_statement_unknown() {
        let unknown = || Err(AppendError::Propose(ProposeError::Unknown("cut off")));
        let refused = || Err(AppendError::Propose(ProposeError::NoSpace));
        assert_eq!(failure(&[0, 1, 0], &[stored(), stored(), stored()]), None);
        assert_matches!(
            failure(&[0, 1], &[refused(), refused()]),
            Some(ErrorKind::Unavailable(_))
        );
        assert_matches!(
            failure(&[0, 1], &[refused(), unknown()]),
            Some(ErrorKind::OutcomeUnknown(_))
        );
        // Two of the batches are for partition 1.
        assert_eq!(
            failure(&[0, 1, 1], &[stored(), refused(), refused()]),
            Some(ErrorKind::OutcomeUnknown(
                "1 of 2 partitions stored their messages, others failed: the disk is full; nothing is stored until \
                 space is freed"
                    .to_owned()
            ))
        );
    }
}
