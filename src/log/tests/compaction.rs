//! Compaction, compared with a plain list of records.

use super::store::{Store, eventually};
use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use record::{BatchBuilder, NewRecord, RecordReader, split_batches};
use std::assert_matches;
use std::collections::BTreeMap;

/// A record's offset, key and value size. A record without a value is a tombstone.
type Row = (Offset, u8, Option<usize>);

const HORIZON: i64 = 1_000_000;

pub(super) fn rules() -> Compaction {
    Compaction {
        up_to: Offset::MAX,
        now_ms: 10_000,
        min_dirty_ratio: 0.0,
        min_lag_ms: 0,
        max_lag_ms: None,
        delete_horizon_ms: HORIZON,
        compacted_everywhere: Offset::MAX,
        merge_bytes: None,
        merge_ms: None,
        max_keys: 1000,
        key_field: None,
    }
}

/// Appends one batch. A record's timestamp is its offset, and the append time is the base offset.
fn append(store: &Store, records: &[(u8, Option<usize>)]) -> Vec<Row> {
    let base = store.log(0).log_end();
    let mut builder = BatchBuilder::new();
    let rows: Vec<Row> = (base.0..)
        .map(Offset)
        .zip(records)
        .map(|(offset, (key, size))| (offset, *key, *size))
        .collect();
    for (offset, key, size) in &rows {
        let value = size.map(|size| vec![*key; size]);
        let record = NewRecord {
            timestamp: offset.0,
            key: Some(&[*key]),
            value: value.as_deref(),
            headers: &[("h", None)],
        };
        builder.push(record).unwrap();
    }
    let batch = [&base.0.to_be_bytes(), &builder.build().unwrap()[8..]].concat();
    store.append(0, &batch.into(), base.0);
    rows
}

fn append_random(store: &Store, batches: usize, random: &mut StdRng) -> Vec<Row> {
    let mut batch = || {
        let count = random.random_range(1..4);
        let mut record = || {
            (
                random.random_range(0..20),
                random.random_bool(0.8).then(|| random.random_range(0..500)),
            )
        };
        append(store, &Vec::from_iter((0..count).map(|_| record())))
    };
    (0..batches).flat_map(|_| batch()).collect()
}

/// Closes the segments and takes a checkpoint, so that all records so far can be compacted.
fn close(store: &mut Store) {
    store.log(0).roll_if(0, None, Some(1));
    store.checkpoint();
}

fn compact(store: &Store, rules: &Compaction) -> u64 {
    store.log(0).compact(rules, &|_| Ok(())).unwrap()
}

fn rows(log: &PartitionLog) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut at = log.log_start();
    while at < log.log_end() {
        let (slice, batches) = log.between_rewrites(|| {
            let slice = log.read(at, 900).unwrap();
            let batches = split_batches(slice.load().unwrap()).map(Result::unwrap);
            let timed = batches.map(|(header, batch)| (header, batch, log.append_ms(at.max(header.base_offset))));
            (slice, Vec::from_iter(timed))
        });
        for (header, batch, append_ms) in batches {
            assert!(header.record_count > 0 && header.crc == record::batch_crc(&batch));
            assert_eq!(append_ms, Some(header.base_offset.0));
            let mut reader = RecordReader::new(&batch, 1 << 20).unwrap();
            while let Some(record) = reader.next().unwrap() {
                assert_eq!((record.timestamp, record.headers.len()), (record.offset.0, 1));
                let row = (record.offset, record.key.unwrap()[0], record.value.map(<[u8]>::len));
                rows.extend((record.offset >= at).then_some(row));
            }
        }
        assert!(slice.next > at);
        at = slice.next;
    }
    rows
}

fn offsets(store: &Store) -> Vec<Offset> {
    rows(&store.log(0)).iter().map(|(offset, ..)| *offset).collect()
}

/// The newest record of each key, in offset order.
fn newest(rows: &[Row]) -> Vec<Row> {
    let by_key: BTreeMap<u8, Row> = rows.iter().map(|row| (row.1, *row)).collect();
    let mut newest = Vec::from_iter(by_key.into_values());
    newest.sort_unstable();
    newest
}

/// Regression test: stalled consumers of a compacted topic held memory that no limit counted.
#[test]
fn small_compacted_batches_count_as_response_memory() {
    let (_memory, mut store) = Store::in_memory(1, 1 << 20);
    for key in 1..50 {
        append(&store, &[(key, Some(1))]);
        append(&store, &[(0, Some(1))]);
    }
    close(&mut store);
    compact(&store, &rules());
    let slice = store.log(0).read(Offset(0), 1 << 20).unwrap();
    let counted: usize = slice.pieces.iter().map(|piece| piece.memory()).sum();
    assert_eq!((slice.next, counted), (Offset(98), slice.bytes));
}

#[test]
fn the_newest_record_of_each_key_stays_whatever_the_size_of_the_table() {
    for max_keys in [1, 2, 7, 1000] {
        let mut random = StdRng::seed_from_u64(max_keys as u64);
        let mut written = Vec::new();
        let (memory, mut store) = Store::in_memory(1, 4096);
        let rules = Compaction { max_keys, ..rules() };
        for _ in 0..3 {
            written.extend(append_random(&store, 30, &mut random));
            close(&mut store);
            while store.log(0).may_compact(&rules) {
                let before = store.log(0).compacted_end();
                compact(&store, &rules);
                assert!(store.log(0).compacted_end() > before);
            }
            let size = store.log(0).size();
            store = store.crash(&memory);
            assert_eq!(rows(&store.log(0)), newest(&written));
            assert_eq!((store.log(0).size(), store.log(0).may_compact(&rules)), (size, false));
        }
    }
}

#[test]
fn a_power_cut_at_any_sync_loses_nothing() {
    for sync in 0..24 {
        let mut random = StdRng::seed_from_u64(sync);
        let mut written = Vec::new();
        let (memory, mut store) = Store::in_memory(sync, 4096);
        for round in 0..3 {
            written.extend(append_random(&store, 25, &mut random));
            store.log(0).trim(Offset(round * 9));
            written.retain(|(offset, ..)| *offset >= Offset(round * 9));
            close(&mut store);
            memory.power_off_at_sync(sync);
            let _ = store.log(0).compact(&rules(), &|_| Ok(()));
            store = store.crash(&memory);
            assert_eq!(newest(&rows(&store.log(0))), newest(&written));
            assert_eq!(store.files("logs", "").len(), 2 * store.log(0).segments().len());
        }
        close(&mut store);
        compact(&store, &rules());
        assert_eq!(rows(&store.log(0)), newest(&written));
    }
}

#[test]
fn only_closed_segments_that_a_checkpoint_covers_are_compacted() {
    let (_, mut store) = Store::in_memory(1, 4096);
    append(&store, &[(1, Some(9)); 3]);
    store.checkpoint();
    assert_eq!(compact(&store, &rules()), 0);
    append(&store, &[(1, Some(9))]);
    store.log(0).roll_if(0, None, Some(1));
    assert_eq!(compact(&store, &rules()), 0);
    store.checkpoint();
    append(&store, &[(1, Some(9)); 2]);
    assert!(compact(&store, &rules()) > 0);
    assert_eq!(offsets(&store), [3, 4, 5].map(Offset));
}

#[test]
fn the_dirty_ratio_and_the_lags_decide_when_a_pass_is_due() {
    let (_, mut store) = Store::in_memory(1, 4096);
    append(&store, &[(1, Some(2000)), (2, Some(9))]);
    close(&mut store);
    compact(&store, &rules());
    append(&store, &[(2, Some(9))]);
    close(&mut store);
    for (min_dirty_ratio, min_lag_ms, max_lag_ms, left) in [
        (0.5, 0, None, 3),
        (0.0, 20_000, None, 3),
        (0.5, 0, Some(20_000), 3),
        (0.5, 1_000, Some(5_000), 2),
    ] {
        compact(
            &store,
            &Compaction {
                min_dirty_ratio,
                min_lag_ms,
                max_lag_ms,
                ..rules()
            },
        );
        assert_eq!(offsets(&store).len(), left);
    }
}

#[test]
fn a_tombstone_stays_until_its_horizon_and_until_every_replica_is_compacted() {
    let (memory, mut store) = Store::in_memory(1, 4096);
    append(&store, &[(1, Some(9)), (2, Some(9)), (1, None), (3, None)]);
    close(&mut store);
    for (now_ms, compacted_everywhere, left) in [
        (HORIZON, 4, &[1, 2, 3][..]),
        (HORIZON - 1, 4, &[1, 2, 3]),
        (HORIZON, 2, &[1, 2, 3]),
        // The last record of the log stays.
        (HORIZON, 4, &[1, 3]),
    ] {
        compact(
            &store,
            &Compaction {
                now_ms,
                compacted_everywhere: Offset(compacted_everywhere),
                ..rules()
            },
        );
        store = store.crash(&memory);
        assert_eq!(offsets(&store), left.iter().map(|at| Offset(*at)).collect::<Vec<_>>());
    }
    assert!(!store.log(0).has_expired_tombstones(HORIZON));
}

#[test]
fn the_expired_end_stops_at_the_first_tombstone_before_its_horizon() {
    let (memory, mut store) = Store::in_memory(1, 4096);
    // The second pass merges both tombstones into one segment.
    for (key, delete_horizon_ms) in [(1, HORIZON), (2, 2 * HORIZON)] {
        append(&store, &[(key, Some(9))]);
        append(&store, &[(key, None)]);
        close(&mut store);
        compact(
            &store,
            &Compaction {
                delete_horizon_ms,
                ..rules()
            },
        );
    }
    append(&store, &[(3, None)]);
    for _ in 0..2 {
        for (now_ms, end) in [(HORIZON - 1, 1), (HORIZON, 3), (2 * HORIZON, 4)] {
            let log = store.log(0);
            log.find_expired(now_ms, &|_| Ok(())).unwrap();
            assert_eq!(log.expired_end(), Offset(end));
            assert!(!log.may_have_expired(now_ms));
        }
        store = store.crash(&memory);
    }
}

#[test]
fn a_replica_continues_from_its_own_end_across_gaps() {
    let mut random = StdRng::seed_from_u64(1);
    let (_, mut store) = Store::in_memory(1, 4096);
    let source = store.log(0);
    let replica = store.log(1);
    let mut written = Vec::new();
    for _ in 0..5 {
        written.extend(append_random(&store, 10, &mut random));
        let to = source.log_end();
        written.extend(append_random(&store, 20, &mut random));
        close(&mut store);
        compact(&store, &rules());
        for to in [to, source.log_end()] {
            while replica.log_end() < to {
                let from = replica.log_end();
                assert!(
                    replica
                        .append_chunk(source.read_chunk(from, to, 700).unwrap(), to)
                        .unwrap()
                        > from
                );
            }
        }
        store.checkpoint();
        assert_eq!(newest(&rows(&replica)), newest(&written));
    }
}

#[test]
fn readers_are_not_disturbed_and_replaced_files_are_deleted() {
    let (_, mut store) = Store::in_memory(1, 4096);
    let written = append_random(&store, 100, &mut StdRng::seed_from_u64(1));
    close(&mut store);
    store.release();
    let log = store.log(0);
    let rules = Compaction { max_keys: 3, ..rules() };
    std::thread::scope(|scope| {
        let compacting = scope.spawn(|| {
            while log.may_compact(&rules) {
                compact(&store, &rules);
            }
        });
        while !compacting.is_finished() {
            assert_eq!(newest(&rows(&log)), newest(&written));
            assert!(log.batch_by_timestamp((log.log_end() - 1).0).unwrap().is_some());
        }
    });
    assert!(log.segments().len() < 6, "small segments are merged");
    eventually("only the new segments are left", || {
        store.files("wal/extents", ".data").is_empty() && store.files("logs", "").len() == 2 * log.segments().len()
    });
}

#[test]
fn a_pass_that_fails_leaves_the_log_as_it_was() {
    let (memory, mut store) = Store::in_memory(1, 1 << 20);
    let written = append(&store, &[(1, Some(200)); 2]);
    close(&mut store);
    let files = store.files("logs", "");
    let pass = || store.log(0).compact(&rules(), &|_| Ok(()));
    memory.set_capacity(memory.used() + 200);
    assert_matches!(pass(), Err(crate::RewriteError::Failed(error)) if storage::fs::is_full(&error));
    assert_eq!((rows(&store.log(0)), &store.files("logs", "")), (written, &files));
    memory.set_capacity(u64::MAX);
    memory.flip_bit(&store.files("logs", ".log")[0], 500 * 8).unwrap();
    assert!(pass().unwrap_err().to_string().contains("checksum"));
    assert_eq!(store.files("logs", ""), files);
}

#[test]
fn merges_do_not_keep_old_records_from_expiring() {
    let (_, mut store) = Store::in_memory(1, 1 << 20);
    for key in 0..30 {
        append(&store, &[(key, Some(9))]);
        close(&mut store);
        compact(
            &store,
            &Compaction {
                merge_ms: Some(5),
                ..rules()
            },
        );
    }
    assert_eq!(store.log(0).retention_start(30, Some(10), None), Offset(20));
}

#[test]
fn a_repair_from_a_less_compacted_replica_does_not_bring_a_deleted_key_back_for_good() {
    let [(memory, compacted), (_, source)] = [1, 2].map(|seed| {
        let (memory, mut store) = Store::in_memory(seed, 16 << 20);
        for records in [[(1, Some(10)), (2, Some(10))], [(1, None), (3, Some(10))]] {
            append(&store, &records);
            close(&mut store);
        }
        (memory, store)
    });
    let rules = Compaction {
        merge_bytes: Some(1),
        ..rules()
    };
    compact(&compacted, &rules);
    eventually("only the new segments are left", || {
        compacted.files("logs", ".log").len() == 2
    });
    memory.flip_bit(&compacted.files("logs", ".log")[0], 130 * 8).unwrap();
    let RepairStart::Begun(mut repair) = compacted.log(0).begin_repair(Offset(0)).unwrap() else {
        panic!("a checkpoint covers everything");
    };
    assert_eq!(repair.copy_intact(&|_| Ok(())).unwrap(), Offset(0)..Offset(2));
    repair
        .add_chunk(source.log(0).read_chunk(Offset(0), Offset(2), 1 << 20).unwrap())
        .unwrap();
    repair.commit().unwrap();
    assert_eq!(offsets(&compacted), [0, 1, 2, 3].map(Offset));
    let later = Compaction {
        now_ms: HORIZON,
        ..rules
    };
    // This pass does not see the tombstone, because an earlier pass has marked its segment as compacted.
    compact(
        &compacted,
        &Compaction {
            up_to: Offset(2),
            ..later.clone()
        },
    );
    assert!(compacted.log(0).compacted_end() < Offset(2));
    compact(&compacted, &later);
    assert_eq!(offsets(&compacted), [Offset(1), Offset(3)]);
}

#[test]
fn a_tombstone_from_another_replica_gets_a_new_horizon_when_its_value_is_removed() {
    let [(_, mut ahead), (_, mut behind)] = [1, 2].map(|seed| Store::in_memory(seed, 4096));
    append(&ahead, &[(1, Some(10))]);
    append(&behind, &[(1, Some(10))]);
    append(&ahead, &[(1, None), (2, Some(10))]);
    close(&mut ahead);
    compact(&ahead, &rules());
    let copied = ahead.log(0).read(Offset(1), 900).unwrap().load().unwrap();
    behind.append(0, &copied, 1);
    close(&mut behind);
    let later = Compaction {
        now_ms: HORIZON,
        delete_horizon_ms: 2 * HORIZON,
        compacted_everywhere: Offset(0),
        ..rules()
    };
    compact(&behind, &later);
    assert_eq!(offsets(&behind), [Offset(1), Offset(2)]);
    assert!(!behind.log(0).has_expired_tombstones(2 * HORIZON - 1));
    assert!(behind.log(0).has_expired_tombstones(2 * HORIZON));
}

#[test]
fn a_lack_of_file_descriptors_at_any_step_of_a_pass_ends_no_writes() {
    for call in 0..8 {
        let (memory, mut store) = Store::in_memory(1, 1 << 20);
        let written = append(&store, &[(1, Some(200)); 2]);
        close(&mut store);
        // The cache of open files repeats each call once.
        memory.lack_descriptors(call, 3);
        let _ = store.log(0).compact(&rules(), &|_| Ok(()));
        memory.lack_descriptors(0, 0);
        assert_eq!(*store.logs.health().borrow(), LogHealth::Good, "call {call}");
        assert_eq!(newest(&rows(&store.log(0))), newest(&written));
    }
}
