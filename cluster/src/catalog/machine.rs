//! The state machine of the system range: applies commands and publishes views.

use super::lag::CatalogLag;
use super::{CatalogCommand, CatalogState, encode_result};
use crate::raft::marker_index;
use arc_swap::ArcSwap;
use bytes::Bytes;
use std::io;
use std::sync::Arc;
use storage::machine::{BulkFetcher, CheckpointJob, EntryPosition, Machine, NewerVersion, Payload, SpaceEstimator};
use storage::meta::{Change, MetaError, MetaStore};
use storage::version::check_supported;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The table in `meta.redb` that holds the catalog's last checkpoint.
const TABLE: &str = "catalog";
const STATE: &[u8] = b"state";
const MARKER: &[u8] = b"marker";

/// State shared between the state machine and readers of the catalog.
pub(super) struct PublishedCatalog {
    pub(super) view: ArcSwap<CatalogState>,
    pub(super) version: watch::Sender<u64>,
    /// Index of the last log entry that the view contains; 0 until an entry is applied after the node's start.
    pub(super) applied: watch::Sender<u64>,
    pub(super) lag: CatalogLag,
    /// Cancelled when the node stops: a checkpoint then no longer waits for disk space.
    pub(super) stop: CancellationToken,
}

/// Applies the system range's log.
pub struct CatalogMachine {
    state: CatalogState,
    pub(super) shared: Arc<PublishedCatalog>,
    meta: Arc<MetaStore>,
    marker: Option<Vec<u8>>,
    last: u64,
    /// The catalog version of the last checkpoint, if known. An unchanged catalog is not written again.
    stored: Option<u64>,
}

impl CatalogMachine {
    /// Reads the last checkpoint from `meta`.
    pub fn open(meta: Arc<MetaStore>) -> Result<Self, MetaError> {
        let state = match meta.get(TABLE, STATE)? {
            Some(bytes) => CatalogState::decode(&bytes)
                .map_err(MetaError::corrupt)?
                .map_err(io::Error::other)?,
            None => CatalogState::default(),
        };
        let marker = meta.get(TABLE, MARKER)?;
        let shared = Arc::new(PublishedCatalog {
            view: ArcSwap::from_pointee(state.clone()),
            version: watch::Sender::new(state.version()),
            applied: watch::Sender::new(0),
            lag: CatalogLag::default(),
            stop: CancellationToken::new(),
        });
        Ok(Self {
            last: 0,
            stored: Some(state.version()),
            state,
            shared,
            meta,
            marker,
        })
    }

    /// Deletes the checkpoint, so that the next start begins with an empty catalog. Remove the Raft log first.
    pub fn discard(meta: &MetaStore) -> Result<(), MetaError> {
        meta.write(vec![Change::delete(TABLE, STATE), Change::delete(TABLE, MARKER)])
    }

    /// The state applied so far. Right after opening, this is the last checkpoint.
    pub fn state(&self) -> &CatalogState {
        &self.state
    }
}

impl Machine for CatalogMachine {
    fn apply(&mut self, at: EntryPosition, command: Payload) -> Result<Bytes, NewerVersion> {
        let command = CatalogCommand::decode(&command.head)?;
        let outcome = self.state.apply(command);
        // Stop if this build does not support the store version. Check the state after applying the command, not the
        // command itself: a `RaiseVersion` in the log may be refused, for example while an operator holds the version.
        if let Err(newer) = check_supported("the catalog", self.state.store_version()) {
            self.state = CatalogState::clone(&self.shared.view.load());
            return Err(newer);
        }
        self.last = at.index.0;
        if outcome.is_ok() {
            self.shared.view.store(Arc::new(self.state.clone()));
        }
        Ok(encode_result(&outcome).into())
    }

    fn space_estimator(&self) -> SpaceEstimator {
        Box::new(super::estimate_space)
    }

    fn applied(&mut self) {
        self.shared
            .version
            .send_if_modified(|v| std::mem::replace(v, self.state.version()) != self.state.version());
        self.shared.applied.send_replace(self.last);
    }

    fn digest(&self) -> Option<u64> {
        let json = self.state.encode().ok()?;
        Some(crc_fast::crc32_iscsi(&json).into())
    }

    fn recovered(&self) -> Option<Vec<u8>> {
        self.marker.clone()
    }

    fn snapshot(&mut self) -> io::Result<Bytes> {
        Ok(self.state.encode()?.into())
    }

    fn install(&mut self, snapshot: Bytes, marker: Vec<u8>, _fetch: Box<dyn BulkFetcher>) -> io::Result<CheckpointJob> {
        self.state = CatalogState::decode(&snapshot)?.map_err(io::Error::other)?;
        self.last = marker_index(&marker)?.0;
        self.shared.view.store(Arc::new(self.state.clone()));
        // Force the next checkpoint to write the whole state. The snapshot comes from another member, so an equal
        // catalog version does not prove that the local checkpoint has the same content.
        self.stored = None;
        Ok(self.checkpoint(marker))
    }

    fn checkpoint(&mut self, marker: Vec<u8>) -> CheckpointJob {
        // Record in the data directory which store version is needed to open it. Do this at a checkpoint, not in
        // `apply`: the startup checks also call `apply`, with entries that may never be committed.
        self.meta.version().require(self.state.store_version());
        let meta = self.meta.clone();
        let stop = self.shared.stop.clone();
        let state = (self.stored != Some(self.state.version())).then(|| self.state.clone());
        self.stored = Some(self.state.version());
        Box::new(move || {
            let mut changes = vec![Change::put(TABLE, MARKER, marker)];
            if let Some(state) = state {
                changes.push(Change::put(TABLE, STATE, state.encode()?));
            }
            meta.write_when_space(changes, &stop, &"the catalog")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::MemberCommand;
    use std::path::Path;
    use storage::fs::MemoryFs;
    use storage::ids::NodeId;
    use storage::machine::LogIndex;
    use storage::version::SUPPORTED_STORE_VERSION;

    #[test]
    fn a_newer_store_version_is_refused_in_the_log_a_snapshot_and_a_checkpoint() {
        let meta = Arc::new(MetaStore::open(Arc::new(MemoryFs::new(3)), Path::new("/meta")).unwrap());
        let mut machine = CatalogMachine::open(meta.clone()).unwrap();
        let mut raise = |to| {
            let members = Vec::new();
            let command = CatalogCommand::Member(MemberCommand::RaiseVersion { to, members });
            let payload = Payload::head(serde_json::to_vec(&command).unwrap());
            machine.apply(
                EntryPosition {
                    index: LogIndex(1),
                    term: 1,
                    quorum: 1,
                },
                payload,
            )
        };
        let newer = SUPPORTED_STORE_VERSION + 1;
        raise(SUPPORTED_STORE_VERSION).unwrap();
        let in_log = raise(newer).unwrap_err().to_string();
        let snapshot = machine.snapshot().unwrap();
        assert_eq!(
            CatalogState::decode(&snapshot).unwrap().unwrap().store_version(),
            SUPPORTED_STORE_VERSION
        );

        let rows = format!(r#"{{"members":"in another form","store_version":{newer}}}"#);
        let in_snapshot = CatalogState::decode(rows.as_bytes()).unwrap().unwrap_err().to_string();
        meta.write(vec![Change::put(TABLE, STATE, rows.into_bytes())]).unwrap();
        let in_checkpoint = CatalogMachine::open(meta).map(drop).unwrap_err().to_string();
        for refused in [in_log, in_snapshot, in_checkpoint] {
            let advice = format!("upgrade this node (the catalog has store version {newer},");
            assert!(refused.contains(&advice) && !refused.contains("damaged"), "{refused}");
        }
    }

    #[test]
    fn a_raise_that_a_hold_has_overtaken_does_not_stop_the_older_build() {
        let meta = MetaStore::open(Arc::new(MemoryFs::new(5)), Path::new("/meta")).unwrap();
        let mut machine = CatalogMachine::open(Arc::new(meta)).unwrap();
        let raise = MemberCommand::RaiseVersion {
            to: SUPPORTED_STORE_VERSION + 1,
            members: Vec::new(),
        };
        for (index, command) in [(1, MemberCommand::HoldVersion { is_held: true }), (2, raise)] {
            let at = EntryPosition {
                index: LogIndex(index),
                term: 1,
                quorum: 1,
            };
            machine
                .apply(at, CatalogCommand::Member(command).encode().unwrap())
                .unwrap();
        }
        assert_eq!(machine.state().store_version(), 0);
    }

    #[test]
    fn a_checkpoint_raises_the_version_of_the_directory() {
        let meta = Arc::new(MetaStore::open(Arc::new(MemoryFs::new(6)), Path::new("/meta")).unwrap());
        let mut machine = CatalogMachine::open(meta.clone()).unwrap();
        let raise = MemberCommand::RaiseVersion {
            to: 7,
            members: Vec::new(),
        };
        machine.state.apply(CatalogCommand::Member(raise)).unwrap();
        machine.checkpoint(Vec::new())().unwrap();
        assert_eq!(meta.version().get(), 7);
    }

    #[test]
    fn the_entries_of_a_snapshot_count_as_applied() {
        struct NoRecords;
        impl BulkFetcher for NoRecords {
            fn sources(&self) -> Vec<storage::ids::NodeId> {
                unreachable!()
            }
            fn send(&mut self, _: u64, _: storage::ids::NodeId, _: Vec<Bytes>) {
                unreachable!()
            }
            fn receive(&mut self) -> io::Result<Option<(u64, Vec<Bytes>)>> {
                unreachable!()
            }
            fn back_off(&mut self, _: u32) -> io::Result<()> {
                unreachable!()
            }
        }
        let meta = MetaStore::open(Arc::new(MemoryFs::new(4)), Path::new("/meta")).unwrap();
        let mut machine = CatalogMachine::open(Arc::new(meta)).unwrap();
        let marker = br#"{"applied":{"leader_id":2,"index":9},
            "membership":{"log_id":null,"membership":{"configs":[],"nodes":{}}}}"#;
        let snapshot = machine.snapshot().unwrap();
        machine.install(snapshot, marker.to_vec(), Box::new(NoRecords)).unwrap()().unwrap();
        machine.applied();
        assert_eq!(*machine.shared.applied.borrow(), 9);
    }

    /// A full disk must delay a checkpoint, not end the node.
    #[test]
    fn a_checkpoint_on_a_full_disk_waits_for_space() {
        let files = MemoryFs::new(1);
        let open = || Arc::new(MetaStore::open(files.for_process(), Path::new("/meta")).unwrap());
        let meta = open();
        let mut machine = CatalogMachine::open(meta.clone()).unwrap();
        let join = serde_json::to_vec(&CatalogCommand::JoinNode { node: NodeId(7) }).unwrap();
        machine
            .apply(
                EntryPosition {
                    index: LogIndex(1),
                    term: 1,
                    quorum: 1,
                },
                Payload::head(join),
            )
            .unwrap();
        files.set_capacity(files.used());
        meta.write(vec![Change::put(TABLE, *b"filler", vec![0; 1 << 20])])
            .expect_err("no space");
        let job = machine.checkpoint(b"marker".to_vec());
        let waiting = std::thread::spawn(job);
        files.set_capacity(u64::MAX);
        waiting.join().unwrap().unwrap();
        drop((machine, meta));
        let machine = CatalogMachine::open(open()).unwrap();
        assert_eq!(machine.recovered().as_deref(), Some(&b"marker"[..]));
        assert!(machine.state.member(NodeId(7)).is_some());
    }

    #[test]
    fn a_checkpoint_on_a_full_disk_gives_up_when_the_node_stops() {
        let files = MemoryFs::new(2);
        let meta = Arc::new(MetaStore::open(files.for_process(), Path::new("/meta")).unwrap());
        let mut machine = CatalogMachine::open(meta.clone()).unwrap();
        files.set_capacity(files.used());
        meta.write(vec![Change::put(TABLE, *b"filler", vec![0; 1 << 20])])
            .expect_err("no space");
        let job = machine.checkpoint(vec![0; 1 << 20]);
        machine.shared.stop.cancel();
        assert!(storage::fs::is_full(&job().unwrap_err()));
    }
}
