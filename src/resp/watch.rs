//! Notifies connections of catalog changes: blocked reads of topics and permissions, all connections of users. Other
//! changes, such as new producer ids, are filtered out.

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

/// Watches all changes of the catalog, as long as it exists.
pub(crate) async fn watch_catalog(shared: Arc<RespContext>) {
    let catalog = shared.broker.catalog();
    let on_any = || shared.changes.any.send_replace(());
    catalog
        .watch_access(|_| shared.changes.users.send_replace(()), on_any)
        .await;
}
