//! The part of a forced recovery that needs the store's current catalog, and so waits for the node's next start.
//!
//! 1. The command `unsafe-recover` notes the recovery in the checkpoint, with the lost nodes that are not banned yet.
//! 2. At its next start, the node gets the catalog from the catalog's leader.
//! 3. If none of the lost nodes responds, the catalog bans them.
//! 4. The ranges that have no majority without the banned nodes continue with their [newest replica](survivors).
//! 5. The node [reconciles](crate::ranges::reconcile) the catalog with its ranges.
//!
//! The catalog's leader sends its entries only to the member's declared address. So a node that runs on a copy of the
//! data directory, at another address, never gets the catalog and never completes the recovery.

use super::{force_data_ranges, surviving_replicas, survivors};
use crate::ranges::reconcile;
use broker::{Broker, Survey};
use cluster::catalog::{CatalogCommand, CatalogFailure, MemberCommand};
use cluster::membership::StoreHandles;
use cluster::peer::DataDirState;
use cluster::raft::RangeHost;
use http_api::NotReadyReason;
use std::collections::BTreeSet;
use std::time::Duration;
use storage::ids::{NodeId, TopicId};
use storage::meta::{Change, MetaError, MetaStore};

/// Both the name of a table in the metadata store, and the key of its row that lists the nodes that `unsafe-recover`
/// has declared lost, as ids of 16 bytes each.
const LOST: &str = "lost";
/// The key of a row of that table, which exists from `unsafe-recover` until the next start has completed the recovery.
/// It lists the topics whose missed drops the command has named, as ids of 8 bytes each.
const PENDING: &str = "pending";
/// The key of a row that exists from `--from-snapshot` until the catalog has skipped the ids that it has forgotten.
const RESTORED: &str = "restored";
/// The pause between attempts while the catalog has no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Leaves the rest of the recovery to the next start, which bans the `lost` nodes, and completes the missed `drops`.
/// Replaces any earlier lists.
pub(super) fn set(meta: &MetaStore, lost: &BTreeSet<NodeId>, drops: &[TopicId]) -> Result<(), MetaError> {
    let ids: Vec<u8> = lost.iter().flat_map(|node| node.0.to_be_bytes()).collect();
    let drops: Vec<u8> = drops.iter().flat_map(|topic| topic.0.to_be_bytes()).collect();
    meta.write(vec![Change::put(LOST, LOST, ids), Change::put(LOST, PENDING, drops)])
}

/// Makes the next start skip the ids that the store may have issued after the snapshot.
pub(super) fn set_restored(meta: &MetaStore) -> Result<(), MetaError> {
    meta.write(vec![Change::put(LOST, RESTORED, [])])
}

/// Completes the forced recovery that `unsafe-recover` has prepared, if any, or cancels it if a supposedly lost node
/// responds. Call this before the data ranges start. It waits until the catalog has a majority, as any start does.
/// `store` is `None` on a node without a port for other members.
///
/// Returns what the node's ranges hold, if the catalog may have missed something of that in any recovery.
pub(crate) async fn finish_pending(
    host: &RangeHost,
    meta: &MetaStore,
    broker: &Broker,
    store: Option<&StoreHandles>,
    reason: &NotReadyReason,
) -> anyhow::Result<Option<Survey>> {
    if meta.get(LOST, RESTORED.as_bytes())?.is_some() {
        reconcile::skip_ids(broker, reason).await;
        meta.write(vec![Change::delete(LOST, RESTORED)])?;
    }
    let ids = meta.get(LOST, LOST.as_bytes())?.unwrap_or_default();
    let drops = meta.get(LOST, PENDING.as_bytes())?;
    let is_pending = !ids.is_empty() || drops.is_some();
    let catalog = broker.catalog().view();
    if !is_pending && catalog.incarnation() == catalog.store() {
        return Ok(None);
    }
    let survey = Survey::read(host, meta)?;
    if is_pending {
        if let Some(store) = store {
            let lost = ids.as_chunks().0.iter().map(|id| NodeId(u128::from_be_bytes(*id)));
            continue_without(&lost.collect(), store, meta, &survey, reason).await?;
        }
        let drops = drops.unwrap_or_default();
        let drops = Vec::from_iter(drops.as_chunks().0.iter().map(|id| TopicId(u64::from_be_bytes(*id))));
        reconcile::after_recovery(broker, &survey, &drops, reason).await;
        // A shell has skipped the steps that need other members, so it leaves the rows to the next start.
        if store.is_some() || catalog.members().count() == 1 {
            meta.write(vec![Change::delete(LOST, LOST), Change::delete(LOST, PENDING)])?;
        }
    }
    Ok(Some(survey))
}

async fn continue_without(
    lost: &BTreeSet<NodeId>,
    store: &StoreHandles,
    meta: &MetaStore,
    survey: &Survey,
    reason: &NotReadyReason,
) -> anyhow::Result<()> {
    let running = loop {
        match ban_unless_running(store, lost).await {
            Ok(running) => break running,
            Err(error) => reason.set(format!("a forced recovery waits for the catalog: {error}")),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    let state = store.catalog.view();
    if let Some(node) = running {
        let name = state.member_name(node);
        tracing::error!("the forced recovery is cancelled: {name} is not lost");
    }
    // Go on in any case. If an earlier recovery has banned the member's old node, and a new node has taken its name
    // since, some ranges may still wait for the old one. No range continues without a node that could return.
    let replicas = surviving_replicas(&store.host, meta, survey)?;
    let (ranges, others) = survivors::choose(store, &state, replicas, reason).await;
    if !ranges.is_empty() {
        tracing::warn!(?ranges, "a forced recovery continues these ranges with this node alone");
    }
    force_data_ranges(&store.host, meta, &state, survey, &ranges, &others).await
}

/// Bans the lost nodes. If one of them still responds, returns that node and bans none.
async fn ban_unless_running(store: &StoreHandles, lost: &BTreeSet<NodeId>) -> Result<Option<NodeId>, CatalogFailure> {
    store.catalog.read_barrier().await?;
    let state = store.catalog.view();
    for node in lost.iter().copied().filter(|node| !state.is_excluded(*node)) {
        if let Some(at) = state.member(node).and_then(|member| member.at.as_ref())
            && let Ok(greeting) = store.peers.hello(at, Some(node)).await
            && greeting.data_dir != DataDirState::Empty
        {
            return Ok(Some(node));
        }
    }
    let nodes = lost.iter().copied().collect();
    store
        .catalog
        .propose(CatalogCommand::Member(MemberCommand::DeclareLost { nodes }))
        .await?;
    store.catalog.read_barrier().await?;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::sync::Arc;
    use storage::fs::MemoryFs;

    #[test]
    fn the_row_of_lost_nodes_has_its_released_form() {
        let meta = MetaStore::open(Arc::new(MemoryFs::new(1)), Path::new("/meta")).unwrap();
        set(&meta, &[NodeId(7), NodeId(9)].into(), &[]).unwrap();
        let released = [&[0_u8; 15][..], &[7], &[0; 15], &[9]].concat();
        assert_eq!(meta.get("lost", b"lost").unwrap(), Some(released));
    }
}
