//! Lets members exchange commit indexes outside Raft's own messages. This has two uses. A follower can serve newly
//! committed records without waiting for Raft's notice of the commit. And a member that is asked for a snapshot's
//! records can first apply the entries that contain them.

use super::synthetic::{learn_commit, skip_to_term};
use super::{Range, Types, from_raft, to_raft};
use openraft::RaftState;
use openraft::async_runtime::watch::WatchReceiver;
use std::io;
use std::sync::atomic::Ordering::Acquire;
use storage::machine::LogIndex;
use storage::wal::LogId;

impl Range {
    /// The last entry that this node knows to be committed. It covers every command whose result this node has
    /// returned. `None` if no entry is committed, or if the range has stopped.
    pub async fn committed(&self) -> Option<LogId> {
        let (committed, last) = {
            let metrics = self.raft().data_metrics();
            let now = metrics.borrow_watched();
            (now.local_committed, now.last_log)
        };
        // Avoid waking the Raft task if possible. If openraft's metrics show the whole log as committed and applied,
        // the range is idle, and the metrics are current enough to use. In a busy range they lag, so the Raft task must
        // be asked.
        if committed == last && committed.is_some_and(|entry| self.state().next.load(Acquire) == entry.index + 1) {
            return committed.map(from_raft);
        }
        let read = |state: &RaftState<Types>| state.local_committed().copied();
        self.raft().with_raft_state(read).await.ok()?.map(from_raft)
    }

    /// Waits until an entry with a higher index than `after` is committed, and returns the last committed entry. `None`
    /// if the range has stopped. Cancel safe.
    pub async fn next_commit(&self, after: LogIndex) -> Option<LogId> {
        let mut metrics = self.raft().data_metrics();
        loop {
            let committed = metrics.borrow_watched().local_committed;
            if let Some(entry) = committed.filter(|entry| entry.index > after.0) {
                return Some(from_raft(entry));
            }
            metrics.changed().await.ok()?;
        }
    }

    /// Whether this replica has applied the entry at `index`.
    pub fn has_applied(&self, index: LogIndex) -> bool {
        let applied = self.raft().data_metrics().borrow_watched().last_applied;
        applied.is_some_and(|last| last.index >= index.0)
    }

    /// Waits until this replica has applied the entry `committed`, which another member knows to be committed. The
    /// entry is applied without waiting for Raft's own notice of the commit, which may be delayed. Returns `false` if
    /// the range has stopped.
    pub async fn apply_up_to(&self, committed: LogId) -> bool {
        let learn = async {
            let mut metrics = self.raft().metrics();
            while metrics.borrow_watched().last_log_index < Some(committed.index) {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            learn_commit(self.raft().clone(), to_raft(committed)).await;
            std::future::pending().await
        };
        // Return as soon as the entry is applied, even if `learn_commit`, which tells Raft about the commit, is still
        // running. That call can take longer, because it also waits until later entries are on the disk.
        tokio::select! {
            biased;
            is_applied = self.wait_applied(LogIndex(committed.index)) => is_applied,
            is_running = learn => is_running,
        }
    }

    /// Applies the log up to the entry `committed`, even if the range has no leader. The entry must have been committed
    /// in `term` or earlier. Does nothing if this replica lacks the entry.
    ///
    /// This prevents a deadlock. Suppose that a leader sends a snapshot to one of its two followers, and then fails.
    /// That follower accepts no entries until it has fetched the records, so a new leader can commit nothing. The other
    /// follower has the records in its log, but serves them only once they are applied. Without a new commit, it would
    /// never learn that they are committed.
    ///
    /// # Errors
    /// The range has stopped, or an entry can't be read or applied.
    pub(super) async fn apply_without_leader(&self, committed: LogId, term: u64) -> io::Result<()> {
        let now = self.raft().metrics().borrow_watched().clone();
        let lacks_entry = now.last_log_index < Some(committed.index) || self.is_installing();
        if lacks_entry || self.has_applied(LogIndex(committed.index)) {
            return Ok(());
        }
        if now.vote.leader_id.term < term {
            skip_to_term(self.raft(), term).await.map_err(io::Error::other)?;
        }
        self.raft()
            .with_state_machine(move |machine| Box::pin(machine.apply_ahead(committed, term)))
            .await
            .map_err(io::Error::other)?
    }
}
