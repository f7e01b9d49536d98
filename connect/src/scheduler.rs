//! Which record may be delivered next.
//!
//! Records that must be delivered in order share a queue: those with one key, or a whole partition. One record of a
//! queue is delivered at a time. Queues that are ready take turns, first by partition, then by queue, so that a busy
//! partition or key does not delay others. The scheduler reads no clock: callers pass the time.

use crate::config::Order;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::time::Instant;

/// One assignment of a partition to this process. A partition that leaves and returns gets a new one, so that late
/// results of its former assignment are recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Assignment(pub u64);

/// Records of one partition that are delivered in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum OrderingKey {
    /// Records whose key has this CRC-32C. Keys that share one are ordered needlessly.
    Key(u32),
    /// The record at this offset, which waits for none.
    Single(i64),
    /// All records of the partition.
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

/// Identifies a queue.
pub type QueueId = (Assignment, OrderingKey);

/// The scheduler. `T` is a record with whatever the caller keeps beside it.
#[derive(Debug)]
pub struct Scheduler<T> {
    partitions: HashMap<Assignment, Partition<T>>,
    /// Partitions with a ready queue, each once.
    turns: VecDeque<Assignment>,
    /// Queues that wait for a time.
    delayed: BinaryHeap<Reverse<(Instant, Assignment, OrderingKey)>>,
}

#[derive(Debug)]
struct Partition<T> {
    /// Queues with records that wait or are being delivered.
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

    /// Removes a partition and the records of it that wait.
    pub fn revoke(&mut self, from: Assignment) {
        self.partitions.remove(&from);
        self.turns.retain(|turn| *turn != from);
    }

    /// Adds a record behind the others of its queue. Records of unknown assignments are dropped.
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

    /// Takes the record to deliver next. Its queue rests until [`Scheduler::release`] or [`Scheduler::hold`].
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

    /// Takes a record out of turn, from the next partition with ready records that are `wanted`. `choose` gets their
    /// number and returns an index: 0 is the record that has been ready longest. Looks at each ready queue.
    pub fn take_chosen(&mut self, wanted: impl Fn(&T) -> bool, choose: impl Fn(usize) -> usize) -> Option<T> {
        let (turn, place) = self.turns.iter().enumerate().find_map(|(turn, of)| {
            let Partition { queues, ready } = self.partitions.get(of)?;
            let is_wanted = |place: &usize| {
                queues
                    .get(&ready[*place])
                    .and_then(VecDeque::front)
                    .is_some_and(&wanted)
            };
            let places: Vec<usize> = (0..ready.len()).filter(is_wanted).collect();
            (!places.is_empty()).then(|| (turn, places[choose(places.len())]))
        })?;
        self.turns.rotate_left(turn);
        let ready = &mut self.partitions.get_mut(self.turns.front()?)?.ready;
        let queue_key = ready.remove(place)?;
        ready.push_front(queue_key);
        self.take()
    }

    /// Lets a queue continue after its record is finished.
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

    /// Puts a record back at the head of its queue, which continues at `until`.
    pub fn hold(&mut self, (of, queue_key): QueueId, record: T, until: Instant) {
        let Some(queue) = self.partitions.get_mut(&of).and_then(|p| p.queues.get_mut(&queue_key)) else {
            return;
        };
        queue.push_front(record);
        self.delayed.push(Reverse((until, of, queue_key)));
    }

    /// Makes queues ready whose time has come.
    pub fn wake(&mut self, now: Instant) {
        while let Some(Reverse((until, of, queue_key))) = self.delayed.peek().copied()
            && until <= now
        {
            self.delayed.pop();
            self.make_ready(of, queue_key);
        }
    }

    /// When the next held queue continues.
    pub fn next_wake(&self) -> Option<Instant> {
        self.delayed.peek().map(|Reverse((until, ..))| *until)
    }

    /// The first record of each queue that waits after a failure.
    pub fn delayed(&self) -> impl Iterator<Item = &T> {
        let delayed = self.delayed.iter();
        delayed.filter_map(|Reverse((_, of, queue_key))| self.partitions.get(of)?.queues.get(queue_key)?.front())
    }

    /// Whether a record could be taken now.
    pub fn is_ready(&self) -> bool {
        !self.turns.is_empty()
    }

    /// Whether a record of this partition waits only for its turn.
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
