//! Converts records from their JSON form, and encodes their keys and values as `[produce]` specifies.

use super::input::Input;
use super::{OutgoingRecord, PublishError};
use crate::config::{ConfigError, ConnectorConfig, Encoding};
use bytes::Bytes;
use tessaridb_registry::{CodecError, Part, Registry};

/// Encodes the records to publish, with the schema settings of the connector's configuration.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    /// `None` if neither keys nor values are encoded with a schema.
    registry: Option<Registry>,
    /// The parts of a record (key, value) that are encoded with a schema.
    parts: Vec<Part>,
}

impl Encoder {
    pub fn new(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        let (Some(produce), Some(registry)) = (&config.produce, &config.registry) else {
            return Ok(Self::default());
        };
        let parts = [(Part::Key, produce.key), (Part::Value, produce.value)].into_iter();
        let parts: Vec<Part> = parts
            .filter_map(|(part, by)| (by == Encoding::Registry).then_some(part))
            .collect();
        let registry = (!parts.is_empty()).then(|| Registry::new(registry)).transpose()?;
        Ok(Self { registry, parts })
    }

    /// Whether a key or value is encoded by a schema.
    pub fn uses_schemas(&self) -> bool {
        self.registry.is_some()
    }

    /// Parses a record for `topic` from its JSON form, and encodes it. Tombstones, `key_base64` and `value_base64`
    /// bypass the schema.
    pub async fn record(&self, topic: &str, json: &[u8]) -> Result<OutgoingRecord, PublishError> {
        let input = Input::parse(json)?;
        let mut record = input.record()?;
        // The headers may come from an event, and describe how its record was encoded. A key that is given as text
        // may still have the same bytes.
        let is_encoded_anew = |part| match part {
            Part::Key => input.key.is_some() && self.parts.contains(&part),
            Part::Value => input.value.is_some(),
        };
        for part in [Part::Key, Part::Value]
            .into_iter()
            .filter(|part| is_encoded_anew(*part))
        {
            record.headers.retain(|(name, _)| !part.is_described_by(name));
        }
        let Some(registry) = &self.registry else {
            return match input.fields.message {
                Some(_) => Err(PublishError::Invalid(
                    "the field message needs produce.value = \"registry\"".into(),
                )),
                None => Ok(record),
            };
        };
        for part in &self.parts {
            let (json, bytes, message) = match part {
                Part::Key => (input.key, &mut record.key, None),
                Part::Value => (input.value, &mut record.value, input.fields.message.as_deref()),
            };
            let (Some(json), Some(bytes)) = (json, bytes) else {
                continue;
            };
            *bytes = match registry.encode(topic, *part, json, message).await {
                Ok(frame) => Bytes::from(frame),
                Err(CodecError::Record(why)) => return Err(PublishError::Invalid(format!("{part}: {why}"))),
                Err(e @ CodecError::Registry(_)) => return Err(PublishError::Unavailable(e.to_string())),
            };
        }
        Ok(record)
    }
}
