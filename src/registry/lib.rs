//! Converts between records and typed JSON, by the schemas of a Confluent-compatible Schema Registry. The connector and
//! the console share it. `docs/connect/types.md` describes the JSON.
//!
//! The drawing shows the modules that decode a record. `frame` finds the schema id. `registry` takes that schema from
//! its cache, or downloads and compiles it. The module for the schema's format then produces the JSON.
//!
//! ```text
//!   bytes, headers -> frame: which schema, where the payload begins
//!                  -> registry: its cache, or client + references -> schema: compiled once
//!                  -> avro | protobuf | json_schema -> JSON
//! ```

mod avro;
mod client;
pub mod connect_json;
mod decimal;
mod frame;
pub mod http_client;
pub mod json;
mod json_schema;
mod protobuf;
mod references;
mod registry;
mod rules;
mod schema;
mod secret;
mod temporal;

pub use client::RegistryConfig;
pub use frame::{Frame, Part, SchemaId};
pub use registry::{CodecError, DecodeError, Registry, RegistryTiming, SchemaName};
pub use schema::{Decoded, Schema, SchemaInfo, SchemaSource};
pub use secret::Secret;

/// A setting is wrong, or a file or secret that it names cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);
