//! Hello: how nodes introduce themselves.

use super::SUPPORTED_STORE_VERSION;
use super::caller_check::{CallerCheck, PROTOCOL_NEWEST, PROTOCOL_OLDEST, common_version};
use super::dial::{PeerError, Peers};
use super::leadership::LeadershipFeed;
use super::proto::membership_client::MembershipClient;
use super::proto::membership_server::Membership;
use super::proto::{HelloReply, HelloRequest, LeadershipNews, WatchLeadershipRequest, node_bytes, node_id};
use crate::ids::NodeId;
use bytes::Bytes;
use futures::stream::BoxStream;
use std::time::Duration;
use tonic::{Request, Response, Status};
use uuid::Uuid;

/// Time limit for an answer to Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// The answer to Hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// The version of the peer protocol that both sides support.
    pub version: u32,
    /// The node's id.
    pub node: NodeId,
    /// The store it belongs to.
    pub store: Option<Uuid>,
    /// Its program's version.
    pub build: String,
    /// Whether it has declarations of its own, which it would lose in another store.
    pub occupied: bool,
    /// The newest store version that it supports.
    pub supported_store_version: u32,
}

impl Peers {
    /// Asks the node at `address` (`host:port`) for its identity. If `node` is given, any other node refuses.
    pub async fn hello(&self, address: &str, node: Option<NodeId>) -> Result<Greeting, PeerError> {
        let mut client = MembershipClient::new(self.connection(address, node)?);
        let call = client.hello(HelloRequest {
            oldest: PROTOCOL_OLDEST,
            newest: PROTOCOL_NEWEST,
            build: env!("CARGO_PKG_VERSION").into(),
        });
        let reply = tokio::time::timeout(HELLO_TIMEOUT, call)
            .await
            .map_err(|_| PeerError::Unreachable(format!("{address} did not answer in {HELLO_TIMEOUT:?}")))??
            .into_inner();
        let store = match &reply.store[..] {
            [] => None,
            bytes => Some(Uuid::from_slice(bytes).map_err(|error| PeerError::Answer(error.to_string()))?),
        };
        Ok(Greeting {
            version: reply.version,
            node: node_id(&reply.node).map_err(|status| PeerError::Answer(status.message().into()))?,
            store,
            build: reply.build,
            occupied: reply.occupied,
            supported_store_version: reply.supported_store_version,
        })
    }
}

pub(super) struct Service {
    /// Admits members of the store only.
    pub caller_check: CallerCheck,
    pub feed: LeadershipFeed,
}

#[tonic::async_trait]
impl Membership for Service {
    type WatchLeadershipStream = BoxStream<'static, Result<LeadershipNews, Status>>;

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        let HelloRequest { oldest, newest, .. } = request.into_inner();
        let version = common_version(oldest, newest)?;
        let node_status = self.caller_check.node_status.borrow().clone();
        Ok(Response::new(HelloReply {
            version,
            node: node_bytes(self.caller_check.node),
            store: node_status
                .store
                .map_or_else(Bytes::new, |store| Bytes::copy_from_slice(store.as_bytes())),
            build: env!("CARGO_PKG_VERSION").into(),
            occupied: node_status.occupied,
            supported_store_version: SUPPORTED_STORE_VERSION,
        }))
    }

    async fn watch_leadership(
        &self,
        request: Request<WatchLeadershipRequest>,
    ) -> Result<Response<Self::WatchLeadershipStream>, Status> {
        // Nodes of other stores may call Hello, but not this.
        self.caller_check.check(request.metadata())?;
        Ok(Response::new(self.feed.stream()))
    }
}
