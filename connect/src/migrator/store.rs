//! The HTTP client for the store's migration endpoint.

use super::StepError;
use crate::config::{ConfigError, MigrationSection};
use bytes::Bytes;
use migration_api::MigrationRequest;
use parking_lot::Mutex;
use reqwest::header::CONTENT_LENGTH;
use reqwest::{Body, Client, RequestBuilder, StatusCode, Url};
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tessaridb_registry::http_client;
use tokio::runtime::Handle;

/// The timeout of one request, not counting its upload time. The store responds within 30 seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// The slowest upload that does not time out, in bytes per second.
const MIN_UPLOAD_RATE: usize = 32 << 10;
/// How long a failing request is retried. This covers an election, or the restart of a member.
const RETRY_TIME: Duration = Duration::from_secs(40);
/// How long a request is retried if no request to this address has ever got a response. The time is short, because the
/// address is probably wrong.
const FIRST_RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// The minimum time between two requests for a session token, in case the store refuses them.
const SESSION_INTERVAL: Duration = Duration::from_secs(30);
/// The number of idle connections to keep open.
const CONNECTIONS: usize = 16;

/// Sends requests to one member, and retries them while the member is unavailable.
#[derive(Clone)]
pub(super) struct StoreClient {
    http: Client,
    url: Url,
    credentials: Option<(String, String)>,
    session: Arc<Mutex<Session>>,
    has_responded: Arc<AtomicBool>,
}

/// The session token, which saves the member from hashing the password for each request. Without a token, requests
/// carry the password.
#[derive(Default)]
struct Session {
    token: Option<String>,
    requested: Option<Instant>,
}

impl StoreClient {
    pub fn new(section: &MigrationSection) -> Result<Self, ConfigError> {
        let url = section.url()?;
        let password = section.password.as_ref().map(|secret| secret.read()).transpose()?;
        Ok(Self {
            http: http_client::build(&url, section.authority.as_deref(), "move.authority", CONNECTIONS)?,
            url,
            credentials: section.user.clone().zip(password),
            session: Arc::default(),
            has_responded: Arc::default(),
        })
    }

    /// Sends a request that has no batches, and blocks until its response.
    pub fn call<T: DeserializeOwned>(&self, request: &MigrationRequest) -> Result<T, StepError> {
        Ok(Handle::current().block_on(self.send(request, Vec::new()))?.0)
    }

    /// Sends a request with `batches`, and retries transient failures. Returns the response and its batches.
    pub async fn send<T: DeserializeOwned>(
        &self,
        request: &MigrationRequest,
        mut batches: Vec<Bytes>,
    ) -> Result<(T, Bytes), StepError> {
        batches.insert(0, migration_api::encode(request).into());
        let store = format!("the store at {}", http_client::origin(self.url.as_str()));
        let start = Instant::now();
        loop {
            let trouble = match self.post(&batches).await {
                Ok((status, body)) if status.is_server_error() || matches!(status.as_u16(), 408 | 429) => {
                    error_text(status, &body)
                }
                Ok((status, body)) => return interpret(&store, status, body),
                Err(error) => http_client::root_cause(&error),
            };
            let (limit, cure) = if self.has_responded.load(Ordering::Relaxed) {
                (
                    RETRY_TIME,
                    "Check `tessaridb status`, or name another member in move.to. Then repeat the command",
                )
            } else {
                (
                    FIRST_RETRY_TIME,
                    "Set move.to to a member's HTTP port, and move.authority if that port has TLS",
                )
            };
            let trouble = format!("{store} is not available: {trouble}");
            // Do not retry the request that finishes the migration. The caller must first check again that Kafka has
            // not changed.
            if matches!(request, MigrationRequest::Finish(_)) {
                return Err(StepError::Changed(trouble));
            }
            if start.elapsed() >= limit {
                return Err(StepError::Failed(format!("{trouble}. {cure}")));
            }
            tracing::debug!("{trouble}; trying again");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn post(&self, chunks: &[Bytes]) -> reqwest::Result<(StatusCode, Bytes)> {
        let request = || self.http.post(self.url.clone());
        let Some((user, password)) = &self.credentials else {
            return self.exchange(request(), chunks.to_vec()).await;
        };
        let token = self.session.lock().token.clone();
        if let Some(token) = token {
            match self.exchange(request().bearer_auth(token), chunks.to_vec()).await {
                Ok(response) if response.0 != StatusCode::UNAUTHORIZED => return Ok(response),
                Err(error) if error.is_timeout() => return Err(error),
                // Drop the token, and fall back to the password. A restarted member refuses old tokens, either with 401
                // or by closing the connection before it has read the body.
                _ => self.session.lock().token = None,
            }
        }
        let response = self
            .exchange(request().basic_auth(user, Some(password)), chunks.to_vec())
            .await?;
        if response.0.is_success() && self.claim_new_session() {
            let request = self.http.post(self.session_url()).basic_auth(user, Some(password));
            if let Ok((_, body)) = self.exchange(request, Vec::new()).await {
                self.session.lock().token = json_field(&body, "token");
            }
        }
        Ok(response)
    }

    async fn exchange(&self, request: RequestBuilder, chunks: Vec<Bytes>) -> reqwest::Result<(StatusCode, Bytes)> {
        let length: usize = chunks.iter().map(Bytes::len).sum();
        let body = Body::wrap_stream(futures::stream::iter(chunks.into_iter().map(Ok::<_, Infallible>)));
        let timeout = REQUEST_TIMEOUT + Duration::from_secs((length / MIN_UPLOAD_RATE) as u64);
        let response = request
            .header(CONTENT_LENGTH, length)
            .body(body)
            .timeout(timeout)
            .send()
            .await?;
        self.has_responded.store(true, Ordering::Relaxed);
        Ok((response.status(), response.bytes().await?))
    }

    fn claim_new_session(&self) -> bool {
        let mut session = self.session.lock();
        let is_due = session.requested.is_none_or(|at| at.elapsed() >= SESSION_INTERVAL);
        if is_due {
            session.requested = Some(Instant::now());
        }
        is_due
    }

    fn session_url(&self) -> Url {
        let mut url = self.url.clone();
        url.set_path("/session");
        url
    }

    /// Ends the session, because a user may have only a limited number of sessions. If that fails, the session expires
    /// later.
    pub async fn close(&self) {
        let token = self.session.lock().token.take();
        if let Some(token) = token {
            let request = self.http.delete(self.session_url()).bearer_auth(token);
            let _ = request.timeout(Duration::from_secs(1)).send().await;
        }
    }
}

/// Decodes a final response, meaning one that a retry would not change.
fn interpret<T: DeserializeOwned>(store: &str, status: StatusCode, body: Bytes) -> Result<(T, Bytes), StepError> {
    let no_route = || {
        StepError::Failed(format!(
            "{store} does not accept migrations: set move.to to the HTTP port of a member of this program's version"
        ))
    };
    match status.as_u16() {
        200 => migration_api::decode(body).map_err(|_| no_route()),
        300..=399 | 404 | 405 => Err(no_route()),
        400 if json_field(&body, "reason").as_deref() == Some("needs_tls") => Err(StepError::Failed(format!(
            "{store} needs TLS: set move.authority to its CA certificate"
        ))),
        409 => Err(StepError::Changed(error_text(status, &body))),
        401 | 403 => Err(StepError::Failed(format!(
            "{store} refuses: {}. Set move.user and move.password to an owner of the store",
            error_text(status, &body)
        ))),
        _ => Err(StepError::Failed(format!(
            "{store} refuses: {}",
            error_text(status, &body)
        ))),
    }
}

fn error_text(status: StatusCode, body: &[u8]) -> String {
    json_field(body, "error").unwrap_or_else(|| status.to_string())
}

fn json_field(body: &[u8], name: &str) -> Option<String> {
    let json = json_tree::parse(body).ok()?;
    json[name].as_str().map(str::to_owned)
}
