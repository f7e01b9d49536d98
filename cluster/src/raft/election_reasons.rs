//! Counts and logs why a range needed a new leader. Only the winner of an election counts it.

use super::range::{Leadership, Range};
use super::synthetic::NO_MEMBER;
use crate::counters::Counters;
use crate::liveness::LivenessState;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use storage::ids::NodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(super) enum ElectionReason {
    /// The range is new, or its members have started.
    Start,
    Transfer,
    LeaderEnded,
    LeaderSilent,
    Resigned,
    /// The leader's member was up, but sent no heartbeats.
    Timeout,
}

impl Range {
    /// Records that the leader of `term` gives up that term on purpose.
    pub(super) fn note_transfer(&self, term: u64) {
        self.state().transferred_term.fetch_max(term, Relaxed);
    }
}

/// Follows the leaders of one replica.
pub(super) struct ElectionWatch {
    counters: Arc<Counters<ElectionReason>>,
    /// The last leader and its term. This node counts as a leader only once it serves.
    last: Option<(NodeId, u64)>,
    /// Why that leader's term has ended. The first finding stays, because a member may return during the election.
    reason: Option<ElectionReason>,
}

impl ElectionWatch {
    pub fn new(counters: Arc<Counters<ElectionReason>>) -> Self {
        Self {
            counters,
            last: None,
            reason: None,
        }
    }

    /// Call this after each change of the replica's leadership or vote.
    pub fn observe(&mut self, range: &Range, now: Leadership, voted_for: NodeId) {
        if self.last.is_some_and(|(_, term)| now.term <= term) {
            return;
        }
        self.reason = self.reason.or_else(|| self.find_reason(range, voted_for));
        let Some(leader) = now
            .leader
            .filter(|leader| now.serves_here || leader != range.raft().node_id())
        else {
            return;
        };
        let reason = self.reason.take().unwrap_or(ElectionReason::Timeout);
        let previous = self.last.replace((leader, now.term));
        if !now.serves_here {
            return;
        }
        self.counters.count(reason);
        if reason != ElectionReason::Start {
            let reason: &'static str = reason.into();
            let previous = previous.map(|(node, _)| range.liveness().name_of(node));
            tracing::info!(term = now.term, reason, previous, "this member was elected");
        }
    }

    fn find_reason(&self, range: &Range, voted_for: NodeId) -> Option<ElectionReason> {
        let Some((leader, term)) = self.last else {
            return Some(ElectionReason::Start);
        };
        if range.state().transferred_term.load(Relaxed) >= term {
            return Some(ElectionReason::Transfer);
        }
        if range.voters() == [leader] {
            return Some(ElectionReason::Start);
        }
        if leader == *range.raft().node_id() {
            return Some(ElectionReason::Resigned);
        }
        let has_resigned = voted_for == NO_MEMBER || *range.state().vacated_term.borrow() >= Some(term);
        match range.liveness().state(leader) {
            LivenessState::Ended => Some(ElectionReason::LeaderEnded),
            LivenessState::Silent => Some(ElectionReason::LeaderSilent),
            LivenessState::Starting => Some(ElectionReason::Start),
            LivenessState::Up => has_resigned.then_some(ElectionReason::Resigned),
        }
    }
}
