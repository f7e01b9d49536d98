//! The HTTP client for requests to the schema registry. The connector also uses it to deliver records and to fetch
//! OAuth tokens.

use crate::ConfigError;
use reqwest::{Certificate, Client, Url, redirect};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

/// The innermost cause of an error, such as "connection refused". The outer errors only repeat the address.
pub fn root_cause(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.last().map_or_else(|| error.to_string(), ToString::to_string)
}

/// The scheme, host and port of a URL, for use in messages. The URL's other parts may hold secrets.
pub fn origin(url: &str) -> String {
    Url::parse(url).map_or_else(|_| "(invalid URL)".into(), |url| url.origin().ascii_serialization())
}

/// Builds a client for `url` that follows no redirects. The file `ca` replaces the system's certificate authorities,
/// and `setting` is the name by which errors refer to that file. At most `connections` idle connections are kept.
pub fn build(url: &Url, ca: Option<&Path>, setting: &str, connections: usize) -> Result<Client, ConfigError> {
    // Install `ring` as the process's crypto provider for TLS. Ignore an error, which only means that a provider is
    // already installed.
    #[expect(deprecated, reason = "ring has no post-quantum algorithms: see .cargo/deny.toml")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let invalid = |e: &dyn std::fmt::Display| ConfigError(format!("{setting}: {e}"));
    let mut builder = Client::builder()
        .user_agent(concat!("tessaridb-connect/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none())
        .retry(reqwest::retry::never())
        .connect_timeout(Duration::from_secs(10))
        .pool_max_idle_per_host(connections)
        .tcp_nodelay(true);
    if let Some(path) = ca {
        let pem = std::fs::read(path).map_err(|e| invalid(&format!("cannot read {}: {e}", path.display())))?;
        let ca_certificates = Certificate::from_pem_bundle(&pem).map_err(|e| invalid(&e))?;
        if ca_certificates.is_empty() {
            return Err(invalid(&format!("{} holds no certificate in PEM form", path.display())));
        }
        builder = builder.tls_certs_only(ca_certificates);
    } else if url.scheme() == "http" {
        // Plain HTTP needs no CA certificates, and the system may have none to load.
        builder = builder.tls_certs_only([]);
    }
    let advice = "name a file of CA certificates, or install the system's";
    builder
        .build()
        .map_err(|e| invalid(&format!("{}: {advice}", root_cause(&e))))
}
