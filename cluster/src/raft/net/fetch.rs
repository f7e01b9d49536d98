//! Fetches the record data that snapshots leave out from any member that has it.

use super::super::{LogId, SnapshotMeta};
use super::{MAX_MESSAGE, convert};
use crate::ids::{NodeId, RangeId};
use crate::machine::BulkFetcher;
use crate::peer::proto::FetchRequest;
use crate::peer::proto::raft_client::RaftClient;
use crate::peer::{Class, PeerError, Peers};
use crate::threads;
use crate::wal::Wal;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

/// Time limit for one chunk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause after no member had the chunk: the first, and the longest.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// Rate limit of a node's fetches in bytes per second, all ranges together.
pub(in crate::raft) struct FetchRateLimit {
    rate: Option<u64>,
    free: Mutex<Instant>,
}

impl FetchRateLimit {
    pub fn new(rate: Option<u64>) -> Self {
        Self {
            rate,
            free: Mutex::new(Instant::now()),
        }
    }

    /// Accounts for these bytes and returns when the next chunk may be requested.
    fn after(&self, bytes: usize) -> Instant {
        let seconds = self.rate.map_or(0.0, |rate| bytes as f64 / rate.max(1) as f64);
        let mut free = self.free.lock();
        *free = (*free).max(Instant::now()) + Duration::from_secs_f64(seconds);
        *free
    }
}

/// Fetches chunks of one range.
#[derive(Clone)]
pub(in crate::raft) struct Fetcher {
    range: RangeId,
    peers: Option<Peers>,
    pace: Arc<FetchRateLimit>,
    wal: Arc<Wal>,
    stop: CancellationToken,
    runtime: Handle,
    /// The last entry of the snapshot.
    committed: Option<LogId>,
    /// The first one gets the next request.
    members: VecDeque<NodeId>,
    /// Consecutive failures.
    failures: usize,
}

impl Fetcher {
    /// Must be called within a tokio runtime. Fetches end when `stop` is cancelled.
    pub fn new(
        range: RangeId,
        peers: Option<Peers>,
        pace: Arc<FetchRateLimit>,
        wal: Arc<Wal>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            range,
            peers,
            pace,
            wal,
            stop,
            runtime: Handle::current(),
            committed: None,
            members: VecDeque::new(),
            failures: 0,
        }
    }

    /// A fetcher for a snapshot. It tries the snapshot's members first. Use it on a thread that may block.
    pub fn of(&self, snapshot: &SnapshotMeta) -> Box<dyn BulkFetcher> {
        let mut fetcher = self.clone();
        fetcher.committed = snapshot.last_log_id;
        fetcher.add(snapshot.last_membership.nodes().map(|(node, _)| *node));
        Box::new(fetcher)
    }

    /// Adds other nodes that are not yet among the members.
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
        };
        let answer = timeout(ANSWER_TIMEOUT, client.fetch(request)).await;
        let answer = answer.map_err(|_| PeerError::Unreachable(format!("no answer in {ANSWER_TIMEOUT:?}")))??;
        Ok(answer.into_inner().data)
    }

    /// Waits, unless the range stops first.
    fn wait<T>(&self, until: impl Future<Output = T>) -> io::Result<T> {
        let done = threads::wait(&self.runtime, self.stop.run_until_cancelled(until));
        done.ok_or_else(|| io::Error::new(io::ErrorKind::Interrupted, "the node is stopping"))
    }

    /// Moves on to the next member. Pauses after each round, each time for longer.
    fn next_member(&mut self) -> io::Result<()> {
        self.members.rotate_left(1.min(self.members.len()));
        self.failures += 1;
        let members = self.members.len().max(1);
        if self.failures.is_multiple_of(members) {
            let rounds = (self.failures / members) as u32;
            self.wait(sleep(PAUSE.0.saturating_mul(rounds).min(PAUSE.1)))?;
            // The range may have moved since the snapshot was taken. A node that never had it answers so.
            let known = self.peers.as_ref().map(Peers::known).unwrap_or_default();
            self.add(known.into_iter());
        }
        Ok(())
    }
}

impl BulkFetcher for Fetcher {
    fn fetch(&mut self, chunk: Bytes) -> io::Result<Bytes> {
        // The write-ahead log does not see these bytes, so it would not notice that they fill the disk.
        while self.wal.space().full {
            self.wait(sleep(PAUSE.0))?;
        }
        loop {
            let Some(node) = self.members.front().copied() else {
                return Err(io::Error::new(io::ErrorKind::NotFound, "the range has no other member"));
            };
            match self.wait(self.fetch_from(node, chunk.clone()))? {
                Ok(piece) => {
                    self.failures = 0;
                    if self.pace.rate.is_some() {
                        self.wait(sleep_until(self.pace.after(piece.len())))?;
                    }
                    return Ok(piece);
                }
                Err(error) => {
                    tracing::warn!(range = %self.range, %node, %error, "cannot fetch snapshot data; trying another member");
                    self.next_member()?;
                }
            }
        }
    }

    fn refuse(&mut self, why: &io::Error) -> io::Result<()> {
        let node = self.members.front();
        tracing::warn!(range = %self.range, ?node, error = %why, "bad snapshot data; trying another member");
        self.next_member()
    }
}
