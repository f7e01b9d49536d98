//! The listeners of the Kafka port. Clients on different networks need different addresses of the same members, so each
//! client gets those of the listener that it has connected to (KIP-103).

use connections::ListenSocket;
use tls::Acceptor;

/// What a listener tells its clients. The default is the unnamed listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listener {
    /// Its name, which is the same on all members.
    pub name: Option<String>,
    /// Advertised host and port (`--kafka-advertise`); `None`: the address that the client connected to.
    pub advertise: Option<(String, u16)>,
    /// The port of its socket.
    pub port: u16,
    /// Whether its clients use TLS.
    pub is_tls: bool,
}

impl Listener {
    /// Its name in Kafka's settings. As there, a listener without a name has that of its security protocol.
    pub(crate) fn kafka_name(&self, needs_authentication: bool) -> String {
        let sasl = if needs_authentication { "SASL_" } else { "" };
        match &self.name {
            Some(name) => name.to_ascii_uppercase(),
            None if self.is_tls => format!("{sasl}SSL"),
            None => format!("{sasl}PLAINTEXT"),
        }
    }
}

/// A listener with its socket.
pub struct BoundListener {
    /// What it tells its clients.
    pub listener: Listener,
    /// Accepts its connections.
    pub socket: ListenSocket,
    /// Opens them, with or without TLS.
    pub acceptor: Acceptor,
}

#[cfg(test)]
impl BoundListener {
    /// The unnamed listener alone, without TLS.
    pub(crate) fn only(socket: tokio::net::TcpListener) -> Vec<Self> {
        vec![Self {
            listener: Listener::default(),
            socket: ListenSocket::Tcp(socket),
            acceptor: Acceptor::plain(),
        }]
    }
}
