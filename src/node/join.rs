//! The steps of a node's startup that must wait for the catalog.

use anyhow::Context;
use cluster::catalog::{Catalog, CatalogCommand, CatalogError, CatalogFailure, CatalogReply};
use cluster::membership::recovery_advice;
use cluster::peer::{PeerError, Peers};
use cluster::raft::{ProposeError, Range};
use cluster::routes::Routes;
use futures::future::join_all;
use http_api::NotReadyReason;
use std::time::{Duration, SystemTime};
use storage::ids::{BrokerId, NodeId};
use storage::version::SUPPORTED_STORE_VERSION;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

/// A starting node that has waited this long for the catalog reports that it is not ready because of the catalog.
pub(super) const CATALOG_WAIT: Duration = Duration::from_secs(10);
/// Interval between requests to the catalog's leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Why a node is not ready if it has received no catalog within [`CATALOG_WAIT`].
pub(super) const NO_CATALOG: &str = "no catalog received yet. Its leader sends it, which needs a majority of the \
                                     store's members. A node that was dropped from the store gets none: start it \
                                     with an empty data directory";
/// Why a node is not ready if it reaches the catalog's leader, but receives no entries from that leader.
const NO_ENTRIES: &str = "the catalog's leader can't reach this node, or its disk accepts no writes. If the member \
                          has moved, declare its address with ALTER REPLICA .. AT. If this data directory is a copy, \
                          run `tessaridb unsafe-recover` on it";

/// Waits until this node has applied everything that was in the catalog when it started. Otherwise its clients would
/// get outdated topics, addresses and permissions.
pub(super) async fn catch_up(
    catalog: &Catalog,
    routes: &Routes,
    id: NodeId,
    reason: &NotReadyReason,
) -> anyhow::Result<()> {
    let mut wait = Instant::now() + CATALOG_WAIT;
    while catalog.view().members().nth(1).is_some() {
        // Propose `JoinNode` as a barrier; repeating it changes nothing. Once this node has applied the command, it has
        // also applied all earlier entries.
        let why = match catalog.propose_at(CatalogCommand::JoinNode { node: id }).await {
            Ok((index, _)) => match timeout(RETRY_INTERVAL, catalog.wait_applied(index)).await {
                Ok(()) => return Ok(()),
                Err(_) => NO_ENTRIES.to_owned(),
            },
            // A dropped member must run until it has handed over its replicas, which may be the only ones. It can't
            // join, so it uses a read barrier. The caller ends the wait if the member has already left.
            Err(CatalogFailure::Refused(CatalogError::NodeTombstoned { .. })) => match catalog.read_barrier().await {
                Ok(()) => return Ok(()),
                Err(error) => {
                    format!("this member is being removed, and its read barrier fails ({error}): {NO_ENTRIES}")
                }
            },
            Err(CatalogFailure::Refused(error)) => return Err(error.into()),
            Err(CatalogFailure::Range(ProposeError::NoSpace)) => {
                tracing::warn!("the catalog's leader has no disk space; this node may open with an older catalog");
                return Ok(());
            }
            Err(CatalogFailure::Range(ProposeError::Fatal(why))) => anyhow::bail!("this node no longer writes: {why}"),
            Err(CatalogFailure::Range(error)) => match recovery_advice(&catalog.view(), &routes.members()) {
                Some(advice) => format!("other members run with an empty or damaged data directory. {advice}"),
                None => format!("{NO_CATALOG} ({error})"),
            },
        };
        if Instant::now() >= wait {
            wait = Instant::now() + CATALOG_WAIT;
            reason.set(why);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Raises the store version if this node is the only member. Normally the controller does that, but it does not run on
/// a node without a port for other members.
pub(super) async fn raise_version_if_alone(catalog: &Catalog) {
    let view = catalog.view();
    if view.members().count() == 1
        && let Some(raise) = view.version_to_raise(|_| Some(SUPPORTED_STORE_VERSION))
        && let Err(error) = catalog.propose(CatalogCommand::Member(raise)).await
    {
        // Only warn: the disk may be full, and the node must still start so that space can be freed.
        tracing::warn!(%error, "can't raise the store version; the next start tries again");
    }
}

/// The first producer id of a new store: the current time in microseconds.
///
/// A producer may outlive a deleted store, and keep its id when it connects to the new one. Java's client and
/// librdkafka request a new id only after 32,767 errors. If the new store gave that id to a second producer, the
/// records of one would count as duplicates of the other's. Starting at the current time avoids this, because it is
/// above all ids that an earlier store has issued. It is also below 2^53, so JavaScript can represent it.
fn first_producer_id() -> i64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(0)
}

/// The error of a node that was dropped from its store. No later start on its data directory can succeed.
#[derive(Debug, thiserror::Error)]
#[error("node {0} was dropped from its store; start it with an empty data directory, which gives it a new id")]
pub struct Dropped(NodeId);

pub(super) fn dropped(id: NodeId) -> anyhow::Error {
    Dropped(id).into()
}

/// Resolves once a member at one of the `seeds` refuses this node as dropped. A node without a catalog has no other way
/// to learn of that, as when its drop ends just after a forced recovery has discarded its catalog.
pub(super) async fn until_refused(peers: Option<&Peers>, seeds: &[String]) {
    let Some(peers) = peers else {
        return std::future::pending().await;
    };
    loop {
        tokio::time::sleep(CATALOG_WAIT).await;
        let greetings = join_all(seeds.iter().map(|at| peers.hello(at, None))).await;
        if greetings
            .iter()
            .any(|greeting| matches!(greeting, Err(PeerError::Dropped(_))))
        {
            return;
        }
    }
}

/// Waits until the catalog lists this node as a member, and returns its broker id. The first node of a new store
/// initialises the catalog and registers itself. A node that joins an existing store (`adopted`) only waits for that
/// store's catalog.
pub(super) async fn join(
    catalog: &Catalog,
    system: &Range,
    id: NodeId,
    adopted: bool,
    reason: &NotReadyReason,
) -> anyhow::Result<BrokerId> {
    let mut changed = catalog.changed();
    let mut leadership = system.leadership();
    let mut wait = tokio::time::interval_at(Instant::now() + CATALOG_WAIT, CATALOG_WAIT);
    loop {
        let view = catalog.view();
        if view.is_excluded(id) {
            return Err(dropped(id));
        }
        if let (Some(_), Some(member)) = (view.store(), view.member(id)) {
            return Ok(member.broker);
        }
        if !adopted && leadership.borrow_and_update().serves_here {
            let initialize = CatalogCommand::InitializeStore {
                store: Uuid::new_v4(),
                producers_from: Some(first_producer_id()),
            };
            catalog.propose(initialize).await?;
            match catalog.propose(CatalogCommand::JoinNode { node: id }).await? {
                CatalogReply::Broker(broker) => return Ok(broker),
                other => anyhow::bail!("unexpected response from the catalog to a join: {other:?}"),
            }
        }
        tokio::select! {
            changed = changed.changed() => changed.context("the catalog has stopped")?,
            changed = leadership.changed() => changed.context("the catalog's range has stopped")?,
            _ = wait.tick() => reason.set(NO_CATALOG.to_owned()),
        }
    }
}
