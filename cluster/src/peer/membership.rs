//! The Hello call, with which a node asks the node at an address for its identity, store and versions.

use super::caller_check::{CallerCheck, CallingNode};
use super::dial::{PeerError, Peers};
use super::leadership::LeadershipFeed;
use super::node_status::{DataDirState, store_bytes, store_id};
use futures::stream::BoxStream;
use proto::membership_client::MembershipClient;
use proto::membership_server::Membership;
use proto::{HelloRequest, HelloResponse, LeadershipNews, WatchLeadershipRequest, node_bytes, node_id};
use std::time::Duration;
use storage::ids::NodeId;
use storage::version::SUPPORTED_STORE_VERSION;
use tonic::{Request, Response, Status};
use uuid::Uuid;

/// The time limit for the `Hello` call, which asks a peer for its identity.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's response to the `Hello` call, in which it identifies itself to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Greeting {
    /// The store version in the node's catalog; 0 if it has none yet.
    pub store_version: u32,
    pub node: NodeId,
    /// The incarnation of the store that the node belongs to.
    pub store: Option<Uuid>,
    /// The release version of the node's program.
    pub build: String,
    pub data_dir: DataDirState,
    /// The highest write-ahead log position that the caller has ever reported to the responding node; 0 if none. If the
    /// caller's log now ends before this position, the caller's data directory is outdated.
    pub caller_log_end: u64,
    /// The newest store version that the node supports.
    pub supported_store_version: u32,
}

impl Peers {
    /// Requests the identity of the node at `address` (`host:port`). If `node` is given, a node with any other id
    /// refuses the call.
    pub async fn hello(&self, address: &str, node: Option<NodeId>) -> Result<Greeting, PeerError> {
        let mut client = MembershipClient::new(self.connection(address, node)?);
        let call = client.hello(HelloRequest {});
        let reply = tokio::time::timeout(HELLO_TIMEOUT, call)
            .await
            .map_err(|_| PeerError::Unreachable(format!("{address} did not respond in {HELLO_TIMEOUT:?}")))??
            .into_inner();
        Ok(Greeting {
            store_version: reply.store_version,
            node: node_id(&reply.node).map_err(|status| PeerError::InvalidResponse(status.message().into()))?,
            store: store_id(&reply.store)?,
            build: reply.build,
            data_dir: DataDirState::decode(reply.data_dir)?,
            caller_log_end: reply.caller_log_end,
            supported_store_version: reply.supported_store_version,
        })
    }
}

pub(super) struct Service {
    /// Checks that a caller is a member of this store.
    pub caller_check: CallerCheck,
    pub feed: LeadershipFeed,
}

#[tonic::async_trait]
impl Membership for Service {
    type WatchLeadershipStream = BoxStream<'static, Result<LeadershipNews, Status>>;

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloResponse>, Status> {
        let caller = request.extensions().get::<CallingNode>().copied();
        let node_status = self.caller_check.node_status.borrow();
        let observed = caller.and_then(|CallingNode(node)| node_status.observed.get(&node));
        Ok(Response::new(HelloResponse {
            store_version: node_status.store_version,
            node: node_bytes(self.caller_check.node),
            store: store_bytes(node_status.store),
            build: env!("CARGO_PKG_VERSION").into(),
            data_dir: node_status.data_dir.encode(),
            caller_log_end: observed.map_or(0, |peer| peer.log_end),
            supported_store_version: SUPPORTED_STORE_VERSION,
        }))
    }

    async fn watch_leadership(
        &self,
        request: Request<WatchLeadershipRequest>,
    ) -> Result<Response<Self::WatchLeadershipStream>, Status> {
        // This service is open to nodes of other stores, because they need its Hello call. Only members may watch the
        // leaders, so check the caller again.
        self.caller_check.check(request.metadata())?;
        Ok(Response::new(self.feed.stream()))
    }
}
