//! A connection that sends one request at a time. Two cores can't run a thousand real consumers beside a broker.

use anyhow::{Context, Result};
use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{FindCoordinatorRequest, GroupId, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub async fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Connects to the coordinator that the broker at `address` names.
    pub async fn to_coordinator(address: &str, group: &GroupId) -> Result<Self> {
        let found = Self::open(address).await?.coordinator(group).await?;
        Self::open(&found.context("no coordinator")?).await
    }

    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let header = RequestHeader::default().with_request_api_key(R::KEY);
        let mut frame = BytesMut::new();
        frame.put_u32(0);
        header
            .with_request_api_version(version)
            .encode(&mut frame, R::header_version(version))?;
        request.encode(&mut frame, version)?;
        let length = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        self.0.write_all(&frame).await?;
        let mut response = vec![0; self.0.read_u32().await? as usize];
        self.0.read_exact(&mut response).await?;
        let mut response = Bytes::from(response);
        ResponseHeader::decode(&mut response, R::Response::header_version(version))?;
        R::Response::decode(&mut response, version)
    }

    /// The address of a group's coordinator, if the broker knows one.
    pub async fn coordinator(&mut self, group: &GroupId) -> Result<Option<String>> {
        let found = self
            .call(3, &FindCoordinatorRequest::default().with_key(group.0.clone()))
            .await?;
        Ok((found.error_code == 0).then(|| format!("{}:{}", found.host, found.port)))
    }
}
