//! Finds the start offsets of partitions that have no committed offset.
//!
//! The setting `source.from` applies only to the partitions that exist when the group first reads a topic. Partitions
//! that are added later are read from their beginning.
//!
//! A topic is new to the group if none of its partitions has a committed offset. This is checked before the process
//! joins the group. After the join, other members could commit offsets first, and a new topic would no longer look new.

use super::group::{self, ConnectorConsumer, QUERY_TIMEOUT};
use crate::config::StartFrom;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{Offset, TopicPartitionList};
use std::collections::HashMap;

/// The offsets at which partitions without a committed offset start, by topic name and partition number.
#[derive(Debug, Default)]
pub(super) struct Starts(HashMap<(String, i32), i64>);

impl Starts {
    /// Queries the cluster for the start offsets that `from` selects. Blocks the thread.
    pub fn query(consumer: &ConnectorConsumer, topics: &[String], from: StartFrom) -> KafkaResult<Self> {
        let mut starts = Self::default();
        let wanted = match from {
            // No query is needed: a partition without an entry starts at offset 0, or at its first retained offset.
            // Skipping the query also means that a partition without a leader can't delay the start.
            StartFrom::Earliest => return Ok(starts),
            StartFrom::Latest => Offset::End,
            StartFrom::Time(time) => Offset::Offset(time.as_millisecond()),
        };
        let mut open = TopicPartitionList::new();
        for topic in topics {
            for number in 0..partitions_if_unread(consumer, topic)? {
                open.add_partition_offset(topic, number, wanted)?;
            }
            // Tell the watchdog that the client is not hung. Heartbeats normally come from polling the consumer. This
            // loop does not poll, and can take long if there are many topics.
            consumer.context().watchdog.heartbeat();
        }
        // Look up the offsets by timestamp, in at most two queries. If the timestamp is later than a partition's last
        // record, the first query returns only the marker `End`. The second query gets that partition's end offset.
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

    /// The offset at which to start reading partition `number`, if the group has no committed offset in it. `None`
    /// stands for the oldest record.
    pub fn of(&self, topic: &str, number: i32) -> Option<i64> {
        self.0.get(&(topic.to_owned(), number)).copied()
    }

    /// Forgets the start offsets of a recreated topic. All its records are newer than this process, so it is read from
    /// offset 0.
    pub fn forget(&mut self, topic: &str) {
        self.0.retain(|(name, _), _| name != topic);
    }
}

/// The number of partitions of a topic. 0 if the topic does not exist, or if the group has a committed offset in any of
/// its partitions.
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
