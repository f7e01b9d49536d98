//! The HTTP client, and the causes of its errors.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use tls::CertificateError;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::tls::{RootCerts, TlsConfig};
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{ConnectionDetails, Connector, DefaultConnector, NextTimeout, Transport};
use ureq::{Agent, Error};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates a client. If `ca` names a PEM file, the client trusts only the CAs in it.
pub(super) fn agent(ca: Option<&Path>) -> Result<Agent, CertificateError> {
    let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(tls::crypto_provider());
    if let Some(ca) = ca {
        let ca_certificates = tls::read_certificates(ca)?;
        let roots = ca_certificates
            .iter()
            .map(|der| ureq::tls::Certificate::from_der(der).to_owned());
        tls = tls.root_certs(RootCerts::from(roots));
    }
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .http_status_as_error(false)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .user_agent(concat!("tessaridb/", env!("CARGO_PKG_VERSION")))
        // Ignore proxy settings in the environment, because a proxy may not be able to reach the node's address.
        .proxy(None);
    let connector = NoConnectionWrapper(DefaultConnector::default());
    Ok(Agent::with_parts(
        config.build(),
        connector,
        NoConnectionWrapper(DefaultResolver::default()),
    ))
}

/// Why there is no connection. The request was certainly not sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NoConnection(String);

/// Turns the errors of a resolver or a connector into [`NoConnection`]. Their kinds alone do not tell: an open
/// connection can also fail with "no route to host".
#[derive(Debug)]
struct NoConnectionWrapper<T>(T);

impl Resolver for NoConnectionWrapper<DefaultResolver> {
    fn resolve(&self, uri: &Uri, config: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let unknown = |error| no_connection(format!("the host is not known ({})", cause(&error)));
        self.0.resolve(uri, config, timeout).map_err(unknown)
    }
}

impl Connector for NoConnectionWrapper<DefaultConnector> {
    type Out = Box<dyn Transport>;

    fn connect(&self, details: &ConnectionDetails<'_>, chained: Option<()>) -> Result<Option<Self::Out>, Error> {
        self.0.connect(details, chained).map_err(|error| {
            no_connection(match &error {
                Error::Io(io) if io.kind() == ErrorKind::ConnectionRefused => {
                    "nothing is listening there; is this the --serve address of a running node?".to_owned()
                }
                Error::Timeout(_) => "no connection in time; the host is down, or a firewall drops the packets".into(),
                _ if details.needs_tls() && is_from_peer(&error) => explain_handshake(&error),
                _ => format!("can't connect: {}", cause(&error)),
            })
        })
    }
}

fn no_connection(why: String) -> Error {
    Error::Other(Box::new(NoConnection(why)))
}

/// The text of an error, without the name of ureq's category.
fn cause(error: &Error) -> String {
    match error {
        Error::Io(io) => io.to_string(),
        Error::Other(other) => other.to_string(),
        _ => error.to_string(),
    }
}

fn tls_error(error: &Error) -> Option<&rustls::Error> {
    match error {
        Error::Io(io) => io.get_ref()?.downcast_ref(),
        _ => None,
    }
}

/// Whether something has accepted the connection, and then closed it or failed the TLS handshake.
fn is_from_peer(error: &Error) -> bool {
    let is_closed = |kind| {
        matches!(
            kind,
            ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe
        )
    };
    tls_error(error).is_some() || matches!(error, Error::Io(io) if is_closed(io.kind()))
}

fn explain_handshake(error: &Error) -> String {
    let advice = match tls_error(error) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "its certificate is expired, for another host, or not from the CA in --tls-authority"
        }
        Some(rustls::Error::InvalidMessage(_)) | None => {
            "it is stopping, or it does not speak HTTPS; if it has no TLS, leave out --tls-authority"
        }
        Some(_) => "the TLS handshake has failed",
    };
    format!("{advice} ({})", cause(error))
}

/// Whether the node has certainly not received the request that has failed.
pub(super) fn was_not_sent(error: &Error) -> bool {
    matches!(error, Error::Other(other) if other.is::<NoConnection>())
}

/// The cause of a failed request, and what to do. `has_responded` says whether an earlier request got a response, in
/// which case the address and the choice of TLS are right.
pub(super) fn explain(error: &Error, has_responded: bool) -> String {
    let advice = match error {
        _ if was_not_sent(error) => return cause(error),
        Error::Timeout(_) => return "no response in time".to_owned(),
        _ if has_responded => "the connection broke, so it is not known whether this was done",
        Error::Protocol(_) => "it does not speak HTTP; is this the --serve address, and not the Kafka port?",
        Error::Io(_) => {
            "it closed the connection. Either it does not speak HTTP, like the Kafka port, or the node has stopped, \
             and it is not known whether this was done"
        }
        _ => return cause(error),
    };
    format!("{advice} ({})", cause(error))
}

/// Like [`explain`], for a request that changes nothing.
pub(super) fn explain_probe(error: &Error) -> String {
    match error {
        Error::Io(io) => format!("it closed the connection; is this the --serve address of a running node? ({io})"),
        _ => explain(error, false),
    }
}
