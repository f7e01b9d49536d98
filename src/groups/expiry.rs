//! Deletes what is stored about groups without members: committed offsets after a time (Kafka's
//! `offsets.retention.minutes`), the metadata of groups without offsets, and the catalog's records of deleted groups.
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
use cluster::catalog::Scope;
use cluster::catalog::{CatalogCommand, CatalogFailure};
use futures::future::join_all;
use partition_log::Offset;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use storage::ids::DatabaseId;
use storage::tasks;
use tokio::time::Instant;
use uuid::Uuid;

/// Interval between checks (Kafka's `offsets.retention.check.interval.ms`).
const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The least time between two checks. Each change of topics causes one.
const CHANGE_PAUSE: Duration = Duration::from_secs(1);
/// So many groups are deleted together.
const BATCH_GROUPS: usize = 1000;

pub(super) async fn run(coordinator: Weak<Coordinator>) {
    let Some(catalog) = coordinator.upgrade().map(|groups| groups.broker.catalog().clone()) else {
        return;
    };
    let (mut checked, mut interval) = (catalog.view(), CHECK_INTERVAL);
    let mut expired = Instant::now();
    loop {
        let changed =
            catalog.wait_for(|now| (!now.has_topics_of(&checked) || !now.has_databases_of(&checked)).then_some(()));
        let has_changed = tokio::time::timeout(interval, changed).await.is_ok();
        // A drop can take long to reach the positions, so further checks follow.
        interval = if has_changed {
            CHANGE_PAUSE
        } else {
            CHECK_INTERVAL.min(4 * interval)
        };
        checked = catalog.view();
        tokio::time::sleep(CHANGE_PAUSE).await;
        let Some(groups) = coordinator.upgrade() else { return };
        // After a long outage, consumers need time to return. So a change of topics does not hasten the end of offsets.
        if expired.elapsed() < CHECK_INTERVAL {
            groups.sweep(groups.broker.passed_ms(), None).await;
        } else {
            expired = Instant::now();
            groups.expire(groups.broker.passed_ms()).await;
        }
    }
}

impl Coordinator {
    /// Deletes what has expired at `now_ms`, in all databases that this node coordinates.
    pub(super) async fn expire(&self, now_ms: i64) {
        self.sweep(now_ms, self.config.offsets_retention).await;
    }

    /// The same, with this retention of offsets. `None` keeps them.
    async fn sweep(&self, now_ms: i64, retention: Option<Duration>) {
        self.remove_moved();
        let databases = self.placement.coordinated_databases();
        let mut unused: BTreeMap<DatabaseId, Vec<Arc<str>>> = BTreeMap::new();
        for (&database, &term) in &databases {
            if let Err(error) = self.expire_groups(database, term, now_ms, retention).await {
                tracing::info!(%error, "can't delete expired groups, will retry");
            }
        }
        for record in self.broker.catalog().view().group_records() {
            if databases.contains_key(&record.database) && !self.is_in_use(record.database, &record.group) {
                unused.entry(record.database).or_default().push(record.group.clone());
            }
            tokio::task::consume_budget().await;
        }
        for (database, groups) in unused {
            for batch in groups.chunks(BATCH_GROUPS) {
                self.remove_records(database, batch).await;
            }
        }
    }

    /// Deletes the groups of a database that have no members, and no recent activity.
    async fn expire_groups(
        &self,
        database: DatabaseId,
        term: u64,
        now_ms: i64,
        retention: Option<Duration>,
    ) -> Result<(), PositionError> {
        let is_old = |stored: &StoredReader| {
            let kept = if stored.positions.is_empty() {
                Some(self.config.forget_empty)
            } else {
                retention
            };
            let idle_ms = u128::try_from(now_ms.saturating_sub(stored.active_ms())).unwrap_or(0);
            stored.members.is_empty() && kept.is_some_and(|kept| idle_ms > kept.as_millis())
        };
        let delete = |reader: String| async move {
            if let Some(group) = group_of_reader(&reader).map(Arc::<str>::from)
                && !self.is_in_memory(database, &group)
                && self.delete_stored(&group, database, term, is_old).await?
            {
                tracing::info!(%group, "a group without members has expired");
            }
            Ok::<_, PositionError>(())
        };
        for batch in self
            .broker
            .positions
            .local_readers(database, is_old)
            .chunks(BATCH_GROUPS)
        {
            join_all(batch.iter().cloned().map(delete))
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Deletes the stored state of a group that was removed from memory, unless it has offsets.
    pub(super) fn forget(&self, (home, group): &GroupKey, term: u64) {
        let (Some(database), Some(me), group) = (home.database(), self.me.upgrade(), group.clone()) else {
            return;
        };
        tasks::spawn("group-deletion", async move {
            let has_no_offsets = |stored: &StoredReader| stored.positions.is_empty();
            if let Err(error) = me.delete_stored(&group, database, term, has_no_offsets).await {
                tracing::info!(%group, %error, "can't delete the state of an empty group");
            }
            me.remove_records(database, &[group]).await;
        });
    }

    /// Deletes what is stored about a group, if `may` allows it. Returns `false` if it does not, or if the group was
    /// used meanwhile.
    async fn delete_stored(
        &self,
        group: &Arc<str>,
        database: DatabaseId,
        term: u64,
        may: impl Fn(&StoredReader) -> bool,
    ) -> Result<bool, PositionError> {
        let name = reader_name(group);
        let stored = self.broker.positions.reader(database, &name).await?;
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
        match self.broker.positions.change_in(term, database, &name, changes).await {
            Err(PositionError::Moved) => return Ok(false),
            changed => changed?,
        }

        Ok(true)
    }

    /// Deletes the catalog's records of those groups that are not in use. If this fails, the next check does it.
    ///
    /// They are marked first. A commit that begins before the second look shows in it, and a later one takes the mark away.
    /// So this node may end at any step.
    pub(super) async fn remove_records(&self, database: DatabaseId, groups: &[Arc<str>]) {
        let catalog = self.broker.catalog();
        let removal = Uuid::new_v4();
        let remove = async {
            let Some(marked) = self.unused_groups(database, groups).await else {
                return Ok(());
            };
            let mark = CatalogCommand::MarkEndingGroups {
                database,
                groups: marked,
                removal,
            };
            catalog.propose(mark).await?;
            if let Some(groups) = self.unused_groups(database, groups).await {
                let forget = CatalogCommand::ForgetGroups {
                    database,
                    groups,
                    removal,
                };
                catalog.propose(forget).await?;
            }
            Ok::<_, CatalogFailure>(())
        };
        if let Err(error) = remove.await {
            tracing::info!(%error, "can't remove the catalog's records of deleted groups");
        }
    }

    /// Those of the groups that have a record, and are not in use. `None` if there are none.
    async fn unused_groups(&self, database: DatabaseId, groups: &[Arc<str>]) -> Option<Vec<String>> {
        let view = self.broker.catalog().view();
        let term = self.confirm(database).await.ok()?;
        let has_record = |group: &str| view.records_of_group(group).any(|record| record.database == database);
        let unused = groups
            .iter()
            .filter(|group| has_record(group) && !self.is_in_use(database, group));
        let unused: Vec<_> = unused.map(|group| group.to_string()).collect();
        // Only the leader's copy proves that a group has no offsets.
        (!unused.is_empty() && self.placement.term(Scope::Database(database)) == Ok(term)).then_some(unused)
    }

    /// Whether the group is in memory, has queues, is committing, or is stored in this node's copy.
    fn is_in_use(&self, database: DatabaseId, group: &Arc<str>) -> bool {
        self.is_in_memory(database, group)
            || self.has_queues(database, group)
            || self.commits.has_any(database, group)
            || self
                .broker
                .positions
                .local_reader(database, &reader_name(group), |_| ())
                .is_some()
    }
}
