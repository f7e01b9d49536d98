//! Tells whether this node's catalog is behind that of the catalog's leader, which reports its versions.

use super::handle::Catalog;
use super::state::CatalogState;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A catalog lags if it lacks a change for this long. A working member gets one within a heartbeat.
const MAX_LAG: Duration = Duration::from_secs(5);

/// How long a request waits for a change of the users.
const PERMISSIONS_TIMEOUT: Duration = Duration::from_secs(5);

/// How far a copy of the catalog is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatalogProgress {
    /// See [`CatalogState::version`].
    pub version: u64,
    /// The version of the last change of users or their permissions.
    pub permissions_version: u64,
}

/// Rejected: this node does not know the current permissions. Another member may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this member's catalog lags behind, so it does not know the current permissions; use another member")]
pub struct CatalogLags;

/// What the leader has reported.
#[derive(Default)]
pub(super) struct CatalogLag {
    permissions_version: AtomicU64,
    /// The first version that this node lacked, and since when.
    awaited: Mutex<Option<(u64, Instant)>>,
}

impl CatalogState {
    /// How far this copy is.
    pub fn progress(&self) -> CatalogProgress {
        CatalogProgress {
            version: self.version(),
            permissions_version: self.permissions_version,
        }
    }
}

impl Catalog {
    /// Takes a report of the catalog's leader.
    pub fn hear(&self, leader: CatalogProgress) {
        let lag = &self.shared.lag;
        let own = self.view().version();
        lag.permissions_version.fetch_max(leader.permissions_version, Relaxed);
        let mut awaited = lag.awaited.lock();
        if awaited.is_none_or(|(version, _)| version <= own) {
            *awaited = Some((leader.version, Instant::now()));
        }
    }

    /// Whether this node has lacked a change for several seconds.
    pub fn lags(&self) -> bool {
        let awaited = *self.shared.lag.awaited.lock();
        awaited.is_some_and(|(version, since)| self.view().version() < version && since.elapsed() >= MAX_LAG)
    }

    /// Waits until [`Catalog::view`] has every change of users and permissions that the leader has reported. Call it
    /// before each request of a client. Cheap if there is none to wait for.
    ///
    /// # Errors
    /// That takes too long.
    pub async fn wait_for_permissions(&self) -> Result<(), CatalogLags> {
        let wanted = self.shared.lag.permissions_version.load(Relaxed);
        if self.shared.view.load().version() >= wanted {
            return Ok(());
        }
        let mut changed = self.changed();
        match timeout(PERMISSIONS_TIMEOUT, changed.wait_for(|version| *version >= wanted)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(CatalogLags),
        }
    }
}
