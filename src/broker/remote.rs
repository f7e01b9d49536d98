//! Remote reads: requests to other members for partitions that they lead, and the responses to such requests.
//!
//! ```text
//!   Queries, OffsetStore, a fetch --> RemoteReader --> Forward::request --> MemberServer on the leader --> its logs
//! ```
//!
//! Records are read remotely only if no [local replica](crate::FollowerReads) can serve them. If the leader is unknown,
//! unreachable or deposed, the response is "not leader", which every client retries.

mod messages;
mod serve;
mod sessions;
#[cfg(test)]
mod tests;
mod wait;

pub(super) use serve::MemberServer;
pub(super) use sessions::LeaderSessions;
pub use sessions::RemoteSession;

use super::command::to_columns;
use super::ranges::Ranges;
use super::{AccessError, OffsetStoreError};
use crate::reads::batch_run::{BatchQuery, BatchRun};
use crate::reads::fetch::{FetchFrom, Fetched};
use crate::reads::offset_query::{OffsetQueryResult, PartitionQuery};
use cluster::catalog::Topic;
use cluster::forward::{Forward, ForwardError, ResponseStream};
use cluster::raft::ProposeError;
use futures::future::join_all;
use messages::PartitionResult;
use metrics::BrokerMetrics;
use parking_lot::Mutex;
use partition_log::{Offset, Piece};
use proto::peer_request::Request;
use proto::peer_response::Part;
use proto::{
    BatchRead, BatchReads, CommittedOffsetQuery, CommittedOffsetRow, CompactionQuery, FetchedRecords, OffsetQueries,
    OffsetQuery, RecordFetch,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, PartitionId, RangeId};
use tokio::time::Instant;

/// After a member has failed to respond ([`RemoteReader::note_silent`]), reads from it fail immediately for this long.
const SILENT_PAUSE: Duration = Duration::from_millis(50);

/// A fetch of partitions that one other member leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteFetchRequest {
    /// How long the leader waits for `min_bytes`.
    pub wait: Duration,
    /// The number of bytes, over all partitions, that the leader waits for.
    pub min_bytes: usize,
    /// Maximum bytes of all partitions together.
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds the limits.
    pub first_whole: bool,
    /// The partitions to fetch, in the order in which they are read.
    pub parts: Vec<(PartitionId, FetchFrom)>,
}

/// One message of the leader's streamed response to a forwarded fetch.
pub enum RemoteFetchPart {
    /// Announces the total size in bytes, as stored, of the records that the leader is about to send. A caller that
    /// lacks the memory for them should drop the fetch at this point.
    Begins(usize),
    /// The result of reading each partition, in the order of the request. The leader sends a first `Pass` at once. If
    /// that has less than `min_bytes`, a second `Pass` may replace it. The second is sent as soon as there is enough
    /// data, or at the end of the wait if anything has changed.
    Pass(Vec<Result<Fetched, AccessError>>),
    /// Reports how many bytes the leader now has for this fetch, over all partitions ([`Fetched::available`]). They are
    /// still fewer than `min_bytes`, so the leader keeps waiting.
    More(usize),
}

/// A fetch in flight at another member. Dropping it ends the wait at that member.
pub struct RemoteFetch {
    response: ResponseStream,
    /// The number of requested partitions.
    count: usize,
    woken: Vec<(PartitionId, FetchFrom)>,
    /// The partitions' results, held here until all their records have arrived from the leader. The number says how
    /// many bytes of records are still missing.
    pass: Option<(Vec<Result<Fetched, AccessError>>, usize)>,
}

impl RemoteFetch {
    /// The idle partitions of the fetch session that have changed, and that the leader has therefore added to this
    /// fetch. In the latest `RemoteFetchPart::Pass`, their results follow those of the requested partitions. The list
    /// only grows.
    pub fn woken(&self) -> &[(PartitionId, FetchFrom)] {
        &self.woken
    }

    /// The next part, or `None` at the end of the response. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<RemoteFetchPart>, ForwardError> {
        loop {
            if let Some((pass, _)) = self.pass.take_if(|(_, missing)| *missing == 0) {
                return Ok(Some(RemoteFetchPart::Pass(pass)));
            }
            match (self.response.next().await?, &mut self.pass) {
                (Some(Part::Partitions(responses)), None)
                    if responses.partitions.len() == self.count + self.woken.len() =>
                {
                    let pass: Vec<_> = responses.partitions.into_iter().map(messages::decode).collect();
                    let bytes = pass.iter().flatten().map(|fetched: &Fetched| fetched.slice.bytes).sum();
                    self.pass = Some((pass, bytes));
                    return Ok(Some(RemoteFetchPart::Begins(bytes)));
                }
                (Some(Part::Records(FetchedRecords { partition, records })), Some((pass, missing))) => {
                    let Some(Ok(fetched)) = pass.get_mut(partition as usize) else {
                        return Err(ForwardError::unexpected_response());
                    };
                    let left = missing.checked_sub(records.len());
                    *missing = left.ok_or_else(ForwardError::unexpected_response)?;
                    fetched.slice.pieces.push(Piece::Memory(records));
                }
                (Some(Part::Woken(woken)), None) => {
                    self.woken = woken.partitions.into_iter().map(messages::decode_part).collect();
                }
                (Some(Part::Available(bytes)), None) => return Ok(Some(RemoteFetchPart::More(messages::size(bytes)))),
                (None, None) => return Ok(None),
                _ => return Err(ForwardError::unexpected_response()),
            }
        }
    }
}

/// Reads from the other members. Cheap to clone.
#[derive(Clone)]
pub struct RemoteReader {
    pub(super) ranges: Arc<Ranges>,
    metrics: Arc<BrokerMetrics>,
    forward: Forward,
    /// The members that have recently failed to respond, and when. Reads from them fail immediately for `SILENT_PAUSE`.
    silent: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

impl RemoteReader {
    pub(super) fn new(ranges: Arc<Ranges>, forward: Forward, metrics: Arc<BrokerMetrics>) -> Self {
        Self {
            ranges,
            metrics,
            forward,
            silent: Arc::default(),
        }
    }

    /// Makes reads from `node` fail immediately for the duration `SILENT_PAUSE`. A follower calls this when its leader
    /// `node` has not responded. The follower next tries to read from that same leader, and would otherwise wait for a
    /// second timeout.
    pub(super) fn note_silent(&self, node: NodeId) {
        self.silent.lock().insert(node, Instant::now());
    }

    /// The time limit of a request that does not wait for new records. It is long, because the other member may have to
    /// search a log on its disk for a timestamp.
    fn response_limit(&self) -> Duration {
        self.forward.timing().bulk_response()
    }

    fn is_silent(&self, node: NodeId) -> bool {
        let mut silent = self.silent.lock();
        silent.retain(|_, at| at.elapsed() < SILENT_PAUSE);
        silent.contains_key(&node)
    }

    /// Counts a read at the leader as a fallback if this member has a replica of any of its partitions.
    fn count_fallback(&self, partitions: impl Iterator<Item = PartitionId>) {
        let mut ranges = partitions.filter_map(|id| self.ranges.current(id));
        if ranges.any(|range| self.ranges.get(range).is_some()) {
            self.metrics.follower_read_fallbacks.inc();
        }
    }

    /// Sends a fetch to `node`, which leads its partitions.
    pub async fn fetch(&self, node: NodeId, requested: RemoteFetchRequest) -> Result<RemoteFetch, ForwardError> {
        self.fetch_in_session(node, requested, None).await
    }

    /// Like [`Self::fetch`], but also reads those partitions of the fetch session `session` that have changed. The
    /// fetch fails if `node` has ended the session.
    pub async fn fetch_in_session(
        &self,
        node: NodeId,
        requested: RemoteFetchRequest,
        session: Option<&RemoteSession>,
    ) -> Result<RemoteFetch, ForwardError> {
        if self.is_silent(node) {
            return Err(ForwardError::NotSent(format!("node {node} is silent")));
        }
        self.count_fallback(requested.parts.iter().map(|(id, _)| *id));
        let count = requested.parts.len();
        let within = requested.wait.saturating_add(self.forward.timing().synced_response());
        let fetch = RecordFetch {
            session: session.map(RemoteSession::encode),
            ..requested.into()
        };
        let response = self.forward.request_stream(node, Request::Fetch(fetch), within);
        Ok(RemoteFetch {
            response: response.await?,
            count,
            woken: Vec::new(),
            pass: None,
        })
    }

    /// Sends `request` to `node`, which leads the request's `count` partitions. Returns one result for each partition,
    /// in order. If the request fails, each result is `NotLeader`.
    async fn read_remote<T: PartitionResult>(
        &self,
        node: NodeId,
        request: Request,
        count: usize,
    ) -> Vec<Result<T, AccessError>> {
        if let Request::Batches(BatchReads { reads }) = &request {
            self.count_fallback(reads.iter().map(|read| PartitionId::new(read.topic, read.index)));
        }
        match self.forward.request(node, request, self.response_limit()).await {
            Ok(Part::Partitions(responses)) if responses.partitions.len() == count => {
                return responses.partitions.into_iter().map(messages::decode).collect();
            }
            Ok(_) => tracing::warn!(
                member = self.forward.name_of(node),
                "another member's response can't be read"
            ),
            Err(error) => tracing::debug!(%node, %error, "remote read of partitions failed"),
        }
        (0..count).map(|_| Err(AccessError::NotLeader)).collect()
    }

    /// Completes `responses`, which holds the local result of each query. Where that result is `NotLeader`, asks the
    /// partition's leader and uses its result instead.
    pub(super) async fn query_offsets(
        &self,
        queries: &[PartitionQuery],
        responses: Vec<Result<OffsetQueryResult, AccessError>>,
    ) -> Vec<Result<OffsetQueryResult, AccessError>> {
        let encode = |query: &PartitionQuery| OffsetQuery {
            topic: query.topic.id.0,
            index: query.index,
            find: Some(query.query.into()),
        };
        let partitions = queries.iter().map(|query| (&*query.topic, query.index, encode(query)));
        let request = |queries| Request::Offsets(OffsetQueries { queries });
        self.fill_in(responses, partitions.collect(), request).await
    }

    /// Completes `responses`, which holds the local result of each query. Where that result is `NotLeader`, asks the
    /// partition's leader and uses its result instead.
    pub(super) async fn read_batch_runs(
        &self,
        queries: &[BatchQuery],
        responses: Vec<Result<BatchRun, AccessError>>,
    ) -> Vec<Result<BatchRun, AccessError>> {
        let encode = |query: &BatchQuery| BatchRead {
            topic: query.topic.id.0,
            index: query.index,
            offset: query.offset.0,
            max_bytes: query.max_bytes as u64,
            backwards: query.backwards,
        };
        let partitions = queries.iter().map(|query| (&*query.topic, query.index, encode(query)));
        let request = |reads| Request::Batches(BatchReads { reads });
        self.fill_in(responses, partitions.collect(), request).await
    }

    /// Replaces each `NotLeader` error in `responses` with the result from the partition's leader. `partitions` has the
    /// topic, partition index and query for each response. `request` combines the queries for one leader into a single
    /// request.
    async fn fill_in<M, T: PartitionResult>(
        &self,
        mut responses: Vec<Result<T, AccessError>>,
        partitions: Vec<(&Topic, u32, M)>,
        request: fn(Vec<M>) -> Request,
    ) -> Vec<Result<T, AccessError>> {
        let mut leaders: BTreeMap<NodeId, (Vec<usize>, Vec<M>)> = BTreeMap::new();
        for (slot, (topic, index, message)) in partitions.into_iter().enumerate() {
            if matches!(responses[slot], Err(AccessError::NotLeader))
                && let Some(node) = self.ranges.remote_leader(topic, index)
                && !self.is_silent(node)
            {
                leaders.entry(node).or_default().extend([(slot, message)]);
            }
        }
        let calls = leaders.into_iter().map(|(node, (slots, messages))| async move {
            let remote = self.read_remote(node, request(messages), slots.len()).await;
            slots.into_iter().zip(remote)
        });
        for (slot, remote) in join_all(calls).await.into_iter().flatten() {
            responses[slot] = remote;
        }
        responses
    }

    /// For each partition, the offset up to which tombstones have expired in the replica at `node`. `None` if `node`
    /// does not respond.
    pub(super) async fn expired_ends(&self, node: NodeId, partitions: &[PartitionId]) -> Option<Vec<Offset>> {
        let (topics, indexes) = to_columns(partitions);
        let request = Request::Compaction(CompactionQuery { topics, indexes });
        match self.forward.request(node, request, self.response_limit()).await {
            Ok(Part::Compacted(ends)) if ends.offsets.len() == partitions.len() => {
                Some(ends.offsets.into_iter().map(Offset).collect())
            }
            _ => None,
        }
    }

    pub(super) async fn list_committed(
        &self,
        node: NodeId,
        query: CommittedOffsetQuery,
    ) -> Result<Vec<CommittedOffsetRow>, OffsetStoreError> {
        let range = RangeId(query.range);
        match self
            .forward
            .request(node, Request::CommittedOffsets(query), self.response_limit())
            .await
        {
            Ok(Part::CommittedOffsets(list)) => return Ok(list.rows),
            Ok(_) => tracing::warn!(
                member = self.forward.name_of(node),
                "another member's response can't be read"
            ),
            Err(error) => tracing::debug!(%node, %error, "remote request for committed offsets failed"),
        }
        Err(ProposeError::NotLeader { range, leader: None }.into())
    }
}
