//! A connection to a Kafka port: frames over a socket, bodies by the codec.

use crate::certificates::Encrypted;
use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The result of a receive.
#[derive(Debug)]
pub enum Received {
    /// A frame, without its length.
    Frame(Vec<u8>),
    /// The server closed the connection between two frames.
    Closed,
    /// Nothing more arrived in time. The next receive continues a frame that has begun.
    Silent,
}

/// A connection to a broker.
pub struct Connection {
    stream: Box<dyn Stream>,
    /// What has arrived of the next frame, with its length.
    partial: Vec<u8>,
    last_correlation: i32,
}

trait Stream: Read + Write + Send {
    fn socket(&self) -> &TcpStream;
}

impl Stream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Stream for Encrypted {
    fn socket(&self) -> &TcpStream {
        &self.sock
    }
}

/// Encodes a request with its length and header.
pub fn request_frame(key: ApiKey, version: i16, correlation: i32, request: &impl Encodable) -> Result<Vec<u8>> {
    let mut out = BytesMut::new();
    RequestHeader::default()
        .with_request_api_key(key as i16)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(StrBytes::from_static_str("wire")))
        .encode(&mut out, key.request_header_version(version))?;
    request.encode(&mut out, version)?;
    Ok([&(out.len() as u32).to_be_bytes(), &out[..]].concat())
}

impl Connection {
    /// Connects without TLS. `timeout` limits this, and each write.
    pub fn open(address: SocketAddr, timeout: Duration) -> Result<Self> {
        let stream =
            TcpStream::connect_timeout(&address, timeout).with_context(|| format!("connecting to {address}"))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Self::new(Box::new(stream)))
    }

    /// Continues a connection with TLS.
    pub fn over(stream: Encrypted) -> Self {
        Self::new(Box::new(stream))
    }

    fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            partial: Vec::new(),
            last_correlation: 0,
        }
    }

    /// Sends bytes as they are.
    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// Sends bytes with their length in front.
    pub fn send_frame(&mut self, content: &[u8]) -> io::Result<()> {
        self.send_raw(&[&(content.len() as u32).to_be_bytes(), content].concat())
    }

    /// Sends a request, and returns its correlation id.
    pub fn send(&mut self, key: ApiKey, version: i16, request: &impl Encodable) -> Result<i32> {
        self.last_correlation += 1;
        self.send_raw(&request_frame(key, version, self.last_correlation, request)?)?;
        Ok(self.last_correlation)
    }

    /// Receives the next frame, and no byte behind it. `wait`: how long the server may be silent.
    pub fn receive_frame(&mut self, wait: Duration) -> Result<Received> {
        self.stream.socket().set_read_timeout(Some(wait))?;
        loop {
            let length = self
                .partial
                .first_chunk()
                .map_or(0, |length| u32::from_be_bytes(*length));
            let missing = 4 + u64::from(length) - self.partial.len() as u64;
            if missing == 0 {
                return Ok(Received::Frame(std::mem::take(&mut self.partial).split_off(4)));
            }
            let read = (&mut self.stream).take(missing).read_to_end(&mut self.partial);
            match read.map_err(|error| error.kind()) {
                Ok(1..) => {}
                Err(ErrorKind::WouldBlock | ErrorKind::TimedOut) => return Ok(Received::Silent),
                Ok(0) | Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                    ensure!(self.partial.is_empty(), "the connection was closed within a frame");
                    return Ok(Received::Closed);
                }
                Err(error) => bail!("can't receive: {error}"),
            }
        }
    }

    /// Receives the next response, which must have the id `correlation` and no trailing bytes. Returns `None` if the
    /// server closed the connection.
    pub fn receive<R: Decodable>(
        &mut self,
        key: ApiKey,
        version: i16,
        correlation: i32,
        wait: Duration,
    ) -> Result<Option<R>> {
        let mut content = match self.receive_frame(wait)? {
            Received::Frame(content) => Bytes::from(content),
            Received::Closed => return Ok(None),
            Received::Silent => bail!("no response in time"),
        };
        let header = ResponseHeader::decode(&mut content, key.response_header_version(version))?;
        ensure!(header.correlation_id == correlation, "a response to another request");
        let response = R::decode(&mut content, version)?;
        ensure!(content.is_empty(), "{} bytes are left", content.len());
        Ok(Some(response))
    }
}
