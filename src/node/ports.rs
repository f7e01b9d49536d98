//! Binds the ports of a node.

use anyhow::Context;
use std::io;
use std::net::SocketAddr;
use tokio::net::{TcpListener, TcpSocket, lookup_host};

/// Maximum number of connections that wait to be accepted. Further clients retry only after a second or more. It
/// must stay below `MAX_QUEUED` in `src/connections/port.rs`.
const BACKLOG: u32 = 4000;

/// Listens at an address.
pub(super) async fn bind(address: &str) -> anyhow::Result<TcpListener> {
    // Do not use `TcpListener::bind`: its accept backlog is so short that a burst of connections delays a health check
    // by seconds.
    listen(reserve(address).await?)
}

/// Binds a port, but does not listen on it yet. Until the node listens, connections are refused at once, so clients try
/// other members instead of waiting.
pub(super) async fn reserve(address: &str) -> anyhow::Result<TcpSocket> {
    let context = || format!("can't listen on {address}");
    let mut port = Err(io::Error::new(
        io::ErrorKind::InvalidInput,
        "the host name has no address",
    ));
    for found in lookup_host(address).await.with_context(context)? {
        port = reserve_at(found);
        if port.is_ok() {
            break;
        }
    }
    port.with_context(context)
}

fn reserve_at(address: SocketAddr) -> io::Result<TcpSocket> {
    let port = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Set `SO_REUSEADDR` as `TcpListener::bind` does, so that recently closed connections do not block the port.
    port.set_reuseaddr(true)?;
    port.bind(address)?;
    Ok(port)
}

/// Starts to listen on a reserved port. Fails if another process listens there.
pub(super) fn listen(port: TcpSocket) -> anyhow::Result<TcpListener> {
    let address = port.local_addr()?;
    port.listen(BACKLOG)
        .with_context(|| format!("can't listen on {address}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpStream;

    #[tokio::test]
    async fn a_reserved_port_is_closed_until_it_is_opened() {
        let reserved = reserve("127.0.0.1:0").await.unwrap();
        let address = reserved.local_addr().unwrap();
        let refused = TcpStream::connect(address).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        let _listener = listen(reserved).unwrap();
        TcpStream::connect(address).await.unwrap();
        let taken = reserve(&address.to_string()).await;
        assert!(taken.is_err(), "another node listens there");
    }
}
