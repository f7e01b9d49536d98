//! Reads the original record from its source topic, for a dead letter that holds only a reference to that record.

use super::reader;
use crate::config::ConnectorConfig;
use crate::dead_letter::DeadLetterOrigin;
use crate::engine::EngineError;
use crate::record::Record;
use rdkafka::consumer::Consumer;
use rdkafka::error::KafkaError;
use rdkafka::error::RDKafkaErrorCode::{AllBrokersDown, BrokerTransportFailure, Resolve};
use rdkafka::{Offset, TopicPartitionList};
use std::time::{Duration, Instant};

/// Time limit for reading one record.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the record that a dead letter refers to from its source topic. Returns `None` if that offset no longer has a
/// record, or has a different one. Blocks the thread.
pub(super) fn read(config: &ConnectorConfig, origin: &DeadLetterOrigin) -> Result<Option<Record>, EngineError> {
    let DeadLetterOrigin {
        topic,
        partition,
        offset,
        ..
    } = origin;
    // Use a new consumer, so that its first result shows whether the wanted record still exists. A reused consumer
    // could first return records from earlier fetches.
    let consumer = reader::consumer(config)?;
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(topic, *partition, Offset::Offset(*offset))?;
    consumer.assign(&assignment)?;
    let start = Instant::now();
    while let Some(left) = READ_TIMEOUT.checked_sub(start.elapsed()) {
        match consumer.poll(left) {
            Some(Ok(message)) => {
                let record = Record::copy(&topic.as_str().into(), &message);
                let is_same = record.offset == *offset && Some(record.digest()) == origin.reference;
                return Ok(is_same.then_some(record));
            }
            Some(Err(KafkaError::PartitionEOF(_))) => return Ok(None),
            // Keep waiting after connection errors, because the client reconnects. Return any other error: after it,
            // the client might skip the wanted record, and we would wrongly conclude that the record was deleted.
            Some(Err(KafkaError::MessageConsumption(BrokerTransportFailure | AllBrokersDown | Resolve))) | None => {}
            Some(Err(e)) => return Err(e.into()),
        }
    }
    Err(EngineError::Client(format!(
        "{topic}-{partition}-{offset} was not read within {READ_TIMEOUT:?}: run the command again"
    )))
}
