//! The gRPC service through which peers reach this node's ranges.

use super::super::host::RangeHost;
use super::super::synthetic::{decline_snapshot, install_snapshot_from, vote_despite_lease};
use super::super::{Entry, Raft, Range, Types, from_raft};
use super::backlog::Backlog;
use super::heartbeat_streams::MAX_HEARTBEATS;
use super::source_stats::MAX_FETCH_BYTES;
use super::{MAX_MESSAGE, convert};
use crate::peer::{CallingNode, PeerServer};
use futures::FutureExt;
use futures::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use proto::raft_server::{Raft as RaftRpc, RaftServer};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use storage::ids::RangeId;
use storage::machine::{BulkSource, MAX_CHUNK_QUERIES, Payload};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, Streaming};

/// The most chunks of record data that this node reads from disk at once for other members.
const MAX_CHUNK_READS: usize = 4;
/// The size of a chunk for a request that names no size.
const DEFAULT_FETCH_BYTES: u32 = 2 << 20;

struct Service {
    host: RangeHost,
    /// Limits how many chunks of record data are read from disk at once for other members.
    permits: Semaphore,
}

impl Service {
    async fn read_chunks(
        &self,
        bulk: Arc<dyn BulkSource>,
        request: Arc<proto::FetchRequest>,
    ) -> Result<proto::FetchResponse, Status> {
        let _permit = self.permits.acquire().await.map_err(stopped)?;
        let read = storage::threads::blocking(move || read_chunks(&*bulk, &request));
        read.await.map_err(stopped)?.map_err(stopped)
    }
}

/// Reads the requested chunks in order, until the response is full or a read fails. Only a failure of the first read
/// is an error. The requester asks again for the chunks that it did not get.
fn read_chunks(bulk: &dyn BulkSource, request: &proto::FetchRequest) -> std::io::Result<proto::FetchResponse> {
    let max_bytes = match request.max_bytes {
        0 => DEFAULT_FETCH_BYTES,
        bytes => bytes.min(MAX_FETCH_BYTES),
    } as usize;
    let data = bulk.read(&request.chunk, max_bytes)?;
    let mut bytes = data.len();
    let mut more_data = Vec::new();
    for query in request.more_chunks.iter().take(MAX_CHUNK_QUERIES) {
        // A read returns at least one batch, so a nearly full response would usually grow beyond its limit.
        if bytes > max_bytes / 2 {
            break;
        }
        let Ok(chunk) = bulk.read(query, max_bytes - bytes) else {
            break;
        };
        bytes += chunk.len();
        more_data.push(chunk);
    }
    Ok(proto::FetchResponse {
        data,
        more_data,
        applied_bytes: 0,
    })
}

impl RangeHost {
    /// Registers the service through which peers reach this node's ranges.
    pub fn serve(&self, server: PeerServer) -> PeerServer {
        let service = Service {
            host: self.clone(),
            permits: Semaphore::new(MAX_CHUNK_READS),
        };
        let service = RaftServer::new(service).max_decoding_message_size(MAX_MESSAGE);
        server.with(service.max_encoding_message_size(MAX_MESSAGE))
    }
}

fn running(host: &RangeHost, range: u32) -> Result<Range, Status> {
    let missing = || Status::not_found(format!("this node has no replica of range {range}"));
    host.range(RangeId(range)).ok_or_else(missing)
}

fn replica(host: &RangeHost, range: u32) -> Result<Raft, Status> {
    Ok(running(host, range)?.raft().clone())
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

fn disk_is_full() -> Status {
    Status::resource_exhausted("the disk is full")
}

fn predates_split() -> Status {
    Status::failed_precondition("a new replica needs a snapshot from after the range's last split")
}

fn command(entry: &Entry) -> Option<&Payload> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Decodes the requests of one replication session. The stream ends before the first request that is invalid, or that a
/// full disk refuses.
fn requests(
    host: RangeHost,
    first: proto::AppendRequest,
    rest: Streaming<proto::AppendRequest>,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send + 'static {
    let range = first.range;
    let mut backlog = Backlog::default();
    let receiver = host.clone();
    stream::once(ready(Ok(first)))
        .chain(rest)
        .and_then(move |request| backlog.throttle(&receiver, &request).map(move |()| Ok(request)))
        .map(move |request| {
            let request = request?;
            if request.range != range {
                return Err(Status::invalid_argument("a session serves one range only"));
            }
            let request = convert::append_from(request)?;
            if request.prev_log_id.is_none() && !request.entries.is_empty() && host.needs_snapshot(RangeId(range)) {
                return Err(predates_split());
            }
            let replica = running(&host, range)?;
            let named = request
                .entries
                .iter()
                .map(|entry| entry.log_id)
                .chain(request.prev_log_id);
            replica.check_history(request.vote, named).map_err(stopped)?;
            // Only entries that are not applied yet are checked against the free disk space. Applied entries take no
            // new space, but may arrive again: a new leader resends old entries while it searches for the end of this
            // follower's log.
            let applied = replica.state().next.load(Relaxed);
            let new = request.entries.iter().filter(|entry| entry.log_id.index >= applied);
            if !host.admit_as_follower(RangeId(range), new.filter_map(command)) {
                return Err(disk_is_full());
            }
            Ok(request)
        })
        .scan((), move |(), request| {
            ready(match request {
                Ok(request) => Some(request),
                Err(status) => {
                    // Debug level is enough: the leader sees that the session has ended, and logs the error there.
                    tracing::debug!(range, %status, "a replication session ends");
                    None
                }
            })
        })
}

async fn heartbeat(host: &RangeHost, request: proto::AppendRequest) -> Result<proto::AppendResponse, Status> {
    let range = running(host, request.range)?;
    let request = convert::append_from(request)?;
    let result = range.raft().append_entries(request).await.map_err(stopped)?;
    Ok(convert::appended_to(result))
}

#[tonic::async_trait]
impl RaftRpc for Service {
    type AppendStreamStream = BoxStream<'static, Result<proto::AppendResponse, Status>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let host = self.host.clone();
        let mut input = request.into_inner();
        // The first request is read inside the response stream, so that the gRPC call opens without waiting for that
        // request.
        let responses = stream::once(async move {
            let Some(first) = input.message().await? else {
                return Ok(stream::empty().boxed());
            };
            let raft = replica(&host, first.range)?;
            let responses = raft.stream_append(requests(host, first, input));
            let responses = responses.map(|response| response.map(convert::appended_to).map_err(stopped));
            Ok::<_, Status>(responses.boxed())
        });
        Ok(Response::new(responses.try_flatten().boxed()))
    }

    async fn heartbeat(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> Result<Response<proto::AppendResponse>, Status> {
        heartbeat(&self.host, request.into_inner()).await.map(Response::new)
    }

    type HeartbeatStreamStream = BoxStream<'static, Result<proto::NumberedHeartbeatResponse, Status>>;

    async fn heartbeat_stream(
        &self,
        request: Request<Streaming<proto::NumberedHeartbeat>>,
    ) -> Result<Response<Self::HeartbeatStreamStream>, Status> {
        let host = self.host.clone();
        let stopped = self.host.inner.stop.clone().cancelled_owned();
        let responses = request.into_inner().map_ok(move |numbered| {
            let host = host.clone();
            async move {
                let response = heartbeat(&host, numbered.request.unwrap_or_default()).await;
                Ok(proto::NumberedHeartbeatResponse {
                    number: numbered.number,
                    error: response.as_ref().err().map_or("", Status::message).to_owned(),
                    response: response.ok(),
                })
            }
        });
        let responses = responses.try_buffer_unordered(MAX_HEARTBEATS);
        Ok(Response::new(responses.take_until(stopped).boxed()))
    }

    async fn vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteResponse>, Status> {
        let request = request.into_inner();
        let raft = replica(&self.host, request.range)?;
        let is_transfer = request.transfer;
        let request = convert::vote_request_from(request)?;
        let response = if is_transfer {
            vote_despite_lease(&raft, request).await.map_err(stopped)?
        } else {
            raft.vote(request).await.map_err(stopped)?
        };
        Ok(Response::new(convert::vote_response_to(&response)))
    }

    async fn pre_vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteResponse>, Status> {
        let request = request.into_inner();
        let range = running(&self.host, request.range)?;
        let response = range.pre_vote(convert::vote_request_from(request)?).await;
        Ok(Response::new(convert::vote_response_to(&response.map_err(stopped)?)))
    }

    async fn snapshot(
        &self,
        request: Request<proto::SnapshotRequest>,
    ) -> Result<Response<proto::SnapshotResponse>, Status> {
        let from = request.extensions().get::<CallingNode>().map(|CallingNode(node)| *node);
        let request = request.into_inner();
        // Without space for the records, the installation could not finish.
        if self.host.bulk(RangeId(request.range)).is_some() && self.host.space().full {
            return Err(disk_is_full());
        }
        tracing::info!(
            range = request.range,
            from = from.map(|node| self.host.liveness().name_of(node)),
            bytes = request.data.len(),
            "received a snapshot"
        );
        let range = running(&self.host, request.range)?;
        let id = RangeId(request.range);
        if self.host.needs_snapshot(id) && request.last.map_or(0, |last| last.index) < self.host.split_index(id) {
            return Err(predates_split());
        }
        let (vote, snapshot) = convert::snapshot_from(request)?;
        range.check_history(vote, snapshot.meta.last_log_id).map_err(stopped)?;
        let declined = decline_snapshot(range.raft(), vote, snapshot.meta.last_log_id).await;
        let vote = match declined.map_err(stopped)? {
            Some(vote) => vote,
            None => {
                range.prefetch(vote, &snapshot).await.map_err(stopped)?;
                install_snapshot_from(range.raft(), vote, snapshot)
                    .await
                    .map_err(stopped)?
            }
        };
        let vote = Some(convert::vote_to(&vote));
        Ok(Response::new(proto::SnapshotResponse { vote }))
    }

    async fn fetch(&self, request: Request<proto::FetchRequest>) -> Result<Response<proto::FetchResponse>, Status> {
        let request = Arc::new(request.into_inner());
        let range = request.range;
        let missing = || Status::not_found(format!("this node has no data of range {range}"));
        // If the requested range does not run here, try to read the records through any other range. A split may have
        // moved them to a range that does run here.
        let bulk = self.host.bulk(RangeId(range)).or_else(|| self.host.any_bulk());
        let bulk = bulk.ok_or_else(missing)?;
        let mut read = self.read_chunks(bulk.clone(), request.clone()).await;
        if read.is_err()
            && let (Some(committed), Ok(range)) = (convert::log_id_from(request.committed), running(&self.host, range))
        {
            // The read may have failed because the records are in log entries that this replica has not applied yet. So
            // it applies them and reads again.
            let term = convert::vote_from(request.leader.clone())?.leader_id.term;
            let applied = range.apply_without_leader(from_raft(committed), term).await;
            applied.map_err(stopped)?;
            read = self.read_chunks(bulk, request).await;
        }
        let mut response = read?;
        if let Some(range) = self.host.range(RangeId(range)) {
            response.applied_bytes = range.state().applied_bytes.load(Relaxed);
        }
        Ok(Response::new(response))
    }

    async fn last_entries(
        &self,
        _: Request<proto::LastEntriesRequest>,
    ) -> Result<Response<proto::LastEntriesResponse>, Status> {
        let last = |range: RangeId| {
            let (term, index) = self.host.last(range)?;
            Some((range.0, proto::LogId { term, index }))
        };
        let ranges = self.host.ranges_in_log().into_iter().filter_map(last).collect();
        let voting = self.host.voting_replicas().map(|range| range.0).collect();
        Ok(Response::new(proto::LastEntriesResponse { ranges, voting }))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> Result<Response<proto::TransferResponse>, Status> {
        let request = request.into_inner();
        let range = running(&self.host, request.range)?;
        let from = convert::vote_from(request.from)?;
        range.note_transfer(from.leader_id.term);
        let transfer =
            TransferLeaderRequest::new(from, proto::node_id(&request.to)?, convert::log_id_from(request.last));
        let response = range.raft().handle_transfer_leader(transfer).await.map_err(stopped)?;
        Ok(Response::new(proto::TransferResponse {
            refused: response.err().map(|refused| refused.to_string()).unwrap_or_default(),
        }))
    }
}
