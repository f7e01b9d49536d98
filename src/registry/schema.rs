//! A schema of any type, compiled once and used for each record.

use super::avro::AvroSchema;
use super::frame::{Frame, SchemaId};
use super::json::JsonText;
use super::json_schema::JsonSchema;
use super::protobuf::ProtobufSchema;
use serde::Serialize;
use serde_json::Value;
use std::sync::Arc;

/// A decoded key or value.
#[derive(Debug, Clone)]
pub struct Decoded {
    /// The key or value as JSON, on one line.
    pub json: JsonText,
    /// The schema that the key or value was written with, if it was decoded with a schema from the registry.
    pub schema: Option<Arc<SchemaInfo>>,
}

/// Describes the schema of a record. The connector includes this in the event that it delivers for the record.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SchemaInfo {
    /// Identifier in the registry: a number, or a GUID as text.
    pub id: Value,
    /// `AVRO`, `PROTOBUF` or `JSON`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The full name of the Avro record or Protobuf message type. For a JSON Schema: its title, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The schema's URL at the registry.
    #[serde(skip)]
    pub url: String,
}

/// The uncompiled text of a schema and of its references, as fetched from the registry.
#[derive(Debug, Clone, Default)]
pub struct SchemaSource {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub kind: String,
    pub text: String,
    /// The name and text of each schema that this schema refers to, directly or indirectly. Each entry comes after the
    /// entries that it depends on.
    pub references: Vec<(String, String)>,
}

impl SchemaSource {
    /// The total length of the schema's text and its references, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.references.iter().map(|(_, text)| text.len()).sum::<usize>()
    }
}

/// A compiled schema.
#[derive(Debug)]
pub struct Schema {
    id: SchemaId,
    compiled: Compiled,
    /// Whether decoding checks a record against a JSON Schema.
    pub(crate) validate: bool,
}

#[derive(Debug)]
enum Compiled {
    Avro(AvroSchema, Arc<SchemaInfo>),
    Protobuf(ProtobufSchema<Arc<SchemaInfo>>),
    Json(JsonSchema, Arc<SchemaInfo>),
}

impl Schema {
    /// Compiles a schema, which may take milliseconds. `url` is the schema's URL at the registry, which is reported
    /// with each decoded record.
    ///
    /// # Errors
    /// A sentence that says what is wrong with the schema.
    pub fn compile(id: SchemaId, url: &str, source: &SchemaSource) -> Result<Self, String> {
        let mut schema = Self::compile_without_validation(id, url, source)?;
        if let Compiled::Json(json, _) = &mut schema.compiled {
            json.add_validation(id, source)?;
        }
        Ok(schema)
    }

    pub(crate) fn compile_without_validation(id: SchemaId, url: &str, source: &SchemaSource) -> Result<Self, String> {
        let info = |kind, name: Option<&str>| {
            Arc::new(SchemaInfo {
                id: match id {
                    SchemaId::Number(id) => id.into(),
                    SchemaId::Guid(guid) => guid.to_string().into(),
                },
                kind,
                name: name.map(str::to_owned),
                url: url.to_owned(),
            })
        };
        let references = source
            .references
            .iter()
            .map(|(name, text)| (name.as_str(), text.as_str()));
        let compiled = match source.kind.as_str() {
            "AVRO" => {
                let schema = AvroSchema::parse(&source.text, references.map(|(_, text)| text))?;
                let info = info("AVRO", schema.name.as_deref());
                Compiled::Avro(schema, info)
            }
            "PROTOBUF" => {
                let info = |name: &str| info("PROTOBUF", Some(name));
                Compiled::Protobuf(ProtobufSchema::parse(&source.text, references, &info)?)
            }
            "JSON" => {
                let schema = JsonSchema::parse(&source.text)?;
                let info = info("JSON", schema.title.as_deref());
                Compiled::Json(schema, info)
            }
            other => return Err(format!("schemas of type {other} are not supported")),
        };
        Ok(Self {
            id,
            compiled,
            validate: true,
        })
    }

    /// Decodes the payload of `frame`, a key or value whose schema id refers to this schema.
    ///
    /// # Errors
    /// A sentence that says what is wrong with the payload.
    pub fn decode(&self, frame: &Frame<'_>) -> Result<Decoded, String> {
        let (json, info) = match &self.compiled {
            Compiled::Avro(schema, info) => (schema.decode(frame.payload)?.into(), info),
            Compiled::Protobuf(schema) => {
                let (value, info) = schema.decode(frame.header_rest, frame.payload)?;
                (value.into(), info)
            }
            Compiled::Json(schema, info) => (schema.decode(frame.payload, self.validate)?, info),
        };
        Ok(Decoded {
            json,
            schema: Some(info.clone()),
        })
    }

    /// Encodes `json`, which must be valid JSON, as a record's key or value: the schema id, then the payload. For
    /// Protobuf, `message` selects the message type; the default is the schema's first.
    ///
    /// # Errors
    /// A sentence that says what is wrong with the JSON.
    pub fn encode(&self, json: &str, message: Option<&str>) -> Result<Vec<u8>, String> {
        let mut frame = self.id.prefix();
        match &self.compiled {
            Compiled::Protobuf(schema) => schema.encode(json, message, &mut frame)?,
            _ if message.is_some() => return Err("only a Protobuf schema has messages".into()),
            Compiled::Avro(schema, _) => schema.encode(json, &mut frame)?,
            Compiled::Json(schema, _) => {
                schema.validate(json)?;
                frame.extend(json.bytes());
            }
        }
        Ok(frame)
    }
}
