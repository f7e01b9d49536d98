use super::*;
use crate::ledger::{Ledger, MAX_KEYS};
use bytesize::ByteSize;
use proptest::prelude::*;
use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

const P0: Assignment = Assignment(0);
const P1: Assignment = Assignment(1);
const SECOND: Duration = Duration::from_secs(1);
/// The size of each record.
const BYTES: usize = 10;

#[derive(Debug, Clone)]
struct Record {
    queue: QueueId,
    offset: i64,
    max_batch: usize,
    waits_since: Option<Instant>,
}

impl Scheduled for Record {
    fn queue(&self) -> QueueId {
        self.queue
    }

    fn offset(&self) -> i64 {
        self.offset
    }

    fn bytes(&self) -> usize {
        BYTES
    }

    fn max_batch(&self) -> usize {
        self.max_batch
    }

    fn waits_since(&self) -> Option<Instant> {
        self.waits_since
    }
}

fn record(queue: QueueId, offset: i64) -> Record {
    Record {
        queue,
        offset,
        max_batch: usize::MAX,
        waits_since: None,
    }
}

fn key(of: Assignment, hash: u32) -> QueueId {
    (of, OrderingKey::Key(hash))
}

fn batches_of(records: usize) -> Batch {
    Batch {
        records,
        ..Batch::default()
    }
}

/// A scheduler with the records of `P0`, which have these keys and the offsets from 0 on.
fn with_keys(limits: Batch, keys: impl IntoIterator<Item = u32>) -> Scheduler<Record> {
    let mut scheduler = Scheduler::new(limits);
    scheduler.assign(P0);
    scheduler.assign(P1);
    for (offset, hash) in (0..).zip(keys) {
        scheduler.push(record(key(P0, hash), offset));
    }
    scheduler
}

fn offsets(batch: &[Record]) -> Vec<i64> {
    batch.iter().map(|record| record.offset).collect()
}

/// The offsets of all batches that can be taken.
fn batches(scheduler: &mut Scheduler<Record>) -> Vec<Vec<i64>> {
    std::iter::from_fn(|| Some(offsets(&scheduler.take(Instant::now())?))).collect()
}

fn drain(scheduler: &mut Scheduler<Record>) -> Vec<i64> {
    batches(scheduler).concat()
}

fn put_back(scheduler: &mut Scheduler<Record>, batch: Vec<Record>, max_batch: usize, until: Instant) {
    for record in batch.into_iter().rev() {
        let queue = record.queue;
        scheduler.put_back(Record { max_batch, ..record });
        scheduler.hold(queue, Some(until));
    }
}

#[test]
fn one_record_of_a_key_is_delivered_at_a_time() {
    let mut scheduler = with_keys(Batch::SINGLE, [7, 7, 8, 7]);
    assert_eq!(drain(&mut scheduler), [0, 2]);
    scheduler.release(key(P0, 7));
    assert_eq!(drain(&mut scheduler), [1]);
    scheduler.release(key(P0, 8));
    scheduler.release(key(P0, 7));
    assert_eq!(drain(&mut scheduler), [3]);
}

#[test]
fn a_busy_key_does_not_delay_the_single_records_of_others() {
    let mut scheduler = with_keys(Batch::SINGLE, [7, 7, 8]);
    scheduler.take(Instant::now());
    scheduler.release(key(P0, 7));
    assert_eq!(drain(&mut scheduler), [2, 1]);
}

#[test]
fn a_record_that_is_taken_out_of_turn_overtakes_none_of_its_key() {
    let mut scheduler = with_keys(Batch::SINGLE, []);
    for (of, hash, offset) in [(P0, 7, 1), (P1, 7, 2), (P1, 8, 4), (P1, 9, 5), (P1, 9, 6)] {
        scheduler.push(record(key(of, hash), offset));
    }
    let chosen = scheduler.take_chosen(|record| record.offset % 2 == 0, |count| count - 1);
    assert_eq!(offsets(&chosen.unwrap()), [4]);
    assert_eq!(drain(&mut scheduler), [1, 2, 5]);
}

#[test]
fn partitions_take_turns() {
    let mut scheduler = with_keys(Batch::SINGLE, 0..4);
    scheduler.push(record(key(P1, 0), 100));
    assert_eq!(drain(&mut scheduler), [0, 100, 1, 2, 3]);
}

#[test]
fn a_failed_record_keeps_its_place_and_holds_only_its_key() {
    let mut scheduler = with_keys(Batch::SINGLE, [1, 1, 2]);
    let now = Instant::now();
    let failed = scheduler.take(now).unwrap();
    put_back(&mut scheduler, failed, 1, now + SECOND);
    assert_eq!(drain(&mut scheduler), [2]);
    scheduler.wake(now);
    assert!(!scheduler.is_ready());
    assert_eq!(scheduler.next_wake(now), Some(now + SECOND));
    scheduler.wake(now + SECOND);
    assert_eq!(drain(&mut scheduler), [0]);
    scheduler.release(key(P0, 1));
    assert_eq!(drain(&mut scheduler), [1]);
}

#[test]
fn a_revoked_partition_leaves_nothing_behind() {
    let mut scheduler = with_keys(Batch::SINGLE, [1, 1]);
    scheduler.push(record(key(P1, 1), 3));
    let now = Instant::now();
    let taken = scheduler.take(now).unwrap();
    scheduler.revoke(P0);
    put_back(&mut scheduler, taken, 1, now);
    scheduler.release(key(P0, 1));
    scheduler.wake(now);
    assert_eq!(drain(&mut scheduler), [3]);
    assert!(!scheduler.is_ready());
}

#[test]
fn a_batch_has_many_records_of_a_key_and_the_next_one_skips_that_key() {
    let mut scheduler = with_keys(batches_of(3), [1, 2, 1, 1, 3, 2, 4]);
    assert_eq!(batches(&mut scheduler), [vec![0, 1, 2], vec![4, 6]]);
    scheduler.release(key(P0, 1));
    scheduler.release(key(P0, 2));
    assert_eq!(batches(&mut scheduler), [[3, 5]]);
}

#[test]
fn a_batch_ends_at_its_size_limit_but_takes_one_record_of_any_size() {
    let of_bytes = |bytes| Batch {
        bytes: ByteSize::b(bytes as u64),
        ..Batch::default()
    };
    assert_eq!(batches(&mut with_keys(of_bytes(2 * BYTES), 0..4)), [[0, 1], [2, 3]]);
    assert_eq!(batches(&mut with_keys(of_bytes(1), 0..2)), [[0], [1]]);
}

#[test]
fn a_batch_waits_until_it_is_full_or_its_oldest_record_is_due() {
    let mut scheduler = with_keys(batches_of(2), []);
    let now = Instant::now();
    let push = |scheduler: &mut Scheduler<Record>, offset| {
        let waits_since = Some(now);
        let record = record(key(P0, offset as u32), offset);
        scheduler.push(Record { waits_since, ..record });
    };
    push(&mut scheduler, 0);
    assert!(scheduler.take(now).is_none());
    assert_eq!(scheduler.next_wake(now), Some(now + SECOND));
    push(&mut scheduler, 1);
    push(&mut scheduler, 2);
    assert_eq!(offsets(&scheduler.take(now).unwrap()), [0, 1]);
    assert!(!scheduler.is_due(now));
    assert_eq!(offsets(&scheduler.take(now + SECOND).unwrap()), [2]);
}

#[test]
fn the_second_half_of_a_batch_waits_only_for_the_keys_of_the_first() {
    let mut scheduler = with_keys(batches_of(6), [1, 2, 3, 1, 4, 5]);
    let now = Instant::now();
    let refused = scheduler.take(now).unwrap();
    put_back(&mut scheduler, refused, 3, now);
    scheduler.wake(now);
    assert_eq!(batches(&mut scheduler), [vec![0, 1, 2], vec![4, 5]]);
}

#[test]
fn a_batch_skips_no_more_keys_than_a_commit_can_list() {
    let keys = MAX_KEYS as u32 + 1;
    let twice = (0..keys).chain(0..keys - 1);
    let mut scheduler = with_keys(batches_of(keys as usize), twice.chain([1000, keys - 1, 1001]));
    let taken = batches(&mut scheduler);
    assert_eq!(taken[1..], [[2 * i64::from(keys) - 1]]);
    assert!(!scheduler.is_ready());
    scheduler.release(key(P0, 0));
    assert_eq!(batches(&mut scheduler), [[i64::from(keys), 2 * i64::from(keys) + 1]]);
}

#[derive(Debug, Clone)]
enum Step {
    /// Reads this many records.
    Read(usize),
    Take,
    /// The handler accepts one of the batches under way.
    Accept(usize),
    /// A batch fails, and is halved.
    Split(usize),
    /// A batch fails, and is retried as it is.
    Retry(usize),
    /// The retry pauses end.
    Wake,
    Commit,
    /// The batches under way are accepted and committed, and the partition moves.
    Rebalance,
    /// The partition moves without a commit. The handler has accepted the batches under way if the flag is set.
    Crash(bool),
}

/// A connector with one partition, and what its handler has seen.
struct Model {
    /// The key of each record.
    log: Vec<u32>,
    order: Order,
    limits: Batch,
    scheduler: Scheduler<Record>,
    ledger: Ledger,
    owner: Assignment,
    committed: (i64, String),
    under_way: Vec<Vec<Record>>,
    now: Instant,
    /// The offsets that the handler has accepted.
    accepted: BTreeSet<i64>,
    /// The records that the handler may get again.
    may_repeat: BTreeSet<i64>,
    has_failed: bool,
}

impl Model {
    fn new(log: Vec<u32>, order: Order, limits: Batch) -> Self {
        Self {
            log,
            order,
            limits,
            scheduler: with_keys(limits, []),
            ledger: Ledger::new(0, order),
            owner: P0,
            committed: (0, String::new()),
            under_way: Vec::new(),
            now: Instant::now(),
            accepted: BTreeSet::new(),
            may_repeat: BTreeSet::new(),
            has_failed: false,
        }
    }

    fn run(&mut self, step: Step) {
        let which = |index: usize| index % self.under_way.len().max(1);
        match step {
            Step::Read(count) => self.read(count),
            Step::Take => self.take(),
            Step::Accept(_) | Step::Split(_) | Step::Retry(_) if self.under_way.is_empty() => {}
            Step::Accept(index) => self.accept(which(index)),
            Step::Split(index) => self.fail(which(index), |batch| batch.len().div_ceil(2)),
            Step::Retry(index) => self.fail(which(index), |batch| batch.len()),
            Step::Wake => self.scheduler.wake(self.now),
            Step::Commit => self.commit(),
            Step::Rebalance => {
                (0..self.under_way.len()).for_each(|_| self.accept(0));
                self.commit();
                // Failed keys are not limited, so a commit may be too small for them.
                if self.has_failed && self.ledger.keys() > MAX_KEYS {
                    self.may_repeat.extend(self.accepted.range(self.committed.0..));
                }
                self.restart();
            }
            Step::Crash(has_accepted) => {
                (0..self.under_way.len() * usize::from(has_accepted)).for_each(|_| self.accept(0));
                self.may_repeat.extend(self.accepted.range(self.committed.0..));
                self.restart();
            }
        }
    }

    fn read(&mut self, count: usize) {
        for offset in (self.ledger.next()..self.log.len() as i64).take(count) {
            // As in the engine, only batches may have more keys than a commit can list.
            if self.limits.records == 1 && self.ledger.keys() >= MAX_KEYS {
                return;
            }
            let bytes = self.log[offset as usize].to_be_bytes();
            if let Some(key) = self.ledger.take(offset, Some(&bytes), 0) {
                self.scheduler.push(record((self.owner, key), offset));
            }
        }
    }

    fn take(&mut self) {
        let Some(batch) = self.scheduler.take(self.now) else {
            return;
        };
        assert!(!batch.is_empty() && batch.len() <= self.limits.records);
        assert!(batch.iter().all(|record| batch.len() <= record.max_batch));
        assert!(offsets(&batch).is_sorted());
        let busy: HashSet<QueueId> = self.under_way.iter().flatten().map(|record| record.queue).collect();
        assert!(
            !batch.iter().any(|record| busy.contains(&record.queue)),
            "a key is in two batches"
        );
        self.under_way.push(batch);
    }

    fn accept(&mut self, index: usize) {
        for record in self.under_way.remove(index) {
            let offset = record.offset;
            let key = self.log[offset as usize];
            let predecessor = (0..offset).rev().find(|earlier| match self.order {
                Order::Key | Order::KeyOnly => self.log[*earlier as usize] == key,
                Order::Partition => true,
                Order::None => false,
            });
            assert!(
                predecessor.is_none_or(|earlier| self.accepted.contains(&earlier)),
                "{offset} is early"
            );
            assert!(
                self.accepted.insert(offset) || self.may_repeat.contains(&offset),
                "{offset} is repeated"
            );
            self.ledger.finish(offset);
            self.scheduler.release(record.queue);
        }
    }

    fn fail(&mut self, index: usize, max_batch: impl Fn(&[Record]) -> usize) {
        let batch = self.under_way.remove(index);
        let max_batch = max_batch(&batch);
        put_back(&mut self.scheduler, batch, max_batch, self.now);
        self.has_failed = true;
    }

    fn commit(&mut self) {
        self.committed = (self.ledger.frontier(), self.ledger.metadata());
        let below = self.accepted.range(..self.committed.0).count();
        assert_eq!(
            below as i64, self.committed.0,
            "a record is committed before it is accepted"
        );
    }

    fn restart(&mut self) {
        self.scheduler.revoke(self.owner);
        self.under_way.clear();
        self.owner.0 += 2;
        self.scheduler.assign(self.owner);
        self.ledger = Ledger::restore(self.committed.0, self.order, &self.committed.1).unwrap();
        self.has_failed = false;
    }

    /// Runs without further faults, until nothing is left to do.
    fn finish(&mut self) {
        loop {
            self.read(usize::MAX);
            self.scheduler.wake(self.now);
            self.take();
            if self.under_way.is_empty() {
                return self.commit();
            }
            self.accept(0);
        }
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (1..1500_usize).prop_map(Step::Read),
        16 => Just(Step::Take),
        6 => any::<usize>().prop_map(Step::Accept),
        2 => any::<usize>().prop_map(Step::Split),
        1 => any::<usize>().prop_map(Step::Retry),
        2 => Just(Step::Wake),
        2 => Just(Step::Commit),
        2 => Just(Step::Rebalance),
        1 => any::<bool>().prop_map(Step::Crash),
    ];
    prop::collection::vec(step, 0..60)
}

/// The keys of a log: a few, more than a commit can list, or nearly all different.
fn logs() -> impl Strategy<Value = Vec<u32>> {
    let of_keys = |keys: u32, records: usize| prop::collection::vec(0..keys, 0..records);
    prop_oneof![of_keys(5, 60), of_keys(1500, 3000), of_keys(u32::MAX, 1500)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Runs the scheduler and the ledger together. The model also checks that a key is in one batch at a time, and that
    /// a rebalance repeats nothing.
    #[test]
    fn no_record_is_lost_or_first_delivered_out_of_order(
        log in logs(),
        order in prop_oneof![4 => Just(Order::Key), 1 => Just(Order::Partition), 1 => Just(Order::None)],
        records in prop_oneof![1 => Just(1), 1 => 2..10_usize, 2 => 500..1000_usize],
        steps in steps(),
    ) {
        let mut model = Model::new(log, order, batches_of(records));
        steps.into_iter().for_each(|step| model.run(step));
        model.finish();
        prop_assert_eq!(model.accepted.len(), model.log.len());
        prop_assert_eq!(model.committed.0, model.log.len() as i64);
    }
}
