//! A store that is restored from a snapshot of its volumes issues offsets and topic ids again. The backup never mixes
//! the two histories.

use super::deletion::delete_records;
use super::drops::dropped_times;
use super::{DirectoryBucket, assert_fails, assert_says, offsets};
use crate::support::requests::{fetch_one, records};
use harness::install::run;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use std::fs;
use std::process::Command;

/// Takes a snapshot, runs `script` and backs it up, and returns to the snapshot.
fn lose(node: &mut Process, script: &str) {
    lose_change(node, |node| drop(node.script(script)));
}

fn lose_change(node: &mut Process, change: impl FnOnce(&Process)) {
    let snapshot = node.data().with_file_name("snapshot");
    node.terminate();
    run(Command::new("cp").arg("-a").arg(node.data()).arg(&snapshot));
    node.restart();
    change(node);
    node.script("BACKUP STORE");
    node.wipe();
    fs::rename(snapshot, node.data()).expect("a directory");
    node.restart();
}

#[test]
fn other_records_up_to_the_same_offset_stop_the_backup() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    lose(&mut node, "CREATE paid = { n: 'lost' }");
    node.script("CREATE paid = { n: 'new' }");
    assert_fails(&node, "BACKUP STORE", "BACKUP STORE FORCE");
    assert_says(&node, "INFO FOR HEALTH", "the backup has stopped");
    assert_says(&node, "RESTORE TOPIC paid AS earlier; READ FROM earlier", "'lost'");
    assert_says(
        &node,
        "BACKUP STORE FORCE; RESTORE TOPIC paid AS later; READ FROM later",
        "'new'",
    );
    assert!(
        !node
            .script("CHECK BACKUP; INFO FOR HEALTH")
            .contains("the backup has stopped")
    );
}

#[test]
fn an_undone_deletion_stops_the_backup() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    lose_change(&mut node, |node| {
        assert_eq!(offsets(node, "paid"), [0, 3]);
        delete_records(&mut Wire::connect(node.kafka), "paid", 2);
    });
    assert_fails(&node, "BACKUP STORE", "BACKUP STORE FORCE");
    node.script("BACKUP STORE FORCE; RESTORE TOPIC paid AS copy");
    assert_eq!(offsets(&node, "copy"), [0, 3]);
}

#[test]
fn an_undone_drop_stops_the_backup_and_does_not_hide_the_saved_records() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    lose(&mut node, "CREATE paid = { n: 'lost' }; DROP TOPIC paid; BACKUP STORE");
    node.script("DROP TOPIC paid");
    assert_fails(&node, "BACKUP STORE", "was undone");
    node.script("BACKUP STORE FORCE");
    assert_eq!(dropped_times(&node).len(), 1);
    assert_says(&node, "RESTORE TOPIC paid; READ FROM paid", "'lost'");
}

#[test]
fn another_topic_with_the_same_id_stops_the_backup_even_if_it_is_dropped() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    lose(&mut node, "DEFINE TOPIC first; CREATE first = { n: 'lost' }");
    node.script("DEFINE TOPIC second; CREATE second = { n: 'new' }; DROP TOPIC second");
    assert_fails(&node, "BACKUP STORE", "topics that the store has lost");
    assert_says(
        &node,
        "BACKUP STORE FORCE; RESTORE TOPIC second; READ FROM second",
        "'new'",
    );
    assert_says(&node, "RESTORE TOPIC first; READ FROM first", "'lost'");
}

#[test]
#[ignore = "slow"]
fn a_compacted_log_that_cannot_be_compared_is_uploaded_again() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    node.script("DEFINE TOPIC prices COMPACT SEGMENT 1ms DIRTY RATIO 0; ALTER STORE BACKUP NONE");
    lose(
        &mut node,
        "PRODUCE INTO prices { key: 'a', value: 'lost' }; ALTER STORE BACKUP",
    );
    node.script("PRODUCE INTO prices { key: 'b', value: 'first' }; PRODUCE INTO prices { key: 'b', value: 'second' }");
    until("the first value is removed", || {
        let fetched = fetch_one(&mut Wire::connect(node.kafka), "prices", 0);
        !String::from_utf8_lossy(records(&fetched)).contains("first")
    });
    node.script("ALTER STORE BACKUP; BACKUP STORE FORCE; RESTORE TOPIC prices AS copy");
    assert_eq!(node.script("READ FROM copy"), node.script("READ FROM prices"));
}
