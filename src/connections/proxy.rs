//! The PROXY protocol, versions 1 and 2: a load balancer names the real client before the client's first byte.
//!
//! A listed address must send the header, and no other may. If a node guessed, a client could send a header of its own
//! through a balancer that sends none (section 2 of haproxy's `proxy-protocol.txt`).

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

/// The longest header. Those with the extensions of cloud balancers have a few hundred bytes.
const MAX_HEADER_BYTES: usize = 4096;

/// Invalid: the connection is to be closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    /// Some health checks do this.
    #[error("it ended before its PROXY header: {0}")]
    Closed(#[from] io::Error),
    #[error("its address is in --proxy-protocol-from, but it has no valid PROXY header")]
    Invalid,
    #[error("no PROXY header arrived in time")]
    Late,
    #[error("too many connections wait for their PROXY header")]
    TooMany,
}

/// Reads the headers of one listener. The limits on clients before their authentication bound the number and the time.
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

    /// Takes the header from the stream, and no byte after it. `None`: the connection is the balancer's own.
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
            // All of it belongs to the header. Once it is taken, the next peek waits for more.
            Err(proxy_header::Error::BufferTooShort) => taken += stream.read_exact(&mut buffer[taken..arrived]).await?,
            _ => break,
        }
    }
    Err(ProxyError::Invalid)
}
