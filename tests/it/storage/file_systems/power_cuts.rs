//! Cuts the power of all members at once, under load. Every acknowledged write must survive, and no file may count as
//! damaged. `TESSARIDB_CUTS` sets the number of cuts on each file system.
//!
//! A cut loses the page cache and the uncommitted part of the journal. The device keeps each write that it has
//! received, so torn writes and volatile caches are left to the simulation.

use super::load::{Client, History, PARTITIONS, RunningClient, TOPIC};
use super::volume::{FILE_SYSTEMS, FileSystem, Volume};
use crate::storage::damage::store::{check, files};
use crate::support::setting;
use anyhow::{Context, Result, bail};
use harness::cluster::{Cluster, ClusterFlags, alone};
use harness::daemon::free_port;
use harness::install;
use harness::process::Process;
use harness::wait::{TIMEOUT, poll, until};
use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

/// Small segments and frequent checkpoints, so that cuts also hit these.
const FLAGS: [&str; 3] = [
    "--segment-bytes=1048576",
    "--checkpoint-bytes=4194304",
    "--checkpoint-seconds=1",
];

/// These clients write no extents, so the write-ahead log can reuse its segments.
const SMALL_WRITES: [Client; 4] = [
    Client::Commit,
    Client::OneBatch(200),
    Client::AllPartitions(10_000),
    Client::AllPartitions(11_000),
];
const MIXED_WRITES: [Client; 5] = [
    Client::Commit,
    Client::OneBatch(200),
    Client::OneBatch(16_000),
    Client::OneBatch(300_000),
    Client::OneBatch(900_000),
];

struct Store {
    cluster: Cluster,
    volumes: Vec<Volume>,
    history: Arc<History>,
    /// The sequence number with which each file of a write-ahead log was first seen.
    first_uses: HashMap<PathBuf, u64>,
}

impl Store {
    fn form(members: usize, file_system: FileSystem) -> Self {
        let volumes = Vec::from_iter((0..members).map(|_| Volume::new(file_system)));
        let peers = (0..members).map(|_| free_port()).collect();
        let mut cluster = Cluster::stopped(peers, ClusterFlags::IdAndMembers, &FLAGS);
        for (volume, node) in volumes.iter().zip(&cluster.nodes) {
            volume.assign_to(node);
        }
        cluster.start_all();
        if members > 1 {
            cluster = Cluster::declare_members(cluster);
        }
        let script = format!(
            "DEFINE NAMESPACE IF NOT EXISTS shop; USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS orders; \
             DEFINE TOPIC IF NOT EXISTS {TOPIC} PARTITIONS {PARTITIONS}"
        );
        cluster.anywhere(&[0], &script);
        Self {
            cluster,
            volumes,
            history: Arc::default(),
            first_uses: HashMap::new(),
        }
    }

    /// Returns an error at the first cut that loses or damages data. Other failures panic.
    fn survive_cuts(&mut self) -> Result<()> {
        for cut in 0..setting("TESSARIDB_CUTS", 6) {
            let needs_reuse = cut % 3 == 1;
            let clients = self.start_clients(if needs_reuse { &SMALL_WRITES } else { &MIXED_WRITES });
            let requests = rand::random_range(5..50);
            until("each client is served", || {
                clients.iter().all(|client| client.acknowledged() >= requests)
            });
            if needs_reuse {
                // A member of a cluster first fills 256 MiB of log, which it keeps for lagging members.
                let reused = poll(5 * TIMEOUT, || self.writes_to_reused_segment().then_some(()).ok_or(()));
                reused.expect("a segment of the write-ahead log is reused");
            }
            self.cut_power();
            clients.into_iter().for_each(RunningClient::join);
            self.restart_and_verify().with_context(|| format!("after cut {cut}"))?;
        }
        Ok(())
    }

    fn start_clients(&self, clients: &[Client]) -> Vec<RunningClient> {
        let pairs = clients.iter().zip(self.cluster.nodes.iter().cycle());
        pairs
            .map(|(client, node)| RunningClient::start(*client, node, self.history.clone()))
            .collect()
    }

    /// Whether the newest segment of some member is in a file that had another segment at an earlier call.
    fn writes_to_reused_segment(&mut self) -> bool {
        self.cluster.nodes.iter().any(|node| {
            let segments = wal_segments(node);
            for (seq, path) in &segments {
                self.first_uses.entry(path.clone()).or_insert(*seq);
            }
            segments
                .iter()
                .max()
                .is_some_and(|(seq, path)| self.first_uses[path] < *seq)
        })
    }

    fn cut_power(&mut self) {
        // Waiting for the processes before the shutdown would let their running syncs finish.
        self.cluster.nodes.iter().for_each(|node| node.signal(libc::SIGKILL));
        self.volumes.iter().for_each(Volume::shut_down);
        self.cluster.nodes.iter_mut().for_each(Process::kill);
        self.volumes.iter().for_each(Volume::remount);
    }

    fn restart_and_verify(&mut self) -> Result<()> {
        // A running member would repair its damage from the others, and so hide it. The check changes no file.
        for node in &self.cluster.nodes {
            match check(&node.data()) {
                (Some(0), _) => {}
                (Some(1), report) => bail!("{report}"),
                other => panic!("the check did not finish: {other:?}"),
            }
        }
        self.cluster.start_all();
        self.cluster.until_in_sync();
        self.cluster.nodes.iter().try_for_each(|node| self.history.verify(node))
    }
}

/// The files of a node's write-ahead log that have a header, each with its sequence number.
fn wal_segments(node: &Process) -> Vec<(u64, PathBuf)> {
    let read = |path: PathBuf| {
        let mut seq = [0; 8];
        File::open(&path).ok()?.read_exact_at(&mut seq, 16).ok()?;
        (seq != [0; 8]).then_some((u64::from_le_bytes(seq), path))
    };
    files(&node.data().join("wal"), ".wal")
        .into_iter()
        .filter_map(read)
        .collect()
}

fn assert_nothing_is_lost(members: usize, file_system: FileSystem) {
    let _alone = alone();
    let mut store = Store::form(members, file_system);
    store.survive_cuts().expect("nothing is lost");
}

#[test]
#[ignore = "needs loop devices"]
fn one_node_loses_nothing_on_ext4() {
    assert_nothing_is_lost(1, FileSystem::Ext4);
}

#[test]
#[ignore = "needs loop devices"]
fn one_node_loses_nothing_on_xfs() {
    assert_nothing_is_lost(1, FileSystem::Xfs);
}

#[test]
#[ignore = "needs loop devices"]
fn three_members_lose_nothing_on_ext4() {
    assert_nothing_is_lost(3, FileSystem::Ext4);
}

#[test]
#[ignore = "needs loop devices"]
fn three_members_lose_nothing_on_xfs() {
    assert_nothing_is_lost(3, FileSystem::Xfs);
}

#[test]
#[ignore = "needs loop devices"]
fn a_node_without_syncs_fails_the_same_test() {
    let _alone = alone();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let library = install::preload_library("tests/it/storage/file_systems/no_sync.c", dir.path());
    for file_system in FILE_SYSTEMS {
        // The store and its topic are durable. Only the load runs without syncs.
        let mut store = Store::form(1, file_system);
        let node = &mut store.cluster.nodes[0];
        assert!(node.terminate().success());
        node.add_variable("LD_PRELOAD", library.to_str().expect("UTF-8"));
        node.restart();
        let loss = store.survive_cuts().expect_err("a cut loses data");
        println!("{file_system:?} without syncs: {loss:#}");
        // The node may have noticed that loss itself. The clients must also notice one that leaves intact files.
        let empty = Store::form(1, file_system);
        assert!(store.history.verify(&empty.cluster.nodes[0]).is_err());
    }
}
