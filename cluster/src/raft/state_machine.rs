//! openraft's state machine on top of a range's [`Machine`].

use super::checkpoint::{ReplicaState, Unsaved};
use super::headroom::{RESERVATION_LIMIT, checkpoint_space};
use super::net::{FetchOptions, FetchPurpose, Fetcher};
use super::{Entry, LogId, SnapshotMeta, StoredMembership, Types, store, vote};
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use openraft::alias::SnapshotOf;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use storage::ids::NodeId;
use storage::machine::{CheckpointJob, EntryPosition, LogIndex, Machine, Payload};
use storage::planted;
use storage::wal::{self, GroupLog, SpaceReservation};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::{Instant, timeout, timeout_at};

/// The maximum number of entries that are applied in a row before `Machine::applied` makes their effects visible to
/// reads.
const MAX_RUN_ENTRIES: usize = 1024;

/// Other members may commit a large entry before this node has written it to its own write-ahead log. This node then
/// waits up to this long for the write before it applies the entry, so that the records can stay in the log as extents.
/// After the timeout, the state machine copies the records instead.
const DISK_WAIT: Duration = Duration::from_secs(1);

/// Every replica hashes its state at each log index that is a multiple of this number, so that replicas can be compared
/// at the same index. Checkpoints alone would not do: busy replicas take them at different indexes.
const DIGEST_INTERVAL: u64 = 1 << 16;

/// A hash of a replica's state. At the same index, all replicas of a range have the same hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateDigest {
    /// The index of the last entry that was applied to the hashed state.
    pub index: u64,
    /// See [`Machine::digest`].
    pub hash: u64,
}

/// Describes a checkpoint for Raft: the last entry that it covers, and the range's membership at that entry. The state
/// machine stores the marker with the checkpoint, as JSON.
#[derive(Serialize, Deserialize)]
struct Marker {
    applied: Option<LogId>,
    membership: StoredMembership,
}

pub(super) fn encode_marker(meta: &SnapshotMeta) -> Vec<u8> {
    let marker = Marker {
        applied: meta.last_log_id,
        membership: meta.last_membership.clone(),
    };
    serde_json::to_vec(&marker).expect("numbers and node ids have a JSON encoding")
}

/// The index of the last entry that the checkpoint or snapshot with this marker contains.
pub(crate) fn marker_index(marker: &[u8]) -> io::Result<LogIndex> {
    let last = decode_marker(marker)?.last_log_id;
    Ok(LogIndex(last.map_or(0, |last| last.index)))
}

pub(super) fn decode_marker(bytes: &[u8]) -> io::Result<SnapshotMeta> {
    let marker: Marker = serde_json::from_slice(bytes)?;
    Ok(SnapshotMeta {
        last_log_id: marker.applied,
        last_membership: marker.membership,
    })
}

/// The minimum number of replicas that must have an entry for it to commit, given the membership configuration that
/// precedes the entry in the log.
///
/// For a joint configuration, this is the majority of the smaller set of voters. The entry may commit only after the
/// joint phase has ended, and a majority of one set is then enough.
pub(super) fn quorum(configuration: &[BTreeSet<NodeId>]) -> u32 {
    let voters = configuration.iter().map(BTreeSet::len).min().unwrap_or(0);
    voters as u32 / 2 + 1
}

/// Who has requested that committed entries be applied: the local Raft instance, or another member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requester {
    Raft,
    /// Another member, which has learned before the local Raft instance that the entries are committed. See
    /// [`StateMachine::apply_ahead`].
    Peer,
}

/// A range's state machine, and the position in the log up to which it has applied entries.
pub(super) struct StateMachine {
    /// The range's state machine. The mutex only makes this struct `Sync`, and is never locked.
    machine: Mutex<Box<dyn Machine>>,
    group: GroupLog,
    position: SnapshotMeta,
    /// The last entry that openraft has asked to apply. Normally this is also the last applied entry. The state machine
    /// is further ahead only after [`Self::apply_ahead`] has applied entries that openraft did not yet know to be
    /// committed.
    raft_applied: Option<LogId>,
    state: Arc<ReplicaState>,
    fetcher: Fetcher,
    /// The disk space that is reserved for the next checkpoint.
    space: SpaceReservation,
    /// Each checkpoint holds a read lock from its preparation until it is written.
    checkpoints: Arc<RwLock<()>>,
    /// Set when the machine panicked. It can't be used any more.
    broken: bool,
}

impl StateMachine {
    /// Wraps `machine`, which must be in the state of its last checkpoint. `position` says up to which Raft log entry
    /// that checkpoint reaches.
    pub fn new(
        machine: Box<dyn Machine>,
        position: SnapshotMeta,
        group: GroupLog,
        state: Arc<ReplicaState>,
        fetcher: Fetcher,
        space: SpaceReservation,
    ) -> Self {
        let mut this = Self {
            machine: Mutex::new(machine),
            group,
            position: SnapshotMeta::default(),
            raft_applied: position.last_log_id,
            state,
            fetcher,
            space,
            checkpoints: Arc::default(),
            broken: false,
        };
        this.set_position(position);
        this.note_split();
        this.take_digest();
        this
    }

    fn take_digest(&mut self) {
        let Some(index) = self.position.last_log_id.map(|applied| applied.index) else {
            return;
        };
        if self.position.last_membership.nodes().nth(1).is_some()
            && let Ok(Some(hash)) = self.with_whole_state(|machine| machine.digest())
        {
            let slot = usize::from(!index.is_multiple_of(DIGEST_INTERVAL));
            self.state.digests.lock()[slot] = Some(StateDigest { index, hash });
        }
    }

    fn note_split(&mut self) {
        let index = self.machine.get_mut().split_index();
        self.state.split_index.store(index.0, Ordering::Relaxed);
    }

    fn set_position(&mut self, position: SnapshotMeta) {
        if let Some(applied) = position.last_log_id {
            self.group.applied(applied.index + 1);
        }
        self.position = position;
    }

    /// Waits until the commit index is durable in the write-ahead log.
    async fn sync_committed(&self) -> io::Result<()> {
        store::durable(|done| {
            self.group.sync_committed(done);
            Ok(())
        })
        .await
    }

    fn next_index(&self) -> u64 {
        self.position.last_log_id.map_or(0, |last| last.index + 1)
    }

    /// Applies the log up to the entry `committed`, before the local Raft instance knows that it is committed. The
    /// entry must have been committed in `term` or earlier.
    ///
    /// Does nothing if the log lacks the entry. Also does nothing if this node has not reached `term`: it would still
    /// obey a deposed leader of an earlier term, which could overwrite the entry (Raft paper, figure 8).
    pub async fn apply_ahead(&mut self, committed: wal::LogId, term: u64) -> io::Result<()> {
        let has_term = self.group.state().vote.is_some_and(|vote| vote.term >= term);
        let has_entry = self.group.term(committed.index) == Some(committed.term);
        if !has_term || !has_entry || committed.index < self.next_index() || self.state.stop.is_cancelled() {
            return Ok(());
        }
        self.group.save_committed(Some(committed));
        let entries = store::read_in_steps(self.group.clone(), self.next_index(), committed.index + 1);
        let entries = pin!(entries.map_ok(|entry| (entry, None)));
        let applied = self.apply_entries(entries, Requester::Peer).await;
        applied.inspect_err(|error| self.state.fail(&format!("range {}: {error}", self.group.id())))
    }

    /// Fetches the records of a snapshot. See [`Machine::prefetch`].
    pub async fn prefetch(&mut self, meta: SnapshotMeta, snapshot: Bytes, options: FetchOptions) -> io::Result<()> {
        if meta.last_log_id <= self.position.last_log_id {
            return Ok(());
        }
        let split = LogIndex(self.state.split_index.load(Ordering::Relaxed));
        if self.position.last_log_id.is_none() && self.catch_panic(|machine| machine.lacks_split(&snapshot, split))? {
            return Err(io::Error::other(
                "the range has yet to repeat a split that a forced recovery has undone",
            ));
        }
        // The fetch saves its progress in the last checkpoint. A checkpoint that was prepared before the fetch must not
        // be written after it, because the rows of the two would not fit together.
        drop(self.checkpoints.write().await);
        let state = self.state.clone();
        let _durable = state.durable.lock().await;
        if options.give_up.as_ref().unwrap_or(&state.stop).is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let fetch = self.fetcher.of(&meta, options);
        let applied_term = self.position.last_log_id.map_or(0, |last| last.leader_id.term);
        let job = self.with_whole_state(|machine| machine.prefetch(snapshot, applied_term, fetch));
        state.is_installing.store(true, Ordering::Relaxed);
        let fetched = run(job.flatten()).await;
        state.is_installing.store(false, Ordering::Relaxed);
        fetched.inspect_err(|error| match error.kind() {
            io::ErrorKind::Interrupted => tracing::info!(%error, "gave up a snapshot; its fetched records are kept"),
            _ => state.fail(&format!("the installation of a snapshot failed: {error}")),
        })
    }

    async fn apply_entries<S>(&mut self, mut entries: S, requester: Requester) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    {
        let mut responses = Vec::new();
        let mut run = 0;
        let mut bytes = 0;
        let mut deadline = None;
        let mut commit_is_synced = false;
        while let Some(item) = entries.next().await {
            let (mut entry, responder) = item?;
            if requester == Requester::Raft {
                self.raft_applied = Some(entry.log_id);
            }
            if entry.log_id.index < self.next_index() {
                // Skip this entry: it was already applied when another member reported its commit (see `apply_ahead`).
                // Its result was not kept, so a proposer that still waits gets an unknown outcome.
                continue;
            }
            if let EntryPayload::Normal(command) = &mut entry.payload {
                bytes += command.size() as u64;
                self.space.grow(checkpoint_space(command));
                if !commit_is_synced && self.machine.get_mut().deletes(command) {
                    // Sync the commit index before a command deletes data. After a crash, the node then knows that the
                    // command is committed, and repeats the deletion. If the sync times out, apply the command anyway:
                    // the log may be waiting for the space that the command frees.
                    let _ = timeout(DISK_WAIT, self.sync_committed()).await;
                    commit_is_synced = true;
                }
                if self.group.has_large_parts(command) {
                    let deadline = *deadline.get_or_insert_with(|| Instant::now() + DISK_WAIT);
                    let stored = timeout_at(deadline, self.group.locate(entry.log_id.index, command)).await;
                    command.stored = stored.ok().flatten();
                }
            }
            let response = self.apply_entry(entry)?;
            responses.extend(responder.map(|responder| (responder, response)));
            run += 1;
            if run >= MAX_RUN_ENTRIES {
                self.finish(bytes, &mut responses)?;
                run = 0;
                bytes = 0;
            }
        }
        self.finish(bytes, &mut responses)
    }

    /// Applies a Raft log entry, and returns the response for its proposer.
    fn apply_entry(&mut self, entry: Entry) -> io::Result<Bytes> {
        let at = EntryPosition {
            index: LogIndex(entry.log_id.index),
            term: entry.log_id.leader_id.term,
            quorum: quorum(self.position.last_membership.get_joint_config()),
        };
        if let Some(last) = self.position.last_log_id {
            let follows = entry.log_id.index == last.index + 1 && at.term >= last.leader_id.term;
            assert!(follows, "entry {} is applied after {last}", entry.log_id);
        }
        let mut response = Bytes::new();
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => {
                if let Some((at, command)) = planted::tamper(self.group.id(), at, command) {
                    response = self.apply_command(at, command)?;
                }
            }
            EntryPayload::Membership(membership) => self.set_position(SnapshotMeta {
                last_log_id: self.position.last_log_id,
                last_membership: StoredMembership::new(Some(entry.log_id), membership),
            }),
        }
        self.position.last_log_id = Some(entry.log_id);
        if at.index.0.is_multiple_of(DIGEST_INTERVAL) {
            self.take_digest();
        }
        Ok(response)
    }

    fn apply_command(&mut self, at: EntryPosition, command: Payload) -> io::Result<Bytes> {
        self.catch_panic(|machine| machine.apply(at, command))?
            .map_err(|newer| {
                let why = format!("range {} at index {}: {newer}", self.group.id(), at.index.0);
                self.state.fail(&why);
                io::Error::other(why)
            })
    }

    /// Completes a series of applied entries, whose commands total `bytes` bytes. Makes their effects visible to
    /// readers before it sends the responses, so that a client can read its own write.
    fn finish(&mut self, bytes: u64, responses: &mut Vec<(ApplyResponder<Types>, Bytes)>) -> io::Result<()> {
        self.catch_panic(|machine| machine.applied())?;
        let next = self.raft_applied.map_or(0, |applied| applied.index + 1);
        self.group.applied(next);
        self.note_split();
        let is_due = self.machine.get_mut().needs_checkpoint() || self.space.bytes() >= RESERVATION_LIMIT;
        self.state.applied(next, bytes, is_due);
        for (responder, response) in responses.drain(..) {
            responder.send(response);
        }
        Ok(())
    }

    /// Runs a call of the state machine whose duration grows with the size of the state, such as a snapshot. The call
    /// may block this thread for longer than a lease lasts. So the runtime's other tasks, such as those that renew
    /// leases, move to another thread meanwhile.
    fn with_whole_state<T>(&mut self, call: impl FnOnce(&mut dyn Machine) -> T) -> io::Result<T> {
        storage::threads::block_in_place(|| self.catch_panic(call))
    }

    /// Calls the machine. A panic ends the range, because the machine's state can't be trusted any more.
    fn catch_panic<T>(&mut self, call: impl FnOnce(&mut dyn Machine) -> T) -> io::Result<T> {
        if self.broken {
            return Err(io::Error::other("the range's state machine panicked earlier"));
        }
        let machine = &mut **self.machine.get_mut();
        catch_unwind(AssertUnwindSafe(|| call(machine))).map_err(|_| {
            self.broken = true;
            self.state.fail("a range's state machine panicked");
            io::Error::other("the range's state machine panicked")
        })
    }
}

impl Drop for StateMachine {
    /// Stops the node after a panic. openraft does not watch the task that applies entries, so all commands would
    /// otherwise wait for ever.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.state.fail("a range's state machine panicked");
        }
    }
}

impl RaftStateMachine<Types> for StateMachine {
    /// A snapshot's content: the state machine's encoded state. The records are transferred separately.
    type SnapshotData = Bytes;
    type SnapshotBuilder = Checkpointer;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.position.last_log_id, self.position.last_membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        // openraft passes these entries without their commands, to save memory (see `LogStore::entries_stream`). Only
        // their indexes and responders are used, and the full entries are read from the log.
        let requested = entries.map_ok(|(entry, responder)| (entry.log_id.index, responder));
        let requested: Vec<_> = requested.try_collect().await?;
        let Some(&(from, _)) = requested.first() else {
            return Ok(());
        };
        let entries = store::read_in_steps(self.group.clone(), from, from + requested.len() as u64);
        let mut responders = requested.into_iter().map(|(_, responder)| responder);
        let entries = pin!(entries.map_ok(|entry| (entry, responders.next().flatten())));
        self.apply_entries(entries, Requester::Raft).await
    }

    async fn get_snapshot_builder(&mut self) -> Checkpointer {
        let pending = self.checkpoints.clone().read_owned().await;
        let marker = encode_marker(&self.position);
        let job = self.with_whole_state(|machine| machine.checkpoint(marker));
        // Hash the state, so that it can be compared with other replicas at the same index. Skip this if the amount of
        // unsaved data triggered the checkpoint (`Unsaved::Due`): replicas take such checkpoints at different indexes,
        // so their hashes could not be compared.
        if self.state.unsaved.send_replace(Unsaved::Nothing) != Unsaved::Due {
            self.take_digest();
        }
        Checkpointer {
            job: Mutex::new(Some(job)),
            _pending: pending,
            _space: self.space.take(),
            position: self.position.clone(),
            raft_applied: self.raft_applied,
            state: self.state.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        let marker = encode_marker(meta);
        let size = snapshot.len();
        let state = self.state.clone();
        let mut durable = state.durable.lock().await;
        // The records were prefetched. Some are missing only if an older snapshot was installed in between.
        let options = FetchOptions {
            // Raft has saved the sender's vote or a later one.
            leader: self
                .group
                .state()
                .vote
                .map(|saved| vote(saved.term, saved.node, saved.committed)),
            purpose: FetchPurpose::CatchUp,
            give_up: None,
        };
        let fetch = self.fetcher.of(meta, options);
        if state.stop.is_cancelled() {
            return Err(io::Error::other("the range is stopping"));
        }
        let job = self.with_whole_state(|machine| machine.install(snapshot, marker, fetch));
        state.is_installing.store(true, Ordering::Relaxed);
        write(&state, "the installation of a snapshot", job.flatten()).await?;
        state.is_installing.store(false, Ordering::Relaxed);
        *durable = Some(meta.clone());
        self.set_position(meta.clone());
        self.raft_applied = meta.last_log_id;
        self.note_split();
        self.take_digest();
        state.unsaved.send_replace(Unsaved::Nothing);
        drop(self.space.take());
        tracing::info!(applied = ?meta.last_log_id, bytes = size, "a snapshot from another member was installed");
        self.catch_panic(|machine| machine.applied())
    }

    /// Returns a snapshot of the current state. It always covers all entries that were purged from the Raft log.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Bytes>>> {
        // While openraft starts, it needs only the position of the last durable checkpoint, and no data.
        if !self.state.started.load(Ordering::Acquire) {
            let durable = self.state.durable.lock().await.clone();
            return Ok(durable.map(|meta| Snapshot {
                meta,
                snapshot: Bytes::new(),
            }));
        }
        // Make the commit index durable before a snapshot is sent. The receiver can't help to form a quorum until it
        // has fetched the snapshot's records. If this node restarts meanwhile, it may thus have no quorum. It then
        // needs the saved commit index to apply its log and serve those records.
        self.sync_committed().await?;
        Ok(Some(Snapshot {
            snapshot: self.with_whole_state(|machine| machine.snapshot()).flatten()?,
            meta: self.position.clone(),
        }))
    }
}

async fn run(job: io::Result<CheckpointJob>) -> io::Result<()> {
    storage::threads::blocking(job?).await.map_err(io::Error::other)?
}

/// Runs a job that writes a checkpoint or installs a snapshot. A failure is fatal: the node stops all writes.
async fn write(state: &ReplicaState, what: &str, job: io::Result<CheckpointJob>) -> io::Result<()> {
    let written = run(job).await;
    written.inspect_err(|error| state.fail(&format!("{what} failed: {error}")))
}

/// Writes one checkpoint of the state machine, while the machine goes on applying entries.
pub(super) struct Checkpointer {
    job: Mutex<Option<io::Result<CheckpointJob>>>,
    _pending: OwnedRwLockReadGuard<()>,
    _space: SpaceReservation,
    position: SnapshotMeta,
    raft_applied: Option<LogId>,
    state: Arc<ReplicaState>,
}

impl RaftSnapshotBuilder<Types> for Checkpointer {
    type SnapshotData = Bytes;

    /// Writes the checkpoint. The returned snapshot has only metadata: openraft calls `get_current_snapshot` when it
    /// needs the data for a follower.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Bytes>> {
        let job = self.job.get_mut().take();
        let job = job.unwrap_or_else(|| Err(io::Error::other("a checkpoint job runs only once")));
        let mut durable = self.state.durable.lock().await;
        // If a newer snapshot was installed meanwhile, this checkpoint is outdated and must not overwrite it.
        let outdated = durable.as_ref().and_then(|meta| meta.last_log_id) > self.position.last_log_id;
        if !outdated && !self.state.stop.is_cancelled() {
            write(&self.state, "a checkpoint", job).await?;
            *durable = Some(self.position.clone());
        }
        // The checkpoint may include entries that were applied before openraft knew of their commit. Report at most the
        // last entry that openraft has asked to apply. Otherwise openraft would purge entries that it still wants to
        // apply.
        let mut meta = durable.clone().unwrap_or_default();
        meta.last_log_id = meta.last_log_id.min(self.raft_applied);
        Ok(Snapshot {
            meta,
            snapshot: Bytes::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::MachineHistory;
    use super::super::{HostConfig, RangeHost, Start};
    use std::path::Path;
    use std::sync::Arc;
    use storage::fs::MemoryFs;
    use storage::ids::{NodeId, RangeId};
    use storage::machine::Payload;
    use storage::wal::{Wal, WalConfig};

    #[test]
    fn a_change_of_voters_counts_with_its_smaller_majority() {
        let voters = |count: u128| (0..count).map(NodeId).collect();
        assert_eq!(
            [1, 2, 3, 4, 5].map(|count| super::quorum(&[voters(count)])),
            [1, 2, 2, 3, 3]
        );
        assert_eq!(super::quorum(&[voters(2), voters(1)]), 1);
        assert_eq!(super::quorum(&[voters(1), voters(2)]), 1);
    }

    /// Whether the log knows after a crash that the last command is committed.
    async fn commit_survives(command: &'static str, sends_snapshot: bool) -> bool {
        let files = Arc::new(MemoryFs::new(1));
        let dir = Path::new("/wal");
        let host = RangeHost::open(files.clone(), dir, NodeId(1), HostConfig::default());
        let host = host.await.unwrap();
        let machine = MachineHistory::default().machine();
        let range = host.start(RangeId(1), machine, Start::Bootstrap).await.unwrap();
        range.propose(Payload::head(command)).await.unwrap();
        if sends_snapshot {
            range.raft().get_snapshot().await.unwrap();
        }
        files.crash();
        host.shutdown().await;
        let wal = Wal::open(files, dir, WalConfig::default()).unwrap();
        let state = wal.group(RangeId(1)).state();
        state.committed == state.last
    }

    /// Regression test: with the third member away, a restarted leader waited for a follower to commit its entries, and
    /// the follower waited for the records of the leader's snapshot.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_restart_needs_no_other_member_to_serve_the_records_of_a_snapshot() {
        assert!(commit_survives("delete", false).await);
        assert!(commit_survives("append", true).await);
        assert!(!commit_survives("append", false).await, "appends need no second sync");
    }

    /// The marker consists of openraft's types, so a new version of openraft may change its encoding. Log entries and
    /// snapshots encode the membership in the same way.
    #[test]
    fn a_marker_has_its_released_form() {
        let released = concat!(
            r#"{"applied":{"leader_id":2,"index":9},"membership":{"log_id":{"leader_id":1,"index":3},"#,
            r#""membership":{"configs":[["ID1"],["ID1","ID2"]],"nodes":{"ID1":{},"ID2":{},"ID3":{}}}}}"#,
        );
        let released = released.replace("ID", "0123456789abcdef0123456789abcde");
        let marker = super::decode_marker(released.as_bytes()).unwrap();
        assert_eq!(String::from_utf8(super::encode_marker(&marker)).unwrap(), released);
    }
}
