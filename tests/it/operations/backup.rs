//! The backup and its restores. Here the bucket is a directory.
//!
//! * [`deletion`], [`progress`], [`lags`], [`listing`], [`redundancy`]: the rules of rounds and of the bucket;
//! * [`faults`]: damaged, absent and foreign buckets, operator errors, and the cases from other systems;
//! * [`restores`], [`declarations`]: a restore harms no other topic or user, and says what it does not bring back;
//! * [`drops`], [`gaps`], [`given_up`]: the last records of dropped topics, and records that are lost;
//! * [`scrub`]: damage in the bucket is found without a statement;
//! * [`snapshots`]: a store returns to an earlier state, and its bucket is ahead;
//! * [`servers`]: gateways, and servers that differ from S3;
//! * [`s3`]: a real S3 server, and the loss of a whole cluster.

mod declarations;
mod deletion;
mod drops;
mod faults;
mod gaps;
pub(crate) mod given_up;
mod lags;
mod listing;
mod progress;
mod redundancy;
mod restores;
mod s3;
mod scrub;
mod servers;
mod snapshots;

use crate::support::requests::{
    batch, fetch_one, large, list_offset, produce, produce_one, records, topic_id, until_led,
};
use crate::support::scripts::{assert_fails, assert_says, until_says};
use harness::process::Process;
use harness::wait::{eventually, until};
use harness::wire::Wire;
use std::path::PathBuf;
use tempfile::TempDir;

/// A directory as a bucket.
struct DirectoryBucket(TempDir);

impl DirectoryBucket {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    fn url(&self) -> String {
        format!("file://{}", self.0.path().display())
    }

    fn empty_node(&self) -> Process {
        Process::start(&[
            "--kafka-plain-names",
            "--retention-check-seconds",
            "1",
            "--bucket",
            &self.url(),
        ])
    }

    /// A node with three records in the topic `paid`, all saved. It makes further rounds only on request.
    fn node(&self) -> Process {
        let node = self.empty_node();
        node.script(
            "DEFINE TOPIC paid; INSERT INTO paid (n) VALUES (1), (2), (3); ALTER STORE BACKUP EVERY 1h; BACKUP STORE",
        );
        node
    }

    /// The files in `data` or `manifest`, the oldest first.
    fn objects(&self, kind: &str) -> Vec<PathBuf> {
        let entries = self.0.path().join(kind).read_dir().into_iter().flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.expect("an entry").path()).collect();
        paths.sort();
        paths
    }
}

/// Makes a restore point, and returns its time as a literal.
fn save(node: &Process) -> String {
    format!(
        "datetime '{}'",
        node.script("BACKUP STORE").split('\'').nth(1).expect("a time")
    )
}

/// The first and the end offset of a topic's first partition.
fn offsets(node: &Process, topic: &str) -> [i64; 2] {
    [-2, -1].map(|end| {
        eventually("the partition has a leader", || {
            match list_offset(&mut Wire::connect(node.kafka), topic, end) {
                (0, offset, _) => Ok(offset),
                other => Err(other),
            }
        })
    })
}

fn requests(node: &Process) -> u64 {
    let count = |method| node.try_metric(&format!("tessaridb_bucket_requests_total{{method=\"{method}\"}}"));
    ["get", "put", "list", "delete"].into_iter().filter_map(count).sum()
}

#[test]
fn a_queue_that_is_restored_into_another_database_has_its_dead_letters_there() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    node.script("DEFINE TOPIC dead; DEFINE GROUP 'g' ON TOPIC paid ACK DEADLINE 1h DELIVERIES 1 DEAD LETTER TO dead");
    node.script("USE NAMESPACE main; DEFINE DATABASE other; BACKUP STORE");
    node.script("RESTORE TOPIC paid AS main.other.paid");
    assert_says(
        &node,
        "USE NAMESPACE main DATABASE other; INFO FOR QUEUES",
        "main.other.dead",
    );
}

#[test]
fn a_dropped_topic_returns_with_its_bytes_times_id_and_committed_offsets() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    let observe = |node: &Process| {
        let messages = node.script("READ FROM paid LIMIT 3");
        let wire = &mut Wire::connect(node.kafka);
        (
            messages,
            records(&fetch_one(wire, "paid", 0)).to_vec(),
            topic_id(wire, "paid"),
        )
    };
    // Only the round that the drop asks for saves these.
    assert_eq!(
        produce_one(&mut Wire::connect(node.kafka), "paid", large(300_000)),
        (0, 3)
    );
    node.script("READ FROM paid FOR CONSUMER 'kafka:billing' LIMIT 2; READ FROM paid FOR CONSUMER 'reports' LIMIT 1");
    let before = observe(&node);
    node.script("DROP TOPIC paid; BACKUP STORE");
    assert_says(&node, "INFO FOR BACKUP", "topic: 'main.main.paid'");

    node.script("RESTORE TOPIC paid AS look");
    assert_says(&node, "RESTORE TOPIC paid", "state: 'done'");
    assert!(observe(&node) == before);
    node.kill();
    node.restart();
    assert!(observe(&node) == before);
    assert_says(&node, "READ FROM paid FOR CONSUMER 'kafka:billing' LIMIT 1", "n: 3");
    assert_says(&node, "READ FROM paid FOR CONSUMER 'reports' LIMIT 1", "n: 2");
    assert_eq!(produce_one(&mut Wire::connect(node.kafka), "paid", batch(1)), (0, 4));
    node.script("BACKUP STORE; CHECK BACKUP");
}

#[test]
fn groups_of_the_same_id_return_to_their_own_group_scopes() {
    let bucket = DirectoryBucket::new();
    let mut original = bucket.node();
    let read = |group_scope: &str| format!("READ FROM paid FOR CONSUMER 'kafka:@{group_scope}:g'");
    // The restore declares `early` first, so both namespaces get other ids.
    original.script("DEFINE NAMESPACE early; INSERT INTO paid (n) VALUES (4), (5)");
    let positions = [("", 1), ("main", 2), ("main.main", 3)];
    for (group_scope, position) in positions {
        original.script(&format!("{} LIMIT {position}", read(group_scope)));
    }
    original.script("BACKUP STORE; DEFINE TOPIC later; BACKUP STORE");
    original.kill();

    let node = bucket.empty_node();
    assert_says(&node, "RESTORE STORE", "state: 'done'");
    assert_says(&node, "INFO FOR GROUP 'g'", "position: 3");
    for (group_scope, position) in positions {
        assert_eq!(
            node.script(&read(group_scope)).lines().count(),
            5 - position,
            "{group_scope}"
        );
    }
}

#[test]
fn a_wrong_retention_is_undone_by_an_earlier_restore_point() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    let point = save(&node);
    node.script("ALTER TOPIC paid RETAIN 1ms");
    until("the records expire", || offsets(&node, "paid") == [3, 3]);
    save(&node);
    assert_fails(&node, &format!("RESTORE TOPIC paid AT {point}"), "another name with AS");
    assert_fails(&node, "RESTORE TOPIC paid AT 1h AS old", "only goes back to");
    assert_fails(&node, "RESTORE TOPIC payed", "has no topic main.main.payed");
    node.script(&format!(
        "RESTORE TOPIC paid AT {point} AS earlier; RESTORE TOPIC paid AS later RETAIN NONE"
    ));
    assert_eq!([offsets(&node, "earlier"), offsets(&node, "later")], [[0, 3], [3, 3]]);
    assert!(!node.script("INFO FOR TOPIC later").contains("1ms"));
}

#[test]
fn a_store_returns_with_its_users_grants_and_quotas_and_only_reads_the_bucket() {
    let bucket = DirectoryBucket::new();
    let mut original = bucket.node();
    original.script("DEFINE NAMESPACE empty; ALTER STORE DEFAULT RETAIN 9d; DEFINE USER root ROLE owner PASSWORD 'r'");
    original.script_as(
        "root",
        "r",
        "DEFINE USER ada ON NAMESPACE main ROLE none PASSWORD 'a'; GRANT READ ON paid TO ada; \
         ALTER QUOTA FOR USER ada READ 5000000; DEFINE USER ed ROLE editor PASSWORD 'e'; BACKUP STORE",
    );
    for script in [
        "INFO FOR BACKUP",
        "BACKUP STORE",
        "CHECK BACKUP",
        "ALTER STORE BACKUP NONE",
        "RESTORE TOPIC paid AS mine",
        "CANCEL RESTORE",
    ] {
        assert_eq!(original.try_script_as(Some(("ed", "e")), script).0, 403, "{script}");
    }
    let observe = |node: &Process| {
        let declared = node.script_as(
            "root",
            "r",
            "INFO FOR USERS; INFO FOR QUOTAS; USE NAMESPACE empty; INFO FOR NAMESPACE",
        );
        declared + &node.script_as("ada", "a", "READ FROM main.main.paid")
    };
    let before = observe(&original);
    original.wipe();
    let manifests = bucket.objects("manifest");

    let mut node = bucket.empty_node();
    assert_says(&node, "INFO FOR BACKUP", "topics: ['main.main.paid']");
    assert_says(&node, "RESTORE STORE", "state: 'done'");
    assert_eq!(node.try_script("READ FROM paid").0, 401);
    assert_eq!(observe(&node), before);
    assert!(
        node.try_script_as(Some(("root", "r")), "RESTORE STORE")
            .1
            .contains("without topics")
    );
    node.script_as("root", "r", "RESTORE TOPIC paid AS copy");
    assert_eq!(bucket.objects("manifest"), manifests);

    let next = DirectoryBucket::new();
    node.kill();
    node.set_argument("--bucket", &next.url());
    node.restart();
    node.script_as("root", "r", "ALTER STORE BACKUP; BACKUP STORE; CHECK BACKUP");
}

/// Litestream 234.
#[test]
fn idle_rounds_send_no_request_and_quiet_partitions_share_theirs() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    let cost = |partitions: usize| {
        let rows = vec!["(1)"; partitions].join(", ");
        node.script(&format!(
            "DEFINE TOPIC t{partitions} PARTITIONS {partitions}; INSERT INTO t{partitions} (n) VALUES {rows}"
        ));
        let before = requests(&node);
        save(&node);
        requests(&node) - before
    };
    assert!(cost(2) >= cost(200));

    node.script("ALTER STORE BACKUP EVERY 100ms; BACKUP STORE");
    // A pass of the scrub may fall into one attempt.
    until("twenty rounds send no request", || {
        let before = requests(&node);
        let mut seen = std::collections::BTreeSet::new();
        until("twenty rounds have passed", || {
            seen.insert(node.script("INFO FOR BACKUP"));
            seen.len() > 20
        });
        requests(&node) == before
    });
    assert_says(&node, "INFO FOR HEALTH", "backup_lag");
}

#[test]
fn small_runs_are_merged() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    node.script(&"CREATE paid = { n: 0 }; BACKUP STORE;".repeat(8));
    until("few objects are needed", || {
        let report = node.script("BACKUP STORE; CHECK BACKUP");
        report.contains("objects: 1,") || report.contains("objects: 2,")
    });
    node.script("RESTORE TOPIC paid AS copy");
    assert_eq!(offsets(&node, "copy"), [0, 11]);
}

/// KAFKA-15388.
#[test]
#[ignore = "slow"]
fn a_key_whose_tombstone_was_never_saved_stays_deleted() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    node.script(
        "DEFINE TOPIC prices COMPACT SEGMENT 1ms DIRTY RATIO 0 TOMBSTONES 1ms; \
         PRODUCE INTO prices { key: 'gone', value: 'x' }; PRODUCE INTO prices { key: 'kept', value: 'y' }; \
         BACKUP STORE; PRODUCE INTO prices { key: 'gone' }; PRODUCE INTO prices { key: 'last', value: 'z' }",
    );
    let stored = |topic| records(&fetch_one(&mut Wire::connect(node.kafka), topic, 0)).to_vec();
    until("the tombstone is removed", || {
        !stored("prices").windows(4).any(|bytes| bytes == b"gone")
    });
    node.script("ALTER TOPIC prices COMPACT NONE; BACKUP STORE; RESTORE TOPIC prices AS copy");
    assert_eq!(offsets(&node, "copy"), offsets(&node, "prices"));
    until("the same batches", || stored("copy") == stored("prices"));
}

#[test]
fn a_restored_queue_begins_with_its_first_unfinished_record() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    node.script("DEFINE GROUP 'g' ON TOPIC paid ACK DEADLINE 1h IN FLIGHT 9; READ FROM paid FOR CONSUMER 'g'");
    node.script("ACK paid FOR CONSUMER 'g' AT 1, 3; BACKUP STORE");
    let other = bucket.empty_node();
    other.script("RESTORE STORE");
    node.script("DROP TOPIC paid; RESTORE TOPIC paid");
    for node in [&node, &other] {
        until_says(node, "INFO FOR QUEUES", "waiting: 2");
        assert_says(
            node,
            "READ FROM paid FOR CONSUMER 'g' LIMIT 1",
            "deliveries: 1, position: 2",
        );
    }
}

#[test]
#[ignore = "slow"]
fn health_warns_before_the_index_outgrows_its_memory() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    node.terminate();
    node.add_variable("TESSARIDB_BACKUP_INDEX_BYTES", "1200");
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    node.script("DEFINE TOPIC wide PARTITIONS 9");
    until_led(&mut wire, "wide");
    let batches: Vec<_> = (0..9).map(|partition| (partition, batch(1))).collect();
    produce(&mut wire, "wide", &batches);
    save(&node);
    let warns = || node.script("INFO FOR HEALTH").contains("--backup-index-bytes");
    until("health warns", warns);
    // docs/reference/limits.md calculates with this size of a run.
    assert_eq!(node.metric("tessaridb_backup_index_bytes"), 10 * 104);
    assert_eq!(node.metric("tessaridb_limits_nearly_reached"), 1);
    node.script("DROP TOPIC wide");
    until("the warning ends", || {
        save(&node);
        !warns()
    });
}
