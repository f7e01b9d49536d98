//! Tokens for SASL OAUTHBEARER: from an OpenID Connect provider, or signed for Amazon MSK.
//!
//! librdkafka's own token client needs libcurl. The token callback of `rdkafka` blocks the polling thread, and cannot
//! send SASL extensions. So a single task fetches the tokens, and passes them to all Kafka clients of the process.

mod aws;
mod msk;
mod oidc;

use crate::config::{ConfigError, Secret};
use crate::exit::ExitOnPanic;
use jiff::Timestamp;
use librdkafka::BearerToken;
use parking_lot::Mutex;
use rdkafka::client::{Client, ClientContext};
use reqwest::RequestBuilder;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tessaridb_registry::http_client::root_cause;

/// Pause after a failed request. It doubles up to [`MAX_RETRY_PAUSE`].
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(500);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(30);
/// Time limit for an HTTP request to the OAuth provider.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest response that is accepted from the OAuth provider, in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The properties of `[kafka]`.
type Properties = BTreeMap<String, Secret>;

/// A callback that gives one Kafka client a new token, or the reason why no token was issued. Returns whether the
/// client still exists.
type Subscriber = Box<dyn Fn(&Result<Token, String>) -> bool + Send>;

/// Keeps the Kafka clients of a process supplied with a valid token.
#[derive(derive_more::Debug)]
#[debug("Tokens {{ .. }}")]
pub(crate) struct Tokens {
    provider: Provider,
    /// SASL extensions, as alternating names and values.
    extensions: Vec<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_started: bool,
    /// The last token, or why the provider refused one.
    latest: Option<Result<Token, String>>,
    subscribers: Vec<Subscriber>,
}

enum Provider {
    Oidc(oidc::OidcProvider),
    Msk(msk::MskSigner),
}

struct Token {
    value: String,
    /// The user's name in librdkafka's log. It is not sent to the broker.
    principal: String,
    expires: Timestamp,
}

/// Why a token could not be fetched.
#[derive(Debug, thiserror::Error)]
enum TokenError {
    /// The credentials are wrong or missing.
    #[error("{0}")]
    Refused(String),
    /// The provider is unreachable, or its response is unusable.
    #[error("{0}")]
    Unavailable(String),
}

impl Tokens {
    /// Builds the source of OAuth tokens from `properties`. Removes the properties that configure it, because
    /// librdkafka would refuse them. Returns `None` if `sasl.oauthbearer.method` is unset or `default`.
    pub fn take_from(properties: &mut Properties) -> Result<Option<Self>, ConfigError> {
        let provider = match take(properties, "sasl.oauthbearer.method")?.as_deref() {
            None | Some("default") => return Ok(None),
            Some("oidc") => Provider::Oidc(oidc::OidcProvider::take_from(properties)?),
            Some("aws-msk-iam") => Provider::Msk(msk::MskSigner::take_from(properties)?),
            Some(other) => {
                return Err(invalid(format!(
                    "sasl.oauthbearer.method is {other}: use oidc or aws-msk-iam"
                )));
            }
        };
        let mechanism = properties
            .get("sasl.mechanism")
            .or_else(|| properties.get("sasl.mechanisms"));
        if mechanism.map(Secret::read).transpose()?.as_deref() != Some("OAUTHBEARER") {
            return Err(invalid(
                "sasl.oauthbearer.method needs sasl.mechanism = \"OAUTHBEARER\"".into(),
            ));
        }
        let mut extensions = Vec::new();
        let pairs = take(properties, "sasl.oauthbearer.extensions")?.unwrap_or_default();
        for pair in pairs.split_terminator(',') {
            let wrong = || invalid("sasl.oauthbearer.extensions: write NAME=VALUE,NAME=VALUE".into());
            let (name, value) = pair.split_once('=').ok_or_else(wrong)?;
            extensions.extend([name, value].map(|text| text.trim().to_owned()));
        }
        Ok(Some(Self {
            provider,
            extensions,
            state: Mutex::default(),
        }))
    }

    /// Supplies `client` with tokens until the client is dropped. `handle` returns the client's librdkafka instance.
    /// The first call of this method must be made within an async runtime.
    pub fn supply<C, X>(self: &Arc<Self>, client: &Arc<C>, handle: fn(&C) -> &Client<X>)
    where
        C: Send + Sync + 'static,
        X: ClientContext + 'static,
    {
        let client = Arc::downgrade(client);
        let extensions = self.extensions.clone();
        let subscriber: Subscriber = Box::new(move |token| {
            let set = |client: Arc<C>| set_token(handle(&client), token, &extensions);
            client.upgrade().map(set).is_some()
        });
        let mut state = self.state.lock();
        if let Some(latest) = &state.latest {
            subscriber(latest);
        }
        state.subscribers.push(subscriber);
        if !std::mem::replace(&mut state.is_started, true) {
            tokio::spawn(self.clone().refresh());
        }
    }

    /// Fetches a new token whenever half of the current token's lifetime has passed. The remaining half covers outages
    /// of the provider.
    async fn refresh(self: Arc<Self>) {
        let _guard = ExitOnPanic("the renewal of tokens");
        let mut retry_pause = MIN_RETRY_PAUSE;
        loop {
            let fetched = match &self.provider {
                Provider::Oidc(provider) => provider.token().await,
                Provider::Msk(signer) => signer.token().await,
            };
            let pause = match fetched {
                Ok(token) => {
                    let lifetime = Duration::try_from(token.expires.duration_since(Timestamp::now()));
                    self.publish(Ok(token));
                    retry_pause = MIN_RETRY_PAUSE;
                    lifetime.unwrap_or_default() / 2
                }
                Err(e) => {
                    tracing::warn!("no new token for the cluster: {e}; trying again");
                    if let TokenError::Refused(reason) = e {
                        self.publish(Err(reason));
                    }
                    retry_pause = (retry_pause * 2).min(MAX_RETRY_PAUSE);
                    retry_pause
                }
            };
            tokio::time::sleep(pause.max(MIN_RETRY_PAUSE)).await;
        }
    }

    fn publish(&self, token: Result<Token, String>) {
        let mut state = self.state.lock();
        state.subscribers.retain(|subscriber| subscriber(&token));
        // Keep a token that is still valid, even if its renewal was refused.
        if token.is_ok() || !matches!(&state.latest, Some(Ok(old)) if old.expires > Timestamp::now()) {
            state.latest = Some(token);
        }
    }
}

/// Passes a token to a client, or the reason why there is none.
fn set_token(client: &Client<impl ClientContext>, token: &Result<Token, String>, extensions: &[String]) {
    let token = match token {
        Ok(token) => BearerToken {
            value: &token.value,
            principal: &token.principal,
            expires_ms: token.expires.as_millisecond(),
            extensions,
        },
        Err(reason) => return librdkafka::set_token_failure(client, reason),
    };
    if let Err(reason) = librdkafka::set_token(client, &token) {
        tracing::warn!("the Kafka client does not accept the token: {reason}");
    }
}

/// Sends a request, and returns the body of a successful response. `server` is the name to show in errors.
async fn fetch(request: RequestBuilder, server: &str) -> Result<Vec<u8>, TokenError> {
    let unavailable =
        |e: reqwest::Error| TokenError::Unavailable(format!("{server}: {}", root_cause(&e.without_url())));
    let mut response = request.timeout(REQUEST_TIMEOUT).send().await.map_err(unavailable)?;
    let status_text = format!("{server} responded with {}", response.status());
    if !matches!(response.status().as_u16(), 200 | 400 | 401 | 403) {
        return Err(TokenError::Unavailable(status_text));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
        if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
            return Err(TokenError::Unavailable(format!(
                "{status_text}, with more than {MAX_RESPONSE_BYTES} bytes"
            )));
        }
        body.extend_from_slice(&chunk);
    }
    if response.status().is_success() {
        return Ok(body);
    }
    // Show only the error code of RFC 6749, section 5.2. Its description may quote the credentials.
    let refusal = json_tree::parse(body).unwrap_or_default();
    Err(TokenError::Refused(match refusal["error"].as_str() {
        Some("invalid_scope") => format!("{status_text} (invalid_scope): check sasl.oauthbearer.scope"),
        Some(code) => format!("{status_text} ({code:.40}): check the credentials"),
        None => format!("{status_text}: check the credentials"),
    }))
}

fn take(properties: &mut Properties, name: &str) -> Result<Option<String>, ConfigError> {
    properties.remove(name).map(|value| value.read()).transpose()
}

fn invalid(message: String) -> ConfigError {
    ConfigError(format!("kafka.{message}"))
}
