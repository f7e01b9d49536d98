//! What a partition that stays behind means for the other topics of its namespace.

use super::deletion::delete_records;
use super::gaps::stop_after_checkpoint;
use super::progress::damage;
use super::{DirectoryBucket, assert_says, offsets, until_says};
use harness::process::{Process, run};
use harness::wire::Wire;

/// No round can save offset 3 of `paid`. The topic `source` is saved with two records, and the backup is on.
fn node_with_lag(bucket: &DirectoryBucket) -> Process {
    let mut node = bucket.node();
    node.script("ALTER STORE BACKUP NONE; PRODUCE INTO paid { value: 'unreadable' }; CREATE paid = { n: 5 }");
    stop_after_checkpoint(&mut node);
    damage(&node.data().join("topics"), b"unreadable");
    node.restart();
    node.script("DEFINE TOPIC source; INSERT INTO source (n) VALUES (1), (2); ALTER STORE BACKUP EVERY 100ms");
    until_says(&node, "INFO FOR BACKUP", "offset 3");
    node
}

/// Waits for a round that begins after this call. The one that saves the first topic may have begun earlier.
fn wait_for_round(node: &Process) {
    for topic in ["first", "second"] {
        node.script(&format!("DEFINE TOPIC {topic}"));
        until_says(node, "INFO FOR BACKUP", &format!("main.main.{topic}"));
    }
}

#[test]
#[ignore = "slow"]
fn a_restore_names_the_purged_end_of_a_topic_that_waits() {
    let bucket = DirectoryBucket::new();
    let mut node = node_with_lag(&bucket);
    node.script("ALTER STORE BACKUP NONE");
    // This ends a round that still runs.
    node.kill();
    node.restart();
    node.script("INSERT INTO source (n) VALUES (3), (4)");
    delete_records(&mut Wire::connect(node.kafka), "source", 4);
    node.script("ALTER STORE BACKUP");
    wait_for_round(&node);
    assert_says(&node, "RESTORE TOPIC source AS copy", "had not saved them");
    assert_eq!(offsets(&node, "copy"), [0, 2]);
}

#[test]
#[ignore = "slow"]
fn no_committed_offset_waits_for_a_dropped_topic() {
    let bucket = DirectoryBucket::new();
    let node = node_with_lag(&bucket);
    node.script("DROP TOPIC paid; READ FROM source FOR CONSUMER 'worker' LIMIT 1");
    wait_for_round(&node);
    node.script("RESTORE TOPIC source AS copy");
    assert_says(&node, "READ FROM copy FOR CONSUMER 'worker' LIMIT 1", "{ n: 2 }");
}

#[test]
fn give_up_lets_the_backup_save_the_rest_of_a_dropped_topic() {
    let bucket = DirectoryBucket::new();
    let mut node = node_with_lag(&bucket);
    node.script("DROP TOPIC paid");
    assert!(node.terminate().success());
    let command = "give-up . --topic main.main.paid --partition 0 --from 3 --to 3";
    let (_, report, errors) = run(&Vec::from_iter(command.split(' ')), &node.data());
    assert!(report.contains("offsets 3 to 3"), "{report}{errors}");
    node.restart();
    assert_says(&node, "BACKUP STORE; RESTORE TOPIC paid; READ FROM paid", "{ n: 5 }");
}
