//! Detects a leader whose log contradicts the entries that this replica knows to be committed.
//!
//! Raft rules this out, as long as a majority keeps what it has acknowledged. Members that were restored from volume
//! snapshots of different moments break that condition. openraft does not compare committed entries, so the replicas
//! would keep different records at the same offsets.
//!
//! A snapshot names only its last entry, so the state machine also compares the snapshot's content with its own.

use super::{Range, Vote, from_raft};
use openraft::async_runtime::watch::WatchReceiver;
use storage::wal::LogId;

/// Fatal: the leader lacks an entry that this replica knows to be committed.
#[derive(Debug, thiserror::Error)]
#[error(
    "the leader's log contradicts the committed entries of this replica. The members were probably restored from \
     snapshots of different moments. Keep this data directory if you need its records, and start the member with an \
     empty one"
)]
pub struct Diverged;

impl Range {
    /// Checks the `entries` that a request of `leader` names. If they contradict this replica, the node stops and keeps
    /// its files.
    pub(super) fn check_history(
        &self,
        leader: Vote,
        entries: impl IntoIterator<Item = super::LogId>,
    ) -> Result<(), Diverged> {
        let committed = {
            let metrics = self.raft().metrics();
            let now = metrics.borrow_watched();
            // A deposed leader may lack committed entries. Raft refuses its request anyway.
            now.local_committed
                .filter(|_| leader.leader_id.term >= now.current_term)
        };
        let Some(committed) = committed.map(from_raft) else {
            return Ok(());
        };
        if entries.into_iter().all(|id| fit_one_log(from_raft(id), committed)) {
            return Ok(());
        }
        self.state().fail(&format!("range {}: {Diverged}", self.id()));
        Err(Diverged)
    }
}

/// Whether one log can hold both entries. Terms never fall within a log.
fn fit_one_log(one: LogId, other: LogId) -> bool {
    one.term == other.term || one.term.cmp(&other.term) == one.index.cmp(&other.index)
}
