//! Which record may be delivered next.
//!
//! Records that must be delivered in order share a queue: all records with one key, or a whole partition. Only one
//! record of a queue is delivered at a time. Ready queues are served round-robin, first by partition and then by queue,
//! so that a busy partition or key does not delay the rest. The scheduler reads no clock: callers pass the time.

use crate::config::Order;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::time::Instant;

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
            (Order::Key, Some(hash)) => Self::Key(hash),
            (Order::Key, None) | (Order::None, _) => Self::Single(offset),
        }
    }
}

/// Identifies a queue of ordered records by its partition's assignment and its ordering key.
pub type QueueId = (Assignment, OrderingKey);

/// Chooses the next record to deliver. `T` is a record together with the caller's state for it.
#[derive(Debug)]
pub struct Scheduler<T> {
    partitions: HashMap<Assignment, Partition<T>>,
    /// The partitions that have a record ready for delivery, in round-robin order. Each partition appears once.
    turns: VecDeque<Assignment>,
    /// The per-key (or per-partition) queues that are paused after a failed delivery, each with the time of its retry.
    delayed: BinaryHeap<Reverse<(Instant, Assignment, OrderingKey)>>,
}

#[derive(Debug)]
struct Partition<T> {
    /// For each ordering key with a waiting or in-flight record: the records that wait for delivery, in order.
    queues: HashMap<OrderingKey, VecDeque<T>>,
    ready: VecDeque<OrderingKey>,
}

impl<T> Default for Scheduler<T> {
    fn default() -> Self {
        Self {
            partitions: HashMap::new(),
            turns: VecDeque::new(),
            delayed: BinaryHeap::new(),
        }
    }
}

impl<T> Scheduler<T> {
    /// Adds a partition without records.
    pub fn assign(&mut self, to: Assignment) {
        let queues = HashMap::new();
        let ready = VecDeque::new();
        self.partitions.insert(to, Partition { queues, ready });
    }

    /// Removes a partition, and drops its waiting records.
    pub fn revoke(&mut self, from: Assignment) {
        self.partitions.remove(&from);
        self.turns.retain(|turn| *turn != from);
    }

    /// Appends a record to the queue of its ordering key. The record is dropped if its partition is no longer assigned.
    pub fn push(&mut self, (to, queue_key): QueueId, record: T) {
        let Some(partition) = self.partitions.get_mut(&to) else {
            return;
        };
        if let Some(queue) = partition.queues.get_mut(&queue_key) {
            queue.push_back(record);
            return;
        }
        partition.queues.insert(queue_key, VecDeque::from([record]));
        self.make_ready(to, queue_key);
    }

    /// Takes the record to deliver next. Later records with the same ordering key are blocked until the caller reports
    /// the outcome with [`Scheduler::release`] or [`Scheduler::hold`].
    pub fn take(&mut self) -> Option<T> {
        loop {
            let turn = self.turns.pop_front()?;
            let Some(partition) = self.partitions.get_mut(&turn) else {
                continue;
            };
            let queue_key = partition.ready.pop_front();
            if !partition.ready.is_empty() {
                self.turns.push_back(turn);
            }
            if let Some(queue_key) = queue_key
                && let Some(record) = partition.queues.get_mut(&queue_key).and_then(VecDeque::pop_front)
            {
                return Some(record);
            }
        }
    }

    /// Takes a record outside the usual order. The candidates are the ready records for which `wanted` is true, in the
    /// next partition that has any. `choose` gets the number of candidates, and returns the index of the one to take.
    /// Index 0 is the record that has been ready longest. Scans every ready queue.
    pub fn take_chosen(&mut self, wanted: impl Fn(&T) -> bool, choose: impl Fn(usize) -> usize) -> Option<T> {
        let (turn, index) = self.turns.iter().enumerate().find_map(|(turn, of)| {
            let Partition { queues, ready } = self.partitions.get(of)?;
            let is_wanted = |index: &usize| {
                queues
                    .get(&ready[*index])
                    .and_then(VecDeque::front)
                    .is_some_and(&wanted)
            };
            let indexes: Vec<usize> = (0..ready.len()).filter(is_wanted).collect();
            (!indexes.is_empty()).then(|| (turn, indexes[choose(indexes.len())]))
        })?;
        self.turns.rotate_left(turn);
        let ready = &mut self.partitions.get_mut(self.turns.front()?)?.ready;
        let queue_key = ready.remove(index)?;
        ready.push_front(queue_key);
        self.take()
    }

    /// Reports that the record that was last taken from this queue is finished, so that the queue's next record can be
    /// taken.
    pub fn release(&mut self, (of, queue_key): QueueId) {
        let Some(partition) = self.partitions.get_mut(&of) else {
            return;
        };
        if partition.queues.get(&queue_key).is_some_and(VecDeque::is_empty) {
            partition.queues.remove(&queue_key);
        } else if partition.queues.contains_key(&queue_key) {
            self.make_ready(of, queue_key);
        }
    }

    /// Puts a record back for a retry at `until`. Later records with the same ordering key keep waiting behind it.
    pub fn hold(&mut self, (of, queue_key): QueueId, record: T, until: Instant) {
        let Some(queue) = self.partitions.get_mut(&of).and_then(|p| p.queues.get_mut(&queue_key)) else {
            return;
        };
        queue.push_front(record);
        self.delayed.push(Reverse((until, of, queue_key)));
    }

    /// Makes the records whose retry delay has passed by `now` available for delivery again.
    pub fn wake(&mut self, now: Instant) {
        while let Some(Reverse((until, of, queue_key))) = self.delayed.peek().copied()
            && until <= now
        {
            self.delayed.pop();
            self.make_ready(of, queue_key);
        }
    }

    /// The earliest time at which a retry delay ends; `None` if no record waits for a retry.
    pub fn next_wake(&self) -> Option<Instant> {
        self.delayed.peek().map(|Reverse((until, ..))| *until)
    }

    /// The records that wait for a retry after a failed delivery.
    pub fn delayed(&self) -> impl Iterator<Item = &T> {
        let delayed = self.delayed.iter();
        delayed.filter_map(|Reverse((_, of, queue_key))| self.partitions.get(of)?.queues.get(queue_key)?.front())
    }

    /// Whether a record could be taken now.
    pub fn is_ready(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Whether this partition has a record that could be delivered now.
    pub fn has_ready(&self, of: Assignment) -> bool {
        self.partitions
            .get(&of)
            .is_some_and(|partition| !partition.ready.is_empty())
    }

    fn make_ready(&mut self, of: Assignment, queue_key: OrderingKey) {
        let Some(partition) = self.partitions.get_mut(&of) else {
            return;
        };
        if partition.ready.is_empty() {
            self.turns.push_back(of);
        }
        partition.ready.push_back(queue_key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const P0: Assignment = Assignment(0);
    const P1: Assignment = Assignment(1);

    fn scheduler(partitions: &[Assignment]) -> Scheduler<u32> {
        let mut scheduler = Scheduler::default();
        partitions.iter().for_each(|p| scheduler.assign(*p));
        scheduler
    }

    fn drain(scheduler: &mut Scheduler<u32>) -> Vec<u32> {
        std::iter::from_fn(|| scheduler.take()).collect()
    }

    #[test]
    fn one_record_of_a_key_is_delivered_at_a_time() {
        let mut scheduler = scheduler(&[P0]);
        for (key, record) in [(7, 1), (7, 2), (8, 3), (7, 4)] {
            scheduler.push((P0, OrderingKey::Key(key)), record);
        }
        assert_eq!(drain(&mut scheduler), [1, 3]);
        scheduler.release((P0, OrderingKey::Key(7)));
        assert_eq!(drain(&mut scheduler), [2]);
        scheduler.release((P0, OrderingKey::Key(8)));
        scheduler.release((P0, OrderingKey::Key(7)));
        assert_eq!(drain(&mut scheduler), [4]);
    }

    #[test]
    fn a_record_that_is_taken_out_of_turn_overtakes_none_of_its_key() {
        let mut scheduler = scheduler(&[P0, P1]);
        for (of, key, record) in [(P0, 7, 1), (P1, 7, 2), (P1, 8, 4), (P1, 9, 5), (P1, 9, 6)] {
            scheduler.push((of, OrderingKey::Key(key)), record);
        }
        assert_eq!(
            scheduler.take_chosen(|record| record % 2 == 0, |count| count - 1),
            Some(4)
        );
        assert_eq!(drain(&mut scheduler), [1, 2, 5]);
    }

    #[test]
    fn partitions_take_turns() {
        let mut scheduler = scheduler(&[P0, P1]);
        (0..4).for_each(|n| scheduler.push((P0, OrderingKey::Single(n)), n as u32));
        scheduler.push((P1, OrderingKey::Single(0)), 100);
        assert_eq!(drain(&mut scheduler), [0, 100, 1, 2, 3]);
    }

    #[test]
    fn a_failed_record_keeps_its_place_and_holds_only_its_key() {
        let mut scheduler = scheduler(&[P0]);
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        scheduler.push((P0, OrderingKey::Key(1)), 10);
        scheduler.push((P0, OrderingKey::Key(1)), 11);
        scheduler.push((P0, OrderingKey::Key(2)), 20);
        let failed = scheduler.take().unwrap();
        scheduler.hold((P0, OrderingKey::Key(1)), failed, later);
        assert_eq!(drain(&mut scheduler), [20]);
        scheduler.wake(now);
        assert_eq!((drain(&mut scheduler).len(), scheduler.next_wake()), (0, Some(later)));
        scheduler.wake(later);
        assert_eq!(drain(&mut scheduler), [10]);
        scheduler.release((P0, OrderingKey::Key(1)));
        assert_eq!(drain(&mut scheduler), [11]);
    }

    #[test]
    fn a_revoked_partition_leaves_nothing_behind() {
        let mut scheduler = scheduler(&[P0, P1]);
        scheduler.push((P0, OrderingKey::Partition), 1);
        scheduler.push((P0, OrderingKey::Partition), 2);
        scheduler.push((P1, OrderingKey::Partition), 3);
        let record = scheduler.take().unwrap();
        scheduler.revoke(P0);
        scheduler.hold((P0, OrderingKey::Partition), record, Instant::now());
        scheduler.release((P0, OrderingKey::Partition));
        scheduler.wake(Instant::now());
        assert_eq!(drain(&mut scheduler), [3]);
        assert!(!scheduler.is_ready());
    }
}
