//! Continuous backup to a bucket, and restores from it. docs/internals/backup.md has the design and its reasons.
//!
//! The drawing shows the flow of data. The labels on the arrows are modules of this crate.
//!
//! ```text
//!   catalog's leader    ----------round---> members: upload what is new --> data/<n>-<random>
//!                          |
//!                          +--chain--> manifest/<n> --history--> restore point --restore--> ranges
//! ```
//!
//! The bucket is one more copy of every partition. It knows nothing of ranges or members.

mod bucket;
mod chain;
mod check;
mod cleanup;
mod declarations;
mod drops;
mod error;
mod expiry;
mod generated;
mod history;
mod inspect;
mod lags;
mod leader;
mod listing;
mod manifest;
mod messages;
mod mirror;
mod object;
mod pack;
mod peers;
mod provider;
mod proxy;
mod repair;
mod restore;
mod restore_point;
mod rewrites;
mod round;
mod scrub;
mod status;
mod upload;

pub use bucket::{NamePage, ObjectStorage, StoredObject, WriteMode};
pub use check::CheckReport;
pub use error::{BackupError, Result};
pub use generated::DroppedTopic;
pub use inspect::{SavedOffsets, find_saved};
pub use provider::open_bucket;
pub use restore::{RestorePlan, RestoreRequest, TopicRestore};
pub use status::{Contents, RestoreProgress, Status};

use broker::Broker;
use bucket::Bucket;
use futures::FutureExt;
use leader::Inbox;
use messages::SaveRequest;
use metrics::BackupMetrics;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::SYSTEM_RANGE;
use tokio::time::{sleep, timeout};

/// Pause before a step that failed is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// What to do if the store's data has diverged from its backup, for example after a forced recovery has lost records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfDiverged {
    /// Stop the backup, because it may have the only copy of some records.
    Refuse,
    /// Save the store as it is now. Earlier restore points are kept.
    Overwrite,
}

/// One member's part in the backup.
pub struct Backup {
    broker: Arc<Broker>,
    bucket: Option<Bucket>,
    metrics: BackupMetrics,
    inbox: Inbox,
    holds: upload::Holds,
    pack_size: Arc<pack::PackSize>,
    /// The status of the backup leader and of the restores that run on this member.
    status: Mutex<Status>,
}

impl Backup {
    /// Creates the backup, which serves other members' requests from now on. `storage` is `None` for a node without
    /// `--bucket`.
    pub fn new(broker: Arc<Broker>, storage: Option<Arc<dyn ObjectStorage>>) -> Arc<Self> {
        let metrics = BackupMetrics::default();
        let backup = Arc::new(Self {
            bucket: storage.map(|storage| Bucket::new(storage, metrics.clone())),
            inbox: Inbox::default(),
            holds: upload::Holds::default(),
            pack_size: Arc::default(),
            status: Mutex::default(),
            broker,
            metrics,
        });
        backup.serve_members();
        backup
    }

    /// Runs rounds and restores while this member leads the catalog, until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(
            leader::run(self.clone()).boxed(),
            restore::run(self.clone()).boxed(),
            self.holds.expire()
        );
    }

    /// Claims the bucket's prefix for this store, unless the store already owns it. Call this before the backup's
    /// schedule is stored in the catalog.
    ///
    /// # Errors
    /// The bucket can't be reached, belongs to another store, or does not enforce conditional writes.
    pub async fn claim(&self) -> Result<()> {
        chain::claim(self.bucket()?, &self.broker.catalog().view(), self.broker.now_ms()).await
    }

    /// Waits until all earlier writes are in the bucket. Returns the time of that restore point, in milliseconds since
    /// the epoch.
    ///
    /// # Errors
    /// The backup is off or has stopped, or no round was complete within 30 s.
    pub async fn save(&self, if_diverged: IfDiverged) -> Result<i64> {
        let request = SaveRequest {
            overwrites: if_diverged == IfDiverged::Overwrite,
        };
        self.save_within(self.broker.timing().request(), request).await
    }

    async fn save_within(&self, limit: Duration, request: SaveRequest) -> Result<i64> {
        let mut why = "the round is still running".to_owned();
        let attempts = async {
            loop {
                match self.call_backup_leader(request).await {
                    Err(BackupError::Unavailable(reason)) => why = reason,
                    result => return result,
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let result = timeout(limit, attempts).await;
        result
            .map_err(|_| BackupError::Unavailable(format!("no restore point was complete within {limit:?}: {why}")))?
    }

    fn bucket(&self) -> Result<&Bucket> {
        let missing = || {
            BackupError::Invalid(format!(
                "{} was started without --bucket",
                self.name_of(self.broker.node())
            ))
        };
        self.bucket.as_ref().ok_or_else(missing)
    }

    fn store_id(&self) -> String {
        self.broker.catalog().view().store().unwrap_or_default().to_string()
    }

    fn leads_catalog(&self) -> bool {
        self.broker
            .routes()
            .table()
            .range(SYSTEM_RANGE)
            .is_some_and(|leader| leader.serves_here)
    }

    /// Waits until `find` returns `Some`. `find` is called again after each change of the catalog or of a range's
    /// leader.
    async fn wait_for<T>(&self, find: impl Fn() -> Option<T>) -> T {
        let mut catalog = self.broker.catalog().changed();
        let mut routes = self.broker.routes().changed();
        loop {
            if let Some(found) = find() {
                return found;
            }
            // `changed` can't fail here, because the broker keeps the senders of both watch channels alive.
            tokio::select! {
                _ = catalog.changed() => {}
                _ = routes.changed() => {}
            }
        }
    }
}

/// Runs work that reads the disk or takes much CPU time on a blocking thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    storage::threads::blocking(work)
        .await
        .map_err(BackupError::unavailable)?
}
