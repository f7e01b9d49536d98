//! Group requests over a socket in every version. The expected responses were observed on Apache Kafka 4.3.1.

mod discovery;
pub(in crate::handlers) mod forwarded;
mod members;
mod offsets;
mod requests;
mod topic_names;

use crate::{KafkaConfig, KafkaServer};
use auth::{Auth, AuthConfig};
use broker::testing::store::{NODE, Store, partitions};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use consumer_groups::{Coordinator, GroupConfig};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use requests::*;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const TOPIC: &str = "shop.orders.orders";

/// The Kafka port of a node with an in-memory store.
struct Node {
    _store: Store,
    server: KafkaServer,
    groups: Arc<Coordinator>,
}

impl Node {
    async fn start(database: Option<(&str, &str)>) -> Self {
        let store = Store::new().await;
        store.topic("orders", partitions(3)).await;
        let groups = Coordinator::new(store.broker.clone(), GroupConfig::default());
        let mut config = KafkaConfig::new("store".into());
        config.names = auth::topic_names::TopicNames::new(database.map(|(n, d)| (n.to_owned(), d.to_owned())));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let broker = store.broker.clone();
        let auth = Arc::new(Auth::new(broker.catalog().clone(), AuthConfig::default()));
        let server = KafkaServer::start(
            crate::BoundListener::only(listener),
            config,
            NODE,
            broker,
            groups.clone(),
            auth,
        );
        Self {
            _store: store,
            server,
            groups,
        }
    }

    async fn client(&self) -> Client {
        Client(TcpStream::connect(self.server.port.local_addr()).await.unwrap())
    }

    async fn stop(self) {
        self.groups.close();
        self.server.port.stop().await;
    }
}

pub(in crate::handlers) struct Client(pub(in crate::handlers) TcpStream);

impl Client {
    pub(in crate::handlers) async fn send<R: Request>(&mut self, version: i16, request: &R) {
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(7)
            .with_client_id(Some("tester".into()));
        header.encode(&mut frame, R::header_version(version)).unwrap();
        request.encode(&mut frame, version).unwrap();
        let len = frame.len() as i32 - 4;
        frame[..4].copy_from_slice(&len.to_be_bytes());
        self.0.write_all(&frame).await.unwrap();
    }

    pub(in crate::handlers) async fn receive<R: Request>(&mut self, version: i16) -> R::Response {
        let frame = tokio::time::timeout(Duration::from_secs(30), async {
            let len = self.0.read_i32().await?;
            let mut frame = vec![0; len as usize];
            self.0.read_exact(&mut frame).await?;
            std::io::Result::Ok(frame)
        });
        let mut frame = Bytes::from(frame.await.expect("a response").expect("a connection"));
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
        assert_eq!(header.correlation_id, 7);
        let response = R::Response::decode(&mut frame, version).unwrap();
        assert!(!frame.has_remaining());
        response
    }

    pub(in crate::handlers) async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request).await;
        self.receive::<R>(version).await
    }

    /// Joins as a new member, from version 4 on in two steps.
    async fn enter(&mut self, version: i16, group: &str) -> JoinGroupResponse {
        let first = self.call(version, &join(group, "")).await;
        if version < 4 {
            return first;
        }
        assert_eq!(first.error_code, 79);
        assert!(first.member_id.starts_with("tester-"));
        self.call(version, &join(group, &first.member_id)).await
    }
}
