//! The backup keeps the records of a range that was given up, and goes on for all else.

use super::{DirectoryBucket, assert_fails, assert_says, until_says};
use crate::cluster::late::client::{self, TOPIC};
use crate::cluster::lost_ranges::give_up_as_advised;
use cluster::catalog::Gaps;
use harness::cluster::Cluster;
use harness::process::Process;

/// Saves the record `early` in a topic with one replica, and gives up its range. Returns the two members that still
/// run.
pub(crate) fn lose_a_saved_record(cluster: &mut Cluster) -> [usize; 2] {
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION NONE");
    cluster.define_topic("late", 1);
    cluster.until_healthy(&[0, 1, 2]);
    cluster.anywhere(&[0], &format!("CREATE {TOPIC} = {{ id: 'early' }}"));
    client::commit(&cluster.nodes[0], 1);
    cluster.anywhere(&[0], "ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    let away = cluster.leading_members("late")[0];
    let others = [(away + 1) % 3, (away + 2) % 3];
    cluster.nodes[away].terminate();
    give_up_as_advised(cluster, others[0]);
    others
}

pub(crate) fn write_late_record(cluster: &Cluster, member: usize) {
    cluster.anywhere(&[member], &format!("CREATE {TOPIC} = {{ id: 'late' }}"));
}

/// The newest restore point has the record `id` in the topic, and no other.
#[track_caller]
pub(crate) fn assert_saved(empty: &Process, id: &str) {
    assert_says(empty, "RESTORE STORE", "state: 'done'");
    let records = empty.script(&format!("READ FROM {TOPIC}"));
    assert!(records.lines().count() == 1 && records.contains(id), "{records}");
}

#[test]
#[ignore = "slow"]
fn lost_records_stay_in_the_backup_until_it_is_forced_and_other_namespaces_are_saved() {
    let bucket = DirectoryBucket::new();
    let mut cluster = Cluster::form_with_arguments(3, &["--bucket", &bucket.url()]);
    let [other, _] = lose_a_saved_record(&mut cluster);
    let node = &cluster.nodes[other];
    assert_fails(node, "BACKUP STORE", "BACKUP STORE FORCE");
    write_late_record(&cluster, other);
    node.script(
        "DEFINE NAMESPACE wide REPLICATION FACTOR 3; USE NAMESPACE wide; DEFINE DATABASE db; DEFINE TOPIC wide.db.t",
    );
    cluster.anywhere(&[other], "CREATE wide.db.t = { id: 'other' }");
    assert_fails(node, "BACKUP STORE", &format!("partition 0 of {TOPIC} was given up"));
    let restored = bucket.empty_node();
    assert_saved(&restored, "early");
    assert_says(&restored, "READ FROM wide.db.t", "other");

    node.script("BACKUP STORE FORCE; BACKUP STORE; CHECK BACKUP");
    let restored = bucket.empty_node();
    assert_saved(&restored, "late");
    assert_eq!(client::committed(&restored), Gaps::STEP, "the group is behind the gap");
}

#[test]
#[ignore = "slow"]
fn a_forced_backup_goes_on_while_a_given_up_partition_is_empty() {
    let bucket = DirectoryBucket::new();
    let mut cluster = Cluster::form_with_arguments(3, &["--bucket", &bucket.url()]);
    let [other, _] = lose_a_saved_record(&mut cluster);
    let node = &cluster.nodes[other];
    until_says(
        node,
        &format!("RESTORE TOPIC {TOPIC} AS copy; READ FROM shop.orders.copy"),
        "early",
    );
    node.script("BACKUP STORE FORCE; BACKUP STORE");
    write_late_record(&cluster, other);
    node.script("BACKUP STORE");
    assert_saved(&bucket.empty_node(), "late");
}

#[test]
#[ignore = "slow"]
fn a_dropped_topic_is_not_restored_without_the_records_behind_its_gap() {
    let bucket = DirectoryBucket::new();
    let mut cluster = Cluster::form_with_arguments(3, &["--bucket", &bucket.url()]);
    let [other, _] = lose_a_saved_record(&mut cluster);
    write_late_record(&cluster, other);
    let node = &cluster.nodes[other];
    node.script(&format!("DROP TOPIC {TOPIC}"));
    assert_fails(node, &format!("RESTORE TOPIC {TOPIC}"), "before a range was given up");
    let restore = format!("RESTORE TOPIC {TOPIC} SKIP DAMAGED; READ FROM {TOPIC}");
    assert_says(node, &restore, "early");
}
