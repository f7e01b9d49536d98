//! CREATE and INSERT, and appends by other ports ([`MessageWriter::prepare`]).
//!
//! The messages of a statement are appended with one command per partition, so their positions are consecutive. They
//! form one batch, or several batches if a single batch would exceed the topic's limit.

use super::super::error::ErrorKind;
use super::super::json::Document;
use super::super::value::{Object, Value, prune};
use super::check_writable;
use super::compaction::message_key;
use super::document_batches::{DocumentBatches, EncodedMessage};
use super::leader_retry::{LeaderRetry, explain_by_drop, with_commit_timeout};
use super::outcome::{Outcome, ResultRecord};
use super::placement::Placement;
use broker::{AppendBatch, AppendError, Appended, Broker};
use cluster::catalog::Topic;
use cluster::raft::ProposeError;
use connections::ResponseReservation;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A message with more bytes of text than this is encoded on a blocking thread, so that it does not delay other tasks.
const MAX_INLINE_BYTES: usize = 256 << 10;

/// A statement splits its messages into batches that fit the topic's size limit. If that limit is below this many
/// bytes, this value is used instead, to leave room for the batch header. Each message must still fit the topic's
/// limit.
const MIN_BATCH_LIMIT: usize = 64 << 10;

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
        let mut batches = DocumentBatches::default();
        for value in &mut values {
            prune(value);
            let document = Document::encode(value, &[], limit).ok_or_else(|| too_large(topic, limit))?;
            let key = message_key(topic, value)?;
            let partition = self.placement.partition(topic, key.as_deref(), value);
            batches.add(
                topic,
                &EncodedMessage {
                    partition,
                    key,
                    document,
                    limit: limit.max(MIN_BATCH_LIMIT),
                },
            )?;
        }
        let (batches, locations) = batches.build()?;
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
    /// The message is too large or lacks its key, or this node takes no writes.
    pub async fn prepare(
        &self,
        topic: &Topic,
        partition: Option<u32>,
        mut value: Object,
        names: Vec<String>,
        byte_names: Vec<String>,
    ) -> Result<EncodedMessage, ErrorKind> {
        check_writable(&self.broker)?;
        prune(&mut value);
        let large = text_bytes(&value) > MAX_INLINE_BYTES;
        let limit = self.max_message_bytes(topic);
        let key = message_key(topic, &value)?;
        let partition = partition.unwrap_or_else(|| self.placement.partition(topic, key.as_deref(), &value));
        let encode = move || Document::encode_in_order(&value, names.iter(), &byte_names, limit);
        let document = if large {
            let encoded = storage::threads::blocking(encode).await;
            encoded.map_err(|error| ErrorKind::Internal(format!("the message was not encoded: {error}")))?
        } else {
            encode()
        };
        let document = document.ok_or_else(|| too_large(topic, limit))?;
        Ok(EncodedMessage {
            partition,
            key,
            document,
            limit,
        })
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
