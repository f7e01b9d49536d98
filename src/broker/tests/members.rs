//! A data range with several members over real sockets: a member that lacks purged log entries receives a snapshot.

use super::machine::{append, batch, partition};
use crate::command::RangeCommand;
use crate::log_checkpoints;
use crate::machine::{MachineParts, PartitionMachine};
use cluster::peer::{NodeStatus, PeerServer, Peers, Serving, Transport};
use cluster::raft::{ChangeError, HostConfig, Range, RangeHost, Start};
use partition_log::Offset;
use partition_log::{LogConfig, Logs};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use storage::fs::MemoryFs;
use storage::ids::{NodeId, PartitionId, RangeId};
use storage::machine::Payload;
use storage::meta::MetaStore;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

const RANGE: RangeId = RangeId(1);

type Addresses = watch::Sender<Arc<BTreeMap<NodeId, String>>>;

struct Member {
    host: RangeHost,
    range: Range,
    logs: Arc<Logs>,
    meta: Arc<MetaStore>,
    files: MemoryFs,
    _serving: Serving,
}

async fn member(id: u128, files: MemoryFs, how: Start, addresses: &Addresses, store: Uuid) -> Member {
    let id = NodeId(id);
    let shared = files.for_process();
    shared.create_dir(Path::new("/data")).unwrap();
    let meta = Arc::new(MetaStore::open(shared.clone(), Path::new("/data/meta")).unwrap());
    let config = LogConfig {
        dir: "/data/partitions".into(),
        segment_bytes: 200_000,
        index_interval: 300,
        tail_bytes: 1 << 20,
        read_buffer_bytes: 1 << 20,
        extents: None,
    };
    let logs = Logs::open(shared.clone(), config, log_checkpoints(&meta).unwrap()).unwrap();
    let node_status = watch::Sender::new(NodeStatus {
        store: Some(store),
        ..NodeStatus::default()
    });
    let peers = Peers::new(id, Transport::Plain, node_status.subscribe(), addresses.subscribe());
    let config = HostConfig {
        checkpoint_bytes: 256 << 10,
        checkpoint_interval: Duration::from_millis(500),
        keep_bytes: 0,
        ..HostConfig::default()
    };
    let host = RangeHost::open_with_peers(shared, Path::new("/data/wal"), id, config, Some(peers))
        .await
        .unwrap();
    let machine = PartitionMachine::open(
        RANGE,
        MachineParts {
            window_changes: Default::default(),
            stored_ranges: Arc::default(),
            was_dropped: Arc::new(|_| false),
            store_version: Arc::new(|| storage::version::SUPPORTED_STORE_VERSION),
            transfer_step_bytes: 1 << 20,
            logs: logs.clone(),
            meta: meta.clone(),
            wakeups: Arc::default(),
            metrics: Arc::default(),
            stop: CancellationToken::new(),
        },
    )
    .unwrap();
    let range = host.start(RANGE, Box::new(machine), how).await.unwrap();
    let server = host.serve(PeerServer::new(id, node_status.subscribe(), host.feed()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let _serving = server.serve(listener, &Transport::Plain);
    addresses.send_modify(|addresses| {
        Arc::make_mut(addresses).insert(id, address);
    });
    Member {
        host,
        range,
        logs,
        meta,
        files,
        _serving,
    }
}

impl Member {
    fn content(&self, id: PartitionId) -> Vec<u8> {
        super::machine::content(&self.logs, id)
    }

    async fn stop(self) -> MemoryFs {
        self.host.shutdown().await;
        self.logs.close();
        self.meta.close();
        self.files
    }
}

async fn until(what: &str, mut check: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(Duration::from_secs(90), async {
        while !check() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    assert!(waited.await.is_ok(), "waited in vain until {what}");
}

fn partitions() -> impl Iterator<Item = PartitionId> {
    (0..4).map(|index| partition(1, index))
}

/// Writes `rounds` batches of 400 records to each partition.
async fn write(range: &Range, rounds: usize) {
    for _ in 0..rounds {
        let batches = partitions().map(|id| (id, batch(None, 400))).collect();
        range.propose(append(1, batches)).await.unwrap();
    }
}

/// Transfers leadership; retries if a busy machine was too slow.
async fn hand_over(from: &Member, (to, node): (&Member, NodeId)) {
    let handed = async {
        while !to.range.leadership().borrow().serves_here {
            match from.host.transfer_leader(RANGE, node).await {
                Ok(()) | Err(ChangeError::Unknown(_) | ChangeError::NotLeader { .. } | ChangeError::Behind(_)) => {}
                Err(error) => panic!("{error}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let handed = tokio::time::timeout(Duration::from_secs(90), handed).await;
    assert!(handed.is_ok(), "the leadership was not transferred");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_behind_the_purged_log_receives_a_snapshot_and_can_lead() {
    let addresses = Addresses::default();
    let store = Uuid::new_v4();
    let one = member(1, MemoryFs::new(1), Start::Bootstrap, &addresses, store).await;
    write(&one.range, 30).await;
    let trims = vec![(partition(1, 0), Offset(5000)), (partition(1, 1), Offset(700))];
    let trim = RangeCommand::TrimLogStart(trims).encode();
    one.range.propose(Payload::head(trim)).await.unwrap();

    let purged = |member: &Member, index: u64| {
        let progress = member.host.progress(RANGE);
        progress.is_some_and(|progress| progress.purged.is_some_and(|purged| purged > index))
    };
    until("the log is gone", || purged(&one, 20)).await;

    // Add a member that has no state yet.
    let two = member(2, MemoryFs::new(2), Start::Join, &addresses, store).await;
    one.host.add_learner(RANGE, NodeId(2)).await.unwrap();
    write(&one.range, 2).await;
    let same = |a: &Member, b: &Member| {
        partitions().all(|id| {
            let bounds = |member: &Member| member.logs.partition(id).bounds();
            bounds(a) == bounds(b) && a.content(id) == b.content(id)
        })
    };
    until("the learner holds the same", || same(&one, &two)).await;
    let both: BTreeSet<NodeId> = [1, 2].map(NodeId).into();
    one.host.change_voters(RANGE, both).await.unwrap();

    // Demote the second member to a learner, and let it miss more entries than the log keeps. If it stayed one of two
    // voters, nothing would commit meanwhile.
    one.host.change_voters(RANGE, [NodeId(1)].into()).await.unwrap();
    let files = two.stop().await;
    write(&one.range, 30).await;
    let drop = RangeCommand::TrimLogStart(vec![(partition(1, 2), Offset(1000))]).encode();
    one.range.propose(Payload::head(drop)).await.unwrap();
    until("the log of meanwhile is gone", || purged(&one, 55)).await;
    let two = member(2, files, Start::Restart, &addresses, store).await;
    write(&one.range, 1).await;
    until("the learner is level again", || same(&one, &two)).await;

    // The snapshot survives a crash, and the member can lead.
    let both: BTreeSet<NodeId> = [1, 2].map(NodeId).into();
    one.host.change_voters(RANGE, both).await.unwrap();
    let files = two.stop().await;
    files.crash();
    let two = member(2, files, Start::Restart, &addresses, store).await;
    until("it can take over the leadership", || {
        let progress = one.host.progress(RANGE);
        progress.is_some_and(|progress| progress.members[&NodeId(2)].lag_bytes == 0)
    })
    .await;
    hand_over(&one, (&two, NodeId(2))).await;
    write(&two.range, 1).await;
    until("both hold the same", || same(&one, &two)).await;
    let ends: Vec<_> = partitions().map(|id| two.logs.partition(id).log_end()).collect();
    assert_eq!(ends, [Offset(64 * 400); 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absent_member_does_not_block_the_snapshot_of_another() {
    let addresses = Addresses::default();
    let store = Uuid::new_v4();
    let leader = member(5, MemoryFs::new(5), Start::Bootstrap, &addresses, store).await;
    // The new member requests data from these two learners first, because they have the lowest ids. Node 1 never
    // starts, and node 2 lacks the range.
    for id in [1, 2] {
        leader.host.add_learner(RANGE, NodeId(id)).await.unwrap();
    }
    let empty = member(2, MemoryFs::new(2), Start::Join, &addresses, Uuid::new_v4()).await;
    write(&leader.range, 30).await;
    // Each attempt to send these learners a snapshot keeps the entries behind it. Only a later checkpoint purges them.
    let purge = async {
        while leader.host.progress(RANGE).and_then(|progress| progress.purged) <= Some(20) {
            write(&leader.range, 1).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let purged = tokio::time::timeout(Duration::from_secs(90), purge).await;
    assert!(purged.is_ok(), "the log is not purged");
    let new = member(9, MemoryFs::new(9), Start::Join, &addresses, store).await;
    leader.host.add_learner(RANGE, NodeId(9)).await.unwrap();
    until("the new one holds the same", || {
        partitions().all(|id| new.content(id) == leader.content(id) && new.logs.partition(id).log_end() > Offset(0))
    })
    .await;
    assert!(partitions().all(|id| empty.logs.partition(id).log_end() == Offset(0)));
}

/// Regression: a new member requested data for ever from members that had given up the range since the snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_completed_from_newer_replicas() {
    let addresses = Addresses::default();
    let store = Uuid::new_v4();
    let one = member(1, MemoryFs::new(1), Start::Bootstrap, &addresses, store).await;
    write(&one.range, 30).await;
    until("the log is gone", || {
        let progress = one.host.progress(RANGE);
        progress.is_some_and(|progress| progress.purged.is_some_and(|purged| purged > 20))
    })
    .await;
    let two = member(2, MemoryFs::new(2), Start::Join, &addresses, store).await;
    one.host.add_learner(RANGE, NodeId(2)).await.unwrap();
    let level = |a: &Member| {
        partitions().all(|id| a.content(id) == one.content(id) && a.logs.partition(id).log_end() > Offset(0))
    };
    until("the second holds the same", || level(&two)).await;
    one.host.remove_learner(RANGE, NodeId(2)).await.unwrap();

    // Node 3 can't reach node 1, the only other member in the snapshot, as if node 1 had no data. But it can reach node
    // 2, which joined later.
    let others = Addresses::default();
    let three = member(3, MemoryFs::new(3), Start::Join, &others, store).await;
    let at = |addresses: &Addresses, id: u128| addresses.borrow()[&NodeId(id)].clone();
    let second = at(&addresses, 2);
    let third = at(&others, 3);
    others.send_modify(|others| drop(Arc::make_mut(others).insert(NodeId(2), second)));
    addresses.send_modify(|addresses| drop(Arc::make_mut(addresses).insert(NodeId(3), third)));
    one.host.add_learner(RANGE, NodeId(3)).await.unwrap();
    until("the third holds the same", || level(&three)).await;
}
