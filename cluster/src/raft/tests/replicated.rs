//! Ranges with several members.

use super::MachineHistory;
use super::cluster::{RANGE, RaftCluster, Way, config, numbers, until};
use crate::peer::tests::CertificateAuthority;
use crate::raft::synthetic::skip_to_term;
use crate::raft::{ChangeError, HostConfig, ProposeError, RangeHost, Start};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::{NodeId, RangeId};
use storage::machine::Payload;
use uuid::Uuid;

/// A cluster of three members with 70 commands. The third member is stopped, and will need a snapshot.
pub(super) async fn with_third_behind_the_log() -> RaftCluster {
    let config = HostConfig {
        keep_bytes: 64 << 10,
        ..config()
    };
    let mut cluster = RaftCluster::formed(3, config, None).await;
    cluster.write(10, 10).await;
    cluster.agree().await;
    cluster.kill(3).await;
    cluster.write(60, 8000).await;
    cluster.dropped(3, 50).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_form_from_one_over_tls_and_hold_the_same() {
    let mut cluster = RaftCluster::new(3, config(), Some(CertificateAuthority::new())).await;
    cluster.start(1, Start::Bootstrap).await;
    cluster.write(50, 100).await;
    for id in [2, 3] {
        cluster.start(id, Start::Join).await;
        let too_soon = cluster.host(1).change_voters(RANGE, [1, id].map(NodeId).into()).await;
        assert_eq!(too_soon, Err(ChangeError::NoLearner(NodeId(id))));
        cluster.host(1).add_learner(RANGE, NodeId(id)).await.unwrap();
    }
    let voters: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
    cluster.host(1).change_voters(RANGE, voters.clone()).await.unwrap();
    let members = cluster.host(1).progress(RANGE).unwrap().members;
    assert!(members.keys().eq(&voters) && members.values().all(|member| member.voter));
    cluster.write(50, 100).await;
    cluster.agree().await;
    until("all are known to be level", || {
        let progress = cluster.host(1).progress(RANGE).unwrap();
        progress.members.len() == 3
            && progress
                .members
                .values()
                .all(|member| member.voter && member.lag_bytes == 0)
    })
    .await;
    assert_eq!(cluster.host(2).progress(RANGE), None);
    let refused = cluster.host(2).add_learner(RANGE, NodeId(3)).await;
    let leader = Some(NodeId(1));
    assert_eq!(refused, Err(ChangeError::NotLeader { range: RANGE, leader }));

    // One member leaves again.
    cluster
        .host(1)
        .change_voters(RANGE, [1, 2].map(NodeId).into())
        .await
        .unwrap();
    cluster.host(1).remove_learner(RANGE, NodeId(3)).await.unwrap();
    cluster.host(3).forget(RANGE).await.unwrap();
    assert!(cluster.host(3).ranges_in_log().is_empty());
    cluster.write(10, 100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let mut cluster = RaftCluster::formed(3, config(), None).await;
    let mut terms = BTreeMap::new();
    for is_reported in [false, true] {
        cluster.write(20, 2000).await;
        let (leader, term) = cluster.led().await;
        assert_eq!(*terms.entry(term).or_insert(leader), leader, "one leader a term");
        if is_reported {
            cluster.kill_and_report(leader).await;
        } else {
            cluster.kill(leader).await;
        }
        cluster.write(20, 2000).await;
        let (next, term) = cluster.led().await;
        assert_eq!(*terms.entry(term).or_insert(next), next, "one leader a term");
        assert_ne!(leader, next);
        cluster.start(leader, Start::Restart).await;
        cluster.write(20, 10).await;
        cluster.agree().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_down_catches_up_from_the_log() {
    let mut cluster = RaftCluster::formed(3, config(), None).await;
    cluster.write(10, 10).await;
    let (leader, _) = cluster.led().await;
    let follower = leader % 3 + 1;
    cluster.kill(follower).await;
    // Writes enough data for several checkpoints.
    cluster.write(60, 8000).await;
    cluster.start(follower, Start::Restart).await;
    cluster.agree().await;
    assert_eq!(cluster.history(follower).saved.lock().installed, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_further_behind_than_the_log_begins_from_a_snapshot() {
    let config = HostConfig {
        keep_bytes: 64 << 10,
        ..config()
    };
    let mut cluster = RaftCluster::formed(3, config, None).await;
    cluster.write(10, 10).await;
    let (leader, _) = cluster.led().await;
    let follower = leader % 3 + 1;
    cluster.kill(follower).await;
    cluster.write(60, 8000).await;
    cluster.dropped(follower, 50).await;
    cluster.start(follower, Start::Restart).await;
    cluster.agree().await;
    assert!(cluster.history(follower).saved.lock().installed > 0);
    // Data from the snapshot survives a crash.
    cluster.write(10, 10).await;
    cluster.kill(follower).await;
    cluster.start(follower, Start::Restart).await;
    cluster.write(10, 10).await;
    cluster.agree().await;
}

/// Regression test: a new replica was sent the log instead of a snapshot, so the reassignment rate did not limit the
/// transfer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_of_a_young_range_begins_from_a_snapshot() {
    let mut cluster = RaftCluster::new(2, HostConfig::default(), None).await;
    cluster.start(1, Start::Bootstrap).await;
    cluster.write(3, 500_000).await;
    cluster.start(2, Start::Join).await;
    cluster.host(1).add_learner(RANGE, NodeId(2)).await.unwrap();
    cluster.agree().await;
    assert!(cluster.history(2).saved.lock().installed > 0);
}

/// Kills the sender of a snapshot while the receiver fetches its records. The remaining member that has the records is
/// `later_terms` terms ahead of the sender.
async fn lose_the_sender_of_a_snapshot(later_terms: u64) {
    let mut cluster = with_third_behind_the_log().await;
    cluster.write(1, 10).await;
    let (sender, term) = cluster.led().await;
    let other = 3 - sender;
    // The killed member keeps the last entry, but forgets that the entry is committed.
    cluster.kill(other).await;
    cluster.history(other).saved.lock().serves = true;
    cluster.history(3).saved.lock().fetches = true;
    cluster.start(3, Start::Restart).await;
    until("member 3 fetches", || cluster.history(3).saved.lock().installed > 0).await;
    cluster.kill(sender).await;
    cluster.around(other, Way::Cut);
    cluster.start(other, Start::Restart).await;
    skip_to_term(cluster.range(other).raft(), term + later_terms)
        .await
        .unwrap();
    cluster.around(other, Way::Open);
    cluster.write(1, 10).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_installed_although_only_its_dead_sender_knew_the_commit() {
    lose_the_sender_of_a_snapshot(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_installed_although_only_a_member_in_a_later_term_has_its_records() {
    lose_the_sender_of_a_snapshot(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_installed_although_only_a_former_leader_has_its_records() {
    let mut cluster = with_third_behind_the_log().await;
    cluster.write(1, 10).await;
    let (former, _) = cluster.led().await;
    let sender = 3 - former;
    let applied = |id| cluster.history(id).seen.lock().len();
    until("both know the commit", || applied(sender) == applied(former)).await;
    // The former leader forgets that the last entry is committed, and never hears from the next leader.
    cluster.kill_and_report(former).await;
    cluster.history(former).saved.lock().serves = true;
    cluster.history(3).saved.lock().fetches = true;
    cluster.start(3, Start::Restart).await;
    until("member 3 fetches", || cluster.history(3).saved.lock().installed > 0).await;
    cluster.kill_and_report(sender).await;
    cluster.start(former, Start::Restart).await;
    cluster.write(1, 10).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_records_of_a_snapshot_are_not_requested_from_a_member_that_is_down() {
    let mut cluster = with_third_behind_the_log().await;
    cluster.history(2).saved.lock().serves = true;
    cluster.history(3).saved.lock().fetches = true;
    let has_all = |id| cluster.history(id).seen.lock().len() >= 70;
    until("member 2 has all commands", || has_all(2)).await;
    cluster.around(3, Way::Cut);
    cluster.start(3, Start::Restart).await;
    cluster
        .host(3)
        .liveness()
        .observe(NodeId(1), crate::liveness::Evidence::ProcessEnded);
    cluster.around(3, Way::Open);
    let requested = |id| cluster.history(id).saved.lock().requested_chunks;
    until("member 3 fetches", || requested(2) > 0).await;
    assert_eq!(requested(1), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_purges_the_log_kept_for_a_lagging_follower() {
    let mut cluster = RaftCluster::formed(3, config(), None).await;
    cluster.write(10, 10).await;
    let (leader, _) = cluster.led().await;
    let follower = leader % 3 + 1;
    cluster.kill(follower).await;
    // The log is kept for the stopped follower, though only a small part of it. Then the other members run out of
    // space.
    cluster.write(60, 8000).await;
    for (_, member) in cluster.members.iter().filter(|(id, _)| id.0 != follower) {
        member.files.set_capacity(member.files.used() + (16 << 10));
    }
    cluster.write(20, 8000).await;
    cluster.dropped(follower, 50).await;
    cluster.start(follower, Start::Restart).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_cut_off_acknowledges_nothing_and_follows_when_it_is_back() {
    let mut cluster = RaftCluster::formed(3, config(), None).await;
    cluster.write(50, 100).await;
    let (old, term) = cluster.led().await;
    cluster.around(old, Way::Cut);
    let range = cluster.range(old);
    let orphan = tokio::spawn(async move { range.propose(Payload::head(u64::MAX.to_be_bytes().to_vec())).await });
    until("another leads", || cluster.leader().is_some_and(|(_, now)| now > term)).await;
    cluster.write(50, 100).await;
    cluster.around(old, Way::Open);
    let orphan = orphan.await.unwrap();
    assert!(
        matches!(orphan, Err(ProposeError::Unknown(_) | ProposeError::NotLeader { .. })),
        "{orphan:?}"
    );
    cluster.write(10, 10).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_and_back() {
    let mut cluster = RaftCluster::formed(3, config(), None).await;
    cluster.write(50, 100).await;
    let (mut leader, _) = cluster.led().await;
    for _ in 0..3 {
        let to = leader % 3 + 1;
        let handed = async {
            // The transfer is repeated if a busy machine was too slow for it.
            while leader != to {
                let outcome = cluster.host(leader).transfer_leader(RANGE, NodeId(to)).await;
                assert!(
                    !matches!(outcome, Err(ChangeError::Invalid(_) | ChangeError::Fatal(_))),
                    "{outcome:?}"
                );
                (leader, _) = cluster.led().await;
            }
        };
        let handed = tokio::time::timeout(Duration::from_secs(90), handed).await;
        assert!(handed.is_ok(), "leadership was not transferred");
        cluster.write(20, 100).await;
    }
    cluster.agree().await;
    let stranger = cluster.host(leader).transfer_leader(RANGE, NodeId(9)).await;
    assert!(matches!(stranger, Err(ChangeError::Invalid(_))), "{stranger:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_after_a_failed_leader_transfer() {
    // Raft's own timer would end the transfer only after minutes.
    let lease = Duration::from_secs(200);
    let mut cluster = RaftCluster::formed(3, HostConfig { lease, ..config() }, None).await;
    cluster.write(10, 10).await;
    let (leader, term) = cluster.led().await;
    let successor = leader % 3 + 1;
    // The successor is up to date but becomes unreachable. A leader that has begun a transfer accepts no commands.
    cluster.around(successor, Way::Cut);
    let raft = cluster.range(leader).raft().clone();
    raft.trigger().transfer_leader(NodeId(successor)).await.unwrap();
    crate::raft::synthetic::resign(&raft, term).await.unwrap();
    cluster.write(10, 10).await;
    cluster.around(successor, Way::Open);
    cluster.agree().await;
}

/// Regression test: the forged vote named the former leader, which then kept its old leadership, and stood for no
/// further election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_leader_steps_down_when_it_sees_the_vote_of_one_that_has_resigned() {
    let mut cluster = RaftCluster::formed(2, config(), None).await;
    let (leader, term) = cluster.led().await;
    // Puts the other member into the state that it would have after leading the next term and resigning.
    let other = cluster.range(leader % 2 + 1);
    crate::raft::synthetic::skip_to_term(other.raft(), term + 2)
        .await
        .unwrap();
    until("a leader of a later term", || {
        cluster.leader().is_some_and(|(_, now)| now > term + 2)
    })
    .await;
    cluster.write(10, 10).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_continues_in_a_raised_term() {
    let mut cluster = RaftCluster::formed(3, config(), None).await;
    cluster.write(10, 10).await;
    let (leader, _) = cluster.led().await;
    cluster.host(leader).raise_term(RANGE, 500).await;
    until("a leader of a later term", || {
        cluster.leader().is_some_and(|(_, term)| term > 500)
    })
    .await;
    cluster.write(10, 10).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_term_is_raised_also_if_it_equals_the_minimum() {
    let cluster = RaftCluster::formed(3, config(), None).await;
    let (leader, before) = cluster.led().await;
    cluster.host(leader).raise_term(RANGE, before).await;
    until("a leader of a later term", || {
        cluster.leader().is_some_and(|(_, term)| term > before)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_takes_no_bulk_still_hears_the_leader() {
    let config = HostConfig {
        lease: Duration::from_secs(2),
        ..config()
    };
    let mut cluster = RaftCluster::formed(3, config, None).await;
    cluster.write(10, 10).await;
    let (leader, term) = cluster.led().await;
    let slow = leader % 3 + 1;
    let way = cluster.relays[&(NodeId(leader), NodeId(slow))].way.clone();
    way.send_replace(Way::Narrow);
    cluster.write(60, 200 << 10).await;
    let host = cluster.host(leader);
    let member = |host: &RangeHost| host.progress(RANGE).unwrap().members[&NodeId(slow)];
    assert!(member(host).lag_bytes > 1 << 20, "{:?}", member(host));
    // Waits longer than the election timeout of a follower.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let seen = *cluster.range(slow).leadership().borrow();
    assert_eq!((seen.leader, seen.term), (Some(NodeId(leader)), term));
    assert_eq!(cluster.led().await, (leader, term));
    assert!(member(host).silent_for.is_some());
    way.send_replace(Way::Open);
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_can_not_keep_up_does_not_make_the_log_grow_for_ever() {
    let config = HostConfig {
        log_span: 64 << 10,
        keep_bytes: 64 << 10,
        ..config()
    };
    let mut cluster = RaftCluster::formed(3, config, None).await;
    cluster.write(10, 10).await;
    let (leader, _) = cluster.led().await;
    let slow = leader % 3 + 1;
    let ways = cluster.relays.iter().filter(|((_, to), _)| to.0 == slow);
    let ways: Vec<_> = ways.map(|(_, relay)| relay.way.clone()).collect();
    ways.iter().for_each(|way| {
        way.send_replace(Way::Narrow);
    });
    cluster.write(40, 20_000).await;
    cluster.dropped(slow, 40).await;
    ways.iter().for_each(|way| {
        way.send_replace(Way::Open);
    });
    cluster.agree().await;
    assert!(cluster.history(slow).saved.lock().installed > 0);
}

/// Regression test: followers kept the last entries of each range, however old. Beside a busy range, a range with few
/// writes then kept the whole write-ahead log from being released.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_with_few_writes_does_not_make_the_log_grow_for_ever() {
    const SLOW: RangeId = RangeId(2);
    let config = HostConfig {
        log_span: 256 << 10,
        keep_bytes: 256 << 10,
        ..config()
    };
    let limit = 2 * (config.log_span + config.keep_bytes);
    let mut cluster = RaftCluster::formed(3, config, None).await;
    for (id, how) in [(1, Start::Bootstrap), (2, Start::Join), (3, Start::Join)] {
        let machine = MachineHistory::default().machine();
        cluster.host(id).start(SLOW, machine, how).await.unwrap();
        if id > 1 {
            cluster.host(1).add_learner(SLOW, NodeId(id)).await.unwrap();
        }
    }
    let voters = [1, 2, 3].map(NodeId).into();
    cluster.host(1).change_voters(SLOW, voters).await.unwrap();
    for _ in 0..40 {
        let slow = cluster.host(1).range(SLOW).unwrap();
        slow.propose(Payload::head(vec![7])).await.unwrap();
        cluster.write(10, 8000).await;
    }
    for id in 1..=3 {
        let span = || cluster.host(id).wal().span();
        until(&format!("member {id} has purged its log"), || span() <= limit).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_another_store_gets_no_data() {
    let mut cluster = RaftCluster::new(2, config(), None).await;
    cluster.start(1, Start::Bootstrap).await;
    cluster.write(10, 10).await;
    let store = std::mem::replace(&mut cluster.store, Uuid::new_v4());
    cluster.start(2, Start::Join).await;
    cluster.host(1).add_learner(RANGE, NodeId(2)).await.unwrap();
    cluster.write(10, 10).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(numbers(cluster.history(2)).is_empty());
    assert_eq!(
        cluster.host(1).progress(RANGE).unwrap().members[&NodeId(2)].matched,
        None
    );
    // Once the member belongs to the correct store, it gets the data.
    cluster.kill(2).await;
    cluster.store = store;
    cluster.start(2, Start::Join).await;
    cluster.agree().await;
}
