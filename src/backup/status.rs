//! What operators see of the backup. All times are milliseconds since the epoch.

use crate::Backup;
use crate::error::{Result, within};
use crate::history::History;
use crate::manifest::DroppedTopic;
use crate::messages::{BackupRequest, StatusQuery};
use metrics::BackupMetrics;
use std::time::Duration;

/// The backup is late after this many rounds without a complete point.
const LATE_ROUNDS: u64 = 12;
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// How the archiver and the running restore are doing.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Status {
    /// Of the last manifest that the archiver has confirmed or read.
    #[prost(message, required, tag = "1")]
    pub contents: Contents,
    /// Why the last round was not complete.
    #[prost(string, optional, tag = "2")]
    pub why: Option<String>,
    /// When this archiver began. Unset if none runs.
    #[prost(sint64, optional, tag = "3")]
    pub since_ms: Option<i64>,
    /// The age of the newest complete point, or else of the backup.
    #[prost(uint64, tag = "4")]
    pub lag_ms: u64,
    /// Whether the lag is above 12 rounds.
    #[prost(bool, tag = "5")]
    pub is_late: bool,
    /// A lost or damaged object whose records are not uploaded again yet.
    #[prost(string, optional, tag = "6")]
    pub damaged: Option<String>,
    /// Of the oldest restore that runs.
    #[prost(message, required, tag = "7")]
    pub restore: RestoreProgress,
}

/// A summary of a point.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Contents {
    /// The number of its manifest; 0 if there is no point.
    #[prost(uint64, tag = "1")]
    pub manifest: u64,
    /// How far back a restore reaches.
    #[prost(sint64, optional, tag = "2")]
    pub oldest_ms: Option<i64>,
    /// The point has all that was acknowledged before this time.
    #[prost(sint64, optional, tag = "3")]
    pub newest_ms: Option<i64>,
    /// The size of its records.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// The full names of its topics.
    #[prost(string, repeated, tag = "5")]
    pub topics: Vec<String>,
    /// The topics that only earlier points have.
    #[prost(message, repeated, tag = "6")]
    pub dropped: Vec<DroppedTopic>,
}

/// How far a restore is.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoreProgress {
    /// The size of its records.
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    /// The size of those that are stored.
    #[prost(uint64, tag = "2")]
    pub done_bytes: u64,
    /// Why it is repeating a step.
    #[prost(string, optional, tag = "3")]
    pub why: Option<String>,
}

impl Backup {
    /// The status on the catalog's leader, without the names of topics.
    ///
    /// # Errors
    /// That member does not answer within two seconds.
    pub async fn status(&self) -> Result<Status> {
        self.query_status(StatusQuery { has_topics: false }).await
    }

    /// Like [`Self::status`], with the names of topics.
    pub async fn status_with_topics(&self) -> Result<Status> {
        self.query_status(StatusQuery { has_topics: true }).await
    }

    async fn query_status(&self, query: StatusQuery) -> Result<Status> {
        within(
            STATUS_TIMEOUT,
            "the catalog's leader",
            self.ask_archiver(BackupRequest::Status(query)),
        )
        .await
    }

    /// The status on this member. It is empty unless the member leads the catalog, or has just lost that lead.
    pub fn local_status(&self) -> Status {
        let mut status = self.status.lock().clone();
        let saved_ms = status
            .contents
            .newest_ms
            .or(status.contents.oldest_ms)
            .or(status.since_ms);
        if let Some((saved_ms, schedule)) = saved_ms.zip(self.broker.catalog().view().backup_schedule()) {
            status.lag_ms = self.broker.now_ms().abs_diff(saved_ms);
            status.is_late = status.lag_ms > schedule.every_ms.saturating_mul(LATE_ROUNDS);
        }
        status
    }

    /// Reads the last point up to a time from the bucket, or else the newest. The backup may be another store's.
    ///
    /// # Errors
    /// There is no such point, or it can't be read.
    pub async fn contents(&self, at_ms: Option<i64>) -> Result<Contents> {
        let history = History::read(self.bucket()?).await?;
        let oldest_ms = history.newest.point.contents().oldest_ms;
        let contents = history.at(at_ms).await?.undamaged()?.contents();
        Ok(Contents { oldest_ms, ..contents })
    }

    /// The metrics, with their present values.
    pub fn metrics(&self) -> &BackupMetrics {
        let status = self.local_status();
        self.metrics.backup_lag_seconds.set((status.lag_ms / 1000) as i64);
        self.metrics.backup_late.set(status.is_late.into());
        &self.metrics
    }
}
