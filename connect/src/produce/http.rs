//! `POST /topics/{topic}`: publishes a record, a CloudEvent, or a stream of records.

use super::encoder::Encoder;
use super::repeats::IdempotencyCache;
use super::token::BearerToken;
use super::{PublishError, PublishResponse, Publisher, cloud_event, lines};
use crate::config::{ConfigError, ConnectorConfig, Produce};
use crate::observe::Observer;
use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_TYPE, HOST, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use futures::{FutureExt, StreamExt, TryStreamExt, future};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The total memory, in bytes, for the bodies of single-record requests that are being read.
const BODY_MEMORY_BYTES: usize = 64 * 1024 * 1024;
/// The maximum number of concurrent record streams. Each may buffer a line of [`lines::MAX_LINE_BYTES`] bytes.
const MAX_STREAMS: usize = 16;
/// Time that the body of a single record may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to keep reading and discarding the body of a refused request.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long requests in progress may still run once the HTTP endpoint begins to stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The HTTP endpoint that publishes records.
#[derive(Debug)]
pub struct PublishEndpoint {
    publisher: Arc<Publisher>,
    encoder: Arc<Encoder>,
    topics: Vec<String>,
    token: Option<BearerToken>,
    observer: Arc<Observer>,
    repeats: IdempotencyCache,
    capacity: Semaphore,
    streams: Arc<Semaphore>,
}

/// The format of a request's body.
enum Form {
    Record,
    Records,
    Structured,
    Binary,
}

impl PublishEndpoint {
    /// The endpoint that `[produce]` describes.
    pub async fn new(
        config: &ConnectorConfig,
        produce: &Produce,
        observer: Arc<Observer>,
    ) -> Result<Self, ConfigError> {
        Ok(Self {
            encoder: Arc::new(Encoder::new(config)?),
            topics: produce.topics.clone(),
            token: produce.token.as_ref().map(BearerToken::new).transpose()?,
            publisher: Arc::new(Publisher::for_topics(&config.kafka, &produce.topics).await?),
            observer,
            repeats: IdempotencyCache::default(),
            capacity: Semaphore::new(BODY_MEMORY_BYTES),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        })
    }

    /// Serves requests until `stop` completes, and then gives the running requests 10 seconds to finish.
    pub async fn serve(self, listener: TcpListener, stop: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        let routes = Router::new()
            .route("/topics/{topic}", post(publish))
            .with_state(Arc::new(self));
        let stop = stop.shared();
        let server = axum::serve(listener, routes).with_graceful_shutdown(stop.clone());
        tokio::select! {
            result = server => result,
            () = stop.then(|()| tokio::time::sleep(DRAIN_TIMEOUT)) => Ok(()),
        }
    }

    /// Checks that a request may publish to `topic`, and returns the format of its body.
    async fn admit(&self, topic: &str, headers: &HeaderMap) -> Result<Form, PublishError> {
        match &self.token {
            Some(token) if !token.admits(headers).await => return Err(PublishError::Unauthorized),
            None if !is_local(headers) => {
                return Err(PublishError::Denied(
                    "without produce.token, only requests to localhost or an IP address are served".into(),
                ));
            }
            _ => {}
        }
        if !self.topics.iter().any(|t| t == topic) {
            return Err(PublishError::Denied(format!(
                "{topic} is not in produce.topics of the connector file"
            )));
        }
        match form(headers).ok_or(PublishError::UnknownForm)? {
            Form::Records if headers.contains_key(IDEMPOTENCY_KEY) => Err(PublishError::Syntax(
                "Idempotency-Key does not work for a stream: remove it, or send each record in its own request".into(),
            )),
            form => Ok(form),
        }
    }

    /// Reads a request body that holds a single record. All such bodies share a memory limit, and this fails with
    /// `QueueFull` if the body does not fit.
    async fn read(&self, body: Body) -> Result<Bytes, PublishError> {
        let too_large = || PublishError::TooLarge(format!("the body is longer than {} bytes", lines::MAX_LINE_BYTES));
        let size = body.size_hint().upper().unwrap_or(lines::MAX_LINE_BYTES as u64);
        let permit = match u32::try_from(size) {
            Ok(size) if size as usize <= lines::MAX_LINE_BYTES => self
                .capacity
                .try_acquire_many(size)
                .map_err(|_| PublishError::QueueFull),
            _ => Err(too_large()),
        };
        let _permit = match permit {
            Ok(permit) => permit,
            Err(refusal) => {
                discard(body).await;
                return Err(refusal);
            }
        };
        match tokio::time::timeout(BODY_TIMEOUT, axum::body::to_bytes(body, lines::MAX_LINE_BYTES)).await {
            Ok(read) => read.map_err(|_| too_large()),
            Err(_) => Err(PublishError::Syntax(format!(
                "the body did not arrive completely within {BODY_TIMEOUT:?}"
            ))),
        }
    }

    async fn one(&self, topic: &str, form: Form, headers: &HeaderMap, body: Body) -> PublishResponse {
        let outcome = async {
            let body = self.read(body).await?;
            let record = match form {
                Form::Structured | Form::Binary if self.encoder.uses_schemas() => {
                    return Err(PublishError::Invalid(
                        "a CloudEvent cannot be encoded by a schema: send a record".into(),
                    ));
                }
                Form::Structured => cloud_event::structured(body)?,
                Form::Binary => cloud_event::binary(headers, body)?,
                Form::Record | Form::Records => self.encoder.record(topic, &body).await?,
            };
            let submit = || self.publisher.submit(topic, &record);
            match headers.get(IDEMPOTENCY_KEY).map(HeaderValue::to_str) {
                Some(Ok(key)) => self.repeats.once(topic, key, &record, submit).await,
                Some(Err(_)) => Err(PublishError::Syntax("Idempotency-Key must be printable ASCII".into())),
                None => submit()?.await,
            }
        };
        PublishResponse::new(topic, None, outcome.await)
    }

    async fn many(self: Arc<Self>, topic: String, body: Body) -> Response {
        let Ok(permit) = self.streams.clone().try_acquire_owned() else {
            discard(body).await;
            return respond(&PublishResponse::new(&topic, None, Err(PublishError::QueueFull)));
        };
        let input = body.into_data_stream().map_err(io::Error::other);
        let responses = lines::publish(self.publisher.clone(), self.encoder.clone(), topic.clone(), input);
        let mut responses = Box::pin(responses.peekable());
        // Wait for the first record's outcome before sending the response headers. A client that sent `Expect:
        // 100-continue` then gets its "100 Continue" before the final status.
        if responses.as_mut().peek().await.is_none() {
            let empty = PublishError::Syntax("the stream has no record".into());
            return respond(&PublishResponse::new(&topic, None, Err(empty)));
        }
        let lines = responses.map(move |response| {
            let _permit = &permit;
            self.observer.metrics.published(response.status());
            Ok::<_, io::Error>(response.line())
        });
        ([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response()
    }
}

async fn publish(
    State(endpoint): State<Arc<PublishEndpoint>>,
    Path(topic): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let response = match endpoint.admit(&topic, &headers).await {
        Ok(Form::Records) => return endpoint.many(topic, body).await,
        Ok(form) => endpoint.one(&topic, form, &headers, body).await,
        Err(refusal) => {
            discard(body).await;
            PublishResponse::new(&topic, None, Err(refusal))
        }
    };
    endpoint.observer.metrics.published(response.status());
    respond(&response)
}

/// Reads and discards an unneeded body, for a limited time. Many clients miss a response that arrives while they are
/// still sending.
async fn discard(body: Body) {
    let read = body.into_data_stream().try_for_each(|_| future::ready(Ok(())));
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, read).await;
}

/// The body format that the headers specify. A missing or unknown content type deliberately has no default, so that web
/// pages can't publish records. A browser lets any page POST plain text to any address, whereas a JSON content type
/// needs a CORS preflight.
fn form(headers: &HeaderMap) -> Option<Form> {
    let kind = headers
        .get(CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok()?.split(';').next());
    match kind.unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        // The content type decides the mode of a CloudEvent. A structured one may repeat its attributes in headers.
        "application/cloudevents+json" => Some(Form::Structured),
        kind if kind.starts_with("application/cloudevents") => None,
        _ if cloud_event::is_binary(headers) => Some(Form::Binary),
        "application/json" => Some(Form::Record),
        "application/x-ndjson" | "application/ndjson" | "application/jsonl" => Some(Form::Records),
        _ => None,
    }
}

/// Whether the `Host` header is `localhost` or an IP address. On an endpoint without a bearer token, this check keeps
/// out a web page whose domain resolves to this machine (DNS rebinding).
fn is_local(headers: &HeaderMap) -> bool {
    let host = headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    };
    name.is_some_and(|name| name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok())
}

fn respond(published: &PublishResponse) -> Response {
    let status = StatusCode::from_u16(published.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = (status, [(CONTENT_TYPE, "application/json")], published.line()).into_response();
    let headers = response.headers_mut();
    match published.status() {
        401 => headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
        429 | 503 => headers.insert(RETRY_AFTER, 1.into()),
        _ => None,
    };
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_token_only_names_of_this_machine_are_served() {
        for (host, local) in [
            ("127.0.0.1:9280", true),
            ("localhost", true),
            ("[::1]:9280", true),
            ("attacker.example:9280", false),
            ("127.0.0.1.attacker.example", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            assert_eq!(is_local(&headers), local, "{host}");
        }
    }

    #[test]
    fn the_content_type_decides_the_mode_of_a_cloud_event() {
        let form = |kind: &str| {
            let version = ("ce-specversion".parse().unwrap(), "1.0".parse().unwrap());
            form(&HeaderMap::from_iter([(CONTENT_TYPE, kind.parse().unwrap()), version]))
        };
        assert!(matches!(
            form("Application/CloudEvents+JSON; charset=utf-8"),
            Some(Form::Structured)
        ));
        assert!(matches!(form("application/json"), Some(Form::Binary)));
        assert!(form("application/cloudevents-batch+json").is_none());
    }

    #[test]
    fn a_form_must_be_named() {
        for kind in ["text/plain", "application/x-www-form-urlencoded"] {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, kind.parse().unwrap())]);
            assert!(form(&headers).is_none(), "{kind}");
        }
        assert!(form(&HeaderMap::new()).is_none());
    }
}
