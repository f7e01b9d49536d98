//! A forced recovery of single ranges, in a store whose catalog still has a majority.
//!
//! 1. The command `unsafe-recover` notes the lost nodes in the checkpoint.
//! 2. At its next start, the node gets the catalog from the catalog's leader.
//! 3. If none of the lost nodes responds, the catalog bans them.
//! 4. The ranges continue with only this node's replica.
//!
//! The catalog's leader sends its entries only to the member's declared address. So a node that runs on a copy of the
//! data directory, at another address, never gets the catalog and never completes the recovery.

use super::{alone, force_data_ranges};
use broker::range_marker;
use cluster::catalog::{CatalogCommand, CatalogFailure, MemberCommand};
use cluster::membership::StoreHandles;
use cluster::peer::DataDirState;
use http_api::NotReadyReason;
use std::collections::BTreeSet;
use std::time::Duration;
use storage::ids::{NodeId, SYSTEM_RANGE};
use storage::meta::{Change, MetaError, MetaStore};

/// Both the name of a table in the metadata store, and the key of that table's only row. The row lists the nodes that
/// `unsafe-recover` has declared lost, as ids of 16 bytes each.
const LOST: &str = "lost";
/// The pause between attempts while the catalog has no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Stores the ids of the lost nodes, replacing any earlier list. At its next start, the node continues without them.
pub(super) fn set(meta: &MetaStore, lost: &BTreeSet<NodeId>) -> Result<(), MetaError> {
    let ids: Vec<u8> = lost.iter().flat_map(|node| node.0.to_be_bytes()).collect();
    meta.write(vec![Change::put(LOST, LOST, ids)])
}

/// Completes the forced recovery that `unsafe-recover` has prepared, if any, or cancels it if a supposedly lost node
/// responds. Call this before the data ranges start. It waits until the catalog has a majority, as any start does.
pub(crate) async fn finish_pending(
    store: &StoreHandles,
    meta: &MetaStore,
    reason: &NotReadyReason,
) -> anyhow::Result<()> {
    let ids = meta.get(LOST, LOST.as_bytes())?.unwrap_or_default();
    let lost: BTreeSet<NodeId> = ids
        .as_chunks()
        .0
        .iter()
        .map(|id| NodeId(u128::from_be_bytes(*id)))
        .collect();
    if lost.is_empty() {
        return Ok(());
    }
    let running = loop {
        match ban_unless_running(store, &lost).await {
            Ok(running) => break running,
            Err(error) => reason.set(format!("a forced recovery waits for the catalog: {error}")),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    let state = store.catalog.view();
    if let Some(node) = running {
        tracing::error!(
            "the forced recovery is cancelled: {} is not lost",
            state.member_name(node)
        );
    } else {
        let mut ranges = Vec::new();
        for range in store
            .host
            .ranges_in_log()
            .into_iter()
            .filter(|range| *range != SYSTEM_RANGE)
        {
            ranges.push(
                store
                    .host
                    .surviving_replica(range, range_marker(meta, range)?.as_deref())?,
            );
        }
        // Select the ranges that have no quorum without the lost nodes. The call fails only if such a range has another
        // surviving voter. `unsafe-recover` has ruled that out, and the ranges have not run since.
        let ranges = alone(store.peers.node(), &ranges, &lost).unwrap_or_default();
        tracing::warn!(?ranges, "a forced recovery continues these ranges with this node alone");
        force_data_ranges(&store.host, meta, &state, &ranges).await?;
    }
    Ok(set(meta, &BTreeSet::new())?)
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
        set(&meta, &[NodeId(7), NodeId(9)].into()).unwrap();
        let released = [&[0_u8; 15][..], &[7], &[0; 15], &[9]].concat();
        assert_eq!(meta.get("lost", b"lost").unwrap(), Some(released));
    }
}
