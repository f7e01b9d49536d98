//! Checks that the Schema Registry supplies the schemas with which the connector decodes and encodes.

use super::{Finding, Probe};
use crate::config::{ConfigError, ConnectorConfig, Encoding, Format, KafkaProperties, RegistryConfig};
use crate::inspector::PartitionReader;
use crate::record::Record;
use rdkafka::Offset;
use tessaridb_registry::{CodecError, Part, Registry, RegistryTiming};

/// How far before the end of a partition to look for a record. The last offsets may be transaction markers.
const TAIL: i64 = 3;

/// A client that does not wait for an unknown schema to appear.
pub(super) fn client(config: &RegistryConfig) -> Result<Registry, ConfigError> {
    let timing = RegistryTiming {
        attempts: 1,
        ..RegistryTiming::default()
    };
    Registry::with_timing(config, timing)
}

pub(super) fn finding(result: Result<(), CodecError>, success: &str) -> Finding {
    match result {
        Ok(()) => Finding::Fine(success.into()),
        Err(CodecError::Registry(reason) | CodecError::Record(reason)) => Finding::Failed(reason),
    }
}

/// Probes each key and value that has a schema. `kafka` is `None` if the source topics can't be read.
pub(super) async fn probes(
    config: &ConnectorConfig,
    registry: &Registry,
    kafka: Option<&KafkaProperties>,
) -> Vec<Probe> {
    let mut probes = Vec::new();
    if let Some(source) = &config.source {
        let formats = [(Part::Key, source.key), (Part::Value, source.value)];
        for (part, _) in formats.into_iter().filter(|(_, format)| *format == Format::Registry) {
            for topic in &source.topics {
                let sample =
                    kafka.and_then(|kafka| tokio::task::block_in_place(|| sample(kafka, config.group(), topic)));
                let finding = decoding(registry, topic, part, sample).await;
                probes.push(Probe::new(format!("{part}s from {topic}"), finding));
            }
        }
    }
    if let Some(produce) = &config.produce {
        let encodings = [(Part::Key, produce.key), (Part::Value, produce.value)];
        for (part, _) in encodings.into_iter().filter(|(_, by)| *by == Encoding::Registry) {
            for topic in &produce.topics {
                let finding = finding(
                    registry.check_encoding(topic, part).await,
                    "their subject can be written",
                );
                probes.push(Probe::new(format!("{part}s for {topic}"), finding));
            }
        }
    }
    probes
}

/// One of the topic's newest records. Blocks the thread.
fn sample(kafka: &KafkaProperties, group: &str, topic: &str) -> Option<Record> {
    let reader = PartitionReader::new(kafka, group).ok()?;
    let partitions = reader.partitions(topic).ok()?;
    reader.first(topic, partitions, Offset::OffsetTail(TAIL)).ok()?
}

/// A record shows which schema is needed, however its subject is named. Without one, the usual subject has to do.
async fn decoding(registry: &Registry, topic: &str, part: Part, sample: Option<Record>) -> Finding {
    if let Some(record) = &sample
        && let Some(bytes) = if part == Part::Key { &record.key } else { &record.value }
    {
        match registry.decode(topic, part, bytes, &record.headers).await {
            // One bad record is no fault of the connector.
            Err(CodecError::Record(_)) => {}
            decoded => return finding(decoded.map(drop), "a recent one can be decoded"),
        }
    }
    finding(
        registry.check_decoding(topic, part).await,
        "the registry refuses none of their schemas",
    )
}
