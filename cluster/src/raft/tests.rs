//! Tests of ranges with one voter, on a simulated file system that can crash.

pub(crate) mod cluster;
mod commits;
mod journal;
mod log_store;
mod merging;
mod prefetch;
mod replicated;

pub(crate) use journal::MachineHistory;

use super::*;
use cluster::until;
use journal::{NEWER, Saved};
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, Snapshot};
use std::path::Path;
use std::sync::Arc;
use storage::fs::{Disk, FileSystem, MemoryFs};
use storage::ids::{NodeId, RangeId};
use storage::wal::{self, WalConfig};

fn how(round: usize) -> Start {
    match round {
        0 => Start::Bootstrap,
        _ => Start::Restart,
    }
}

fn small() -> HostConfig {
    HostConfig {
        wal: WalConfig {
            segment_bytes: 64 << 10,
            cache_bytes: 16 << 10,
            headroom: 64 << 10,
            ..WalConfig::default()
        },
        checkpoint_bytes: 128 << 10,
        ..HostConfig::default()
    }
}

async fn open(files: &MemoryFs, config: HostConfig) -> RangeHost {
    let files = files.for_process();
    RangeHost::open(files, Path::new("/wal"), NodeId(7), config)
        .await
        .unwrap()
}

fn command(n: usize) -> Payload {
    Payload::new(
        n.to_be_bytes().to_vec(),
        [Bytes::from(vec![n as u8; n % 300]), Bytes::from_static(b"tail")],
    )
}

fn whole(n: usize) -> Vec<u8> {
    let Payload { head, parts, .. } = command(n);
    [head.to_vec(), parts.concat()].concat()
}

/// Submits one command for each number, in order, and waits for all results.
async fn propose(range: &Range, numbers: std::ops::Range<usize>) {
    let mut responses = std::collections::VecDeque::new();
    for n in numbers {
        responses.push_back((n, range.submit(command(n)).await.unwrap()));
        if responses.len() > 200 {
            let (n, response) = responses.pop_front().unwrap();
            assert_eq!(response.await.unwrap().response, (n + 1).to_string());
        }
    }
    for (n, response) in responses {
        assert_eq!(response.await.unwrap().response, (n + 1).to_string());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn work_on_a_whole_state_stops_no_other_task() {
    let host = open(&MemoryFs::new(1), small()).await;
    let history = MachineHistory::default();
    let range = host
        .start(RangeId(1), history.machine(), Start::Bootstrap)
        .await
        .unwrap();
    propose(&range, 0..1).await;
    history.saved.lock().snapshot_blocks = true;
    range.raft().get_snapshot().await.unwrap();
    assert!(!history.saved.lock().snapshot_blocks);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_proposed_is_there_after_each_restart() {
    let files = MemoryFs::new(1);
    let history = MachineHistory::default();
    let mut terms = Vec::new();
    for round in 0..4 {
        let host = open(&files, small()).await;
        let range = host.start(RangeId(3), history.machine(), how(round)).await.unwrap();
        let leadership = *range.leadership().borrow();
        assert!(leadership.serves_here && leadership.leader == Some(NodeId(7)));
        terms.push(leadership.term);
        range.read_barrier().await.unwrap();
        history.check(round * 2500);
        propose(&range, round * 2500..(round + 1) * 2500).await;
        assert!(host.fatal().borrow().is_none());
        if round % 2 == 0 {
            host.shutdown().await;
        } else {
            files.crash();
        }
    }
    assert!(terms.is_sorted_by(|a, b| a < b), "{terms:?}");
    assert!(
        history.saved.lock().marker.is_some(),
        "checkpoints must have been taken"
    );
    assert!(
        files.used() < 64 * (64 << 10),
        "the log must have been purged: {}",
        files.used()
    );
}

/// Regression test: a range could be given up while its survivor was starting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_not_started_yet_may_be_a_voter() {
    let files = MemoryFs::new(1);
    let host = open(&files, small()).await;
    let range = host.start(RangeId(3), MachineHistory::default().machine(), Start::Bootstrap);
    propose(&range.await.unwrap(), 0..1).await;
    files.crash();
    let host = open(&files, small()).await;
    assert_eq!(Vec::from_iter(host.voting_replicas()), [RangeId(3)]);
}

/// Regression test: when a start was cancelled, Raft kept running on a closed log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_start_completes() {
    let host = open(&MemoryFs::new(1), small()).await;
    let start = host.start(RangeId(3), MachineHistory::default().machine(), Start::Bootstrap);
    let _ = futures::poll!(Box::pin(start));
    until("the range runs", || host.range(RangeId(3)).is_some()).await;
    host.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_on_a_real_disk_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let history = MachineHistory::default();
    for round in 0..2 {
        let host = RangeHost::open(Arc::new(Disk), dir.path(), NodeId(1), HostConfig::default())
            .await
            .unwrap();
        let range = host.start(RangeId(1), history.machine(), how(round)).await.unwrap();
        propose(&range, round * 5000..(round + 1) * 5000).await;
        assert_eq!(history.seen.lock().len(), (round + 1) * 5000);
        host.shutdown().await;
        let late = range.propose(command(0)).await;
        assert!(late.is_err(), "{late:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_ranges_share_the_log() {
    let files = MemoryFs::new(2);
    let histories: Vec<MachineHistory> = (0..5).map(|_| MachineHistory::default()).collect();
    for round in 0..3 {
        let host = open(&files, small()).await;
        let mut ranges = Vec::new();
        for (n, history) in histories.iter().enumerate() {
            ranges.push(
                host.start(RangeId(n as u32), history.machine(), how(round))
                    .await
                    .unwrap(),
            );
        }
        let work = ranges
            .iter()
            .map(|range| propose(range, round * 500..(round + 1) * 500));
        futures::future::join_all(work).await;
        files.crash();
    }
    for history in histories {
        history.check(1500);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_range_does_not_restart() {
    let files = MemoryFs::new(3);
    let host = open(&files, small()).await;
    let refused = host
        .start(RangeId(1), MachineHistory::default().machine(), Start::Restart)
        .await;
    assert!(matches!(refused, Err(HostError::Missing(RangeId(1)))));
    host.start(RangeId(1), MachineHistory::default().machine(), Start::Bootstrap)
        .await
        .unwrap();
    let twin = host
        .start(RangeId(1), MachineHistory::default().machine(), Start::Bootstrap)
        .await;
    assert!(matches!(twin, Err(HostError::Running(RangeId(1)))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_that_starts_while_its_node_stops_does_not_write_on() {
    for pause in 0..24 {
        let files = MemoryFs::new(pause);
        let host = open(&files, small()).await;
        let started = async {
            let mut outcomes = Vec::new();
            for id in 1..8 {
                outcomes.push(
                    host.start(RangeId(id), MachineHistory::default().machine(), Start::Bootstrap)
                        .await,
                );
            }
            outcomes
        };
        let stopped = async {
            for _ in 0..pause {
                tokio::task::yield_now().await;
            }
            host.shutdown().await;
            // The size of the files right after the shutdown, as the next start would find them.
            files.used()
        };
        let (outcomes, used) = tokio::join!(started, stopped);
        let refused = |outcome: &Result<_, HostError>| matches!(outcome, Err(HostError::Stopping(_)));
        let first = outcomes
            .iter()
            .position(refused)
            .expect("stopped before all had started");
        assert!(outcomes[..first].iter().all(Result::is_ok));
        assert!(outcomes[first..].iter().all(refused));
        assert!(host.fatal().borrow().is_none(), "{:?}", *host.fatal().borrow());
        assert_eq!(files.used(), used);
        let host = open(&files, small()).await;
        for id in 1..8 {
            let range = host
                .start(RangeId(id), MachineHistory::default().machine(), Start::Bootstrap)
                .await;
            range.unwrap().propose(command(0)).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_sync_ends_all_writes() {
    let files = MemoryFs::new(4);
    let mut config = small();
    // Without spare segments, the injected failure can't hit the sync of a spare.
    config.wal.spare_segments = 0;
    let host = open(&files, config).await;
    let one = host
        .start(RangeId(1), MachineHistory::default().machine(), Start::Bootstrap)
        .await
        .unwrap();
    let two = host
        .start(RangeId(2), MachineHistory::default().machine(), Start::Bootstrap)
        .await
        .unwrap();
    files.fail_sync(0);
    let lost = one.propose(command(0)).await;
    assert!(
        matches!(lost, Err(ProposeError::Unknown(_) | ProposeError::Fatal(_))),
        "{lost:?}"
    );
    let mut fatal = host.fatal();
    assert!(fatal.wait_for(Option::is_some).await.unwrap().is_some());
    assert!(matches!(two.propose(command(0)).await, Err(ProposeError::Fatal(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_machine_ends_all_writes() {
    let files = MemoryFs::new(5);
    let host = open(&files, small()).await;
    let range = host
        .start(RangeId(1), MachineHistory::default().machine(), Start::Bootstrap)
        .await
        .unwrap();
    let response = range.propose(Payload::head(&b"panic"[..])).await;
    assert!(
        matches!(response, Err(ProposeError::Unknown(_) | ProposeError::Fatal(_))),
        "{response:?}"
    );
    let why = host.fatal().wait_for(Option::is_some).await.unwrap().clone();
    assert!(why.unwrap().contains("panicked"));
    assert!(matches!(range.propose(command(0)).await, Err(ProposeError::Fatal(_))));
}

/// An older version that ignored an unknown command would diverge from the other members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_of_a_newer_version_stops_the_range_until_the_upgrade() {
    let files = MemoryFs::new(8);
    let history = MachineHistory::default();
    let host = open(&files, small()).await;
    let range = host
        .start(RangeId(1), history.machine(), Start::Bootstrap)
        .await
        .unwrap();
    range.propose(command(0)).await.unwrap();
    let newer = range.submit(Payload::head(NEWER)).await.unwrap();
    let behind = range.submit(command(2)).await;
    assert!(newer.await.is_err());
    if let Ok(behind) = behind {
        assert!(behind.await.is_err());
    }
    let why = host.fatal().wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(why.contains("upgrade this node"), "{why}");
    history.check(1);
    host.shutdown().await;

    let host = open(&files, small()).await;
    let refused = host
        .start(RangeId(1), history.machine(), Start::Restart)
        .await
        .map(drop);
    assert!(
        matches!(&refused, Err(error) if error.to_string().contains("upgrade this node")),
        "{refused:?}"
    );
    host.shutdown().await;

    history.saved.lock().upgraded = true;
    let host = open(&files, small()).await;
    host.start(RangeId(1), history.machine(), Start::Restart).await.unwrap();
    assert_eq!(history.seen.lock()[1], NEWER);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_checkpoint_ends_all_writes() {
    let files = MemoryFs::new(6);
    let history = MachineHistory::default();
    history.saved.lock().fail = true;
    let host = open(&files, small()).await;
    let range = host
        .start(RangeId(1), history.machine(), Start::Bootstrap)
        .await
        .unwrap();
    let big = Payload::new(Bytes::new(), [Bytes::from(vec![1; 256 << 10])]);
    range.propose(big).await.unwrap();
    let why = host.fatal().wait_for(Option::is_some).await.unwrap().clone();
    assert!(why.unwrap().contains("checkpoint"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_and_recovers() {
    let files = MemoryFs::new(7);
    let history = MachineHistory::default();
    let host = open(&files, small()).await;
    let range = host
        .start(RangeId(1), history.machine(), Start::Bootstrap)
        .await
        .unwrap();
    files.set_capacity(files.used() + (600 << 10));
    // Another program takes the space.
    let hog = files.create(Path::new("/hog")).unwrap();
    hog.set_len(560 << 10).unwrap();
    let mut accepted = 0;
    let refused = loop {
        match range.propose(command(accepted)).await {
            Ok(_) => accepted += 1,
            Err(error) => break error,
        }
        assert!(accepted < 100_000);
    };
    assert_eq!(refused, ProposeError::NoSpace);
    hog.set_len(0).unwrap();
    let mut tries = tokio::time::interval(std::time::Duration::from_millis(20));
    while let Err(error) = range.propose(command(accepted)).await {
        assert_eq!(error, ProposeError::NoSpace);
        tries.tick().await;
    }
    history.check(accepted + 1);
    assert!(host.fatal().borrow().is_none());
}

/// Regression test: the follower did not apply the remaining entries until more were written. A debug build panicked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_behind_a_snapshot_are_applied() {
    let history = MachineHistory::default();
    let host = open(&MemoryFs::new(12), small()).await;
    host.start(RangeId(1), history.machine(), Start::Join).await.unwrap();
    let raft = host.range(RangeId(1)).unwrap().raft().clone();
    let leader = NodeId(1);
    let me = NodeId(7);
    let vote = Vote::new_committed(3, leader);
    let id = |index| to_raft(wal::LogId { term: 3, index });
    let members = openraft::Membership::new_with_defaults(vec![[leader, me].into()], [leader, me]);
    let payloads = (0..3).map(|n| EntryPayload::Normal(command(n)));
    let entries = std::iter::once(EntryPayload::Membership(members.clone())).chain(payloads);
    let entries = entries.zip(0..).map(|(payload, index)| Entry {
        log_id: id(index),
        payload,
    });
    let append = |entries, leader_commit| AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries,
        leader_commit,
    };
    let entries: Vec<Entry> = entries.collect();
    raft.append_entries(append(entries.clone(), None))
        .await
        .unwrap()
        .unwrap();
    history.check(0);

    let snapshot = Snapshot {
        meta: SnapshotMeta {
            last_log_id: Some(id(2)),
            last_membership: StoredMembership::new(Some(id(0)), members),
        },
        snapshot: serde_json::to_vec(&[whole(0), whole(1)]).unwrap().into(),
    };
    assert_eq!(
        synthetic::install_snapshot_from(&raft, vote, snapshot).await.unwrap(),
        vote
    );
    until("what the snapshot covers is applied", || history.seen.lock().len() == 2).await;
    raft.append_entries(append(entries, Some(id(3))))
        .await
        .unwrap()
        .unwrap();
    until("the rest is applied", || history.seen.lock().len() == 3).await;
    history.check(3);
    assert_eq!(history.saved.lock().installed, 0);
}

/// The durable state of a range after this many commands.
async fn marker_after(commands: usize) -> Saved {
    let history = MachineHistory::default();
    let host = open(&MemoryFs::new(9), small()).await;
    let range = host
        .start(RangeId(1), history.machine(), Start::Bootstrap)
        .await
        .unwrap();
    propose(&range, 0..commands).await;
    until("a checkpoint is taken", || history.saved.lock().marker.is_some()).await;
    host.shutdown().await;
    std::mem::take(&mut *history.saved.lock())
}

/// Regression test: after a crash between installing a snapshot and purging the log, `unsafe-recover` failed halfway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_whose_checkpoint_is_ahead_of_its_log_goes_on_alone() {
    let files = MemoryFs::new(10);
    let history = MachineHistory::default();
    let host = open(&files, small()).await;
    let range = host
        .start(RangeId(1), history.machine(), Start::Bootstrap)
        .await
        .unwrap();
    propose(&range, 0..3).await;
    host.shutdown().await;
    *history.saved.lock() = marker_after(2000).await;

    let host = open(&files, small()).await;
    let marker = history.saved.lock().marker.clone();
    host.force_sole_voter(RangeId(1), marker.as_deref()).await.unwrap();
    host.shutdown().await;
    let held = history.saved.lock().commands.len();
    let host = open(&files, small()).await;
    let range = host.start(RangeId(1), history.machine(), Start::Restart).await.unwrap();
    propose(&range, held..held + 10).await;
    history.check(held + 10);
}

/// Regression test: a failed assertion ended only the task that applies entries, and the node waited for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_panic_while_entries_are_applied_ends_all_writes() {
    let host = open(&MemoryFs::new(13), small()).await;
    let machine = MachineHistory::default().machine();
    let range = host.start(RangeId(1), machine, Start::Bootstrap).await.unwrap();
    let _response = range.submit(Payload::head("panic before apply")).await.unwrap();
    until("the node has failed", || host.fatal().borrow().is_some()).await;
    assert!(host.failed().await.contains("panicked"));
}
