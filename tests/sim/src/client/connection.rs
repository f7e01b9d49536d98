//! Kafka's frames on a socket. Each request enters the trace with its start, its end and its outcome.

use super::{Failure, ModelRequest, Outcome};
use crate::history::History;
use crate::net::Socket;
use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

pub struct Connection {
    socket: Socket,
    client: StrBytes,
    history: History,
    /// The correlation id of the next request.
    next: i32,
}

impl Connection {
    pub fn new(socket: Socket, client: String, history: History) -> Self {
        Self {
            socket,
            client: client.into(),
            history,
            next: 0,
        }
    }

    pub fn is_closed(&self) -> bool {
        self.socket.is_closed()
    }

    /// Returns an outcome for each request. After [`Failure::NoResponse`], the connection must be dropped.
    pub async fn exchange<R: ModelRequest>(&mut self, requests: &[R], limit: Duration) -> Vec<Outcome<R>> {
        let began = self.history.now();
        let first = self.next;
        let mut outcomes = Vec::new();
        let all = async {
            for request in requests {
                self.write(request).await?;
            }
            for correlation in first..self.next {
                outcomes.push(self.read::<R>(correlation).await?);
            }
            io::Result::Ok(())
        };
        // A timeout and the end of the connection mean the same.
        let _ = timeout(limit, all).await;
        outcomes.resize_with(requests.len(), || Err(Failure::NoResponse));
        let client = &self.client;
        let node = self.socket.node.0 - 1;
        for outcome in &outcomes {
            let outcome = outcome.as_ref().map(drop);
            self.history.note(format_args!(
                "{client}: {:?} at node {node} since {began}: {outcome:?}",
                R::API
            ));
        }
        outcomes
    }

    async fn write<R: ModelRequest>(&mut self, request: &R) -> io::Result<()> {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(R::VERSION)
            .with_correlation_id(self.next)
            .with_client_id(Some(self.client.clone()));
        self.next += 1;
        let mut frame = BytesMut::zeroed(4);
        header
            .encode(&mut frame, R::header_version(R::VERSION))
            .expect("a valid header");
        request.encode(&mut frame, R::VERSION).expect("a valid request");
        let len = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&len.to_be_bytes());
        self.socket.write_all(&frame).await
    }

    async fn read<R: ModelRequest>(&mut self, correlation: i32) -> io::Result<Outcome<R>> {
        let mut frame = vec![0; self.socket.read_u32().await? as usize];
        self.socket.read_exact(&mut frame).await?;
        let mut frame = Bytes::from(frame);
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(R::VERSION));
        assert_eq!(header.expect("a valid header").correlation_id, correlation);
        let response = R::Response::decode(&mut frame, R::VERSION).expect("a valid response");
        let code = R::error_code(&response);
        self.history.record(|i| i.coverage.count(R::KEY, code, 1));
        // That response has the id with which the member must join.
        let error = ResponseError::try_from_code(code).filter(|error| *error != ResponseError::MemberIdRequired);
        Ok(error.map_or(Ok(response), |error| Err(Failure::Error(error))))
    }
}
