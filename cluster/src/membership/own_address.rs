//! Finds the peer address of a store's first node, if no `DEFINE REPLICA` has declared it.
//!
//! A new member takes the other members' addresses from the catalog. Without the first node's address, it would become
//! a voter that can't call the catalog's leader, and would never serve. So the first node records its address before it
//! adopts another node.

use super::run::StoreHandles;
use crate::catalog::{CatalogCommand, MemberCommand};
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use std::net::SocketAddr;

/// The store version that introduced [`MemberCommand::RecordPeerAddress`].
const RECORDED_ADDRESS_VERSION: u32 = 2;

/// Makes sure that the catalog has an address of this node for the new member at `peer`. The error says why that member
/// can't join yet.
pub(super) async fn record(store: &StoreHandles, candidates: &[String], peer: &str) -> Result<(), String> {
    let node = store.peers.node();
    let state = store.catalog.view();
    if state.member(node).is_none_or(|own| own.at.is_some()) {
        return Ok(());
    }
    if state.store_version() >= RECORDED_ADDRESS_VERSION
        && let Some(at) = find(store, candidates, peer).await
    {
        tracing::info!(at, "recording this node's address for other members");
        let command = CatalogCommand::Member(MemberCommand::RecordPeerAddress { node, at });
        return store
            .catalog
            .propose(command)
            .await
            .map(drop)
            .map_err(|error| error.to_string());
    }
    Err(format!(
        "the address of the store's first member is unknown; declare it with \
         DEFINE REPLICA first AT 'HOST:PORT' NODE '{node}'"
    ))
}

/// Returns the first candidate at which this node reaches itself. The call also checks that the node's certificate is
/// valid for that address.
async fn find(store: &StoreHandles, candidates: &[String], peer: &str) -> Option<String> {
    let resolved = store.peers.resolve(peer).await;
    let is_peer_local = resolved.is_ok_and(|all| all.iter().all(|at| at.ip().is_loopback()));
    let mut calls = FuturesOrdered::new();
    for at in candidates {
        if is_usable(at, is_peer_local) {
            calls.push_back(async move { (at, store.peers.hello(at, None).await) });
        }
    }
    while let Some((at, greeting)) = calls.next().await {
        if greeting.is_ok_and(|greeting| greeting.node == store.peers.node()) {
            return Some(at.clone());
        }
    }
    None
}

/// Whether `address` can mean the same machine to a peer as to this node.
fn is_usable(address: &str, is_peer_local: bool) -> bool {
    match address.parse::<SocketAddr>().map(|at| at.ip().to_canonical()) {
        Ok(ip) => !ip.is_unspecified() && (is_peer_local || !ip.is_loopback()),
        Err(_) => is_peer_local || !address.starts_with("localhost:"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_on_this_machine_gets_a_loopback_address() {
        for is_peer_local in [false, true] {
            assert!(is_usable("db-1.internal:1", is_peer_local));
            assert!(is_usable("10.0.0.1:1", is_peer_local));
            assert!(!is_usable("0.0.0.0:1", is_peer_local));
            for loopback in ["localhost:1", "127.0.0.2:1", "[::1]:1"] {
                assert_eq!(is_usable(loopback, is_peer_local), is_peer_local);
            }
        }
    }
}
