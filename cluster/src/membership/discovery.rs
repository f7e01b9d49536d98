//! Finds members whose addresses have changed. The catalog can't always supply the new addresses: if all members have
//! moved, they have no quorum to update it until they find each other.

use super::identity::Identity;
use crate::peer::Peers;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

/// How often this node checks whether silent members have moved to another address.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically searches for members that have gone silent, in case their address has changed. Tries the seed addresses
/// and the addresses in the catalog. Does nothing if no seed addresses are configured. Never returns.
pub(super) async fn run(identity: &Identity, peers: &Peers) -> Infallible {
    if identity.seeds.is_empty() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(SEARCH_INTERVAL).await;
        search(identity, peers).await;
    }
}

async fn search(identity: &Identity, peers: &Peers) {
    let used = identity.addresses().borrow().clone();
    let live = identity.gossip.seen().live;
    let (heard, silent): (Vec<_>, Vec<_>) = used.iter().partition(|(node, _)| live.contains(node));
    if silent.is_empty() {
        return;
    }
    let declared = identity.declared.lock().clone();
    let mut candidates: BTreeSet<&String> = identity.seeds.iter().collect();
    candidates.extend(declared.values().chain(used.values()));
    candidates.retain(|candidate| heard.iter().all(|(_, at)| at != candidate));
    let ask = |at: &'_ String| {
        let at = at.clone();
        async move { peers.hello(&at, None).await.ok().map(|greeting| (at, greeting)) }
    };
    let responses = join_all(candidates.into_iter().map(ask)).await;
    let store = identity.node_status().borrow().store;
    for (node, used) in silent {
        let own = responses
            .iter()
            .flatten()
            .filter(|(_, greeting)| greeting.node == *node && greeting.store == store);
        let found: Vec<&String> = own.map(|(at, _)| at).collect();
        if let Some(at) = found.first().filter(|_| !found.contains(&used)) {
            tracing::warn!(
                member = peers.name_of(*node),
                at,
                before = used,
                "found a member at another address"
            );
            identity
                .moved
                .send_modify(|moved| drop(moved.insert(*node, (*at).clone())));
        }
    }
}
