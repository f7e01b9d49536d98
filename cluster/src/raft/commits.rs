//! Commit positions, by which a follower's readers learn how far their copy must be.

use super::synthetic::learn_commit;
use super::{Range, Types, from_raft, to_raft};
use openraft::RaftState;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::atomic::Ordering::Acquire;
use storage::machine::LogIndex;
use storage::wal::LogId;

impl Range {
    /// The last entry that this node knows to be committed. It covers every command that this node has answered.
    /// `None` if there is none, or the range has stopped.
    pub async fn committed(&self) -> Option<LogId> {
        let (committed, last) = {
            let metrics = self.raft().data_metrics();
            let now = metrics.borrow_watched();
            (now.local_committed, now.last_log)
        };
        // The metrics of a busy range lag. Those of an idle one save a wake-up of its task.
        if committed == last && committed.is_some_and(|entry| self.state().next.load(Acquire) == entry.index + 1) {
            return committed.map(from_raft);
        }
        let read = |state: &RaftState<Types>| state.local_committed().copied();
        self.raft().with_raft_state(read).await.ok()?.map(from_raft)
    }

    /// The last committed entry, once that is behind `after`. `None`: the range has stopped. Cancel safe.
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

    /// Whether this copy has applied the entry at `index`.
    pub fn has_applied(&self, index: LogIndex) -> bool {
        let applied = self.raft().data_metrics().borrow_watched().last_applied;
        applied.is_some_and(|last| last.index >= index.0)
    }

    /// Resolves once this copy has applied an entry that another member knows to be committed. It does not wait for
    /// Raft's own notice of the commit, which may be delayed. `false`: the range has stopped.
    pub async fn apply_up_to(&self, committed: LogId) -> bool {
        let learn = async {
            let mut metrics = self.raft().metrics();
            while metrics.borrow_watched().last_log_index < Some(committed.index) {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            learn_commit(self.raft().clone(), to_raft(committed), None).await;
            std::future::pending().await
        };
        // `learn_commit` also waits until later entries are on the disk, so it may end after the entry is applied.
        tokio::select! {
            biased;
            is_applied = self.wait_applied(LogIndex(committed.index)) => is_applied,
            is_running = learn => is_running,
        }
    }
}
