//! Schedules the checkpoints of a range. One is due once enough bytes have been written, or some time after the first
//! change since the last checkpoint. Also purges the Raft log entries that a checkpoint covers.

use super::headroom::Headroom;
use super::store::durable;
use super::vote_requests::VoteRequests;
use super::{HostConfig, Raft, SnapshotMeta, StateDigest};
use openraft::async_runtime::watch::WatchReceiver;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::ids::NodeId;
use storage::wal::{GroupLog, Wal};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The pause before a range tries again to purge its entries from a damaged file of the write-ahead log. A retry may be
/// needed because entries can be purged only once they are applied.
const DAMAGE_RETRY: Duration = Duration::from_secs(1);
/// The pause before an urgent checkpoint is requested again.
const CHECKPOINT_RETRY: Duration = Duration::from_secs(1);

/// The state of this node's replica of a range. The range's state machine and its background tasks share it.
pub(super) struct ReplicaState {
    /// The last log id and the membership of the last checkpoint. The lock is held while a checkpoint is written or a
    /// snapshot is installed.
    pub durable: tokio::sync::Mutex<Option<SnapshotMeta>>,
    /// The index after the last applied entry. Raft's metrics can lag far behind it, because they are updated only
    /// after a whole batch of entries is applied.
    pub next: AtomicU64,
    /// The bytes of all commands that were applied since the range started.
    pub applied_bytes: AtomicU64,
    /// The last index of each snapshot that this leader is sending. See [`Self::keep_entries_after`].
    sent_snapshots: parking_lot::Mutex<Vec<Weak<u64>>>,
    /// How much the range has applied since its last checkpoint. Receivers are woken at only two changes: from
    /// [`Unsaved::Nothing`] to any other value, and to [`Unsaved::Due`].
    pub unsaved: watch::Sender<Unsaved>,
    /// A checkpoint is due once the range has applied this many bytes of commands since the last one.
    limit: u64,
    /// The index up to which the leader must purge its log, even if a follower still needs the entries. A follower that
    /// lacks any of them is no longer sent the log, and needs a snapshot.
    pub floor: watch::Sender<u64>,
    /// See [`Machine::split_index`](storage::machine::Machine::split_index).
    pub split_index: AtomicU64,
    /// Set while a snapshot's records are fetched, and while it is installed.
    pub is_installing: AtomicBool,
    /// Set while the range has no quorum without this replica. No rate then limits its catching up.
    pub is_awaited: AtomicBool,
    /// Set while the installation of a snapshot waits for records from another member. Stopping the range ends that
    /// wait at once.
    pub awaits_chunk: watch::Sender<bool>,
    /// The latest term whose leader is known to have stopped leading, although its node is alive.
    pub vacated_term: watch::Sender<Option<u64>>,
    /// The requests of this replica as a candidate.
    pub vote_requests: VoteRequests,
    /// Notified when the target of this leader's transfer has refused the transfer, or can't be called.
    pub transfer_failed: Notify,
    /// Set while this replica, a former leader, leaves the election to the other voters.
    pub abdicates: AtomicBool,
    /// The latest term whose leader is known to have begun a leader transfer.
    pub transferred_term: AtomicU64,
    /// Set once Raft has started.
    pub started: AtomicBool,
    /// Two hashes of the replica's state, which members compare to detect divergence. One is computed every
    /// `DIGEST_INTERVAL` entries, and the other at each checkpoint. Only the latest of each kind is kept.
    pub digests: parking_lot::Mutex<[Option<StateDigest>; 2]>,
    /// Cancelled when the range stops. After that, the state machine's data is not written any more.
    pub stop: CancellationToken,
    /// The fatal error that has stopped all writes of this node, if any.
    pub fatal: watch::Sender<Option<Arc<str>>>,
}

/// What a range has applied since its last checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unsaved {
    #[default]
    Nothing,
    /// The total size in bytes of the commands that were applied since the last checkpoint.
    Bytes(u64),
    /// The next checkpoint should begin now.
    Due,
}

impl ReplicaState {
    pub fn new(
        durable: Option<SnapshotMeta>,
        limit: u64,
        stop: CancellationToken,
        fatal: watch::Sender<Option<Arc<str>>>,
    ) -> Self {
        Self {
            durable: tokio::sync::Mutex::new(durable),
            next: AtomicU64::default(),
            applied_bytes: AtomicU64::default(),
            sent_snapshots: parking_lot::Mutex::default(),
            unsaved: watch::Sender::default(),
            limit: limit.max(1),
            floor: watch::Sender::default(),
            split_index: AtomicU64::default(),
            is_installing: AtomicBool::default(),
            is_awaited: AtomicBool::default(),
            awaits_chunk: watch::Sender::default(),
            vacated_term: watch::Sender::default(),
            vote_requests: VoteRequests::default(),
            transfer_failed: Notify::new(),
            abdicates: AtomicBool::default(),
            transferred_term: AtomicU64::default(),
            started: AtomicBool::default(),
            digests: parking_lot::Mutex::default(),
            stop,
            fatal,
        }
    }

    /// Records that a batch of commands with `bytes` bytes was applied. `next` is the index after its last entry, and
    /// `is_due` is true if the state machine requests a checkpoint.
    pub fn applied(&self, next: u64, bytes: u64, is_due: bool) {
        self.next.store(next, Ordering::Release);
        self.applied_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.unsaved.send_if_modified(|unsaved| {
            let before = *unsaved;
            let bytes = match before {
                Unsaved::Nothing => bytes,
                Unsaved::Bytes(earlier) => earlier + bytes,
                Unsaved::Due => return false,
            };
            *unsaved = if is_due || bytes >= self.limit {
                Unsaved::Due
            } else {
                Unsaved::Bytes(bytes)
            };
            before == Unsaved::Nothing || *unsaved == Unsaved::Due
        });
    }

    /// Keeps the entries after a snapshot in the log until the result is dropped, as far as the log has space. Without
    /// these entries, the snapshot's receiver would need another snapshot.
    pub fn keep_entries_after(&self, index: u64) -> Arc<u64> {
        let guard = Arc::new(index);
        let mut sent = self.sent_snapshots.lock();
        sent.retain(|index| index.strong_count() > 0);
        sent.push(Arc::downgrade(&guard));
        guard
    }

    /// The last index of the oldest snapshot in flight from which the log still continues.
    fn oldest_sent_snapshot(&self, group: &GroupLog) -> Option<u64> {
        let purged = group.state().purged.map_or(0, |last| last.index);
        let sent = self.sent_snapshots.lock();
        let indexes = sent.iter().filter_map(|index| index.upgrade().map(|index| *index));
        indexes.filter(|index| *index >= purged).min()
    }

    async fn unsaved_reaches(&self, level: Unsaved) {
        // The wait can't fail, because the sender lives as long as `self`.
        let _ = self.unsaved.subscribe().wait_for(|unsaved| *unsaved >= level).await;
    }

    /// Ends the range's checkpoints and snapshot installations, by cancelling `self.stop`. If one of them is writing to
    /// the disk, first waits for that write to finish. An installation that is only waiting for records from another
    /// member is cancelled at once.
    ///
    /// # Errors
    /// The write takes longer than `limit`. The token is then not cancelled.
    pub async fn end_writes(&self, limit: Duration) -> io::Result<()> {
        let mut awaits_chunk = self.awaits_chunk.subscribe();
        tokio::select! {
            biased;
            _written = self.durable.lock() => self.stop.cancel(),
            // A snapshot installation is waiting for records from another member. Stop at once, because they may never
            // come: reassignments may be paused, or no member has them any more.
            _ = awaits_chunk.wait_for(|awaits| *awaits) => self.stop.cancel(),
            () = sleep(limit) => return Err(io::Error::new(io::ErrorKind::TimedOut, "its checkpoint takes too long")),
        }
        drop(self.durable.lock().await);
        Ok(())
    }

    /// Reports a fatal error, which stops all writes of this node. Does nothing if the range is stopping anyway.
    pub fn fail(&self, why: &str) {
        if !self.stop.is_cancelled() {
            fail(&self.fatal, why);
        }
    }
}

/// Reports that the node no longer writes. Only the first reason is kept.
pub(super) fn fail(fatal: &watch::Sender<Option<Arc<str>>>, why: &str) {
    fatal.send_if_modified(|reason| {
        let first = reason.is_none();
        reason.get_or_insert_with(|| why.into());
        first
    });
}

/// The write-ahead log that the ranges of a node share.
pub(super) struct NodeLog {
    pub wal: Arc<Wal>,
    pub headroom: Headroom,
    pub config: HostConfig,
    /// Notified when the write-ahead log is too long. Every range then takes a checkpoint, if it has changes, and
    /// purges its old Raft entries.
    pub too_long: Notify,
}

impl NodeLog {
    /// Whether the write-ahead log spans more bytes than its configured limit.
    fn is_too_long(&self) -> bool {
        self.wal.span() > self.longest()
    }

    /// Whether the log may keep more than `keep_bytes`. It must be able to double without filling the disk.
    fn may_grow(&self) -> bool {
        let space = self.wal.space();
        !self.is_too_long() && self.wal.admits_records() && space.free.saturating_sub(space.headroom) > self.wal.span()
    }

    fn longest(&self) -> u64 {
        self.config.log_span + self.config.keep_bytes
    }

    /// The index of the oldest Raft log entry that a range keeps for lagging members. The node's budget for such
    /// entries, `HostConfig::keep_bytes`, is divided equally among its ranges. No entries are kept while the disk is
    /// full.
    fn first_kept(&self, group: &GroupLog) -> u64 {
        let keep = self.config.keep_bytes;
        let share = if self.wal.admits_records() {
            keep / self.wal.groups().len().max(1) as u64
        } else {
            0
        };
        // Limit both the total size of the kept entries (`share`) and their distance from the end of the write-ahead
        // log (`keep`). All ranges share that log. Without the second limit, a range with few writes could keep a very
        // old entry, and nothing written after that entry could be freed.
        group.first_index_to_keep(share, keep)
    }
}

/// Takes checkpoints of a range until it stops. Does nothing while the range is unchanged.
pub(super) async fn run(raft: Raft, group: GroupLog, state: Arc<ReplicaState>, log: Arc<NodeLog>) {
    while next(&raft, &group, &state, &log).await.is_some() {}
}

/// Waits for changes, takes a checkpoint and purges the log. `None` if the range has stopped.
async fn next(raft: &Raft, group: &GroupLog, state: &ReplicaState, log: &NodeLog) -> Option<()> {
    let mut requested = false;
    tokio::select! {
        () = state.unsaved_reaches(Unsaved::Bytes(0)) => {
            tokio::select! {
                () = state.unsaved_reaches(Unsaved::Due) => {}
                () = sleep(log.config.checkpoint_interval) => {}
                () = log.wal.filled() => {}
                () = log.too_long.notified() => requested = true,
            }
            checkpoint(raft, state, log.config.checkpoint_interval).await?;
        }
        // The range has no changes to checkpoint. If the disk is full or the write-ahead log is too long, skip the
        // checkpoint, but still purge the entries that were kept for lagging members.
        () = log.wal.filled() => {}
        () = log.too_long.notified() => requested = true,
    }
    purge_unneeded(raft, group, state, log).await?;
    // If the write-ahead log is still too long, ask all ranges to purge their old entries, because it shrinks only once
    // all have done so. A range that was woken by such a request does not repeat it, or the ranges would keep waking
    // each other.
    if !requested && log.is_too_long() {
        log.too_long.notify_waiters();
    }
    Some(())
}

/// Takes a checkpoint of all applied entries and waits until Raft knows that it is durable. Requests the checkpoint
/// again each time that `wait` has passed. `None` if the range has stopped.
async fn checkpoint(raft: &Raft, state: &ReplicaState, wait: Duration) -> Option<()> {
    let mut metrics = raft.data_metrics();
    let next = state.next.load(Ordering::Relaxed);
    loop {
        // openraft ignores the request for a checkpoint while it is still writing the previous one, so the loop repeats
        // the request.
        raft.trigger().snapshot().await.ok()?;
        let covered = async {
            while metrics.borrow_and_update().snapshot.map_or(0, |last| last.index + 1) < next {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        if let Ok(covered) = timeout(wait, covered).await {
            return covered;
        }
    }
}

/// Takes a checkpoint if anything was applied since the last one. `None` if the range has stopped.
pub(super) async fn save_changes(raft: &Raft, state: &ReplicaState) -> Option<()> {
    if *state.unsaved.borrow() == Unsaved::Nothing {
        return Some(());
    }
    checkpoint(raft, state, CHECKPOINT_RETRY).await
}

/// Purges a range's entries from damaged files of the write-ahead log, even entries that other members still lack.
/// Returns `None` once the range has stopped.
pub(super) async fn purge_damaged(
    raft: Raft,
    group: GroupLog,
    state: Arc<ReplicaState>,
    log: Arc<NodeLog>,
) -> Option<()> {
    let mut damaged = log.wal.damaged_segments();
    loop {
        let newest = *damaged.wait_for(|all| !all.is_empty()).await.ok()?.last()?;
        // Force a write to the write-ahead log. If the log's current file is damaged, the log switches to a new file at
        // its next write.
        let written = durable(|done| {
            group.sync_committed(done);
            Ok(())
        });
        written.await.ok()?;
        if let Some(last) = group.last_up_to_segment(newest) {
            save_changes(&raft, &state).await?;
            let covered = raft.data_metrics().borrow_watched().snapshot;
            if let Some(upto) = covered.map(|covered| covered.index.min(last)) {
                raft.trigger().purge_log(upto).await.ok()?;
                state.floor.send_replace(upto);
            }
        }
        sleep(DAMAGE_RETRY).await;
    }
}

/// Takes a checkpoint and purges the first entries of the Raft log. A new replica then can't replay the log from its
/// beginning, and must be sent a snapshot. Returns `None` if the range has stopped.
pub(super) async fn purge_start(raft: &Raft, state: &ReplicaState, log: &NodeLog) -> Option<()> {
    checkpoint(raft, state, log.config.checkpoint_interval).await?;
    raft.trigger().purge_log(1).await.ok()
}

/// Purges the Raft log entries that a checkpoint covers, except those that other members may need. Returns `None` if
/// the range has stopped.
async fn purge_unneeded(raft: &Raft, group: &GroupLog, state: &ReplicaState, log: &NodeLog) -> Option<()> {
    let covered = raft.data_metrics().borrow_watched().snapshot;
    let split = Some(state.split_index.load(Ordering::Relaxed)).filter(|index| *index > 0);
    let sent = state.oldest_sent_snapshot(group).filter(|_| log.may_grow());
    let unneeded = unneeded_upto(raft, group, log).map(|index| index.min(sent.unwrap_or(u64::MAX)));
    let (Some(covered), Some(unneeded)) = (covered, unneeded.max(split)) else {
        return Some(());
    };
    let upto = unneeded.min(covered.index);
    raft.trigger().purge_log(upto).await.ok()?;
    // Raft does not purge entries that it is still sending to a follower, which is right if the follower lags a little.
    // Force the purge if the disk is full or the log has grown to over twice its limit, so that a follower that can't
    // keep up does not make the log grow without bound.
    if !log.wal.admits_records() || log.wal.span() > 2 * log.longest() {
        state.floor.send_replace(upto);
    }
    Some(())
}

/// The index up to which no member needs the Raft log's entries any more. An entry is not needed if all members hold
/// it, or if it is too old to be kept for lagging members. `None` if all entries are needed. The caller may purge these
/// entries only once a checkpoint covers them.
fn unneeded_upto(raft: &Raft, group: &GroupLog, log: &NodeLog) -> Option<u64> {
    let metrics = raft.metrics().borrow_watched().clone();
    let matched_index = |node: &NodeId| {
        let last = metrics.replication.as_ref()?.get(node).copied().flatten();
        last.map(|last| last.index)
    };
    let members = metrics.membership_config.nodes().map(|(node, _)| node);
    let others = members.filter(|node| **node != metrics.id);
    match others.map(matched_index).min() {
        Some(held_by_all) => held_by_all.max(log.first_kept(group).checked_sub(1)),
        None => Some(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::MachineHistory;
    use super::super::{RangeHost, Start};
    use super::*;
    use std::path::Path;
    use storage::fs::MemoryFs;
    use storage::ids::RangeId;
    use storage::machine::Payload;

    /// Regression test: while a long run of entries was applied, checkpoints were requested in a busy loop.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_checkpoint_waits_for_entries_that_the_metrics_do_not_show_yet() {
        let files = Arc::new(MemoryFs::new(1));
        let host = RangeHost::open(files, Path::new("/wal"), NodeId(1), HostConfig::default());
        let host = host.await.unwrap();
        let machine = MachineHistory::default().machine();
        let range = host.start(RangeId(1), machine, Start::Bootstrap).await.unwrap();
        let shown = range.raft().data_metrics().borrow_watched().last_applied;
        let state = ReplicaState::new(None, 1, CancellationToken::new(), watch::Sender::default());
        state.applied(shown.unwrap().index + 2, 1, false);
        let wait = Duration::from_millis(20);
        let mut taken = std::pin::pin!(checkpoint(range.raft(), &state, wait));
        assert!(timeout(5 * wait, &mut taken).await.is_err());
        range.propose(Payload::head(vec![7])).await.unwrap();
        assert_eq!(taken.await, Some(()));
        host.shutdown().await;
    }
}
