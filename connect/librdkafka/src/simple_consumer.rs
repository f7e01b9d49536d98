//! librdkafka's simple consumer, which has no group and commits no offsets. Each of its errors says which partition has
//! failed.

use crate::message::FetchedMessage;
use crate::pointer::{Owned, c_string};
use rdkafka::bindings::*;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Fetches partitions of a fixed set of topics into one queue.
pub struct SimpleConsumer<C: ConsumerContext> {
    queue: Owned<rd_kafka_queue_t>,
    topics: BTreeMap<String, Owned<rd_kafka_topic_t>>,
    /// This must be the last field, so that the client is dropped after its queue and topics.
    consumer: Arc<BaseConsumer<C>>,
}

/// Keeps a partition being fetched. Dropping this value stops the fetching.
pub struct PartitionFetch<'c> {
    topic: &'c Owned<rd_kafka_topic_t>,
    partition: i32,
}

impl<C: ConsumerContext> SimpleConsumer<C> {
    /// Prepares `consumer`, which must have no group, to fetch from these topics.
    ///
    /// # Errors
    /// librdkafka refuses the name of a topic.
    pub fn new(consumer: Arc<BaseConsumer<C>>, names: &[&str]) -> Result<Self, RDKafkaErrorCode> {
        let client = consumer.client().native_ptr();
        let mut topics = BTreeMap::new();
        for &name in names {
            // SAFETY: the call copies the name, and the client outlives the topic.
            let topic = unsafe {
                let topic = rd_kafka_topic_new(client, c_string(name).as_ptr(), std::ptr::null_mut());
                Owned::new(topic, rd_kafka_topic_destroy)
            };
            topics.insert(name.to_owned(), topic.ok_or_else(last_error)?);
        }
        // SAFETY: the client outlives the queue.
        let queue = unsafe { Owned::new(rd_kafka_queue_new(client), rd_kafka_queue_destroy) };
        Ok(Self {
            queue: queue.ok_or_else(last_error)?,
            topics,
            consumer,
        })
    }

    /// The underlying client. Poll it regularly, so that its logs and statistics are delivered.
    pub fn client(&self) -> &BaseConsumer<C> {
        &self.consumer
    }

    /// Starts to fetch a partition at the offset `from`.
    ///
    /// # Errors
    /// The topic was not passed to [`Self::new`], or librdkafka refuses the partition or the offset.
    pub fn start(&self, topic: &str, partition: i32, from: i64) -> Result<PartitionFetch<'_>, RDKafkaErrorCode> {
        let topic = self.topics.get(topic).ok_or(RDKafkaErrorCode::UnknownTopic)?;
        // SAFETY: the topic and the queue are alive.
        match unsafe { rd_kafka_consume_start_queue(topic.as_ptr(), partition, from, self.queue.as_ptr()) } {
            0 => Ok(PartitionFetch { topic, partition }),
            _ => Err(last_error()),
        }
    }

    /// Takes the next message of any partition. Blocks for at most `timeout`.
    pub fn receive(&self, timeout: Duration) -> Option<FetchedMessage<'_>> {
        let timeout_ms = timeout.as_millis().try_into().unwrap_or(i32::MAX);
        // SAFETY: the queue is alive, and the message borrows this consumer.
        let message = unsafe {
            let message = rd_kafka_consume_queue(self.queue.as_ptr(), timeout_ms);
            Owned::new(message, rd_kafka_message_destroy)
        };
        message.map(FetchedMessage::new)
    }
}

/// Identifies a partition among those of one [`SimpleConsumer`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FetchKey(*mut rd_kafka_topic_t, i32);

impl PartitionFetch<'_> {
    /// The key that this partition's messages have.
    pub fn key(&self) -> FetchKey {
        FetchKey(self.topic.as_ptr(), self.partition)
    }
}

impl FetchedMessage<'_> {
    /// The partition that this message is from.
    pub fn source(&self) -> FetchKey {
        FetchKey(self.fields().rkt, self.fields().partition)
    }
}

impl Drop for PartitionFetch<'_> {
    fn drop(&mut self) {
        // SAFETY: the topic is borrowed, so it is alive.
        unsafe { rd_kafka_consume_stop(self.topic.as_ptr(), self.partition) };
    }
}

/// Why the last call of the simple consumer on this thread has failed.
fn last_error() -> RDKafkaErrorCode {
    // SAFETY: the call only reads a thread-local variable.
    unsafe { rd_kafka_last_error() }.into()
}
