//! Notifies connections of catalog changes. A change of users or permissions wakes all connections. A change of topics
//! wakes only blocked reads. Other changes, such as new producer ids, wake nothing.

use super::call::RespContext;
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct CatalogChanges {
    /// Fires when users or permissions change.
    pub users: watch::Sender<()>,
    /// Fires when users, permissions or topics change.
    pub any: watch::Sender<()>,
}

/// Forwards the catalog's changes to `shared.changes`, for as long as the catalog exists.
pub(crate) async fn watch_catalog(shared: Arc<RespContext>) {
    let catalog = shared.broker.catalog();
    let on_any = || shared.changes.any.send_replace(());
    catalog
        .watch_access(|_| shared.changes.users.send_replace(()), on_any)
        .await;
}
