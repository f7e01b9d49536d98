//! The bound on the number of producers that a range remembers.

use super::machine::{DAY_MS, Node, append_bounded, batch, node, partition, verdicts};
use crate::checkpoint::CheckpointRows;
use crate::command::BatchVerdict;
use crate::producers::{BatchSequence, ProducerTable, SequenceVerdict};
use partition_log::Offset;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use storage::ids::{PartitionId, RangeId};
use storage::machine::Machine;

const MAX_PRODUCERS: u32 = 2000;

/// Number of producers in each partition's table.
fn remembered(node: &mut Node) -> BTreeMap<PartitionId, usize> {
    let mut rows = CheckpointRows::new(RangeId(3), Vec::new());
    let state = rows
        .add_snapshot(&node.machine.snapshot().unwrap(), &Default::default())
        .unwrap();
    let count = |(id, (_, producers)): (PartitionId, (_, ProducerTable))| (id, producers.len());
    state.partitions.into_iter().map(count).collect()
}

fn write(node: &mut Node, now_ms: i64, batches: impl Iterator<Item = (PartitionId, i64, i32)>) -> Vec<BatchVerdict> {
    let batches = batches.map(|(id, producer, sequence)| (id, batch(Some((producer, 0, sequence)), 1)));
    let command = append_bounded(now_ms, MAX_PRODUCERS, batches.collect());
    verdicts(&node.apply(1, 1, command))
}

#[test]
fn a_flood_of_producers_is_bounded_and_costs_other_partitions_nothing() {
    let mut node = node();
    let quiet = partition(1, 0);
    let flooded = partition(2, 0);
    write(&mut node, 1, (0..100).map(|producer| (quiet, producer, 0)));
    for block in 1..=20 {
        let producers = block * 1000..(block + 1) * 1000;
        write(&mut node, 1 + block, producers.map(|producer| (flooded, producer, 0)));
        let counts = remembered(&mut node);
        assert!(counts.values().sum::<usize>() <= MAX_PRODUCERS as usize, "{counts:?}");
        assert_eq!(counts[&quiet], 100);
    }
    // Duplicates are still detected, including those from the newest producer of the flooded partition.
    for (id, producer) in [(quiet, 0), (flooded, 20_999)] {
        let verdict = write(&mut node, 30, [(id, producer, 0)].into_iter())[0];
        assert!(
            matches!(verdict, BatchVerdict::Stored { repeat: true, .. }),
            "{verdict:?}"
        );
    }
    // An evicted producer continues its sequence.
    let verdict = write(&mut node, 30, [(flooded, 1000, 1)].into_iter())[0];
    assert!(
        matches!(verdict, BatchVerdict::Stored { repeat: false, .. }),
        "{verdict:?}"
    );
}

#[test]
fn a_flood_over_many_partitions_or_databases_evicts_no_producer_of_another_team() {
    let floods: [fn(i64) -> PartitionId; 2] = [|n| partition(2, n as u32 % 50), |n| partition(10 + n as u64 % 10, 0)];
    for flooded in floods {
        let mut node = node();
        let quiet = partition(1, 0);
        write(&mut node, 1, (0..500).map(|producer| (quiet, producer, 0)));
        write(
            &mut node,
            2,
            (1000..5000).map(|producer| (flooded(producer), producer, 0)),
        );
        let counts = remembered(&mut node);
        assert!(counts.values().sum::<usize>() <= MAX_PRODUCERS as usize, "{counts:?}");
        assert_eq!(counts[&quiet], 500);
    }
}

/// On the second day each append expires one producer. With a scan of the whole table per append this takes hours.
#[test]
fn an_append_costs_the_same_however_many_producers_expire() {
    const PRODUCERS: i64 = 200_000;
    let mut table = ProducerTable::default();
    let begun = Instant::now();
    for producer_id in 0..2 * PRODUCERS {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "too slow: {producer_id} appends"
        );
        let now_ms = producer_id * DAY_MS / PRODUCERS;
        let claim = BatchSequence {
            producer_id,
            epoch: 0,
            first: 0,
            delta: 0,
            resumes: false,
        };
        assert_eq!(table.judge(claim, now_ms, DAY_MS), SequenceVerdict::Accept);
        table.record(claim, Offset(producer_id), now_ms, DAY_MS);
        assert!(table.len() as i64 <= PRODUCERS + 1);
    }
}

/// Leaders' clocks differ, so a later write may carry an earlier time.
#[test]
fn producers_are_removed_in_the_order_of_their_last_write() {
    let mut table = ProducerTable::default();
    let mut write = |producer_id, first, now_ms| {
        let claim = BatchSequence {
            producer_id,
            epoch: 0,
            first,
            delta: 0,
            resumes: false,
        };
        table.record(claim, Offset(0), now_ms, DAY_MS);
    };
    write(1, 0, 10);
    write(2, 0, 20);
    write(3, 0, 30);
    write(1, 1, 40);
    write(3, 1, 15);
    let knows = |table: &ProducerTable, producer_id| {
        let claim = BatchSequence {
            producer_id,
            epoch: 0,
            first: 9,
            delta: 0,
            resumes: false,
        };
        table.judge(claim, 40, DAY_MS) != SequenceVerdict::Accept
    };
    let mut left = Vec::new();
    for keep in [2, 1] {
        table.shrink(keep, 0);
        left.push([1, 2, 3].map(|id| knows(&table, id)));
    }
    assert_eq!(left, [[true, true, false], [true, false, false]]);
}

#[test]
fn an_eviction_is_early_within_five_minutes_of_the_last_write() {
    let mut table = ProducerTable::default();
    for (producer_id, first, now_ms) in [(1, 0, 0), (2, 0, 999), (3, 0, 1000), (1, 1, 2000), (4, 0, 3000)] {
        let claim = BatchSequence {
            producer_id,
            epoch: 0,
            first,
            delta: 0,
            resumes: false,
        };
        table.record(claim, Offset(0), now_ms, DAY_MS);
    }
    assert_eq!(table.shrink(3, 301_000), 0);
    assert_eq!(table.shrink(1, 301_000), 2);
}
