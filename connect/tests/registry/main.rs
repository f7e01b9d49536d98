//! Decoding and encoding by a Schema Registry.
//!
//! * [`clients`]: what Confluent's serializers write, against the JSON that `docs/connect/types.md` promises;
//! * [`encoding`]: what publishing refuses, and what it fills in;
//! * [`faults`]: whose fault it is when the registry or a schema fails;
//! * [`lenient`]: schemas and records that Java reads, and strict tools refuse;
//! * [`poison`]: records that are made to do harm; [`properties`]: what holds for any bytes;
//! * [`schemas`]: what schemas may look like.

mod clients;
mod encoding;
mod faults;
mod lenient;
mod poison;
mod properties;
mod schemas;

use harness::allocation::Counting;
use harness::registry::RegistryServer;
use std::time::Duration;
use tessaridb_registry::RegistryConfig;
use tessaridb_registry::{CodecError, Decoded, Part};
use tessaridb_registry::{Registry, RegistryTiming};

#[global_allocator]
static COUNTING: Counting = Counting;

/// Times that suit a test. Only [`faults`] waits for any of them.
fn timing() -> RegistryTiming {
    RegistryTiming {
        request: Duration::from_secs(60),
        attempts: 3,
        pause: Duration::from_millis(10),
        refusal: Duration::from_secs(600),
    }
}

fn config(url: String) -> RegistryConfig {
    RegistryConfig {
        url,
        auth: None,
        ca: None,
        validate: None,
    }
}

fn client(server: &RegistryServer) -> Registry {
    Registry::with_timing(&config(server.url()), timing()).expect("a client")
}

/// A value in the default frame.
fn framed(id: u32, payload: &[u8]) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..], payload].concat()
}

async fn decode(registry: &Registry, id: u32, payload: &[u8]) -> Result<Decoded, CodecError> {
    registry.decode("t", Part::Value, &framed(id, payload), &[]).await
}

fn tree(decoded: &Decoded) -> serde_json::Value {
    serde_json::from_str(decoded.json.get()).expect("JSON")
}

/// The record's fault, or a panic.
#[track_caller]
fn record_fault(result: Result<Decoded, CodecError>) -> String {
    match result {
        Err(CodecError::Record(what)) => what,
        other => panic!("not the record's fault: {other:?}"),
    }
}

/// The registry's fault, or a panic.
#[track_caller]
fn registry_fault(result: Result<Decoded, CodecError>) -> String {
    match result {
        Err(CodecError::Registry(what)) => what,
        other => panic!("not the registry's fault: {other:?}"),
    }
}
