//! Tracks which of many idle partitions have changed, so that a fetch session reads only those.
//!
//! Once a partition is marked as changed for a session, further appends to it do no work for that session. So a session
//! that its client has abandoned does not slow appends.

use crate::LocalReader;
use parking_lot::Mutex;
use partition_log::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use storage::ids::PartitionId;
use storage::planted::{self, Bug};
use tokio::sync::watch;

/// The state of all `ChangeTracker`s on this node. Each records which idle partitions of one fetch session have
/// changed.
#[derive(Default)]
pub(crate) struct ChangeTrackers {
    last_number: u64,
    /// A (partition, tracker number) pair for each tracked partition that its tracker has not yet marked as changed.
    /// Sorted by partition, so that an append visits only the trackers of its partition.
    unchanged: BTreeSet<(PartitionId, u64)>,
    by_number: BTreeMap<u64, TrackedPartitions>,
}

#[derive(Default)]
struct TrackedPartitions {
    all: BTreeSet<PartitionId>,
    changed: BTreeSet<PartitionId>,
    /// Whether all tracked partitions count as changed. Setting this flag is cheaper than marking each partition, which
    /// is put off until the fetch session next asks for its changes.
    is_all_changed: bool,
    signal: watch::Sender<()>,
}

impl ChangeTrackers {
    /// Marks a partition as changed in all its trackers. Call it once reads can see the change.
    pub fn mark(&mut self, id: PartitionId) {
        while let Some(&(_, number)) = self.unchanged.range((id, 0)..=(id, u64::MAX)).next() {
            self.mark_for(id, number);
        }
    }

    /// Records that any partition may have changed. The caller must call [`Self::signal_all`] afterwards.
    pub fn mark_all(&mut self) {
        for tracked in self.by_number.values_mut() {
            tracked.is_all_changed = true;
        }
    }

    /// Wakes the fetches that wait on any change tracker.
    pub fn signal_all(&self) {
        for tracked in self.by_number.values() {
            tracked.signal.send_replace(());
        }
    }

    fn mark_for(&mut self, id: PartitionId, number: u64) {
        self.unchanged.remove(&(id, number));
        let Some(tracked) = self.by_number.get_mut(&number) else {
            return;
        };
        if planted::has(Bug::LostWakeup) && tracked.signal.is_closed() {
            return;
        }
        tracked.changed.insert(id);
        tracked.signal.send_replace(());
    }

    fn of(&mut self, number: u64) -> &mut TrackedPartitions {
        self.by_number.entry(number).or_default()
    }
}

/// Records which partitions of one fetch session have changed in this node's replicas, until it is dropped.
pub struct ChangeTracker {
    local: Arc<LocalReader>,
    number: u64,
}

impl ChangeTracker {
    /// Creates a tracker that tracks no partitions yet.
    pub fn new(local: Arc<LocalReader>) -> Self {
        let number = {
            let mut trackers = local.wakeups.trackers.lock();
            trackers.last_number += 1;
            trackers.last_number
        };
        Self { local, number }
    }

    fn trackers(&self) -> &Mutex<ChangeTrackers> {
        &self.local.wakeups.trackers
    }

    /// Starts to track a partition. `known` is the log start and log end that the caller last saw. If either has moved
    /// since, the partition counts as changed at once.
    pub fn track(&self, id: PartitionId, known: Range<Offset>) {
        {
            let mut trackers = self.trackers().lock();
            trackers.of(self.number).all.insert(id);
            trackers.unchanged.insert((id, self.number));
        }
        // Read the log's start and end only after the partition is registered for tracking, so that a change between
        // the two steps is not missed.
        let offsets = self.local.served(id, 0).offsets();
        if known != (offsets.log_start..offsets.log_end) {
            self.mark(id);
        }
    }

    /// Marks a tracked partition as changed.
    pub(crate) fn mark(&self, id: PartitionId) {
        self.trackers().lock().mark_for(id, self.number);
    }

    /// Stops tracking a partition, and forgets its change.
    pub fn untrack(&self, id: PartitionId) {
        let mut trackers = self.trackers().lock();
        trackers.unchanged.remove(&(id, self.number));
        let tracked = trackers.of(self.number);
        tracked.all.remove(&id);
        tracked.changed.remove(&id);
    }

    /// The partitions that may have changed. A partition stays in this list until [`Self::untrack`].
    pub fn changed(&self) -> Vec<PartitionId> {
        let mut trackers = self.trackers().lock();
        let tracked = trackers.of(self.number);
        if std::mem::take(&mut tracked.is_all_changed) {
            tracked.changed.clone_from(&tracked.all);
        }
        tracked.changed.iter().copied().collect()
    }

    /// Returns a receiver that is notified when a tracked partition changes. Subscribe before calling
    /// [`Self::changed`], so that no change is missed.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.trackers().lock().of(self.number).signal.subscribe()
    }
}

impl Drop for ChangeTracker {
    fn drop(&mut self) {
        let tracked = self.trackers().lock().by_number.remove(&self.number);
        // Take the lock separately for each partition, because holding it for the whole loop would delay appends.
        for id in tracked.into_iter().flat_map(|tracked| tracked.all) {
            self.trackers().lock().unchanged.remove(&(id, self.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::spread::SpreadCluster;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_change_between_a_read_and_the_tracking_is_not_lost() {
        let trio = SpreadCluster::new().await;
        let topic = trio.topic("t").await;
        trio.append(&topic, 0, &[1]).await;
        let id = PartitionId::new(topic.id.0, 0);
        let tracker = ChangeTracker::new(trio.leader(&topic, 0).broker.local.clone());
        tracker.track(id, Offset(0)..Offset(0));
        assert_eq!(tracker.changed(), [id]);
        tracker.untrack(id);
        assert!(tracker.changed().is_empty());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_dropped_tracker_leaves_nothing() {
        let trio = SpreadCluster::new().await;
        let local = &trio.get(1).broker.local;
        let tracker = ChangeTracker::new(local.clone());
        tracker.track(PartitionId::new(7, 0), Offset(0)..Offset(0));
        drop(tracker);
        let trackers = local.wakeups.trackers.lock();
        assert!(trackers.unchanged.is_empty() && trackers.by_number.is_empty());
    }
}
