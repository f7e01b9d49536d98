//! A Kafka client for tests. Anything unexpected fails the test.

use crate::certificates::Encrypted;
use crate::connection::{Connection, Received};
use crate::wait::TIMEOUT;
use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use std::net::Ipv4Addr;

/// A connection to a node on this machine.
pub struct Wire(Connection);

impl Wire {
    /// Connects without TLS.
    pub fn connect(port: u16) -> Self {
        Self(Connection::open((Ipv4Addr::LOCALHOST, port).into(), TIMEOUT).expect("the node listens"))
    }

    /// Continues a connection with TLS.
    pub fn over(stream: Encrypted) -> Self {
        Self(Connection::over(stream))
    }

    /// Sends bytes as they are.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.0.send_raw(bytes).expect("the node takes bytes");
    }

    /// Sends bytes with their length in front.
    pub fn frame(&mut self, content: &[u8]) {
        self.0.send_frame(content).expect("the node takes bytes");
    }

    /// Sends a request, and returns its correlation id.
    pub fn send<Q: Encodable>(&mut self, key: ApiKey, version: i16, request: &Q) -> i32 {
        self.0.send(key, version, request).expect("the node takes a request")
    }

    /// The next frame's content; `None`: the node closed the connection.
    pub fn next_frame(&mut self) -> Option<Bytes> {
        match self.0.receive_frame(TIMEOUT).expect("a whole frame") {
            Received::Frame(content) => Some(content.into()),
            Received::Closed => None,
            Received::Silent => panic!("no response in time"),
        }
    }

    /// Whether the node closed the connection without a further response.
    pub fn is_closed(&mut self) -> bool {
        self.next_frame().is_none()
    }

    /// Receives the next response, which must have the id `correlation` and no trailing bytes.
    pub fn receive<R: Decodable>(&mut self, key: ApiKey, version: i16, correlation: i32) -> R {
        let response = self.receive_or_close(key, version, correlation);
        response.unwrap_or_else(|| panic!("{key:?} v{version}: closed"))
    }

    /// As [`Wire::receive`]; `None`: the node closed the connection instead.
    pub fn receive_or_close<R: Decodable>(&mut self, key: ApiKey, version: i16, correlation: i32) -> Option<R> {
        let response = self.0.receive(key, version, correlation, TIMEOUT);
        response.unwrap_or_else(|error| panic!("{key:?} v{version}: {error:#}"))
    }

    /// Sends a request, and receives its response.
    pub fn call<Q: Encodable, R: Decodable>(&mut self, key: ApiKey, version: i16, request: &Q) -> R {
        let correlation = self.send(key, version, request);
        self.receive(key, version, correlation)
    }

    /// Like [`Wire::call`], but returns `None` if the node closed the connection instead of responding.
    pub fn ask<Q: Encodable, R: Decodable>(&mut self, key: ApiKey, version: i16, request: &Q) -> Option<R> {
        let correlation = self.send(key, version, request);
        self.receive_or_close(key, version, correlation)
    }

    /// Whether the node responds to a request. False if it closes the connection, also with an alert of TLS.
    pub fn is_served<Q: Encodable, R: Decodable>(&mut self, key: ApiKey, version: i16, request: &Q) -> bool {
        let sent = self.0.send(key, version, request);
        let response = sent.and_then(|correlation| self.0.receive::<R>(key, version, correlation, TIMEOUT));
        matches!(response, Ok(Some(_)))
    }

    /// Connects and authenticates.
    pub fn authenticated(port: u16, user: &str, password: &str) -> Self {
        let mut wire = Self::connect(port);
        let response = wire.authenticate(user, password);
        assert_eq!(response.error_code, 0, "{user}: {:?}", response.error_message);
        wire
    }

    /// Authenticates with SASL PLAIN, and returns the response to the token.
    pub fn authenticate(&mut self, user: &str, password: &str) -> SaslAuthenticateResponse {
        let response = self.authenticate_or_close(user, password);
        response.unwrap_or_else(|| panic!("{user}: closed"))
    }

    /// Like [`Wire::authenticate`], but returns `None` if the node closed the connection instead of checking the token.
    pub fn authenticate_or_close(&mut self, user: &str, password: &str) -> Option<SaslAuthenticateResponse> {
        let handshake = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str("PLAIN"));
        let agreed: SaslHandshakeResponse = self.call(ApiKey::SaslHandshake, 1, &handshake);
        assert_eq!(agreed.error_code, 0);
        let token = Bytes::from(format!("\0{user}\0{password}"));
        let request = SaslAuthenticateRequest::default().with_auth_bytes(token);
        self.ask(ApiKey::SaslAuthenticate, 2, &request)
    }
}
