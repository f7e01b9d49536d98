//! Each member chooses ranges and voters by itself, while it applies a command. Both builds must choose the same.

use super::programs;
use harness::cluster::{Cluster, ClusterFlags, alone};
use harness::daemon::free_port;
use harness::process::Process;
use harness::wait::eventually;
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::fs::Disk;
use storage::meta::MetaStore;

/// With fewer members, there is hardly a choice of voters.
const MEMBERS: usize = 6;

/// The JSON of the catalog in a running member's last checkpoint.
fn stored_catalog(node: &Process) -> String {
    let copy = tempfile::tempdir().expect("a temporary directory");
    node.freeze();
    for name in ["meta.anchor", "meta.redb"] {
        std::fs::copy(node.data().join(name), copy.path().join(name)).expect(name);
    }
    node.signal(libc::SIGCONT);
    let meta = MetaStore::open(Arc::new(Disk), &copy.path().join("meta.redb")).expect("a metadata store");
    let json = meta.get("catalog", b"state").expect("an intact row");
    String::from_utf8(json.unwrap_or_default()).expect("JSON")
}

/// Waits until all members have saved the same catalog, and it has `last_topic`.
fn until_same_catalogs(nodes: &[Process], last_topic: &str) {
    eventually("all catalogs are the same", || {
        let mut holders: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (number, node) in nodes.iter().enumerate() {
            holders.entry(stored_catalog(node)).or_default().push(number);
        }
        let is_same = holders.len() == 1 && holders.keys().all(|catalog| catalog.contains(last_topic));
        if is_same { Ok(()) } else { Err(holders) }
    });
}

/// Declares a namespace with topics of several sizes. The last is `<namespace>_26`.
fn declare_topics(cluster: &Cluster, namespace: &str, factor: usize) {
    let script = format!(
        "DEFINE NAMESPACE IF NOT EXISTS {namespace} REPLICATION FACTOR {factor}; USE NAMESPACE {namespace}; \
         DEFINE DATABASE IF NOT EXISTS d"
    );
    cluster.anywhere(&[0], &script);
    for (member, count) in [2, 7, 26].into_iter().enumerate() {
        let topic = format!("DEFINE TOPIC IF NOT EXISTS {namespace}_{count} PARTITIONS {count} BY id");
        cluster.anywhere(&[member], &format!("USE NAMESPACE {namespace} DATABASE d; {topic}"));
    }
}

#[test]
#[ignore = "slow"]
fn mixed_builds_create_topics_and_add_a_member_and_keep_the_same_catalog() {
    let _alone = alone();
    let peers = (0..=MEMBERS).map(|_| free_port()).collect();
    let mut cluster = Cluster::stopped(peers, ClusterFlags::IdAndMembers, &["--checkpoint-seconds", "1"]);
    for (node, program) in cluster.nodes.iter_mut().zip(programs().iter().cycle()) {
        node.set_program(program);
    }
    cluster.start_all();
    cluster.add_members(0..MEMBERS);
    declare_topics(&cluster, "early", 3);
    until_same_catalogs(&cluster.nodes[..MEMBERS], "early_26");

    cluster.add_members(MEMBERS..MEMBERS + 1);
    declare_topics(&cluster, "late", 3);
    declare_topics(&cluster, "pairs", 2);
    until_same_catalogs(&cluster.nodes, "pairs_26");
}
