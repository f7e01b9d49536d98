//! The handle of one Raft group: submits commands in order and publishes leadership.

use super::Raft;
use super::checkpoint::{NodeLog, ReplicaState};
use super::proposer::{Proposal, Proposer, Reply};
use super::state_machine::StateDigest;
use super::synthetic::skip_to_term;
use crate::lease::Origin;
use crate::liveness::Liveness;
use crate::timing::Timing;
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError::ForwardToLeader, RaftError};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::machine::{LogIndex, Payload, SpaceEstimator, SpaceNeed, SpaceUse};
use storage::tasks;
use storage::wal::Space;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The maximum size of a command, in bytes. It is several times the largest request that the client ports accept.
pub const MAX_COMMAND: usize = 512 << 20;

/// How long a leader transfer waits for the results of the commands that were submitted before it.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// Why a command failed. The description of each variant begins with the outcome: rejected (surely not applied),
/// invalid, unknown (may still be applied) or fatal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Rejected: surely not applied. Another member leads the range, or it has no leader yet. The caller may try
    /// another member.
    #[error("this node does not lead range {range}")]
    NotLeader {
        range: RangeId,
        /// The member that leads the range, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Rejected: surely not applied. The disk has no space for the write-ahead log. Commands are accepted again once
    /// space is freed.
    #[error("the disk is full; nothing is stored until space is freed")]
    NoSpace,
    /// Rejected: surely not applied. Too many commands are pending, and the range is making no progress on them. It
    /// recovers once a majority of its voters can write again.
    #[error("range {0} is stalled: a majority of its members is unreachable or can't write; try again later")]
    Stalled(RangeId),
    /// Rejected: surely not applied. The command was refused because its client may have given up and continued at
    /// another member. See [`Origin::is_late`].
    #[error("this member has been out of contact with the others since the connection was opened")]
    Late,
    /// Invalid: the command has this many bytes, which no entry of the log can hold.
    #[error("a command of {0} bytes is too large; the limit is {MAX_COMMAND}")]
    TooLarge(usize),
    /// Unknown: the command may still be applied. Only the client may retry.
    #[error("the outcome is unknown: {0}")]
    Unknown(&'static str),
    /// Fatal: this node no longer writes, because a sync failed or it is stopping.
    #[error("this node no longer writes: {0}")]
    Fatal(String),
}

/// The leader of a range, and the term in which it leads. A range never has two different leaders in the same term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    /// Raft term: the leader epoch of the range's partitions.
    pub term: u64,
    /// Whether this node leads and has applied all entries from before its term, so that it may serve requests.
    pub serves_here: bool,
}

/// The result of a durable and applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The command's index in the range's log.
    pub index: LogIndex,
    /// The state machine's response.
    pub response: Bytes,
}

/// A handle to one Raft group of this node. Cheap to clone.
#[derive(Clone)]
pub struct Range {
    inner: Arc<Inner>,
}

struct Inner {
    id: RangeId,
    raft: Raft,
    proposer: Proposer,
    /// The commands that wait for [`Proposer::run`].
    queue: mpsc::UnboundedSender<Proposal>,
    log: Arc<NodeLog>,
    estimator: SpaceEstimator,
    liveness: Liveness,
    state: Arc<ReplicaState>,
    leadership: watch::Sender<Leadership>,
    /// Limits the bytes of commands in flight. Each command's `Reply` holds its permits.
    free_capacity: Arc<Semaphore>,
    capacity: usize,
    /// The index of the next entry to apply when the range was last found stalled, that is, applying nothing while
    /// commands wait. The range counts as stalled until it applies another entry.
    stalled_at: AtomicU64,
    /// The free disk space, in bytes, that a majority of the range's voters still has. `None` unless full disks leave
    /// the range without a writable majority. See [`Range::set_shortage`].
    shortage: Mutex<Option<u64>>,
    /// The latest term in which another member is known to have replaced this node as the leader. openraft's metrics
    /// may lag, and still show this node as the leader of an earlier term. Such metrics are ignored, so that this node
    /// does not resume serving.
    replaced_in: AtomicU64,
    /// Notified to fail all commands that wait for their results. See [`Range::abandon_commands`].
    abandoned: Arc<Notify>,
    /// The last term in which this node resigned as the leader because it had lost contact with a majority of the
    /// voters.
    resigned_in: AtomicU64,
    /// A cancellation token that is cancelled when the latest leader transfer ends.
    transfer: Mutex<Option<CancellationToken>>,
}

impl Range {
    pub(super) fn new(
        proposer: Proposer,
        queue: mpsc::UnboundedSender<Proposal>,
        log: Arc<NodeLog>,
        state: Arc<ReplicaState>,
        estimator: SpaceEstimator,
        liveness: Liveness,
    ) -> Self {
        let capacity = log.config.in_flight_bytes.clamp(1, u32::MAX as usize);
        Self {
            inner: Arc::new(Inner {
                id: proposer.range,
                raft: proposer.raft.clone(),
                proposer,
                queue,
                log,
                estimator,
                liveness,
                state,
                leadership: watch::Sender::default(),
                free_capacity: Arc::new(Semaphore::new(capacity)),
                capacity,
                stalled_at: AtomicU64::new(u64::MAX),
                shortage: Mutex::default(),
                replaced_in: AtomicU64::default(),
                abandoned: Arc::default(),
                resigned_in: AtomicU64::default(),
                transfer: Mutex::default(),
            }),
        }
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    pub(super) fn state(&self) -> &ReplicaState {
        &self.inner.state
    }

    pub(super) fn liveness(&self) -> &Liveness {
        &self.inner.liveness
    }

    /// The time limits on other members.
    pub fn timing(&self) -> Timing {
        self.inner.log.config.timing()
    }

    pub(super) fn publish(&self, now: Leadership) {
        let leadership = &self.inner.leadership;
        leadership.send_if_modified(|was| {
            let is_outdated = now.serves_here && now.term < self.inner.replaced_in.load(Relaxed);
            !is_outdated && std::mem::replace(was, now) != now
        });
    }

    /// Records that another member leads in `term`, so that this node stops serving at once. Waiting for openraft could
    /// take too long: it reports a new leader only once this node's vote is on disk, and the disk may hang.
    pub(crate) fn note_new_leader(&self, term: u64, leader: NodeId) {
        self.inner.leadership.send_if_modified(|now| {
            let is_replaced = now.serves_here && now.term < term && leader != *self.raft().node_id();
            if is_replaced {
                self.inner.replaced_in.store(term, Relaxed);
                let leader = Some(leader);
                let serves_here = false;
                *now = Leadership {
                    leader,
                    term,
                    serves_here,
                };
            }
            is_replaced
        });
    }

    /// Fails all waiting commands with [`ProposeError::Unknown`], so that their clients retry at the new leader.
    pub(crate) fn abandon_commands(&self) {
        self.inner.abandoned.notify_waiters();
    }

    /// Sets whether this node is isolated, which means that it can't call a majority of the voters, or that a majority
    /// can't call it. That majority may continue without it. Call this regularly.
    ///
    /// An isolated leader would never learn of its successor, and would serve old data for ever. So the node resigns,
    /// and stands for no election while it is isolated.
    pub(crate) fn set_isolated(&self, is_isolated: bool) {
        let raft = self.raft();
        let me = *self.raft().node_id();
        raft.runtime_config().elect(!is_isolated);
        if !is_isolated {
            return;
        }
        self.abandon_commands();
        let Leadership { leader, term, .. } = *self.inner.leadership.borrow();
        if leader == Some(me)
            && raft.voter_ids().any(|voter| voter != me)
            && self.inner.resigned_in.swap(term, Relaxed) != term
        {
            tracing::warn!(range = %self.id(), term, "this node is cut off from most voters of a range, and resigns");
            let raft = raft.clone();
            // Resign by becoming a follower in the next term. The result is ignored, because the call fails only if the
            // range has stopped.
            tasks::spawn("skip-term", async move { skip_to_term(&raft, term + 1).await });
        }
    }

    /// Records whether full disks leave the range without a majority of voters that can store records. If so, `free` is
    /// the number of bytes that each voter of some majority still has free. Otherwise it is `None`.
    pub(crate) fn set_shortage(&self, free: Option<u64>) {
        *self.inner.shortage.lock() = free;
    }

    /// Records whether the range has no quorum without this replica. If so, no rate limits its catching up.
    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        self.inner.state.is_awaited.store(is_awaited, Relaxed);
    }

    pub(super) fn shortage(&self) -> Option<u64> {
        *self.inner.shortage.lock()
    }

    pub(super) fn space_need(&self, command: &Payload) -> SpaceNeed {
        if !command.has_records() {
            (self.inner.estimator)(command)
        } else {
            SpaceNeed::of(command, SpaceUse::Records)
        }
    }

    /// Hashes of this replica's state at a few recent log indexes. Members compare them to detect replicas that have
    /// diverged.
    pub(crate) fn digests(&self) -> Vec<StateDigest> {
        self.inner.state.digests.lock().iter().flatten().copied().collect()
    }

    /// Refuses further commands and wakes all waiting callers.
    pub(super) fn stop(&self) {
        self.inner.free_capacity.close();
        self.publish(Leadership::default());
    }

    pub fn id(&self) -> RangeId {
        self.inner.id
    }

    /// Submits a command to the log. Once this returns `Ok`, the command is ordered before any that the caller submits
    /// later. The returned future resolves once the entry is durable and applied. Dropping the future does not cancel
    /// the command. If too many bytes are in flight, the call waits, or fails if the range is stalled.
    ///
    /// A command may be applied although the command before it was refused. For example, a leader whose lease ran out
    /// refuses commands, and accepts them again once a majority responds. So a client that resends refused commands can
    /// change their order. That can't happen to idempotent producers, because the state machine checks their sequence
    /// numbers.
    pub async fn submit(
        &self,
        command: Payload,
    ) -> Result<impl Future<Output = Result<Applied, ProposeError>> + Send + use<>, ProposeError> {
        let inner = &self.inner;
        let size = command.size();
        if size > MAX_COMMAND {
            return Err(ProposeError::TooLarge(size));
        }
        inner.check_leads()?;
        if !inner.log.admit_as_leader(self, &command) {
            return Err(ProposeError::NoSpace);
        }
        let bytes = inner.acquire_capacity(size).await?;
        let permit = inner.log.wal.scheduler().acquire(&command).await;
        // The proposer checks this again. Refusing here also keeps a forwarding stream from submitting further
        // commands.
        let origin = Origin::current();
        if origin.is_late() {
            return Err(ProposeError::Late);
        }
        // Queued commands hold capacity, so a command that is alone in flight overtakes none.
        let is_alone = inner.free_capacity.available_permits() + bytes.num_permits() == inner.capacity;
        let (to, result) = oneshot::channel();
        let reply = Reply {
            to,
            _bytes: bytes,
            _permit: permit,
            in_flight: inner.proposer.linger.track(self.id(), &command, &origin),
        };
        let proposal = Proposal { command, origin, reply };
        if is_alone && !inner.proposer.linger.delays(&proposal) {
            inner.proposer.propose([proposal]).await;
        } else if inner.queue.send(proposal).is_err() {
            return Err(ProposeError::Fatal("the range is stopping".into()));
        }
        Ok(wait(result, inner.abandoned.clone().notified_owned()))
    }

    /// Submits a command and waits for the state machine's response.
    pub fn propose(&self, command: Payload) -> BoxFuture<'_, Result<Bytes, ProposeError>> {
        Box::pin(async move { Ok(self.submit(command).await?.await?.response) })
    }

    /// Asks for a checkpoint of this replica, and does not wait for it. Does nothing while one is being written.
    pub async fn request_checkpoint(&self) {
        // The error is ignored: it only means that the range has stopped.
        let _ = self.raft().trigger().snapshot().await;
    }

    /// Purges the first entries of this replica's Raft log, if a checkpoint covers them. If this node is the leader, it
    /// must then send new replicas a snapshot, because they can no longer replay the whole log.
    pub async fn purge_first_entries(&self) {
        // The error is ignored: it only means that the range has stopped.
        let _ = self.raft().trigger().purge_log(1).await;
    }

    /// The free space of this node's disk.
    pub fn space(&self) -> Space {
        self.inner.log.wal.space()
    }

    /// The range's voters and learners, as far as this node knows.
    pub fn members(&self) -> BTreeSet<NodeId> {
        let membership = self.inner.raft.metrics().borrow_watched().membership_config.clone();
        membership.nodes().map(|(node, _)| *node).collect()
    }

    /// The range's voters, as far as this node knows.
    pub fn voters(&self) -> Vec<NodeId> {
        self.inner.raft.voter_ids().collect()
    }

    /// Whether this node is a voter, as far as it knows.
    pub(crate) fn votes(&self) -> bool {
        self.inner
            .raft
            .voter_ids()
            .any(|voter| voter == *self.inner.raft.node_id())
    }

    /// Whether this replica is installing a snapshot.
    pub(crate) fn is_installing(&self) -> bool {
        self.inner.state.is_installing.load(Relaxed)
    }

    /// Marks a leader transfer as in progress until the returned guard is dropped. Before it returns, waits up to
    /// `DRAIN_TIMEOUT` for the commands in flight to finish.
    pub(super) async fn begin_transfer(&self) -> DropGuard {
        let inner = &self.inner;
        let guard = inner
            .transfer
            .lock()
            .insert(CancellationToken::new())
            .clone()
            .drop_guard();
        // The leadership transfer proceeds even if this wait times out. Commands that are still in flight may then be
        // refused.
        let _ = timeout(DRAIN_TIMEOUT, inner.free_capacity.acquire_many(inner.capacity as u32)).await;
        guard
    }

    /// A token that is cancelled when the leader transfer in progress ends. `None` if there is no transfer.
    ///
    /// Commands are refused during a transfer, and a client without idempotence may reorder refused commands. So
    /// callers should wait for the token, and then submit to the new leader.
    pub(crate) fn transfer_end(&self) -> Option<CancellationToken> {
        let mut transfer = self.inner.transfer.lock();
        transfer.take_if(|transfer| transfer.is_cancelled());
        transfer.clone()
    }

    /// Whether no command is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.inner.free_capacity.available_permits() == self.inner.capacity
    }

    /// Watches the range's leadership for changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.subscribe()
    }

    /// A read barrier (Raft's read index): resolves once this node has confirmed its leadership, and has applied all
    /// entries that were committed before the call.
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        if self.leads_alone() {
            return Ok(());
        }
        self.read_index().await.map(drop)
    }

    /// Whether this node is the range's serving leader and its only voter. Such a replica is up to date without a read
    /// index: it can't be replaced, and it acknowledges no command before applying it.
    pub(crate) fn leads_alone(&self) -> bool {
        self.inner.check_leads().is_ok_and(|now| now.serves_here) && self.inner.is_sole_voter()
    }

    /// Waits until this replica has applied the entry at `index`. Returns `false` if the range stops first.
    pub(crate) async fn wait_applied(&self, index: LogIndex) -> bool {
        let mut metrics = self.inner.raft.data_metrics();
        while metrics
            .borrow_watched()
            .last_applied
            .is_none_or(|last| last.index < index.0)
        {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Like [`Self::read_barrier`], but also returns the read index. Another replica is up to date for this read once
    /// it has applied the log up to that index.
    pub(crate) fn read_index(&self) -> BoxFuture<'_, Result<LogIndex, ProposeError>> {
        Box::pin(async move {
            let inner = &self.inner;
            inner.check_leads()?;
            let confirmed = tokio::select! {
                biased;
                confirmed = inner.raft.ensure_linearizable(ReadPolicy::ReadIndex) => confirmed,
                () = inner.liveness.until(|| inner.lacks_quorum()) => return Err(inner.not_leader(None)),
            };
            match confirmed {
                Ok(read) => Ok(LogIndex(read.index())),
                Err(RaftError::APIError(ForwardToLeader(to))) => Err(inner.not_leader(to.leader_id)),
                Err(RaftError::APIError(_)) => Err(inner.not_leader(None)),
                Err(RaftError::Fatal(fatal)) => Err(ProposeError::Fatal(fatal.to_string())),
            }
        })
    }
}

impl Inner {
    /// Builds a `NotLeader` error. If `leader` is this node, as after its lease has expired, the error reports the
    /// leader as unknown.
    fn not_leader(&self, leader: Option<NodeId>) -> ProposeError {
        ProposeError::NotLeader {
            range: self.id,
            leader: leader.filter(|leader| leader != self.raft.node_id()),
        }
    }

    /// Returns this node's leadership of the range. Fails if another node leads, no leader is known, too many voters
    /// are down, or the replica had a fatal error.
    fn check_leads(&self) -> Result<Leadership, ProposeError> {
        if let Some(why) = &*self.state.fatal.borrow() {
            return Err(ProposeError::Fatal(why.to_string()));
        }
        let now = *self.leadership.borrow();
        if now.leader != Some(*self.raft.node_id()) || self.lacks_quorum() {
            return Err(self.not_leader(now.leader));
        }
        Ok(now)
    }

    fn lacks_quorum(&self) -> bool {
        let unresponsive = self.liveness.unresponsive();
        let missing = || {
            self.raft
                .voter_ids()
                .filter(|voter| unresponsive.contains(voter))
                .count()
        };
        !unresponsive.is_empty() && missing() * 2 >= self.raft.voter_ids().count()
    }

    fn is_sole_voter(&self) -> bool {
        self.raft.voter_ids().eq([*self.raft.node_id()])
    }

    /// Waits until `size` more bytes may be in flight. A command that is larger than the whole capacity takes all of
    /// it.
    async fn acquire_capacity(&self, size: usize) -> Result<OwnedSemaphorePermit, ProposeError> {
        let share = size.clamp(1, self.capacity) as u32;
        if let Ok(permit) = self.free_capacity.clone().try_acquire_many_owned(share) {
            return Ok(permit);
        }
        let mut permit = pin!(self.free_capacity.clone().acquire_many_owned(share));
        let mut before = self.applied();
        // Wait for capacity only while the range is not stalled. A stalled range, which applies no entries, refuses new
        // commands at once, because waiting commands would hold memory that other ranges need.
        while self.stalled_at.load(Relaxed) != before {
            match timeout(self.log.config.timing().synced_response(), &mut permit).await {
                Ok(Ok(permit)) => return Ok(permit),
                Ok(Err(_)) => return Err(ProposeError::Fatal("the range is stopping".into())),
                Err(_) => {
                    let now = self.applied();
                    if now == before {
                        self.stalled_at.store(now, Relaxed);
                    }
                    before = now;
                }
            }
        }
        Err(ProposeError::Stalled(self.id))
    }

    /// The index of the last applied entry plus one.
    fn applied(&self) -> u64 {
        self.state.next.load(Relaxed)
    }
}

async fn wait(
    result: oneshot::Receiver<Result<Applied, ProposeError>>,
    abandoned: OwnedNotified,
) -> Result<Applied, ProposeError> {
    tokio::select! {
        biased;
        result = result => result.unwrap_or(Err(ProposeError::Unknown("this node stopped writing or leading"))),
        () = abandoned => Err(ProposeError::Unknown("this node is cut off, or its disk or link is too slow")),
    }
}
