//! A follower that learns of commits outside Raft.

use super::*;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendError, AppendResult};
use storage::machine::LogIndex;

const LEADER: NodeId = NodeId(1);

fn id(index: u64) -> wal::LogId {
    wal::LogId { term: 3, index }
}

/// Sends a membership and commands 1 to 4 from the leader of `term`, which has committed them up to `commit`.
async fn replicate(range: &Range, term: u64, commit: u64) -> AppendResult<Types> {
    let voters = [LEADER, *range.raft().node_id()];
    let members = openraft::Membership::new_with_defaults(vec![voters.into()], voters);
    let commands = (0..4).map(|n| EntryPayload::Normal(command(n)));
    let payloads = std::iter::once(EntryPayload::Membership(members)).chain(commands);
    let entries = payloads.zip(0..).map(|(payload, index)| Entry {
        log_id: to_raft(id(index)),
        payload,
    });
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(term, LEADER),
        prev_log_id: None,
        entries: entries.collect(),
        leader_commit: Some(to_raft(id(commit))),
    };
    range.raft().append_entries(request).await.unwrap()
}

/// A follower in term 3 that has applied the first of four commands.
async fn follower() -> (RangeHost, Range, MachineHistory) {
    let host = open(&MemoryFs::new(1), small()).await;
    let history = MachineHistory::default();
    let range = host.start(RangeId(1), history.machine(), Start::Join).await.unwrap();
    replicate(&range, 3, 1).await.unwrap();
    range.raft().wait(None).applied_index(Some(1), "").await.unwrap();
    (host, range, history)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_applies_a_commit_that_raft_has_not_reported() {
    let (_host, range, history) = follower().await;
    assert!(range.apply_up_to(id(3)).await);
    history.check(3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_were_applied_without_a_leader_are_not_applied_again() {
    let (host, range, history) = follower().await;
    range.apply_without_leader(id(3), 3).await.unwrap();
    history.check(3);
    for (commit, applied) in [(2, 3), (4, 4)] {
        replicate(&range, 4, commit).await.unwrap();
        assert!(range.wait_applied(LogIndex(commit)).await);
        history.check(applied as usize);
        assert_eq!(host.group(RangeId(1)).state().committed, Some(id(applied)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_entry_at_the_committed_index_is_not_applied() {
    let (_host, range, history) = follower().await;
    let committed = wal::LogId { term: 4, index: 3 };
    range.apply_without_leader(committed, 4).await.unwrap();
    history.check(1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_cannot_replace_entries_that_were_applied_without_a_leader() {
    let (_host, range, history) = follower().await;
    range.apply_without_leader(id(3), 5).await.unwrap();
    history.check(3);
    let response = replicate(&range, 4, 1).await;
    assert!(matches!(response, Err(AppendError::HigherVote(_))), "{response:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_lets_raft_purge_only_what_raft_has_applied() {
    let (host, range, history) = follower().await;
    range.apply_without_leader(id(3), 3).await.unwrap();
    range.request_checkpoint().await;
    let covered = || range.raft().data_metrics().borrow_watched().snapshot;
    until("a checkpoint is taken", || covered().is_some()).await;
    assert_eq!(covered(), Some(to_raft(id(1))));

    host.stop(RangeId(1)).await.unwrap();
    let range = host.start(RangeId(1), history.machine(), Start::Restart).await.unwrap();
    history.check(3);
    replicate(&range, 4, 4).await.unwrap();
    assert!(range.wait_applied(LogIndex(4)).await);
    history.check(4);
}
