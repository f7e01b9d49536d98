//! Damaged, absent and foreign buckets, and operator errors. The simulation covers frozen backup leaders (SlateDB 352)
//! and lost responses (SlateDB 1164).

use super::{DirectoryBucket, assert_fails, assert_says, offsets, save, until_says};
use harness::cluster::Cluster;
use harness::install::run;
use harness::process::Process;
use harness::wait::until;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Returns the name of the file.
pub(super) fn flip(file: &Path) -> String {
    let mut bytes = fs::read(file).expect("an object");
    bytes[20] ^= 1;
    fs::write(file, bytes).expect("an object");
    file.file_name().expect("a name").display().to_string()
}

#[test]
fn a_damaged_object_is_named_never_restored_and_uploaded_again() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    node.script("CREATE paid = { n: 4 }; BACKUP STORE");
    let name = flip(&bucket.objects("data")[0]);
    assert_fails(&node, "RESTORE TOPIC paid AS copy", &name);
    assert_fails(&node, "READ FROM copy", "does not exist");
    assert_says(
        &node,
        "RESTORE TOPIC paid AS copy SKIP DAMAGED",
        "offsets 0 to 2 of partition 0",
    );
    assert_says(&node, "READ FROM copy LIMIT 1", "n: 4");

    assert_fails(&node, "CHECK BACKUP", &name);
    until_says(&node, "BACKUP STORE; CHECK BACKUP", "objects");
    assert_says(&node, "RESTORE TOPIC paid AS whole; READ FROM whole LIMIT 1", "n: 1");
}

#[test]
fn a_lost_object_is_uploaded_again_without_a_check() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    fs::remove_file(&bucket.objects("data")[0]).expect("an object");
    node.script("ALTER STORE BACKUP EVERY 100ms KEEP 4s");
    until_says(&bucket.empty_node(), "CHECK BACKUP", "objects: 1");
}

#[test]
fn a_damaged_manifest_is_named_and_the_backup_goes_on() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    let point = save(&node);
    node.script("CREATE paid = { n: 4 }; BACKUP STORE");
    flip(&bucket.objects("mirror").pop().expect("a mirror"));
    let name = flip(&bucket.objects("manifest").pop().expect("a manifest"));
    assert_fails(&node, "RESTORE TOPIC paid AS copy", &name);
    node.script(&format!("RESTORE TOPIC paid AT {point} AS earlier"));
    node.script("CREATE paid = { n: 5 }; BACKUP STORE; RESTORE TOPIC paid AS later");
    assert_eq!([offsets(&node, "earlier"), offsets(&node, "later")], [[0, 3], [0, 5]]);
}

/// Redpanda 27792.
#[test]
fn a_store_writes_only_to_its_own_prefix() {
    let bucket = DirectoryBucket::new();
    let first = bucket.node();
    let second = bucket.empty_node();
    assert_fails(&second, "BACKUP STORE", "the backup is off");
    assert_fails(&second, "ALTER STORE BACKUP", "another store");
    assert_fails(&Process::start(&[]), "ALTER STORE BACKUP", "without --bucket");

    fs::remove_dir_all(bucket.0.path().join("manifest")).expect("a directory");
    fs::remove_dir_all(bucket.0.path().join("mirror")).expect("a directory");
    assert_fails(&second, "ALTER STORE BACKUP", "the prefix is in use");
    fs::remove_dir_all(bucket.0.path().join("data")).expect("a directory");
    second.script("ALTER STORE BACKUP; BACKUP STORE");
    assert_fails(&first, "BACKUP STORE", "another store");
    second.script("CHECK BACKUP");
}

/// KAFKA-19952 and KAFKA-15351.
#[test]
fn retention_and_starts_go_on_without_the_bucket_and_the_backup_resumes() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    let [data, aside] = ["data", "aside"].map(|name| bucket.0.path().join(name));
    fs::rename(&data, &aside).expect("a directory");
    fs::write(&data, "no directory").expect("a file");
    node.script(
        "ALTER STORE BACKUP EVERY 100ms; CREATE paid = { n: 4 }; DEFINE TOPIC brief RETAIN 1ms; \
        CREATE brief = { n: 1 }",
    );
    until("the record expires", || offsets(&node, "brief") == [1, 1]);
    node.kill();
    node.restart();
    assert_eq!(offsets(&node, "paid"), [0, 4]);
    until_says(&node, "INFO FOR HEALTH", "the backup is");
    until_says(&node, "INFO FOR BACKUP", "why: 'the bucket");
    assert_eq!(node.metric("tessaridb_backup_late"), 1);

    fs::remove_file(&data).expect("a file");
    fs::create_dir_all(&data).expect("a directory");
    run(Command::new("cp").arg("-r").arg(aside.join(".")).arg(&data));
    until_says(&node, "INFO FOR BACKUP", "state: 'ok'");
    node.script("RESTORE TOPIC paid AS copy");
    assert_eq!(offsets(&node, "copy"), [0, 4]);
}

/// Redpanda 9072.
#[test]
fn dropped_records_and_interrupted_uploads_leave_the_bucket() {
    let bucket = DirectoryBucket::new();
    let node = bucket.empty_node();
    node.script("DEFINE TOPIC paid; CREATE paid = { n: 1 }; ALTER STORE BACKUP EVERY 100ms KEEP 1s; BACKUP STORE");
    let data = bucket.0.path().join("data");
    for name in [
        "000000000002-0123456789abcdef",
        "000000000002-0123456789abcdee#1",
        "notes.txt",
    ] {
        fs::write(data.join(name), "left").expect("a file");
    }
    node.script("DROP TOPIC paid");
    until("only the foreign file is left", || {
        bucket.objects("data") == [data.join("notes.txt")]
    });
}

#[test]
fn a_store_on_an_old_directory_does_not_continue_its_backup() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    let old = node.data().with_file_name("old");
    node.script("ALTER STORE BACKUP NONE");
    node.terminate();
    run(Command::new("cp").arg("-a").arg(node.data()).arg(&old));
    node.restart();
    node.script("CREATE paid = { n: 'lost' }; ALTER STORE BACKUP");
    let point = save(&node);
    node.wipe();
    fs::rename(old, node.data()).expect("a directory");
    node.restart();

    // The same offset, in the same term.
    node.script("CREATE paid = { n: 'new' }; CREATE paid = { n: 5 }; ALTER STORE BACKUP");
    assert_fails(&node, "BACKUP STORE", "BACKUP STORE FORCE");
    assert_says(
        &node,
        "BACKUP STORE FORCE; RESTORE TOPIC paid AS later; READ FROM later AFTER 3",
        "'new'",
    );
    assert_says(
        &node,
        &format!("RESTORE TOPIC paid AT {point} AS earlier; READ FROM earlier AFTER 3"),
        "'lost'",
    );
}

#[test]
fn a_restore_serves_nothing_until_its_end_survives_a_kill_and_can_be_cancelled() {
    let bucket = DirectoryBucket::new();
    bucket.node().script("CREATE paid = { n: 4 }; BACKUP STORE");
    // A read of this object hangs.
    let object = bucket.objects("data").remove(1);
    let aside = bucket.0.path().join("aside");
    fs::rename(&object, &aside).expect("an object");
    run(Command::new("mkfifo").arg(&object));

    let mut node = bucket.empty_node();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_fails(&node, "RESTORE STORE", "cancelled"));
        until_says(&node, "INFO FOR BACKUP", "state: 'running'");
        node.script("CANCEL RESTORE");
    });
    std::thread::scope(|scope| {
        scope.spawn(|| node.ask("RESTORE STORE"));
        until_says(&node, "INFO FOR BACKUP", "bytes_done");
        assert_fails(&node, "READ FROM paid", "does not exist");
        assert_fails(&node, "DEFINE TOPIC IF NOT EXISTS paid", "being restored");
        node.signal(libc::SIGKILL);
    });
    node.kill();
    fs::rename(aside, object).expect("an object");
    node.restart();
    until_says(&node, "INFO FOR BACKUP", "state: 'done'");
    assert_eq!(offsets(&node, "paid"), [0, 4]);
}

#[test]
fn health_warns_while_a_restore_cannot_read_the_bucket() {
    let bucket = DirectoryBucket::new();
    drop(bucket.node());
    // A link to itself is there, but can't be read.
    let object = bucket.objects("data").remove(0);
    let aside = bucket.0.path().join("aside");
    fs::rename(&object, &aside).expect("an object");
    std::os::unix::fs::symlink(&object, &object).expect("a link");

    let node = bucket.empty_node();
    std::thread::scope(|scope| {
        scope.spawn(|| node.ask("RESTORE STORE"));
        until_says(&node, "INFO FOR HEALTH", "a restore is retrying a step");
        fs::rename(aside, object).expect("an object");
        until_says(&node, "INFO FOR BACKUP", "state: 'done'");
    });
    assert!(!node.script("INFO FOR HEALTH").contains("a restore is retrying a step"));
}

#[test]
fn a_stop_of_the_backup_does_not_shorten_keep() {
    let script = "ALTER STORE BACKUP KEEP 720h; ALTER STORE BACKUP NONE; ALTER STORE BACKUP; INFO FOR BACKUP";
    assert_says(&DirectoryBucket::new().node(), script, "keep: 720h");
}

#[test]
fn a_topic_that_was_created_anew_does_not_hide_the_dropped_one() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    node.script("DROP TOPIC paid; DEFINE TOPIC paid; CREATE paid = { n: 'stray' }");
    let point = save(&node);
    let first = super::drops::dropped_times(&node).remove(0);
    for time in [&first, &point] {
        assert_fails(&node, "RESTORE TOPIC paid AS copy", &format!("AT {time}"));
    }
    assert_fails(&node, "DROP TOPIC paid; RESTORE TOPIC paid", &format!("AT {first}"));
    let second = super::drops::dropped_times(&node).remove(1);
    assert_fails(&node, "RESTORE TOPIC paid", &format!("AT {second}"));
    node.script(&format!(
        "RESTORE TOPIC paid AT {first}; RESTORE TOPIC paid AT {second} AS stray"
    ));
    assert_eq!([offsets(&node, "paid"), offsets(&node, "stray")], [[0, 3], [0, 1]]);
}

#[test]
fn a_drop_notices_that_the_full_manifest_is_lost() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    fs::remove_file(&bucket.objects("manifest")[0]).expect("a manifest");
    assert_says(&node, "DROP TOPIC paid; RESTORE TOPIC paid; READ FROM paid", "n: 3");
}

#[test]
#[ignore = "slow"]
fn a_topic_whose_only_replicas_are_down_is_restored_on_the_other_members() {
    let bucket = DirectoryBucket::new();
    let mut cluster = Cluster::form_with_arguments(3, &["--bucket", &bucket.url()]);
    cluster.anywhere(&[0], "DEFINE NAMESPACE IF NOT EXISTS shop REPLICATION NONE");
    cluster.define_topic("paid", 6);
    for partition in 0..6 {
        cluster.anywhere(
            &[0],
            &format!("PRODUCE INTO shop.orders.paid {{ value: 'x', partition: {partition} }}"),
        );
    }
    cluster.anywhere(&[0], "ALTER STORE BACKUP; BACKUP STORE");
    cluster.nodes[2].wipe();
    until_says(&cluster.nodes[0], "INFO FOR HEALTH", "m2 does not respond");
    cluster.verdict(0, "DROP TOPIC shop.orders.paid");
    cluster.verdict(0, "RESTORE TOPIC shop.orders.paid");
    for partition in 0..6 {
        until_says(
            &cluster.nodes[0],
            &format!("READ FROM shop.orders.paid PARTITION {partition}"),
            "appended",
        );
    }
}
