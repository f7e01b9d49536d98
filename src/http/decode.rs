//! `POST /decode`: converts record keys and values to typed JSON for the console, using the schemas of a Schema
//! Registry.

use super::response::invalid;
use super::server::HttpClient;
use super::{HttpContext, response, script};
use auth::topic_names::TopicNames;
use auth::{AccessTarget, Action, Permissions, permissions_of};
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use cluster::catalog::CatalogState;
use ql::Code;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tessaridb_registry::{ConfigError, Part, Registry, RegistryConfig, RegistryTiming};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// Maximum size of a request body in bytes. The console does not ask to decode records that would make the request
/// larger than this.
const MAX_REQUEST_BYTES: usize = 4 << 20;
/// Maximum number of record keys and values that one request may ask to decode.
const MAX_PARTS: usize = 1000;
/// Maximum size of the decoded JSON in one response, in bytes. Each record key or value that no longer fits gets an
/// error instead.
const MAX_JSON_BYTES: usize = 8 << 20;
/// Time limit for a decode request, so that a Schema Registry that hangs does not block the console's page.
const DECODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Decodes records for the console.
pub struct RecordDecoder {
    registry: Registry,
    /// Gives the name by which Kafka clients know a topic. The registry's subjects are derived from that name.
    names: TopicNames,
    /// Lets one request be decoded at a time, because decoding a value may take 64 MiB.
    permit: Arc<Semaphore>,
}

#[derive(Deserialize)]
struct DecodeRequest {
    namespace: String,
    database: String,
    topic: String,
    parts: Vec<Encoded>,
}

/// A record's key or value that is to be decoded. Its bytes are given in hexadecimal, as `READ` shows them.
#[derive(Deserialize)]
struct Encoded {
    is_key: bool,
    bytes: String,
    /// The value of the record's header `__key_schema_id` or `__value_schema_id`.
    schema_header: Option<String>,
}

impl RecordDecoder {
    /// Creates a decoder. It connects to the registry only at its first request.
    pub fn new(config: &RegistryConfig, names: TopicNames) -> Result<Self, ConfigError> {
        // Do not retry failed requests to the registry: the console's user is waiting, and can reload the page.
        let timing = RegistryTiming {
            request: DECODE_TIMEOUT,
            attempts: 1,
            pause: Duration::ZERO,
            refusal: Duration::from_secs(30),
        };
        Ok(Self {
            // The console also shows records that violate their schema.
            registry: Registry::without_validation(config, timing)?,
            names,
            permit: Arc::new(Semaphore::new(1)),
        })
    }

    /// Decodes keys and values, and returns `{json, schema}` or `{error}` for each. `json` is a string, so that its
    /// numbers keep all their digits.
    ///
    /// With `own_topics`, only the schemas of topics with those names are used.
    async fn decode_all(
        &self,
        topic: &str,
        parts: Vec<Encoded>,
        own_topics: Option<&HashSet<String>>,
        deadline: Instant,
    ) -> Vec<Value> {
        let mut results = Vec::new();
        let mut bytes = 0;
        for encoded in parts {
            let decoded = async {
                let part = if encoded.is_key { Part::Key } else { Part::Value };
                let header = encoded.schema_header.as_deref().map(from_hex).transpose()?;
                let headers = [(format!("__{part}_schema_id"), header)];
                let record = from_hex(&encoded.bytes)?;
                if let Some(own) = own_topics {
                    let checked = self
                        .registry
                        .check_topic(topic, part, &record, &headers, |name| own.contains(name));
                    checked.await.map_err(|error| error.to_string())?;
                }
                let decoded = self.registry.decode(topic, part, &record, &headers).await;
                let decoded = decoded.map_err(|error| error.to_string())?;
                bytes += decoded.json.get().len();
                if bytes > MAX_JSON_BYTES {
                    return Err("it is too large to be shown as JSON".to_owned());
                }
                Ok(json!({ "json": decoded.json.get(), "schema": decoded.schema }))
            };
            // Decoding with a cached schema never yields, so `timeout_at` alone would not stop it. Check the deadline
            // first.
            let in_time = if Instant::now() < deadline {
                timeout_at(deadline, decoded).await.ok()
            } else {
                None
            };
            let result = in_time.unwrap_or_else(|| Err(format!("it was not decoded within {DECODE_TIMEOUT:?}")));
            results.push(result.unwrap_or_else(|error| json!({ "error": error })));
        }
        results
    }
}

pub(super) async fn decode(
    State(shared): State<Arc<HttpContext>>,
    Extension(client): Extension<Arc<HttpClient>>,
    request: Request,
) -> Response {
    let response = respond(&shared, &client, request).await;
    response.unwrap_or_else(|refusal| refusal)
}

async fn respond(shared: &HttpContext, client: &HttpClient, request: Request) -> Result<Response, Response> {
    let (head, body) = request.into_parts();
    let (caller, body, _permit) = script::receive(shared, client, &head, body).await?;
    let decoder = shared.decoder.clone();
    let decoder = decoder.ok_or_else(|| invalid(StatusCode::NOT_FOUND, "this node has no --registry"))?;
    let too_large = || {
        let message = format!("a request may have {MAX_REQUEST_BYTES} bytes and {MAX_PARTS} parts at most");
        invalid(StatusCode::PAYLOAD_TOO_LARGE, &message)
    };
    if body.len() > MAX_REQUEST_BYTES {
        return Err(too_large());
    }
    let request: DecodeRequest =
        serde_json::from_slice(&body).map_err(|error| invalid(StatusCode::BAD_REQUEST, &error.to_string()))?;
    if request.parts.len() > MAX_PARTS {
        return Err(too_large());
    }
    let view = shared.auth.view();
    let permissions = permissions_of(&view, &caller.subject).ok();
    let topic = (view.topic(&request.namespace, &request.database, &request.topic))
        .filter(|topic| {
            permissions.is_some_and(|permissions| permissions.may(Action::Read, AccessTarget::Topic(topic)))
        })
        .ok_or_else(|| {
            response::refusal(
                Code::Forbidden,
                "the topic does not exist, or this user may not read it",
            )
        })?;
    let own_topics = permissions.and_then(|permissions| own_topics(&view, &permissions));
    let name = (decoder.names.short_name(topic)).map_or_else(|| topic.full_name(), str::to_owned);

    caller
        .reservation
        .reserve(3 * MAX_JSON_BYTES)
        .await
        .map_err(|error| response::refusal(Code::Unavailable, &error.to_string()))?;
    let runtime = Handle::current();
    let deadline = Instant::now() + DECODE_TIMEOUT;
    let permit = decoder.permit.clone().acquire_owned().await;
    // Decode on a blocking thread, because decoding would hold up an async worker thread for too long.
    let decoded = storage::threads::blocking(move || {
        let _permit = permit;
        runtime.block_on(decoder.decode_all(&name, request.parts, own_topics.as_ref(), deadline))
    });
    let failed = |_| response::refusal(Code::Internal, "decoding failed");
    let parts = decoded.await.map_err(failed)?;
    let response = response::json(StatusCode::OK, &json!({ "parts": parts }));
    Ok(script::charge(client, caller.reservation, None, response).await)
}

/// The names from which the subjects of a user's schemas may be derived. `None` if the user may read the whole store.
///
/// Teams choose the names of their topics. So a name does not count if it also means a topic that the user can't read.
fn own_topics(state: &CatalogState, permissions: &Permissions<'_>) -> Option<HashSet<String>> {
    if permissions.may(Action::Read, AccessTarget::Store) {
        return None;
    }
    let names = |is_own| {
        let topics = state
            .topics()
            .filter(move |topic| permissions.may(Action::Read, AccessTarget::Topic(topic)) == is_own);
        topics.flat_map(|topic| [topic.name.clone(), topic.full_name()])
    };
    let mut own: HashSet<String> = names(true).collect();
    for name in names(false) {
        own.remove(&name);
    }
    Some(own)
}

fn from_hex(text: &str) -> Result<Vec<u8>, String> {
    let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    let bytes: Option<_> = (0..text.len()).step_by(2).map(byte).collect();
    bytes.ok_or_else(|| "the bytes are not hexadecimal".to_owned())
}
