//! The connection of a client.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// A connection in the network of a simulation.
pub trait SimulatedStream: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug {}

/// A connection to a client port.
#[derive(Debug)]
pub enum ClientStream {
    /// A port without TLS, or a connection before its handshake.
    Plain(TcpStream),
    /// A TLS connection. It may buffer written bytes until a flush.
    Tls(Box<TlsStream<TcpStream>>),
    /// A connection in the simulation, without a socket or TLS.
    Simulated(Box<dyn SimulatedStream>),
}

impl ClientStream {
    /// The subject of the client's certificate, which the handshake has verified. `None` if the client has sent none.
    pub fn certificate_subject(&self) -> Option<String> {
        let Self::Tls(stream) = self else { return None };
        let subject = crate::fields::subject(stream.get_ref().1.peer_certificates()?.first()?);
        // No user can be declared for this text.
        Some(subject.unwrap_or_else(|| "(malformed)".to_owned()))
    }
}

/// Evaluates an expression on the stream inside a `ClientStream`, whichever variant it is.
macro_rules! with_inner {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream {
            ClientStream::Plain($inner) => $call,
            ClientStream::Tls($inner) => $call,
            ClientStream::Simulated($inner) => $call,
        }
    };
}

impl AsyncRead for ClientStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_read(cx, buffer))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        with_inner!(self, inner => inner.is_write_vectored())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_shutdown(cx))
    }
}
