//! Decodes the bytes of a key or value into JSON, in the format that the connector file names.

use crate::config::Format;
use crate::record::Record;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tessaridb_registry::json::JsonText;
use tessaridb_registry::{CodecError, DecodeError, Decoded, Part, Registry, SchemaName, connect_json, json};

/// Decodes keys and values of one connector.
#[derive(Debug)]
pub struct Decoder {
    key: Format,
    value: Format,
    registry: Option<Registry>,
}

impl Decoder {
    /// A decoder for the formats of `[source]`. Without a registry, `Format::Registry` fails for each record.
    pub fn new(key: Format, value: Format, registry: Option<Registry>) -> Self {
        Self { key, value, registry }
    }

    /// Gets the schema that [`Decoder::decode`] has reported as missing from the registry.
    pub async fn fetch(&self, schema: &SchemaName) -> Result<(), CodecError> {
        match &self.registry {
            Some(registry) => registry.fetch(schema).await,
            None => Ok(()),
        }
    }

    /// Like [`Decoder::decode`], but waits for the registry. `None` also if the part can't be decoded.
    pub async fn fetch_and_decode(&self, record: &Record, part: Part) -> Option<Decoded> {
        if let Err(DecodeError::Missing(schema)) = self.decode(record, part).await {
            self.fetch(&schema).await.ok()?;
        }
        self.decode(record, part).await.ok()?
    }

    /// Decodes the key or value of a record. `None` if it has none. Never waits for the registry.
    pub async fn decode(&self, record: &Record, part: Part) -> Result<Option<Decoded>, DecodeError> {
        let (format, bytes) = match part {
            Part::Key => (self.key, &record.key),
            Part::Value => (self.value, &record.value),
        };
        let Some(bytes) = bytes else { return Ok(None) };
        let undecodable = |why| match part {
            // Some producers send an empty key to mean that the record has no key.
            Part::Key if bytes.is_empty() => Ok(None),
            _ => Err(DecodeError::Record(format!("{part}: {why}"))),
        };
        let json = match format {
            Format::Registry => {
                let Some(registry) = &self.registry else {
                    return undecodable("the connector file has no [registry] section".into());
                };
                return match registry
                    .decode_cached(&record.topic, part, bytes, &record.headers)
                    .await
                {
                    Err(DecodeError::Record(why)) => undecodable(why),
                    decoded => decoded.map(Some),
                };
            }
            Format::Json => json::verbatim(bytes),
            Format::Connect => connect_json::decode(bytes),
            Format::Text => (str::from_utf8(bytes).map(raw)).map_err(|e| format!("not valid UTF-8: {e}")),
            Format::Bytes => Ok(raw(STANDARD.encode(bytes))),
            Format::Auto => Ok(text_or_binary(bytes)),
        };
        match json {
            Ok(json) => Ok(Some(Decoded { json, schema: None })),
            Err(why) => undecodable(why),
        }
    }
}

/// The JSON form of binary data in a field that may also hold text: `{"base64": "AAE="}`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Binary {
    pub base64: String,
}

impl Binary {
    pub fn new(bytes: &[u8]) -> Self {
        Self {
            base64: STANDARD.encode(bytes),
        }
    }

    /// Parses `{"base64": ".."}`. `None` if the JSON has any other form.
    pub fn from_json(json: &str) -> Option<Self> {
        json.starts_with('{').then(|| serde_json::from_str(json).ok())?
    }
}

/// A JSON string if `bytes` are text, and otherwise a [`Binary`]. Bytes with control characters count as binary,
/// because most small binary numbers are valid UTF-8.
pub(crate) fn text_or_binary(bytes: &[u8]) -> JsonText {
    let is_text = |text: &&str| !text.contains(|c: char| c.is_control() && !"\t\n\r".contains(c));
    let text = str::from_utf8(bytes).ok().filter(is_text);
    text.map_or_else(|| raw(json!(Binary::new(bytes))), raw)
}

fn raw(value: impl Into<Value>) -> JsonText {
    value.into().into()
}
