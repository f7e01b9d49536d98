//! Subscribes to two kinds of updates from each other member: the leaders of its ranges, and its status.

use super::gossip::{Gossip, SILENT_AFTER};
use super::identity::Identity;
use super::run::StoreHandles;
use crate::peer::{LeaderReport, PeerError};
use futures::StreamExt;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use storage::ids::{NodeId, SYSTEM_RANGE};
use storage::tasks;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Pause before reconnecting to a member.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);

/// Subscribes to the status and leadership reports of every other member. Sets `dropped` once a member reports that
/// this node was dropped from the store.
pub(super) async fn listen(store: StoreHandles, identity: Identity, dropped: watch::Sender<bool>) {
    let mut addresses = identity.addresses();
    // The tasks that receive each member's reports. Removing a member's entry aborts its tasks.
    let mut subscriptions: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
    loop {
        let members = addresses.borrow_and_update().clone();
        subscriptions.retain(|node, _| members.contains_key(node));
        for node in members.keys().copied() {
            subscriptions.entry(node).or_insert_with(|| {
                let mut tasks = JoinSet::new();
                tasks::spawn_in(
                    &mut tasks,
                    "member-leaders",
                    follow_leaders(store.clone(), identity.gossip.clone(), node),
                );
                tasks::spawn_in(
                    &mut tasks,
                    "member-status",
                    follow_status(store.clone(), identity.clone(), dropped.clone(), node),
                );
                tasks::spawn_in(&mut tasks, "member-lease", follow_lease(store.clone(), node));
                tasks
            });
        }
        if addresses.changed().await.is_err() {
            return;
        }
    }
}

/// Receives a member's reports of who leads which range, and passes them to the routing table, for ever. When the
/// stream breaks, checks whether the member's process has ended.
async fn follow_leaders(store: StoreHandles, gossip: Gossip, node: NodeId) {
    let StoreHandles {
        host,
        peers,
        routes,
        leases,
        ..
    } = store;
    // Whether the member counts as silent: set when its stream fails, and cleared when it responds again.
    let mut silent = false;
    loop {
        let mut listened = false;
        let reports = async {
            let mut reports = pin!(peers.watch_leadership(node).await?);
            listened = true;
            if std::mem::take(&mut silent) {
                tracing::info!(peer = %node, "a peer responds again");
            }
            routes.member_responds(node);
            let hear = async {
                while let Some(leaders) = reports.next().await {
                    for LeaderReport { range, term, leader } in leaders? {
                        routes.hear(range, term, leader);
                        if let (Some(range), Some(leader)) = (host.range(range), leader) {
                            range.note_new_leader(term, leader);
                        }
                    }
                }
                Ok::<_, PeerError>(())
            };
            // Tell the local ranges that the member is up, and receive its reports at the same time. The first step may
            // wait for elections, which must not delay the reports.
            let ((), heard) = tokio::join!(host.member_responds(node), hear);
            heard
        };
        let ended = reports.await;
        if !std::mem::replace(&mut silent, true) {
            let error = ended.err().map(tracing::field::display);
            tracing::warn!(peer = %node, error, "a peer does not respond");
        }
        if listened && peers.has_ended(node).await {
            gossip.set_ended(node);
            leases.member_ended(node);
            routes.member_is_down(node);
            host.member_is_down(node).await;
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Marks the member `node` as down whenever it fails to renew the lease that this node granted it, and as up when it
/// renews again. This mark alone does not start an election in the ranges that `node` leads: a majority of a range's
/// voters must see `node` as down.
async fn follow_lease(store: StoreHandles, node: NodeId) {
    let mut silent = store.leases.silent();
    while silent.wait_for(|silent| silent.contains(&node)).await.is_ok() {
        store.routes.member_is_down(node);
        let returned = async {
            // Ignore the result: the wait fails only if the channel's sender is dropped, and `store` keeps it alive.
            let _ = silent.wait_for(|silent| !silent.contains(&node)).await;
            store.routes.member_responds(node);
            store.host.member_responds(node).await;
        };
        tokio::join!(store.host.member_is_down(node), returned);
    }
}

/// Stores a member's status reports, for ever. Sets `dropped` if that member says that this node was dropped from the
/// store. A dropped node no longer receives the catalog, so this is how it finds out.
async fn follow_status(store: StoreHandles, identity: Identity, dropped: watch::Sender<bool>, node: NodeId) {
    loop {
        let reports = async {
            let mut reports = pin!(store.peers.watch_status(node).await?);
            // If the member is silent for too long, end this stream and reconnect.
            while let Ok(Some(report)) = timeout(SILENT_AFTER, reports.next()).await {
                let report = report?;
                if report.led.contains_key(&SYSTEM_RANGE) {
                    store.catalog.hear(report.catalog);
                }
                identity.observe(node, |peer| {
                    peer.process = Some(report.process);
                    peer.log_end = peer.log_end.max(report.log_end);
                });
                identity.gossip.put(node, report);
            }
            Ok::<_, PeerError>(())
        };
        let ended = reports.await;
        identity.observe(node, |peer| peer.process = None);
        tracing::debug!(%node, ?ended, "lost the status stream of a member; reconnecting");
        if let Err(PeerError::Dropped(_)) = ended {
            dropped.send_replace(true);
        }
        sleep(RECONNECT_DELAY).await;
    }
}
