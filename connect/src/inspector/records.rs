//! Reads single records, without joining a group.

use super::QUERY_TIMEOUT;
use crate::config::{KafkaProperties, Purpose};
use crate::engine::EngineError;
use crate::record::Record;
use librdkafka::LoggingContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::error::RDKafkaErrorCode::{AllBrokersDown, BrokerTransportFailure, Resolve};
use rdkafka::{Offset, TopicPartitionList};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time limit for reading one record.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A consumer that emits an event when it reaches the end of a partition. Its methods block the thread.
pub(crate) struct PartitionReader(Arc<BaseConsumer<LoggingContext>>);

impl std::ops::Deref for PartitionReader {
    type Target = BaseConsumer<LoggingContext>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl PartitionReader {
    /// Creates a consumer that has the committed offsets of `group`.
    pub fn new(kafka: &KafkaProperties, group: &str) -> Result<Self, EngineError> {
        let mut client = kafka.client(Purpose::Consume);
        client
            .remove("group.instance.id")
            .set("group.id", group)
            .set("enable.partition.eof", "true")
            .set("statistics.interval.ms", "0");
        let consumer: BaseConsumer<LoggingContext> = client.create_with_context(LoggingContext)?;
        Ok(Self(kafka.share(consumer, |consumer| consumer.client())))
    }

    /// The numbers of a topic's partitions.
    pub fn partitions(&self, topic: &str) -> Result<Range<i32>, EngineError> {
        let metadata = self.fetch_metadata(Some(topic), QUERY_TIMEOUT)?;
        let found = metadata.topics().iter().find(|t| t.name() == topic);
        if let Some(error) = found.and_then(|t| t.error()) {
            return Err(KafkaError::MetadataFetch(error.into()).into());
        }
        match i32::try_from(found.map_or(0, |t| t.partitions().len())) {
            Ok(count) if count > 0 => Ok(0..count),
            _ => Err(EngineError::Client(format!("the cluster has no topic {topic}"))),
        }
    }

    /// The group's commits for all partitions of a topic.
    pub fn commits(&self, topic: &str) -> Result<TopicPartitionList, EngineError> {
        let mut wanted = TopicPartitionList::new();
        wanted.add_partition_range(topic, 0, self.partitions(topic)?.end - 1);
        let commits = self.committed_offsets(wanted, QUERY_TIMEOUT)?;
        commits.elements().iter().try_for_each(|commit| commit.error())?;
        Ok(commits)
    }

    /// Commits the group's offsets in a topic again, each with the metadata that `change` makes of its present one.
    /// Leaves out those for which `change` returns `None`. The cluster refuses this if the group has members.
    pub fn commit_again(&self, topic: &str, change: impl Fn(&str) -> Option<String>) -> Result<(), EngineError> {
        let mut changed = TopicPartitionList::new();
        for commit in self.commits(topic)?.elements() {
            if let (Offset::Offset(_), Some(metadata)) = (commit.offset(), change(commit.metadata())) {
                let mut entry = changed.add_partition(topic, commit.partition());
                entry.set_offset(commit.offset())?;
                entry.set_metadata(metadata);
            }
        }
        if changed.count() > 0 {
            self.commit(&changed, CommitMode::Sync)?;
        }
        Ok(())
    }

    /// Reads the first record from `offset` on in any of `partitions`. `None` if they have none.
    ///
    /// This takes the consumer, because a second call could get records from the fetches of the first.
    pub fn first(self, topic: &str, partitions: Range<i32>, offset: Offset) -> Result<Option<Record>, EngineError> {
        let mut assignment = TopicPartitionList::new();
        let mut unread = partitions.len();
        for partition in partitions {
            assignment.add_partition_offset(topic, partition, offset)?;
        }
        self.assign(&assignment)?;
        let start = Instant::now();
        while let Some(left) = READ_TIMEOUT.checked_sub(start.elapsed()) {
            match self.poll(left) {
                Some(Ok(message)) => return Ok(Some(Record::copy(&topic.into(), &message))),
                Some(Err(KafkaError::PartitionEOF(_))) if unread > 1 => unread -= 1,
                Some(Err(KafkaError::PartitionEOF(_))) => return Ok(None),
                // Keep waiting after connection errors, because the client reconnects. Return any other error: after
                // it, the client might skip the wanted record, which would then seem to be deleted.
                Some(Err(KafkaError::MessageConsumption(BrokerTransportFailure | AllBrokersDown | Resolve))) | None => {
                }
                Some(Err(e)) => return Err(e.into()),
            }
        }
        Err(EngineError::Client(format!(
            "{topic} was not read within {READ_TIMEOUT:?}: run the command again"
        )))
    }
}
