//! Subscribes to two kinds of updates from each other member: the leaders of its ranges, and its status.

use super::identity::Identity;
use super::run::StoreHandles;
use crate::liveness::Evidence;
use crate::peer::{LeaderReport, PeerError};
use futures::future::join;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use storage::ids::{NodeId, SYSTEM_RANGE};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Pause before reconnecting to a member.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);

/// Subscribes to the status and leadership reports of every other member. Sets `dropped` once a member reports that
/// this node was dropped from the store.
pub(super) async fn listen(store: StoreHandles, identity: Identity, dropped: watch::Sender<bool>) {
    let subscribe = |node| {
        let status = follow_status(store.clone(), identity.clone(), dropped.clone(), node);
        join(follow_leaders(store.clone(), node), status).map(drop)
    };
    let retain =
        |members: &BTreeMap<NodeId, String>| store.routes.retain_disconnects(|node| members.contains_key(&node));
    store.peers.for_each_member("member-reports", subscribe, retain).await;
}

/// Receives a member's reports of who leads which range, and passes them to the routing table, for ever. When the
/// stream breaks, checks whether the member's process has ended.
async fn follow_leaders(store: StoreHandles, node: NodeId) {
    let StoreHandles {
        host,
        peers,
        routes,
        leases,
        ..
    } = store;
    let mut has_logged_error = false;
    loop {
        let mut listened = false;
        let reports = async {
            let mut reports = pin!(peers.watch_leadership(node).await?);
            listened = true;
            has_logged_error = false;
            peers.liveness().observe(node, Evidence::Connected);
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
        let ended = reports.await;
        if listened {
            routes.note_disconnect(node);
        }
        // The liveness table warns if the member goes down. This line adds the cause, such as a refused certificate.
        if let Err(error) = ended
            && !peers.liveness().is_stopping(node)
            && !std::mem::replace(&mut has_logged_error, true)
        {
            let error = peers.liveness().with_names(error);
            tracing::info!(member = peers.name_of(node), error, "a call to a member failed");
        }
        if listened && peers.has_ended(node).await {
            peers.liveness().observe(node, Evidence::ProcessEnded);
            leases.member_ended(node);
        } else if listened {
            routes.retain_disconnects(|other| other != node);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Stores a member's status reports, for ever. Sets `dropped` if that member says that this node was dropped from the
/// store. A dropped node no longer receives the catalog, so this is how it finds out.
async fn follow_status(store: StoreHandles, identity: Identity, dropped: watch::Sender<bool>, node: NodeId) {
    loop {
        let reports = async {
            let mut reports = pin!(store.peers.watch_status(node).await?);
            // If the member is silent for too long, end this stream and reconnect.
            while let Ok(Some(report)) = timeout(store.peers.timing().response(), reports.next()).await {
                let report = report?;
                if report.stopping {
                    store.peers.liveness().observe(node, Evidence::Stopping);
                }
                if report.led.contains_key(&SYSTEM_RANGE) {
                    store.catalog.hear(report.catalog);
                }
                identity.observe(node, |peer| {
                    peer.process = Some(report.process);
                    peer.log_end = peer.log_end.max(report.log_end);
                });
                store
                    .routes
                    .hear_status(node, |range| Some(report.led.get(&range)?.term));
                let serves_clients = report.serves_clients();
                identity.gossip.put(node, report);
                store
                    .peers
                    .liveness()
                    .observe(node, Evidence::StatusReport { serves_clients });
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
