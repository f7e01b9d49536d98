//! Tests the producer table against a model that never forgets a producer.

use crate::producers::{BatchSequence, ProducerTable, SequenceVerdict, WINDOW};
use partition_log::Offset;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use proto::ProducerRow;
use std::assert_matches;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

fn claim(epoch: i16, first: i32, count: i32) -> BatchSequence {
    BatchSequence {
        producer_id: 7,
        epoch,
        first,
        delta: count - 1,
        resumes: false,
    }
}

/// A partition that assigns offsets, with its producer table and a list of all stored batches.
#[derive(Default)]
struct Partition {
    table: ProducerTable,
    log_end: i64,
    stored: Vec<(BatchSequence, i64)>,
}

impl Partition {
    /// A partition that has forgotten the largest producer id: any producer may have written before.
    fn with_forgotten_producers(log_end: i64) -> Self {
        let row = ProducerRow {
            owner: None,
            forgotten: i64::MAX,
            ..ProducerRow::default()
        };
        Self {
            table: ProducerTable::decode(&row.encode_to_vec()).unwrap(),
            log_end,
            ..Self::default()
        }
    }

    fn append_at(&mut self, claim: BatchSequence, now_ms: i64) -> SequenceVerdict {
        let judgement = self.table.judge(claim, now_ms, DAY_MS);
        if judgement == SequenceVerdict::Accept {
            self.table.record(claim, Offset(self.log_end), now_ms, DAY_MS);
            self.stored.push((claim, self.log_end));
            self.log_end += i64::from(claim.delta) + 1;
        }
        judgement
    }

    fn append(&mut self, claim: BatchSequence) -> SequenceVerdict {
        self.append_at(claim, 0)
    }
}

fn repeat(base_offset: i64) -> SequenceVerdict {
    SequenceVerdict::Repeat {
        base_offset: Offset(base_offset),
        append_ms: 0,
    }
}

fn out_of_order(expected: i32) -> SequenceVerdict {
    SequenceVerdict::OutOfOrder { expected }
}

#[test]
fn a_retry_of_one_of_the_last_five_batches_gets_its_offset() {
    let mut partition = Partition::default();
    for sequence in 0..7 {
        assert_eq!(partition.append(claim(0, sequence * 10, 10)), SequenceVerdict::Accept);
    }
    for sequence in 2..7 {
        assert_eq!(
            partition.append(claim(0, sequence * 10, 10)),
            repeat(i64::from(sequence) * 10)
        );
    }
    assert_eq!(partition.append(claim(0, 10, 10)), SequenceVerdict::TooOld);
    assert_eq!(partition.append(claim(0, 80, 10)), out_of_order(70));
    assert_eq!(
        partition.append(claim(0, 65, 10)),
        out_of_order(70),
        "part of it is stored"
    );
    assert_eq!(
        partition.append(claim(0, 60, 5)),
        out_of_order(70),
        "not the batch that was stored"
    );
    assert_eq!(partition.log_end, 70);
}

#[test]
fn an_empty_partition_takes_the_first_sequence_only() {
    let mut partition = Partition::default();
    assert_eq!(partition.append(claim(0, 17, 1)), out_of_order(0));
    assert_eq!(partition.append(claim(0, 0, 17)), SequenceVerdict::Accept);
    assert_eq!(partition.append(claim(0, 17, 1)), SequenceVerdict::Accept);
}

#[test]
fn a_producer_that_may_have_been_forgotten_may_begin_anywhere() {
    let mut partition = Partition::with_forgotten_producers(100);
    assert_eq!(partition.append(claim(3, 17, 3)), SequenceVerdict::Accept);
    assert_eq!(partition.append(claim(3, 20, 3)), SequenceVerdict::Accept);
    // The batches before sequence 17 are unknown. Acknowledging such a batch as a duplicate could lose it.
    assert_eq!(partition.append(claim(3, 10, 7)), out_of_order(23));
    assert_eq!(partition.append(claim(3, -1, 1)), out_of_order(23));
}

/// The first of two batches reached a leader that was losing leadership, the second one reached the new leader.
#[test]
fn a_second_batch_is_refused_until_the_first_is_stored() {
    let mut partition = Partition::default();
    let other = BatchSequence {
        producer_id: 3,
        ..claim(0, 0, 9)
    };
    assert_eq!(
        partition.append(other),
        SequenceVerdict::Accept,
        "the log holds records"
    );
    assert_eq!(partition.append(claim(0, 134, 6)), out_of_order(0));
    assert_eq!(partition.append(claim(0, 0, 134)), SequenceVerdict::Accept);
    assert_eq!(partition.append(claim(0, 134, 6)), SequenceVerdict::Accept);
}

/// Regression: after a topic was recreated, a producer's next batch was refused as out of order, and the producer
/// failed.
#[test]
fn a_producer_continues_its_sequence_in_a_recreated_topic() {
    let mut partition = Partition::default();
    let goes_on = |first| BatchSequence {
        resumes: true,
        ..claim(2, first, 5)
    };
    assert_eq!(
        partition.append(claim(2, 100, 5)),
        out_of_order(0),
        "one that never wrote"
    );
    assert_eq!(partition.append(goes_on(100)), SequenceVerdict::Accept);
    assert_eq!(partition.append(goes_on(110)), out_of_order(105), "known by now");
    assert_eq!(partition.append(claim(2, 105, 5)), SequenceVerdict::Accept);
    assert_eq!(partition.append(goes_on(-1)), out_of_order(110));
}

#[test]
fn only_ids_up_to_the_last_that_was_forgotten_may_have_written() {
    let mut partition = Partition::default();
    let of = |producer_id, first| BatchSequence {
        producer_id,
        ..claim(0, first, 1)
    };
    assert_eq!(partition.append_at(of(5, 0), 0), SequenceVerdict::Accept);
    assert_eq!(partition.append_at(of(9, 0), 1 + DAY_MS), SequenceVerdict::Accept);
    let encoded = partition.table.encode();
    partition.table = ProducerTable::decode(&encoded).unwrap();
    assert_eq!(partition.append_at(of(6, 3), 1 + DAY_MS), out_of_order(0));
    assert_eq!(partition.append_at(of(4, 3), 1 + DAY_MS), SequenceVerdict::Accept);
    assert_eq!(partition.append_at(of(5, 1), 1 + DAY_MS), SequenceVerdict::Accept);
}

#[test]
fn an_older_epoch_is_fenced_and_a_newer_one_begins_at_zero() {
    let mut partition = Partition::default();
    partition.append(claim(1, 0, 5));
    assert_eq!(partition.append(claim(0, 5, 1)), SequenceVerdict::Fenced { current: 1 });
    assert_eq!(partition.append(claim(2, 5, 1)), out_of_order(0));
    assert_eq!(
        partition.append(claim(2, 0, 5)),
        SequenceVerdict::Accept,
        "no repeat: another epoch"
    );
    assert_eq!(partition.append(claim(1, 0, 5)), SequenceVerdict::Fenced { current: 2 });
    assert_eq!(partition.append(claim(2, 0, 5)), repeat(5));
    assert_eq!(partition.append(claim(2, 5, 1)), SequenceVerdict::Accept);
}

#[test]
fn sequences_wrap_to_zero() {
    let mut partition = Partition::with_forgotten_producers(1);
    let near = i32::MAX - 4;
    assert_eq!(partition.append(claim(0, near, 3)), SequenceVerdict::Accept);
    // The batch wraps around: its sequences are near+3, near+4 (the largest), 0 and 1.
    assert_eq!(partition.append(claim(0, near + 3, 4)), SequenceVerdict::Accept);
    assert_eq!(partition.append(claim(0, near + 3, 4)), repeat(4));
    assert_eq!(partition.append(claim(0, 3, 1)), out_of_order(2));
    assert_eq!(partition.append(claim(0, 2, 1)), SequenceVerdict::Accept);

    let mut exact = Partition::with_forgotten_producers(1);
    assert_eq!(exact.append(claim(0, i32::MAX, 1)), SequenceVerdict::Accept);
    assert_eq!(exact.append(claim(0, 1, 1)), out_of_order(0));
    assert_eq!(exact.append(claim(0, 0, 1)), SequenceVerdict::Accept);
}

#[test]
fn a_gap_across_the_wrap_is_not_taken_for_old() {
    let mut table = ProducerTable::default();
    // One batch from sequence 0 uses up all but the last few sequences.
    table.record(claim(0, 0, i32::MAX - 100), Offset(0), 0, DAY_MS);
    table.record(claim(0, i32::MAX - 100, 101), Offset(0), 0, DAY_MS);
    let judge = |first, count| table.judge(claim(0, first, count), 0, DAY_MS);
    assert_eq!(judge(0, 10), SequenceVerdict::Accept);
    assert_eq!(judge(10, 10), out_of_order(0));
}

#[test]
fn a_producer_is_forgotten_by_time_alone() {
    let mut partition = Partition::default();
    assert_eq!(partition.append_at(claim(0, 0, 5), 1000), SequenceVerdict::Accept);
    let idle = 1000 + DAY_MS;
    assert_matches!(
        partition.append_at(claim(0, 0, 5), idle),
        SequenceVerdict::Repeat { .. }
    );
    assert_eq!(partition.append_at(claim(0, 90, 5), idle), out_of_order(5));
    assert_eq!(partition.append_at(claim(0, 90, 5), idle + 1), SequenceVerdict::Accept);
    assert_eq!(
        partition.append_at(claim(0, 90, 5), idle + 2),
        SequenceVerdict::Repeat {
            base_offset: Offset(5),
            append_ms: idle + 1
        }
    );
}

#[test]
fn expired_producers_leave_the_table() {
    let mut table = ProducerTable::default();
    let of = |producer_id| BatchSequence {
        producer_id,
        ..claim(0, 0, 1)
    };
    for id in 0..100 {
        table.record(of(id), Offset(id), id, DAY_MS);
    }
    table.record(of(500), Offset(100), 60 + DAY_MS, DAY_MS);
    assert_eq!(table.len(), 41, "60 to 99, and the new one");
}

/// A step of the model's client.
#[derive(Clone, Debug)]
enum Step {
    Next(i32),
    /// Repeats the batch that was stored this many batches ago.
    Again(usize),
    Gap(i32, i32),
    Bump(i32),
    /// A fenced producer instance, with an older epoch, writes a batch.
    Stale(i32),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..50i32).prop_map(Step::Next),
        4 => (0..9usize).prop_map(Step::Again),
        2 => (1..50i32, 1..50i32).prop_map(|(gap, count)| Step::Gap(gap, count)),
        1 => (1..50i32).prop_map(Step::Bump),
        1 => (1..50i32).prop_map(Step::Stale),
        1 => Just(Step::Restart),
    ]
}

fn after(sequence: i32, steps: i32) -> i32 {
    ((i64::from(sequence) + i64::from(steps)) % (1 << 31)) as i32
}

proptest! {
    #[test]
    fn nothing_is_stored_twice_out_of_order_or_refused_in_order(
        start in prop_oneof![Just(0), 1..i32::MAX, (i32::MAX - 200)..=i32::MAX],
        steps in vec(step(), 1..60),
    ) {
        let mut partition = Partition::with_forgotten_producers(1);
        let mut epoch = 0i16;
        let mut next = start;
        // The batches stored under the current epoch, as (sequence, base offset), oldest first.
        let mut stored: Vec<(BatchSequence, i64)> = Vec::new();
        for step in steps {
            match step {
                Step::Next(count) => {
                    let claim = claim(epoch, next, count);
                    let base = partition.log_end;
                    prop_assert_eq!(partition.append(claim), SequenceVerdict::Accept);
                    stored.push((claim, base));
                    next = after(next, count);
                }
                Step::Again(ago) if ago < stored.len() => {
                    let (claim, base) = stored[stored.len() - 1 - ago];
                    let judgement = partition.append(claim);
                    if ago < WINDOW {
                        prop_assert_eq!(judgement, repeat(base));
                    } else {
                        prop_assert!(
                            judgement == SequenceVerdict::TooOld || judgement == out_of_order(next),
                            "{:?}", judgement
                        );
                    }
                }
                Step::Gap(gap, count) if !stored.is_empty() => {
                    // This batch was never stored, so it must not count as a duplicate.
                    prop_assert_eq!(partition.append(claim(epoch, after(next, gap), count)), out_of_order(next));
                }
                Step::Bump(count) if !stored.is_empty() => {
                    epoch += 1;
                    prop_assert_eq!(partition.append(claim(epoch, count, 1)), out_of_order(0));
                    stored = vec![(claim(epoch, 0, count), partition.log_end)];
                    prop_assert_eq!(partition.append(claim(epoch, 0, count)), SequenceVerdict::Accept);
                    next = count;
                }
                Step::Stale(count) if epoch > 0 => {
                    let fenced = SequenceVerdict::Fenced { current: epoch };
                    prop_assert_eq!(partition.append(claim(epoch - 1, next, count)), fenced);
                }
                Step::Restart => {
                    let encoded = partition.table.encode();
                    let table = ProducerTable::decode(&encoded).unwrap();
                    prop_assert_eq!(&table, &partition.table);
                    partition.table = table;
                }
                _ => {}
            }
        }
        let records: i64 = partition.stored.iter().map(|(c, _)| i64::from(c.delta) + 1).sum();
        prop_assert_eq!(partition.log_end, 1 + records);
    }

    /// A client with five batches in flight, over a network that loses and duplicates both requests and responses.
    /// Every batch is stored once, in order, and each acknowledged offset is correct.
    #[test]
    fn a_retrying_client_stores_each_batch_once(faults in vec(0..4u8, 0..200)) {
        let mut partition = Partition::default();
        let batches: Vec<BatchSequence> = (0..20).map(|i| claim(0, i * 3, 3)).collect();
        let mut acknowledged: Vec<Option<i64>> = vec![None; batches.len()];
        let mut faults = faults.into_iter();
        while let Some(oldest) = acknowledged.iter().position(Option::is_none) {
            for at in oldest..(oldest + WINDOW).min(batches.len()) {
                if acknowledged[at].is_some() {
                    continue;
                }
                let fault = faults.next().unwrap_or(0);
                if fault == 1 {
                    continue; // the request is lost
                }
                let judgement = partition.append(batches[at]);
                if fault == 2 {
                    continue; // the response is lost
                }
                match judgement {
                    SequenceVerdict::Accept => acknowledged[at] = Some(partition.stored.last().unwrap().1),
                    SequenceVerdict::Repeat { base_offset, .. } => acknowledged[at] = Some(base_offset.0),
                    SequenceVerdict::OutOfOrder { .. } => {} // sent again later
                    other => prop_assert!(false, "{:?}", other),
                }
            }
        }
        let stored: Vec<BatchSequence> = partition.stored.iter().map(|(c, _)| *c).collect();
        prop_assert_eq!(stored, batches);
        for (at, base) in acknowledged.iter().enumerate() {
            prop_assert_eq!(*base, Some(at as i64 * 3));
        }
    }

    #[test]
    fn arbitrary_bytes_do_not_panic_the_table_decoder(bytes in vec(any::<u8>(), 0..200)) {
        let _ = ProducerTable::decode(&bytes);
    }
}
