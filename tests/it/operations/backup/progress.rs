//! Progress is kept for each partition, whatever happens to the link, to a batch or to another range.

use super::gaps::stop_after_checkpoint;
use super::{DirectoryBucket, assert_says, offsets, requests, until_says};
use crate::support::requests::{fetch_one, large, produce_one, records};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::slow_bucket::SlowBucket;
use harness::wait::until;
use harness::wire::Wire;
use std::fs;
use std::path::Path;

const WRITTEN: &str = "tessaridb_bucket_written_bytes_total";

fn fill(node: &Process, topic: &str, batches: usize) {
    let wire = &mut Wire::connect(node.kafka);
    let batch = large(100_000);
    for _ in 0..batches {
        assert_eq!(produce_one(wire, topic, batch.clone()).0, 0);
    }
}

/// Flips a bit of `text` in all files below a directory.
pub(super) fn damage(path: &Path, text: &[u8]) {
    if let Ok(entries) = path.read_dir() {
        return entries.for_each(|entry| damage(&entry.expect("an entry").path(), text));
    }
    let mut bytes = fs::read(path).expect("a file");
    if let Some(at) = bytes.windows(text.len()).position(|found| found == text) {
        bytes[at] ^= 1;
        fs::write(path, bytes).expect("a file");
    }
}

#[test]
#[ignore = "slow"]
fn a_backlog_on_a_narrow_link_is_saved_step_by_step_and_sent_once() {
    let bucket = SlowBucket::start();
    let node = Process::start_by(&bucket.launcher(), &["--kafka-plain-names"]);
    node.script("DEFINE TOPIC paid");
    fill(&node, "paid", 300);
    bucket.set_bandwidth(Some(625_000));
    node.script("ALTER STORE BACKUP EVERY 1h");
    until("a part is saved", || {
        !node.script("INFO FOR BACKUP").contains("bytes: 0,")
    });
    bucket.set_bandwidth(None);
    node.script("BACKUP STORE");
    assert!(bucket.received_bytes() < 33_000_000, "{}", bucket.received_bytes());
    node.script("RESTORE TOPIC paid AS copy");
    assert_eq!(offsets(&node, "copy"), [0, 300]);
}

#[test]
#[ignore = "slow"]
fn the_records_before_an_unreadable_batch_are_saved_once() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    node.script("ALTER STORE BACKUP NONE");
    fill(&node, "paid", 25);
    node.script("PRODUCE INTO paid { value: 'unreadable' }");
    fill(&node, "paid", 2);
    stop_after_checkpoint(&mut node);
    damage(&node.data().join("topics"), b"unreadable");
    node.restart();
    node.script("ALTER STORE BACKUP EVERY 100ms");
    until("many rounds have failed", || requests(&node) > 60);
    assert!(node.metric(WRITTEN) < 3_000_000, "{}", node.metric(WRITTEN));
    assert_says(&node, "INFO FOR BACKUP", "offset 28");
    assert_says(&node, "RESTORE TOPIC paid AS copy", "had not saved them");
    assert_eq!(offsets(&node, "copy"), [0, 28]);
}

#[test]
#[ignore = "slow"]
fn a_range_without_a_leader_stops_neither_the_offsets_of_other_tenants_nor_the_expiry() {
    let bucket = DirectoryBucket::new();
    let mut cluster = Cluster::form_with_arguments(3, &["--bucket", &bucket.url()]);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION NONE");
    cluster.define_topic("lost", 6);
    cluster.anywhere(
        &[0],
        "DEFINE NAMESPACE IF NOT EXISTS bank; USE NAMESPACE bank; DEFINE DATABASE IF NOT EXISTS books; \
         USE DATABASE books; DEFINE TOPIC IF NOT EXISTS paid",
    );
    let read = |reader: &str, rest: &str| format!("READ FROM bank.books.paid FOR CONSUMER '{reader}' {rest}");
    cluster.anywhere(&[0], "INSERT INTO bank.books.paid (n) VALUES (1), (2), (3), (4), (5)");
    cluster.anywhere(&[0], &read("back", "LIMIT 4"));
    cluster.anywhere(&[0], "ALTER STORE BACKUP EVERY 200ms KEEP 2s; BACKUP STORE");
    cluster.nodes[2].kill();
    cluster.anywhere(&[0], &read("back", "AFTER 1 LIMIT 1"));
    cluster.anywhere(&[0], &read("forth", "AFTER 2 LIMIT 1"));
    let last = bucket.objects("manifest").pop().expect("a manifest");
    until("the points have expired", || bucket.objects("manifest")[0] > last);
    cluster.nodes.iter_mut().take(2).for_each(Process::kill);

    let node = bucket.empty_node();
    assert_says(&node, "RESTORE STORE", "shop.orders.lost");
    assert_says(&node, &read("back", "LIMIT 1"), "{ n: 3 }");
    assert_says(&node, &read("forth", "LIMIT 1"), "{ n: 4 }");
}

/// A node with a saved table of 2 MB, whose first key is `gone`.
fn node_with_table(bucket: &DirectoryBucket) -> Process {
    let node = bucket.node();
    node.script("DEFINE TOPIC prices COMPACT SEGMENT 1ms DIRTY RATIO 0 TOMBSTONES 1ms");
    node.script("PRODUCE INTO prices { key: 'gone', value: 'x' }");
    let value = "x".repeat(100_000);
    for key in 0..20 {
        node.script(&format!("PRODUCE INTO prices {{ key: '{key}', value: '{value}' }}"));
    }
    node.script("BACKUP STORE");
    node
}

fn has(node: &Process, topic: &str, offset: i64, text: &str) -> bool {
    let fetched = fetch_one(&mut Wire::connect(node.kafka), topic, offset);
    String::from_utf8_lossy(records(&fetched)).contains(text)
}

#[test]
#[ignore = "slow"]
fn a_table_is_not_uploaded_again_because_compaction_has_replaced_a_new_value() {
    let bucket = DirectoryBucket::new();
    let node = node_with_table(&bucket);
    let before = node.metric(WRITTEN);
    node.script("PRODUCE INTO prices { key: 'k', value: 'first' }; PRODUCE INTO prices { key: 'k', value: 'second' }");
    until("the first value is removed", || !has(&node, "prices", 21, "first"));
    node.script("BACKUP STORE");
    assert!(node.metric(WRITTEN) - before < 100_000);
    node.script("RESTORE TOPIC prices AS copy");
    assert!(has(&node, "copy", 22, "second"));
}

#[test]
#[ignore = "slow"]
fn a_large_table_whose_tombstone_was_removed_before_a_restart_is_replaced() {
    let bucket = DirectoryBucket::new();
    let mut node = node_with_table(&bucket);
    node.script("PRODUCE INTO prices { key: 'gone' }; PRODUCE INTO prices { key: 'last', value: 'z' }");
    until("the tombstone is removed", || !has(&node, "prices", 21, "gone"));
    node.terminate();
    node.restart();
    node.script("BACKUP STORE; RESTORE TOPIC prices AS copy");
    assert!(!has(&node, "copy", 0, "gone") && has(&node, "copy", 22, "last"));
}

#[test]
#[ignore = "slow"]
fn the_age_of_the_last_restore_point_survives_a_restart_without_the_bucket() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    let lag = |node: &Process| node.metric("tessaridb_backup_lag_seconds");
    until("the point is four seconds old", || lag(&node) >= 4);
    node.kill();
    node.set_argument("--bucket", "file:///dev/null/away");
    node.restart();
    until_says(&node, "INFO FOR BACKUP", "why: 'the bucket");
    assert!(lag(&node) >= 4);
}
