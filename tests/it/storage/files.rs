//! The files of a node: bytes written, and space given back.

use crate::support::requests::{fetch_from, produce};
use bytes::Bytes;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::records::RecordBatchDecoder;
use record::{BatchBuilder, NewRecord};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

const LARGE: usize = 900_000;

/// The value at an offset.
fn value(offset: i64) -> Vec<u8> {
    vec![offset as u8; if offset % 2 == 1 { LARGE } else { 10 }]
}

fn append(wire: &mut Wire, topic: &str, offset: i64) {
    let mut builder = BatchBuilder::new();
    let record = NewRecord {
        value: Some(&value(offset)),
        ..NewRecord::default()
    };
    builder.push(record).expect("a record");
    let response = produce(wire, topic, &[(0, builder.build().expect("a batch"))]).remove(0);
    assert_eq!((response.error_code, response.base_offset), (0, offset));
}

/// Reads and verifies the records before `end`. Returns their offsets.
fn offsets(node: &Process, topic: &str, end: i64) -> Vec<i64> {
    let mut wire = Wire::connect(node.kafka);
    let mut values = BTreeMap::<i64, Option<Bytes>>::new();
    until("all records are read", || {
        let next = values.keys().next_back().map_or(0, |last| last + 1);
        let mut batches = fetch_from(&mut wire, topic, 0, next).records.unwrap_or_default();
        for batch in RecordBatchDecoder::decode_all(&mut batches).expect("whole batches") {
            values.extend(batch.records.into_iter().map(|record| (record.offset, record.value)));
        }
        values.contains_key(&(end - 1))
    });
    assert!(
        values
            .iter()
            .all(|(offset, found)| found.as_deref() == Some(&value(*offset)[..]))
    );
    values.into_keys().collect()
}

/// Bytes on the disk of the files in one of the node's directories.
fn allocated(node: &Process, directory: &str) -> usize {
    let files = std::fs::read_dir(node.data().join(directory)).expect("a directory");
    files
        .filter_map(|file| Some(file.ok()?.metadata().ok()?.blocks() as usize * 512))
        .sum()
}

#[test]
#[ignore = "slow"]
fn large_batches_are_stored_once_and_their_space_returns() {
    let mut node = Process::start(&["--checkpoint-seconds=2", "--retention-check-seconds=1"]);
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
         DEFINE TOPIC kept; DEFINE TOPIC dropped; DEFINE TOPIC expired;",
    );
    let mut wire = Wire::connect(node.kafka);
    let each = 40 * LARGE;
    for offset in 0..80 {
        for topic in ["shop.orders.kept", "shop.orders.dropped", "shop.orders.expired"] {
            append(&mut wire, topic, offset);
        }
    }
    until("Raft releases the files", || {
        allocated(&node, "wal/extents") > each * 5 / 2
    });
    assert!(allocated(&node, "topics") < each / 10, "the batches were copied");
    node.script("DROP TOPIC shop.orders.dropped; ALTER TOPIC shop.orders.expired RETAIN 1s;");
    until("the space returns", || allocated(&node, "wal/extents") < each * 11 / 10);
    node.kill();
    node.restart();
    assert_eq!(offsets(&node, "shop.orders.kept", 80), Vec::from_iter(0..80));
}
