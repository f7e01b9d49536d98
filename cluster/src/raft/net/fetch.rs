//! Fetches the record data that a snapshot leaves out. Any member that has the data can serve it.

use super::super::checkpoint::ReplicaState;
use super::super::{LogId, SnapshotMeta, Vote, vote};
use super::{FetchThrottle, MAX_MESSAGE, convert};
use crate::peer::{Class, PeerError, Peers};
use bytes::Bytes;
use proto::FetchRequest;
use proto::raft_client::RaftClient;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::machine::BulkFetcher;
use storage::threads;
use storage::wal::{self, Wal};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// The first and the longest pause after all members have failed to deliver a chunk of a snapshot's records.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// Fetches a range's records from other members, a chunk at a time. A snapshot needs this, because it contains no
/// records.
#[derive(Clone)]
pub(in crate::raft) struct Fetcher {
    range: RangeId,
    peers: Option<Peers>,
    throttle: Arc<FetchThrottle>,
    wal: Arc<Wal>,
    state: Arc<ReplicaState>,
    runtime: Handle,
    /// The last entry that the snapshot covers. It is sent with each fetch, so that the serving member can apply its
    /// log up to there.
    committed: Option<LogId>,
    /// The vote of the leader that sent the snapshot, or a later vote. It is sent with each fetch. The serving member
    /// uses the vote's term to check that it can safely apply the entries that the snapshot covers.
    leader: Option<Vote>,
    /// Whether the records are fetched for a reassignment, so that the reassignment rate limits them.
    is_reassignment: bool,
    /// The members to fetch from. The member at the front gets the next request.
    members: VecDeque<NodeId>,
    /// The number of requests that have failed in a row.
    failures: usize,
}

impl Fetcher {
    /// Creates a fetcher, whose fetches end when the range stops. Must be called within a tokio runtime.
    pub fn new(
        range: RangeId,
        peers: Option<Peers>,
        throttle: Arc<FetchThrottle>,
        wal: Arc<Wal>,
        state: Arc<ReplicaState>,
    ) -> Self {
        Self {
            range,
            peers,
            throttle,
            wal,
            state,
            runtime: Handle::current(),
            committed: None,
            leader: None,
            is_reassignment: false,
            members: VecDeque::new(),
            failures: 0,
        }
    }

    /// Creates a fetcher for the records of one snapshot. It first tries the members in the snapshot's membership. Use
    /// it on a thread that may block.
    ///
    /// The rate limit for reassignments applies only to a learner's first snapshot (`is_first`). Later snapshots only
    /// add the records that were written during the first transfer. If the limit applied to those snapshots too, a
    /// replica of a busy range would never catch up.
    pub fn of(&self, snapshot: &SnapshotMeta, saved_vote: Option<wal::Vote>, is_first: bool) -> Box<dyn BulkFetcher> {
        let mut fetcher = self.clone();
        let me = self.peers.as_ref().map(Peers::node);
        fetcher.is_reassignment = is_first && snapshot.last_membership.voter_ids().all(|voter| Some(voter) != me);
        fetcher.committed = snapshot.last_log_id;
        // This node's saved vote can stand in for the vote of the leader that sent the snapshot. Raft saves that
        // leader's vote before it installs the snapshot, so `saved_vote` is that vote or a later one.
        fetcher.leader = saved_vote.map(|saved| vote(saved.term, saved.node, saved.committed));
        fetcher.add(snapshot.last_membership.nodes().map(|(node, _)| *node));
        Box::new(fetcher)
    }

    /// Adds `nodes` to the members to fetch from, except for this node and for duplicates.
    fn add(&mut self, nodes: impl Iterator<Item = NodeId>) {
        let me = self.peers.as_ref().map(Peers::node);
        for node in nodes.filter(|node| Some(*node) != me) {
            if !self.members.contains(&node) {
                self.members.push_back(node);
            }
        }
    }

    async fn fetch_from(&self, node: NodeId, chunk: Bytes) -> Result<Bytes, PeerError> {
        let peers = self.peers.as_ref().ok_or(PeerError::NoAddress(node))?;
        let channel = peers.channel(node, Class::Bulk)?;
        let mut client = RaftClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
        let request = FetchRequest {
            range: self.range.0,
            chunk,
            committed: convert::log_id_to(self.committed),
            leader: self.leader.as_ref().map(convert::vote_to),
        };
        // A member that counts as down is skipped while there are others to try. It is still tried as a last resort,
        // because it may have the only replica.
        let has_alternative = self.failures + 1 < self.members.len();
        let response = tokio::select! {
            biased;
            () = peers.liveness().until_down(node), if has_alternative => {
                return Err(PeerError::Unreachable("it is down".into()));
            }
            response = timeout(peers.timing().bulk_response(), client.fetch(request)) => response,
        };
        let response = response.map_err(|_| PeerError::Unreachable("no response in time".into()))??;
        Ok(response.into_inner().data)
    }

    /// Blocks until the future completes. Fails with `Interrupted` if the range stops first.
    fn wait<T>(&self, until: impl Future<Output = T>) -> io::Result<T> {
        self.state.awaits_chunk.send_replace(true);
        let done = threads::wait(&self.runtime, self.state.stop.run_until_cancelled(until));
        self.state.awaits_chunk.send_replace(false);
        done.ok_or_else(|| io::Error::new(io::ErrorKind::Interrupted, "the range is stopping"))
    }

    /// Switches to the next member after a failed request. Pauses each time all members have failed. The pause grows
    /// each time, up to a limit.
    fn next_member(&mut self) -> io::Result<()> {
        self.members.rotate_left(1.min(self.members.len()));
        self.failures += 1;
        let members = self.members.len().max(1);
        if self.failures.is_multiple_of(members) {
            let rounds = (self.failures / members) as u32;
            self.wait(sleep(BACKOFF.0.saturating_mul(rounds).min(BACKOFF.1)))?;
            // The range may have been reassigned since the snapshot was taken, so all known nodes are tried. A node
            // that never had the range just responds with an error.
            let known = self.peers.as_ref().map(Peers::known).unwrap_or_default();
            self.add(known.into_iter());
        }
        Ok(())
    }

    /// The name of the member that gets the next request.
    fn source_name(&self) -> Option<String> {
        Some(self.peers.as_ref()?.name_of(*self.members.front()?))
    }
}

impl BulkFetcher for Fetcher {
    fn fetch(&mut self, chunk: Bytes) -> io::Result<Option<Bytes>> {
        // Pause while the disk is full. The write-ahead log's check for free space does not cover fetched records,
        // because they bypass that log.
        let for_space = self.wal.space().full.then_some(BACKOFF.0);
        if let Some(delay) = for_space.or_else(|| self.throttle.delay(self.is_reassignment)) {
            self.wait(sleep(delay))?;
            return Ok(None);
        }
        let Some(node) = self.members.front().copied() else {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the range has no other member"));
        };
        match self.wait(self.fetch_from(node, chunk))? {
            Ok(piece) => {
                self.failures = 0;
                self.throttle.count(piece.len(), self.is_reassignment);
                Ok(Some(piece))
            }
            Err(error) => {
                let range = self.range;
                let member = self.source_name();
                tracing::warn!(%range, member, %error, "cannot fetch snapshot data; trying another member");
                self.next_member()?;
                Ok(None)
            }
        }
    }

    fn refuse(&mut self, why: &io::Error) -> io::Result<()> {
        let member = self.source_name();
        tracing::warn!(range = %self.range, member, error = %why, "bad snapshot data; trying another member");
        // Pauses after every invalid chunk. The backoff in `next_member` would not slow the retries, because each
        // received chunk resets the failure count, even an invalid one.
        self.wait(sleep(BACKOFF.0))?;
        self.next_member()
    }
}
