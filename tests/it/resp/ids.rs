//! An id is a time. Ids grow, and never change.

use super::creating_node;
use super::wire::{Wire, ids};
use crate::support::requests::{batch, produce_one};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::wait::until;
use std::time::UNIX_EPOCH;

const HOUR_MS: u64 = 3_600_000;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().expect("a time").as_millis() as u64
}

fn run(node: &Process, command: &str) -> String {
    Wire::connect(node.resp).run(command)
}

/// A script that starts a node whose clock is off, as in `+30d`.
fn shifted_clock(shift: &str) -> String {
    let library = chaos::faketime().expect("libfaketime");
    format!(
        r#"LD_PRELOAD={} FAKETIME={shift} FAKETIME_DONT_FAKE_MONOTONIC=1 exec "$0" "$@""#,
        library.display()
    )
}

/// Appends further entries until a checkpoint covers the present ones. Otherwise the start would rebuild the index.
fn restart_without_indexes(node: &mut Process, key: &str) {
    let anchor = || std::fs::read(node.data().join("meta.anchor")).ok();
    for _ in 0..3 {
        let before = anchor();
        run(node, &format!("XADD {key} * n 0"));
        until("a checkpoint", || anchor() != before);
    }
    assert!(node.terminate().success());
    let files = node.data().join("topics").read_dir().expect("a directory");
    let paths = files.map(|file| file.expect("a file").path());
    let indexes: Vec<_> = paths
        .filter(|path| path.extension() == Some("index".as_ref()))
        .collect();
    assert!(!indexes.is_empty());
    for path in indexes {
        std::fs::remove_file(path).expect("removed");
    }
    node.restart();
}

#[test]
fn a_trim_by_time_keeps_the_newer_entries() {
    let node = super::node();
    let mut redis = Wire::connect(node.resp);
    for _ in 0..250 {
        redis.run(&format!("XADD t MINID ~ {} * n 1", now_ms() - HOUR_MS));
    }
    assert_eq!(redis.run("XLEN t"), ":250");
    // Lines are written in order, so this one follows those of the trims.
    node.script("DEFINE NAMESPACE marker");
    node.until_logged("DEFINE NAMESPACE marker");
    assert!(node.log().matches("MINID").count() <= 2, "one entry in the audit log");
    assert_eq!(
        redis.run(&format!("XTRIM t MINID ~ {} LIMIT 7", now_ms() + HOUR_MS)),
        ":7"
    );
    redis.run(&format!("XADD t MINID ~ {} * n 1", now_ms() + HOUR_MS));
    assert_eq!(redis.run("XLEN t"), ":0");
}

#[test]
fn an_id_of_a_dropped_topic_acknowledges_nothing_in_the_next() {
    let node = creating_node();
    let old = run(&node, "XADD s * n 1");
    node.script("DROP TOPIC s");
    until("the time has passed", || now_ms() > ids(&old)[0].0);
    run(&node, "XGROUP CREATE s g $ MKSTREAM");
    let new = run(&node, "XADD s * n 2");
    run(&node, "XREADGROUP GROUP g c STREAMS s >");
    assert_eq!(run(&node, &format!("XACK s g {old}")), ":0");
    assert_eq!(run(&node, &format!("XACK s g {new}")), ":1");
}

#[test]
fn a_lost_index_changes_no_id() {
    let mut node = Process::start(&["--kafka-plain-names", "--kafka-auto-create", "--checkpoint-seconds=1"]);
    let added = run(&node, "XADD s * n 1");
    assert_eq!(
        produce_one(&mut harness::wire::Wire::connect(node.kafka), "s", batch(1)).0,
        0
    );
    let last = run(&node, "XADD s * n 3");
    restart_without_indexes(&mut node, "s");
    assert_eq!(ids(&run(&node, "XRANGE s - + COUNT 1")), ids(&added));
    assert_eq!(ids(&run(&node, &format!("XRANGE s {last} {last}"))), ids(&last));
    // Only the index had the append time of the record from Kafka.
    assert!(run(&node, "XRANGE s - +").contains("has lost the id of the entry at position 2"));

    run(&node, "XTRIM s MAXLEN 5");
    node.script("DEFINE GROUP 'g' ON TOPIC s ACK DEADLINE 1h; READ FROM s FOR CONSUMER 'g' LIMIT 1");
    run(&node, "XAUTOCLAIM s g c 0 0");
    assert!(run(&node, "XINFO GROUPS s").contains("pending :1"));
}

#[test]
#[ignore = "needs faketime"]
fn ids_grow_and_survive_a_restore_after_the_clock_was_ahead() {
    let bucket = tempfile::tempdir().expect("a temporary directory");
    let url = format!("file://{}", bucket.path().display());
    let mut node = Process::start_by(&shifted_clock("+30d"), &["--kafka-plain-names", "--bucket", &url]);
    node.script("DEFINE TOPIC s");
    let (ahead_ms, _) = ids(&run(&node, "XADD s MAXLEN 0 * n 1"))[0];
    assert!(node.terminate().success());
    node.set_script(&shifted_clock("+0"));
    node.restart();
    assert_eq!(ids(&run(&node, "XADD s * n 2")), [(ahead_ms, 2)]);
    node.script("PRODUCE INTO s { value: 'x' }; ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    node.script("DROP TOPIC s");
    node.script("RESTORE TOPIC s");
    node.kill();
    node.restart();
    run(&node, "XADD s * n 4");
    assert_eq!(
        ids(&run(&node, "XRANGE s - +")),
        [2, 3, 4].map(|position| (ahead_ms, position))
    );
    assert_eq!(
        ids(&run(&node, &format!("XREAD STREAMS s {ahead_ms}-3"))),
        [(ahead_ms, 4)]
    );
}

#[test]
#[ignore = "needs faketime"]
fn members_with_different_clocks_give_growing_ids_that_survive_a_repair() {
    const KEY: &str = "shop.orders.s";
    let mut cluster = Cluster::form_by(&[None, Some(&shifted_clock("+30")), None], &["--checkpoint-seconds=1"]);
    cluster.define_topic("s", 1);
    cluster.until_whole();
    let mut added = Vec::new();
    for node in &cluster.nodes {
        added.extend(ids(&run(node, &format!("XADD {KEY} * n 1"))));
        node.script(&format!("PRODUCE INTO {KEY} {{ value: 'x' }}"));
    }
    let all = |node: &Process| ids(&run(node, &format!("XRANGE {KEY} - + COUNT 6")));
    let before = all(&cluster.nodes[0]);
    assert!(before.is_sorted() && before.iter().step_by(2).eq(&added), "{before:?}");
    let leader = cluster.leading_members("s")[0];
    restart_without_indexes(&mut cluster.nodes[leader], KEY);
    until("it leads again", || cluster.leading_members("s") == [leader]);
    until("the entries can be read", || {
        let now = all(&cluster.nodes[leader]);
        assert!(now.is_empty() || now == before, "{now:?}");
        now == before
    });
}
