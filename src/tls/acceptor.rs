//! Opens the accepted connections of a port: plain, or with a TLS handshake.

use crate::certificates::Certificates;
use crate::noting_verifier::NotingVerifier;
use crate::{ClientCa, ClientRoots, ClientStream, NodeCertificate};
use futures::FutureExt;
use rustls::crypto::ring::Ticketer;
use rustls::server::NoServerSessionStorage;
use rustls::sign::CertifiedKey;
use rustls::{ConfigBuilder, ServerConfig, WantsVerifier, version};
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// First byte of a TLS record that begins a handshake (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

/// The plain or TLS acceptor of a port.
#[derive(Clone)]
pub struct Acceptor(Option<Handshake>);

/// The TLS settings of a port. The default allows only TLS 1.3, and asks no client for a certificate.
#[derive(Clone, Copy, Default)]
pub struct PortTls<'a> {
    /// The port's name in ALPN. Not used together with `client_ca`.
    pub protocol: Option<&'a str>,
    pub allows_tls12: bool,
    /// If set, the port asks clients for a certificate from these CAs. A client may send none.
    pub client_ca: Option<&'a ClientCa>,
}

#[derive(Clone)]
enum Handshake {
    ServerOnly(TlsAcceptor),
    Mutual(Arc<MutualTls>),
}

/// The handshake of a port that asks for client certificates.
struct MutualTls {
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    own: Arc<Certificates<CertifiedKey>>,
    client_ca: Arc<Certificates<ClientRoots>>,
}

impl MutualTls {
    async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let verifier = Arc::new(NotingVerifier {
            verifier: self.client_ca.current.load().verifier.clone(),
            subject: OnceLock::new(),
        });
        let accepted = self.accept_with(verifier.clone(), stream).await;
        accepted.map_err(|error| match verifier.subject.get() {
            Some(subject) => io::Error::new(error.kind(), format!("{error}; its subject is {subject:.1024}")),
            None => error,
        })
    }

    async fn accept_with(&self, verifier: Arc<NotingVerifier>, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let builder = self.builder.clone().with_client_cert_verifier(verifier);
        let mut config = builder.with_cert_resolver(self.own.clone());
        // A resumed session would skip the check of a certificate that has expired, or whose CA was removed.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates();
        if chain.is_some_and(|chain| self.client_ca.separation.is_member(chain)) {
            let why = "the members' CA accepts this client's certificate; use unrelated CAs for clients and members";
            return Err(io::Error::other(why));
        }
        Ok(stream)
    }
}

impl Handshake {
    async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        match self {
            Self::ServerOnly(acceptor) => acceptor.accept(stream).await,
            Self::Mutual(mutual) => mutual.accept(stream).await,
        }
    }
}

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

    pub(super) fn tls(own: &NodeCertificate, port: PortTls<'_>) -> Result<Self, rustls::Error> {
        let mut versions = vec![&version::TLS13];
        versions.extend(port.allows_tls12.then_some(&version::TLS12));
        let builder =
            ServerConfig::builder_with_provider(crate::crypto_provider()).with_protocol_versions(&versions)?;
        let own = own.certificates.clone();
        if let Some(client_ca) = port.client_ca {
            let client_ca = client_ca.certificates.clone();
            let mutual = MutualTls {
                builder,
                own,
                client_ca,
            };
            return Ok(Self(Some(Handshake::Mutual(Arc::new(mutual)))));
        }
        let mut config = builder.with_no_client_auth().with_cert_resolver(own);
        config.alpn_protocols = Vec::from_iter(port.protocol.map(|name| name.as_bytes().to_vec()));
        // TLS session tickets let returning clients skip the signature of a full handshake. The keys that encrypt the
        // tickets exist only in this process, and rotate.
        config.ticketer = Ticketer::new()?;
        Ok(Self(Some(Handshake::ServerOnly(Arc::new(config).into()))))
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
