//! A restore harms no other topic or user, names what it lacks, and needs few requests.

use super::{DirectoryBucket, assert_fails, assert_says, offsets, save, until_says};
use crate::storage::full_disk::on_a_disk;
use crate::support::group_member::{CONSUMER_PROTOCOL, Ledger, Member};
use crate::support::requests::{large, produce_one};
use harness::install::run;
use harness::process::Process;
use harness::slow_bucket::SlowBucket;
use harness::wait::until;
use harness::wire::Wire;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

fn write_megabytes(node: &Process, count: usize) {
    let mut wire = Wire::connect(node.kafka);
    let batch = large(1_000_000);
    for _ in 0..count {
        assert_eq!(produce_one(&mut wire, "paid", batch.clone()).0, 0);
    }
}

/// Saves one more record in each of the partitions of `wide`.
fn save_one_each(node: &Process, partitions: usize) {
    let writes = (0..partitions).map(|index| format!("PRODUCE INTO wide {{ value: 'x', partition: {index} }};"));
    node.script(&(String::from_iter(writes) + "ALTER STORE BACKUP EVERY 1h; BACKUP STORE"));
}

/// Makes reads of an object hang. Returns where its content is now.
fn block(object: &Path) -> PathBuf {
    let aside = object.with_extension("aside");
    fs::rename(object, &aside).expect("an object");
    run(Command::new("mkfifo").arg(object));
    aside
}

#[test]
fn a_restore_that_retention_would_undo_is_refused() {
    let bucket = DirectoryBucket::new();
    // Retention does not run on this node, so the backup has records that have expired.
    let original = Process::start(&[
        "--kafka-plain-names",
        "--retention-check-seconds=3600",
        "--bucket",
        &bucket.url(),
    ]);
    original.script(
        "DEFINE TOPIC paid; DEFINE TOPIC fresh RETAIN 1d; INSERT INTO paid (n) VALUES (1), (2), (3); \
         CREATE fresh = { n: 1 }; ALTER STORE BACKUP EVERY 1h; BACKUP STORE; ALTER TOPIC paid RETAIN 1ms; BACKUP STORE",
    );
    drop(original);
    let node = bucket.empty_node();
    for statement in ["RESTORE TOPIC paid", "RESTORE STORE"] {
        assert_fails(&node, statement, "main.main.paid. Add RETAIN NONE");
    }
    node.script("RESTORE STORE SKIP EXPIRED; RESTORE TOPIC paid AS kept RETAIN NONE; RESTORE TOPIC fresh AS copy");
    until("the records expire", || offsets(&node, "paid") == [3, 3]);
    assert_eq!(offsets(&node, "kept"), [0, 3]);
}

#[test]
fn a_copy_gets_no_grants() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    node.script("DEFINE TOPIC salaries; CREATE salaries = { n: 1 }; DEFINE USER root ROLE owner PASSWORD 'r'");
    let as_root = |script| node.script_as("root", "r", script);
    as_root("DEFINE USER ada ROLE none PASSWORD 'a'; GRANT READ ON paid TO ada; BACKUP STORE");
    let response = as_root("RESTORE TOPIC paid AS scratch");
    as_root("DROP TOPIC scratch; RESTORE TOPIC salaries AS scratch");
    node.script_as("ada", "a", "READ FROM main.main.paid");
    assert_ne!(
        node.try_script_as(Some(("ada", "a")), "READ FROM main.main.scratch").0,
        200
    );
    assert!(
        response.contains("the grants on main.main.paid do not apply"),
        "{response}"
    );
}

#[test]
#[ignore = "needs user namespaces"]
fn a_restore_that_does_not_fit_leaves_the_disk_to_other_topics() {
    let bucket = DirectoryBucket::new();
    let original = bucket.node();
    write_megabytes(&original, 150);
    save(&original);

    let node = Process::start_by(&on_a_disk(800), &["--kafka-plain-names", "--bucket", &bucket.url()]);
    node.script("DEFINE TOPIC other; CREATE other = { n: 1 }");
    until("the write-ahead log is allocated", || {
        node.metric("tessaridb_disk_free_bytes") < 780 << 20
    });
    let ballast = format!("/proc/{}/root{}/filler", node.pid(), node.data().display());
    let mut file = fs::File::create(&ballast).expect("the node's disk");
    let left = node.metric("tessaridb_disk_headroom_bytes") + (55 << 20);
    let free = || node.metric("tessaridb_disk_free_bytes");
    io::copy(&mut io::repeat(0).take(free() - left), &mut file).expect("space");
    until("the node sees it", || free() <= left + (1 << 20));

    assert_fails(&node, "RESTORE TOPIC paid", "does not fit");
    node.script("CREATE other = { n: 2 }");
    assert!(!node.log().contains("the disk is full"));
    file.set_len(0).expect("a file");
    assert_says(&node, "RESTORE TOPIC paid", "state: 'done'");
}

#[test]
fn a_copy_does_not_use_up_a_storage_quota() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    write_megabytes(&node, 1);
    node.script("BACKUP STORE; DEFINE NAMESPACE small; ALTER QUOTA FOR NAMESPACE small STORAGE 500000");
    assert_fails(&node, "RESTORE TOPIC paid AS small.main.paid", "storage quota");
    node.script("ALTER QUOTA FOR NAMESPACE small STORAGE 5000000; RESTORE TOPIC paid AS small.main.paid");
}

#[test]
fn a_topic_is_not_set_back_under_a_running_consumer() {
    for protocol in [("group.protocol", "classic"), CONSUMER_PROTOCOL] {
        let bucket = DirectoryBucket::new();
        let node = bucket.node();
        // The group has no committed offset at this restore point.
        let point = save(&node);
        let ledger = Ledger::new(&node.bootstrap(), "paid");
        let member = Member::start(&ledger, 0, &[("group.id", "billing"), protocol]);
        until_says(&node, "INFO FOR GROUP 'billing'", "position: 3");
        assert_says(&node, "BACKUP STORE; RESTORE TOPIC paid AS copy", "state: 'done'");

        node.script("DROP TOPIC paid");
        assert_fails(&node, &format!("RESTORE TOPIC paid AT {point}"), "billing has members");
        assert_fails(&node, "RESTORE TOPIC paid", "billing has members");
        member.stop();
        until_says(&node, "RESTORE TOPIC paid", "state: 'done'");
    }
}

#[test]
fn a_restore_leaves_capacity_in_the_storage_quota_for_other_topics() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    let quota = |bytes: u32| node.script(&format!("ALTER QUOTA FOR DATABASE main.main STORAGE {bytes}"));
    write_megabytes(&node, 1);
    quota(500_000);
    assert_says(&node, "DROP TOPIC paid; RESTORE TOPIC paid", "state: 'done'");

    quota(2_500_000);
    node.script("RESTORE TOPIC paid AS first");
    assert_fails(&node, "RESTORE TOPIC paid AS second", "storage quota");
    assert_says(&node, "DROP TOPIC paid; RESTORE TOPIC paid", "state: 'done'");

    quota(1_500_000);
    assert_fails(&node, "DROP TOPIC paid; RESTORE TOPIC paid", "storage quota");
    until("the other topic takes records", || {
        node.try_script("CREATE first = { n: 4 }").0 == 200
    });
}

#[test]
fn a_drop_during_the_search_for_the_restore_point_does_not_hide_a_running_consumer() {
    let bucket = SlowBucket::start();
    let node = Process::start_by(&bucket.launcher(), &["--kafka-plain-names"]);
    node.script("DEFINE TOPIC paid; CREATE paid = { n: 1 }; ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    node.script("ALTER STORE BACKUP NONE");
    let member = Member::start(&Ledger::new(&node.bootstrap(), "paid"), 0, &[("group.id", "billing")]);
    until_says(&node, "INFO FOR GROUP 'billing'", "position: 1");
    bucket.set_latency(Duration::from_millis(500));
    let before = bucket.requests("GET", "mirror/");
    std::thread::scope(|scope| {
        // If the drop comes too late, the name is taken, which is a conflict, too.
        scope.spawn(|| assert_eq!(node.try_script("RESTORE TOPIC paid").0, 409));
        until("the restore reads the bucket", || {
            bucket.requests("GET", "mirror/") > before
        });
        node.script("DROP TOPIC paid");
    });
    member.stop();
}

#[test]
fn the_restore_of_a_store_says_what_drops_have_taken() {
    let bucket = DirectoryBucket::new();
    let node = bucket.node();
    assert_says(
        &node,
        "DROP TOPIC paid; BACKUP STORE; RESTORE STORE",
        "all topics were dropped",
    );
    node.script("RESTORE TOPIC paid; BACKUP STORE; ALTER STORE BACKUP NONE; CREATE paid = { n: 4 }; DROP TOPIC paid");
    assert_says(&node, "RESTORE STORE", "any offsets from 3 on");
}

#[test]
fn the_partitions_in_an_object_share_its_requests() {
    let bucket = SlowBucket::start();
    let node = Process::start_by(&bucket.launcher(), &["--kafka-plain-names"]);
    node.script("DEFINE TOPIC wide PARTITIONS 50");
    for _ in 0..3 {
        save_one_each(&node, 50);
    }
    drop(node);
    let node = Process::start_by(&bucket.launcher(), &["--kafka-plain-names"]);
    let before = bucket.requests("GET", "data/");
    assert_says(&node, "RESTORE STORE", "state: 'done'");
    let objects = bucket.path().join("data").read_dir().expect("a directory").count();
    assert_eq!(bucket.requests("GET", "data/") - before, objects as u64);
    assert_eq!(node.script("READ FROM wide PARTITION 49").lines().count(), 3);
}

#[test]
fn the_objects_of_one_partition_are_read_in_parallel() {
    let bucket = DirectoryBucket::new();
    let original = bucket.node();
    for _ in 0..4 {
        write_megabytes(&original, 1);
        save(&original);
    }
    drop(original);
    block(&bucket.objects("data")[0]);
    let node = bucket.empty_node();
    std::thread::scope(|scope| {
        scope.spawn(|| node.ask("RESTORE STORE"));
        until("the later objects are read", || {
            node.metric("tessaridb_bucket_read_bytes_total") > 4_000_000
        });
        node.script("CANCEL RESTORE");
    });
}

#[test]
fn every_skipped_offset_is_named_also_after_a_crash() {
    let bucket = DirectoryBucket::new();
    let original = bucket.empty_node();
    original.script("DEFINE TOPIC wide PARTITIONS 30");
    save_one_each(&original, 30);
    save_one_each(&original, 30);
    drop(original);
    let objects = bucket.objects("data");
    fs::remove_file(&objects[0]).expect("an object");
    let aside = block(&objects[1]);

    let mut node = bucket.empty_node();
    std::thread::scope(|scope| {
        scope.spawn(|| node.ask("RESTORE STORE SKIP DAMAGED"));
        until("a gap is stored", || {
            let info = node.script("INFO FOR BACKUP");
            info.contains("bytes_done") && !info.contains("bytes_done: 0")
        });
        node.signal(libc::SIGKILL);
    });
    node.kill();
    fs::rename(aside, &objects[1]).expect("an object");
    node.restart();
    until_says(&node, "INFO FOR BACKUP", "state: 'done'");
    assert_eq!(
        node.script("INFO FOR BACKUP")
            .matches("offsets 0 to 0 of partition")
            .count(),
        30
    );
    assert_eq!(offsets(&node, "wide"), [0, 2]);
}

#[test]
fn an_undone_drop_is_in_the_backup_without_a_new_upload() {
    let bucket = DirectoryBucket::new();
    let mut node = bucket.node();
    let objects = bucket.objects("data");
    node.script("DROP TOPIC paid; BACKUP STORE; RESTORE TOPIC paid; BACKUP STORE");
    node.wipe();
    assert_eq!(bucket.objects("data"), objects);
    let next = bucket.empty_node();
    assert_says(&next, "RESTORE STORE", "state: 'done'");
    assert_eq!(offsets(&next, "paid"), [0, 3]);
}
