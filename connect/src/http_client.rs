//! The HTTP client of deliveries and of the registry.

use crate::config::ConfigError;
use reqwest::{Certificate, Client, Url, redirect};
use std::path::Path;
use std::time::Duration;

/// Scheme, host and port of an address, for messages. Its other parts may hold secrets.
pub fn origin(url: &str) -> String {
    Url::parse(url).map_or_else(|_| "(invalid URL)".into(), |url| url.origin().ascii_serialization())
}

/// A client that follows no redirects. `ca` replaces the system's certificate authorities; `setting` names it in
/// errors. At most `connections` idle connections are kept per address.
pub fn build(ca: Option<&Path>, setting: &str, connections: usize) -> Result<Client, ConfigError> {
    // Fails if a provider is installed already, which is then the one to use.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let invalid = |e: &dyn std::fmt::Display| ConfigError::Invalid(format!("{setting}: {e}"));
    let mut builder = Client::builder()
        .user_agent(concat!("tessaridb-connect/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none())
        .retry(reqwest::retry::never())
        .connect_timeout(Duration::from_secs(10))
        .pool_max_idle_per_host(connections)
        .tcp_nodelay(true);
    if let Some(path) = ca {
        let pem = std::fs::read(path).map_err(|source| ConfigError::Read {
            path: path.into(),
            source,
        })?;
        let authorities = Certificate::from_pem_bundle(&pem).map_err(|e| invalid(&e))?;
        if authorities.is_empty() {
            return Err(invalid(&format!("{} holds no certificate in PEM form", path.display())));
        }
        builder = builder.tls_certs_only(authorities);
    }
    builder.build().map_err(|e| invalid(&e))
}
