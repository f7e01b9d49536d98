//! Communication between the members of a range, over the node's [`Peers`].
//!
//! ```text
//!   openraft, per range and member:
//!     replication ---> session: one gRPC stream per range on the replication connection, requests pipelined
//!     heartbeat -----> one gRPC stream per member on the urgent connection, for all ranges
//!     vote, leader transfer --> calls on the urgent connection
//!     snapshot ------> one call on the bulk connection; the receiver then fetches the record data in chunks
//! ```
//!
//! Ranges don't block each other: each session has its own flow control, and responses to calls may arrive in any
//! order.

mod backlog;
mod commit_delay;
mod convert;
mod fetch;
mod heartbeat_streams;
mod service;
mod session;
mod source_stats;
mod throttle;

pub(super) use fetch::{FetchOptions, Fetcher};
pub(super) use heartbeat_streams::HeartbeatStreams;
pub(super) use throttle::{FetchPurpose, FetchThrottle};

use super::checkpoint::ReplicaState;
use super::{MAX_COMMAND, Types};
use crate::failures::{Failures, Work};
use crate::peer::{Class, PeerChannel, PeerError, Peers};
use crate::timing::Timing;
use bytes::Bytes;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use proto::raft_client::RaftClient;
use std::error::Error;
use std::future::{Future, ready};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use tokio::time::{Instant, sleep};
use tonic::Status;

/// The size limit of a snapshot, in bytes. A snapshot has no records, but it must fit as many groups, committed offsets
/// and declarations as their limits allow.
pub const MAX_SNAPSHOT: usize = 1 << 30;
/// The maximum size of a Raft message, in bytes: a snapshot or a log entry, plus room for the message's other fields.
const MAX_MESSAGE: usize = MAX_SNAPSHOT + (2 << 20);
const _: () = assert!(MAX_COMMAND <= MAX_SNAPSHOT);
/// The pause after a member has refused a snapshot, or has given it up.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(500);

/// The connections of a range to its other members. If `peers` is `None`, no node is reachable.
#[derive(Clone)]
pub(super) struct Network {
    pub range: RangeId,
    pub peers: Option<Peers>,
    pub heartbeats: HeartbeatStreams,
    pub failures: Failures,
    pub state: Arc<ReplicaState>,
}

/// The connection of a range to one member.
pub(super) struct RangeClient {
    network: Network,
    target: NodeId,
    is_heartbeat: bool,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = RangeClient;

    async fn new_client(&mut self, target: NodeId, _node: &EmptyNode) -> RangeClient {
        RangeClient {
            network: self.clone(),
            target,
            is_heartbeat: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _node: &EmptyNode) -> RangeClient {
        RangeClient {
            network: self.clone(),
            target,
            is_heartbeat: true,
        }
    }
}

/// Converts any error of a peer to `Unreachable`, which makes openraft wait briefly before it tries again.
fn unreachable(error: impl Into<PeerError>) -> RPCError<Types> {
    Unreachable::new(&error.into()).into()
}

fn invalid_message(error: impl Error + 'static) -> RPCError<Types> {
    NetworkError::new(&error).into()
}

impl RangeClient {
    fn peers(&self) -> Result<&Peers, RPCError<Types>> {
        let peers = self.network.peers.as_ref();
        peers.ok_or_else(|| unreachable(PeerError::NoAddress(self.target)))
    }

    fn timing(&self) -> Timing {
        self.network.peers.as_ref().map(Peers::timing).unwrap_or_default()
    }

    async fn send_transfer(&self, request: proto::TransferRequest, limit: Duration) -> Result<(), RPCError<Types>> {
        let mut client = self.grpc(Class::Urgent)?;
        let response = within(limit, client.transfer_leader(request)).await?.into_inner();
        if !response.refused.is_empty() {
            return Err(unreachable(PeerError::Refused(response.refused)));
        }
        Ok(())
    }

    /// Awaits the call that sends a snapshot, and pauses if the target returns an error. Each attempt costs the leader
    /// a new snapshot.
    async fn back_off_on_refusal<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let Network { range, failures, .. } = &self.network;
        let work = Work::Snapshot(*range, self.target);
        let response = call.await;
        match &response {
            // A status with a source comes from the connection, and reconnects keep their timing.
            Err(status) if status.source().is_none() => {
                sleep(failures.note(work, status.message(), SNAPSHOT_PAUSE)).await
            }
            _ => failures.clear(work),
        }
        response
    }

    fn grpc_as_candidate(&self) -> Result<RaftClient<PeerChannel>, RPCError<Types>> {
        if let Some(address) = self.peers()?.unconfirmed_address() {
            let why = format!("no member has reached this node at {address} yet, so it starts no election");
            return Err(unreachable(PeerError::Unreachable(why)));
        }
        self.grpc(Class::Urgent)
    }

    fn grpc(&self, class: Class) -> Result<RaftClient<PeerChannel>, RPCError<Types>> {
        let channel = self.peers()?.channel(self.target, class);
        let client = RaftClient::new(channel.map_err(unreachable)?);
        Ok(client.max_encoding_message_size(MAX_MESSAGE))
    }
}

impl RaftNetworkV2<Types> for RangeClient {
    type SnapshotData = Bytes;

    /// Sends a heartbeat. Requests with entries go through `stream_append` instead.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let request = convert::append_to(self.network.range, rpc).map_err(invalid_message)?;
        let sent = self.network.heartbeats.send(self.peers()?, self.target, request);
        let response = within(self.timing().response(), sent).await?;
        convert::appended_from(response).map_err(invalid_message)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: futures::Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        if self.is_heartbeat {
            return stream_append_sequential(self, input, option);
        }
        let client = match self.grpc(Class::Replication) {
            Ok(client) => client,
            Err(error) => return Box::pin(ready(Err(error))),
        };
        // Data ranges briefly delay the Raft requests that only announce a commit. The system range sends them at once,
        // because clients would feel the delay: a member responds to a declaration only after it has learned of the
        // commit and applied it.
        let input: BoxStream<'static, _> = if self.network.range == SYSTEM_RANGE {
            Box::pin(input)
        } else {
            Box::pin(commit_delay::delay_commits(input))
        };
        let responses = session::open(
            client,
            self.network.range,
            self.timing(),
            self.network.state.floor.subscribe(),
            input,
        );
        Box::pin(ready(Ok(responses)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let mut client = self.grpc_as_candidate()?;
        let _pending = self.network.state.vote_requests.begin(rpc.vote, self.target);
        let call = client.vote(convert::vote_request_to(self.network.range, &rpc));
        convert::vote_response_from(within(option.hard_ttl(), call).await?.into_inner()).map_err(invalid_message)
    }

    async fn pre_vote(
        &mut self,
        mut rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let mut client = self.grpc_as_candidate()?;
        // A former leader's pre-vote tells the voters that it has resigned. With an empty log, no voter grants it.
        if self.network.state.abdicates.load(Relaxed) {
            rpc.last_log_id = None;
        }
        self.network.state.vote_requests.note_pre_vote(rpc.vote, Instant::now());
        let call = client.pre_vote(convert::vote_request_to(self.network.range, &rpc));
        convert::vote_response_from(within(option.hard_ttl(), call).await?.into_inner()).map_err(invalid_message)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let mut client = self.grpc(Class::Bulk)?;
        let last = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let kept = self.network.state.keep_entries_after(last);
        let request = convert::snapshot_to(self.network.range, &vote, snapshot).map_err(invalid_message)?;
        let call = self.back_off_on_refusal(async {
            // The pause after a refusal keeps no entries.
            let _kept = kept;
            client.snapshot(request).await
        });
        let response = tokio::select! {
            response = call => response.map_err(unreachable)?.into_inner(),
            closed = cancel => return Err(closed.into()),
        };
        let vote = convert::vote_from(response.vote).map_err(invalid_message)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = proto::TransferRequest {
            range: self.network.range.0,
            from: Some(convert::vote_to(req.from_leader())),
            to: proto::node_bytes(*req.to_node_id()),
            last: convert::log_id_to(req.last_log_id().copied()),
        };
        let sent = self.send_transfer(request, option.hard_ttl()).await;
        if sent.is_err() && *req.to_node_id() == self.target {
            self.network.state.transfer_failed.notify_waiters();
        }
        sent.map(Ok)
    }
}

async fn within<T>(
    ttl: Duration,
    call: impl Future<Output = Result<T, impl Into<PeerError>>>,
) -> Result<T, RPCError<Types>> {
    match tokio::time::timeout(ttl, call).await {
        Ok(response) => response.map_err(unreachable),
        Err(_) => Err(unreachable(PeerError::Unreachable(format!("no response in {ttl:?}")))),
    }
}
