//! The HTTP client for requests to the schema registry. The connector also uses it to deliver records and to fetch
//! OAuth tokens.

use crate::ConfigError;
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{Certificate, Client, ClientBuilder, Url, redirect};
use std::error::Error;
use std::net::IpAddr;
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
///
/// The client uses the proxy that the environment names, unless `url` is on this machine or its link.
pub fn build(url: &Url, ca: Option<&Path>, setting: &str, connections: usize) -> Result<Client, ConfigError> {
    let uri = url.as_str().parse().ok().filter(|_| !is_local(url));
    let Some(proxy) = uri.and_then(|uri| Matcher::from_system().intercept(&uri)) else {
        return build_direct(url, ca, setting, connections);
    };
    // The proxy's URI has no credentials.
    tracing::info!("{} is reached through the proxy {}", origin(url.as_str()), proxy.uri());
    finish(Client::builder(), url, ca, setting, connections)
}

/// Like [`build`], but the client never uses a proxy.
pub fn build_direct(url: &Url, ca: Option<&Path>, setting: &str, connections: usize) -> Result<Client, ConfigError> {
    finish(Client::builder().no_proxy(), url, ca, setting, connections)
}

/// Whether `url` has an address that would mean another host to a proxy.
fn is_local(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']', '.']);
    match host.parse().map(|ip: IpAddr| ip.to_canonical()) {
        Ok(IpAddr::V4(ip)) => ip.is_loopback() || ip.is_unspecified() || ip.is_link_local(),
        Ok(IpAddr::V6(ip)) => ip.is_loopback() || ip.is_unspecified() || ip.is_unicast_link_local(),
        Err(_) => host.rsplit('.').next() == Some("localhost"),
    }
}

fn finish(
    builder: ClientBuilder,
    url: &Url,
    ca: Option<&Path>,
    setting: &str,
    connections: usize,
) -> Result<Client, ConfigError> {
    // Install `ring` as the process's crypto provider for TLS. Ignore an error, which only means that a provider is
    // already installed.
    #[expect(deprecated, reason = "ring has no post-quantum algorithms: see .cargo/deny.toml")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let invalid = |e: &dyn std::fmt::Display| ConfigError(format!("{setting}: {e}"));
    let mut builder = builder
        .user_agent(concat!("tessaridb-connect/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none())
        .retry(reqwest::retry::never())
        .connect_timeout(Duration::from_secs(10))
        .pool_max_idle_per_host(connections)
        .tcp_nodelay(true);
    if let Some(path) = ca {
        let pem = text_file::read(path).map_err(|e| invalid(&format!("cannot read {}: {e}", path.display())))?;
        let ca_certificates = Certificate::from_pem_bundle(pem.as_bytes()).map_err(|e| invalid(&e))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_this_machine_are_local() {
        let is_local = |host: &str| is_local(&format!("http://{host}:80").parse().unwrap());
        for host in [
            "127.0.0.1",
            "127.8.0.1",
            "[::1]",
            "[::ffff:127.0.0.1]",
            "0.0.0.0",
            "LocalHost",
            "a.localhost.",
        ] {
            assert!(is_local(host), "{host}");
        }
        for host in ["192.0.2.1", "localhost.example", "127.0.0.1.example"] {
            assert!(!is_local(host), "{host}");
        }
    }
}
