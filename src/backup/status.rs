//! The status of the backup, as operators see it. All times are milliseconds since the epoch.

use crate::Backup;
use crate::error::{Result, within};
use crate::generated::StatusQuery;
pub use crate::generated::{Contents, RestoreProgress, Status};
use crate::history::History;
use cluster::catalog::BackupCommand;
use metrics::BackupMetrics;
use std::time::Duration;

/// The backup is late after this many rounds without a complete restore point.
const LATE_ROUNDS: u64 = 12;
/// The limit on work that may be skipped: the status in a health report, and the note of a restore point.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// A new backup leader has this many milliseconds for its first backup round before the status may report the backup as
/// late. An idle store writes no manifests, so its backup looks outdated until that round ends. A failed round ends
/// this grace period.
const FIRST_ROUND_MS: u64 = 2_000;
/// The catalog stores the time of the last restore point. While backup rounds succeed, that value is updated only once
/// it is this many milliseconds out of date.
const NOTE_AFTER_MS: u64 = 600_000;
/// The catalog stores the time of the last restore point. While backup rounds fail, the stored time is updated if it
/// differs from the real one by at least this many milliseconds.
const NOTE_AFTER_FAILURE_MS: u64 = 2_000;

impl Backup {
    /// Asks the catalog's leader for the status of the backup. The status leaves out the names of topics.
    ///
    /// # Errors
    /// The catalog's leader does not respond within two seconds.
    pub async fn status(&self) -> Result<Status> {
        self.query_status(StatusQuery { has_topics: false }, STATUS_TIMEOUT)
            .await
    }

    /// Like [`Self::status`], but waits for a paused leader, and the result also includes the names of topics.
    pub async fn status_with_topics(&self) -> Result<Status> {
        let limit = self.broker.timing().response();
        self.query_status(StatusQuery { has_topics: true }, limit).await
    }

    async fn query_status(&self, query: StatusQuery, limit: Duration) -> Result<Status> {
        within(limit, "the catalog's leader", self.call_backup_leader(query)).await
    }

    /// The status on this member. It is empty unless the member leads the catalog, or has just lost that leadership.
    pub fn local_status(&self) -> Status {
        let mut status = self.status.lock().clone();
        let catalog = self.broker.catalog().view();
        if let Some((since_ms, schedule)) = status.since_ms.zip(catalog.backup_schedule()) {
            let now_ms = self.broker.now_ms();
            let known_ms = status.saved_ms.or(status.contents.oldest_ms);
            let saved_ms = known_ms
                .or_else(|| catalog.noted_restore_point_ms())
                .unwrap_or(since_ms);
            let has_tried = status.why.is_some() || now_ms.abs_diff(since_ms) > FIRST_ROUND_MS;
            status.lag_ms = now_ms.abs_diff(saved_ms);
            status.is_late = has_tried && status.lag_ms > schedule.every_ms.saturating_mul(LATE_ROUNDS);
        }
        status
    }

    /// Stores the time of the last restore point in the catalog, so that a later backup leader can report it even if it
    /// can't read the bucket.
    pub(crate) async fn note_restore_point(&self) {
        let (saved_ms, limit_ms) = match &*self.status.lock() {
            Status {
                saved_ms, why: None, ..
            } => (*saved_ms, NOTE_AFTER_MS),
            Status { saved_ms, .. } => (*saved_ms, NOTE_AFTER_FAILURE_MS),
        };
        let catalog = self.broker.catalog();
        let noted_ms = catalog.view().noted_restore_point_ms();
        if let Some(saved_ms) = saved_ms
            && noted_ms.is_none_or(|noted_ms| noted_ms.abs_diff(saved_ms) >= limit_ms)
            && self.leads_catalog()
        {
            // If this proposal fails, the next round repeats it.
            let _ = within(
                STATUS_TIMEOUT,
                "the catalog",
                catalog.propose(BackupCommand::NoteRestorePoint(saved_ms).into()),
            )
            .await;
        }
    }

    /// Reads the contents of the last restore point up to `at_ms`, or of the newest restore point if no time is given.
    /// The backup may belong to another store.
    ///
    /// # Errors
    /// There is no such restore point, or it can't be read.
    pub async fn contents(&self, at_ms: Option<i64>) -> Result<Contents> {
        let history = History::read(self.bucket()?).await?;
        let oldest_ms = history.newest.point.contents().oldest_ms;
        let contents = history.at(at_ms).await?.undamaged()?.contents();
        Ok(Contents { oldest_ms, ..contents })
    }

    /// The memory that the runs of the newest restore point take. 0 unless this member is the backup leader.
    pub fn index_bytes(&self) -> u64 {
        self.status.lock().contents.index_bytes()
    }

    /// Updates the gauges, and returns the metrics.
    pub fn metrics(&self) -> &BackupMetrics {
        let status = self.local_status();
        self.metrics.backup_lag_seconds.set((status.lag_ms / 1000) as i64);
        self.metrics.backup_late.set(status.is_late.into());
        self.metrics.backup_index_bytes.set(self.index_bytes() as i64);
        &self.metrics
    }
}
