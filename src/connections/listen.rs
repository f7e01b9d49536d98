//! Where a port gets its connections: from a socket, or from the network of a simulation.

use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use tls::SimulatedStream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::UnboundedReceiver;

/// A source of connections.
#[derive(Debug)]
pub enum ListenSocket {
    /// A listening socket.
    Tcp(TcpListener),
    /// The accept queue of a simulated kernel.
    Simulated(UnboundedReceiver<SimulatedConnection>),
}

/// A connection in the accept queue of a simulated kernel.
#[derive(Debug)]
pub struct SimulatedConnection {
    /// The server's end of the connection.
    pub stream: Box<dyn SimulatedStream>,
    pub remote: SocketAddr,
    /// The address that the client has connected to.
    pub local: SocketAddr,
}

pub(super) enum Accepted {
    Tcp(TcpStream, SocketAddr),
    Simulated(SimulatedConnection),
}

impl ListenSocket {
    pub(super) fn local_addr(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok(),
            Self::Simulated(_) => None,
        }
    }

    /// Accepts a queued connection without waiting. Calls the kernel directly, because the runtime may not have noticed
    /// the connection yet.
    pub(super) fn try_accept(&mut self) -> io::Result<Option<Accepted>> {
        let accepted = match self {
            Self::Tcp(listener) => SockRef::from(&*listener).accept(),
            Self::Simulated(queue) => return Ok(queue.try_recv().ok().map(Accepted::Simulated)),
        };
        let (socket, remote) = match accepted {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            accepted => accepted?,
        };
        socket.set_nonblocking(true)?;
        let remote = remote.as_socket().ok_or(io::ErrorKind::InvalidData)?;
        Ok(Some(Accepted::Tcp(TcpStream::from_std(socket.into())?, remote)))
    }

    /// Waits for a connection. It is cancel safe.
    pub(super) async fn accept(&mut self) -> io::Result<Accepted> {
        match self {
            Self::Tcp(listener) => listener
                .accept()
                .await
                .map(|(stream, remote)| Accepted::Tcp(stream, remote)),
            Self::Simulated(queue) => Ok(Accepted::Simulated(
                queue.recv().await.ok_or(io::ErrorKind::NotConnected)?,
            )),
        }
    }
}
