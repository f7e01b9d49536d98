//! The backup keeps the records of a range that was given up.

use super::{DirectoryBucket, assert_fails, assert_says, until_says};
use crate::cluster::late::client::TOPIC;
use crate::cluster::lost_ranges::give_up_as_advised;
use harness::cluster::Cluster;
use harness::process::Process;

/// Saves the record `early` in a topic with one replica, gives up its range, and writes the record `late`. Returns the
/// two members that still run.
pub(crate) fn lose_a_saved_record(cluster: &mut Cluster) -> [usize; 2] {
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION NONE");
    cluster.define_topic("late", 1);
    cluster.until_healthy(&[0, 1, 2]);
    cluster.anywhere(&[0], &format!("CREATE {TOPIC} = {{ id: 'early' }}"));
    cluster.anywhere(&[0], "ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    let away = cluster.leading_members("late")[0];
    let others = [(away + 1) % 3, (away + 2) % 3];
    cluster.nodes[away].terminate();
    give_up_as_advised(cluster, others[0]);
    cluster.anywhere(&others[..1], &format!("CREATE {TOPIC} = {{ id: 'late' }}"));
    others
}

/// The newest restore point has the record `id` in the topic, and no other.
#[track_caller]
pub(crate) fn assert_saved(empty: Process, id: &str) {
    assert_says(&empty, "RESTORE STORE", "state: 'done'");
    let records = empty.script(&format!("READ FROM {TOPIC}"));
    assert!(records.lines().count() == 1 && records.contains(id), "{records}");
}

#[test]
#[ignore = "slow"]
fn lost_records_stay_in_the_backup_until_it_is_forced() {
    let bucket = DirectoryBucket::new();
    let mut cluster = Cluster::form_with_arguments(3, &["--bucket", &bucket.url()]);
    let [other, _] = lose_a_saved_record(&mut cluster);
    let node = &cluster.nodes[other];
    until_says(node, "INFO FOR BACKUP", "BACKUP STORE FORCE");
    assert_fails(node, "BACKUP STORE", "BACKUP STORE FORCE");
    assert_saved(bucket.empty_node(), "early");
    node.script("BACKUP STORE FORCE; BACKUP STORE; CHECK BACKUP");
    assert_saved(bucket.empty_node(), "late");
}
