//! Damaged, lost and outdated files on real nodes. [`sweep`] tries many places; the tests here are single cases.

mod operator_errors;
mod pairs;
mod stalled_consumers;
pub(super) mod store;
mod sweep;

use crate::support::requests::{batches, create, fetch_from, produce, records};
use harness::process::{Process, run};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::records::RecordBatchDecoder;
use record::{BatchBuilder, NewRecord};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use store::{Store, check, files, flip};

const REJOINS: &str = "emptying the damaged data directory to join the store again";

#[test]
#[ignore = "slow"]
fn a_flipped_bit_in_one_checkpoint_deletes_nothing() {
    let store = Store::with_records(3);
    let leader = store.leader();
    let mut store = store.stopped(leader);
    let meta = store.nodes()[leader].data().join("meta.redb");
    let bytes = fs::read(&meta).expect("the checkpoint");
    let names = bytes.windows(8).enumerate().filter(|(_, found)| found == b"\"events\"");
    assert!(names.map(|(at, _)| flip(&meta, at as u64 + 1)).count() > 0);
    store.restart(leader);
    store.nodes()[leader].until_logged(REJOINS);
    store.assert_whole(leader);
}

#[test]
#[ignore = "slow"]
fn a_member_that_lost_its_newest_log_file_does_not_help_to_cut_the_others() {
    let mut store = Store::with_records(3);
    store.kill(2);
    store.append(10);
    store.kill(0);
    store.kill(1);
    let newest = files(&store.nodes()[1].data().join("wal"), ".wal").remove(0);
    fs::remove_file(newest).expect("a log file");
    let before = files(&store.nodes()[1].data(), "");
    store.nodes_mut()[1].begin();
    store.nodes_mut()[2].begin();
    let waits = |node: &Process| {
        node.get("/ready")
            .is_some_and(|(_, why)| why.contains("data directory is damaged"))
    };
    until("the damaged member waits", || waits(&store.nodes()[1]));
    assert_eq!(
        files(&store.nodes()[1].data(), ""),
        before,
        "the others have no majority yet"
    );
    store.restart(0);
    store.assert_whole(1);
}

#[test]
#[ignore = "slow"]
fn a_member_whose_files_are_all_damaged_is_copied_again() {
    let mut store = Store::with_records(3).stopped(1);
    for file in files(&store.nodes()[1].data(), "") {
        let len = fs::metadata(&file).expect("a file").len();
        fs::write(file, vec![0xaa; len as usize]).expect("written");
    }
    store.restart(1);
    store.assert_whole(1);
}

#[test]
#[ignore = "slow"]
fn a_member_with_a_file_in_place_of_a_directory_is_copied_again() {
    let mut store = Store::with_records(3);
    for name in ["topics", "wal"] {
        store = store.stopped(1);
        let data_dir = store.nodes()[1].data().join(name);
        fs::remove_dir_all(&data_dir).expect("removed");
        fs::write(data_dir, "a file").expect("written");
        store.restart(1);
        store.assert_whole(1);
    }
}

#[test]
#[ignore = "slow"]
fn the_last_intact_batches_are_read_from_a_data_dir_that_does_not_open() {
    let mut store = Store::with_records(3).stopped(2);
    fs::remove_file(store.nodes()[2].data().join("meta.redb")).expect("the checkpoint");
    // Pause both members. Otherwise one of them could repair its replica before the other is damaged.
    store.nodes()[..2].iter().for_each(|node| node.signal(libc::SIGSTOP));
    for member in 0..2 {
        // The first batch is in the segment. The third is large, so it is in the write-ahead log.
        flip(&store.segment(member), 64 + 61 + 9);
        flip_in_log(&store.nodes()[member], &2_usize.to_be_bytes().repeat(100));
    }
    store.nodes()[..2].iter().for_each(|node| node.signal(libc::SIGCONT));
    for node in &store.nodes()[..2] {
        until("both know of the damage on both", || {
            node.script("INFO FOR HEALTH").matches("has damaged segments").count() == 2
        });
    }
    store.nodes_mut()[2].begin();
    store.nodes_mut()[2].until_ready();
    store.nodes()[2].until_logged(REJOINS);
    store.until_in_sync();
    store.assert_records(0);
}

/// Flips a bit where the first file of a write-ahead log has these bytes.
fn flip_in_log(node: &Process, content: &[u8]) {
    let log = files(&node.data().join("wal"), ".wal").remove(0);
    let bytes = fs::read(&log).expect("a log file");
    let at = bytes.windows(content.len()).position(|found| found == content);
    flip(&log, at.expect("the content") as u64);
}

/// Flips a bit in the last byte of a write-ahead log that has one file.
fn flip_last_write(data_dir: &Path) {
    let anchor = fs::read(data_dir.join("wal.anchor")).expect("the anchor");
    let end = u32::from_le_bytes(*anchor[24..].first_chunk().expect("the end of the log"));
    let log = files(&data_dir.join("wal"), ".wal").remove(0);
    // A kill may leave an unacknowledged write beyond the anchor's end. Erase it, or the damaged one is not the last.
    let mut bytes = fs::read(&log).expect("a log file");
    bytes[end as usize..].fill(0);
    fs::write(&log, bytes).expect("a log file");
    flip(&log, u64::from(end) - 1);
}

#[test]
#[ignore = "slow"]
fn a_follower_whose_last_write_is_damaged_gets_it_again() {
    let mut store = Store::with_records(3);
    let follower = (store.leader() + 1) % 3;
    store.kill(follower);
    let data_dir = store.nodes()[follower].data();
    flip_last_write(&data_dir);
    // The follower does not have the last replica, so the recovery must refuse to discard the write.
    let (status, _, error) = run(&["unsafe-recover", ".", "--accept-files"], &data_dir);
    assert!(status == Some(2) && error.contains("not the last replica"), "{error}");
    store.restart(follower);
    store.nodes()[follower].until_logged(REJOINS);
    store.assert_whole(follower);
}

#[test]
fn a_single_node_without_its_log_changes_nothing_and_goes_on_when_it_is_back() {
    let mut store = Store::with_records(1).stopped(0);
    let data_dir = store.nodes()[0].data();
    let wal = data_dir.join("wal");
    let away = data_dir.with_file_name("away");
    let segments = || {
        files(&data_dir.join("topics"), "")
            .into_iter()
            .map(|file| fs::read(file).expect("a file"))
    };
    let before: Vec<_> = segments().collect();
    // As a disk that is not mounted leaves it.
    fs::rename(&wal, &away).expect("the log");
    fs::create_dir(&wal).expect("an empty directory");
    assert!(store.refusal(0).contains("wal has no file with segment 1"));
    assert!(segments().eq(before) && wal.read_dir().expect("a directory").count() == 0);
    fs::rename(&away, &wal).expect("the log");
    store.restart(0);
    store.assert_whole(0);
}

#[test]
#[ignore = "slow"]
fn a_damaged_segment_of_the_leader_is_never_served_and_is_repaired() {
    let mut store = Store::with_records(3);
    let leader = store.leader();
    store.assert_records(leader);
    flip(&store.segment(leader), 64 + 61 + 9);
    store.assert_records(leader);
    store.assert_whole(leader);
    assert!(!store.nodes()[leader].log().contains(REJOINS));
}

#[test]
#[ignore = "slow"]
fn the_last_replica_reports_its_damage_and_stays_as_it_is_until_it_is_given_up() {
    let mut store = Store::with_records(1).stopped(0);
    let segment = store.segment(0);
    let data_dir = store.nodes()[0].data();
    flip(&segment, 64 + 61 + 9);
    let contents = || {
        files(&data_dir, "")
            .into_iter()
            .map(|file| fs::read(file).expect("a file"))
    };
    let before: Vec<_> = contents().collect();
    let (status, report) = check(&data_dir);
    assert!(
        status == Some(1) && report.contains("shop.orders.events, partition 0"),
        "{report}"
    );
    assert!(contents().eq(before), "the check has changed a file");

    store.restart(0);
    let node = &store.nodes()[0];
    let mut wire = Wire::connect(node.kafka);
    // KAFKA_STORAGE_ERROR.
    assert_eq!(fetch_from(&mut wire, store::TOPIC, 0, 0).error_code, 56);
    assert_eq!(fetch_from(&mut wire, store::TOPIC, 0, 1).error_code, 0);
    assert_eq!(node.metric("tessaridb_damaged_segments"), 1);
    let health = node.script("INFO FOR HEALTH");
    assert!(health.contains("has damaged segments: 1"), "{health}");

    let mut store = store.stopped(0);
    assert!(report.contains("offsets 0 to 0:"), "{report}");
    let give_up = |from, to| {
        run(
            &[
                "give-up",
                ".",
                "--topic",
                store::TOPIC,
                "--partition",
                "0",
                "--from",
                from,
                "--to",
                to,
            ],
            &data_dir,
        )
    };
    assert!(give_up("30", "31").2.contains("nothing is damaged"));
    assert_eq!(give_up("0", "5").1, "gave up offsets 0 to 0\n");
    store.restart(0);
    let fetched = fetch_from(&mut Wire::connect(store.nodes()[0].kafka), store::TOPIC, 0, 0);
    assert_eq!(batches(records(&fetched))[0].0, 1);
    store.forget(0);
    store.assert_whole(0);
}

#[test]
#[ignore = "slow"]
fn an_operator_gives_up_the_damaged_end_of_the_last_log() {
    let mut store = Store::with_records(1).stopped(0);
    let data_dir = store.nodes()[0].data();
    // A stop writes no records, so none is lost.
    flip_last_write(&data_dir);
    assert!(store.refusal(0).contains("a bad record"));
    let (status, _, error) = run(&["unsafe-recover", ".", "--accept-files"], &data_dir);
    assert_eq!(status, Some(0), "{error}");
    store.restart(0);
    store.assert_whole(0);
}

/// Copies a data directory to a sibling of the node's directory, and returns the copy's path.
fn back_up(data_dir: &Path) -> PathBuf {
    let data = data_dir.ancestors().find(|data_dir| data_dir.ends_with("data"));
    let backup = data.expect("a data directory").with_file_name("backup");
    let copied = Command::new("cp").arg("-a").args([data_dir, &backup]).status();
    assert!(copied.expect("cp").success());
    backup
}

fn restore(backup: &Path, data_dir: &Path) {
    fs::remove_dir_all(data_dir).expect("removed");
    fs::rename(backup, data_dir).expect("restored");
}

#[test]
#[ignore = "slow"]
fn an_old_checkpoint_with_its_anchor_cuts_nothing() {
    let mut store = Store::with_records(1).stopped(0);
    let data_dir = store.nodes()[0].data();
    let paths = ["meta.redb", "meta.anchor"].map(|name| data_dir.join(name));
    let swap = |contents: [Vec<u8>; 2]| {
        let before = paths.clone().map(|path| fs::read(path).expect("a file"));
        for (path, content) in paths.iter().zip(contents) {
            fs::write(path, content).expect("written");
        }
        before
    };
    let old = paths.clone().map(|path| fs::read(path).expect("a file"));
    store.restart(0);
    store.append(260);
    store.until_checkpoint(0);
    let mut store = store.stopped(0);
    let current = swap(old);
    assert_eq!(check(&data_dir).0, Some(1));
    assert!(store.refusal(0).contains("meta.redb is older than the write-ahead log"));
    swap(current);
    store.restart(0);
    store.assert_whole(0);
}

#[test]
#[ignore = "slow"]
fn a_running_member_repairs_the_loss_of_all_its_segments() {
    let mut store = Store::with_records(3);
    fs::remove_dir_all(store.nodes()[1].data().join("topics")).expect("removed");
    store.until_scrubbed(1);
    store.until_in_sync();
    store.assert_whole(1);
}

#[test]
#[ignore = "slow"]
fn a_follower_whose_data_dir_went_back_in_time_returns_as_a_new_node() {
    let store = Store::with_records(3);
    let follower = (store.leader() + 1) % 3;
    let mut store = store.stopped(follower);
    let data_dir = store.nodes()[follower].data();
    let backup = back_up(&data_dir);
    store.restart(follower);
    store.append(10);
    store.until_checkpoint(follower);
    store.kill(follower);
    restore(&backup, &data_dir);
    store.restart(follower);
    store.nodes()[follower].until_logged("it is an old copy");
    store.assert_whole(follower);
}

const TABLE: &str = "shop.orders.table";

/// Creates a topic that is compacted as soon as its records are `min_lag_ms` old.
fn create_table(node: &Process, min_lag_ms: &str) {
    let settings = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "1"),
        ("segment.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0"),
        ("min.compaction.lag.ms", min_lag_ms),
    ];
    create(&mut Wire::connect(node.kafka), "table", 1, &settings);
}

fn put(node: &Process, key: &str, value: Option<&str>) {
    let mut builder = BatchBuilder::new();
    let key = Some(key.as_bytes());
    let value = value.map(str::as_bytes);
    let record = NewRecord {
        key,
        value,
        ..NewRecord::default()
    };
    builder.push(record).expect("a record");
    let batch = builder.build().expect("a batch");
    until("a record is stored", || {
        produce(&mut Wire::connect(node.kafka), TABLE, &[(0, batch.clone())])[0].error_code == 0
    });
}

/// For each record with this key, whether it has a value. `None` while the topic can't be read.
fn versions(node: &Process, key: &str) -> Option<Vec<bool>> {
    let fetched = fetch_from(&mut Wire::connect(node.kafka), TABLE, 0, 0);
    let mut batches = fetched.records.filter(|records| !records.is_empty())?;
    let batches = RecordBatchDecoder::decode_all(&mut batches).expect("whole batches");
    let records = batches.into_iter().flat_map(|batch| batch.records);
    let with_key = records.filter(|record| record.key.as_deref() == Some(key.as_bytes()));
    Some(with_key.map(|record| record.value.is_some()).collect())
}

#[test]
#[ignore = "slow"]
fn a_member_compacts_nothing_by_a_catalog_that_may_be_outdated() {
    let mut store = Store::with_records(3);
    // The records become due only after the other members are gone.
    create_table(&store.nodes()[0], "10000");
    (0..3).for_each(|_| put(&store.nodes()[0], "key", Some("value")));
    store.until_checkpoint(0);
    store.kill(1);
    store.kill(2);
    let node = &store.nodes()[0];
    until("compaction is due", || {
        node.log().contains("compaction waits for the catalog")
    });
    assert_eq!(node.metric("tessaridb_compaction_removed_bytes_total"), 0);
}

#[test]
#[ignore = "slow"]
fn a_tombstone_waits_for_a_member_that_left_the_range_with_its_replica() {
    let mut store = Store::with_records(3);
    create_table(&store.nodes()[0], "0");
    put(&store.nodes()[0], "deleted", Some("value"));
    store.until_checkpoint(2);
    store.kill(2);
    store.script("ALTER REPLICA m2 ROLES NONE");
    let node = &store.nodes()[0];
    put(node, "deleted", None);
    // The first pass marks the tombstone, and any later one could remove it.
    for _ in 0..3 {
        (0..2).for_each(|_| put(node, "other", Some("value")));
        until("a pass", || versions(node, "other").is_some_and(|left| left.len() == 1));
    }
    until("only the tombstone is left", || {
        versions(node, "deleted") == Some(vec![false])
    });
    store.script("ALTER REPLICA m2 ROLES serving, coordinating");
    store.restart(2);
    until("the tombstone goes", || {
        versions(&store.nodes()[0], "deleted") == Some(Vec::new())
    });
}

#[test]
#[ignore = "slow"]
fn outdated_segments_bring_no_deleted_key_back() {
    let mut store = Store::with_records(3);
    create_table(&store.nodes()[0], "0");
    let topics = store.nodes()[2].data().join("topics");
    let is_stored = |text: &[u8]| {
        let mut contents = files(&topics, ".log").into_iter().flat_map(fs::read);
        contents.any(|bytes| bytes.windows(text.len()).any(|found| found == text))
    };
    put(&store.nodes()[0], "victim", Some("secret"));
    until("its segment is closed", || {
        put(&store.nodes()[0], "other", Some("value"));
        !files(&topics, "-1.log").is_empty()
    });
    store = store.stopped(2);
    let backup = back_up(&topics);
    store.restart(2);
    put(&store.nodes()[0], "victim", None);
    until("the tombstone is gone everywhere", || {
        put(&store.nodes()[0], "other", Some("value"));
        let mut all = store
            .nodes()
            .iter()
            .flat_map(|node| files(&node.data().join("topics"), ".log"));
        all.all(|file| !String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).contains("victim"))
    });
    store.until_checkpoint(2);
    store = store.stopped(2);
    restore(&backup, &topics);
    assert!(is_stored(b"secret"));
    store.restart(2);
    store.until_scrubbed(2);
    store.until_in_sync();
    until("the record is gone", || !is_stored(b"secret"));
}
