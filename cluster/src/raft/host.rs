//! The ranges of a node: opens the log, starts ranges, stops them.

use super::checkpoint::{self, NodeLog, ReplicaState};
use super::election_reasons::{ElectionReason, ElectionWatch};
use super::headroom::Headroom;
use super::linger::Linger;
use super::net::{FetchThrottle, Fetcher, HeartbeatStreams, Network};
use super::proposer::Proposer;
use super::state_machine::{StateMachine, decode_marker};
use super::store::{LogStore, durable};
use super::{HostConfig, Raft, heartbeats, leadership, range::Range, succession};
use crate::counters::{Counters, Counts};
use crate::failures::Failures;
use crate::liveness::Liveness;
use crate::peer::{LeadershipFeed, Peers};
use crate::timing::Timing;
use futures::FutureExt;
use openraft::Config;
use openraft::errors::{InitializeError, RaftError};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use storage::clock::next_tick;
use storage::fs::{FileSystem, WriteTimer};
use storage::ids::{NodeId, RangeId};
use storage::machine::{BulkSource, Machine};
use storage::tasks;
use storage::wal::{self, GroupLog, Wal};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

/// How long stopping a range waits for a checkpoint that is being written.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the `RangeHost` or one of its ranges did not start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The log could not be opened.
    #[error(transparent)]
    Log(#[from] wal::OpenError),
    #[error("invalid Raft settings: {0}")]
    Config(String),
    #[error("range {0} is already running")]
    Running(RangeId),
    /// The write-ahead log has no data of the range, and the requested `Start` mode does not create ranges.
    #[error("this node has no replica of range {0}")]
    Missing(RangeId),
    /// The host is shutting down.
    #[error("range {0} is not started: this node is stopping")]
    Stopping(RangeId),
    /// Raft failed to start. The string is openraft's error.
    #[error("range {0}: {1}")]
    Raft(RangeId, String),
    /// The file system failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The ranges of one node. Cheap to clone; all clones are the same host.
#[derive(Clone)]
pub struct RangeHost {
    pub(super) inner: Arc<Inner>,
}

/// How to start a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Creates the range with this node as its only member, if the log has no data of it.
    Bootstrap,
    /// Creates the range with these nodes as its voters, if the log has no data of the range. Each of these nodes must
    /// start the range with the same set. The range becomes available once a majority of them has done so.
    CreateWith(BTreeSet<NodeId>),
    /// Starts the range only if the write-ahead log already has data of it.
    Restart,
    /// Starts the range. If the write-ahead log has no data of it, the replica starts empty, and waits until a leader
    /// adds this node.
    Join,
}

pub(super) struct Inner {
    pub node: NodeId,
    pub log: Arc<NodeLog>,
    raft: Arc<Config>,
    pub peers: Option<Peers>,
    heartbeat_streams: HeartbeatStreams,
    feed: LeadershipFeed,
    elections: Arc<Counters<ElectionReason>>,
    pub fetch_throttle: Arc<FetchThrottle>,
    failures: Failures,
    /// The instant from which all ranges count their heartbeat intervals, so that they wake together.
    first_tick: Instant,
    pub stop: CancellationToken,
    /// The tasks that are starting ranges. A shutdown waits for them, because no range may write after the shutdown.
    starting: TaskTracker,
    fatal: watch::Sender<Option<Arc<str>>>,
    short_of_cores: Arc<AtomicBool>,
    running: Mutex<BTreeMap<RangeId, Running>>,
    liveness: Liveness,
    pub write_timers: Mutex<Vec<Arc<WriteTimer>>>,
    /// The highest known term of all ranges, before this process first forced a recovery.
    pub(super) term_before_recovery: OnceLock<u64>,
    _watcher: JoinSet<()>,
}

struct Running {
    range: Range,
    state: Arc<ReplicaState>,
    bulk: Option<Arc<dyn BulkSource>>,
    /// The range's background tasks. Dropping the set aborts them.
    tasks: JoinSet<()>,
}

impl Running {
    async fn stop(mut self) {
        self.tasks.abort_all();
        self.range.stop();
        if let Err(error) = self.range.raft().shutdown().await {
            tracing::warn!(range = %self.range.id(), %error, "a range did not stop cleanly");
        }
    }
}

impl RangeHost {
    /// Opens the write-ahead log in `dir` and recovers all ranges in it. The ranges of this host can't reach other
    /// members.
    pub async fn open(
        files: Arc<dyn FileSystem>,
        dir: &Path,
        node: NodeId,
        config: HostConfig,
    ) -> Result<Self, HostError> {
        Self::open_with_peers(files, dir, node, config, None).await
    }

    /// Like [`Self::open`], but the ranges can reach other members through `peers`.
    pub async fn open_with_peers(
        files: Arc<dyn FileSystem>,
        dir: &Path,
        node: NodeId,
        config: HostConfig,
        peers: Option<Peers>,
    ) -> Result<Self, HostError> {
        let raft = Arc::new(config.raft()?);
        let dir = dir.to_path_buf();
        let sizes = config.wal.clone();
        let wal = storage::threads::blocking(move || Wal::open(files, &dir, sizes))
            .await
            .map_err(io::Error::other)??;
        let fatal = watch::Sender::new(None);
        let mut watcher = JoinSet::new();
        let mut failed = wal.fatal();
        let reported = fatal.clone();
        tasks::spawn_in(&mut watcher, "wal-watch", async move {
            if let Ok(error) = failed.wait_for(Option::is_some).await
                && let Some(error) = &*error
            {
                checkpoint::fail(&reported, &error.to_string());
            }
        });
        let stop = CancellationToken::new();
        Ok(Self {
            inner: Arc::new(Inner {
                node,
                raft,
                liveness: peers.as_ref().map(Peers::liveness).cloned().unwrap_or_default(),
                peers,
                feed: LeadershipFeed::default(),
                elections: Arc::default(),
                fetch_throttle: Arc::new(FetchThrottle::new(config.fetch_rate)),
                failures: Failures::default(),
                first_tick: next_tick(config.timing().heartbeat_interval()),
                heartbeat_streams: HeartbeatStreams::new(stop.clone()),
                stop,
                starting: TaskTracker::new(),
                log: Arc::new(NodeLog {
                    wal: Arc::new(wal),
                    headroom: Headroom::new(config.wal.headroom, config.checkpoint_interval),
                    config,
                    too_long: Notify::new(),
                }),
                fatal,
                short_of_cores: Arc::default(),
                running: Mutex::default(),
                write_timers: Mutex::default(),
                term_before_recovery: OnceLock::new(),
                _watcher: watcher,
            }),
        })
    }

    /// The feed through which other members watch who leads each of this node's ranges.
    pub fn feed(&self) -> LeadershipFeed {
        self.inner.feed.clone()
    }

    /// The ranges that have data in the write-ahead log.
    pub fn ranges_in_log(&self) -> Vec<RangeId> {
        self.inner.log.wal.groups()
    }

    /// Whether a range's log continues from a checkpoint without a gap, so that the range can be recovered from the
    /// two. `marker` is the checkpoint's encoded last log id and membership.
    ///
    /// # Errors
    /// The marker can't be read.
    pub fn continues(&self, range: RangeId, marker: Option<&[u8]>) -> std::io::Result<bool> {
        let checkpoint = marker.map(super::state_machine::decode_marker).transpose()?;
        let covered = checkpoint.and_then(|checkpoint| checkpoint.last_log_id);
        let purged = self.group(range).state().purged;
        Ok(purged.map(|purged| purged.index) <= covered.map(|covered| covered.index))
    }

    /// Whether any range has purged entries from its log. The log alone then can't rebuild the state, so the node can't
    /// start without its checkpoints.
    pub fn needs_checkpoint(&self) -> bool {
        let ranges = self.ranges_in_log();
        ranges.into_iter().any(|id| self.group(id).state().purged.is_some())
    }

    /// The handle of a range, if the range is running on this node.
    pub fn range(&self, id: RangeId) -> Option<Range> {
        self.inner.running.lock().get(&id).map(|running| running.range.clone())
    }

    /// The time limits on other members.
    pub fn timing(&self) -> Timing {
        self.inner.log.config.timing()
    }

    /// Which other members are alive.
    pub fn liveness(&self) -> &Liveness {
        &self.inner.liveness
    }

    /// The background work of this node that keeps failing.
    pub fn failures(&self) -> &Failures {
        &self.inner.failures
    }

    /// The elections that this node has won, by their reason.
    pub fn elections(&self) -> Counts {
        self.inner.elections.read()
    }

    pub(crate) fn running_ranges(&self) -> Vec<Range> {
        let running = self.inner.running.lock();
        running.values().map(|running| running.range.clone()).collect()
    }

    /// The reader from which other members fetch a range's records while they install its snapshot.
    pub(crate) fn bulk(&self, id: RangeId) -> Option<Arc<dyn BulkSource>> {
        self.inner.running.lock().get(&id)?.bulk.clone()
    }

    /// The `BulkSource` (reader of record data) of an arbitrary running range. It is used when another member fetches
    /// records of a range that does not run on this node. After a split, this node may hold those records in a
    /// different range.
    pub(super) fn any_bulk(&self) -> Option<Arc<dyn BulkSource>> {
        self.inner
            .running
            .lock()
            .values()
            .find_map(|running| running.bulk.clone())
    }

    /// Sets how many bytes per second new replicas fetch. `None`: no limit.
    pub(crate) fn set_reassignment_rate(&self, rate: Option<u64>) {
        self.inner.fetch_throttle.set_reassignment_rate(rate);
    }

    /// Bytes per second that this node has fetched from other replicas in the last seconds.
    pub(crate) fn fetch_rate(&self) -> u64 {
        self.inner.fetch_throttle.recent_rate()
    }

    /// The part of the write-ahead log that belongs to a range, whether or not the range is running.
    pub(super) fn group(&self, id: RangeId) -> GroupLog {
        self.inner.log.wal.group(id)
    }

    /// Starts a range with its state machine. Entries after the state machine's last checkpoint are applied again.
    ///
    /// If this node is the only voter, it leads the range and has applied the whole log when this returns. Otherwise it
    /// applies the entries that are known to be committed, and the remaining entries as the leader commits them.
    pub async fn start(&self, id: RangeId, machine: Box<dyn Machine>, how: Start) -> Result<Range, HostError> {
        // openraft writes to the log as soon as it runs. The start therefore has its own task, which completes even if
        // the caller's future is dropped.
        let started = self.spawn_start(id, machine, how).await;
        started.unwrap_or_else(|error| Err(HostError::Raft(id, error.to_string())))
    }

    /// Starts a range in a separate task. This is deliberately not an `async fn`: its future would contain most of
    /// openraft, and would be compiled again in each crate that awaits it.
    fn spawn_start(&self, id: RangeId, machine: Box<dyn Machine>, how: Start) -> JoinHandle<Result<Range, HostError>> {
        let host = self.clone();
        let starting = async move { host.start_to_completion(id, machine, how).await };
        self.inner.starting.spawn(starting.instrument(span(id)))
    }

    async fn start_to_completion(
        &self,
        id: RangeId,
        machine: Box<dyn Machine>,
        how: Start,
    ) -> Result<Range, HostError> {
        let inner = &*self.inner;
        if inner.stop.is_cancelled() {
            return Err(HostError::Stopping(id));
        }
        if self.range(id).is_some() {
            return Err(HostError::Running(id));
        }
        let group = self.group(id);
        if how == Start::Restart && group.state().vote.is_none() && group.state().last.is_none() {
            return Err(HostError::Missing(id));
        }
        let checkpoint = machine.recovered().map(|marker| decode_marker(&marker)).transpose()?;
        if let Some(checkpoint) = &checkpoint {
            super::split::inherit_term(&group, checkpoint).await?;
        }
        let state = Arc::new(ReplicaState::new(
            checkpoint.clone(),
            inner.log.config.checkpoint_bytes,
            inner.stop.child_token(),
            inner.fatal.clone(),
        ));
        let bulk = machine.bulk();
        let estimator = machine.space_estimator();
        let merger = machine.merger();
        let fetcher = Fetcher {
            range: id,
            peers: inner.peers.clone(),
            throttle: inner.fetch_throttle.clone(),
            wal: inner.log.wal.clone(),
            state: state.clone(),
            runtime: tokio::runtime::Handle::current(),
        };
        let checkpoint_meta = checkpoint.unwrap_or_default();
        let space = inner.log.wal.reserve_space();
        let machine = StateMachine::new(machine, checkpoint_meta, group.clone(), state.clone(), fetcher, space);
        let network = Network {
            range: id,
            peers: inner.peers.clone(),
            heartbeats: inner.heartbeat_streams.clone(),
            failures: inner.failures.clone(),
            state: state.clone(),
        };
        let store = LogStore::new(group.clone());
        let failed = |error: &dyn Display| HostError::Raft(id, error.to_string());
        let raft = Raft::new(inner.node, inner.raft.clone(), network, store, machine).await;
        let raft = raft.map_err(|error| failed(&error))?;
        state.started.store(true, Ordering::Release);
        let alone = bootstrap(&raft, how).await.map_err(|error| failed(&error))?;

        let proposer = Proposer {
            range: id,
            raft: raft.clone(),
            merger,
            linger: Arc::new(Linger::new(inner.log.config.linger, self.short_of_cores())),
        };
        let (queue, queued) = mpsc::unbounded_channel();
        let range = Range::new(
            proposer.clone(),
            queue,
            inner.log.clone(),
            state.clone(),
            estimator,
            inner.liveness.clone(),
        );
        let elections = ElectionWatch::new(inner.elections.clone());
        let mut tasks = JoinSet::new();
        tasks::spawn_in(&mut tasks, "proposer", proposer.run(queued, inner.log.wal.clone()));
        tasks::spawn_in(
            &mut tasks,
            "leadership",
            leadership::follow(range.clone(), inner.feed.clone(), state.clone(), elections).in_current_span(),
        );
        tasks::spawn_in(
            &mut tasks,
            "elections",
            succession::run(range.clone()).map(drop).in_current_span(),
        );
        let interval = inner.log.config.timing().heartbeat_interval();
        tasks::spawn_in(
            &mut tasks,
            "heartbeats",
            heartbeats::run(raft.clone(), inner.first_tick, interval),
        );
        let purge = checkpoint::purge_damaged(raft.clone(), group.clone(), state.clone(), inner.log.clone());
        tasks::spawn_in(&mut tasks, "wal-purge", purge.map(drop).in_current_span());
        tasks::spawn_in(
            &mut tasks,
            "checkpoints",
            checkpoint::run(raft, group, state.clone(), inner.log.clone()).in_current_span(),
        );
        let running = Running {
            range: range.clone(),
            state,
            bulk,
            tasks,
        };
        inner.running.lock().insert(id, running);
        if alone {
            self.wait_for_leadership(&range).await?;
        }
        Ok(range)
    }

    async fn wait_for_leadership(&self, range: &Range) -> Result<(), HostError> {
        let mut leadership = range.leadership();
        tokio::select! {
            _ = leadership.wait_for(|now| now.serves_here) => Ok(()),
            () = self.inner.stop.cancelled() => Err(HostError::Stopping(range.id())),
            why = self.failed() => Err(HostError::Raft(range.id(), why)),
        }
    }

    /// Stops a running range on this node only. Abandons a snapshot whose records are still being fetched.
    ///
    /// No checkpoint is taken, so the state machine's files may be ahead of the last checkpoint. Before the range
    /// starts again, they must be truncated to that checkpoint, as happens when the node starts.
    ///
    /// # Errors
    /// A checkpoint in progress takes too long. The range then keeps running.
    pub async fn stop(&self, id: RangeId) -> Result<(), HostError> {
        let state = self.inner.running.lock().get(&id).map(|running| running.state.clone());
        if let Some(state) = state {
            state.end_writes(CHECKPOINT_TIMEOUT).await?;
        }
        let running = self.inner.running.lock().remove(&id);
        if let Some(running) = running {
            running.stop().await;
        }
        self.inner.feed.forget(id);
        Ok(())
    }

    /// Stops a range and deletes its log and votes. Used for a replica that was reassigned, and for the ranges of a
    /// store that this node leaves. The state machine's own data is left to its owner. Durable when this returns.
    ///
    /// # Errors
    /// Like [`RangeHost::stop`], or if the log could not be written.
    pub async fn forget(&self, id: RangeId) -> Result<(), HostError> {
        self.stop(id).await?;
        let group = self.group(id);
        let removed = durable(|done| {
            group.remove(done);
            Ok(())
        });
        Ok(removed.await?)
    }

    /// The term and index of the last entry in a range's log, whether or not the range is running.
    pub fn last(&self, id: RangeId) -> Option<(u64, u64)> {
        self.group(id).state().last.map(|last| (last.term, last.index))
    }

    /// The free disk space for the write-ahead log, and whether the disk counts as full.
    pub fn space(&self) -> wal::Space {
        self.inner.log.wal.space()
    }

    /// The large batches that stay in the files of the write-ahead log.
    pub fn extents(&self) -> Arc<wal::Extents> {
        self.inner.log.wal.extents()
    }

    pub fn wal(&self) -> Arc<Wal> {
        self.inner.log.wal.clone()
    }

    /// Set this while the node lacks CPU time. More small appends then share a Raft entry.
    pub fn short_of_cores(&self) -> Arc<AtomicBool> {
        self.inner.short_of_cores.clone()
    }

    /// Watches for the fatal error that ends this node's writes: a failed sync, or a panic of a state machine.
    pub fn fatal(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.inner.fatal.subscribe()
    }

    /// Waits until a fatal error ends this node's writes, and returns the error's message.
    pub async fn failed(&self) -> String {
        let why = self.fatal().wait_for(Option::is_some).await.map(|why| why.clone());
        why.ok().flatten().as_deref().unwrap_or("stopped").to_owned()
    }

    /// Stops all ranges, and then closes the write-ahead log. Acknowledged writes are already durable.
    pub async fn shutdown(&self) {
        self.inner.stop.cancel();
        self.inner.starting.close();
        self.inner.starting.wait().await;
        let running = std::mem::take(&mut *self.inner.running.lock());
        futures::future::join_all(running.into_values().map(Running::stop)).await;
        let wal = self.inner.log.wal.clone();
        if let Err(error) = storage::threads::blocking(move || wal.close()).await {
            tracing::warn!(%error, "the write-ahead log did not close cleanly");
        }
    }
}

/// The span that names a range in log lines. It has the highest level, so that it appears with every log level.
pub(super) fn span(id: RangeId) -> Span {
    tracing::error_span!("range", %id)
}

/// Creates the range if `how` asks for that and the range has no data yet. Returns whether this node is the only voter.
/// A sole voter stands for election at once.
async fn bootstrap(raft: &Raft, how: Start) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
    let me = *raft.node_id();
    let founders = match how {
        Start::Bootstrap => Some(BTreeSet::from([me])),
        Start::CreateWith(nodes) => Some(nodes),
        Start::Restart | Start::Join => None,
    };
    let mut is_candidate = false;
    if let Some(founders) = founders
        && !raft.is_initialized().await?
    {
        match raft.initialize(founders).await {
            Ok(()) => is_candidate = true,
            // Not a failure: another initial voter has created the range first, and this node has already received an
            // entry or a vote request from it.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let alone = raft
        .with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([me]))
        .await?;
    if alone && !is_candidate {
        let pre_vote = false;
        raft.trigger().elect(pre_vote).await?;
    }
    Ok(alone)
}
