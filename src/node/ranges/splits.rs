//! Carries out the splits of the ranges that this node leads. Also decides when the replica of a child range may start
//! on a node that has replicas of the child's ancestors.
//!
//! Each row shows a step of a split: where it happens, its command, and its effect.
//!
//! ```text
//!   catalog   BeginSplit     the controller names the child and its partitions. Both ranges keep their voters
//!   parent    SplitOff       each replica writes the child's first checkpoint, and starts the child
//!   child                    elects a leader, which commits an entry
//!   parent    ReleaseChild   the parent discards its copy of the child's initial state
//!   catalog   FinishSplit    clients are sent to the child
//! ```
//!
//! The child's partitions are not served from `SplitOff` until `FinishSplit`. Any leader of the parent can repeat the
//! steps.

use super::local_ranges;
use broker::Broker;
use cluster::catalog::{CatalogState, RangeRow, Split};
use cluster::raft::RangeHost;
use futures::future::join_all;
use std::time::Duration;
use storage::ids::RangeId;
use storage::meta::MetaError;
use tokio::time::{sleep, timeout};

/// The pause before retrying a failed attempt to split a range or to raise its Raft term.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs the splits of the ranges that this node leads. Returns when the catalog stops.
///
/// Also raises each range's Raft term above the `min_term` that the catalog has for the range. Kafka clients see the
/// term as the leader epoch, which must never decrease.
pub(super) async fn run(host: &RangeHost, broker: &Broker) {
    let mut catalog = broker.catalog().changed();
    let mut routes = broker.routes().changed();
    loop {
        let view = broker.catalog().view();
        let table = broker.routes().table();
        let work = view.ranges().filter_map(|row| {
            let term = table.range(row.id).filter(|leader| leader.serves_here)?.epoch;
            let has_missed_split = broker.hosting.has_missed_split(&view, row);
            (has_missed_split || row.split.is_some() || term <= row.min_term).then_some(async move {
                match &row.split {
                    _ if has_missed_split => reconcile(host, broker, row.id).await,
                    Some(split) => try_split(host, broker, row, split).await,
                    None => host.raise_term(row.id, row.min_term).await,
                }
            })
        });
        let is_idle = join_all(work).await.is_empty();
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() { return },
            Ok(()) = routes.changed() => {}
            () = sleep(RETRY_DELAY), if !is_idle => {}
        }
    }
}

async fn reconcile(host: &RangeHost, broker: &Broker, range: RangeId) {
    let result = timeout(host.timing().request(), broker.hosting.reconcile_split(range)).await;
    if !matches!(result, Ok(Ok(()))) {
        tracing::info!(%range, ?result, "can't reconcile a split with the catalog yet, will retry");
    }
}

async fn try_split(host: &RangeHost, broker: &Broker, parent: &RangeRow, split: &Split) {
    let range = parent.id;
    let child = split.child;
    let steps = async {
        broker.hosting.split_off(parent, split).await?;
        let elect = async {
            broker.hosting.started(child).await;
            if broker.routes().table().range(child).is_none() {
                host.elect(child).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            finished = broker.hosting.finish_split(range, child) => finished,
            never = elect => never,
        }
    };
    match timeout(host.timing().request(), steps).await {
        Ok(Ok(())) => tracing::info!(%range, %child, partitions = split.partitions.len(), "split a range"),
        Ok(Err(error)) => tracing::info!(%range, %child, %error, "a split is not complete yet, will retry"),
        Err(_) => tracing::warn!(%range, %child, "a split is taking a long time, will retry"),
    }
}

/// Whether this node may start its replica of the range `row` now. Around a split the replica may have to wait, because
/// replicas of two ranges on one node must never own the same partition.
///
/// # Errors
/// The metadata store can't be read.
pub(super) fn may_start(
    host: &RangeHost,
    broker: &Broker,
    view: &CatalogState,
    row: &RangeRow,
) -> Result<bool, MetaError> {
    let has_log = host.ranges_in_log().contains(&row.id) && host.last(row.id).is_some();
    if has_log || broker.hosting.stored_ranges()?.contains(&row.id) {
        return Ok(true);
    }
    // A new replica of this range could claim partitions that a split has already given to a child range on this node.
    // So do not start it while the node has the child of this range's unfinished split. The same applies while the node
    // has a range that is newer than its catalog, because that range may be such a child.
    let is_unknown = |id: &RangeId| view.predates(*id) || row.split.as_ref().is_some_and(|split| split.child == *id);
    if local_ranges(host, broker)?.iter().any(is_unknown) {
        return Ok(false);
    }
    // If this range was created by splits, a local replica of an ancestor range may still own its partitions. Do not
    // start until each such replica has applied the split that gives the partitions away. Check the oldest ancestor
    // first, because its split may create the local replica of the next ancestor.
    let children = row.ancestors.iter().skip(1).chain([&row.id]);
    for (parent, child) in row.ancestors.iter().zip(children) {
        if local_ranges(host, broker)?.contains(parent) && !broker.hosting.has_applied_split(*parent, *child) {
            return Ok(false);
        }
    }
    Ok(true)
}
