//! A node at an HTTP address, or any of several members.

mod addresses;
mod attempt;
mod network;

pub(crate) use attempt::AttemptError;

use super::interrupt::block_on;
use super::store::{ParameterSources, StoreError};
use addresses::{Addresses, Readiness};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use network::NetworkError;
use parking_lot::Mutex;
use ql::{ErrorDetails, Reason};
use reqwest::{Client, RequestBuilder};
use rustls::ClientConfig;
use std::fmt::Display;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tls::CertificateError;
use zeroize::Zeroizing;

/// The timeout of the requests that check the node's readiness, ask whether the members have joined, or end a session.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

/// A node at an HTTP address, or any of several members.
pub struct Remote {
    tls: ClientConfig,
    client: Mutex<Client>,
    addresses: Addresses,
    scheme: &'static str,
    user: Mutex<Credentials>,
    /// Whether the node has ever responded. If it has, a failed request is reported as a broken connection. If not, the
    /// error suggests that the address or the TLS setting is wrong.
    responded: AtomicBool,
}

/// How requests authenticate.
#[derive(Default)]
struct Credentials {
    name: Option<String>,
    /// The `Authorization` header with the password.
    password: Option<Zeroizing<String>>,
    /// The `Authorization` header with a session token. It is preferred to the password, because a node checks a token
    /// much faster.
    session: Option<Zeroizing<String>>,
    /// True if the node did not open a session, for example because it has no users. The shell does not try again.
    no_session: bool,
}

/// Whether all members in a given list have joined a node's store, according to that node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Formation {
    /// All listed members have joined the node's store.
    Formed,
    /// At least one listed member is not declared in the node's store.
    Undeclared,
    /// The node does not respond, or a member is still joining.
    Unknown,
}

struct NodeResponse {
    status: u16,
    body: Vec<u8>,
}

impl NodeResponse {
    /// The error in the body, if it has one.
    fn error(&self) -> Option<ErrorDetails> {
        self.field("error")
            .and_then(|_| serde_json::from_slice(&self.body).ok())
    }

    /// Whether an authentication error names a statement. Earlier statements have then run, and must not be repeated.
    fn has_run(&self) -> bool {
        self.error().is_some_and(|error| error.span.is_some())
    }

    /// Returns the string in the field `name`, if the body is a JSON object with such a field.
    fn field(&self, name: &str) -> Option<String> {
        let object = json_tree::parse(&self.body).ok()?;
        Some(object.get(name)?.as_str()?.to_owned())
    }
}

impl Remote {
    /// Creates a client for the node whose HTTP port is at `address` (`host:port`). With several addresses, separated
    /// by commas, it uses a member that responds. If `ca` names a PEM file, the client uses TLS, and a CA in that file
    /// must have issued the node's certificate. `user` is a user name, with its password if that is known.
    ///
    /// # Errors
    /// The file contains no certificate.
    pub fn new(address: &str, ca: Option<&Path>, user: Option<(&str, Option<&str>)>) -> Result<Self, CertificateError> {
        let tls = network::trusting(ca)?;
        let remote = Self {
            client: Mutex::new(network::client(&tls, network::CONNECT_TIMEOUT)),
            tls,
            addresses: Addresses::new(address),
            scheme: if ca.is_some() { "https" } else { "http" },
            user: Mutex::default(),
            responded: AtomicBool::new(false),
        };
        match user {
            Some((name, Some(password))) => remote.authenticate(name, password),
            Some((name, None)) => remote.user.lock().name = Some(name.to_owned()),
            None => {}
        }
        Ok(remote)
    }

    pub(super) fn address(&self) -> &str {
        self.addresses.current()
    }

    /// The name of the user, if it is known.
    pub(super) fn user(&self) -> Option<String> {
        self.user.lock().name.clone()
    }

    /// Authenticates all later requests with this user name and password.
    pub fn authenticate(&self, name: &str, password: &str) {
        let pair = Zeroizing::new(format!("{name}:{password}"));
        *self.user.lock() = Credentials {
            name: Some(name.to_owned()),
            password: Some(Zeroizing::new(format!("Basic {}", STANDARD.encode(&*pair)))),
            ..Credentials::default()
        };
    }

    /// Exchanges the password for a session token, which later requests send instead. This is worth doing before a long
    /// series of requests.
    pub(super) async fn open_session(&self) {
        let needed = {
            let user = self.user.lock();
            user.password.is_some() && user.session.is_none() && !user.no_session
        };
        if !needed {
            return;
        }
        // Ignore a failure to open the session: requests then keep sending the password.
        let opened = self.send("session", &Bytes::new()).await.ok();
        let token = opened.and_then(|opened| opened.field("token")).map(Zeroizing::new);
        let mut user = self.user.lock();
        user.no_session = token.is_none();
        user.session = token.map(|token| Zeroizing::new(format!("Bearer {}", *token)));
    }

    /// Ends the session, if there is one.
    pub(super) fn close_session(&self) {
        let session = self.user.lock().session.take();
        if let Some(session) = session {
            let request = self.client.lock().delete(self.url("session"));
            let request = request.header("Authorization", session.as_str());
            // Ignore errors: the session expires after twelve hours anyway.
            let _ = block_on(network::fetch(request.timeout(CONTROL_TIMEOUT)));
        }
    }

    /// Checks whether the node is ready. Takes a few seconds at most.
    ///
    /// # Errors
    /// The node is not ready, or can't be reached.
    pub fn ready(&self) -> Result<(), StoreError> {
        self.probe("ready")
    }

    /// Like [`Self::ready`], but also checks that the member has caught up with the other members.
    ///
    /// # Errors
    /// The node is not ready, is catching up, or can't be reached.
    pub fn in_sync(&self) -> Result<(), StoreError> {
        self.probe("ready?in-sync")
    }

    /// Asks the node at `address` whether these members have joined its store. The request has no credentials.
    pub(super) fn formation(&self, address: &str, members: &[(String, String)]) -> Formation {
        match self.read(block_on(network::fetch(self.get(address, "formed").query(members)))) {
            Ok(response) if response.field("status").as_deref() == Some("formed") => Formation::Formed,
            Ok(response) if response.status == 409 => Formation::Undeclared,
            Ok(_) | Err(_) => Formation::Unknown,
        }
    }

    fn probe(&self, path: &str) -> Result<(), StoreError> {
        let response = self.read(block_on(network::fetch(self.get(self.address(), path))))?;
        if response.status == 200 {
            return Ok(());
        }
        Err(match response.field("error").or_else(|| response.field("reason")) {
            Some(reason) => self.unusable(format_args!("not ready: {reason}")),
            None => self.unusable(format_args!("not ready ({})", response.status)),
        })
    }

    /// Runs a script and returns its results in TessariQL.
    pub(super) async fn execute(&self, script: &str, parameters: &ParameterSources) -> Result<String, StoreError> {
        let body = serde_json::json!({ "script": script, "parameters": parameters })
            .to_string()
            .into();
        let mut response = self.send("script", &body).await?;
        if response.status == 401 && !response.has_run() && self.user.lock().session.take().is_some() {
            // The session has ended, so the script did not run. Send it again with the password.
            response = self.send("script", &body).await?;
        }
        if response.status == 200 {
            return String::from_utf8(response.body).map_err(|_| self.unusable("not a tessaridb node (200)"));
        }
        Err(self.refusal(&response))
    }

    fn refusal(&self, response: &NodeResponse) -> StoreError {
        let error = match (response.error(), response.field("code").as_deref()) {
            (Some(error), Some("unauthenticated")) if response.has_run() => StoreError::Failed(error),
            (Some(error), Some("unauthenticated")) if self.user().is_none() => StoreError::NotAuthenticated(format!(
                "{error} (--user NAME, with the password in TESSARIDB_PASSWORD)"
            )),
            (Some(error), Some("unauthenticated")) => StoreError::NotAuthenticated(error.to_string()),
            (Some(error), Some("retry" | "unknown" | "unavailable")) => StoreError::Temporary(error),
            (Some(error), _) => StoreError::Failed(error),
            (None, _) => self.unusable(format_args!("not a tessaridb node ({})", response.status)),
        };
        if matches!(error, StoreError::Temporary(_) | StoreError::Unusable(_)) && error.reason() != Reason::AboveQuota {
            self.addresses.note_failure();
        }
        error
    }

    /// Asks the member at `address` whether it is ready.
    async fn readiness(&self, address: &str) -> Readiness {
        match network::fetch(self.get(address, "ready")).await {
            Ok((status, _)) => Ok(status == 200),
            Err(error) => Err(format!("{address}: {}", error.explain_probe())),
        }
    }

    /// Chooses the member for the next request, if there are several.
    async fn choose(&self) -> Result<(), StoreError> {
        let is_ready = self
            .addresses
            .choose(async |address| self.readiness(address).await)
            .await;
        let is_ready = is_ready.map_err(StoreError::Unusable)?;
        self.responded.fetch_or(is_ready, Ordering::Relaxed);
        Ok(())
    }

    fn url(&self, path: &str) -> String {
        format!("{}://{}/{path}", self.scheme, self.address())
    }

    /// A request without credentials, on a connection of its own.
    fn get(&self, address: &str, path: &str) -> RequestBuilder {
        let client = network::client(&self.tls, CONTROL_TIMEOUT * 9 / 10);
        client
            .get(format!("{}://{address}/{path}", self.scheme))
            .timeout(CONTROL_TIMEOUT)
    }

    /// Posts `body`. It goes to a second member only if the first has certainly not received it.
    async fn send(&self, path: &str, body: &Bytes) -> Result<NodeResponse, StoreError> {
        let post = || network::fetch(self.post(path, "application/json", "text/plain").body(body.clone()));
        self.choose().await?;
        let mut response = post().await;
        if self.addresses.has_several() && matches!(response, Err(NetworkError::NotSent(_))) {
            self.addresses.note_failure();
            self.choose().await?;
            response = post().await;
        }
        self.read(response)
    }

    fn post(&self, path: &str, content_type: &str, accept: &str) -> RequestBuilder {
        let request = self.client.lock().post(self.url(path));
        let mut request = request.header("Content-Type", content_type).header("Accept", accept);
        let authorization = {
            let user = self.user.lock();
            user.session.clone().or_else(|| user.password.clone())
        };
        if let Some(authorization) = &authorization {
            request = request.header("Authorization", authorization.as_str());
        }
        request
    }

    fn read(&self, response: Result<(u16, Vec<u8>), NetworkError>) -> Result<NodeResponse, StoreError> {
        let (status, body) = response.map_err(|error| self.network_error(&error))?;
        let response = NodeResponse { status, body };
        if response.status == 400 && response.error().is_some_and(|error| error.reason == Reason::NeedsTls) {
            let advice = "it needs TLS: add --tls-authority with its CA certificate";
            return Err(self.unusable(advice));
        }
        self.responded.store(true, Ordering::Relaxed);
        Ok(response)
    }

    fn unusable(&self, error: impl Display) -> StoreError {
        StoreError::Unusable(format!("{}: {error}", self.address()))
    }

    /// Explains a failed request. The next request may go to another member.
    fn network_error(&self, error: &NetworkError) -> StoreError {
        self.addresses.note_failure();
        self.unusable(error.explain(self.has_responded()))
    }
}
