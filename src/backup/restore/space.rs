//! Keeps a restore from using up space that other topics need.

use crate::Backup;
use crate::error::{BackupError, Result, within};
use crate::messages::{DiskSpace, SpaceQuery};
use crate::restore_point::RestorePoint;
use broker::{OffsetQuery, PartitionQuery};
use cluster::catalog::{CatalogState, QuotaKind, Restore, Scope};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::{NodeId, PartitionId};
use tokio::time::{Instant, sleep};

/// How often a restore checks the free disk space again. One check at the start is not enough, because clients keep
/// writing.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a restore waits for space before it fails.
const SPACE_WAIT: Duration = Duration::from_secs(3);
/// How long a restore waits for a member to report its free disk space. A member that takes longer is not checked,
/// because a restore must also work while members are down.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of partitions in one query for their sizes.
const MAX_QUERIES: usize = 1000;
/// How many writes a migration from Kafka is assumed to have in flight at once. Before one write is accepted, the disks
/// must have space for this many writes of its size.
const PARALLEL_WRITES: u64 = 8;

impl Backup {
    /// Checks that there is space for a migration from Kafka to write the given numbers of bytes to the given
    /// partitions.
    ///
    /// # Errors
    /// [`BackupError::Invalid`] if the writes would fill a disk or a storage quota, and so stop other topics.
    pub async fn check_capacity(&self, mut writes: Vec<(PartitionId, u64)>) -> Result<()> {
        let catalog = self.broker.catalog().view();
        let mut by_scope = BTreeMap::<Scope, u64>::new();
        for (id, bytes) in &writes {
            if let Some(topic) = catalog.topic_by_id(id.topic) {
                *by_scope.entry(Scope::Database(topic.database)).or_default() += bytes;
                *by_scope.entry(Scope::Namespace(topic.namespace)).or_default() += bytes;
            }
        }
        for (scope, bytes) in by_scope {
            if let Some(quota) = catalog.scope_quota(QuotaKind::Storage, scope)
                && stored_bytes(self, scope, size_queries(&catalog, scope)).await + bytes >= quota
            {
                return Err(BackupError::Invalid(format!(
                    "the migration does not fit: {}* would use up its storage quota of {quota} bytes. \
                     Raise the quota, and \
                     repeat the command",
                    catalog.name_prefix(scope)
                )));
            }
        }
        for (_, bytes) in &mut writes {
            *bytes *= PARALLEL_WRITES;
        }
        check_disks(self, writes).await
    }

    /// The space on this member's disk.
    pub(crate) fn disk_space(&self) -> DiskSpace {
        let space = self.broker.catalog().disk_space();
        DiskSpace {
            free: Some(space.free),
            headroom: space.headroom,
        }
    }
}

/// Fails with [`BackupError::Invalid`] unless each member has disk space for its replicas of the given partitions.
/// `missing` has the bytes that remain to be written to each partition.
pub(super) async fn check_disks(backup: &Backup, missing: Vec<(PartitionId, u64)>) -> Result<()> {
    let deadline = Instant::now() + SPACE_WAIT;
    loop {
        let needs = bytes_by_member(backup, &missing).into_iter();
        let checks = join_all(needs.map(|(node, bytes)| check_disk(backup, node, bytes)));
        let result: Result<()> = checks.await.into_iter().collect();
        if result.is_ok() || Instant::now() >= deadline {
            return result;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn bytes_by_member(backup: &Backup, missing: &[(PartitionId, u64)]) -> BTreeMap<NodeId, u64> {
    let catalog = backup.broker.catalog().view();
    let range_of = |id: &PartitionId| catalog.range(*catalog.topic_by_id(id.topic)?.partitions.get(id.index as usize)?);
    let mut needs = BTreeMap::<NodeId, u64>::new();
    for (id, bytes) in missing {
        for node in range_of(id).into_iter().flat_map(|range| &range.voters) {
            *needs.entry(*node).or_default() += bytes;
        }
    }
    let members = backup.broker.routes().members();
    needs.retain(|node, _| !members.unreachable.contains(node));
    needs
}

async fn check_disk(backup: &Backup, node: NodeId, bytes: u64) -> Result<()> {
    let member = backup.name_of(node);
    let response = within(QUERY_TIMEOUT, &member, backup.call(node, SpaceQuery {})).await;
    let Ok(DiskSpace {
        free: Some(free),
        headroom,
    }) = response
    else {
        return Ok(());
    };
    // Small batches take space twice until the next checkpoint: in their segment and in the write-ahead log. Allow up
    // to a quarter of the headroom for that second copy.
    let needed = bytes + bytes.min(headroom / 4) + headroom;
    if free < needed {
        return Err(BackupError::Invalid(format!(
            "the data does not fit, and a disk would be full: {member} needs {} MiB of free disk space, including its \
             headroom, and has {} MiB. Free some space, and try again. A dropped topic frees its space only at the \
             next checkpoint",
            needed.div_ceil(1 << 20),
            free >> 20
        )));
    }
    Ok(())
}

/// Fails with [`BackupError::Invalid`] if a restored topic would use up the storage quota of its database or namespace.
/// Restores run one after another, so the topics of earlier restores count towards the quota.
pub(super) async fn check_quotas(backup: &Backup, restore: &Restore, point: &RestorePoint) -> Result<()> {
    let catalog = backup.broker.catalog().view();
    // Check quotas only for the restore of a single topic. When the whole store is restored, there are no other topics
    // to protect.
    let (Some(original), &[(from, to)]) = (&restore.spec.topic, &restore.topics[..]) else {
        return Ok(());
    };
    let Some(topic) = catalog.topic_by_id(to) else {
        return Ok(());
    };
    let partitions = point.partitions.iter().filter(|(id, _)| id.topic == from);
    let bytes: u64 = partitions.map(|(_, saved)| saved.bytes()).sum();
    for scope in [Scope::Database(topic.database), Scope::Namespace(topic.namespace)] {
        let Some(quota) = catalog.scope_quota(QuotaKind::Storage, scope) else {
            continue;
        };
        let others = size_queries(&catalog, scope);
        // The check protects other topics from a restore that uses up their quota. Skip it if the topic is restored
        // under its old name and no other topic shares the quota.
        if bytes == 0 || (others.is_empty() && topic.full_name() == *original) {
            continue;
        }
        let used = stored_bytes(backup, scope, others).await;
        if used + bytes >= quota {
            return Err(BackupError::Invalid(format!(
                "the restore does not fit: it has {bytes} bytes, and {}* uses {used} of its storage quota of {quota}. \
                 Raise the quota, or restore into another namespace",
                catalog.name_prefix(scope)
            )));
        }
    }
    Ok(())
}

/// Builds a size query for each partition in the database or namespace `scope`, including the topics that are still
/// being migrated from Kafka.
fn size_queries(catalog: &CatalogState, scope: Scope) -> Vec<PartitionQuery> {
    let mut queries = Vec::new();
    let migrated = catalog.migrated_topics().map(|(topic, _)| topic);
    for topic in catalog.topics().chain(migrated.filter(|topic| topic.is_restoring)) {
        if catalog.is_within(Scope::Database(topic.database), scope) {
            let indexes = 0..topic.partitions.len() as u32;
            queries.extend(indexes.map(|index| PartitionQuery::new(topic, index, OffsetQuery::Unconfirmed)));
        }
    }
    queries
}

/// The total size of `partitions` in bytes, as their leaders report it. If a partition has no leader even after
/// a failover, falls back to the broker's cached size of `scope`, if that is larger. The cached size is only a
/// fallback, because it may predate a topic drop or another restore.
async fn stored_bytes(backup: &Backup, scope: Scope, mut partitions: Vec<PartitionQuery>) -> u64 {
    let deadline = Instant::now() + backup.broker.timing().failover();
    let mut bytes = 0;
    loop {
        let mut failed = Vec::new();
        for queries in partitions.chunks(MAX_QUERIES) {
            let responses = backup.broker.queries.query_offsets(queries.to_vec()).await;
            for (query, response) in queries.iter().zip(responses) {
                match response {
                    Ok(response) => bytes += response.offsets.size,
                    Err(_) => failed.push(query.clone()),
                }
            }
        }
        if failed.is_empty() {
            return bytes;
        }
        if Instant::now() >= deadline {
            return bytes.max(backup.broker.storage_use().bytes(scope).unwrap_or(0));
        }
        partitions = failed;
        sleep(CHECK_INTERVAL).await;
    }
}
