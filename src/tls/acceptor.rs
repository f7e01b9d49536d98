//! Opens the accepted connections of a port: plain, or with a TLS handshake.

use crate::ClientStream;
use futures::FutureExt;
use std::io;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// First byte of a TLS record that begins a handshake (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

/// The plain or TLS acceptor of a port.
#[derive(Clone)]
pub struct Acceptor(pub(super) Option<TlsAcceptor>);

/// Why a connection was not opened.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// The client does not speak TLS. The stream is returned, so that the caller can respond in plain text.
    #[error(
        "a client without TLS on a port with TLS: a Kafka client's security.protocol must be SSL or SASL_SSL, a URL \
         must begin with https or rediss"
    )]
    PlainText(TcpStream),
    /// The handshake failed. If TLS defines an alert for the cause, that alert was sent to the client.
    #[error("no TLS handshake: {0}")]
    Handshake(io::Error),
    /// The connection broke, or the client closed it before the handshake.
    #[error("closed before a TLS handshake")]
    Closed,
}

impl Acceptor {
    /// A port without TLS.
    pub fn plain() -> Self {
        Self(None)
    }

    /// True if connections are encrypted.
    pub fn is_tls(&self) -> bool {
        self.0.is_some()
    }

    /// Opens an accepted connection, with a handshake if the port has TLS. The caller must apply a timeout.
    ///
    /// # Errors
    /// The handshake did not succeed. The caller must close the connection.
    pub async fn open(&self, stream: TcpStream) -> Result<ClientStream, AcceptError> {
        let Some(acceptor) = &self.0 else {
            return Ok(ClientStream::Plain(stream));
        };
        // Wait for the client's first byte before allocating the TLS state, so that a client that sends nothing costs
        // only a socket and a task.
        match speaks_tls(&stream).await {
            None => Err(AcceptError::Closed),
            Some(true) => match Box::pin(acceptor.accept(stream)).await {
                Ok(stream) => Ok(ClientStream::Tls(Box::new(stream))),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(AcceptError::Closed),
                Err(error) => Err(AcceptError::Handshake(error)),
            },
            Some(false) => Err(AcceptError::PlainText(stream)),
        }
    }
}

/// Waits for the first byte. True if the client speaks TLS; `None` if it closed the connection.
pub async fn speaks_tls(stream: &TcpStream) -> Option<bool> {
    let mut first = [0];
    match stream.peek(&mut first).await {
        Ok(1..) => Some(first[0] == HANDSHAKE),
        Ok(0) | Err(_) => None,
    }
}

/// Sends `close_notify` if the socket accepts it without blocking. Without that alert, the client can't tell a clean
/// close from a broken connection.
pub fn send_close_notify(stream: &mut TlsStream<TcpStream>) {
    let _ = stream.shutdown().now_or_never();
}
