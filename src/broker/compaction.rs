//! Schedules the compaction of this node's partitions, one at a time.
//!
//! Every member compacts its own copy, so copies may have different gaps. Only tombstones need coordination. A member
//! that was away copies from its own log end onward. If a tombstone were gone by then, the member would keep the deleted
//! key for ever. So a tombstone stays until every member of the range has compacted past it.

use super::Broker;
use super::ranges::{LocalRange, partitions_of};
use super::retention::ROLLS;
use crate::log::{Compaction, Offset, PartitionLog};
use cluster::catalog::{Cleanup, Topic};
use cluster::ids::{PartitionId, RangeId};
use cluster::threads;
use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Longest pause between two runs.
const INTERVAL: Duration = Duration::from_secs(5);

/// Pause before a partition whose compaction failed is tried again.
const BACKOFF: Duration = Duration::from_secs(30);

/// Keys in one pass. Their table takes 25 MiB, and 38 MiB while it grows.
const MAX_KEYS: usize = 900_000;

/// Most bytes read per second, so that clients keep most of the disk.
const BYTES_PER_SECOND: f64 = 200e6;

pub(super) async fn run(broker: Weak<Broker>, stop: CancellationToken) {
    let Some(interval) = broker.upgrade().map(|b| b.config.retention_interval.min(INTERVAL)) else {
        return;
    };
    let mut failed: HashMap<PartitionId, Instant> = HashMap::new();
    while stop.run_until_cancelled(sleep(interval)).await.is_some() {
        let Some(broker) = broker.upgrade() else { return };
        failed.retain(|_, at| at.elapsed() < BACKOFF);
        for (range, held) in broker.ranges.all().iter() {
            stop.run_until_cancelled(broker.compact_range(*range, held, &mut failed))
                .await;
        }
    }
}

/// The disk space that a pass must leave free, in bytes. A pass never makes the node refuse records. If the node already
/// does, the pass may use some of the headroom, because it may end that state.
fn reserve(free: u64, headroom: u64) -> u64 {
    match free < headroom {
        true => headroom / 2,
        false => headroom + headroom / 8,
    }
}

impl Broker {
    async fn compact_range(&self, range: RangeId, held: &Arc<LocalRange>, failed: &mut HashMap<PartitionId, Instant>) {
        let catalog = self.catalog.view();
        let compacted = partitions_of(&catalog, range).filter(|(topic, _)| topic.cleanup.policy.compacts());
        let logs: Vec<_> = compacted.filter_map(|(_, id)| Some((id, self.logs.get(id)?))).collect();
        let expired = logs
            .iter()
            .filter(|(_, log)| log.has_expired_tombstones(self.passed_ms()));
        let expired = expired.map(|(id, _)| *id).collect();
        let everywhere = self.compacted_everywhere(range, held, expired).await;
        for (id, log) in logs {
            // The topic may have changed while earlier partitions were compacted.
            let topic = self.catalog.view().topic_by_id(id.topic).cloned();
            let Some(topic) = topic.filter(|topic| topic.cleanup.policy.compacts() && !failed.contains_key(&id)) else {
                continue;
            };
            let rules = self.compaction_rules(&topic, everywhere.get(&id).copied().unwrap_or(0));
            let segment_ms = topic.cleanup.segment_ms.unwrap_or(Cleanup::SEGMENT_MS);
            let max_age_ms = segment_ms.min(rules.max_lag_ms.unwrap_or(u64::MAX));
            log.roll_if(self.now_ms(), Some(max_age_ms), topic.cleanup.segment_bytes);
            if !log.may_compact(&rules) {
                continue;
            }
            match self.compact(log, rules, held.clone()).await {
                Ok(removed) => drop(self.metrics.compaction_removed_bytes.inc_by(removed)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    tracing::warn!(topic = topic.name, partition = id.index, %error, "compaction failed, will retry");
                    self.metrics.compaction_failures.inc();
                    failed.insert(id, Instant::now());
                }
            }
        }
    }

    async fn compact(&self, log: Arc<PartitionLog>, rules: Compaction, held: Arc<LocalRange>) -> io::Result<u64> {
        let (stop, logs) = (self.stop.clone(), self.logs.clone());
        let compact = move || {
            let reserve = reserve(logs.free_bytes()?, held.range.headroom());
            log.compact(&rules, &|bytes| {
                threads::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
                match logs.free_bytes()? {
                    _ if stop.is_cancelled() => Err(io::ErrorKind::Interrupted.into()),
                    free if free < reserve => Err(io::ErrorKind::StorageFull.into()),
                    _ => Ok(()),
                }
            })
        };
        threads::blocking(compact).await?
    }

    fn compaction_rules(&self, topic: &Topic, compacted_everywhere: Offset) -> Compaction {
        let cleanup = &topic.cleanup;
        // Retention deletes whole segments, so merging must not make them too large for it.
        let share = |limit: Option<u64>| limit.filter(|_| cleanup.policy.deletes()).map(|limit| limit / ROLLS);
        let tombstone_ms = cleanup.tombstone_ms.unwrap_or(Cleanup::TOMBSTONE_MS);
        Compaction {
            now_ms: self.passed_ms(),
            min_dirty_ratio: cleanup.min_dirty_ratio.unwrap_or(Cleanup::MIN_DIRTY_RATIO),
            min_lag_ms: cleanup.min_lag_ms.unwrap_or(0),
            max_lag_ms: cleanup.max_lag_ms,
            // Timestamps are stored as differences to the horizon, which must not overflow.
            delete_horizon_ms: self.now_ms().saturating_add_unsigned(tombstone_ms).min(i64::MAX / 2),
            compacted_everywhere,
            merge_bytes: share(topic.retain_bytes),
            merge_ms: share(topic.retain_ms),
            max_keys: MAX_KEYS,
        }
    }

    /// The offsets up to which all members of the range have compacted these partitions. Empty if a member does not
    /// answer.
    async fn compacted_everywhere(
        &self,
        range: RangeId,
        held: &LocalRange,
        partitions: Vec<PartitionId>,
    ) -> HashMap<PartitionId, Offset> {
        if partitions.is_empty() {
            return HashMap::new();
        }
        let members = || {
            // Raft knows the members that are leaving, and the catalog those that will join.
            let (mut members, catalog) = (held.range.members(), self.catalog.view());
            members.extend(
                catalog
                    .ranges()
                    .filter(|row| row.id == range)
                    .flat_map(|row| &row.voters),
            );
            members.remove(&self.node);
            members
        };
        let queried = members();
        let mut least: Vec<Offset> = partitions.iter().map(|id| self.compacted_end(*id)).collect();
        for node in &queried {
            let Some(ends) = self.compacted_ends_remote(*node, &partitions).await else {
                return HashMap::new();
            };
            least
                .iter_mut()
                .zip(ends)
                .for_each(|(least, end)| *least = end.min(*least));
        }
        match members() == queried {
            true => partitions.into_iter().zip(least).collect(),
            false => HashMap::new(),
        }
    }

    /// See [`PartitionLog::compacted_end`].
    pub(super) fn compacted_end(&self, id: PartitionId) -> Offset {
        self.logs.get(id).map_or(0, |log| log.compacted_end())
    }
}
