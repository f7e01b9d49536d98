//! Fetches the records of a snapshot before Raft sees the snapshot.
//!
//! openraft can't abandon an installation, and does not vote during one. Fetching the records may take hours, or be
//! impossible. So it happens first, while Raft still regards the replica as an ordinary follower that lags. The
//! records are committed, so they stay valid whether this snapshot, another one or the log follows.

use super::checkpoint::save_changes;
use super::net::{FetchOptions, FetchPurpose};
use super::{Range, Types, Vote};
use bytes::Bytes;
use openraft::alias::SnapshotOf;
use std::io;

impl Range {
    /// Fetches the records that this replica lacks for a snapshot from `leader`. Dropping the future ends the fetch.
    ///
    /// # Errors
    /// No member delivers the records, a later term has begun, or the range has stopped.
    pub(super) async fn prefetch(&self, leader: Vote, snapshot: &SnapshotOf<Types, Bytes>) -> io::Result<()> {
        let raft = self.raft();
        // No checkpoint is possible during the fetch, which a pause or a full disk can prolong without limit. Unsaved
        // entries would pin the node's write-ahead log for that long.
        save_changes(raft, self.state())
            .await
            .ok_or(io::ErrorKind::Interrupted)?;
        let meta = snapshot.meta.clone();
        let data = snapshot.snapshot.clone();
        let is_voter = meta.last_membership.voter_ids().any(|voter| voter == *raft.node_id());
        let give_up = self.state().stop.child_token();
        let _cancel_on_drop = give_up.clone().drop_guard();
        let options = FetchOptions {
            leader: Some(leader),
            purpose: if is_voter {
                FetchPurpose::CatchUp
            } else {
                FetchPurpose::Reassignment
            },
            give_up: Some(give_up),
        };
        let fetched = raft.with_state_machine(move |machine| Box::pin(machine.prefetch(meta, data, options)));
        // The fetch occupies the state machine, which the entries or the snapshot of a new leader need.
        let mut leadership = self.leadership();
        tokio::select! {
            biased;
            fetched = fetched => fetched.map_err(io::Error::other)?,
            _ = leadership.wait_for(|now| now.term > leader.leader_id.term) => {
                Err(io::Error::other("the snapshot's sender no longer leads"))
            }
        }
    }
}
