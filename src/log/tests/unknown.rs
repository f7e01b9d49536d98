//! Copying a batch never turns its lost append time into a valid time.

use super::compaction::rules;
use super::store::Store;
use super::*;
use format::{ENTRY_LEN, FILE_HEADER};
use record::{BatchBuilder, NewRecord};

const END: Offset = Offset(4);

/// Appends a large record with a unique key. The record's append time equals its offset.
fn append(store: &Store) {
    let base = store.log(0).log_end().0;
    let key = base.to_be_bytes();
    let mut builder = BatchBuilder::new();
    let record = NewRecord {
        key: Some(&key),
        value: Some(&[7; 1000]),
        ..NewRecord::default()
    };
    builder.push(record).unwrap();
    store.append(0, &[&key, &builder.build().unwrap()[8..]].concat().into(), base);
}

/// A store with one closed segment up to [`END`], whose index is truncated to `entries` entries.
fn with_index_entries(entries: u64) -> Store {
    let (memory, mut store) = Store::in_memory(1, 1 << 20);
    (0..END.0).for_each(|_| append(&store));
    store.log(0).roll_if(0, None, Some(1));
    store.checkpoint();
    let index = store.fs.open(&store.files("logs", ".index")[0]).unwrap();
    append(&store);
    store.checkpoint();
    index.set_len(FILE_HEADER + entries * ENTRY_LEN as u64).unwrap();
    index.sync_data().unwrap();
    store.crash(&memory)
}

fn begin_repair(store: &Store) -> Box<Repair> {
    match store.log(0).begin_repair(Offset(0)).unwrap() {
        RepairStart::Begun(repair) => repair,
        RepairStart::NeedsCheckpoint => panic!("a checkpoint covers everything"),
    }
}

fn chunk(store: &Store) -> Bytes {
    store.log(0).read_chunk(Offset(0), END, 1 << 20).unwrap()
}

/// Asserts that the first `known` batches have their append times, and that the times of all later batches are unknown.
#[track_caller]
fn assert_times(store: &Store, known: u64) {
    let log = store.log(0);
    for offset in 0..END.0 {
        let expected = if offset < known as i64 { offset } else { UNKNOWN_TIME };
        assert_eq!(log.append_ms(Offset(offset)), Some(expected), "offset {offset}");
        assert_eq!(log.retention_start(offset, Some(0), None), Offset(0));
    }
}

#[test]
fn lost_append_times_stay_unknown_in_every_replica() {
    for entries in 0..=END.0 as u64 {
        let compacted = with_index_entries(entries);
        compacted.log(0).compact(&rules(), &|_| Ok(())).unwrap();
        assert_times(&compacted, entries);
        assert_eq!(compacted.logs.damage_found(), 1);

        let relocated = with_index_entries(entries);
        relocated.log(0).relocate(Offset(0)..END, rules(), &|_| Ok(())).unwrap();
        assert_times(&relocated, entries);

        let given_up = with_index_entries(entries);
        let mut repair = begin_repair(&given_up);
        assert_eq!(repair.skip_damaged().unwrap(), []);
        repair.commit().unwrap();
        assert_times(&given_up, entries);

        let sent = chunk(&with_index_entries(entries));
        let (_, receiver) = Store::in_memory(2, 1 << 20);
        receiver.log(0).append_chunk(sent.clone(), END).unwrap();
        assert_times(&receiver, entries);

        let repaired = with_index_entries(2);
        let mut repair = begin_repair(&repaired);
        repair.add_chunk(sent).unwrap();
        repair.commit().unwrap();
        assert_times(&repaired, entries.max(2));
    }
}

#[test]
fn records_with_unknown_append_times_age_with_the_next_segment() {
    let store = with_index_entries(1);
    let log = store.log(0);
    log.relocate(Offset(0)..END, rules(), &|_| Ok(())).unwrap();
    for (now_ms, is_old) in [(END.0 + 10, false), (END.0 + 11, true)] {
        let rules = Compaction {
            now_ms,
            min_lag_ms: 10,
            ..rules()
        };
        assert_eq!(log.is_compaction_due(&rules), is_old);
        assert_eq!(log.retention_start(now_ms, Some(10), None) >= END, is_old);
    }
}

#[test]
fn a_list_of_extents_is_not_rebuilt_from_a_damaged_reference() {
    let (memory, mut store) = Store::in_memory(1, 1 << 20);
    append(&store);
    store.checkpoint();
    memory
        .flip_bit(&store.files("wal/extents", ".list")[0], 40 * 8)
        .unwrap();
    let store = store.crash(&memory);
    let segment = store.files("logs", ".log").remove(0);
    let position_bit = (FILE_HEADER + extent::REFERENCE_LEN as u64 - 1) * 8;
    memory.flip_bit(&segment, position_bit).unwrap();
    store.logs.rebuild_extent_lists().unwrap_err();
    memory.flip_bit(&segment, position_bit).unwrap();
    assert_eq!(store.logs.rebuild_extent_lists().unwrap(), 1);
}
