//! Reads a dead-letter topic up to the end that it had when it was opened, and commits the progress.

use super::group;
use crate::config::{ConnectorConfig, Purpose};
use crate::engine::EngineError;
use crate::record::Record;
use librdkafka::LoggingContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::{Message, Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time limit for a query of the first and last offsets.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the dead letters that still have to be copied back: from the redrive group's committed offsets, up to the end
/// that the dead-letter topic had when the reader was opened.
pub(super) struct DeadLetterReader {
    consumer: Arc<BaseConsumer<LoggingContext>>,
    topic: Arc<str>,
    /// The end offset of each partition that still has unread dead letters.
    open: BTreeMap<i32, i64>,
}

impl DeadLetterReader {
    /// Looks up each partition's committed offset and end offset, and starts reading. Blocks the thread.
    pub fn open(config: &ConnectorConfig, topic: &str) -> Result<Self, EngineError> {
        let consumer = consumer(config)?;
        let mut wanted = TopicPartitionList::new();
        wanted.add_partition_range(topic, 0, partitions(&consumer, topic)? - 1);
        let committed = consumer.committed_offsets(wanted, QUERY_TIMEOUT)?;
        let mut begins = TopicPartitionList::new();
        let mut open = BTreeMap::new();
        for partition in committed.elements() {
            partition.error()?;
            let number = partition.partition();
            let (first, end) = consumer.fetch_watermarks(topic, number, QUERY_TIMEOUT)?;
            let begin = match partition.offset() {
                Offset::Offset(offset) => offset.max(first),
                _ => first,
            };
            if begin < end {
                begins.add_partition_offset(topic, number, Offset::Offset(begin))?;
                open.insert(number, end);
            }
        }
        consumer.assign(&begins)?;
        Ok(Self {
            consumer,
            topic: topic.into(),
            open,
        })
    }

    /// Whether all dead letters were read.
    pub fn are_read(&self) -> bool {
        self.open.is_empty()
    }

    /// The next dead letter, or `None` if none arrives within `timeout`.
    pub fn next(&mut self, timeout: Duration) -> Result<Option<Record>, EngineError> {
        let (partition, next, dead_letter) = match self.consumer.poll(timeout) {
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
                let dead_letter = Record::copy(&self.topic, &message);
                (message.partition(), message.offset() + 1, Some(dead_letter))
            }
        };
        let Some(end) = self.open.get(&partition).copied() else {
            return Ok(None);
        };
        // The partition is finished once the consumer has reached `end`, the partition's end offset when reading began.
        // The offsets just before `end` may hold no record. So a record beyond `end`, or an end-of-partition event,
        // also finishes the partition.
        if next >= end {
            self.open.remove(&partition);
        }
        Ok(dead_letter.filter(|dead_letter| dead_letter.offset < end))
    }

    /// How many partitions a topic has.
    pub fn partitions(&self, topic: &str) -> Result<i32, EngineError> {
        partitions(&self.consumer, topic)
    }

    /// Commits `offsets`, which holds the offset of the next dead letter to read in each partition.
    pub fn commit(&self, offsets: &BTreeMap<i32, i64>) -> Result<(), EngineError> {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in offsets {
            list.add_partition_offset(&self.topic, *partition, Offset::Offset(*offset))?;
        }
        Ok(self.consumer.commit(&list, CommitMode::Sync)?)
    }
}

/// Creates a Kafka consumer that emits an event when it reaches the end of a partition.
pub(super) fn consumer(config: &ConnectorConfig) -> Result<Arc<BaseConsumer<LoggingContext>>, EngineError> {
    let mut client = config.kafka.client(Purpose::Consume);
    client
        .set("group.id", group(config))
        .set("enable.partition.eof", "true")
        .set("statistics.interval.ms", "0");
    let consumer: BaseConsumer<LoggingContext> = client.create_with_context(LoggingContext)?;
    Ok(config.kafka.share(consumer, |consumer| consumer.client()))
}

fn partitions(consumer: &BaseConsumer<LoggingContext>, topic: &str) -> Result<i32, EngineError> {
    let metadata = consumer.fetch_metadata(Some(topic), QUERY_TIMEOUT)?;
    let found = metadata.topics().iter().find(|t| t.name() == topic);
    let count = found.map_or(0, |t| t.partitions().len());
    if let Some(error) = found.and_then(|t| t.error()) {
        return Err(KafkaError::MetadataFetch(error.into()).into());
    }
    match i32::try_from(count) {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(EngineError::Client(format!("the cluster has no topic {topic}"))),
    }
}
