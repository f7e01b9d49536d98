//! Deletes what is stored about groups without members: committed offsets after a retention time (Kafka's
//! `offsets.retention.minutes`), and the metadata of groups without offsets.
//!
//! The retention counts from the group's last activity: a commit, a new generation, or the departure of its last
//! member. The time of that departure is stored in the group's metadata, so that it survives a change of coordinator.
//! A commit may carry its own retention time. The offsets of a group expire together, after the longest of their times.

use super::coordinator::{Coordinator, GroupKey};
use super::placement::{group_of_reader, reader_name};
use broker::{ConsumerOffsets, OffsetStoreError, ReaderChange};
use cluster::catalog::Scope;
use futures::future::join_all;
use partition_log::Offset;
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::tasks;
use tokio::time::Instant;

/// The longest interval between checks for expired groups (Kafka's `offsets.retention.check.interval.ms`).
const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The minimum time between two checks for expired groups. Each change of the catalog's topics triggers a check, so
/// this limits their rate.
const CHANGE_PAUSE: Duration = Duration::from_secs(1);
/// How many groups are deleted concurrently.
const BATCH_GROUPS: usize = 1000;

pub(super) async fn run(coordinator: Weak<Coordinator>) {
    let Some(catalog) = coordinator.upgrade().map(|groups| groups.broker.catalog().clone()) else {
        return;
    };
    let mut checked = catalog.view();
    let mut interval = CHECK_INTERVAL;
    let started = Instant::now();
    loop {
        let changed =
            catalog.wait_for(|now| (!now.has_topics_of(&checked) || !now.has_databases_of(&checked)).then_some(()));
        let has_changed = tokio::time::timeout(interval, changed).await.is_ok();
        // Dropping a topic or database deletes its committed offsets, which can leave groups without any. Such groups
        // may then expire. Deleting the offsets takes a while, so look for expired groups soon after the catalog has
        // changed, and then again at growing intervals.
        interval = if has_changed {
            CHANGE_PAUSE
        } else {
            CHECK_INTERVAL.min(4 * interval)
        };
        checked = catalog.view();
        tokio::time::sleep(CHANGE_PAUSE).await;
        let Some(groups) = coordinator.upgrade() else { return };
        // Expire no offsets soon after the node's start, so that consumers have time to return after a long outage.
        if started.elapsed() < CHECK_INTERVAL {
            groups.sweep(groups.broker.passed_ms(), None).await;
        } else {
            groups.expire(groups.broker.passed_ms()).await;
        }
    }
}

impl Coordinator {
    /// Deletes the groups and committed offsets that have expired at `now_ms`, in all group scopes that this node
    /// coordinates.
    pub async fn expire(&self, now_ms: i64) {
        self.sweep(now_ms, self.config.offsets_retention).await;
    }

    /// Like [`Self::expire`], but with the given default retention of offsets. `None` keeps all offsets.
    async fn sweep(&self, now_ms: i64, retention: Option<Duration>) {
        self.remove_moved();
        for (group_scope, (_, term)) in self.placement.coordinated_scopes() {
            if let Err(error) = self.expire_groups(group_scope, term, now_ms, retention).await {
                tracing::info!(%error, "can't delete expired groups, will retry");
            }
        }
    }

    /// Deletes the groups of a group scope that have no members, and no recent activity.
    async fn expire_groups(
        &self,
        group_scope: Scope,
        term: u64,
        now_ms: i64,
        retention: Option<Duration>,
    ) -> Result<(), OffsetStoreError> {
        let is_old = |stored: &ConsumerOffsets| {
            let kept = if stored.committed_offsets.is_empty() {
                Some(self.config.forget_empty)
            } else {
                retention.and_then(|default| longest_retention(stored, default))
            };
            let now_ms = self.broker.expiry_ms(now_ms, kept.unwrap_or_default());
            let idle_ms = u128::try_from(now_ms.saturating_sub(stored.active_ms())).unwrap_or(0);
            stored.members.is_empty() && kept.is_some_and(|kept| idle_ms > kept.as_millis())
        };
        let delete = |reader: String| async move {
            if let Some(group) = group_of_reader(&reader).map(Arc::<str>::from)
                && !self.is_in_memory(group_scope, &group)
                && self.delete_stored(&group, group_scope, term, is_old).await?
            {
                tracing::info!(%group, "a group without members has expired");
            }
            Ok::<_, OffsetStoreError>(())
        };
        for batch in self
            .broker
            .committed_offsets
            .local_readers(group_scope.key(), is_old)
            .chunks(BATCH_GROUPS)
        {
            join_all(batch.iter().cloned().map(delete))
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Deletes the stored state of a group that was removed from memory, unless the group has committed offsets.
    pub(super) fn forget(&self, (group_scope, group): &GroupKey, term: u64) {
        let (Some(_), Some(me)) = (self.placement.storage(*group_scope), self.me.upgrade()) else {
            return;
        };
        let group_scope = *group_scope;
        let group = group.clone();
        tasks::spawn("group-deletion", async move {
            let has_no_offsets = |stored: &ConsumerOffsets| stored.committed_offsets.is_empty();
            if let Err(error) = me.delete_stored(&group, group_scope, term, has_no_offsets).await {
                tracing::info!(%group, %error, "can't delete the state of an empty group");
            }
        });
    }

    /// Deletes a group's stored state if `may_delete` allows that. Returns `false` if `may_delete` refuses, or if the
    /// group was used meanwhile.
    async fn delete_stored(
        &self,
        group: &Arc<str>,
        group_scope: Scope,
        term: u64,
        may_delete: impl Fn(&ConsumerOffsets) -> bool,
    ) -> Result<bool, OffsetStoreError> {
        let name = reader_name(group);
        let stored = self.broker.committed_offsets.reader(group_scope.key(), &name).await?;
        if !may_delete(&stored) {
            return Ok(false);
        }
        let mut changes = Vec::with_capacity(2 * stored.committed_offsets.len() + 2);
        for (id, committed) in stored.committed_offsets {
            changes.push(ReaderChange::SetIf(id, Some(Offset(committed.offset)), committed));
            changes.push(ReaderChange::Delete(id));
        }
        if let Some(metadata) = stored.group {
            changes.push(ReaderChange::SetGroupIf(metadata.generation, metadata));
            changes.push(ReaderChange::DeleteGroup);
        }
        match self
            .broker
            .committed_offsets
            .change_in(term, group_scope.key(), &name, changes)
            .await
        {
            Err(OffsetStoreError::Conflict) => return Ok(false),
            changed => changed?,
        }

        Ok(true)
    }
}

/// The longest retention time of a group's offsets. `None` if it has no offsets, or if they never expire.
fn longest_retention(stored: &ConsumerOffsets, default: Duration) -> Option<Duration> {
    // The progress of `connect redrive`, whose Kafka client can't request a retention time.
    if (stored.committed_offsets.values()).any(|offset| offset.metadata.starts_with("r1:")) {
        return None;
    }
    let requested = stored.committed_offsets.values().map(|offset| offset.retention_seconds);
    requested
        .map(|seconds| seconds.map_or(default, |seconds| Duration::from_secs(seconds.into())))
        .max()
}
