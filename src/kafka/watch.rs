//! Notifies connections of catalog changes. It wakes waiting fetches when topics or permissions change, and ends
//! connections whose user was dropped or changed.
//!
//! One task filters the changes. Most changes, such as new producer ids or wrong passwords, don't concern connections.
//! Waking all waiting fetches for each change would let a client keep a node busy.

use super::call::{KafkaContext, KafkaPeer};
use auth::NotAuthenticated;
use cluster::catalog::CatalogState;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// Notifies connections of catalog changes. It also tracks the authenticated connections, to end those whose user is
/// dropped or changed.
#[derive(Default)]
pub(crate) struct CatalogWatch {
    authenticated: Mutex<HashMap<usize, Weak<KafkaPeer>>>,
    changes: watch::Sender<()>,
}

impl CatalogWatch {
    /// Fires when topics, users or grants change.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Registers a connection, which will end when its user is dropped or changed.
    pub(crate) fn enter(&self, peer: &Arc<KafkaPeer>) {
        let mut authenticated = self.authenticated.lock();
        if authenticated.len() == authenticated.capacity() {
            authenticated.retain(|_, peer| peer.strong_count() > 0);
        }
        // Identify the connection by the memory address of `peer`. No two open connections have the same address.
        authenticated.insert(Arc::as_ptr(peer) as usize, Arc::downgrade(peer));
    }

    /// Closes each connection whose user was dropped or now has a different password.
    fn sweep(&self, view: &CatalogState) {
        let peers: Vec<Arc<KafkaPeer>> = {
            let mut authenticated = self.authenticated.lock();
            authenticated.retain(|_, peer| peer.strong_count() > 0);
            authenticated.values().filter_map(Weak::upgrade).collect()
        };
        for peer in peers {
            if auth::permissions_of(view, &peer.authentication.subject()).err() == Some(NotAuthenticated::UserChanged) {
                peer.ended.cancel();
            }
        }
    }
}

/// Notifies connections when topics, users or grants change, and closes those whose user was dropped or has a new
/// password. Returns when the catalog is closed.
pub(crate) async fn watch_catalog(shared: Arc<KafkaContext>) {
    let catalog = shared.broker.catalog();
    let on_any = || shared.watch.changes.send_replace(());
    catalog.watch_access(|state| shared.watch.sweep(state), on_any).await;
}
