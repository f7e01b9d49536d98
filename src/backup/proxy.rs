//! Keeps requests to this machine, and to the endpoints that issue its credentials, away from an HTTP proxy.
//!
//! A proxy would see the container's token and the credentials, and would mistake its own loopback for the node's.

use futures::future::BoxFuture;
use object_store::client::ReqwestConnector;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::{ClientOptions, Result};
use std::net::Ipv6Addr;
use url::{Host, Url};

/// The variables that name a proxy.
const PROXIES: [&str; 9] = [
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "ALL_PROXY",
    "all_proxy",
    "AWS_PROXY_URL",
    "AZURE_PROXY_URL",
    "GOOGLE_PROXY_URL",
];
/// The variables that move a credential endpoint.
const CREDENTIAL_ENDPOINTS: [&str; 8] = [
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_METADATA_ENDPOINT",
    "AZURE_IDENTITY_ENDPOINT",
    "AZURE_MSI_ENDPOINT",
    "IDENTITY_ENDPOINT",
    "GCE_METADATA_HOST",
    "GCE_METADATA_IP",
    "GCE_METADATA_ROOT",
];

/// The URLs in those of `variables` that are set. A value may leave out its scheme.
fn urls(variables: &'static [&'static str]) -> impl Iterator<Item = (&'static str, Url)> {
    variables.iter().filter_map(|name| {
        let value = std::env::var(name).ok()?;
        let scheme = if value.contains("://") { "" } else { "http://" };
        Some((*name, Url::parse(&format!("{scheme}{value}")).ok()?))
    })
}

/// Logs the proxies that the environment names, without their passwords.
pub(crate) fn log_proxies() {
    for (variable, url) in urls(&PROXIES) {
        let proxy = &url[url::Position::BeforeHost..url::Position::AfterPort];
        tracing::info!(variable, proxy, "requests to the bucket may go through a proxy");
    }
}

/// Whether `host` is this machine, or a credential endpoint.
fn is_direct(host: &str) -> bool {
    let Ok(host) = Host::parse(host) else { return false };
    let is_local = match &host {
        Host::Domain(name) => name == "localhost" || name.ends_with(".localhost") || name == "metadata.google.internal",
        Host::Ipv4(address) => address.is_loopback() || address.is_link_local(),
        // AWS has its endpoints in fd00:ec2::/32.
        Host::Ipv6(address) => *address == Ipv6Addr::LOCALHOST || address.segments()[..2] == [0xfd00, 0xec2],
    };
    is_local || urls(&CREDENTIAL_ENDPOINTS).any(|(_, url)| url.host().is_some_and(|named| named.to_owned() == host))
}

/// Creates the HTTP clients of a bucket.
#[derive(Debug)]
pub(crate) struct ProxyBypass;

impl HttpConnector for ProxyBypass {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let usual = ReqwestConnector::default().connect(options)?;
        if urls(&PROXIES).next().is_none() {
            return Ok(usual);
        }
        // The options can't turn proxies off, but one that excludes all hosts replaces those of the environment.
        let options = options.clone().with_proxy_url("http://unused.invalid");
        let direct = ReqwestConnector::default().connect(&options.with_proxy_excludes("*,0.0.0.0/0,::/0"))?;
        Ok(HttpClient::new(Clients { usual, direct }))
    }
}

#[derive(Debug)]
struct Clients {
    usual: HttpClient,
    direct: HttpClient,
}

impl HttpService for Clients {
    fn call<'s: 'f, 'f>(&'s self, request: HttpRequest) -> BoxFuture<'f, Result<HttpResponse, HttpError>>
    where
        Self: 'f,
    {
        let is_direct = request.uri().host().is_some_and(is_direct);
        Box::pin(if is_direct { &self.direct } else { &self.usual }.execute(request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_credential_endpoints_bypass_a_proxy() {
        for host in ["localhost", "127.0.0.2", "[::1]", "169.254.170.23", "[fd00:ec2::23]"] {
            assert!(is_direct(host), "{host}");
        }
        for host in ["s3.example", "localhost.example", "10.0.0.1", "[fd00::1]"] {
            assert!(!is_direct(host), "{host}");
        }
    }
}
