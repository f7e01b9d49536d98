//! The Raft side of splitting a range. The state machine does the rest.
//!
//! The child is a new Raft group. Each replica of the parent creates a replica of the child from an identical first
//! checkpoint. No entry in the child's log holds that initial state, so a member without a replica of the parent must
//! begin with a snapshot.

use super::host::{HostError, RangeHost};
use super::state_machine::{decode_marker, encode_marker};
use super::store::durable;
use super::synthetic::elect_above;
use super::{SnapshotMeta, StoredMembership, to_raft};
use catalog_state::SKIPPED_TERMS;
use openraft::Membership;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use storage::ids::{NodeId, RangeId};
use storage::machine::LogIndex;
use storage::wal::{self, GroupLog};

/// Encodes the last log id and the membership for the first checkpoint of a range that a split creates. `term` is the
/// term of the parent's entry that contains the split.
pub fn child_marker(term: u64, voters: BTreeSet<NodeId>) -> Vec<u8> {
    let term = term + SKIPPED_TERMS;
    let last_log_id = Some(to_raft(wal::LogId { term, index: 1 }));
    let membership = Membership::new_with_defaults(vec![voters], []);
    encode_marker(&SnapshotMeta {
        last_log_id,
        last_membership: StoredMembership::new(last_log_id, membership),
    })
}

/// If a replica has no saved vote, saves one in the term of its checkpoint's last entry. The replica's elections then
/// use later terms than that entry. The new child of a split needs this, because it begins with a checkpoint but no
/// vote.
pub(super) async fn inherit_term(group: &GroupLog, checkpoint: &SnapshotMeta) -> io::Result<()> {
    let Some(last) = checkpoint.last_log_id.filter(|_| group.state().vote.is_none()) else {
        return Ok(());
    };
    begin_term(group, last.leader_id.term).await
}

async fn begin_term(group: &GroupLog, term: u64) -> io::Result<()> {
    let vote = wal::Vote {
        term,
        node: NodeId::default(),
        committed: false,
    };
    durable(|done| {
        group.save_vote(vote, done);
        Ok(())
    })
    .await
}

impl RangeHost {
    /// Keeps the term of a child above its parent's, if a recovery has lifted the parent before the child's first start
    /// on this node. The history that was lost may have used the term of the child's first checkpoint, `marker`.
    ///
    /// # Errors
    /// `marker` can't be read, or the log can't be written.
    pub async fn lift_new_child(&self, child: RangeId, parent: RangeId, marker: &[u8]) -> Result<(), HostError> {
        let vote = |id| {
            self.ranges_in_log()
                .contains(&id)
                .then(|| self.group(id).state().vote)?
        };
        let first = decode_marker(marker)?.last_log_id.map_or(0, |last| last.leader_id.term);
        if let (None, Some(lifted)) = (vote(child), vote(parent).filter(|vote| vote.term >= first)) {
            begin_term(&self.group(child), lifted.term + SKIPPED_TERMS).await?;
        }
        Ok(())
    }

    /// Stands for election in a range without a leader at once, instead of waiting for this node's turn.
    pub async fn elect(&self, range: RangeId) {
        if let Some(range) = self.range(range) {
            let pre_vote = true;
            // The error is ignored: it means that the range is stopping, and needs no leader.
            let _ = range.raft().trigger().elect(pre_vote).await;
        }
    }

    /// Moves a range that this node leads to a term above `term`, by means of a new election.
    pub async fn raise_term(&self, id: RangeId, term: u64) {
        let Some(range) = self.range(id) else { return };
        range.note_transfer(term);
        if let Ok(false) = elect_above(range.raft(), term).await {
            self.elect(id).await;
        }
    }

    /// Tells a running replica that is still empty of the catalog's split index, which a forced recovery may lower.
    pub fn expect_split(&self, id: RangeId, index: LogIndex) {
        if let Some(range) = self.range(id).filter(|_| self.last(id).is_none()) {
            range.state().split_index.store(index.0, Relaxed);
        }
    }

    /// Whether this node's replica of a range must be built from a snapshot instead of the range's log. That applies to
    /// an empty replica of a range that was split. Replaying the log from before the split would change partitions that
    /// may now belong to other ranges on this node.
    pub(super) fn needs_snapshot(&self, id: RangeId) -> bool {
        self.split_index(id) > 0 && self.last(id).is_none()
    }

    /// The log index of the range's last split, from [`Machine::split_index`](storage::machine::Machine::split_index).
    /// 0 if the range does not run on this node.
    pub(super) fn split_index(&self, id: RangeId) -> u64 {
        let index = |range: super::Range| range.state().split_index.load(Relaxed);
        self.range(id).map_or(0, index)
    }
}
