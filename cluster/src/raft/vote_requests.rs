//! The responses for which a candidate waits before it gives up on its election.
//!
//! A voter needs a round trip and a sync to respond. The candidate has just done the same work for its pre-vote and its
//! own vote, so it knows how long that takes. It waits only a few times as long, because a voter with a hung disk stays
//! alive but never responds.

use super::Vote;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use storage::ids::NodeId;
use tokio::time::Instant;

/// A voter may take this many times as long as the candidate did. It may have to wait for a sync in progress, and its
/// disk may be slower.
const PATIENCE: u32 = 4;

/// A request that asks `voter` for `vote`.
pub(super) struct PendingVote {
    vote: Vote,
    voter: NodeId,
    overdue_at: Instant,
}

/// The pending vote requests of one replica. Each ends with its response, its connection or its time limit.
#[derive(Default)]
pub(super) struct VoteRequests {
    last_pre_vote: Mutex<Option<(Vote, Instant)>>,
    pending: Mutex<Vec<Weak<PendingVote>>>,
}

impl VoteRequests {
    /// Notes when this replica has asked whether the voters would grant `vote`.
    pub fn note_pre_vote(&self, vote: Vote, at: Instant) {
        *self.last_pre_vote.lock() = Some((vote, at));
    }

    /// Counts a request as pending until the result is dropped. An election without a pre-vote, such as that of a
    /// leadership transfer, awaits no voter.
    #[must_use]
    pub fn begin(&self, vote: Vote, voter: NodeId) -> Option<Arc<PendingVote>> {
        let (_, began) = self.last_pre_vote.lock().filter(|(proposed, _)| *proposed == vote)?;
        let request = Arc::new(PendingVote {
            vote,
            voter,
            overdue_at: Instant::now() + PATIENCE * began.elapsed(),
        });
        let mut pending = self.pending.lock();
        pending.retain(|request| request.strong_count() > 0);
        pending.push(Arc::downgrade(&request));
        Some(request)
    }

    /// The voters that have yet to grant or refuse `vote`, and are not overdue.
    pub fn awaited_voters(&self, vote: Vote) -> Vec<NodeId> {
        let pending = self.pending.lock();
        pending
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|request| request.vote == vote && Instant::now() < request.overdue_at)
            .map(|request| request.voter)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn a_hung_voter_is_awaited_only_in_proportion_to_the_candidates_own_sync() {
        let requests = VoteRequests::default();
        let vote = Vote::new(2, NodeId(1));
        for sync in [1, 2000].map(Duration::from_millis) {
            requests.note_pre_vote(vote, Instant::now());
            advance(sync).await;
            let _pending = requests.begin(vote, NodeId(3));
            advance(2 * sync).await;
            assert_eq!(requests.awaited_voters(vote), [NodeId(3)]);
            advance(2 * sync).await;
            assert_eq!(requests.awaited_voters(vote), []);
        }
    }
}
