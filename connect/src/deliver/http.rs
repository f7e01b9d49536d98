//! Delivery over HTTP, by the rules for CloudEvents webhooks.
//!
//! <https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/http-webhook.md>

use super::verdict::{any_text, retry_after};
use super::{Payload, Verdict};
use crate::config::{ConfigError, Deliver, Secret};
use parking_lot::RwLock;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Client, Response, Url};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tessaridb_registry::http_client::{self, root_cause};

/// The maximum bytes of a response body that are read. The rest is ignored.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// An HTTP endpoint that gets one POST per delivery.
#[derive(Debug)]
pub struct HttpRun {
    client: Client,
    url: Url,
    secrets: Arc<BTreeMap<String, Secret>>,
    /// The request headers that `deliver.headers` configures, with the values of secrets filled in.
    headers: RwLock<HeaderMap>,
    timeout: Duration,
}

/// The optional fields of a handler's response body.
#[derive(Debug, Default, Deserialize)]
struct ResponseBody {
    #[serde(default, deserialize_with = "any_text")]
    run: Option<String>,
    #[serde(default, deserialize_with = "any_text")]
    error: Option<String>,
}

impl HttpRun {
    pub(super) fn new(config: &Deliver, concurrency: usize) -> Result<Self, ConfigError> {
        let url = config.parsed_url()?;
        let client = http_client::build(&url, config.ca.as_deref(), "deliver.ca", concurrency)?;
        let secrets = Arc::new(config.headers.clone());
        let headers = RwLock::new(read(&secrets)?);
        Ok(Self {
            client,
            url,
            secrets,
            headers,
            timeout: config.timeout,
        })
    }

    pub(super) async fn deliver(&self, payload: &Payload, attempt: u32) -> Verdict {
        let headers = self.headers.read().clone();
        let request = self
            .client
            .post(self.url.clone())
            .timeout(self.timeout)
            .headers(headers.clone())
            .header(CONTENT_TYPE, payload.content_type)
            .header("idempotency-key", &payload.idempotency_key)
            .header("traceparent", &payload.traceparent)
            .header("tessari-attempt", attempt);
        let verdict = match request.body(payload.body.clone()).send().await {
            Ok(response) => judge(response, &headers).await,
            Err(e) if e.is_connect() => Verdict::unavailable(root_cause(&e)),
            Err(e) if e.is_timeout() => Verdict::no_response(format!("no response within {:?}", self.timeout)),
            Err(e) => Verdict::no_response(root_cause(&e)),
        };
        if matches!(verdict.status(), Some(401 | 403 | 407)) {
            self.read_secrets_again().await;
        }
        verdict
    }

    /// Reloads the secret headers after the handler has refused the credentials, to pick up a token that was replaced
    /// on disk.
    async fn read_secrets_again(&self) {
        let secrets = self.secrets.clone();
        match tokio::task::spawn_blocking(move || read(&secrets)).await {
            Ok(Ok(headers)) => *self.headers.write() = headers,
            Ok(Err(e)) => tracing::warn!("the previous request headers stay in use: {e}"),
            Err(_) => {}
        }
    }
}

fn read(secrets: &BTreeMap<String, Secret>) -> Result<HeaderMap, ConfigError> {
    let header = |(name, secret): (&String, &Secret)| {
        let invalid = |e: &dyn std::fmt::Display| ConfigError(format!("deliver.headers.{name}: {e}"));
        let mut value = HeaderValue::from_bytes(secret.read()?.as_bytes()).map_err(|e| invalid(&e))?;
        value.set_sensitive(!matches!(secret, Secret::Literal(_)));
        Ok((HeaderName::from_bytes(name.as_bytes()).map_err(|e| invalid(&e))?, value))
    };
    secrets.iter().map(header).collect()
}

async fn judge(mut response: Response, sent: &HeaderMap) -> Verdict {
    let status = response.status();
    let pause = response
        .headers()
        .get(RETRY_AFTER)
        .map(|value| retry_after(value.to_str().unwrap_or_default()));
    let mut body = Vec::new();
    // Errors while reading the body are ignored: a 2xx status accepts the record even if the body breaks off.
    while let Ok(Some(chunk)) = response.chunk().await {
        let capacity = MAX_RESPONSE_BYTES.saturating_sub(body.len());
        body.extend_from_slice(&chunk[..chunk.len().min(capacity)]);
        if body.len() >= MAX_RESPONSE_BYTES {
            break;
        }
    }
    let parsed: ResponseBody = serde_json::from_slice(&body).unwrap_or_default();
    let message = parsed
        .error
        .unwrap_or_else(|| String::from_utf8_lossy(&body).into_owned());
    let run = parsed.run.map(|run| redact(run, sent));
    Verdict::of_status(status.as_u16(), &redact(message, sent), run, pause)
}

/// Replaces the secrets of the request headers `sent` with `[redacted]` wherever `text` repeats them. Each word of a
/// secret header is replaced separately, so a token is found even without its `Bearer` prefix.
fn redact(text: String, sent: &HeaderMap) -> String {
    let secrets = sent.values().filter(|value| value.is_sensitive());
    let words = secrets
        .filter_map(|value| str::from_utf8(value.as_bytes()).ok())
        .flat_map(str::split_whitespace);
    words.fold(text, |text, word| text.replace(word, "[redacted]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_value_need_not_be_ascii() {
        let headers = read(&[("x-team".into(), Secret::Literal("Zürich".into()))].into()).unwrap();
        assert_eq!(headers["x-team"].as_bytes(), "Zürich".as_bytes());
    }

    #[tokio::test]
    async fn a_response_that_repeats_a_secret_is_shown_without_it() {
        let token = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&token, "Bearer s3cret").unwrap();
        let file = token.path().into();
        let sent = read(&[("authorization".into(), Secret::File { file })].into()).unwrap();
        let response = axum::http::Response::builder().status(401).body("s3cret has expired");
        let Verdict::Misconfigured(failure) = judge(response.unwrap().into(), &sent).await else {
            panic!("another verdict")
        };
        assert_eq!(failure.reason, "401 Unauthorized: [redacted] has expired");
    }
}
