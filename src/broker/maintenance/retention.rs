//! Retention: periodically trims old records in the ranges that this node leads. It also finishes the removal of
//! dropped topics that a crash or an unreachable range interrupted, and deletes the groups of dropped databases.

use crate::ReaderChange;
use crate::command::RangeCommand;
use crate::committed_offsets::OffsetTable;
use crate::dropped_topics::SPANS_VERSION;
use crate::machine::RangeView;
use crate::ranges::{Ranges, partitions_of};
use cluster::catalog::{BackupCommand, Catalog, CatalogState, ScopeKey, Topic};
use futures::future::join_all;
use parking_lot::Mutex;
use partition_log::{Logs, Offset, PartitionLog};
use proto::DelayedRetention;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use storage::clock::Clock;
use storage::ids::{PartitionId, RangeId};
use storage::planted::{self, Bug};
use tokio::time::{MissedTickBehavior, timeout};

/// Maximal number of partitions that one command trims.
const MAX_TRIMS: usize = 1000;
/// The maximum number of spans of dropped topics that one retention pass joins in a range.
const MAX_SPANS: usize = 1000;
/// The maximum number of orphaned groups that one retention pass deletes in a range. A group is orphaned if its
/// database or namespace was dropped.
const MAX_DELETED_READERS: usize = 10_000;

/// The minimum number of segments over which a topic's retained records are spread, because retention deletes only
/// whole segments. A segment is closed once its age or size reaches the retention limit divided by this number.
pub(crate) const MIN_SEGMENTS: u64 = 8;

/// Deletes the records that exceed their topic's retention time or size.
pub(crate) struct Retention {
    pub catalog: Catalog,
    pub ranges: Arc<Ranges>,
    pub logs: Arc<Logs>,
    pub clock: Arc<Clock>,
    /// The partitions in which the last pass found that records from the future delay retention. One for each topic.
    pub delayed: Arc<Mutex<Vec<DelayedRetention>>>,
}

/// What retention finds in the partitions of one range.
#[derive(Default)]
struct RangeRetention {
    /// The partitions with expired records, and their new log starts.
    trims: Vec<(PartitionId, Offset)>,
    delayed: Vec<DelayedRetention>,
}

impl Retention {
    /// Applies retention at each `interval`, until the future is dropped.
    pub async fn run(self, interval: Duration) {
        let mut ticks = tokio::time::interval(interval.max(Duration::from_millis(1)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.apply(self.clock.surely_passed_ms()).await;
        }
    }

    /// Applies retention once, with `now_ms` as the current time.
    pub async fn apply(&self, now_ms: i64) {
        let catalog = self.catalog.view();
        // Only whole segments are deleted. So every member closes its active segment early enough that records are not
        // kept far beyond their retention.
        for range in self.ranges.all().keys() {
            for (_, log, ms, bytes) in with_retention(&catalog, &self.logs, *range) {
                // Close no segment by age if `now_ms` is 0, which means that the node does not know the time for
                // certain.
                let age = ms.filter(|_| now_ms > 0).map(|ms| ms / MIN_SEGMENTS);
                log.roll_if(now_ms, age, bytes.map(|bytes| bytes / MIN_SEGMENTS));
            }
        }
        let mut delayed = Vec::new();
        for (range, replica) in self.ranges.led_here() {
            self.finish_drops(&catalog, range, &replica.view).await;
            self.release_deleted(range, &replica.view).await;
            let abandoned = abandoned_readers(&catalog, &replica.view.committed_offsets.lock());
            join_all(
                abandoned
                    .into_iter()
                    .map(|(scope, reader)| self.delete_reader(range, scope, reader)),
            )
            .await;
            let found = self.inspect(range, now_ms).await;
            delayed.extend(found.delayed);
            if found.trims.is_empty() {
                continue;
            }
            // Bring the catalog up to date before deleting records, because this node may not know yet that a retention
            // limit was raised.
            if let Err(error) = self.catalog.read_barrier().await {
                tracing::info!(%range, %error, "retention waits for the catalog");
                continue;
            }
            for trims in self.inspect(range, now_ms).await.trims.chunks(MAX_TRIMS) {
                if let Err(error) = self.ranges.trim(range, trims.to_vec()).await {
                    tracing::info!(%range, %error, "retention failed, will retry");
                    break;
                }
            }
        }
        delayed.sort_by_key(|delay| (delay.topic, delay.partition));
        delayed.dedup_by_key(|delay| delay.topic);
        *self.delayed.lock() = delayed;
    }

    /// Releases the kept topics whose partitions the range has already deleted, because the backup would wait for these
    /// partitions for ever. That happens if a forced recovery has lost a topic's drop, and the operator drops the topic
    /// again.
    async fn release_deleted(&self, range: RangeId, view: &RangeView) {
        let catalog = self.catalog.view();
        let deleted: BTreeSet<_> = catalog
            .kept_topics()
            .filter(|kept| view.dropped.lock().contains(&kept.topic.id))
            // If only a coordinator range knows of the lost drop, all records are there, and the backup saves them.
            .filter(|kept| kept.topic.partitions.contains(&range))
            .map(|kept| kept.topic.id)
            .collect();
        if deleted.is_empty() {
            return;
        }
        let release = self.catalog.propose(BackupCommand::Release(deleted).into());
        let result = timeout(self.ranges.commit_limit(), release).await;
        if !matches!(result, Ok(Ok(_))) {
            tracing::debug!(?result, "can't release deleted topics, will retry");
        }
    }

    /// Removes the dropped topics that still have data in the range, and joins the range's entries for dropped topics.
    async fn finish_drops(&self, catalog: &CatalogState, range: RangeId, view: &RangeView) {
        for topic in view.stored_topics() {
            if catalog.is_deleted(topic) {
                self.ranges.drop_in_range(range, topic).await;
            }
        }
        if catalog.store_version() < SPANS_VERSION || planted::has(Bug::NeverJoinsSpans) {
            return;
        }
        let mut spans = view.dropped.lock().joinable(|span| catalog.are_deleted(span));
        spans.truncate(MAX_SPANS);
        if !spans.is_empty()
            && let Err(error) = self.ranges.delete(range, RangeCommand::DropSpans(spans)).await
        {
            tracing::debug!(%range, %error, "can't join the entries for dropped topics, will retry");
        }
    }

    async fn delete_reader(&self, range: RangeId, scope: ScopeKey, reader: String) {
        for change in [ReaderChange::DeleteMembers, ReaderChange::DeleteAll] {
            let command = RangeCommand::ChangeOffsets {
                scope,
                reader: reader.clone(),
                changes: vec![change],
                max_bytes: 0,
                term: None,
            };
            if let Err(error) = self.ranges.delete(range, command).await {
                tracing::debug!(%range, %error, "can't delete a group of a dropped database, will retry");
                return;
            }
        }
    }

    async fn inspect(&self, range: RangeId, now_ms: i64) -> RangeRetention {
        let catalog = self.catalog.view();
        let logs = self.logs.clone();
        let clock = self.clock.clone();
        // Reads index files, so run it on a blocking thread.
        let found = storage::threads::blocking(move || inspect(&catalog, &logs, &clock, range, now_ms));
        found.await.unwrap_or_default()
    }
}

/// Up to `MAX_DELETED_READERS` groups whose group scopes were dropped. Groups with committed offsets that the backup
/// still needs are left out.
fn abandoned_readers(catalog: &CatalogState, committed_offsets: &OffsetTable) -> Vec<(ScopeKey, String)> {
    let ended = committed_offsets
        .scopes()
        .filter(|scope| catalog.was_scope_dropped(*scope));
    let readers = ended.flat_map(|scope| {
        committed_offsets
            .readers(scope)
            .filter(|(_, reader)| {
                reader
                    .committed_offsets
                    .keys()
                    .all(|id| catalog.kept_topic(id.topic).is_none())
            })
            .map(move |(name, _)| (scope, name.clone()))
    });
    readers.take(MAX_DELETED_READERS).collect()
}

/// The range's partitions that have a log and a retention limit, with the limits in milliseconds and bytes.
fn with_retention(
    catalog: &CatalogState,
    logs: &Logs,
    range: RangeId,
) -> impl Iterator<Item = (PartitionId, Arc<PartitionLog>, Option<u64>, Option<u64>)> {
    let has_limit = |topic: &Topic| topic.cleanup.policy.deletes() && topic.retain_ms.or(topic.retain_bytes).is_some();
    partitions_of(catalog, range, has_limit)
        .filter_map(|(topic, id)| Some((id, logs.get(id)?, topic.retain_ms, topic.retain_bytes)))
}

fn inspect(catalog: &CatalogState, logs: &Logs, clock: &Clock, range: RangeId, now_ms: i64) -> RangeRetention {
    let knows_time = now_ms > 0;
    let mut found = RangeRetention::default();
    for (id, log, ms, bytes) in with_retention(catalog, logs, range) {
        let to = log.retention_start(clock.expiry_ms(now_ms, ms.unwrap_or(0)), ms, bytes);
        if to > log.log_start() {
            found.trims.push((id, to));
        } else if knows_time
            && ms.is_some()
            && let Some(end) = log.future_segment_end(now_ms)
        {
            found.delayed.push(DelayedRetention {
                topic: id.topic.0,
                partition: id.index,
                end: end.0,
            });
        }
    }
    found
}
