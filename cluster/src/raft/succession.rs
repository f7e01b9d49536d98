//! Elects a leader whenever a range has none, without waiting for Raft's election timer.
//!
//! A replica has no leader if it knows of none, if the leader is [down](crate::liveness), or if the leader has given
//! up its term. The replica then starts pre-votes until that changes, and grants the pre-votes of others. So an
//! election begins only once a quorum lacks a leader, and one member's mistake deposes no leader.
//!
//! Pre-votes write nothing, and follow each other quickly. An election takes several syncs, however long they are.
//! [`Range::pre_vote`] keeps new pre-votes from interrupting an election.

#[cfg(test)]
mod tests;

use super::range::Range;
use super::synthetic::end_lease;
use super::{Types, Vote};
use crate::liveness::LivenessState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Instant as _, ServerState};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::planted::{self, Bug};
use tokio::time::{Instant, sleep};

/// Delay before the first follower stands for election. It gives the other followers time to notice that the leader is
/// down.
const START_DELAY: Duration = Duration::from_millis(10);
/// Followers make their first attempts this far apart, so that they don't split the vote.
const TURN_TIME: Duration = Duration::from_millis(80);
/// The mean pause between a replica's pre-votes doubles until it reaches this.
const MAX_PAUSE: Duration = Duration::from_millis(640);

/// Stands for election whenever the range lacks a leader. Fails when the range has stopped.
pub(super) async fn run(range: Range) -> Result<Infallible, Fatal<Types>> {
    let mut leadership = range.leadership();
    let mut vacated = range.state().vacated_term.subscribe();
    let mut members = range.liveness().changes();
    loop {
        if !range.trusts_leader() {
            range.campaign().await?;
        }
        tokio::select! {
            Ok(()) = leadership.changed() => {}
            Ok(()) = vacated.changed() => {}
            // A leader resumes its replication to a member that has returned at once.
            () = members.next() => range.raft().trigger().reset_backoff(range.members()).await?,
        }
    }
}

impl Range {
    /// This replica's vote on the disk.
    fn saved_vote(&self) -> Vote {
        self.raft().server_metrics().borrow_watched().vote
    }

    /// The time since this replica last heard from its leader; zero if it leads. `None` if it has no leader.
    fn leader_silence(&self) -> Option<Duration> {
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        if now.state == ServerState::Leader {
            return Some(Duration::ZERO);
        }
        let silence = now.last_leader_contact?.into_inner().elapsed();
        let leads = match self.liveness().state(now.current_leader?) {
            LivenessState::Starting | LivenessState::Up => true,
            // On an overloaded network, leases can expire while heartbeats arrive. An election would not help.
            LivenessState::Silent => silence < self.timing().lease() / 2,
            LivenessState::Ended => false,
        };
        (leads && *self.state().vacated_term.borrow() < Some(now.current_term)).then_some(silence)
    }

    /// Whether this replica has a leader that is not down, so that it can stop watching the leader's heartbeats.
    fn trusts_leader(&self) -> bool {
        let leader = self.leadership().borrow().leader;
        leader.is_some_and(|leader| !self.liveness().state(leader).is_down()) && self.leader_silence().is_some()
    }

    /// Whether this replica stands for election with `vote`, and a voter may still be syncing its response.
    fn awaits_votes(&self, vote: Vote) -> bool {
        if planted::has(Bug::InterruptsElections) {
            return false;
        }
        let voters = self.state().vote_requests.awaited_voters(vote);
        voters.iter().any(|voter| !self.liveness().state(*voter).is_down())
    }

    /// Starts pre-votes until the range has a leader.
    async fn campaign(&self) -> Result<(), Fatal<Types>> {
        let raft = self.raft();
        // This call waits while Raft syncs a vote, so pre-votes don't pile up behind a slow disk.
        let current_vote = || raft.with_raft_state(|state| *state.vote_ref());
        let mut last_vote = current_vote().await?;
        let began = Instant::now();
        let mut pause = 2 * TURN_TIME;
        let candidates = &BTreeSet::from_iter(self.voters()) - &self.liveness().down();
        // An uncommitted vote may belong to an election in progress.
        let delay = if last_vote.committed { START_DELAY } else { pause };
        sleep(delay + TURN_TIME * turn(self.id(), candidates, *raft.node_id())).await;
        while !self.trusts_leader() {
            let vote = current_vote().await?;
            // A leader whose heartbeats continue has not resigned. Its pre-vote was delayed from before its election.
            let contact = raft.metrics().borrow_watched().last_leader_contact;
            if contact.is_some_and(|at| at.into_inner().elapsed() + MAX_PAUSE < began.elapsed()) {
                self.state().vacated_term.send_replace(None);
            }
            // After a new vote, skip one attempt to give the candidate time to win.
            let is_undecided = vote != last_vote || self.awaits_votes(vote);
            if !is_undecided && self.leader_silence().is_none() && raft.runtime_config().is_elect_enabled() {
                self.end_leader_lease(vote).await?;
                let pre_vote = true;
                raft.trigger().elect(pre_vote).await?;
            }
            last_vote = vote;
            sleep(rand::random_range(pause / 2..pause * 3 / 2)).await;
            pause = MAX_PAUSE.min(2 * pause);
        }
        Ok(())
    }

    /// Responds to another member's pre-vote. Besides Raft's rules, refuses it while this replica hears from a leader,
    /// or takes part in another election.
    pub(super) async fn pre_vote(&self, request: VoteRequest<Types>) -> Result<VoteResponse<Types>, RaftError<Types>> {
        let saved = self.saved_vote();
        let candidate = request.vote.leader_id;
        // A leader that stands for a later term has resigned or restarted.
        let is_leader = saved.committed && saved.leader_id.voted_for == candidate.voted_for;
        if is_leader && candidate.term > saved.leader_id.term {
            self.state().vacated_term.send_replace(Some(saved.leader_id.term));
        }
        let silence = self.leader_silence();
        if silence.is_none() {
            self.end_leader_lease(saved).await?;
        }
        let mut response = self.raft().pre_vote(request).await?;
        // Raft's own lease does not protect a leader that this replica has doubted before.
        let follows = saved.leader_id.voted_for != *self.raft().node_id();
        let hears_leader = follows && silence.is_some_and(|silence| silence < self.timing().response());
        // The request has waited for the sync of a vote, so its sender could not know how that election ends.
        let is_premature = response.vote.leader_id != saved.leader_id;
        response.vote_granted &= !hears_leader && !is_premature && !self.awaits_votes(response.vote);
        Ok(response)
    }

    /// Frees this replica to vote against the leader that `vote` names, if that is another member.
    async fn end_leader_lease(&self, vote: Vote) -> Result<(), Fatal<Types>> {
        if vote.committed && vote.leader_id.voted_for != *self.raft().node_id() {
            end_lease(self.raft(), vote).await?;
        }
        Ok(())
    }
}

/// The position of `me` in the order in which the candidates first stand for election. The order begins with a
/// different member for each range, so that the leaderships are spread.
fn turn(range: RangeId, mut candidates: BTreeSet<NodeId>, me: NodeId) -> u32 {
    candidates.insert(me);
    let count = candidates.len() as u32;
    (candidates.range(..me).count() as u32 + range.0 % count) % count
}
