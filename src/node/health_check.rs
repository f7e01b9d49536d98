//! The health check of the container image.
//!
//! An image has one check for all its containers, but a container may run a connector, or a node with its own port or
//! with TLS. So the check reads the command lines of the container's processes. It shares their environment variables.

use crate::config::{Config, load_variables};
use anyhow::{Context, ensure};
use std::ffi::{OsStr, OsString};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The address to check if no command line gives one.
const DEFAULT_ADDRESS: &str = "127.0.0.1:9080";
/// Shorter than the timeout of `HEALTHCHECK` in deploy/Dockerfile.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Checks this container. A node must be ready and in sync. A connector only has to run, because it waits for its
/// broker and its handler by design, and a restart would fix neither.
///
/// # Errors
/// Why the container is not healthy.
pub fn health_check() -> anyhow::Result<()> {
    let lines = command_lines();
    let node = lines
        .iter()
        .filter(|line| runs(line, "tessaridb"))
        .filter_map(|line| load_variables(line).and_then(|()| Config::read_from(line)).ok())
        .find(|config| config.task.is_none() && config.is_node());
    match node {
        Some(node) => {
            let Some(address) = node.listen.serve.as_deref() else {
                return connect(&node);
            };
            let scheme = if node.tls.tls_cert.is_some() { "https" } else { "http" };
            probe(scheme, &without_wildcard(address))
        }
        None if lines.iter().any(|line| runs(line, "tessaridb-connect")) => Ok(()),
        None => probe("http", DEFAULT_ADDRESS),
    }
}

fn runs(line: &[OsString], program: &str) -> bool {
    line.first().is_some_and(|first| Path::new(first).ends_with(program))
}

/// The command lines of this container's processes. Containers can share process ids, so their namespaces decide.
fn command_lines() -> Vec<Vec<OsString>> {
    let namespaces = |process: &Path| ["ns/mnt", "ns/net"].map(|name| process.join(name).read_link().ok());
    let own = namespaces(Path::new("/proc/self"));
    let mut lines = Vec::new();
    for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        if namespaces(&process.path()) == own
            && let Ok(line) = std::fs::read(process.path().join("cmdline"))
        {
            let words = line.strip_suffix(b"\0").unwrap_or(&line).split(|byte| *byte == 0);
            lines.push(words.map(|word| OsStr::from_bytes(word).to_owned()).collect());
        }
    }
    lines
}

fn without_wildcard(address: &str) -> String {
    match address.parse::<SocketAddr>() {
        Ok(SocketAddr::V4(at)) if at.ip().is_unspecified() => format!("{}:{}", Ipv4Addr::LOCALHOST, at.port()),
        Ok(SocketAddr::V6(at)) if at.ip().is_unspecified() => format!("[{}]:{}", Ipv6Addr::LOCALHOST, at.port()),
        _ => address.to_owned(),
    }
}

/// Checks a node without an HTTP port, which can only show that it listens. The engine's timeout ends the wait.
fn connect(node: &Config) -> anyhow::Result<()> {
    let kafka = node.listen.kafka.first().map(|listener| &listener.value);
    let address = kafka
        .or(node.listen.resp.as_ref())
        .or(node.cluster.cluster_address.as_ref());
    let address = without_wildcard(address.context("the node has no port")?);
    TcpStream::connect(&address).with_context(|| format!("can't connect to {address}"))?;
    Ok(())
}

fn probe(scheme: &str, address: &str) -> anyhow::Result<()> {
    // An error means that a crypto provider is already installed.
    let _ = Arc::unwrap_or_clone(tls::crypto_provider()).install_default();
    // A certificate is rarely valid for the local address. The request has no secret, and stays in the container.
    let client = reqwest::Client::builder().tls_danger_accept_invalid_certs(true);
    let client = client.no_proxy().timeout(TIMEOUT).build()?;
    let url = format!("{scheme}://{address}/ready?in-sync");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let response = client.get(&url).send().await.map_err(reqwest::Error::without_url);
        let response = response.with_context(|| format!("no response from {url}"))?;
        let is_ready = response.status().is_success();
        ensure!(is_ready, "the node is not ready: {}", response.text().await?);
        Ok(())
    })
}
