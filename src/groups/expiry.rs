//! Deletes what is stored about groups without members: committed offsets after a time (Kafka's
//! `offsets.retention.minutes`), and the metadata of groups without offsets.
//!
//! ```text
//!   latest of: commit, new generation, last member left  --- retention --->  the group's state is deleted
//! ```
//!
//! When the last member leaves, the time is stored in the group's metadata, so that it survives a change of
//! coordinator.

use super::coordinator::{Coordinator, GroupKey};
use super::placement::{group_of_reader, reader_name};
use broker::{PositionError, ReaderChange, StoredReader};
use cluster::catalog::CatalogCommand;
use partition_log::Offset;
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::ids::NamespaceId;
use tokio::time::{Instant, MissedTickBehavior};

/// Interval between checks (Kafka's `offsets.retention.check.interval.ms`).
const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);

pub(super) async fn run(groups: Weak<Coordinator>, retention: Duration) {
    let retention_ms = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    let mut ticks = tokio::time::interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(groups) = groups.upgrade() else { return };
        let before_ms = groups.broker.passed_ms().saturating_sub(retention_ms);
        for (namespace, term) in groups.placement.coordinated_namespaces() {
            groups.expire(namespace, term, before_ms).await;
        }
    }
}

impl Coordinator {
    /// Deletes the groups of a namespace that have no members and no activity since `before_ms`.
    pub(super) async fn expire(&self, namespace: NamespaceId, term: u64, before_ms: i64) {
        let is_old = |stored: &StoredReader| stored.members.is_empty() && stored.active_ms() < before_ms;
        for reader in self.broker.positions.local_readers(namespace, is_old) {
            let Some(group) = group_of_reader(&reader).map(Arc::<str>::from) else {
                continue;
            };
            if self.is_in_memory(namespace, &group) {
                continue;
            }
            match self.delete_stored(&group, namespace, term, is_old).await {
                Ok(true) => tracing::info!(%group, "committed offsets expired: the group had no members"),
                Ok(false) => {}
                Err(error) => {
                    tracing::info!(%group, %error, "can't expire a group's offsets, will retry");
                    return;
                }
            }
        }
    }

    /// Deletes the stored state of a group that was removed from memory, unless it has offsets.
    pub(super) fn forget(&self, (namespace, group): &GroupKey, term: u64) {
        let (Some(namespace), Some(me), group) = (*namespace, self.me.upgrade(), group.clone()) else {
            return;
        };
        tokio::spawn(async move {
            let has_no_offsets = |stored: &StoredReader| stored.positions.is_empty();
            if let Err(error) = me.delete_stored(&group, namespace, term, has_no_offsets).await {
                tracing::info!(%group, %error, "can't delete the state of an empty group");
            }
        });
    }

    /// Deletes what is stored about a group, if `may` allows it. Returns `false` if it does not, or if the group was
    /// used meanwhile.
    async fn delete_stored(
        &self,
        group: &Arc<str>,
        namespace: NamespaceId,
        term: u64,
        may: impl Fn(&StoredReader) -> bool,
    ) -> Result<bool, PositionError> {
        let name = reader_name(group);
        let stored = self.broker.positions.reader(namespace, &name).await?;
        if !may(&stored) {
            return Ok(false);
        }
        let mut changes = Vec::with_capacity(2 * stored.positions.len() + 2);
        for (id, position) in stored.positions {
            changes.push(ReaderChange::SetIf(id, Some(Offset(position.offset)), position));
            changes.push(ReaderChange::Delete(id));
        }
        if let Some(metadata) = stored.group {
            changes.push(ReaderChange::SetGroupIf(metadata.generation, metadata));
            changes.push(ReaderChange::DeleteGroup);
        }
        match self.broker.positions.change_in(term, namespace, &name, changes).await {
            Err(PositionError::Moved) => return Ok(false),
            changed => changed?,
        }
        self.forget_namespace(group, namespace).await;
        Ok(true)
    }

    /// Deletes the catalog's record of a deleted group, unless the group exists again. If this fails, the record
    /// remains until the group is deleted once more.
    pub(super) async fn forget_namespace(&self, group: &Arc<str>, namespace: NamespaceId) {
        let (catalog, name) = (self.broker.catalog(), group.to_string());
        let is_recorded = catalog.view().group_namespace(group) == Some(namespace);
        if !is_recorded || self.may_exist(group, namespace).await {
            return;
        }
        let forget = CatalogCommand::ForgetGroup {
            group: name.clone(),
            namespace,
        };
        if let Err(error) = catalog.propose(forget).await {
            tracing::info!(%group, %error, "can't remove the catalog record of a deleted group");
        }
        // The group may have been created again while its old record still existed.
        if self.may_exist(group, namespace).await {
            let record = CatalogCommand::RecordGroup { group: name, namespace };
            if let Err(error) = catalog.propose(record).await {
                tracing::warn!(%group, %error, "can't record the group's namespace; its next commit will");
            }
        }
    }

    /// Whether the group has members or offsets in a namespace that this node coordinates. `true` if unknown, because
    /// an unneeded record is harmless.
    async fn may_exist(&self, group: &Arc<str>, namespace: NamespaceId) -> bool {
        let is_stored = async {
            let reader = self.broker.positions.reader(namespace, &reader_name(group)).await;
            !reader.is_ok_and(|reader| reader.is_empty())
        };
        self.is_in_memory(namespace, group) || is_stored.await
    }
}
