//! Reads the record that a dead letter only refers to.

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

/// Reads the record from its topic. `None`: its offset has no record, or another one. Blocks.
pub(super) fn read(config: &ConnectorConfig, origin: &DeadLetterOrigin) -> Result<Option<Record>, EngineError> {
    let DeadLetterOrigin {
        topic,
        partition,
        offset,
        ..
    } = origin;
    // A new consumer has nothing left of earlier fetches, so its first result decides.
    let consumer = reader::consumer(config)?;
    let mut place = TopicPartitionList::new();
    place.add_partition_offset(topic, *partition, Offset::Offset(*offset))?;
    consumer.assign(&place)?;
    let start = Instant::now();
    while let Some(left) = READ_TIMEOUT.checked_sub(start.elapsed()) {
        match consumer.poll(left) {
            Some(Ok(message)) => {
                let record = Record::copy(&topic.as_str().into(), &message);
                let is_same = record.offset == *offset && Some(record.digest()) == origin.reference;
                return Ok(is_same.then_some(record));
            }
            Some(Err(KafkaError::PartitionEOF(_))) => return Ok(None),
            // The client connects again by itself. After other errors it may skip the record, which is not gone.
            Some(Err(KafkaError::MessageConsumption(BrokerTransportFailure | AllBrokersDown | Resolve))) | None => {}
            Some(Err(e)) => return Err(e.into()),
        }
    }
    Err(EngineError::Client(format!(
        "{topic}-{partition}-{offset} was not read within {READ_TIMEOUT:?}: run the command again"
    )))
}
