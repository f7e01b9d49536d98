//! Raft messages that no peer sent. This node forges them to make its own replica do something that openraft has no API
//! for.
//!
//! Each function states what it assumes of openraft, and names the test that covers it. Check the assumptions whenever
//! openraft is upgraded. No other code may pass openraft a message that did not come from a peer.

use super::{LogId, Raft, Types, Vote, to_raft};
use bytes::Bytes;
use openraft::RaftState;
use openraft::alias::SnapshotOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse};
use storage::ids::NodeId;
use storage::wal;

/// The node id in the vote request that this node forges to make itself step down. It must not be a real member's id,
/// because this node's responses carry the vote to the other members. A member that found its own id in the vote would
/// consider itself a candidate, and would not give up its leadership of an earlier term.
pub(super) const NO_MEMBER: NodeId = NodeId(0);

/// Ends the Raft leader lease on this follower, so that it grants votes to other candidates at once. `vote` identifies
/// the leader whose lease ends.
///
/// To do so, it forges a message in which that leader transfers its leadership to itself.
///
/// This relies on how openraft handles a transfer on a node that is not its target: the node only ends the lease, and
/// only if its vote is still `vote`. The lease stays ended for the rest of the term. Raft's safety does not depend on
/// leases.
///
/// Tests: `a_leader_whose_process_ended_is_not_waited_for`, `one_follower_cannot_depose_a_live_leader`.
pub(super) async fn end_lease(raft: &Raft, vote: Vote) -> Result<(), Fatal<Types>> {
    let transfer = TransferLeaderRequest::new(vote, vote.leader_id.voted_for, None);
    // A refusal is ignored: it means that this node's vote has changed, which has already ended the old leader's lease.
    raft.handle_transfer_leader(transfer).await.map(drop)
}

/// Resigns as leader of `term`. Does nothing if this node no longer leads in that term.
///
/// After a failed leader transfer, a leader accepts no commands. openraft has no call to leave that state, so it would
/// last for an election timeout.
///
/// Test: `writes_continue_after_a_failed_leader_transfer`.
pub(super) async fn resign(raft: &Raft, term: u64) -> Result<(), Fatal<Types>> {
    let me = *raft.node_id();
    let leads = move |state: &RaftState<Types>| {
        let leader = state.vote_ref().leader_id;
        (leader.term, leader.voted_for) == (term, me)
    };
    if !raft.with_raft_state(leads).await? {
        return Ok(());
    }
    tracing::warn!(
        term,
        "leader transfer failed: this node resigns and a new election starts"
    );
    skip_to_term(raft, term + 1).await
}

/// Makes this node a follower in `term`, unless it is in that term or a later one.
///
/// Forged message: a vote request of [`NO_MEMBER`] for that term, which claims a complete log.
///
/// Assumption: a leader that grants a vote steps down. The response is dropped, so the vote elects no leader.
///
/// Tests: `writes_continue_after_a_failed_leader_transfer`, `a_range_continues_in_a_raised_term`,
/// `a_former_leader_steps_down_when_it_sees_the_vote_of_one_that_has_resigned`.
pub(super) async fn skip_to_term(raft: &Raft, term: u64) -> Result<(), Fatal<Types>> {
    let last = to_raft(wal::LogId {
        term: term.saturating_sub(1),
        index: u64::MAX,
    });
    let request = VoteRequest::new(Vote::new(term, NO_MEMBER), Some(last));
    vote_despite_lease(raft, request).await.map(drop)
}

/// Handles the vote request of a leader transfer. Such a vote must be granted even while the current leader's lease is
/// valid.
///
/// Forged message: `request`, changed to say that this node's current leader has authorised the election. openraft
/// needs that, but the message between members says only that the election is a transfer.
///
/// Assumption: openraft ignores the lease if `leadership_transfer_from` equals this node's vote. If it refuses, its
/// response contains this node's vote.
///
/// Test: `a_raised_term_does_not_wait_for_the_leases`.
pub(super) async fn vote_despite_lease(
    raft: &Raft,
    mut request: VoteRequest<Types>,
) -> Result<VoteResponse<Types>, Fatal<Types>> {
    // openraft ignores the lease only if the request names this node's current vote. A refusal reveals that vote, so
    // retry with it. The loop ends once the vote stays the same between two attempts, or reaches the candidate's term.
    loop {
        let response = match raft.vote(request.clone()).await {
            Ok(response) => response,
            Err(RaftError::Fatal(fatal)) => return Err(fatal),
            Err(RaftError::APIError(never)) => match never {},
        };
        let was_authorised = request.leadership_transfer_from.replace(response.vote) == Some(response.vote);
        if was_authorised || response.vote.leader_id.term >= request.vote.leader_id.term {
            return Ok(response);
        }
    }
}

/// Makes this node, the current leader, stand for election in a term above `term`. The followers vote without waiting
/// for its Raft leader lease to end. Returns whether the election has begun.
///
/// Forged message: after [`skip_to_term`], a leader transfer to this node.
///
/// Assumption: openraft accepts a transfer whose sender matches this node's current vote, even if that vote has elected
/// no leader.
///
/// Test: `a_raised_term_does_not_wait_for_the_leases`.
pub(super) async fn elect_above(raft: &Raft, term: u64) -> Result<bool, Fatal<Types>> {
    skip_to_term(raft, term + 1).await?;
    let transfer = TransferLeaderRequest::new(Vote::new(term + 1, NO_MEMBER), *raft.node_id(), None);
    Ok(raft.handle_transfer_leader(transfer).await?.is_ok())
}

/// Tells a follower's Raft instance that the entry `committed` is committed, so that it applies its log up to there.
/// This is needed because the code that serves reads on a follower learns of commits before Raft does.
///
/// Forged message: a heartbeat of the leader that this node follows.
///
/// Assumption: that leader could have sent the heartbeat itself. This is certain only if the entry is from that
/// leader's term, so this function ignores any other entry. For example, the leader may have a later term than the
/// entry, but have been deposed before the entry was committed. It may then lack the entry (Raft paper, figure 8).
///
/// Test: `a_follower_applies_a_commit_that_raft_has_not_reported`.
pub(super) async fn learn_commit(raft: Raft, committed: LogId) {
    let now = raft.metrics().borrow_watched().clone();
    let leader = now.vote.leader_id;
    let follows = now.vote.committed && leader.voted_for != now.id && leader.term == committed.leader_id.term;
    if follows && now.local_committed < Some(committed) && now.last_log_index >= Some(committed.index) {
        // The error is ignored: it only means that the range is stopping.
        let _ = raft.append_entries(commit_notice(now.vote, Some(committed))).await;
    }
}

/// Installs a snapshot from the leader with `vote`, and returns the vote that this node holds. If the log already has
/// the snapshot's last entry, only advances the commit index instead.
///
/// The log can have that entry and later ones if they were still in flight when the leader switched to a snapshot.
/// Installing the snapshot would then do harm: openraft would treat the snapshot's end as the end of the log, and would
/// not apply the later entries until more are written.
///
/// Forged message: a heartbeat of the snapshot's sender, which tests whether the log has the snapshot's last entry. If
/// the log has a conflicting entry, the heartbeat also truncates the log at that index. Without this step, the
/// installation would truncate the log at Raft's commit index, and so remove entries that `apply_ahead` has already
/// applied.
///
/// Assumption: a snapshot holds only committed entries of its sender, so the sender could have sent the heartbeat.
///
/// Test: `entries_behind_a_snapshot_are_applied`.
pub(super) async fn install_snapshot_from(
    raft: &Raft,
    vote: Vote,
    snapshot: SnapshotOf<Types, Bytes>,
) -> Result<Vote, RaftError<Types>> {
    match decline_snapshot(raft, vote, snapshot.meta.last_log_id).await? {
        Some(vote) => Ok(vote),
        None => Ok(raft.install_full_snapshot(vote, snapshot).await?.vote),
    }
}

/// The first step of [`install_snapshot_from`], for a snapshot that ends with the entry `last`. Returns this node's
/// vote if the snapshot is not needed, or if its sender is deposed.
pub(super) async fn decline_snapshot(
    raft: &Raft,
    vote: Vote,
    last: Option<LogId>,
) -> Result<Option<Vote>, RaftError<Types>> {
    Ok(match raft.append_entries(commit_notice(vote, last)).await? {
        Ok(_) => Some(vote),
        Err(AppendError::HigherVote(higher)) => Some(higher),
        Err(AppendError::Conflict { .. }) => None,
    })
}

/// A heartbeat that commits the log up to `last`. The leader that `vote` names must have that entry.
fn commit_notice(vote: Vote, last: Option<LogId>) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest {
        vote,
        prev_log_id: last,
        entries: Vec::new(),
        leader_commit: last,
    }
}
