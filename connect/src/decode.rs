//! Bytes of a key or value -> JSON, by the format that the connector file names.

use crate::config::Format;
use crate::registry::Registry;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::Value;
use std::sync::Arc;

/// Whether bytes are a record's key or its value. The two have schemas of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

/// A decoded key or value.
#[derive(Debug, Clone, PartialEq)]
pub struct Decoded {
    /// The typed JSON that `docs/connect.md` describes.
    pub json: Value,
    /// The schema that the bytes were written with, if the registry decoded them.
    pub schema: Option<Arc<SchemaInfo>>,
}

/// What an event says of the schema of its record.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SchemaInfo {
    /// Identifier in the registry: a number, or a GUID as text.
    pub id: Value,
    /// `AVRO`, `PROTOBUF` or `JSON`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// Full name of the record or message type. JSON schemas have their title, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Address of the schema.
    #[serde(skip)]
    pub url: String,
}

/// Why bytes were not decoded. The two cases have different consequences: see `docs/connect.md`.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are at fault. No later attempt can succeed.
    #[error("{0}")]
    Record(String),
    /// The registry did not answer, or refused the connector's credentials. The record waits.
    #[error("schema registry: {0}")]
    Registry(String),
}

/// Decodes keys and values of one connector.
#[derive(Debug, Clone)]
pub struct Decoder {
    key: Format,
    value: Format,
    registry: Option<Arc<Registry>>,
}

impl Decoder {
    /// A decoder for the formats of `[source]`. Without a registry, `Format::Registry` fails for each record.
    pub fn new(key: Format, value: Format, registry: Option<Arc<Registry>>) -> Self {
        Self { key, value, registry }
    }

    /// The format of keys or values.
    pub fn format(&self, part: Part) -> Format {
        match part {
            Part::Key => self.key,
            Part::Value => self.value,
        }
    }

    /// Decodes `bytes`. `headers` may hold the schema's identifier.
    pub async fn decode(
        &self,
        part: Part,
        bytes: &[u8],
        headers: &[(String, Option<Vec<u8>>)],
    ) -> Result<Decoded, DecodeError> {
        let json = match self.format(part) {
            Format::Registry => {
                let registry = self.registry.as_ref();
                let registry = registry.ok_or_else(|| DecodeError::Registry("the connector file has none".into()))?;
                return registry.decode(part, bytes, headers).await;
            }
            Format::Json => {
                serde_json::from_slice(bytes).map_err(|e| DecodeError::Record(format!("not valid JSON: {e}")))?
            }
            Format::Text => match std::str::from_utf8(bytes) {
                Ok(text) => Value::String(text.to_owned()),
                Err(e) => return Err(DecodeError::Record(format!("not valid UTF-8: {e}"))),
            },
            Format::Bytes => Value::String(STANDARD.encode(bytes)),
        };
        Ok(Decoded { json, schema: None })
    }
}
