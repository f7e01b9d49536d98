//! Wake-ups: notifies subscribers (waiting fetches) of changes in their partitions.
//!
//! An idle subscription costs nothing.

use super::changes::ChangeTrackers;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};
use storage::ids::PartitionId;
use tokio::sync::Notify;

/// A subscription to more partitions than this is stored once for each block of partitions, instead of once for each
/// partition, which would cost more than the fetch itself.
const MAX_SINGLE_PARTITIONS: usize = 16;

/// What a subscription is stored under.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Partition(PartitionId),
    /// 64 consecutive partitions of a topic, named by the first.
    Block(PartitionId),
}

impl Key {
    fn block_of(id: PartitionId) -> Self {
        let index = id.index - id.index % u64::BITS;
        Self::Block(PartitionId { index, ..id })
    }
}

/// The bit of a partition in the mask of its block.
fn bit_of(id: PartitionId) -> u64 {
    1 << (id.index % u64::BITS)
}

/// The requests on this node that wait for partitions to change. Each is registered as a subscription to its
/// partitions.
#[derive(Default)]
pub(crate) struct Wakeups {
    /// The number of entries in `waiting`. It lets an append skip that mutex when there are no subscriptions.
    count: AtomicUsize,
    waiting: Mutex<Waiting>,
    pub(super) trackers: Mutex<ChangeTrackers>,
}

#[derive(Default)]
struct Waiting {
    next: u64,
    /// The mask of the wanted partitions and the subscriber, by key and subscription number. An append thus visits only
    /// the subscriptions to its partition and to its block.
    subscriptions: BTreeMap<(Key, u64), (u64, Arc<Notify>)>,
}

impl Wakeups {
    /// Wakes the subscribers of `partitions`. Call it after the change is visible.
    pub(crate) fn wake(&self, partitions: &[PartitionId]) {
        let mut trackers = self.trackers.lock();
        partitions.iter().for_each(|id| trackers.mark(*id));
        drop(trackers);
        // This memory fence pairs with the one in `subscribe`, so that no wake-up is lost. Either a new subscriber sees
        // the appended records, or this call sees the subscriber.
        fence(Ordering::SeqCst);
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        let waiting = self.waiting.lock();
        for &id in partitions {
            let keys = [Key::Partition(id), Key::block_of(id)].into_iter();
            let found = keys.flat_map(|key| waiting.subscriptions.range((key, 0)..=(key, u64::MAX)));
            for (_, (_, subscriber)) in found.filter(|(_, (mask, _))| mask & bit_of(id) != 0) {
                subscriber.notify_one();
            }
        }
    }

    /// Wakes all subscribers, after a change of leadership.
    pub(crate) fn wake_all(&self) {
        self.trackers.lock().mark_all();
        self.wake_for_routes();
    }

    /// Wakes all waiting fetches, so that they check again whether this node's replica or the leader should serve them.
    /// Unlike `wake_all`, this does not mark the idle partitions of fetch sessions as changed.
    pub(crate) fn wake_for_routes(&self) {
        self.trackers.lock().signal_all();
        fence(Ordering::SeqCst);
        let waiting = self.waiting.lock();
        for (_, subscriber) in waiting.subscriptions.values() {
            subscriber.notify_one();
        }
    }

    pub(crate) fn subscribe(self: &Arc<Self>, partitions: &[PartitionId]) -> Subscription {
        let notify = Arc::new(Notify::new());
        let key_of = if partitions.len() > MAX_SINGLE_PARTITIONS {
            Key::block_of
        } else {
            Key::Partition
        };
        // Build the masks before taking the lock: there may be thousands of partitions, and all appends wait for the
        // lock.
        let mut masks: SmallVec<_, 1> = partitions.iter().map(|id| (key_of(*id), bit_of(*id))).collect();
        masks.sort_unstable();
        masks.dedup_by(|(key, bit), (kept_key, mask)| {
            if key == kept_key {
                *mask |= *bit;
            }
            key == kept_key
        });
        masks.shrink_to_fit();
        let number = self.change(|waiting| {
            waiting.next += 1;
            let number = waiting.next;
            let entries = masks
                .iter()
                .map(|(key, mask)| ((*key, number), (*mask, notify.clone())));
            waiting.subscriptions.extend(entries);
            number
        });
        fence(Ordering::SeqCst);
        Subscription {
            wakeups: self.clone(),
            notify,
            number,
            masks,
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Waiting) -> T) -> T {
        let waiting = &mut *self.waiting.lock();
        let done = change(waiting);
        self.count.store(waiting.subscriptions.len(), Ordering::Relaxed);
        done
    }

    pub(crate) fn waiting(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

/// Lets a fetch wait for changes in some partitions. Created by
/// [`LocalReader::subscribe`](crate::LocalReader::subscribe). Dropping it unsubscribes.
pub struct Subscription {
    wakeups: Arc<Wakeups>,
    notify: Arc<Notify>,
    number: u64,
    masks: SmallVec<(Key, u64), 1>,
}

impl Subscription {
    /// Resolves at the first change since the subscription was created or last woke. It may resolve spuriously: check,
    /// then wait again. Cancel safe.
    pub async fn changed(&mut self) {
        self.notify.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.wakeups.change(|waiting| {
            for (key, _) in &self.masks {
                waiting.subscriptions.remove(&(*key, self.number));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::time::{Duration, Instant};
    use storage::ids::TopicId;

    fn partition(index: u32) -> PartitionId {
        PartitionId {
            topic: TopicId(7),
            index,
        }
    }

    fn woken(subscription: &mut Subscription) -> bool {
        subscription.changed().now_or_never().is_some()
    }

    #[test]
    fn only_subscribers_of_the_partition_are_woken() {
        let wakeups = Arc::new(Wakeups::default());
        let mut one = wakeups.subscribe(&[partition(1)]);
        let mut both = wakeups.subscribe(&[partition(1), partition(2)]);
        let mut other = wakeups.subscribe(&[partition(3)]);
        let others: Vec<_> = (3..1000).map(partition).collect();
        let mut wide_other = wakeups.subscribe(&others);
        let all: Vec<_> = (0..1000).map(partition).collect();
        let mut wide = wakeups.subscribe(&all);
        wakeups.wake(&[partition(1)]);
        assert!(woken(&mut one) && woken(&mut both) && woken(&mut wide));
        assert!(!woken(&mut other) && !woken(&mut wide_other));
        assert!(!woken(&mut one) && !woken(&mut wide), "one change wakes once");
        wakeups.wake(&[partition(1000), PartitionId::new(8, 1), PartitionId::new(8, 70)]);
        assert!(!woken(&mut wide_other) && !woken(&mut wide));
        wakeups.wake(&[partition(999)]);
        assert!(woken(&mut wide_other) && woken(&mut wide));
        wakeups.wake(&[partition(2), partition(2)]);
        assert!(!woken(&mut one) && woken(&mut both) && woken(&mut wide));
        assert!(!woken(&mut both), "a change reported twice in one run wakes once");
    }

    #[test]
    fn a_change_between_subscribing_and_waiting_is_not_lost() {
        let wakeups = Arc::new(Wakeups::default());
        let mut subscription = wakeups.subscribe(&[partition(1)]);
        wakeups.wake(&[partition(1)]);
        assert!(woken(&mut subscription));
        wakeups.wake_all();
        assert!(woken(&mut subscription));
    }

    #[test]
    fn a_dropped_subscription_is_removed() {
        let wakeups = Arc::new(Wakeups::default());
        let all: Vec<_> = (0..1000).map(partition).collect();
        let subscriptions: Vec<_> = [
            &all[..],
            &all[..1],
            &all[..MAX_SINGLE_PARTITIONS],
            &[partition(1), partition(1)],
        ]
        .into_iter()
        .map(|p| wakeups.subscribe(p))
        .collect();
        assert!(wakeups.waiting() > 0);
        drop(subscriptions);
        assert_eq!(wakeups.waiting(), 0);
        assert!(wakeups.waiting.lock().subscriptions.is_empty());
    }

    /// One append wakes all subscribers, and each unsubscribes. With a linear search per subscription this takes an
    /// hour.
    #[test]
    fn unsubscribing_takes_constant_time() {
        let wakeups = Arc::new(Wakeups::default());
        let many: Vec<_> = (0..1000).map(partition).collect();
        for partitions in [&many[..1], &many[..MAX_SINGLE_PARTITIONS + 1]] {
            let subscriptions: Vec<_> = (0..300_000).map(|_| wakeups.subscribe(partitions)).collect();
            wakeups.wake(&[partition(0)]);
            let begun = Instant::now();
            let mut subscriptions = subscriptions.into_iter();
            while let Some(mut subscription) = subscriptions.next() {
                assert!(woken(&mut subscription));
                if begun.elapsed() > Duration::from_secs(60) {
                    let left = subscriptions.len();
                    // Dropping the remaining subscriptions would be just as slow, so leak them.
                    subscriptions.for_each(std::mem::forget);
                    panic!("too slow: {left} subscriptions are left");
                }
            }
            assert_eq!(wakeups.waiting(), 0);
        }
    }
}
