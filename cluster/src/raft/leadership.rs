//! Tracks who leads a range, by watching openraft's metrics.

use super::checkpoint::ReplicaState;
use super::election_reasons::ElectionWatch;
use super::range::{Leadership, Range};
use super::{Types, from_raft};
use crate::peer::{LeaderReport, LeadershipFeed};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use std::sync::Arc;
use storage::ids::NodeId;
use storage::planted::{self, Bug};

/// Publishes a range's leadership whenever it changes.
pub(super) async fn follow(range: Range, feed: LeadershipFeed, state: Arc<ReplicaState>, mut elections: ElectionWatch) {
    let raft = range.raft();
    let me = *raft.node_id();
    let mut server = raft.server_metrics();
    let mut data = raft.data_metrics();
    loop {
        let metrics = server.borrow_and_update().clone();
        let (leader, term) = leader(&metrics);
        let applied = data.borrow_and_update().last_applied.map(from_raft);
        // A new leader may serve requests only after it has applied all entries of earlier terms. That is certain once
        // it has applied an entry of its own term.
        let serves_here = leader == Some(me)
            && applied.is_some_and(|last| last.term == term)
            && !(term > 3 && planted::has(Bug::NeverReady));
        // Other members send clients to the reported leader, so this node reports itself only once it can serve them.
        feed.publish(LeaderReport {
            range: range.id(),
            term: reported_term(leader, term, applied.map_or(0, |last| last.term)),
            leader: leader.filter(|leader| *leader != me || serves_here),
        });
        let now = Leadership {
            leader,
            term,
            serves_here,
        };
        elections.observe(&range, now, metrics.vote.leader_id.voted_for);
        range.publish(now);
        let changed = tokio::select! {
            changed = server.changed() => changed,
            changed = data.changed(), if leader == Some(me) && !serves_here => changed,
        };
        if changed.is_err() {
            break;
        }
    }
    range.publish(Leadership::default());
    state.fail("a range stopped unexpectedly");
}

/// The term that this node reports to other members for their routing tables. A member that receives the report doubts
/// the leaders of all earlier terms.
///
/// If no leader is known, this node may be the only one that has reached `term`. If it reported that term and then
/// stopped, the others could keep doubting a valid leader of a lower term. So in this case the result is at most one
/// above `applied_term`, the term of the last applied entry.
fn reported_term(leader: Option<NodeId>, term: u64, applied_term: u64) -> u64 {
    if leader.is_some() {
        term
    } else {
        term.min(applied_term + 1)
    }
}

/// The range's leader, if known, and the term, according to openraft's metrics.
///
/// `metrics.vote` is the last vote on disk, but `metrics.current_leader` comes from the latest vote in memory. While a
/// vote is being written, the two are of different terms. A leader is therefore returned only if the vote on disk names
/// it.
///
/// This node is returned only while it is also in Raft's leader state. Its vote on disk is not enough, because that
/// still names it after it was removed from the range.
fn leader(metrics: &RaftServerMetrics<Types>) -> (Option<NodeId>, u64) {
    let vote = &metrics.vote;
    let leader = if planted::has(Bug::LeadsUnelected) {
        Some(vote.leader_id.voted_for)
    } else {
        metrics
            .current_leader
            .filter(|leader| vote.committed && vote.leader_id.voted_for == *leader)
            .filter(|leader| *leader != metrics.id || metrics.state == ServerState::Leader)
    };
    (leader, vote.leader_id.term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::impls::leader_id_std::LeaderId;
    use openraft::vote::RaftVote;

    fn metrics(vote: (u64, u128, bool), leader: Option<u128>) -> RaftServerMetrics<Types> {
        let (term, node, committed) = vote;
        let id = LeaderId {
            term,
            voted_for: NodeId(node),
        };
        RaftServerMetrics {
            id: NodeId(2),
            vote: super::super::Vote::from_leader_id(id, committed),
            state: ServerState::Leader,
            current_leader: leader.map(NodeId),
            last_leader_contact: None,
            membership_config: Arc::default(),
            committed_membership_config: Arc::default(),
        }
    }

    #[test]
    fn a_raised_term_is_reported_only_once_it_has_a_leader() {
        assert_eq!(reported_term(None, 1004, 3), 4);
        assert_eq!(reported_term(Some(NodeId(1)), 1005, 3), 1005);
    }

    /// Regression test: node 2 claimed to lead term 5, which node 1 had led.
    #[test]
    fn a_leader_leads_only_in_the_term_of_its_saved_vote() {
        assert_eq!(leader(&metrics((5, 1, true), Some(2))), (None, 5));
        assert_eq!(leader(&metrics((6, 2, false), Some(2))), (None, 6));
        assert_eq!(leader(&metrics((6, 2, true), Some(2))), (Some(NodeId(2)), 6));
        assert_eq!(leader(&metrics((6, 2, true), None)), (None, 6));
    }

    /// Regression test: after a restart, a node that its own vote named as the leader served reads from its checkpoint,
    /// and a high watermark went back.
    #[test]
    fn a_node_does_not_lead_merely_because_its_vote_names_it() {
        let demoted = |voted_for| RaftServerMetrics {
            state: ServerState::Learner,
            ..metrics((5, voted_for, true), Some(voted_for))
        };
        assert_eq!(leader(&demoted(2)), (None, 5));
        assert_eq!(leader(&demoted(1)), (Some(NodeId(1)), 5));
    }
}
