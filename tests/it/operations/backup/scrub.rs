//! Damage in the bucket is found and repaired without `CHECK BACKUP`, and never costs the last intact copy.

use super::faults::flip;
use super::{DirectoryBucket, assert_says, offsets, save, until_says};
use harness::cluster::Cluster;
use harness::wait::until;
use std::fs;

#[test]
#[ignore = "slow"]
fn the_scrub_repairs_lost_and_flipped_objects() {
    let bucket = DirectoryBucket::new();
    let cluster = Cluster::form_with_arguments(3, &["--bucket", &bucket.url()]);
    cluster.define_topic("paid", 3);
    cluster.anywhere(&[0], "ALTER STORE BACKUP EVERY 100ms");
    for _ in 0..2 {
        cluster.anywhere(
            &[0],
            "INSERT INTO shop.orders.paid (n) VALUES (1), (2), (3); BACKUP STORE",
        );
    }
    let objects = bucket.objects("data");
    flip(&objects[0]);
    fs::remove_file(objects.last().expect("an object")).expect("a file");
    flip(&bucket.objects("mirror")[0]);
    // The check of another store repairs nothing.
    until_says(&bucket.empty_node(), "CHECK BACKUP", "objects: ");
    for node in &cluster.nodes {
        until_says(node, "INFO FOR HEALTH", "backup_scrub_age: ");
    }
}

#[test]
#[ignore = "slow"]
fn health_warns_while_an_object_is_beyond_repair() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    node.script("DROP TOPIC paid; BACKUP STORE; BACKUP STORE");
    let object = bucket.objects("data").remove(0);
    let name = flip(&object);
    node.script("ALTER STORE BACKUP EVERY 100ms");
    until_says(&node, "INFO FOR HEALTH", &name);
    node.script("ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    node.kill();
    node.restart();
    until_says(&node, "INFO FOR HEALTH", &name);

    flip(&object);
    node.script("ALTER STORE BACKUP EVERY 100ms");
    until("the warning ends", || !node.script("INFO FOR HEALTH").contains(&name));
}

#[test]
fn a_drop_never_deletes_the_last_intact_copy() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    let point = save(&node);
    flip(&bucket.objects("data")[0]);
    assert_says(&node, "DROP TOPIC paid; RESTORE TOPIC paid; READ FROM paid", "n: 1");
    let other = bucket.empty_node();
    until("the earlier restore points are repaired", || {
        save(&node);
        other.try_script("CHECK BACKUP").0 == 200
    });
    other.script(&format!("RESTORE STORE AT {point}"));
    assert_eq!(offsets(&other, "paid"), [0, 3]);
}
