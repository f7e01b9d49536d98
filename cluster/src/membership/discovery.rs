//! Finds out whether silent members have moved, or run without their data. Every member searches by itself, because in
//! both cases the catalog may have no quorum.

use super::identity::Identity;
use crate::peer::{DataDirState, Greeting, Peers};
use crate::routes::MissingData;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use uuid::Uuid;

/// How often this node searches for silent members.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically searches for members that have gone silent. Tries the seed addresses and the addresses in the catalog.
/// Follows a member to another address only if seed addresses are configured. Never returns.
pub(super) async fn run(identity: &Identity, peers: &Peers) -> Infallible {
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
        identity.missing_data.lock().clear();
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
    let without_data = silent.iter().filter_map(|(node, used)| {
        let (_, greeting) = responses.iter().flatten().find(|(at, _)| at == *used)?;
        Some((**node, missing_data(greeting, store)?))
    });
    *identity.missing_data.lock() = without_data.collect();
    if identity.seeds.is_empty() {
        return;
    }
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

/// Whether the node that has sent `greeting` from a member's address waits for the data of `store`.
fn missing_data(greeting: &Greeting, store: Option<Uuid>) -> Option<MissingData> {
    match greeting.data_dir {
        // The members of a store without declarations also call themselves empty.
        DataDirState::Empty => (greeting.store != store).then_some(MissingData::Empty),
        DataDirState::Damaged(_) => Some(MissingData::Damaged),
        DataDirState::Occupied | DataDirState::Unchecked => None,
    }
}
