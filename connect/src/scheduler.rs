//! Which records may be delivered next.
//!
//! Records that must be delivered in order share a queue: all records with one key, or a whole partition. A delivery
//! takes a batch of records from one partition, and a queue is in at most one batch at a time. A single event is a
//! batch of one. Partitions are served round-robin, so that a busy one does not delay the rest. The scheduler reads no
//! clock: callers pass the time.

mod queues;

use crate::config::{Batch, Order};
use queues::{Queues, State};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::time::{Duration, Instant};

/// Identifies one assignment of a partition to this process. A partition that is revoked and assigned again gets a new
/// id, so that late results of its former assignment are recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Assignment(pub u64);

/// Identifies a set of records in one partition that must be delivered in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum OrderingKey {
    /// All records whose key has this CRC-32C. Different keys with the same hash are ordered together, which is
    /// harmless but reduces parallelism.
    Key(u32),
    /// All records without a key.
    Keyless,
    /// The record at this offset needs no ordering, so its delivery waits for no other record.
    Single(i64),
    /// All records of the partition share this ordering key.
    Partition,
}

impl OrderingKey {
    /// The ordering key of the record at `offset`, whose key has `hash`.
    pub fn of(order: Order, offset: i64, hash: Option<u32>) -> Self {
        match (order, hash) {
            (Order::Partition, _) => Self::Partition,
            (Order::Key | Order::KeyOnly, Some(hash)) => Self::Key(hash),
            (Order::Key, None) => Self::Keyless,
            (Order::KeyOnly, None) | (Order::None, _) => Self::Single(offset),
        }
    }
}

/// Identifies a queue of ordered records by its partition's assignment and its ordering key.
pub type QueueId = (Assignment, OrderingKey);

/// What the scheduler needs to know about a record. None of it may change while the scheduler holds the record.
pub trait Scheduled {
    fn queue(&self) -> QueueId;
    fn offset(&self) -> i64;
    /// The size that counts towards the limit of a batch, in bytes.
    fn bytes(&self) -> usize;
    /// The number of records in the largest batch that may contain this record. At least 1.
    fn max_batch(&self) -> usize;
    /// Since when the record has waited for its batch to fill. `None` if it should wait no more.
    fn waits_since(&self) -> Option<Instant>;
}

/// Chooses the next records to deliver. `T` is a record together with the caller's state for it.
#[derive(Debug)]
pub struct Scheduler<T> {
    limits: Batch,
    partitions: HashMap<Assignment, Queues<T>>,
    /// The partitions that have a record ready for delivery, in round-robin order. Each partition appears once.
    turns: VecDeque<Assignment>,
    /// The queues that are paused after a failed delivery, each with the time of its retry.
    delayed: BinaryHeap<Reverse<(Instant, QueueId)>>,
}

impl<T: Scheduled> Scheduler<T> {
    pub fn new(limits: Batch) -> Self {
        Self {
            limits,
            partitions: HashMap::new(),
            turns: VecDeque::new(),
            delayed: BinaryHeap::new(),
        }
    }

    /// How long a record may wait for its batch to fill.
    pub fn batch_wait(&self) -> Duration {
        self.limits.wait
    }

    /// Adds a partition without records.
    pub fn assign(&mut self, to: Assignment) {
        self.partitions.insert(to, Queues::new(self.limits));
    }

    /// Removes a partition, and drops its waiting records. Later calls that name the partition do nothing.
    pub fn revoke(&mut self, from: Assignment) {
        self.partitions.remove(&from);
        self.turns.retain(|turn| *turn != from);
    }

    /// Appends a record to its queue. A partition's records must come in the order of their offsets.
    pub fn push(&mut self, record: T) {
        self.change(record.queue().0, |queues| queues.push(record));
    }

    /// Whether a batch could be taken at `now`: it is full, or its oldest record has waited long enough.
    pub fn is_due(&self, now: Instant) -> bool {
        self.turns.iter().any(|turn| self.partitions[turn].is_due(now))
    }

    /// Takes the next batch that is due, sorted by offset. Its queues are blocked until the caller passes each of them
    /// to [`Scheduler::release`] or [`Scheduler::hold`].
    pub fn take(&mut self, now: Instant) -> Option<Vec<T>> {
        let turn = self.turns.iter().position(|turn| self.partitions[turn].is_due(now))?;
        self.take_in_turn(turn, Queues::take_batch)
    }

    /// Takes a batch of one record, outside the usual order. The candidates are the ready records for which `wanted` is
    /// true, in the next partition that has any. `choose` gets the number of candidates, and returns the index of the
    /// one to take. Index 0 is the record that would be taken first. Scans every ready queue.
    pub fn take_chosen(&mut self, wanted: impl Fn(&T) -> bool, choose: impl Fn(usize) -> usize) -> Option<Vec<T>> {
        let (turn, key) = self.turns.iter().enumerate().find_map(|(turn, of)| {
            let candidates = Vec::from_iter(self.partitions[of].ready().filter(|record| wanted(record)));
            (!candidates.is_empty()).then(|| (turn, candidates[choose(candidates.len())].queue().1))
        })?;
        self.take_in_turn(turn, |queues| queues.take_one(key))
    }

    /// Takes records from the partition at this index of `turns`, and gives the next turn to another partition.
    fn take_in_turn(&mut self, turn: usize, take: impl FnOnce(&mut Queues<T>) -> Vec<T>) -> Option<Vec<T>> {
        let of = self.turns.remove(turn)?;
        let queues = self.partitions.get_mut(&of)?;
        let batch = take(queues);
        if queues.has_ready() {
            self.turns.push_back(of);
        }
        Some(batch)
    }

    /// Returns a record that was taken and is not finished to the front of its queue, which stays blocked. Put back
    /// the later records of a queue first.
    pub fn put_back(&mut self, record: T) {
        self.change(record.queue().0, |queues| queues.put_back(record));
    }

    /// Unblocks a queue, so that its next record can be taken.
    pub fn release(&mut self, (of, key): QueueId) {
        self.change(of, |queues| queues.set_state(key, State::Ready));
    }

    /// Keeps a taken queue blocked after a failure: until the given time, or with `None` until it is released.
    pub fn hold(&mut self, (of, key): QueueId, until: Option<Instant>) {
        let before = self.change(of, |queues| queues.set_state(key, State::Held));
        if let Some(until) = until.filter(|_| before == Some(State::Taken)) {
            self.delayed.push(Reverse((until, (of, key))));
        }
    }

    /// Releases the queues whose retry delay has passed by `now`.
    pub fn wake(&mut self, now: Instant) {
        while let Some(Reverse((until, queue))) = self.delayed.peek().copied()
            && until <= now
        {
            self.delayed.pop();
            self.release(queue);
        }
    }

    /// The next time after `now` at which a retry delay ends, or a batch stops waiting for more records.
    pub fn next_wake(&self, now: Instant) -> Option<Instant> {
        let retry = self.delayed.peek().map(|Reverse((until, _))| *until);
        let batches = self.turns.iter().filter_map(|turn| self.partitions[turn].fills_until());
        batches.filter(|until| *until > now).chain(retry).min()
    }

    /// The first record of a queue, unless it is being delivered.
    pub fn front(&self, (of, key): QueueId) -> Option<&T> {
        self.partitions.get(&of)?.front(key)
    }

    /// The first record of each queue that waits for a retry.
    pub fn delayed(&self) -> impl Iterator<Item = &T> {
        self.delayed.iter().filter_map(|Reverse((_, queue))| self.front(*queue))
    }

    /// Whether any record is ready, even if its batch still waits for more.
    pub fn is_ready(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Like [`Scheduler::is_ready`], for one partition.
    pub fn has_ready(&self, of: Assignment) -> bool {
        self.partitions.get(&of).is_some_and(Queues::has_ready)
    }

    /// Changes the queues of a partition, and updates `turns`. Returns `None` if the partition is not assigned.
    fn change<R>(&mut self, of: Assignment, change: impl FnOnce(&mut Queues<T>) -> R) -> Option<R> {
        let queues = self.partitions.get_mut(&of)?;
        let had_ready = queues.has_ready();
        let result = change(queues);
        match (had_ready, queues.has_ready()) {
            (false, true) => self.turns.push_back(of),
            (true, false) => self.turns.retain(|turn| *turn != of),
            _ => {}
        }
        Some(result)
    }
}

#[cfg(test)]
mod tests;
