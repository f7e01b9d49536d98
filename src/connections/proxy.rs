//! The PROXY protocol, versions 1 and 2: a load balancer names the real client before the client's first byte.
//!
//! Connections from the configured load balancer addresses must begin with the header, and other connections must not.
//! If a node guessed whether a header is present, a client could forge one through a balancer that sends none (section
//! 2 of haproxy's `proxy-protocol.txt`).

use super::limits::PortLimits;
use ipnet::IpNet;
use proxy_header::{ParseConfig, ProxiedAddress, ProxyHeader};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The maximum size of a PROXY protocol header. Even with the extensions of cloud load balancers, a header has only a
/// few hundred bytes.
const MAX_HEADER_BYTES: usize = 4096;

/// The PROXY header could not be read, so the connection must be closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    /// The connection ended before its header. Some health checks connect and disconnect like this.
    #[error("it ended before its PROXY header: {0}")]
    Closed(#[from] io::Error),
    #[error("its address is in --proxy-protocol-from, but it has no valid PROXY header")]
    Invalid,
    #[error("no PROXY header arrived in time")]
    Late,
    #[error("too many connections wait for their PROXY header")]
    TooMany,
}

/// Reads the PROXY headers of one listener's connections. The port's limits for unauthenticated clients also apply
/// here: they bound how many connections may wait for their header, and for how long.
pub(super) struct ProxyReader {
    proxies: Vec<IpNet>,
    permits: Semaphore,
    timeout: Duration,
}

impl ProxyReader {
    pub fn new(limits: &PortLimits) -> Self {
        Self {
            proxies: limits.proxies.clone(),
            permits: Semaphore::new(limits.unauthenticated.min(Semaphore::MAX_PERMITS)),
            timeout: limits.authentication,
        }
    }

    pub fn is_proxy(&self, remote: SocketAddr) -> bool {
        self.proxies
            .iter()
            .any(|network| network.contains(&remote.ip().to_canonical()))
    }

    /// Consumes the header from the stream, and no byte after it. `None` if the balancer opened the connection for
    /// itself, not for a client.
    pub async fn read(&self, stream: &mut TcpStream) -> Result<Option<ProxiedAddress>, ProxyError> {
        let _permit = self.permits.try_acquire().map_err(|_| ProxyError::TooMany)?;
        timeout(self.timeout, read_header(stream))
            .await
            .unwrap_or(Err(ProxyError::Late))
    }
}

async fn read_header(stream: &mut TcpStream) -> Result<Option<ProxiedAddress>, ProxyError> {
    let mut buffer = vec![0; MAX_HEADER_BYTES];
    let mut taken = 0;
    while taken < buffer.len() {
        let arrived = taken + stream.peek(&mut buffer[taken..]).await?;
        if arrived == taken {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        match ProxyHeader::parse(&buffer[..arrived], ParseConfig::default()) {
            Ok((header, length)) if length >= taken => {
                let client = header.proxied_address().cloned();
                stream.read_exact(&mut buffer[taken..length]).await?;
                return Ok(client);
            }
            // The header is incomplete, so all bytes peeked so far belong to it. Consume them, so that the next peek
            // waits for new bytes.
            Err(proxy_header::Error::BufferTooShort) => taken += stream.read_exact(&mut buffer[taken..arrived]).await?,
            _ => break,
        }
    }
    Err(ProxyError::Invalid)
}
