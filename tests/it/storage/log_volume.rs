//! Disasters of nodes whose write-ahead log has its own volume, as in docs/operate/volumes.md.

use crate::support::requests::{fetch_one, large, produce_one, records, until_led};
use crate::support::scripts::{until_advises, until_says};
use harness::cluster::{Cluster, ClusterFlags};
use harness::daemon::free_port;
use harness::paths;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Mounts the directory beside the data directory at `wal`, visible only to the program that it then runs.
const MOUNT: &str = r#"for word; do case $word in */data) export data=$word; esac; done
    exec unshare --mount --map-root-user \
    sh -c 'mount --bind "$data.log" "$data/wal" && exec "$0" "$@"' "$0" "$@""#;
/// The flags with which large batches stay on the log's volume, and those with which they don't.
const LAYOUTS: [&[&str]; 2] = [&[], &["--extent-bytes", "0"]];
const TOPIC: &str = "shop.orders.t";
const BATCH_BYTES: usize = 100_000;

#[derive(Clone, Copy, Debug)]
enum Volume {
    Data,
    Log,
}

impl Volume {
    fn path(self, node: &Process) -> PathBuf {
        match self {
            Self::Data => node.data(),
            Self::Log => node.data().with_extension("log"),
        }
    }

    /// Stops the node, and gives it a new file system for this volume.
    fn replace(self, node: &mut Process) {
        node.kill();
        if self.path(node).exists() {
            fs::remove_dir_all(self.path(node)).expect("a volume");
        }
        fs::create_dir_all(self.path(node).join("lost+found")).expect("a volume");
        fs::create_dir_all(node.data().join("wal")).expect("a mount point");
    }

    fn snapshot(self, node: &Process) -> Snapshot {
        let copy = tempfile::tempdir().expect("a temporary directory");
        copy_content(&self.path(node), copy.path());
        Snapshot(self, copy)
    }
}

struct Snapshot(Volume, tempfile::TempDir);

impl Snapshot {
    fn restore(&self, node: &mut Process) {
        self.0.replace(node);
        copy_content(self.1.path(), &self.0.path(node));
    }
}

fn copy_content(from: &Path, to: &Path) {
    harness::install::run(Command::new("cp").arg("-aT").args([from, to]));
}

fn replace_both(node: &mut Process) {
    node.set_script(MOUNT);
    Volume::Data.replace(node);
    Volume::Log.replace(node);
}

/// Runs a command for a stopped node. Returns whether it has succeeded, and all its output.
fn offline(node: &Process, command: &str, flags: &[&str]) -> (bool, String) {
    let mut shell = Command::new("sh");
    shell.args(["-c", MOUNT]).arg(paths::broker());
    let output = shell.arg(command).arg(node.data()).args(flags).output().expect("sh");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text)
}

fn write(node: &Process) {
    let mut wire = Wire::connect(node.kafka);
    until("a write", || produce_one(&mut wire, TOPIC, large(BATCH_BYTES)).0 == 0);
}

/// The number of batches that a consumer gets.
fn read(node: &Process) -> usize {
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, TOPIC);
    let mut batches = 0;
    until("a read", || {
        let fetched = fetch_one(&mut wire, TOPIC, 0);
        batches = records(&fetched).len() / BATCH_BYTES;
        fetched.error_code == 0
    });
    batches
}

/// A single node with one batch.
fn single_node(flags: &[&str]) -> Process {
    let mut node = Process::stopped(flags);
    replace_both(&mut node);
    node.restart();
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC t",
    );
    write(&node);
    node
}

/// Three members with one batch.
fn three_members(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::stopped((0..3).map(|_| free_port()).collect(), ClusterFlags::Members, flags);
    cluster.nodes.iter_mut().for_each(replace_both);
    cluster.start_all();
    cluster.add_members(0..3);
    cluster.define_topic("t", 1);
    write(&cluster.nodes[0]);
    cluster.until_whole();
    cluster
}

#[track_caller]
fn assert_refuses(node: &mut Process, why: &str) {
    let logged = node.log().len();
    node.begin();
    assert!(!node.ended().success());
    assert!(node.log()[logged..].contains(why), "{why}");
    for command in ["check", "unsafe-recover"] {
        let (has_succeeded, output) = offline(node, command, &[]);
        assert!(!has_succeeded && output.contains(why), "{command}: {output}");
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn a_member_rejoins_after_the_loss_of_either_volume_or_both() {
    for flags in LAYOUTS {
        let mut cluster = three_members(flags);
        let losses: [&[Volume]; 3] = [&[Volume::Data], &[Volume::Log], &[Volume::Data, Volume::Log]];
        for (member, lost) in losses.into_iter().enumerate() {
            let node = &mut cluster.nodes[member];
            lost.iter().for_each(|volume| volume.replace(node));
            node.restart();
            cluster.until_whole();
        }
        for node in &mut cluster.nodes {
            assert_eq!(read(node), 1);
            assert!(Volume::Log.path(node).join("lost+found").exists());
        }
        for node in &mut cluster.nodes {
            node.kill();
            let (is_intact, faults) = offline(node, "check", &[]);
            assert!(is_intact, "{faults}");
        }
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn a_store_is_recovered_after_two_members_have_lost_one_volume_each() {
    let mut cluster = three_members(&[]);
    Volume::Data.replace(&mut cluster.nodes[1]);
    Volume::Log.replace(&mut cluster.nodes[2]);
    cluster.nodes[1..].iter_mut().for_each(Process::begin);
    for member in ["m1", "m2"] {
        let what = format!("{member} runs, but cannot open its data directory");
        until_advises(&cluster.nodes[0], &what, "unsafe-recover DIRECTORY --lost m1,m2");
    }

    cluster.nodes.iter_mut().for_each(Process::kill);
    let (has_succeeded, output) = offline(&cluster.nodes[0], "unsafe-recover", &["--lost", "m1,m2"]);
    assert!(has_succeeded, "{output}");
    cluster.nodes[1..].iter_mut().for_each(replace_both);
    cluster.start_all();
    cluster.until_whole();
    assert_eq!(read(&cluster.nodes[2]), 1);
}

#[test]
#[ignore = "needs user namespaces"]
fn a_single_node_refuses_half_a_data_directory_until_it_is_whole_or_empty() {
    for flags in LAYOUTS {
        let bucket = tempfile::tempdir().expect("a temporary directory");
        let url = format!("file://{}", bucket.path().display());
        let mut node = single_node(&[flags, &["--bucket", &url]].concat());
        node.script("ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
        for (volume, why) in [
            (Volume::Data, "has only a write-ahead log"),
            (Volume::Log, "has no file"),
        ] {
            node.kill();
            let unmounted = volume.snapshot(&node);
            volume.replace(&mut node);
            assert_refuses(&mut node, why);
            unmounted.restore(&mut node);
            node.restart();
            assert_eq!(read(&node), 1);
        }

        replace_both(&mut node);
        node.restart();
        node.script("RESTORE STORE");
        until_says(&node, "INFO FOR STORE", "'shop'");
        assert_eq!(read(&node), 1);
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn only_snapshots_of_both_volumes_take_a_node_back() {
    for flags in LAYOUTS {
        let mut node = single_node(flags);
        node.kill();
        let [old_data, old_log] = [Volume::Data, Volume::Log].map(|volume| volume.snapshot(&node));
        node.restart();
        write(&node);
        node.terminate();
        let new_log = Volume::Log.snapshot(&node);

        old_log.restore(&mut node);
        assert_refuses(&mut node, "the write-ahead log is damaged");

        // The log still has all entries since the old checkpoint.
        new_log.restore(&mut node);
        old_data.restore(&mut node);
        node.restart();
        assert_eq!(read(&node), 2);

        old_log.restore(&mut node);
        old_data.restore(&mut node);
        let (has_succeeded, output) = offline(&node, "unsafe-recover", &["--from-snapshot"]);
        assert!(has_succeeded, "{output}");
        node.restart();
        assert_eq!(read(&node), 1);
    }
}
