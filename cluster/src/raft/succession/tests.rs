//! Tests of elections, with real Raft groups.

use super::super::tests::cluster::{RANGE, RaftCluster, Way, config, until};
use super::super::{HostConfig, Start, to_raft};
use super::*;
use crate::liveness::Evidence;
use storage::machine::Payload;
use storage::wal;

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

fn report_ended(cluster: &RaftCluster, ended: u128, observers: &[u128]) {
    for observer in observers {
        cluster
            .host(*observer)
            .liveness()
            .observe(NodeId(ended), Evidence::ProcessEnded);
    }
}

async fn takes(cluster: &RaftCluster, id: u128) {
    let number = 7u64.to_be_bytes().to_vec();
    cluster.range(id).propose(Payload::head(number)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_process_ended_is_not_waited_for() {
    let mut cluster = slow_cluster().await;
    takes(&cluster, 1).await;
    cluster.kill_and_report(1).await;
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
    cluster.kill_and_report(1).await;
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
    report_ended(&cluster, 1, &[2, 3]);
    until("member 2 is elected", || leader() == Some(NodeId(2))).await;
    // Lets some of member 2's turns pass.
    tokio::time::sleep(TURN_TIME * 10).await;
    let term = || cluster.range(2).leadership().borrow().term;
    let won = term();
    cluster.range(3).raft().trigger().elect(false).await.unwrap();
    until("member 2 is deposed", || term() > won).await;
    cluster.relays[&(NodeId(2), NodeId(3))].way.send_replace(Way::Open);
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
    let rafts = [2, 3].map(|id| cluster.range(id).raft().clone());
    report_ended(&cluster, 1, &[2, 3]);
    for raft in &rafts {
        raft.trigger().elect(false).await.unwrap();
    }
    until("each votes for itself", || {
        let votes = rafts.each_ref().map(|raft| raft.server_metrics().borrow_watched().vote);
        votes.map(|vote| vote.leader_id.voted_for) == [2, 3].map(NodeId)
    })
    .await;
    cluster.around(2, Way::Open);
    let (leader, term) = cluster.led().await;
    assert!(leader != 1 && term > 2, "{leader} in {term}");
    takes(&cluster, leader).await;
}

/// Regression test: on slow disks, two candidates kept interrupting each other's elections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_refuses_pre_votes_while_a_voter_syncs_its_vote() {
    let mut cluster = slow_cluster().await;
    cluster.kill(1).await;
    // Raft handles no message while it syncs a vote. Member 3 stands still in the same way, until the test ends.
    let (_until_end, ended) = std::sync::mpsc::channel::<()>();
    let stand_still = move |_: &_| tokio::task::block_in_place(|| ended.iter().for_each(drop));
    cluster.range(3).raft().external_request(stand_still).await.unwrap();
    let candidate = cluster.range(2);
    candidate.raft().runtime_config().elect(false);
    report_ended(&cluster, 1, &[2]);
    // Member 2 stands for election as if its own sync had taken a minute.
    let term = candidate.saved_vote().leader_id.term + 1;
    let vote = Vote::new(term, NodeId(2));
    let requests = &candidate.state().vote_requests;
    requests.note_pre_vote(vote, Instant::now() - Duration::from_secs(60));
    candidate.raft().trigger().elect(false).await.unwrap();
    until("member 2 waits for member 3", || {
        candidate.saved_vote() == vote && requests.awaited_voters(vote) == [NodeId(3)]
    })
    .await;

    let last = to_raft(wal::LogId { term, index: u64::MAX });
    let rival = VoteRequest::new(Vote::new(term + 1, NodeId(1)), Some(last));
    assert!(!candidate.pre_vote(rival.clone()).await.unwrap().vote_granted);
    report_ended(&cluster, 3, &[2]);
    assert!(candidate.pre_vote(rival).await.unwrap().vote_granted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_to_a_member_that_syncs_nothing_holds_up_no_write() {
    let cluster = slow_cluster().await;
    let led = cluster.led().await;
    cluster.around(3, Way::Cut);
    let write = async {
        takes(&cluster, 1).await;
        report_ended(&cluster, 3, &[1]);
    };
    let (transferred, ()) = futures::join!(cluster.host(1).transfer_leader(RANGE, NodeId(3)), write);
    assert!(transferred.is_err());
    assert_eq!(cluster.led().await, led);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_follower_cannot_depose_a_live_leader() {
    let cluster = slow_cluster().await;
    let led = cluster.led().await;
    for follower in [2, 3] {
        report_ended(&cluster, 1, &[follower]);
        // The follower stands for election several times during this wait.
        sleep(MAX_PAUSE).await;
        cluster
            .host(follower)
            .liveness()
            .observe(NodeId(1), Evidence::Connected);
        sleep(MAX_PAUSE).await;
    }
    takes(&cluster, 1).await;
    assert_eq!(cluster.led().await, led);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_restarts_unnoticed_is_not_waited_for() {
    let mut cluster = slow_cluster().await;
    cluster.kill(1).await;
    cluster.start(1, Start::Restart).await;
    takes(&cluster, cluster.led().await.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_stuck_while_its_leases_continue_is_replaced() {
    let cluster = RaftCluster::formed(3, HostConfig::default(), None).await;
    let (stuck, term) = cluster.led().await;
    let follower = stuck % 3 + 1;
    cluster.host(stuck).stop(RANGE).await.unwrap();
    until("another member leads", || {
        let now = *cluster.range(follower).leadership().borrow();
        now.term > term && now.leader.is_some()
    })
    .await;
    assert!(cluster.host(follower).liveness().down().is_empty());
}

#[test]
fn followers_campaign_in_turns() {
    let turns = |range| [5, 9].map(|me| turn(RangeId(range), [5, 9].map(NodeId).into(), NodeId(me)));
    assert_eq!([turns(0), turns(1)], [[0, 1], [1, 0]]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_pre_vote_of_the_leader_is_forgotten() {
    let cluster = slow_cluster().await;
    let (_, term) = cluster.led().await;
    let follower = cluster.range(2);
    let delayed = VoteRequest::new(Vote::new(term + 1, NodeId(1)), None);
    follower.pre_vote(delayed).await.unwrap();
    until("the follower trusts its leader again", || follower.trusts_leader()).await;
    assert_eq!(cluster.led().await, (1, term));
}
