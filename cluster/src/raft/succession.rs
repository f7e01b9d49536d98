//! Fast elections after a leader's process has ended or its lease has expired. Its followers don't wait for the
//! election timeout.
//!
//! 1. A follower's connection to the leader breaks, and new connections are refused. This leads to a call of
//!    `RangeHost::member_is_down`.
//! 2. The follower ends the leader's lease, so that it can vote for other candidates.
//! 3. The followers take turns at starting a pre-vote.
//! 4. If a quorum also considers the leader down, the pre-vote succeeds, and the election follows.
//!
//! Safety does not depend on the leader really being gone. A follower that considers the leader down only stops
//! refusing votes to other candidates, and requests votes for itself. A leader that is alive and reaches a quorum keeps
//! leading in its term.

use super::Types;
use super::host::RangeHost;
use super::range::Range;
use super::synthetic::{end_lease, resign};
use futures::future::join_all;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use std::collections::BTreeSet;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use tokio::time::{Instant, sleep_until, timeout};

/// After a leader has failed, its followers take turns at standing for election, so that they don't split the vote.
/// This is the length of a turn in the first round. It doubles with each round.
const FIRST_TURN_TIME: Duration = Duration::from_millis(80);
/// Delay before the first follower stands for election. It gives the other followers time to notice that the leader is
/// down.
const START_DELAY: Duration = Duration::from_millis(10);

/// The order in which followers stand for election, so that they don't split the vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ElectionOrder {
    /// Position of this node among the candidates.
    position: u32,
    count: u32,
}

impl ElectionOrder {
    /// The election order for a node that is the only candidate, and so waits for no other.
    pub const ALONE: Self = Self { position: 0, count: 1 };

    /// Computes this node's position in the order in which the voters stand for election after the leader `ended` has
    /// failed. The order begins with a different member for each range, so that leadership is spread over the members.
    ///
    /// This node gets a position even if it is not among `voters`, because its promotion to a voter may be in progress.
    /// That is harmless, because Raft itself lets only voters stand.
    fn of(range: RangeId, voters: impl Iterator<Item = NodeId>, ended: NodeId, me: NodeId) -> Self {
        let candidates: BTreeSet<NodeId> = voters.filter(|voter| *voter != ended).chain([me]).collect();
        let at = candidates.range(..me).count() as u32;
        let count = candidates.len() as u32;
        Self {
            position: (at + range.0 % count) % count,
            count,
        }
    }

    /// The times at which this node stands for election, counted from the moment when the leader was reported as down.
    /// Candidates take turns, and the turns double in length with each round.
    fn turns(self) -> impl Iterator<Item = Duration> {
        let before = move |round: u32| self.count * ((1 << round) - 1) + (self.position << round);
        (0..16).map(move |round| START_DELAY + FIRST_TURN_TIME * before(round))
    }
}

impl RangeHost {
    /// Tells this node that a member's process has ended, or that the member is silent. The ranges that the member led
    /// soon elect another leader, if a quorum also considers it down. Returns when all these ranges have a leader, or
    /// at the latest after one lease duration. From then on, openraft's own election timer takes over.
    pub async fn member_is_down(&self, ended: NodeId) {
        self.inner.down.insert(ended);
        join_all(self.running_ranges().into_iter().map(|range| async move {
            if let Err(fatal) = self.replace_leader(&range, ended).await {
                tracing::debug!(range = %range.id(), %fatal, "a range stopped while its leader was replaced");
            }
        }))
        .await;
    }

    /// Whether a member was last reported as down. Such a member is a bad target for a leader transfer: the transfer
    /// would fail and force an election.
    pub fn counts_as_down(&self, node: NodeId) -> bool {
        self.inner.down.contains(node)
    }

    /// Tells the ranges that the member `node` responds again, so that they resume sending to it at once.
    ///
    /// If this node leads a range that has lost its quorum, and `node` is a voter there, the range also starts an
    /// election. Waits until these elections have produced leaders, but at most for one lease duration.
    pub async fn member_responds(&self, node: NodeId) {
        self.inner.down.remove(node);
        join_all(self.running_ranges().into_iter().map(|range| async move {
            // The error is ignored: it means that the range is stopping, so there is nothing to resume.
            let _ = self.resume_replication(&range, node).await;
        }))
        .await;
    }

    /// Resumes replication to `node`, which responds again. If this node leads the range, has lost its quorum, and
    /// `node` is a voter, this node also resigns and stands for election again.
    ///
    /// The reason: a leader without a quorum sends nothing for three lease durations, so that its followers can elect
    /// another leader (`quorum_loss_probe_interval`). But if the returning voter has a shorter log, it can't win, and
    /// the range would stay unavailable for the whole pause. A new election ends the pause.
    async fn resume_replication(&self, range: &Range, node: NodeId) -> Result<(), Fatal<Types>> {
        let raft = range.raft();
        raft.trigger().reset_backoff([node]).await?;
        let acknowledged = raft.data_metrics().borrow_watched().last_quorum_acked;
        let has_lost_quorum = acknowledged.is_some_and(|at| at.into_inner().elapsed() >= self.inner.log.config.lease);
        let now = raft.server_metrics().borrow_watched().clone();
        let is_voter = now.membership_config.voter_ids().any(|voter| voter == node);
        if has_lost_quorum && is_voter && now.current_leader == Some(now.id) {
            resign(
                raft,
                now.vote.leader_id.term,
                "a voter returned after the quorum was lost",
            )
            .await?;
            self.campaign(range, ElectionOrder::ALONE).await?;
        }
        Ok(())
    }

    async fn replace_leader(&self, range: &Range, ended: NodeId) -> Result<(), Fatal<Types>> {
        let now = range.raft().server_metrics().borrow_watched().clone();
        if now.current_leader != Some(ended) {
            return Ok(());
        }
        tracing::info!(range = %range.id(), leader = %ended, "the leader has ended or is silent");
        // End the old leader's Raft lease, so that this node can vote for a successor. Do this on a learner too,
        // because it may have been promoted to a voter without knowing it yet.
        end_lease(range.raft(), now.vote).await?;
        let order = ElectionOrder::of(range.id(), now.membership_config.voter_ids(), ended, now.id);
        self.campaign(range, order).await
    }

    /// Stands for election in each of the time slots that `order` gives this node, for at most one lease duration.
    /// Stops once a new leader has committed an entry.
    ///
    /// Stopping as soon as an election is won would be too early. A candidate with a higher term but a shorter log may
    /// still depose the winner without being elected itself, which leaves the range without a leader again.
    pub(super) async fn campaign(&self, range: &Range, order: ElectionOrder) -> Result<(), Fatal<Types>> {
        let metrics = range.raft().server_metrics();
        let vote = || metrics.borrow_watched().vote;
        let start = Instant::now();
        let first = vote();
        let turns = async {
            let mut seen = first;
            for turn in order.turns() {
                sleep_until(start + turn).await;
                let now = vote();
                if now.committed && now != first {
                    let applied = range.raft().data_metrics().borrow_watched().last_applied;
                    if applied.is_some_and(|last| last.leader_id.term == now.leader_id.term) {
                        break;
                    }
                } else if now == seen || now.leader_id.voted_for == *range.raft().node_id() {
                    // This node stands for election, because it has voted for no other candidate since its previous
                    // turn. After such a vote, it skips one turn to give that candidate time to win.
                    let pre_vote = true;
                    range.raft().trigger().elect(pre_vote).await?;
                }
                seen = now;
            }
            Ok(())
        };
        timeout(self.inner.log.config.lease, turns).await.unwrap_or(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::elect_above;
    use super::super::tests::cluster::{RANGE, RaftCluster, Way, config, until};
    use super::super::{HostConfig, Start};
    use super::*;
    use storage::machine::Payload;

    /// A cluster whose ordinary elections begin after minutes.
    async fn slow_cluster() -> RaftCluster {
        let lease = Duration::from_secs(200);
        let cluster = RaftCluster::formed(3, HostConfig { lease, ..config() }, None).await;
        // A majority formed the cluster. The third member may still be behind.
        takes(&cluster, 1).await;
        let has_all = |id| !cluster.history(id).seen.lock().is_empty();
        until("both followers have caught up", || has_all(2) && has_all(3)).await;
        cluster
    }

    async fn takes(cluster: &RaftCluster, id: u128) {
        let number = 7u64.to_be_bytes().to_vec();
        cluster.range(id).propose(Payload::head(number)).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_whose_process_ended_is_not_waited_for() {
        let mut cluster = slow_cluster().await;
        takes(&cluster, 1).await;
        cluster.kill(1).await;
        let hosts = [2, 3].map(|id| cluster.host(id));
        join_all(hosts.map(|host| host.member_is_down(NodeId(1)))).await;
        let (leader, term) = cluster.led().await;
        assert!(leader != 1 && term > 1, "{leader} in {term}");
        takes(&cluster, leader).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_raised_term_does_not_wait_for_the_leases() {
        let cluster = slow_cluster().await;
        let raised = until("a later term", || cluster.leader().is_some_and(|(_, term)| term > 500));
        tokio::join!(cluster.host(1).raise_term(RANGE, 500), raised);
        takes(&cluster, 1).await;
    }

    /// Regression test: a follower that had not heard of its promotion kept the old leader's lease, and refused the
    /// vote that the other follower needed.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_follower_that_has_not_heard_of_its_promotion_votes_at_once() {
        let mut cluster = slow_cluster().await;
        let voters = |count| (1..=count).map(NodeId).collect();
        cluster.host(1).change_voters(RANGE, voters(2)).await.unwrap();
        takes(&cluster, 1).await;
        until("member 3 is a learner", || cluster.history(3).seen.lock().len() == 2).await;
        cluster.relays[&(NodeId(1), NodeId(3))].way.send_replace(Way::Cut);
        cluster.host(1).change_voters(RANGE, voters(3)).await.unwrap();
        cluster.kill(1).await;
        join_all([2, 3].map(|id| cluster.host(id).member_is_down(NodeId(1)))).await;
        takes(&cluster, cluster.led().await.0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_winner_that_is_deposed_before_its_first_commit_campaigns_again() {
        let mut cluster = slow_cluster().await;
        // Member 3 can vote, but its log stays behind.
        cluster.around(3, Way::Narrow);
        let large = Payload::new(vec![0; 8], [vec![0; 1 << 20].into()]);
        cluster.range(1).propose(large).await.unwrap();
        cluster.kill(1).await;
        cluster.relays[&(NodeId(1), NodeId(3))].way.send_replace(Way::Cut);
        let leader = || cluster.range(2).leadership().borrow().leader;
        let depose = async {
            until("member 2 is elected", || leader() == Some(NodeId(2))).await;
            // Lets some of member 2's turns pass.
            tokio::time::sleep(FIRST_TURN_TIME * 10).await;
            let term = || cluster.range(2).leadership().borrow().term;
            let won = term();
            cluster.range(3).raft().trigger().elect(false).await.unwrap();
            until("member 2 is deposed", || term() > won).await;
            cluster.relays[&(NodeId(2), NodeId(3))].way.send_replace(Way::Open);
        };
        tokio::join!(
            join_all([2, 3].map(|id| cluster.host(id).member_is_down(NodeId(1)))),
            depose
        );
        takes(&cluster, cluster.led().await.0).await;
    }

    /// Regression test: after a split vote, all followers waited for the election timeout.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn followers_campaign_again_after_a_split_vote() {
        let mut cluster = slow_cluster().await;
        takes(&cluster, 1).await;
        cluster.kill(1).await;
        // Neither follower can win until the connection between them is open again.
        cluster.around(2, Way::Cut);
        let hosts = [2, 3].map(|id| cluster.host(id));
        let rafts = [2, 3].map(|id| cluster.range(id).raft().clone());
        let split = async {
            for raft in &rafts {
                raft.trigger().elect(false).await.unwrap();
            }
            until("each votes for itself", || {
                let votes = rafts.each_ref().map(|raft| raft.server_metrics().borrow_watched().vote);
                votes.map(|vote| vote.leader_id.voted_for) == [2, 3].map(NodeId)
            })
            .await;
            cluster.around(2, Way::Open);
        };
        // Both followers learn that the leader is down before the vote is split.
        tokio::join!(join_all(hosts.map(|host| host.member_is_down(NodeId(1)))), split);
        let (leader, term) = cluster.led().await;
        assert!(leader != 1 && term > 2, "{leader} in {term}");
        takes(&cluster, leader).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_hand_over_to_a_member_that_ends_costs_no_election_timeout() {
        let mut cluster = slow_cluster().await;
        takes(&cluster, 1).await;
        cluster.kill(3).await;
        let host = cluster.host(1);
        let (moved, ()) = tokio::join!(host.transfer_leader(RANGE, NodeId(3)), host.member_is_down(NodeId(3)));
        assert!(moved.is_err());
        until("there is a leader of a later term", || {
            cluster.leader().is_some_and(|(_, term)| term > 1)
        })
        .await;
        takes(&cluster, cluster.led().await.0).await;
    }

    /// Regression test: writes waited for the timeouts of the transfer, although the range had a leader.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_transfer_ends_when_its_leader_is_elected_again() {
        let cluster = slow_cluster().await;
        let (_, term) = cluster.led().await;
        cluster.around(3, Way::Cut);
        let host = cluster.host(1);
        let range = cluster.range(1);
        let elect_again = async {
            until("the transfer has begun", || range.transfer_end().is_some()).await;
            assert!(elect_above(range.raft(), term + 1).await.unwrap());
            until("the transfer has ended", || range.transfer_end().is_none()).await;
        };
        let (moved, ()) = tokio::join!(host.transfer_leader(RANGE, NodeId(3)), elect_again);
        assert!(moved.is_err());
        takes(&cluster, cluster.led().await.0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn one_follower_cannot_depose_a_live_leader() {
        let cluster = slow_cluster().await;
        let led = cluster.led().await;
        let ended = cluster.host(2).member_is_down(NodeId(1));
        // Member 2 may stand for election several times during this wait.
        let _ = timeout(Duration::from_millis(1500), ended).await;
        takes(&cluster, 1).await;
        assert_eq!(cluster.led().await, led);
    }

    /// Regression test: the leader stayed silent for three more leases, and the follower could not replace it.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_without_a_quorum_stands_again_when_a_voter_returns() {
        let mut cluster = RaftCluster::formed(2, config(), None).await;
        cluster.write(1, 0).await;
        let (leader, _) = cluster.led().await;
        let follower = 3 - leader;
        cluster.kill(follower).await;
        let range = cluster.range(leader);
        let term = || range.raft().server_metrics().borrow_watched().vote.leader_id.term;
        until("the quorum is lost", || {
            let acknowledged = range.raft().data_metrics().borrow_watched().last_quorum_acked;
            acknowledged.is_some_and(|at| at.into_inner().elapsed() >= config().lease)
        })
        .await;
        let before = term();

        cluster.host(leader).member_responds(NodeId(9)).await;
        assert_eq!(term(), before, "a member without a vote changes nothing");
        cluster.host(leader).member_responds(NodeId(follower)).await;
        until("the leader has resigned", || term() > before).await;
        cluster.start(follower, Start::Restart).await;
        cluster.write(1, 0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_leader_with_a_quorum_stays_when_a_voter_returns() {
        let cluster = slow_cluster().await;
        let led = cluster.led().await;
        cluster.host(1).member_responds(NodeId(2)).await;
        takes(&cluster, 1).await;
        assert_eq!(cluster.led().await, led);
    }

    #[test]
    fn followers_campaign_in_turns() {
        let voters = || [5, 3, 9].map(NodeId).into_iter();
        let order = |range, me| ElectionOrder::of(RangeId(range), voters(), NodeId(3), NodeId(me));
        for range in 0..4 {
            let first = [5, 9].map(|me| order(range, me).turns().next());
            assert_ne!(first[0], first[1], "range {range}");
        }
        assert_ne!(order(0, 5).position, order(1, 5).position);
        // In each round the candidates stand one after the other, and the gap between them grows.
        let turns = [5, 9].map(|me| order(0, me).turns());
        let [mut one, mut other] = turns;
        let rounds: Vec<_> = std::iter::from_fn(|| Some([one.next()?, other.next()?])).collect();
        assert!(rounds.iter().flatten().is_sorted());
        assert!(
            rounds
                .iter()
                .map(|[one, other]| *other - *one)
                .is_sorted_by(|a, b| a < b)
        );
    }
}
