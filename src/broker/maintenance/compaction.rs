//! Schedules the compaction of this node's partitions, one at a time.
//!
//! Every member compacts its own replica, so replicas may have different gaps. Only the removal of tombstones needs
//! coordination. A member that was away catches up by copying records from its own log end onward. If a tombstone were
//! gone by then, the member would keep the deleted key forever. So a tombstone stays until every replica is compacted
//! past it. That includes the replica of a member that has left the range and not yet deleted it, because that member
//! may return. The tombstone's retention must also have passed in each replica, because a consumer may read a key from
//! one replica and continue at another.
//!
//! Raft logs contain old records, too. A replica could get a key by replaying the Raft log, and then catch up from a
//! snapshot in which the key's tombstone is already removed. Two rules prevent that. Tombstones also stay for a member
//! that may still replay the key. And new replicas begin with a snapshot instead of a replay.
//!
//! A member's catalog may be outdated, and still show a topic as compacted after compaction was turned off. So the task
//! first notes the log's end, and then does a read barrier on the catalog. If the topic is still compacted, it compacts
//! the records up to that end.
//!
//! The same task also repairs damaged segments and relocates extents, because these jobs replace segments, as
//! compaction does.

use crate::RemoteReader;
use crate::maintenance::repair::Repairer;
use crate::maintenance::retention::MIN_SEGMENTS;
use crate::maintenance::throttle::Throttle;
use crate::ranges::{LocalRange, Ranges, partitions_of};
use cluster::catalog::{Catalog, Cleanup, Topic};
use metrics::BrokerMetrics;
use partition_log::{Compaction, FieldKey, Logs, Offset, PartitionLog, RewriteError, RewriteResult};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use storage::clock::Clock;
use storage::ids::{PartitionId, RangeId};
use storage::planted::{self, Bug};
use storage::threads;
use tokio::time::{Instant, sleep};

/// The longest pause between two checks for partitions to compact.
const INTERVAL: Duration = Duration::from_secs(5);

/// Pause before a partition whose compaction failed is tried again.
const BACKOFF: Duration = Duration::from_secs(30);

/// Maximum number of keys in one compaction pass. Their table takes 25 MiB, and 38 MiB while it grows.
const MAX_KEYS: usize = 900_000;

/// The value that a member without a replica reports for [`PartitionLog::compacted_end`].
const NO_REPLICA: Offset = Offset(-1);

/// Compacts the replicas on this member.
pub(crate) struct Compactor {
    pub catalog: Catalog,
    pub ranges: Arc<Ranges>,
    pub logs: Arc<Logs>,
    pub remote: RemoteReader,
    pub clock: Arc<Clock>,
    pub metrics: Arc<BrokerMetrics>,
    pub throttle: Throttle,
    pub field_key: FieldKey,
}

impl Compactor {
    /// Repairs damaged segments, compacts logs, and copies extents out of the write-ahead log. Repeats this until the
    /// future is dropped.
    pub async fn run(self, interval: Duration, repairer: Repairer) {
        let mut failed: HashMap<PartitionId, Instant> = HashMap::new();
        loop {
            sleep(interval.min(INTERVAL)).await;
            repairer.run().await;
            failed.retain(|_, at| at.elapsed() < BACKOFF);
            for (range, replica) in self.ranges.all().iter() {
                self.compact_range(*range, replica, &mut failed).await;
            }
            self.relocate_extents(&mut failed).await;
        }
    }

    async fn compact_range(
        &self,
        range: RangeId,
        replica: &Arc<LocalRange>,
        failed: &mut HashMap<PartitionId, Instant>,
    ) {
        let catalog = self.catalog.view();
        let compacted = partitions_of(&catalog, range, |topic| topic.cleanup.policy.compacts());
        let logs: Vec<_> = compacted.filter_map(|(_, id)| Some((id, self.logs.get(id)?))).collect();
        for (_, log) in &logs {
            self.find_expired(log, replica).await;
        }
        let expired = logs.iter().filter(|(id, log)| {
            (self.compacted_topic(*id)).is_some_and(|topic| log.has_expired_tombstones(self.expiry_ms(&topic)))
        });
        let expired = expired.map(|(id, _)| *id).collect();
        let everywhere = self.compacted_everywhere(replica, expired).await;
        // On a full disk, compact more aggressively: include the active segment, and run a pass however little it
        // saves.
        let is_full = !logs.is_empty() && replica.range.space().full;
        let rules = |id: PartitionId, up_to| {
            let topic = self.compacted_topic(id)?;
            let mut rules = self.compaction_rules(&topic, up_to, everywhere.get(&id).copied().unwrap_or(Offset(0)));
            if is_full {
                rules.min_dirty_ratio = 0.0;
            }
            if planted::has(Bug::DeletesAlone) {
                rules.compacted_everywhere = compacted_end(&self.logs, &self.ranges, id);
            }
            Some(rules)
        };
        let mut due = Vec::new();
        for (id, log) in logs.into_iter().filter(|(id, _)| !failed.contains_key(id)) {
            let Some(topic) = self.compacted_topic(id) else {
                continue;
            };
            let cleanup = &topic.cleanup;
            let segment_ms = cleanup.segment_ms.unwrap_or(Cleanup::SEGMENT_MS);
            let max_age_ms = segment_ms.min(cleanup.max_lag_ms.unwrap_or(u64::MAX));
            log.roll_if(
                self.clock.now_ms(),
                Some(max_age_ms),
                if is_full { Some(0) } else { cleanup.segment_bytes },
            );
            let up_to = log.log_end();
            let Some(rules) = rules(id, up_to).filter(|rules| log.may_compact(rules)) else {
                continue;
            };
            let planned = log.clone();
            if threads::blocking(move || planned.is_compaction_due(&rules))
                .await
                .unwrap_or(false)
            {
                due.push((id, log, up_to));
            }
        }
        if !due.is_empty()
            && let Err(error) = self.catalog.read_barrier().await
        {
            return tracing::info!(%range, %error, "compaction waits for the catalog");
        }
        for (id, log, up_to) in due {
            // Read the topic's compaction settings again just before each partition, because they may have changed
            // during the read barrier or while the previous partition was compacted.
            let Some(rules) = rules(id, up_to) else { continue };
            match self.compact(log, rules, replica).await {
                Ok(removed) => drop(self.metrics.compaction_removed_bytes.inc_by(removed)),
                Err(RewriteError::Interrupted) => {}
                Err(error) => {
                    tracing::warn!(partition = %id, %error, "compaction failed, will retry");
                    self.metrics.compaction_failures.inc();
                    // Delay the next attempt for this partition, unless the disk is full. On a full disk, the failed
                    // pass may already have freed some space, so a prompt retry can succeed.
                    if !is_full {
                        failed.insert(id, Instant::now());
                    }
                }
            }
        }
    }

    /// Finds the offset up to which this replica's tombstones have expired, so that other members can query it.
    async fn find_expired(&self, log: &Arc<PartitionLog>, replica: &LocalRange) {
        let id = log.id();
        let now_ms = self.compacted_topic(id).map_or(0, |topic| self.expiry_ms(&topic));
        if !log.may_have_expired(now_ms) || self.ranges.other_replicas(replica).is_empty() {
            return;
        }
        let log = log.clone();
        let throttle = self.throttle.yielding(replica, id);
        if let Ok(Err(error)) = threads::blocking(move || log.find_expired(now_ms, &throttle)).await {
            tracing::debug!(partition = %id, %error, "can't search for expired tombstones, will retry");
        }
    }

    /// The time that decides which tombstones of `topic` have expired, and which records are old enough to compact.
    fn expiry_ms(&self, topic: &Topic) -> i64 {
        let tombstone_ms = topic.cleanup.tombstone_ms.unwrap_or(Cleanup::TOMBSTONE_MS);
        let age_ms = tombstone_ms.max(topic.cleanup.min_lag_ms.unwrap_or(0));
        self.clock.expiry_ms(self.clock.surely_passed_ms(), age_ms)
    }

    /// The topic of a partition, if the topic's current cleanup policy includes compaction.
    fn compacted_topic(&self, id: PartitionId) -> Option<Arc<Topic>> {
        let topic = self.catalog.view().topic_by_id(id.topic).cloned();
        topic.filter(|topic| topic.cleanup.policy.compacts())
    }

    async fn compact(&self, log: Arc<PartitionLog>, rules: Compaction, replica: &LocalRange) -> RewriteResult<u64> {
        replica.range.purge_first_entries().await;
        let throttle = self.throttle.yielding(replica, log.id());
        threads::blocking(move || log.compact(&rules, &throttle)).await?
    }

    /// Copies extents out of write-ahead log files that are mostly unused, so that the files can be deleted. Does
    /// nothing while the disk is full, because the copy needs additional space until the old file is deleted.
    async fn relocate_extents(&self, failed: &mut HashMap<PartitionId, Instant>) {
        if self.ranges.is_disk_full() {
            return;
        }
        let logs = self.logs.clone();
        for (log, offsets) in threads::blocking(move || logs.plan_relocations())
            .await
            .unwrap_or_default()
        {
            let id = log.id();
            let Some((topic, replica)) = self.ranges.topic_and_replica(id).filter(|_| !failed.contains_key(&id)) else {
                continue;
            };
            let rules = self.compaction_rules(&topic, offsets.end, Offset(0));
            let throttle = self.throttle.yielding(&replica, id);
            let relocated = threads::blocking(move || log.relocate(offsets, rules, &throttle)).await;
            if let Ok(Err(RewriteError::Failed(error))) = relocated {
                tracing::warn!(partition = %id, %error, "can't copy records out of the write-ahead log, will retry");
                failed.insert(id, Instant::now());
            }
        }
    }

    fn compaction_rules(&self, topic: &Topic, up_to: Offset, compacted_everywhere: Offset) -> Compaction {
        let cleanup = &topic.cleanup;
        // Compaction merges small segments, but retention can only delete whole ones. Limit a merged segment to a
        // fraction of each retention limit, so that its records are not kept much too long.
        let share = |limit: Option<u64>| {
            limit
                .filter(|_| cleanup.policy.deletes())
                .map(|limit| limit / MIN_SEGMENTS)
        };
        let tombstone_ms = cleanup.tombstone_ms.unwrap_or(Cleanup::TOMBSTONE_MS);
        Compaction {
            now_ms: self.expiry_ms(topic),
            up_to,
            min_dirty_ratio: cleanup.min_dirty_ratio.unwrap_or(Cleanup::MIN_DIRTY_RATIO),
            min_lag_ms: cleanup.min_lag_ms.unwrap_or(0),
            max_lag_ms: cleanup.max_lag_ms,
            // Cap the delete horizon (the time at which tombstones expire). Kafka's batch format stores record
            // timestamps as differences from it, and these must not overflow.
            delete_horizon_ms: self
                .clock
                .now_ms()
                .saturating_add_unsigned(tombstone_ms)
                .min(i64::MAX / 2),
            compacted_everywhere,
            merge_bytes: share(topic.retain_bytes),
            merge_ms: share(topic.retain_ms),
            max_keys: MAX_KEYS,
            key_field: topic.by.clone().map(|by| (by, self.field_key)),
        }
    }

    /// For each partition, the offset below which tombstones may be removed. Below that offset, every replica is
    /// compacted, and the other members' replicas have kept their tombstones for the full retention time. Returns an
    /// empty map if a member does not respond.
    async fn compacted_everywhere(
        &self,
        replica: &LocalRange,
        partitions: Vec<PartitionId>,
    ) -> HashMap<PartitionId, Offset> {
        if partitions.is_empty() {
            return HashMap::new();
        }
        let replicas = self.ranges.other_replicas(replica);
        let queried = &replicas | &self.ranges.other_members();
        let own = partitions.iter().map(|id| compacted_end(&self.logs, &self.ranges, *id));
        let mut least: Vec<Offset> = own.collect();
        for node in queried {
            let Some(ends) = self.remote.expired_ends(node, &partitions).await else {
                return HashMap::new();
            };
            for (least, end) in least.iter_mut().zip(ends) {
                // A member without a replica does not hold back the removal of tombstones. The exception is a member
                // that the range is assigned to: it is about to copy the records, so tombstones must stay for it.
                if end != NO_REPLICA || replicas.contains(&node) {
                    *least = end.min(*least);
                }
            }
        }
        if self.ranges.other_replicas(replica) != replicas {
            return HashMap::new();
        }
        partitions.into_iter().zip(least).collect()
    }
}

/// The offset below which this member's replica is compacted: see [`PartitionLog::compacted_end`]. If this member has
/// no log of the partition, returns 0 while it may still replay the records from a Raft log, and otherwise
/// [`NO_REPLICA`].
pub(crate) fn compacted_end(logs: &Logs, ranges: &Ranges, id: PartitionId) -> Offset {
    match logs.get(id) {
        Some(log) => log.compacted_end(),
        None if may_replay(ranges, id) => Offset(0),
        None => NO_REPLICA,
    }
}

/// The offset below which this member's replica is compacted and all its tombstones have expired: see
/// [`PartitionLog::expired_end`]. If this member has no log of the partition, the result equals [`compacted_end`].
pub(crate) fn expired_end(logs: &Logs, ranges: &Ranges, id: PartitionId) -> Offset {
    match logs.get(id) {
        Some(log) if planted::has(Bug::TombstoneExpiresAlone) => log.compacted_end(),
        Some(log) => log.expired_end(),
        None => compacted_end(logs, ranges, id),
    }
}

/// Whether this member may still replay the partition's first records from one of its Raft logs.
fn may_replay(ranges: &Ranges, id: PartitionId) -> bool {
    let catalog = ranges.catalog.view();
    let topic = catalog.topic_by_id(id.topic);
    let Some(row) = topic.and_then(|topic| catalog.range(*topic.partitions.get(id.index as usize)?)) else {
        return true;
    };
    let runs = |range: RangeId| ranges.get(range).is_some();
    // Also check the ranges from which the partition's range was split. This member may still run a replica of such a
    // range although it is no longer a voter there. That replica may not have applied the split, and so may still
    // replay the partition's records.
    let has_left = |range: RangeId| {
        !catalog
            .range(range)
            .is_some_and(|row| row.voters.contains(&ranges.node))
    };
    runs(row.id) || row.ancestors.iter().any(|range| runs(*range) && has_left(*range))
}
