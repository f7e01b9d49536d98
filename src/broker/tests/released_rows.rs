//! Rows that exist only while an operation runs, as release 0.1.0 writes them.
//!
//! A member can be stopped for an upgrade at any moment, so later builds must read these rows. Never change the
//! samples.

use crate::checkpoint::{CheckpointRows, RangeState, given_up, was_given_up};
use partition_log::Offset;
use std::path::Path;
use std::sync::Arc;
use storage::fs::MemoryFs;
use storage::ids::{PartitionId, RangeId};
use storage::meta::{Change, MetaStore};

const RANGE: RangeId = RangeId(5);
const RANGE_KEY: [u8; 4] = [0, 0, 0, 5];

fn store_with(rows: Vec<Change>) -> MetaStore {
    let meta = MetaStore::open(Arc::new(MemoryFs::new(1)), Path::new("/meta")).unwrap();
    meta.write(rows).unwrap();
    meta
}

#[test]
fn an_unfinished_snapshot_transfer_is_read_in_its_released_form() {
    let key = [0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 3];
    let meta = store_with(vec![Change::put("applied_ends", key, [8, 42])]);
    let state = RangeState::read(&meta, RANGE).unwrap();
    assert_eq!(state.applied_ends, [(PartitionId::new(7, 3), Offset(42))].into());
}

#[test]
fn an_unfinished_removal_is_read_in_its_released_form() {
    let meta = store_with(vec![
        Change::put("given_up", RANGE_KEY, [0]),
        Change::put("given_up", [0, 0, 0, 6], [1]),
    ]);
    assert_eq!(given_up(&meta).unwrap(), [RANGE]);
    assert!(was_given_up(&meta, RangeId(6)).unwrap());
}

#[test]
fn an_unfinished_split_is_read_in_its_released_form() {
    // Entry 9 has split off range 6. The child's snapshot has partition 3 of topic 7, which ends at offset 42.
    let row = b"\x08\x06\x10\x09\x1a\x06marker\x22\x2a\
        \x0a\x26\x0a\x0epartition_logs\x12\x10\0\0\0\x06\0\0\0\0\0\0\0\x07\0\0\0\x03\x1a\x02\x10\x2a\x10\x01\
        \x2a\x01\x07\x32\x01\x03";
    let meta = store_with(vec![Change::put("splits", RANGE_KEY, *row)]);
    let split = RangeState::read(&meta, RANGE).unwrap().splits;
    assert_eq!((split.last_child, split.index), (6, 9));
    assert_eq!((split.topics, split.indexes), (vec![7], vec![3]));
    assert_eq!(&split.child_marker[..], b"marker");

    let mut rows = CheckpointRows::new(RangeId(6), Vec::new());
    let child = rows.add_snapshot(&split.child_snapshot, meta.version()).unwrap();
    let (log, _) = &child.partitions[&PartitionId::new(7, 3)];
    assert_eq!(log.log_end, Offset(42));
}

#[test]
fn the_forced_recovery_of_a_child_has_its_released_form() {
    let meta = store_with(Vec::new());
    crate::recovery::recover_child(&meta, RANGE).unwrap();
    assert_eq!(meta.get("recovering", &RANGE_KEY).unwrap(), Some(Vec::new()));
}
