//! The queues of one partition, and the rules by which they fill a batch.
//!
//! Single records are taken from the ready queues round-robin, so that a busy key does not delay the rest.
//!
//! Batches take the ready records in the order of their offsets. They skip the keys that are in another batch, but no
//! more than [`MAX_KEYS`] of them. A commit can therefore list the keys that lag behind, and the ranges of the batches
//! that are not accepted. So the partition's next owner repeats no record.

use super::{OrderingKey, Scheduled};
use crate::config::Batch;
use crate::ledger::MAX_KEYS;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// The first record may be taken.
    Ready,
    /// Earlier records of the queue are in a batch that is under way.
    Taken,
    /// The first record has failed, or waits for its schema.
    Held,
}

#[derive(Debug)]
struct Queue<T> {
    records: VecDeque<T>,
    /// The total size of `records`.
    bytes: usize,
    state: State,
    /// The queue's place in the round-robin order.
    turn: i64,
}

#[derive(Debug)]
pub(super) struct Queues<T> {
    limits: Batch,
    /// The queue of each ordering key that has a waiting record, or one that is under way.
    queues: HashMap<OrderingKey, Queue<T>>,
    /// The ready queues, in the order in which they are served: by their turn, or for batches by their first offset.
    ready: BTreeMap<i64, OrderingKey>,
    /// The number and the size of the records in the ready queues.
    ready_records: usize,
    ready_bytes: usize,
    /// For batches: the first offset of each queue that waits for a batch under way.
    skipped: BTreeSet<i64>,
    turns: i64,
}

impl<T: Scheduled> Queues<T> {
    pub fn new(limits: Batch) -> Self {
        Self {
            limits,
            queues: HashMap::new(),
            ready: BTreeMap::new(),
            ready_records: 0,
            ready_bytes: 0,
            skipped: BTreeSet::new(),
            turns: 0,
        }
    }

    pub fn push(&mut self, record: T) {
        self.change(record.queue().1, |queue| {
            queue.bytes += record.bytes();
            // Most queues never get a second record, so the first one allocates no space for more.
            if queue.records.capacity() == 0 {
                queue.records.reserve_exact(1);
            }
            queue.records.push_back(record);
        });
    }

    pub fn put_back(&mut self, record: T) {
        self.change(record.queue().1, |queue| {
            debug_assert_ne!(queue.state, State::Ready);
            queue.bytes += record.bytes();
            queue.records.push_front(record);
        });
    }

    /// Returns the former state.
    pub fn set_state(&mut self, key: OrderingKey, state: State) -> State {
        self.change(key, |queue| std::mem::replace(&mut queue.state, state))
    }

    pub fn front(&self, key: OrderingKey) -> Option<&T> {
        self.queues.get(&key)?.records.front()
    }

    /// The first record of each ready queue.
    pub fn ready(&self) -> impl Iterator<Item = &T> {
        self.ready.values().filter_map(|key| self.front(*key))
    }

    /// Whether a record may be taken.
    pub fn has_ready(&self) -> bool {
        // The first test avoids the search for the barrier in the usual cases.
        let is_below_barrier = |first: &i64| self.skipped.len() <= MAX_KEYS || *first < self.barrier();
        self.ready.keys().next().is_some_and(is_below_barrier)
    }

    /// The offset from which no record may be taken, because a batch would skip too many keys.
    fn barrier(&self) -> i64 {
        self.skipped.iter().nth(MAX_KEYS).copied().unwrap_or(i64::MAX)
    }

    /// Until when the next batch waits for more records. `None` if it does not wait.
    pub fn fills_until(&self) -> Option<Instant> {
        let is_full = self.ready_records >= self.limits.records || self.ready_bytes >= self.limits.max_bytes();
        if is_full {
            return None;
        }
        Some(self.ready().next()?.waits_since()? + self.limits.wait)
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.fills_until().is_none_or(|until| until <= now)
    }

    /// Takes the first record of a ready queue.
    pub fn take_one(&mut self, key: OrderingKey) -> Vec<T> {
        let record = self.pop(key);
        self.set_state(key, State::Taken);
        Vec::from_iter(record)
    }

    /// Takes records from the ready queues until the next one does not fit. The first record always fits.
    pub fn take_batch(&mut self) -> Vec<T> {
        let barrier = self.barrier();
        let mut batch = Vec::new();
        let mut max_records = self.limits.records;
        let mut bytes = 0;
        while batch.len() < max_records {
            let Some(next) = self.ready().next() else { break };
            max_records = max_records.min(next.max_batch());
            bytes += next.bytes();
            let fits = batch.len() < max_records && bytes <= self.limits.max_bytes() && next.offset() < barrier;
            if !fits && !batch.is_empty() {
                break;
            }
            batch.extend(self.pop(next.queue().1));
        }
        for record in &batch {
            self.set_state(record.queue().1, State::Taken);
        }
        batch
    }

    fn pop(&mut self, key: OrderingKey) -> Option<T> {
        self.change(key, |queue| {
            let record = queue.records.pop_front()?;
            queue.bytes -= record.bytes();
            // Keep a queue without further records from being removed.
            if queue.records.is_empty() {
                queue.state = State::Taken;
            }
            Some(record)
        })
    }

    /// Changes a queue, and updates all that is derived from it. Creates the queue if necessary, and removes it once it
    /// is idle.
    fn change<R>(&mut self, key: OrderingKey, change: impl FnOnce(&mut Queue<T>) -> R) -> R {
        let is_batching = self.limits.records > 1;
        let queue = self.queues.entry(key).or_insert_with(|| Queue {
            records: VecDeque::new(),
            bytes: 0,
            state: State::Ready,
            turn: 0,
        });
        let first = |queue: &Queue<T>| Some((queue.state, queue.records.front()?.offset()));
        match first(queue) {
            Some((State::Ready, offset)) => {
                self.ready.remove(&if is_batching { offset } else { queue.turn });
                self.ready_records -= queue.records.len();
                self.ready_bytes -= queue.bytes;
            }
            before => {
                if let Some((State::Taken, offset)) = before {
                    self.skipped.remove(&offset);
                }
                self.turns += 1;
                queue.turn = self.turns;
            }
        }
        let result = change(queue);
        match first(queue) {
            Some((State::Ready, offset)) => {
                self.ready.insert(if is_batching { offset } else { queue.turn }, key);
                self.ready_records += queue.records.len();
                self.ready_bytes += queue.bytes;
            }
            Some((State::Taken, offset)) if is_batching => {
                self.skipped.insert(offset);
            }
            None if queue.state == State::Ready => {
                self.queues.remove(&key);
            }
            _ => {}
        }
        result
    }
}
