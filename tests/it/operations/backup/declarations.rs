//! A restore brings back every declaration and committed offset unchanged, or its response says what differs.

use super::{DirectoryBucket, assert_says, save, until_says};
use crate::queues::ports::{Port, TOPIC};
use harness::process::Process;

#[track_caller]
fn assert_names(response: &str, differences: &[&str]) {
    for difference in differences {
        assert!(response.contains(difference), "{difference}: {response}");
    }
}

/// A node with a saved share group in the database `shop.orders`, which delivers a record seven times.
fn with_share_group(bucket: &DirectoryBucket) -> Process {
    let node = Process::start(&["--kafka-database", "shop.orders", "--bucket", &bucket.url()]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; DEFINE TOPIC shop.orders.jobs");
    Port::Kafka.define(&node, 7, 100);
    node.script("ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    node
}

#[test]
fn a_share_group_returns_with_its_settings_after_the_drop_of_its_database() {
    let bucket = DirectoryBucket::new();
    let node = with_share_group(&bucket);
    until_says(&node, "INFO FOR QUEUES", "deliveries: 7");
    let other = Process::start(&["--kafka-database", "shop.orders", "--bucket", &bucket.url()]);
    other.script("RESTORE STORE");
    node.script(&format!("DROP TOPIC {TOPIC}; USE NAMESPACE shop; DROP DATABASE orders"));
    let response = node.script(&format!("RESTORE TOPIC {TOPIC}"));
    assert!(!response.contains("differs"), "{response}");
    for node in [&node, &other] {
        until_says(node, "INFO FOR QUEUES", "deliveries: 7");
    }
}

#[test]
fn a_restore_does_not_change_the_settings_of_a_living_group() {
    let bucket = DirectoryBucket::new();
    let node = with_share_group(&bucket);
    let point = save(&node);
    Port::Kafka.alter(&node, 3_600_000, 4, 100);
    assert_says(
        &node,
        &format!("RESTORE TOPIC {TOPIC} AT {point} AS copy"),
        "g keeps its current settings",
    );
    until_says(&node, "INFO FOR QUEUES", "deliveries: 4");
}

#[test]
fn the_response_names_the_groups_and_queues_that_differ() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    node.script("DEFINE TOPIC dead; DEFINE NAMESPACE gone; USE NAMESPACE gone; DEFINE DATABASE db");
    // Only the groups of a default database get offsets in other databases.
    node.terminate();
    node.add_argument("--kafka-database=gone.db");
    node.restart();
    node.script("READ FROM main.main.paid FOR CONSUMER 'kafka:g' LIMIT 1");
    node.terminate();
    node.remove_argument("--kafka-database=gone.db");
    node.restart();
    node.script("DEFINE GROUP 'q' ON TOPIC paid ACK DEADLINE 1h DELIVERIES 1 DEAD LETTER TO dead");
    let point = save(&node);
    node.script("DROP TOPIC paid; DROP TOPIC dead; USE NAMESPACE gone; DROP DATABASE db; DROP NAMESPACE gone");
    assert_names(
        &node.script(&format!("RESTORE TOPIC paid AT {point}")),
        &[
            "the group @gone.db:g is not restored",
            "main.main.dead of q does not exist",
            "the queue q on main.main.paid restarts",
        ],
    );
}

#[test]
fn the_response_names_the_declarations_that_the_new_store_keeps() {
    let declare = |number: u32| {
        format!(
            "DEFINE NAMESPACE shop; ALTER NAMESPACE shop DEFAULT RETAIN {number}d; \
             ALTER STORE DEFAULT RETAIN {number}d; \
             ALTER QUOTA FOR USER ada READ {number}000000; DEFINE USER root ROLE owner PASSWORD '{number}'"
        )
    };
    let bucket = DirectoryBucket::new();
    let original = bucket.node();
    original.script(&declare(1));
    original.script_as("root", "1", "BACKUP STORE");
    let node = bucket.empty_node();
    node.script(&declare(2));
    assert_names(
        &node.script_as("root", "2", "RESTORE STORE"),
        &[
            "the namespace shop keeps its current DEFAULT RETAIN",
            "the store keeps its current DEFAULT RETAIN",
            "the quota for the user ada keeps",
            "the user root keeps",
        ],
    );
}
