//! Notifies connections of catalog changes: blocked reads of topics and rights, all connections of users. Other
//! changes, such as new producer ids, are filtered out.

use super::call::RespContext;
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct CatalogChanges {
    /// Fires when users or rights change.
    pub users: watch::Sender<()>,
    /// Fires when users, rights or topics change.
    pub any: watch::Sender<()>,
}

/// Watches all changes of the catalog, as long as it exists.
pub(crate) async fn watch_catalog(shared: Arc<RespContext>) {
    let catalog = shared.broker.catalog();
    let mut versions = catalog.changed();
    let mut before = catalog.view();
    while versions.changed().await.is_ok() {
        let now = catalog.view();
        let users = !now.has_users_of(&before);
        if users {
            shared.changes.users.send_replace(());
        }
        if users || !now.has_topics_of(&before) {
            shared.changes.any.send_replace(());
        }
        before = now;
    }
}
