//! Fetches the record data that a snapshot leaves out. Any member that has the data can serve it.

use super::super::checkpoint::ReplicaState;
use super::super::{SnapshotMeta, Vote};
use super::source_stats::SourceStats;
use super::throttle::{FetchPermit, FetchPurpose, FetchThrottle};
use super::{MAX_MESSAGE, convert};
use crate::peer::{Class, PeerError, Peers};
use bytes::Bytes;
use proto::raft_client::RaftClient;
use proto::{FetchRequest, FetchResponse};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::machine::BulkFetcher;
use storage::wal::Wal;
use storage::{tasks, threads};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The pause after all members have failed to deliver a chunk grows by this much each time.
const BACKOFF_STEP: Duration = Duration::from_millis(100);
/// A prefetch gives up after this many pauses without progress.
const MAX_BACKOFFS: u32 = 10;
/// The longest wait for a response before the caller can check whether it still needs the records.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What a range needs to fetch records from other members.
#[derive(Clone)]
pub(in crate::raft) struct Fetcher {
    pub range: RangeId,
    pub peers: Option<Peers>,
    pub throttle: Arc<FetchThrottle>,
    pub wal: Arc<Wal>,
    pub state: Arc<ReplicaState>,
    pub runtime: Handle,
}

/// How the records of one snapshot are fetched.
pub(in crate::raft) struct FetchOptions {
    /// The vote of the leader that sent the snapshot, or a later vote. The serving member uses its term to check that
    /// it can safely apply the entries that the snapshot covers.
    pub leader: Option<Vote>,
    pub purpose: FetchPurpose,
    /// Ends the fetch. It must be a child of the token that stops the range. `None` if the fetch must not give up
    /// while the range runs.
    pub give_up: Option<CancellationToken>,
}

/// A request that has ended.
struct Completion {
    id: u64,
    source: NodeId,
    response: Result<FetchResponse, PeerError>,
    /// The time from sending the request to its end.
    elapsed: Duration,
    _memory: FetchPermit,
}

fn data_bytes(response: &FetchResponse) -> usize {
    response.data.len() + response.more_data.iter().map(Bytes::len).sum::<usize>()
}

impl Fetcher {
    /// Creates a fetcher for the records of one snapshot. Use it on a thread that may block.
    pub fn of(&self, snapshot: &SnapshotMeta, options: FetchOptions) -> Box<dyn BulkFetcher> {
        let me = self.peers.as_ref().map(Peers::node);
        let replicas = snapshot.last_membership.nodes().map(|(node, _)| *node);
        let others = replicas.filter(|node| Some(*node) != me);
        Box::new(SnapshotFetcher {
            fetcher: self.clone(),
            snapshot: snapshot.clone(),
            options,
            sources: others.map(|node| (node, SourceStats::default())).collect(),
            errors: BTreeMap::new(),
            asks_all_members: false,
            written_bytes: 0,
            requests: JoinSet::new(),
        })
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.peers
            .as_ref()
            .is_none_or(|peers| peers.liveness().state(node).is_down())
    }

    fn name_of(&self, node: NodeId) -> Option<String> {
        self.peers.as_ref().map(|peers| peers.name_of(node))
    }

    /// Sends a request once the disk and the node's limits allow it.
    async fn fetch(self, id: u64, source: NodeId, mut request: FetchRequest, purpose: FetchPurpose) -> Completion {
        // The write-ahead log's check for free space does not cover fetched records, because they bypass that log.
        while self.wal.space().full {
            sleep(BACKOFF_STEP).await;
        }
        let current_purpose = || {
            let is_awaited = self.state.is_awaited.load(Relaxed);
            if is_awaited { FetchPurpose::Quorum } else { purpose }
        };
        let memory = self.throttle.admit(source, request.max_bytes, current_purpose).await;
        let admitted = memory.bytes();
        request.max_bytes = admitted as u32;
        let sent = Instant::now();
        let response = self.call(source, request).await;
        self.throttle
            .settle(admitted, response.as_ref().map_or(0, data_bytes), memory.purpose);
        Completion {
            id,
            source,
            response,
            elapsed: sent.elapsed(),
            _memory: memory,
        }
    }

    async fn call(&self, node: NodeId, request: FetchRequest) -> Result<FetchResponse, PeerError> {
        let peers = self.peers.as_ref().ok_or(PeerError::NoAddress(node))?;
        let channel = peers.channel(node, Class::Bulk)?;
        let mut client = RaftClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
        // A member that counts as down may have the only replica, so it gets some time to respond.
        let grace = if self.is_down(node) {
            peers.timing().lease()
        } else {
            Duration::ZERO
        };
        let down = async {
            sleep(grace).await;
            peers.liveness().until_down(node).await;
        };
        let response = tokio::select! {
            biased;
            response = timeout(peers.timing().bulk_response(), client.fetch(request)) => response,
            () = down => return Err(PeerError::Unreachable("it is down".into())),
        };
        let response = response.map_err(|_| PeerError::Unreachable("no response in time".into()))??;
        Ok(response.into_inner())
    }

    /// Blocks until the future completes. Fails with `Interrupted` if the fetch is cancelled first.
    fn wait<T>(&self, options: &FetchOptions, until: impl Future<Output = T>) -> io::Result<T> {
        let cancel = options.give_up.as_ref().unwrap_or(&self.state.stop);
        self.state.awaits_chunk.send_replace(true);
        let done = threads::wait(&self.runtime, cancel.run_until_cancelled(until));
        self.state.awaits_chunk.send_replace(false);
        done.ok_or_else(|| io::Error::new(io::ErrorKind::Interrupted, "the snapshot is no longer wanted"))
    }
}

struct SnapshotFetcher {
    fetcher: Fetcher,
    snapshot: SnapshotMeta,
    options: FetchOptions,
    sources: BTreeMap<NodeId, SourceStats>,
    /// The last error of each member whose last request has failed.
    errors: BTreeMap<NodeId, String>,
    /// Set once the live replicas have all failed to deliver a chunk.
    asks_all_members: bool,
    /// The bytes that were written to the range since the first response.
    written_bytes: u64,
    requests: JoinSet<Completion>,
}

impl SnapshotFetcher {
    /// Records how a request has ended, and returns its chunks.
    fn complete(&mut self, done: Completion) -> Vec<Bytes> {
        let stats = self.sources.entry(done.source).or_default();
        match done.response {
            Ok(response) => {
                self.errors.remove(&done.source);
                stats.note_response(data_bytes(&response), done.elapsed);
                let written = stats.new_writes(response.applied_bytes, self.written_bytes);
                self.written_bytes += written;
                if self.options.purpose == FetchPurpose::Reassignment {
                    self.fetcher.throttle.credit(written);
                }
                std::iter::once(response.data).chain(response.more_data).collect()
            }
            Err(error) => {
                stats.note_failure(done.elapsed);
                let range = self.fetcher.range;
                let member = self.fetcher.name_of(done.source);
                tracing::warn!(%range, member, %error, "cannot fetch snapshot data; trying another member");
                self.errors.insert(done.source, error.to_string());
                Vec::new()
            }
        }
    }
}

impl BulkFetcher for SnapshotFetcher {
    fn sources(&self) -> Vec<NodeId> {
        let mut ranked = Vec::new();
        for (node, stats) in &self.sources {
            let is_down = self.fetcher.is_down(*node);
            let is_voter = self.snapshot.last_membership.voter_ids().any(|voter| voter == *node);
            if !is_down || self.asks_all_members {
                ranked.push((is_down, !is_voter, stats.rank(), *node));
            }
        }
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., node)| node).collect()
    }

    fn leader(&self) -> Option<NodeId> {
        self.options.leader.map(|vote| vote.leader_id.voted_for)
    }

    fn send(&mut self, id: u64, source: NodeId, queries: Vec<Bytes>) {
        let stats = self.sources.entry(source).or_default();
        stats.note_request();
        let mut queries = queries.into_iter().take(stats.max_queries());
        let request = FetchRequest {
            range: self.fetcher.range.0,
            chunk: queries.next().unwrap_or_default(),
            more_chunks: queries.collect(),
            max_bytes: stats.max_bytes,
            committed: convert::log_id_to(self.snapshot.last_log_id),
            leader: self.options.leader.as_ref().map(convert::vote_to),
        };
        let fetch = self.fetcher.clone().fetch(id, source, request, self.options.purpose);
        let requests = &mut self.requests;
        threads::wait(&self.fetcher.runtime, async {
            tasks::spawn_in(requests, "snapshot-fetch", fetch)
        });
    }

    fn receive(&mut self) -> io::Result<Option<(u64, Vec<Bytes>)>> {
        let requests = &mut self.requests;
        let next = async { timeout(POLL_INTERVAL, requests.join_next()).await };
        let Ok(Some(joined)) = self.fetcher.wait(&self.options, next)? else {
            return Ok(None);
        };
        let done = joined.map_err(|error| io::Error::new(io::ErrorKind::Interrupted, error))?;
        Ok(Some((done.id, self.complete(done))))
    }

    fn back_off(&mut self, failures: u32) -> io::Result<()> {
        if failures > MAX_BACKOFFS && self.options.give_up.is_some() {
            let errors: String = self
                .errors
                .iter()
                .map(|(node, error)| format!("; {node}: {error}"))
                .collect();
            let why = format!("no member delivers the records{errors}");
            return Err(io::Error::new(io::ErrorKind::Interrupted, why));
        }
        // The range may have been reassigned since the snapshot was taken, so all known nodes are tried. A node that
        // never had the range just responds with an error.
        self.asks_all_members = true;
        if let Some(peers) = &self.fetcher.peers {
            for node in peers.known().into_iter().filter(|node| *node != peers.node()) {
                self.sources.entry(node).or_default();
            }
        }
        self.fetcher
            .wait(&self.options, sleep(BACKOFF_STEP * failures.min(MAX_BACKOFFS)))
    }
}

impl Drop for SnapshotFetcher {
    fn drop(&mut self) {
        for (node, stats) in self.sources.iter().filter(|(_, stats)| stats.bytes > 0) {
            tracing::info!(
                range = %self.fetcher.range,
                from = self.fetcher.name_of(*node),
                requests = stats.requests,
                bytes = stats.bytes,
                "fetched records for a snapshot"
            );
        }
    }
}
