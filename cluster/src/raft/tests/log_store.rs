//! Tests of the log store on its own, including openraft's test suite for stores.

use super::super::store::{self, LogStore};
use super::*;
use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::storage::{EntryResponder, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader, RaftSnapshotBuilder, StorageError};
use parking_lot::Mutex;
use std::io;
use storage::wal::Wal;

/// Regression test: after a power failure, truncated entries reappeared behind a snapshot, and the range did not start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncation_is_durable_when_it_returns() {
    let files = MemoryFs::new(11);
    // Only the log's own writes sync.
    let config = WalConfig {
        spare_segments: 0,
        ..small().wal
    };
    let wal = Wal::open(files.for_process(), Path::new("/wal"), config).unwrap();
    let group = wal.group(RangeId(1));
    let id = |index| wal::LogId { term: 1, index };
    let entry = |index| wal::Entry {
        id: id(index),
        body: wal::Body::Blank,
    };
    let entries = (0..5).map(entry).collect();
    store::durable(|done| group.append(entries, done)).await.unwrap();
    let mut store = LogStore::new(group);
    store.truncate_after(Some(to_raft(id(3)))).await.unwrap();
    files.power_off_at_sync(0);
    store.truncate_after(Some(to_raft(id(2)))).await.unwrap_err();
}

/// openraft collects all entries that wait to be applied. With their payloads, a slow state machine would fill the
/// memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_wait_to_be_applied_hold_no_payloads() {
    let wal = Wal::open(MemoryFs::new(12).for_process(), Path::new("/wal"), small().wal).unwrap();
    let group = wal.group(RangeId(1));
    let entry = |index| wal::Entry {
        id: wal::LogId { term: 1, index },
        body: wal::Body::Normal(command(index as _)),
    };
    let entries = (0..3).map(entry).collect();
    store::durable(|done| group.append(entries, done)).await.unwrap();

    let is_blank = |entry: io::Result<Entry>| matches!(entry.unwrap().payload, EntryPayload::Blank);
    let mut store = LogStore::new(group.clone());
    let waiting: Vec<_> = store.entries_stream(0..3).await.map(is_blank).collect().await;
    assert_eq!(waiting, [true; 3]);
    let read: Vec<_> = store::read_in_steps(group.clone(), 0, 3).map(is_blank).collect().await;
    assert_eq!(read, [false; 3]);
    let beyond_the_end: Vec<_> = store::read_in_steps(group, 2, 4)
        .map(|entry| entry.is_ok())
        .collect()
        .await;
    assert_eq!(beyond_the_end, [true, false]);
}

/// A state machine that applies nothing and accepts any snapshot. It serves to test the store.
#[derive(Clone, Default)]
struct NullMachine(Arc<Mutex<NullMachineState>>);

#[derive(Default)]
struct NullMachineState {
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshot: Option<SnapshotMeta>,
}

impl RaftSnapshotBuilder<Types> for NullMachine {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Bytes>> {
        let mut state = self.0.lock();
        let meta = SnapshotMeta {
            last_log_id: state.applied,
            last_membership: state.membership.clone(),
        };
        state.snapshot = Some(meta.clone());
        Ok(Snapshot {
            meta,
            snapshot: Bytes::new(),
        })
    }
}

impl RaftStateMachine<Types> for NullMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.0.lock();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, _) = item?;
            let mut state = self.0.lock();
            state.applied = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                state.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, _snapshot: Bytes) -> io::Result<()> {
        *self.0.lock() = NullMachineState {
            applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
            snapshot: Some(meta.clone()),
        };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Bytes>>> {
        Ok(self.0.lock().snapshot.clone().map(|meta| Snapshot {
            meta,
            snapshot: Bytes::new(),
        }))
    }
}

struct Builder;

impl StoreBuilder<Types, LogStore, NullMachine, (tempfile::TempDir, Wal)> for Builder {
    async fn build(&self) -> Result<((tempfile::TempDir, Wal), LogStore, NullMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let wal = Wal::open(Arc::new(Disk), dir.path(), small().wal).unwrap();
        let store = LogStore::new(wal.group(RangeId(1)));
        Ok(((dir, wal), store, NullMachine::default()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_accepts_the_store() {
    Suite::test_all(Builder).await.unwrap();
}
