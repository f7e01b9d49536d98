//! Reads a dead-letter topic up to the end that it had when it was opened, and commits the progress.

use super::progress::Progress;
use crate::config::KafkaProperties;
use crate::engine::EngineError;
use crate::inspector::{PartitionReader, QUERY_TIMEOUT};
use crate::record::Record;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::{Message, Offset, TopicPartitionList};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Reads the records of a dead-letter topic that no earlier redrive has finished.
pub(super) struct DeadLetterReader {
    consumer: PartitionReader,
    topic: Arc<str>,
    /// The progress in each partition, by its number.
    pub progress: BTreeMap<i32, Progress>,
    /// The partitions that still have unread records.
    pub unread: BTreeSet<i32>,
}

impl DeadLetterReader {
    /// Looks up the progress of `group` and the end of each partition, and starts reading. Blocks the thread.
    pub fn open(kafka: &KafkaProperties, group: &str, topic: &str) -> Result<Self, EngineError> {
        let consumer = PartitionReader::new(kafka, group)?;
        let mut begins = TopicPartitionList::new();
        let mut progress = BTreeMap::new();
        let mut unread = BTreeSet::new();
        for commit in consumer.commits(topic)?.elements() {
            let number = commit.partition();
            let (first, end) = consumer.fetch_watermarks(topic, number, QUERY_TIMEOUT)?;
            let restored = match commit.offset() {
                // An offset beyond the end belongs to a deleted topic.
                Offset::Offset(offset @ 0..) if offset <= end => {
                    Progress::restore(first..end, offset, commit.metadata())
                }
                _ => Progress::restore(first..end, 0, ""),
            };
            if restored.frontier() < end {
                begins.add_partition_offset(topic, number, Offset::Offset(restored.frontier()))?;
                unread.insert(number);
            }
            progress.insert(number, restored);
        }
        consumer.assign(&begins)?;
        Ok(Self {
            consumer,
            topic: topic.into(),
            progress,
            unread,
        })
    }

    /// The next record, or `None` if none arrives within `timeout`.
    pub fn next(&mut self, timeout: Duration) -> Result<Option<Record>, EngineError> {
        let (partition, next, record) = match self.consumer.poll(timeout) {
            None => return Ok(None),
            Some(Err(KafkaError::PartitionEOF(partition))) => (partition, i64::MAX, None),
            Some(Err(e)) => {
                return match EngineError::from(e) {
                    denied @ EngineError::Denied(_) => Err(denied),
                    // Only log errors other than a denial, because the Kafka client recovers from them by itself.
                    EngineError::Client(reason) | EngineError::Uncommitted(reason) => {
                        tracing::warn!("{}: {reason}", self.topic);
                        Ok(None)
                    }
                };
            }
            Some(Ok(message)) => {
                let record = Record::copy(&self.topic, &message);
                (message.partition(), message.offset() + 1, Some(record))
            }
        };
        let Some(progress) = self
            .progress
            .get(&partition)
            .filter(|_| self.unread.contains(&partition))
        else {
            return Ok(None);
        };
        // The offsets just before the end may hold no record. So a record beyond the end, or an end-of-partition event,
        // also finishes the partition.
        if next >= progress.end {
            self.unread.remove(&partition);
        }
        Ok(record.filter(|record| record.offset < progress.end && !progress.is_finished(record.offset)))
    }

    /// Commits the progress of all partitions, even if it is unchanged: a starting connector may have renewed an
    /// earlier commit.
    pub fn commit(&self) -> Result<(), EngineError> {
        let mut list = TopicPartitionList::new();
        for (number, progress) in &self.progress {
            let mut entry = list.add_partition(&self.topic, *number);
            entry.set_offset(Offset::Offset(progress.frontier()))?;
            entry.set_metadata(progress.metadata());
        }
        Ok(self.consumer.commit(&list, CommitMode::Sync)?)
    }
}
