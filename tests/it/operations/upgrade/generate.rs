//! Writes the fixtures of a release, from the requests in `write.txt` and `read.txt` of `tests/data/releases`.

use super::fixtures::{self, KEEP_OFFSETS, PLAIN_NAMES, open_bucket, open_cluster, open_node};
use super::{bucket_url, define_root, transcript};
use crate::support::docs::read;
use harness::cluster::{Cluster, ClusterFlags, alone};
use harness::process::Process;
use harness::program::piped;
use harness::wait::until;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

/// The state of this namespace is in the checkpoint.
const CHECKPOINTED: &str = "checkpointed";
/// The same state again, but only in the write-ahead log.
const LOGGED: &str = "logged";

/// The requests of all sections of a file whose headings have this name.
fn requests(file: &str, name: &str) -> Vec<String> {
    let text = read(&fixtures::directory().join(file)).replace("\\\n    ", "");
    let sections = text
        .split("\n[")
        .skip(1)
        .map(|section| section.split_once(']').expect("a heading"));
    sections
        .filter(|(heading, _)| heading.split(", ").any(|one| one == name))
        .flat_map(|(_, body)| body.lines())
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| line.replace("$password", super::PASSWORD))
        .collect()
}

fn write(node: &Process, section: &str, namespace: &str) {
    for line in requests("write.txt", section) {
        eprintln!("{line}");
        transcript::run(node, &line.replace("$ns", namespace));
    }
}

/// Archives a directory. Pages of zeros become holes, so that a test need not write them.
fn pack(directory: &Path, release: &Path, name: &str) {
    let copy = tempfile::tempdir().expect("a temporary directory");
    piped(
        Command::new("cp")
            .args(["-rT", "--sparse=always"])
            .args([directory, copy.path()]),
        &[],
    );
    let flags = [
        "--sparse",
        "--sort=name",
        "--numeric-owner",
        "--owner=0",
        "--group=0",
        "--mtime=@0",
        "-czf-",
        ".",
    ];
    let archive = piped(Command::new("tar").args(flags).current_dir(&copy), &[]);
    fs::write(release.join(format!("{name}.tar.gz")), archive).expect("a file");
}

/// Makes extents of the batches of 20,000 bytes in write.txt.
const SMALL_EXTENTS: &str = "--extent-bytes=16384";

fn has_extent_file(node: &Process) -> bool {
    let files = node.data().join("wal/extents").read_dir().expect("a directory");
    files
        .flatten()
        .any(|file| file.path().extension().is_some_and(|extension| extension == "data"))
}

/// Writes the single node and its bucket. Returns the time of an early restore point.
fn write_node(release: &Path) -> String {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let [bucket, hidden] = ["bucket", "hidden"].map(|name| scratch.path().join(name));
    let url = bucket_url(&bucket);
    let mut node = Process::start(&[
        KEEP_OFFSETS,
        SMALL_EXTENTS,
        "--retention-check-seconds=1",
        "--checkpoint-seconds",
        "1",
        "--bucket",
        &url,
    ]);
    define_root(&node);
    write(&node, "files", "");
    until("the write-ahead log has released a segment with extents", || {
        has_extent_file(&node)
    });
    write(&node, "store", "");
    let point = transcript::run(&node, "BACKUP STORE")["value"]["point"].take();

    for namespace in [CHECKPOINTED, LOGGED] {
        write(&node, "namespace", namespace);
        let (status, _) = node.try_script_as(Some((namespace, "a wrong password")), "INFO FOR STORE");
        assert_eq!(status, 401);
        fs::rename(&bucket, &hidden).expect("the bucket");
        fs::write(&bucket, "not a directory").expect("a file");
        write(&node, "without the bucket", namespace);
        if namespace == CHECKPOINTED {
            assert!(node.terminate().success());
        } else {
            node.kill();
        }
        fs::remove_file(&bucket).expect("a file");
        fs::rename(&hidden, &bucket).expect("the bucket");
        if namespace == CHECKPOINTED {
            node.set_argument("--checkpoint-seconds", "3600");
            node.restart();
        }
    }
    let checkpoint = fs::read(node.data().join("meta.redb")).expect("a checkpoint");
    let checkpoint = String::from_utf8_lossy(&checkpoint);
    assert!(checkpoint.contains(CHECKPOINTED));
    assert!(!checkpoint.contains(LOGGED), "a request has caused a checkpoint");
    assert!(has_extent_file(&node), "all extents were relocated");
    pack(&node.data(), release, "node");
    pack(&bucket, release, "bucket");
    point.as_str().expect("a time").to_owned()
}

/// Gives up the range of a topic that has one replica, while its member is stopped.
fn give_up(cluster: &mut Cluster, topic: &str) {
    let line = format!("INFO FOR TOPIC {topic} | until \"leader_name\":\"m");
    let info = transcript::run(&cluster.nodes[0], &line)["value"]["each"][0].take();
    let away = (0..3).find(|number| info["leader_name"] == format!("m{number}"));
    let away = away.expect("a member");
    assert!(cluster.nodes[away].terminate().success());
    let other = (away + 1) % 3;
    cluster.nodes[other].set_user("root", super::PASSWORD);
    cluster.anywhere(&[other], &format!("ALTER STORE GIVE UP RANGE {}", info["range"]));
    cluster.nodes[away].restart();
}

/// Writes the three members of a store that has grown from one, and has dropped a fourth.
fn write_cluster(release: &Path) {
    // Members that are opened later try these stored addresses first. No other test listens on such low ports.
    let peers = (7181..10_000).filter(|port| TcpStream::connect(("127.0.0.1", *port)).is_err());
    let mut cluster = Cluster::stopped(
        peers.take(4).collect(),
        ClusterFlags::IdAndMembers,
        &["--checkpoint-seconds=3600", SMALL_EXTENTS, PLAIN_NAMES],
    );
    cluster.start_all();
    define_root(&cluster.nodes[0]);
    write(&cluster.nodes[0], "first member", "");
    for number in 0..4 {
        transcript::run(&cluster.nodes[0], &cluster.row(number));
    }
    until("a range is split", || cluster.logs().contains("split a range"));
    until("all members vote", || {
        let info = transcript::run(&cluster.nodes[0], "INFO FOR NODE").to_string();
        info.matches("\"voting\"").count() == 4
    });
    transcript::run(&cluster.nodes[0], "DROP REPLICA m3");
    cluster.nodes.pop().expect("the fourth member").ended();
    write(&cluster.nodes[0], "before the loss", "");
    give_up(&mut cluster, "lost.db.gap");
    write(&cluster.nodes[0], "members", "");
    // Only the first member takes a last checkpoint.
    assert!(cluster.nodes[0].terminate().success());
    cluster.nodes.iter_mut().for_each(Process::kill);
    for (number, node) in cluster.nodes.iter().enumerate() {
        pack(&node.data(), release, &format!("member-{number}"));
    }
}

/// Records the section of `read.txt` that has the name of the transcript.
fn record(node: &Process, file: &Path, point: &str) {
    let section = file.file_stem().expect("a name").to_string_lossy();
    let mut lines = Vec::new();
    for line in requests("read.txt", &section) {
        if line.contains("$ns") {
            lines.extend([CHECKPOINTED, LOGGED].map(|namespace| line.replace("$ns", namespace)));
        } else {
            lines.push(line.replace("$point", point));
        }
    }
    transcript::record(node, &lines, file);
}

/// Only `tests/data/releases/add` keeps the result. Other runs show that the next release can add its fixtures.
#[test]
#[ignore = "slow"]
fn this_build_writes_fixtures_that_it_can_read() {
    let _alone = alone();
    let version = env!("CARGO_PKG_VERSION");
    let target = fixtures::directory().join(version);
    let is_release = std::env::var_os("TESSARIDB_ADD_RELEASE").is_some();
    assert!(
        !(is_release && target.exists()),
        "{version} has its fixtures, and they are never renewed. For a new release, raise the version in Cargo.toml"
    );

    let draft = tempfile::tempdir().expect("a temporary directory");
    let point = write_node(draft.path());
    write_cluster(draft.path());
    for open in [open_node, open_bucket, open_cluster] {
        open(draft.path(), &|node, file| record(node, file, &point));
        open(draft.path(), &transcript::verify);
    }
    if is_release {
        fs::create_dir(&target).expect("a new directory");
        piped(Command::new("cp").arg("-rT").args([draft.path(), &target]), &[]);
        let checksum = fixtures::release_checksum(&target);
        eprintln!("Add ({version:?}, {checksum}) to RELEASES in tests/it/operations/upgrade/fixtures.rs.");
    }
}
