//! A rolling upgrade and its rollback under load. `tests/upgrade/run` names the second build in one of two variables:
//!
//! * `TESSARIDB_OLD_PROGRAM` is an earlier build, from which the members change to the build under test;
//! * `TESSARIDB_EXAMPLE_PROGRAM` is a build with `tests/upgrade/example.patch`, to which they change.
//!
//! Without them, both builds are the same, and this is a test of rolling restarts.

mod catalogs;
mod disasters;
mod faults;

use super::fixtures::{releases, unpack_node};
use super::transcript::{self, run};
use super::{PASSWORD, bucket_url, define_root, file_checksums};
use crate::support::load::Stream;
use crate::support::steady_clients::SteadyClients;
use harness::cluster::{Cluster, ClusterFlags, alone};
use harness::daemon::free_port;
use harness::paths;
use harness::process::Process;
use harness::program::piped;
use harness::wait::until;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const OLD_PROGRAM: &str = "TESSARIDB_OLD_PROGRAM";
const EXAMPLE_PROGRAM: &str = "TESSARIDB_EXAMPLE_PROGRAM";
const STREAM: Stream = Stream {
    topic: "shop.orders.events",
    partitions: 4,
    interval: Duration::from_millis(200),
};
const CREDENTIALS: &[(&str, &str)] = &[
    ("security.protocol", "SASL_PLAINTEXT"),
    ("sasl.mechanism", "PLAIN"),
    ("sasl.username", "app"),
    ("sasl.password", PASSWORD),
];

/// The old build and the new one.
fn programs() -> [PathBuf; 2] {
    [OLD_PROGRAM, EXAMPLE_PROGRAM]
        .map(|name| std::env::var_os(name).map_or_else(|| paths::broker().into(), PathBuf::from))
}

fn store_version(node: &Process) -> Value {
    run(node, "INFO FOR NODE")["value"]["store_version"].take()
}

/// Ends the hold, and waits until the store has the highest version that `program` supports. Returns that version.
fn release_version(cluster: &Cluster, program: &Path) -> Value {
    let highest = {
        let node = Process::start_program(program, &[]);
        define_root(&node);
        store_version(&node)
    };
    eprintln!("store version {} becomes {highest}", store_version(&cluster.nodes[0]));
    run(&cluster.nodes[0], "ALTER STORE RELEASE VERSION");
    until("the store version rises", || {
        cluster.nodes.iter().all(|node| store_version(node) == highest)
    });
    highest
}

/// Declares a database, and returns the field that the example adds to it.
fn creation_time(node: &Process, database: &str) -> Value {
    run(
        node,
        &format!("USE NAMESPACE shop; DEFINE DATABASE IF NOT EXISTS {database}"),
    );
    run(node, &format!("USE shop.{database}; INFO FOR DATABASE"))["value"]["created_ms"].take()
}

/// The ids and values of what a script reads. Builds differ in the further fields of a result.
fn records(node: &Process, script: &str) -> Value {
    let result = run(node, script);
    let all = result["records"].as_array().expect("records").iter();
    all.map(|record| vec![record["id"].clone(), record["value"].clone()])
        .collect()
}

/// Restores a whole store on a new node. `clause` follows `RESTORE STORE`.
fn restore(program: &Path, bucket: &Path, clause: &str) -> Process {
    let node = Process::start_program(program, &["--bucket", &bucket_url(bucket)]);
    define_root(&node);
    run(&node, &format!("RESTORE STORE {clause}"));
    run(&node, "INFO FOR BACKUP | until \"state\":\"done\"");
    node
}

/// The build `program` restores all that the store has acknowledged so far, with the user that reads it.
fn assert_restores(program: &Path, store: &Process, bucket: &Path) {
    let read = |node: &Process, partition: usize| {
        let script = format!("as app READ FROM {} PARTITION {partition} LIMIT 100000", STREAM.topic);
        records(node, &script).as_array().expect("records").clone()
    };
    let saved = Vec::from_iter((0..STREAM.partitions).map(|partition| read(store, partition)));
    run(store, "BACKUP STORE");
    let restored = restore(program, bucket, "");
    for (partition, saved) in saved.iter().enumerate() {
        assert!(
            !saved.is_empty() && read(&restored, partition).starts_with(saved),
            "partition {partition}"
        );
    }
}

fn assert_refuses_directory(program: &Path, node: &mut Process) {
    let files = file_checksums(&node.data());
    let log_bytes = node.log().len();
    node.set_program(program);
    node.begin();
    assert!(!node.ended().success());
    assert!(node.log()[log_bytes..].contains("newer"));
    assert_eq!(file_checksums(&node.data()), files);
}

#[test]
#[ignore = "slow"]
fn members_roll_to_a_new_build_and_back_and_no_client_sees_an_error() {
    let _alone = alone();
    let [old, new] = &programs();
    let is_example = std::env::var_os(EXAMPLE_PROGRAM).is_some();
    let bucket = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::form_with_program(3, old, &["--bucket", &bucket_url(bucket.path())]);
    cluster.define_topic("events", STREAM.partitions);
    let first = &cluster.nodes[0];
    define_root(first);
    run(
        first,
        &format!("DEFINE USER IF NOT EXISTS app ON shop.orders ROLE editor PASSWORD '{PASSWORD}'"),
    );
    run(first, "ALTER STORE BACKUP EVERY 1s; ALTER STORE HOLD VERSION");
    let old_version = store_version(first);
    let clients = SteadyClients::start(&cluster.nodes, STREAM, CREDENTIALS);
    clients.until_progress();

    let mut restarts = 0;
    for (step, program) in [("upgrade", new), ("rollback", old), ("second upgrade", new)] {
        eprintln!("{step} to {}", program.display());
        assert_restores(program, &cluster.nodes[0], bucket.path());
        cluster.roll_to(program, |member| {
            restarts += 1;
            let created = creation_time(member, &format!("held_{restarts}"));
            clients.until_progress();
            run(member, "BACKUP STORE");
            assert_eq!(store_version(member), old_version);
            assert!(
                !is_example || created.is_null(),
                "the new field must wait for the store version"
            );
        });
    }

    let new_version = release_version(&cluster, new);
    let created = creation_time(&cluster.nodes[0], "released");
    if is_example {
        assert_ne!(new_version, old_version);
        assert!(created.is_number(), "the new field is in use");
    }

    let logs = cluster.logs();
    let errors = Vec::from_iter(logs.lines().filter(|line| line.contains(" ERROR ")));
    assert!(
        old != new || errors.is_empty(),
        "a restart is not an error: {errors:#?}"
    );

    let last = &mut cluster.nodes[2];
    assert!(last.terminate().success());
    if new_version != old_version {
        assert_refuses_directory(old, last);
    }
    piped(Command::new(new).arg("check").arg(last.data()), &[]);
    last.set_program(new);
    last.restart();
    clients.until_progress();

    let acknowledged = clients.finish();
    run(last, "BACKUP STORE; CHECK BACKUP");
    for node in [&*last, &restore(new, bucket.path(), "")] {
        acknowledged.check(&node.bootstrap(), STREAM.topic, STREAM.partitions as i32);
        assert_eq!(creation_time(node, "released"), created);
    }
}

/// Before it joins, the node has a store of its own, which has the new version.
#[test]
#[ignore = "slow"]
fn a_new_node_that_joins_a_held_store_can_go_back_to_the_old_build() {
    let _alone = alone();
    let [old, new] = programs();
    let mut cluster = Cluster::stopped(vec![free_port(), free_port()], ClusterFlags::IdAndMembers, &[]);
    cluster.nodes[0].set_program(&old);
    cluster.nodes[1].set_program(&new);
    cluster.start_all();
    cluster.anywhere(&[0], "ALTER STORE HOLD VERSION");
    for number in 0..2 {
        cluster.anywhere(&[0], &cluster.row(number));
    }
    cluster.until_members("all vote", &[0, 1], |info| info.voting() == 2);
    cluster.define_topic("events", 1);
    cluster.anywhere(&[1], "CREATE shop.orders.events = { id: 'kept' }");

    cluster.roll_to(&old, |_| {});
    assert!(cluster.anywhere(&[1], "READ FROM shop.orders.events").contains("kept"));
}

#[test]
#[ignore = "slow"]
fn a_store_that_the_old_build_holds_at_an_earlier_version_opens_whole() {
    let [old, new] = &programs();
    // The newest fixtures may be those of the new build.
    for release in releases().rev().skip(1) {
        let (mut node, _bucket) = unpack_node(&release);
        node.set_program(old);
        node.restart();
        let held = store_version(&node);
        run(&node, "CREATE files.db.history = { written: 'by the old build' }");
        assert!(node.terminate().success());

        node.set_program(new);
        node.restart();
        assert_eq!(store_version(&node), held);
        transcript::verify(&node, &release.join("node.txt"));
        run(&node, "READ FROM files.db.history | until by the old build");
    }
}
