//! The listeners of the Kafka port. Clients on different networks need different addresses for the same members, so
//! each client gets the addresses of the listener that it has connected to (KIP-103).

use connections::ListenSocket;
use tls::Acceptor;

/// The settings of a Kafka listener. They determine which broker addresses its clients get. The default value describes
/// the listener without a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listener {
    /// The listener's name, which is the same on all members.
    pub name: Option<String>,
    /// Advertised host and port (`--kafka-advertise`); `None`: the address that the client connected to.
    pub advertise: Option<(String, u16)>,
    /// The port that the listener's socket is bound to.
    pub port: u16,
    /// Whether the listener's clients use TLS.
    pub is_tls: bool,
}

impl Listener {
    /// The listener's name in Kafka's settings. As in Kafka, an unnamed listener is named after its security protocol.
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
    pub listener: Listener,
    pub socket: ListenSocket,
    /// Sets up accepted connections, with or without TLS.
    pub acceptor: Acceptor,
}

#[cfg(test)]
impl BoundListener {
    /// Returns a list of one listener on `socket`. The listener has no name and no TLS.
    pub(crate) fn only(socket: tokio::net::TcpListener) -> Vec<Self> {
        vec![Self {
            listener: Listener::default(),
            socket: ListenSocket::Tcp(socket),
            acceptor: Acceptor::plain(),
        }]
    }
}
