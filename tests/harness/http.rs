//! An HTTP client for the port of `--serve`. Each request has a connection of its own.

use crate::certificates::Certificates;
use crate::wait::TIMEOUT;
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

/// The media type of a script's response in TessariQL.
pub const TEXT: &str = "text/plain";
/// The media type of a script's response in JSON.
pub const JSON: &str = "application/json";

/// The HTTP port of a node, and how to use it.
#[derive(Clone, Copy)]
pub struct Api<'a> {
    /// Where the node listens.
    pub address: SocketAddr,
    /// Set if the port has TLS. The node must then listen on this machine's loopback address.
    pub certificates: Option<&'a Certificates>,
    /// The name and the password, if the store has users.
    pub user: Option<(&'a str, &'a str)>,
}

impl Api<'_> {
    /// A port without TLS and users.
    pub fn at(address: SocketAddr) -> Self {
        Self {
            address,
            certificates: None,
            user: None,
        }
    }

    /// Like [`Self::at`], on the loopback address.
    pub fn local(port: u16) -> Self {
        Self::at((Ipv4Addr::LOCALHOST, port).into())
    }

    /// Sends a GET request. Returns status and body; `None` if there is no response.
    pub fn get(&self, path: &str) -> Option<(u16, String)> {
        self.send(&format!("GET {path} HTTP/1.1\r\n{}\r\n", self.headers()))
    }

    /// Whether `/ready` says so.
    pub fn is_ready(&self) -> bool {
        self.get("/ready").is_some_and(|(status, _)| status == 200)
    }

    /// Runs TessariQL. Returns status and body, in the media type `accept`; `None` if there is no response.
    pub fn ask(&self, accept: &str, script: &str) -> Option<(u16, String)> {
        self.send(&format!(
            "POST /script HTTP/1.1\r\n{}Accept: {accept}\r\nContent-Length: {}\r\n\r\n{script}",
            self.headers(),
            script.len()
        ))
    }

    /// Runs TessariQL, and returns the result of its last statement: one of [`crate::info`], or plain JSON.
    ///
    /// # Errors
    /// There is no response, or a statement has failed.
    ///
    /// # Panics
    /// The result is not a `T`. A caller that waits would repeat such an error in vain.
    pub fn value<T: DeserializeOwned>(&self, script: &str) -> Result<T> {
        let (status, body) = self.ask(JSON, script).context("no response")?;
        ensure!(status == 200, "{script}: {status} {body}");
        let response: Value = serde_json::from_str(&body)?;
        let last = response["results"].as_array().and_then(|results| results.last());
        let value = T::deserialize(&last.context("no result")?["value"]);
        Ok(value.unwrap_or_else(|error| panic!("{script}: {error}: {body}")))
    }

    fn headers(&self) -> String {
        let authorization = self.user.map_or_else(String::new, |(user, password)| {
            let basic = BASE64_STANDARD.encode(format!("{user}:{password}"));
            format!("Authorization: Basic {basic}\r\n")
        });
        format!("Host: localhost\r\nConnection: close\r\n{authorization}")
    }

    fn send(&self, request: &str) -> Option<(u16, String)> {
        if let Some(certificates) = self.certificates {
            return exchange(&mut certificates.connect(self.address.port())?, request);
        }
        let mut stream = TcpStream::connect_timeout(&self.address, TIMEOUT).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        exchange(&mut stream, request)
    }
}

/// Sends a GET request to a port of this machine. Returns status and body; `None` if there is no response.
pub fn http_get(port: u16, path: &str) -> Option<(u16, String)> {
    Api::local(port).get(path)
}

/// Like [`http_get`], for a request that is written out in full.
pub fn http(port: u16, request: &str) -> Option<(u16, String)> {
    Api::local(port).send(request)
}

fn exchange(stream: &mut (impl Read + Write), request: &str) -> Option<(u16, String)> {
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let status = response.split(' ').nth(1)?.parse().ok()?;
    let body = response.split_once("\r\n\r\n")?.1;
    Some((status, body.to_owned()))
}
