//! Keeps a restore from using up space that other topics need.

use crate::Backup;
use crate::error::{BackupError, Result, within};
use crate::messages::{DiskSpace, SpaceQuery};
use cluster::catalog::{QuotaKind, Scope};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::{NodeId, PartitionId};
use tokio::time::{Instant, sleep};

/// The time between two checks of the disks, which other writers fill, too.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a restore waits for space before it fails.
const PATIENCE: Duration = Duration::from_secs(3);
/// A member that takes longer is left out of a check. A restore may be needed because members are down.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

impl Backup {
    /// The space on this member's disk.
    pub(crate) fn disk_space(&self) -> DiskSpace {
        let space = self.broker.catalog().disk_space();
        DiskSpace {
            free: Some(space.free),
            headroom: space.headroom,
        }
    }
}

/// Fails with [`BackupError::Invalid`] unless each member has room for the missing bytes of its partitions.
pub(super) async fn check_disks(backup: &Backup, missing: Vec<(PartitionId, u64)>) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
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
    let response = within(QUERY_TIMEOUT, &member, backup.ask(node, SpaceQuery {})).await;
    let Ok(DiskSpace {
        free: Some(free),
        headroom,
    }) = response
    else {
        return Ok(());
    };
    // Until the next checkpoint, the write-ahead log has a second copy of small batches.
    let needed = bytes + bytes.min(headroom / 4) + headroom;
    if free < needed {
        return Err(BackupError::Invalid(format!(
            "the restore does not fit: {member} needs {} MiB of free disk space, including its headroom, and has {} MiB. \
             Free some space, and repeat the statement. A dropped topic frees its space only at the next checkpoint",
            needed.div_ceil(1 << 20),
            free >> 20
        )));
    }
    Ok(())
}

/// Refuses a copy of `bytes` that would use up the storage quota of its database or namespace.
pub(super) fn check_quotas(backup: &Backup, [namespace, database, _]: &[String; 3], bytes: u64) -> Result<()> {
    let catalog = backup.broker.catalog().view();
    let scopes = [
        catalog.namespace(namespace).map(|row| Scope::Namespace(row.id)),
        catalog.database(namespace, database).map(|row| Scope::Database(row.id)),
    ];
    for scope in scopes.into_iter().flatten() {
        let used = backup.broker.storage_use().bytes(scope).unwrap_or(0);
        if let Some(quota) = catalog.scope_quota(QuotaKind::Storage, scope)
            && used + bytes >= quota
        {
            return Err(BackupError::Invalid(format!(
                "the restore does not fit: it has {bytes} bytes, and {}* uses {used} of its storage quota of {quota}. \
                 Raise the quota, or restore into another namespace",
                catalog.name_prefix(scope)
            )));
        }
    }
    Ok(())
}
