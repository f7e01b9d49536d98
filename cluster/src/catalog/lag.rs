//! Detects whether this node's catalog lags behind the leader's catalog, from the versions that the leader reports.

use super::CatalogProgress;
use super::handle::Catalog;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::time::{Instant, timeout};

/// Rejected: this node does not know the current permissions. Another member may be able to serve the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this member's catalog lags behind, so it does not know the current permissions; use another member")]
pub struct CatalogLags;

/// The catalog version and the permissions version that the catalog's leader has reported. They show whether this
/// node's catalog lags behind.
#[derive(Default)]
pub(super) struct CatalogLag {
    permissions_version: AtomicU64,
    /// The catalog version that this node must catch up to, and when the leader reported it. Later reports are ignored
    /// until this node reaches that version. The time therefore shows how long this node has been behind.
    awaited: Mutex<Option<(u64, Instant)>>,
}

impl Catalog {
    /// Records how far the catalog has advanced on its leader, so that this node can tell whether its own copy lags.
    pub fn hear(&self, leader: CatalogProgress) {
        let lag = &self.shared.lag;
        let own = self.view().version();
        lag.permissions_version.fetch_max(leader.permissions_version, Relaxed);
        let mut awaited = lag.awaited.lock();
        if awaited.is_none_or(|(version, _)| version <= own) {
            *awaited = Some((leader.version, Instant::now()));
        }
    }

    /// Whether this node's catalog has been behind the leader's for longer than slow syncs can explain.
    pub fn lags(&self) -> bool {
        let awaited = *self.shared.lag.awaited.lock();
        let limit = self.timing().synced_response();
        awaited.is_some_and(|(version, since)| self.view().version() < version && since.elapsed() >= limit)
    }

    /// Waits until [`Catalog::view`] has every change of users and permissions that the leader has reported. Call this
    /// before each client request. It is cheap if no change is missing.
    ///
    /// # Errors
    /// This node does not catch up in time.
    pub async fn wait_for_permissions(&self) -> Result<(), CatalogLags> {
        let wanted = self.shared.lag.permissions_version.load(Relaxed);
        if self.shared.view.load().version() >= wanted {
            return Ok(());
        }
        let mut changed = self.changed();
        match timeout(
            self.timing().synced_response(),
            changed.wait_for(|version| *version >= wanted),
        )
        .await
        {
            Ok(Ok(_)) => Ok(()),
            _ => Err(CatalogLags),
        }
    }
}
