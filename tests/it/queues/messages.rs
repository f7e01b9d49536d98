//! Message groups in TessariQL.

use super::{node, take};
use crate::resp::wire::Wire;
use crate::support::scripts::{assert_fails, assert_says, until_says};
use harness::wait::until;

const DEFINE: &str = "DEFINE GROUP 'g' ON TOPIC jobs ACK DEADLINE";

#[test]
fn held_and_accepted_messages_stay_so_across_restarts() {
    let mut node = node();
    node.script(&format!(
        "READ FROM jobs FOR CONSUMER 'g' LIMIT 1; {DEFINE} 1h IN FLIGHT 2"
    ));
    assert_eq!(take(&node, ""), [(2, 1), (3, 1)]);
    node.kill();
    node.restart();
    assert_eq!(take(&node, ""), []);
    assert_eq!(
        node.script("ACK jobs FOR CONSUMER 'g' AT 1, 3, 3, 4; NACK jobs FOR CONSUMER 'g' AT 2"),
        "1\n1\n"
    );
    node.terminate();
    node.restart();
    assert_eq!(take(&node, ""), [(2, 2), (4, 1)]);
    assert_says(&node, "INFO FOR TOPIC jobs", "held: 2, in_flight: 2, name: 'g'");
    let labels = r#"{group="g",topic="main.main.jobs",type="message"}"#;
    until("the metrics show the queue", || {
        node.try_metric(&format!("tessaridb_queue_held_records{labels}")) == Some(2)
    });
    assert_eq!(node.metric(&format!("tessaridb_queue_waiting_records{labels}")), 1);
    node.script("ALTER GROUP 'g' ON TOPIC jobs START AT 1");
    assert_eq!(take(&node, "LIMIT 1"), [(1, 1)]);
}

#[test]
fn a_message_returns_after_its_delay() {
    let node = node();
    node.script(&format!("{DEFINE} 1h IN FLIGHT 5"));
    take(&node, "");
    node.script("NACK jobs FOR CONSUMER 'g' AT 1 DELAY 1h; NACK jobs FOR CONSUMER 'g' AT 2 DELAY 300ms");
    assert_eq!(take(&node, "WAIT 30s"), [(2, 2)]);
}

#[test]
fn an_exhausted_message_waits_until_its_dead_letter_is_written() {
    let node = node();
    node.script(&format!(
        "{DEFINE} 100ms DELIVERIES 2 DEAD LETTER TO dead; DROP TOPIC dead"
    ));
    assert_eq!(take(&node, ""), [(1, 1)]);
    assert_eq!(take(&node, "WAIT 30s"), [(1, 2)]);
    until_says(&node, "INFO FOR QUEUES", "unwritten_dead_letters: 1");
    assert_eq!(take(&node, ""), []);
    node.script("DEFINE TOPIC dead");
    assert_eq!(take(&node, "WAIT 30s"), [(2, 1)]);
    assert_says(
        &node,
        "READ FROM dead",
        "{ deliveries: 2, group: 'g', position: 1, topic: 'jobs', value: { n: 1 } }",
    );
}

#[test]
fn deleted_messages_leave_the_window() {
    let node = node();
    node.script(&format!("{DEFINE} 1h IN FLIGHT 2"));
    take(&node, "");
    node.script("NACK jobs FOR CONSUMER 'g' AT 1, 2");
    assert_eq!(Wire::connect(node.resp).ask(&["XTRIM", "jobs", "MAXLEN", "1"]), ":4");
    assert_says(&node, "INFO FOR QUEUES", "waiting: 1");
    let read = node.script("READ FROM jobs FOR CONSUMER 'g' WAIT 30s");
    assert!(read.contains("position: 5") && read.contains("lapsed:"), "{read}");
}

/// KAFKA-20742.
#[test]
fn a_partition_that_is_added_begins_with_its_first_message() {
    let node = node();
    assert_eq!(
        Wire::connect(node.resp).ask(&["XGROUP", "CREATE", "jobs", "g", "$"]),
        "+OK"
    );
    node.script("ALTER TOPIC jobs PARTITIONS 2; PRODUCE INTO jobs { value: 'new', partition: 1 }");
    assert_eq!(take(&node, ""), [(1, 1)]);
    assert_fails(&node, "ACK jobs FOR CONSUMER 'g' AT 1", "name one with PARTITION");
    let mut redis = Wire::connect(node.resp);
    let id = redis.first_id("jobs/1");
    assert_eq!(redis.ask(&["XACK", "jobs/1", "g", &id]), ":1");
}

#[test]
fn a_group_ends_with_its_drop_and_with_its_topic() {
    let node = node();
    for _ in 0..2 {
        node.script(&format!("{DEFINE} 1h"));
        assert_eq!(take(&node, ""), [(1, 1)]);
        assert_fails(&node, &format!("{DEFINE} 1h"), "already exists");
        assert_fails(
            &node,
            "READ FROM jobs FOR CONSUMER 'g' AFTER 1",
            "AFTER, SINCE, LAST and WHERE are not allowed",
        );
        node.script("DROP GROUP 'g' ON TOPIC jobs");
    }
    assert_fails(&node, "ACK jobs FOR CONSUMER 'g' AT 1", "is not a group");
    assert_fails(&node, "DROP GROUP 'g' ON TOPIC jobs", "does not exist");
    assert_fails(&node, &format!("{DEFINE} 1h DEAD LETTER TO jobs"), "own topic");
    assert_says(&node, &format!("{DEFINE} 1h; DROP TOPIC jobs; INFO FOR QUEUES"), "[]");
}

#[test]
fn held_messages_ahead_of_a_reset_do_not_stop_the_group() {
    let node = node();
    node.script(&format!("{DEFINE} 1h"));
    take(&node, "");
    Wire::connect(node.resp).ask(&["XGROUP", "SETID", "jobs", "g", "0"]);
    node.script("NACK jobs FOR CONSUMER 'g' AT 1");
    assert_eq!(take(&node, ""), [(1, 1)]);
}

#[test]
fn queues_are_charged_for_the_partitions_that_their_topic_gains() {
    let node = node();
    for group in 0..150 {
        node.script(&format!("DEFINE GROUP 'g{group}' ON TOPIC jobs ACK DEADLINE 1h"));
    }
    assert_fails(&node, "ALTER TOPIC jobs PARTITIONS 1000", "too many queues");
    node.script("ALTER TOPIC jobs PARTITIONS 2");
}

#[test]
fn a_delayed_message_that_is_deleted_frees_capacity() {
    let node = node();
    node.script(&format!("{DEFINE} 1h"));
    take(&node, "");
    node.script("NACK jobs FOR CONSUMER 'g' AT 1 DELAY 1h");
    Wire::connect(node.resp).ask(&["XTRIM", "jobs", "MAXLEN", "4"]);
    assert_eq!(take(&node, ""), [(2, 1)]);
}

#[test]
fn a_dead_letter_has_any_job_that_its_topic_has_accepted() {
    let node = node();
    node.script("TRIM TOPIC jobs TO LATEST");
    for bytes in [600_000, 1_040_000] {
        node.script(&format!("PRODUCE INTO jobs {{ value: '{}' }}", "j".repeat(bytes)));
    }
    node.script(&format!("{DEFINE} 1h DELIVERIES 1 DEAD LETTER TO dead"));
    for (position, bytes) in [(6, 600_000), (7, 1_040_000)] {
        assert_eq!(take(&node, "WAIT 30s"), [(position, 1)]);
        node.script(&format!("NACK jobs FOR CONSUMER 'g' AT {position}"));
        let letter = node.script(&format!("READ FROM dead AFTER {} WAIT 30s", position - 6));
        assert!(
            letter.contains(&format!("value: 0x{} }}", "6a".repeat(bytes))),
            "{bytes}"
        );
    }
}
