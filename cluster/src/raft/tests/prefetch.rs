//! Snapshots whose records arrive late, or never.

use super::cluster::{RANGE, RaftCluster, config, until};
use super::replicated::with_third_behind_the_log;
use crate::liveness::Evidence;
use crate::raft::{HostConfig, Start};
use openraft::async_runtime::watch::WatchReceiver;
use storage::ids::NodeId;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_member_that_cannot_fetch_a_snapshot_gives_up_and_votes() {
    let mut cluster = with_third_behind_the_log().await;
    let saved = cluster.history(3).saved.clone();
    saved.lock().prefetches = true;
    cluster.start(3, Start::Restart).await;
    until("member 3 gets a second snapshot", || saved.lock().offered > 1).await;
    let (sender, _) = cluster.led().await;
    let other = 3 - sender;
    cluster.kill(sender).await;
    for survivor in [other, 3] {
        cluster
            .host(survivor)
            .liveness()
            .observe(NodeId(sender), Evidence::ProcessEnded);
    }
    until("member 3 elects a leader", || {
        cluster.host(other).progress(RANGE).is_some()
    })
    .await;
    assert_eq!(saved.lock().installed, 0);
    cluster.history(other).saved.lock().serves = true;
    cluster.write(1, 10).await;
    cluster.agree().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_keeps_the_entries_after_a_snapshot_in_flight() {
    let config = HostConfig {
        keep_bytes: 0,
        log_span: 1 << 30,
        ..config()
    };
    let mut cluster = RaftCluster::new(2, config, None).await;
    cluster.start(1, Start::Bootstrap).await;
    cluster.write(60, 8000).await;
    let metrics = cluster.range(1).raft().data_metrics();
    until("the log is purged", || metrics.borrow_watched().purged.is_some()).await;
    cluster.history(1).saved.lock().serves = true;
    let saved = cluster.history(2).saved.clone();
    saved.lock().prefetches = true;
    cluster.start(2, Start::Join).await;
    cluster.host(2).set_reassignment_rate(Some(0));
    cluster.host(1).add_learner(RANGE, NodeId(2)).await.unwrap();
    until("member 2 gets a snapshot", || saved.lock().offered > 0).await;
    for _ in 0..2 {
        let before = metrics.borrow_watched().last_log;
        cluster.write(60, 8000).await;
        until("a checkpoint", || metrics.borrow_watched().snapshot > before).await;
    }
    cluster.host(2).set_reassignment_rate(None);
    cluster.agree().await;
    assert_eq!(saved.lock().installed, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefetch_begins_with_a_checkpoint() {
    let mut cluster = RaftCluster::new(1, HostConfig::default(), None).await;
    cluster.start(1, Start::Bootstrap).await;
    cluster.write(1, 10).await;
    let range = cluster.range(1);
    let snapshot = range.raft().get_snapshot().await.unwrap().unwrap();
    let vote = range.raft().metrics().borrow_watched().vote;
    range.prefetch(vote, &snapshot).await.unwrap();
    let saved = range.raft().data_metrics().borrow_watched().snapshot;
    assert_eq!(saved, snapshot.meta.last_log_id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_snapshot_that_keeps_failing_is_reported_until_it_succeeds() {
    let mut cluster = with_third_behind_the_log().await;
    cluster.history(3).saved.lock().prefetches = true;
    cluster.start(3, Start::Restart).await;
    let reported = || Vec::from_iter([1, 2].into_iter().flat_map(|id| cluster.host(id).failures().repeated()));
    until("the leader reports the snapshot", || !reported().is_empty()).await;
    let failure = &reported()[0];
    assert_eq!(
        failure.work,
        format!("send a snapshot of range {RANGE} to {}", NodeId(3))
    );
    assert!(
        failure.reason.contains("no member delivers the records; "),
        "{failure:?}"
    );
    cluster.history(1).saved.lock().serves = true;
    cluster.agree().await;
    until("the report ends", || reported().is_empty()).await;
}
