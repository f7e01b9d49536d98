//! An operator who replaces a member.

use crate::endpoints::{Endpoints, Life};
use crate::node::address_of;
use cluster::catalog::{CatalogCommand, MemberCommand, MemberSpec};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use storage::ids::NodeId;

/// Drops the member, waits until nothing is left on it, says so by `left`, and declares a member at the same address.
pub async fn replace(endpoints: Endpoints, node: usize, id: NodeId, left: Arc<AtomicBool>) {
    let has_left = move |life: Life| async move {
        let catalog = life.node().broker.catalog().clone();
        let view = catalog.view();
        if view.is_banned(id) {
            return view.member(id).is_none();
        }
        let drop = MemberCommand::Drop {
            name: format!("member{node}"),
        };
        // It is tried again until it is seen to be done.
        let _ = catalog.propose(CatalogCommand::Member(drop)).await;
        false
    };
    while endpoints.ask(endpoints.some(), has_left).await != Ok(true) {
        endpoints.pause(200).await;
    }
    endpoints.history.note(format_args!("node {node} has left"));
    left.store(true, Ordering::Relaxed);
    let spec = MemberSpec {
        name: format!("again{node}"),
        at: address_of(node),
        ..MemberSpec::default()
    };
    let define = MemberCommand::Define {
        spec,
        if_not_exists: true,
    };
    let declare = move |life: Life| async move {
        let catalog = life.node().broker.catalog().clone();
        catalog.propose(CatalogCommand::Member(define)).await.is_ok()
    };
    while endpoints.ask(endpoints.some(), declare.clone()).await != Ok(true) {
        endpoints.pause(200).await;
    }
}
