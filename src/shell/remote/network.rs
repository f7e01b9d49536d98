//! The HTTP client, and the causes of its errors.

use reqwest::{Client, RequestBuilder, redirect};
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;
use tls::CertificateError;

/// Shorter than the shell's wait for its first response, so that the error names the connection.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(9);
/// A command that must not retry still needs time for its one attempt.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
/// A node closes a connection after 10 idle seconds. A request at that moment would have an unknown outcome.
const MAX_IDLE: Duration = Duration::from_secs(5);
/// Maximum size of a script's response, in bytes. A response may be larger than its messages, because each byte of
/// binary data is written as two hex digits.
const MAX_RESPONSE_BYTES: usize = 1 << 30;

/// TLS settings that trust only the CAs in the PEM file `ca`.
pub(super) fn trusting(ca: Option<&Path>) -> Result<ClientConfig, CertificateError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca.map(tls::read_certificates).transpose()?.unwrap_or_default());
    let config = ClientConfig::builder_with_provider(tls::crypto_provider()).with_safe_default_protocol_versions();
    let config = config.expect("ring supports the default versions");
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// Creates a client without connections. Only if `connect_timeout` ends before a request's own timeout does the error
/// tell that the request was not sent.
pub(super) fn client(tls: &ClientConfig, connect_timeout: Duration) -> Client {
    let builder = Client::builder()
        .tls_backend_preconfigured(tls.clone())
        .connect_timeout(connect_timeout.clamp(MIN_CONNECT_TIMEOUT, CONNECT_TIMEOUT))
        .pool_idle_timeout(MAX_IDLE)
        .redirect(redirect::Policy::none())
        .user_agent(concat!("tessaridb/", env!("CARGO_PKG_VERSION")))
        // Ignore proxy settings in the environment, because a proxy may not be able to reach the node's address.
        .no_proxy();
    // Under a quota, a node may read nothing for a long time.
    #[cfg(target_os = "linux")]
    let builder = builder.tcp_user_timeout(None);
    builder.build().expect("the settings are valid")
}

/// Sends a request. Returns the status and the body of its response.
pub(super) async fn fetch(request: RequestBuilder) -> Result<(u16, Vec<u8>), NetworkError> {
    let mut response = request.send().await?;
    let mut body = Vec::with_capacity(response.content_length().unwrap_or(0).min(16 << 20) as usize);
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
            return Err(NetworkError::TooLarge);
        }
        body.extend_from_slice(&chunk);
    }
    Ok((response.status().as_u16(), body))
}

/// Why a request has no response. The texts are the causes.
pub(super) enum NetworkError {
    /// There is no connection, so the node has certainly not received the request.
    NotSent(String),
    Timeout,
    NotHttp(String),
    Closed(String),
    TooLarge,
}

impl From<reqwest::Error> for NetworkError {
    fn from(error: reqwest::Error) -> Self {
        let cause = causes(&error).last().map(ToString::to_string).unwrap_or_default();
        if error.is_connect() || error.is_builder() {
            Self::NotSent(explain_connect(&error, &cause))
        } else if error.is_timeout() {
            Self::Timeout
        } else if find(&error).is_some_and(hyper::Error::is_parse) {
            Self::NotHttp(cause)
        } else {
            Self::Closed(cause)
        }
    }
}

/// The error and all that have led to it. `source` alone would skip the error inside an [`io::Error`].
fn causes(error: &reqwest::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &dyn Error), |&error| {
        match error.downcast_ref::<io::Error>() {
            Some(io) => io.get_ref().map(|inner| inner as &dyn Error),
            None => error.source(),
        }
    })
}

/// The innermost cause of this type.
fn find<T: Error + 'static>(error: &reqwest::Error) -> Option<&T> {
    causes(error).filter_map(|cause| cause.downcast_ref()).last()
}

fn explain_connect(error: &reqwest::Error, cause: &str) -> String {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
    let advice = match (find(error), find(error).map(io::Error::kind)) {
        _ if error.is_dns() => "the host is not known",
        _ if error.is_timeout() => {
            return "no connection in time; the host is down, or a firewall drops the packets".into();
        }
        (_, Some(ConnectionRefused)) => {
            return "nothing is listening there; is this the --serve address of a running node?".into();
        }
        (Some(rustls::Error::InvalidCertificate(_)), _) => {
            "its certificate is expired, for another host, or not from the CA in --tls-authority"
        }
        (Some(rustls::Error::InvalidMessage(_)), _) | (None, Some(ConnectionReset | UnexpectedEof | BrokenPipe)) => {
            "it is stopping, or it does not speak HTTPS; if it has no TLS, leave out --tls-authority"
        }
        (Some(_), _) => "the TLS handshake has failed",
        (None, _) => return format!("can't connect: {cause}"),
    };
    format!("{advice} ({cause})")
}

impl NetworkError {
    /// The cause, and what to do. `has_responded` says whether an earlier request got a response, in which case the
    /// address and the choice of TLS are right.
    pub(super) fn explain(&self, has_responded: bool) -> String {
        match self {
            Self::NotSent(why) => why.clone(),
            Self::Timeout => "no response in time".to_owned(),
            Self::TooLarge => format!("the response has more than {MAX_RESPONSE_BYTES} bytes"),
            Self::NotHttp(cause) | Self::Closed(cause) if has_responded => {
                format!("the connection broke, so it is not known whether this was done ({cause})")
            }
            Self::NotHttp(cause) => {
                format!("it does not speak HTTP; is this the --serve address, and not the Kafka port? ({cause})")
            }
            Self::Closed(cause) => format!(
                "it closed the connection. Either it does not speak HTTP, like the Kafka port, or the node has \
                 stopped, and it is not known whether this was done ({cause})"
            ),
        }
    }

    /// Like [`Self::explain`], for a request that changes nothing.
    pub(super) fn explain_probe(&self) -> String {
        match self {
            Self::Closed(cause) => {
                format!("it closed the connection; is this the --serve address of a running node? ({cause})")
            }
            _ => self.explain(false),
        }
    }
}
