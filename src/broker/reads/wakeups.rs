//! Wake-ups: notifies subscribers (waiting fetches) of changes in their partitions.
//!
//! An idle subscription costs nothing.

use super::changes::ChangeTrackers;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};
use storage::ids::PartitionId;
use tokio::sync::Notify;

/// A subscription to more partitions than this is "wide": it is stored once, instead of once per partition.
const MAX_NARROW_PARTITIONS: usize = 16;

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
    /// The subscriptions to at most `MAX_NARROW_PARTITIONS` partitions, keyed by partition and subscription number. An
    /// append thus visits only the subscriptions to its partition.
    narrow: BTreeMap<(PartitionId, u64), Arc<Notify>>,
    /// The subscriptions to more than `MAX_NARROW_PARTITIONS` partitions, by subscription number. Each is stored once,
    /// because an entry per partition would cost more than the fetch itself.
    wide: BTreeMap<u64, (BTreeSet<PartitionId>, Arc<Notify>)>,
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
        for id in partitions {
            let narrow = waiting.narrow.range((*id, 0)..=(*id, u64::MAX));
            narrow.for_each(|(_, subscriber)| subscriber.notify_one());
        }
        for (wanted, subscriber) in waiting.wide.values() {
            if partitions.iter().any(|id| wanted.contains(id)) {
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
        let wide = waiting.wide.values().map(|(_, subscriber)| subscriber);
        waiting
            .narrow
            .values()
            .chain(wide)
            .for_each(|subscriber| subscriber.notify_one());
    }

    pub(crate) fn subscribe(self: &Arc<Self>, partitions: &[PartitionId]) -> Subscription {
        let notify = Arc::new(Notify::new());
        let is_wide = partitions.len() > MAX_NARROW_PARTITIONS;
        // Build the set before taking the lock: there may be thousands of partitions, and all appends wait for the
        // lock.
        let wanted: Option<BTreeSet<PartitionId>> = is_wide.then(|| partitions.iter().copied().collect());
        let narrow = (!is_wide).then(|| partitions.into());
        let number = self.change(|waiting| {
            waiting.next += 1;
            let number = waiting.next;
            if let Some(wanted) = wanted {
                waiting.wide.insert(number, (wanted, notify.clone()));
            } else {
                let keys = partitions.iter().map(|id| ((*id, number), notify.clone()));
                waiting.narrow.extend(keys);
            }
            number
        });
        fence(Ordering::SeqCst);
        Subscription {
            wakeups: self.clone(),
            notify,
            number,
            narrow,
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Waiting) -> T) -> T {
        let waiting = &mut *self.waiting.lock();
        let done = change(waiting);
        self.count
            .store(waiting.narrow.len() + waiting.wide.len(), Ordering::Relaxed);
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
    /// The subscribed partitions. `None` if there are more than `MAX_NARROW_PARTITIONS`: they are then stored in
    /// `Waiting::wide`.
    narrow: Option<SmallVec<[PartitionId; 1]>>,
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
        // The closure returns the removed entry, so that a large set of partitions is freed after the lock is released.
        let _wide = self.wakeups.change(|waiting| {
            let Some(partitions) = &self.narrow else {
                return waiting.wide.remove(&self.number);
            };
            for id in partitions {
                waiting.narrow.remove(&(*id, self.number));
            }
            None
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
            &all[..MAX_NARROW_PARTITIONS],
            &[partition(1), partition(1)],
        ]
        .into_iter()
        .map(|p| wakeups.subscribe(p))
        .collect();
        assert!(wakeups.waiting() > 0);
        drop(subscriptions);
        assert_eq!(wakeups.waiting(), 0);
        let waiting = wakeups.waiting.lock();
        assert!(waiting.narrow.is_empty() && waiting.wide.is_empty());
    }

    /// One append wakes all subscribers, and each unsubscribes. With a linear search per subscription this takes an
    /// hour.
    #[test]
    fn unsubscribing_takes_constant_time() {
        let wakeups = Arc::new(Wakeups::default());
        let many: Vec<_> = (0..1000).map(partition).collect();
        for partitions in [&many[..1], &many[..MAX_NARROW_PARTITIONS + 1]] {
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
