//! This build opens the data directories and restores the backup of each release, and responds as that release did.
//!
//! If one of these tests fails, users would lose data in an upgrade. Fix the build, and leave the fixtures as they are.

use super::{PASSWORD, bucket_url, checksum, define_root, file_checksums, transcript};
use crate::kafka::recompression::{codecs, configure};
use crate::support::requests::{batch, produce_one, until_led};
use crate::support::scripts::assert_fails;
use harness::cluster::{Cluster, ClusterFlags};
use harness::daemon::free_port;
use harness::paths;
use harness::process::Process;
use harness::program::piped;
use harness::wire::Wire;
use record::Compression;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Each release, with the checksum of its fixtures. A release adds a line, and no line ever changes.
const RELEASES: &[(&str, u64)] = &[
    ("0.1.0", 596166022),
    ("0.2.0", 1197461722),
    ("0.3.0", 481623889),
    ("0.4.0", 46423115),
];

/// Committed offsets must not expire, however old the fixtures are.
pub const KEEP_OFFSETS: &str = "--offsets-retention-minutes=0";

/// With plain names, the meaning of a bare group id depends on stored state.
pub const PLAIN_NAMES: &str = "--kafka-plain-names";

/// Records or verifies the transcript in a file.
pub type Reader<'r> = &'r dyn Fn(&Process, &Path);

pub fn directory() -> PathBuf {
    paths::root().join("tests/data/releases")
}

pub fn releases() -> impl DoubleEndedIterator<Item = PathBuf> {
    RELEASES.iter().map(|(version, _)| directory().join(version))
}

/// One checksum over all files of a release.
pub fn release_checksum(release: &Path) -> u64 {
    checksum(&Vec::from_iter(
        file_checksums(release).into_values().flat_map(u64::to_le_bytes),
    ))
}

fn unpack(release: &Path, name: &str, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    let archive = release.join(format!("{name}.tar.gz"));
    piped(Command::new("tar").arg("-xmzf").arg(archive).current_dir(to), &[]);
}

/// The single node of a release, not yet started, and its bucket.
pub fn unpack_node(release: &Path) -> (Process, TempDir) {
    let bucket = tempfile::tempdir().expect("a temporary directory");
    unpack(release, "bucket", bucket.path());
    let node = Process::stopped(&[KEEP_OFFSETS, "--bucket", &bucket_url(bucket.path())]);
    unpack(release, "node", &node.data());
    (node, bucket)
}

/// Starts a single node on its data directory and its bucket.
pub fn open_node(release: &Path, read: Reader<'_>) {
    let (mut node, _bucket) = unpack_node(release);
    node.restart();
    read(&node, &release.join("node.txt"));
    // The directory now has files of both builds.
    assert!(node.terminate().success());
    piped(Command::new(paths::broker()).arg("check").arg(node.data()), &[]);
}

/// Starts an empty node with the bucket. The transcript restores it.
pub fn open_bucket(release: &Path, read: Reader<'_>) {
    let bucket = tempfile::tempdir().expect("a temporary directory");
    unpack(release, "bucket", bucket.path());
    let node = Process::start(&[KEEP_OFFSETS, "--bucket", &bucket_url(bucket.path())]);
    define_root(&node);
    read(&node, &release.join("bucket.txt"));
}

/// Starts three members on their data directories, with new addresses and certificates.
pub fn open_cluster(release: &Path, read: Reader<'_>) {
    let peers = (0..3).map(|_| free_port()).collect();
    let mut cluster = Cluster::stopped(peers, ClusterFlags::Members, &[KEEP_OFFSETS, PLAIN_NAMES]);
    for (number, node) in cluster.nodes.iter().enumerate() {
        unpack(release, &format!("member-{number}"), &node.data());
    }
    cluster.start_all();
    read(&cluster.nodes[0], &release.join("cluster.txt"));
    cluster.until_in_sync();
    // A member that finds its directory damaged would recover from the others, under a new node id.
    for (number, node) in cluster.nodes.iter().enumerate() {
        let info = transcript::run(node, "INFO FOR STORE");
        assert_eq!(info["value"]["node"], harness::launch::node_id(number));
    }
}

#[test]
fn the_data_directory_of_each_release_opens_with_all_its_state() {
    releases().for_each(|release| open_node(&release, &transcript::verify));
}

#[test]
fn the_backup_of_each_release_is_restored_with_all_its_state() {
    releases().for_each(|release| open_bucket(&release, &transcript::verify));
}

#[test]
fn the_members_of_each_release_continue_their_store() {
    releases().for_each(|release| open_cluster(&release, &transcript::verify));
}

#[test]
fn a_reset_to_the_earliest_offset_is_refused_until_the_store_version_rises() {
    let mut node = Process::stopped(&[KEEP_OFFSETS]);
    unpack(&directory().join("0.2.0"), "node", &node.data());
    node.restart();
    let run = |line: &str| transcript::run(&node, line);
    let commit = |offset| super::kafka::send(&node, "root", &["commit", "@logged:idle", "logged.db.batches", offset]);
    let committed = || run("kafka committed @logged:idle").to_string();
    assert!(committed().contains("[2,"), "{}", committed());
    assert_eq!(commit("-2"), Err("error code 35".to_owned()));
    node.until_logged("needs store version 3");
    assert!(committed().contains("[2,"), "{}", committed());
    commit("-1").unwrap();
    assert_eq!(committed(), "{}");
    run("kafka commit-for-ms @logged:idle logged.db.batches 1000");

    run("ALTER STORE RELEASE VERSION");
    node.terminate();
    node.restart();
    transcript::run(&node, "kafka commit @logged:idle logged.db.batches -2");
    let committed = transcript::run(&node, "kafka committed @logged:idle").to_string();
    assert!(committed.contains("[-2,"), "{committed}");
}

#[test]
fn recompression_waits_for_store_version_3() {
    const TOPIC: &str = "files.db.packed";
    let mut node = Process::stopped(&[KEEP_OFFSETS]);
    unpack(&directory().join("0.2.0"), "node", &node.data());
    node.restart();
    node.set_user("root", PASSWORD);
    node.script("USE files.db; DEFINE TOPIC packed");
    let mut wire = Wire::authenticated(node.kafka, "root", PASSWORD);
    until_led(&mut wire, TOPIC);
    configure(&mut wire, TOPIC, &[("compression.type", "gzip")]);
    node.until_logged("compression.type: No effect until the store version is 3");
    assert_eq!(produce_one(&mut wire, TOPIC, batch(1)), (0, 0));
    node.script("ALTER STORE RELEASE VERSION");
    // A node without other members raises the version when it starts.
    assert!(node.terminate().success());
    node.restart();
    let mut wire = Wire::authenticated(node.kafka, "root", PASSWORD);
    until_led(&mut wire, TOPIC);
    assert_eq!(produce_one(&mut wire, TOPIC, batch(1)), (0, 1));
    assert_eq!(codecs(&mut wire, TOPIC), [Compression::None, Compression::Gzip]);
}

#[test]
fn no_port_compacts_an_existing_topic_while_a_release_that_deletes_keyless_records_can_run() {
    const ALTER: &str = "ALTER TOPIC files.db.history COMPACT";
    let (mut node, _bucket) = unpack_node(&directory().join("0.3.0"));
    node.restart();
    node.set_user("root", PASSWORD);
    transcript::run(&node, "DEFINE TOPIC files.db.fresh COMPACT");
    transcript::run(&node, "kafka configure topic files.db.compacted cleanup.policy=compact");
    assert_fails(&node, ALTER, "needs store version 4");
    assert_fails(&node, &format!("BEGIN; {ALTER}; COMMIT"), "needs store version 4");
    let configure = ["configure", "topic", "files.db.history", "cleanup.policy=compact"];
    let refusal = super::kafka::send(&node, "root", &configure);
    assert_eq!(refusal, Err("error code 40".to_owned()));

    node.script("ALTER STORE RELEASE VERSION");
    assert!(node.terminate().success());
    node.restart();
    transcript::run(&node, ALTER);
}

#[test]
fn fixtures_are_never_renewed() {
    for (version, pinned) in RELEASES {
        let found = release_checksum(&directory().join(version));
        assert_eq!(
            found, *pinned,
            "the fixtures of {version} have changed: restore them from git"
        );
    }
    for entry in directory().read_dir().expect("a directory") {
        let path = entry.expect("an entry").path();
        let is_tested = releases().any(|release| release == path);
        assert!(is_tested || path.is_file(), "add {} to RELEASES", path.display());
    }
}
