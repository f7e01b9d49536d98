//! The bucket's contents stay restorable: no single manifest is essential, and a repair also covers earlier restore
//! points.

use super::faults::flip;
use super::{DirectoryBucket, assert_fails, assert_says, offsets, save};
use harness::wait::until;
use std::fs;

#[test]
fn no_single_lost_manifest_costs_records() {
    let bucket = DirectoryBucket::new();
    bucket.node().script("CREATE paid = { n: 4 }; BACKUP STORE");
    let node = bucket.empty_node();
    let manifests = [bucket.objects("manifest"), bucket.objects("mirror")].concat();
    for (number, manifest) in manifests.iter().enumerate() {
        let bytes = fs::read(manifest).expect("a manifest");
        fs::remove_file(manifest).expect("a manifest");
        node.script(&format!("RESTORE TOPIC main.main.paid AS copy{number}"));
        assert_eq!(offsets(&node, &format!("copy{number}")), [0, 4]);
        fs::write(manifest, bytes).expect("a manifest");
    }
}

#[test]
fn a_confirmed_restore_point_does_not_depend_on_a_manifest_that_was_lost_before() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    save(&node);
    for kind in ["manifest", "mirror"] {
        if let Some(copy) = bucket.objects(kind).get(1) {
            fs::remove_file(copy).expect("a manifest");
        }
    }
    node.script("CREATE paid = { n: 4 }; BACKUP STORE; DROP TOPIC paid; RESTORE TOPIC paid");
    assert_eq!(offsets(&node, "paid"), [0, 4]);
}

#[test]
fn a_check_repairs_the_earlier_restore_points_and_the_copies_of_manifests() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    let point = save(&node);
    for kind in ["data", "manifest"] {
        let name = flip(&bucket.objects(kind)[0]);
        assert_fails(&node, "CHECK BACKUP", &name);
        until("the check is clean", || {
            node.try_script("BACKUP STORE; CHECK BACKUP").0 == 200
        });
        node.script(&format!("RESTORE TOPIC paid AT {point} AS with_{kind}"));
        assert_eq!(offsets(&node, &format!("with_{kind}")), [0, 3]);
    }
}

#[test]
fn a_check_repairs_a_dropped_topic_from_a_merged_run_and_else_keeps_failing() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    let point = save(&node);
    node.script(&"CREATE paid = { n: 0 }; BACKUP STORE;".repeat(7));
    until("the runs are merged", || {
        node.script("BACKUP STORE; CHECK BACKUP").contains("objects: 1,")
    });
    node.script("DROP TOPIC paid; BACKUP STORE; BACKUP STORE");
    flip(&bucket.objects("data")[0]);
    assert_fails(&node, "CHECK BACKUP", "is repaired now");
    let other = bucket.empty_node();
    other.script(&format!("CHECK BACKUP; RESTORE STORE AT {point}"));
    assert_eq!(offsets(&other, "paid"), [0, 3]);

    fs::remove_dir_all(bucket.0.path().join("data")).expect("a directory");
    for _ in 0..2 {
        assert_fails(&node, "CHECK BACKUP", "until they expire");
    }
}

#[test]
fn an_object_says_whose_records_it_holds() {
    let bucket = DirectoryBucket::new();
    drop(bucket.node());
    let object = fs::read(&bucket.objects("data")[0]).expect("an object");
    assert!(String::from_utf8_lossy(&object).contains("main.main.paid"));
}

#[test]
fn health_warns_until_a_restored_store_has_a_backup() {
    let [old, new] = [DirectoryBucket::new(), DirectoryBucket::new()];
    drop(old.node());
    let mut node = old.empty_node();
    assert_says(&node, "RESTORE STORE; INFO FOR HEALTH", "has no backup");
    node.kill();
    node.set_argument("--bucket", &new.url());
    node.restart();
    assert!(
        !node
            .script("ALTER STORE BACKUP; BACKUP STORE; INFO FOR HEALTH")
            .contains("has no backup")
    );
}
