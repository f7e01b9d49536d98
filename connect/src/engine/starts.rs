//! Where partitions without a committed offset begin.
//!
//! `source.from` applies once for each topic: to the partitions that it has when the group first reads it. All other
//! partitions were added later, and begin at their start. So the offsets are queried before the process joins the
//! group, while the commits of other members still show whether the topic is new to it.

use super::group::{self, ConnectorConsumer, QUERY_TIMEOUT};
use crate::config::StartFrom;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Offset, TopicPartitionList};
use std::collections::HashMap;

/// First offsets by topic and partition.
#[derive(Debug, Default)]
pub(super) struct Starts(HashMap<(String, i32), i64>);

impl Starts {
    /// Asks the cluster. Blocks.
    pub fn query(consumer: &ConnectorConsumer, topics: &[String], from: StartFrom) -> KafkaResult<Self> {
        let mut starts = Self::default();
        let wanted = match from {
            // Offset 0, or the first that is there. A partition without a leader must not hold up the others.
            StartFrom::Earliest => return Ok(starts),
            StartFrom::Latest => Offset::End,
            StartFrom::Time(time) => Offset::Offset(time.as_millisecond()),
        };
        let mut open = TopicPartitionList::new();
        for topic in topics {
            for number in 0..partitions_if_unread(consumer, topic)? {
                open.add_partition_offset(topic, number, wanted)?;
            }
            // The consumer is not polled meanwhile, and many topics take long.
            consumer.context().watchdog.heartbeat();
        }
        // A time after the last record is answered by "end", which a second question turns into an offset.
        for _ in 0..2 {
            if open.count() == 0 {
                break;
            }
            let found = consumer.offsets_for_times(open, QUERY_TIMEOUT)?;
            open = TopicPartitionList::new();
            for partition in found.elements() {
                partition.error()?;
                let topic = partition.topic();
                let number = partition.partition();
                match group::offset(partition.offset()) {
                    Some(offset) => drop(starts.0.insert((topic.to_owned(), number), offset)),
                    None => open.add_partition_offset(topic, number, Offset::End)?,
                }
            }
        }
        if open.count() > 0 {
            return Err(KafkaError::OffsetFetch(RDKafkaErrorCode::NoOffset));
        }
        Ok(starts)
    }

    /// The first offset of a partition that has no commit.
    pub fn of(&self, topic: &str, number: i32) -> i64 {
        self.0.get(&(topic.to_owned(), number)).copied().unwrap_or(0)
    }

    /// The topic was created again, so all its records are newer than this process.
    pub fn forget(&mut self, topic: &str) {
        self.0.retain(|(name, _), _| name != topic);
    }
}

/// How many partitions a topic has. 0 if it does not exist, or the group has committed any of them.
fn partitions_if_unread(consumer: &ConnectorConsumer, topic: &str) -> KafkaResult<i32> {
    let metadata = consumer.fetch_metadata(Some(topic), QUERY_TIMEOUT)?;
    let mut partitions = TopicPartitionList::new();
    for found in metadata.topics() {
        match found.error().map(RDKafkaErrorCode::from) {
            None | Some(RDKafkaErrorCode::UnknownTopicOrPartition) => {}
            Some(code) => return Err(KafkaError::MetadataFetch(code)),
        }
        for partition in found.partitions() {
            partitions.add_partition(topic, partition.id());
        }
    }
    if partitions.count() == 0 {
        return Ok(0);
    }
    let commits = group::committed(consumer, partitions)?;
    let is_read = commits.elements().iter().any(|p| group::offset(p.offset()).is_some());
    Ok(if is_read { 0 } else { commits.count() as i32 })
}
