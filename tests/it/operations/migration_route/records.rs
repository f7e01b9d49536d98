//! Batches, gaps, times and space.

use super::{Migrator, batch_at, batch_with, source, start, with_committed_offset, write};
use crate::kafka::recompression::codecs;
use crate::support::requests::{batch, fetch_one, list_offset, produce_one, records, until_led};
use crate::support::scripts::until_says;
use bytes::Bytes;
use harness::cluster::metadata;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use migration_api::{Bounds, MigrationRequest};
use record::{Compression, RecordReader, batch_crc, split_batches};

fn offsets_in(batches: Bytes) -> Vec<i64> {
    let mut offsets = Vec::new();
    for batch in split_batches(batches) {
        let (_, batch) = batch.expect("a batch");
        let mut reader = RecordReader::new(&batch, u64::MAX).expect("records");
        while let Some(record) = reader.next().expect("a record") {
            offsets.push(record.offset.0);
        }
    }
    offsets
}

impl Migrator {
    fn read(&self, topic: u64, from: Option<i64>) -> Vec<i64> {
        offsets_in(
            self.call::<Bounds>(
                &MigrationRequest::Read {
                    topic,
                    partition: 0,
                    from,
                },
                &[],
            )
            .1,
        )
    }
}

#[test]
fn migrated_batches_keep_their_codec_and_new_batches_get_that_of_the_topic() {
    let (node, migrator) = start();
    let mut kafka = source("paid", 0..1);
    kafka.topics[0]
        .settings
        .insert("compression.type".to_owned(), "gzip".to_owned());
    let id = migrator.declare(&kafka);
    assert_eq!(migrator.write(id, 0..1, &batch_at(&[0])), 1);
    migrator.finish(&kafka);
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, "paid");
    assert_eq!(produce_one(&mut wire, "paid", batch(1)), (0, 1));
    assert_eq!(codecs(&mut wire, "paid"), [Compression::None, Compression::Gzip]);
}

#[test]
fn records_keep_their_offsets_between_gaps_of_any_size() {
    const END: i64 = 5_000_000_000;
    let (node, migrator) = start();
    let kafka = source("paid", 10..END);
    let id = migrator.declare(&kafka);
    assert_eq!(migrator.write(id, 10..11, &[]), 11);
    assert_eq!(migrator.read(id, None), [0_i64; 0]);
    let batches = [batch_at(&[12, 15]), batch_at(&[20, 22])].concat();
    assert_eq!(
        migrator.write(id, 12..END, &batches),
        11,
        "it does not continue the log"
    );
    for _ in 0..2 {
        assert_eq!(migrator.write(id, 11..END, &batches), END);
    }
    assert_eq!(migrator.read(id, Some(0))[..2], [12, 15]);
    assert_eq!(migrator.read(id, None), [22]);

    migrator.finish(&kafka);
    let mut wire = Wire::connect(node.kafka);
    assert_eq!(list_offset(&mut wire, "paid", -2).1, 10);
    let fetched = fetch_one(&mut wire, "paid", 20);
    let marker = END - 1;
    assert_eq!(offsets_in(Bytes::copy_from_slice(records(&fetched))), [20, 22, marker]);
    assert_eq!(produce_one(&mut wire, "paid", batch(1)), (0, END));
}

#[test]
fn the_start_follows_kafkas_even_beyond_the_copy() {
    let (mut node, migrator) = start();
    let id = migrator.declare(&source("paid", 0..3));
    migrator.write(id, 0..3, &batch_at(&[0, 1, 2]));
    for (start, end) in [(1, 3), (7, 7)] {
        migrator.declare(&source("paid", start..9));
        node.kill();
        node.restart();
        assert_eq!(migrator.status()[0].stored, [Bounds { start, end }]);
    }
    migrator.write(id, 7..9, &batch_at(&[7, 8]));
    migrator.finish(&source("paid", 8..9));
    assert_eq!(migrator.status()[0].stored, [Bounds { start: 8, end: 9 }]);
}

#[test]
fn batches_that_would_harm_clients_are_refused() {
    let (_node, migrator) = start();
    let id = migrator.declare(&source("paid", 0..9));
    let changed = |at: usize, byte: u8| {
        let mut batch = batch_at(&[0, 2]);
        batch[at] = byte;
        let crc = batch_crc(&batch);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        batch
    };
    let mut damaged = batch_at(&[0]);
    damaged[68] ^= 1;
    for (what, batches) in [
        ("a wrong checksum", damaged),
        ("a leader epoch", changed(15, 1)),
        ("a transaction", changed(22, 0x10)),
        ("a marker", changed(22, 0x20)),
        ("a record behind its batch", changed(26, 1)),
        ("a wrong largest timestamp", changed(42, 1)),
        ("a producer id", changed(43, 0)),
        ("an offset twice", changed(64, 4)),
        ("overlapping batches", [batch_at(&[0, 2]), batch_at(&[2])].concat()),
        ("a batch behind its part", batch_at(&[8, 9])),
    ] {
        assert_eq!(migrator.send(&write(id, 0..9, &batches), &batches).0, 400, "{what}");
    }
    assert_eq!(migrator.status()[0].stored, [Bounds::default()]);
}

#[test]
fn a_record_may_exceed_the_limits_of_topics_and_scripts() {
    let (_node, migrator) = start();
    let id = migrator.declare(&source("paid", 0..1));
    assert_eq!(migrator.write(id, 0..1, &batch_with(&[0], 1, &vec![7; 17 << 20])), 1);
}

#[test]
fn retention_counts_from_the_timestamps_which_never_fall() {
    let (node, migrator) = start();
    let mut kafka = source("paid", 0..3);
    kafka.topics[0]
        .settings
        .insert("retention.ms".to_owned(), "86400000".to_owned());
    let id = migrator.declare(&kafka);
    for (offset, timestamp) in [(0, 1000), (1, 9_000_000_000_000), (2, 1000)] {
        migrator.write(id, offset..offset + 1, &batch_with(&[offset], timestamp, b"moved"));
    }
    migrator.finish(&kafka);
    until("the old record expires", || migrator.status()[0].stored[0].start > 0);
    assert_eq!(migrator.status()[0].stored[0].start, 1);
    // The id of a Redis entry begins with its append time.
    let mut redis = crate::resp::wire::Wire::connect(node.resp);
    let entries = redis.run("XRANGE paid 2000 8000000000000");
    assert_eq!(entries.matches("moved").count(), 2, "{entries}");
}

#[test]
fn hidden_records_count_towards_a_storage_quota() {
    let (node, migrator) = start();
    let id = migrator.declare(&source("paid", 0..2));
    node.script("ALTER QUOTA FOR DATABASE main.main STORAGE 500000");
    let [first, second] = [0, 1].map(|offset| batch_with(&[offset], 1, &vec![7; 300_000]));
    migrator.write(id, 0..1, &first);
    let (status, body) = migrator.send(&write(id, 1..2, &second), &second);
    assert!(
        status == 400 && format!("{body:?}").contains("storage quota"),
        "{body:?}"
    );
    node.script("ALTER QUOTA FOR DATABASE main.main STORAGE 5000000");
    assert_eq!(migrator.write(id, 1..2, &second), 2);
}

#[test]
fn a_migration_causes_no_election() {
    let (node, migrator) = start();
    node.script("DEFINE TOPIC own PARTITIONS 16");
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, "own");
    let before = metadata(&mut wire, "own");
    let kafka = source("paid", 0..1);
    migrator.write(migrator.declare(&kafka), 0..1, &batch_at(&[0]));
    migrator.finish(&kafka);
    assert_eq!(metadata(&mut wire, "own"), before);
}

#[test]
fn the_backup_restores_a_migrated_topic_while_another_one_migrates() {
    let bucket = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", bucket.path().display());
    let node = Process::start(&["--kafka-plain-names", "--bucket", &url]);
    let migrator = Migrator::at(&node);
    migrator.declare(&source("later", 0..0));
    let kafka = with_committed_offset(source("paid", 5..20), "billing", 9);
    migrator.write(migrator.declare(&kafka), 5..20, &batch_at(&[7, 9]));
    node.script("ALTER STORE BACKUP EVERY 1h; BACKUP STORE");
    migrator.finish(&kafka);

    node.script("BACKUP STORE; DROP TOPIC paid; RESTORE TOPIC paid");
    let mut wire = Wire::connect(node.kafka);
    until("the topic is back", || list_offset(&mut wire, "paid", -1).1 == 20);
    let marker = 19;
    until("its records are back", || {
        offsets_in(Bytes::copy_from_slice(records(&fetch_one(&mut wire, "paid", 7)))) == [7, 9, marker]
    });
    until_says(&node, "INFO FOR GROUP 'billing'", "position: 9");
}
