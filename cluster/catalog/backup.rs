//! The catalog's state of the backup: the schedule and the restores. The bucket's address and credentials are not in
//! the catalog.

use super::command::CatalogCommand;
use super::group_settings::GroupSettings;
use super::migration::MigrationCommand;
use super::model::Scope;
use super::queues::Queue;
use super::restore_report::RestoreReport;
use super::state::{CatalogState, KeptTopic, SavedCatalog};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::TopicId;
use uuid::Uuid;

/// How often the store is backed up, and how long the backup keeps restore points.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupSchedule {
    /// Milliseconds between two backup rounds, at least 1. Each round saves what has changed since the previous round.
    pub every_ms: u64,
    /// How far back a restore can reach, in milliseconds.
    pub keep_ms: u64,
}

impl Default for BackupSchedule {
    fn default() -> Self {
        Self {
            every_ms: 5_000,
            keep_ms: 3 * 24 * 60 * 60 * 1000,
        }
    }
}

/// The parameters of a restore: which restore point and topic to read, and how to treat damaged objects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreSpec {
    /// The id of the restore, chosen by the proposer. A repeated command with the same id does nothing.
    pub id: Uuid,
    /// The id of the source Kafka cluster, if this is a migration from Kafka rather than a restore from the backup. Of
    /// the other fields, a migration uses only `id` and `point_ms`, which then holds the migration's start time.
    pub cluster: Option<String>,
    /// The full name of the topic in the backup. `None` for the whole store.
    pub topic: Option<String>,
    /// The number of the restore point's manifest.
    pub manifest: u64,
    /// The checksum of the restore point's manifest. A member that continues the restore after a failover uses it to
    /// verify that it reads the same manifest: that member may be configured with a different bucket.
    pub checksum: u32,
    /// The time of the restore point, in milliseconds since the epoch.
    pub point_ms: i64,
    /// Set if the restore point is incomplete, because its backup round saved only a part of the store. The value is
    /// the time of that round, in milliseconds since the epoch. Records written after the restore point's time
    /// (`point_ms`) and before that round may be missing.
    pub partial_ms: Option<i64>,
    /// An upper bound on the leader epochs that clients of the backed-up store have seen. Ranges with restored
    /// partitions raise their terms above it, because clients ignore a leader with a lower epoch.
    pub min_term: u64,
    /// All producer ids of the backed-up store are below this value. After the restore, new ids start at or above it,
    /// so that none is reused.
    pub min_producer_id: i64,
    /// Whether the restore leaves out the records of damaged objects in the bucket. If false, such an object makes the
    /// restore fail.
    pub skips_damaged: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreState {
    /// The restore is running, or waits for earlier restores.
    Running,
    /// The restore is complete, and its topics are served.
    Done,
    /// The restore has failed for the given reason, and its topics were dropped.
    Failed(String),
}

/// A restore that is running, or has ended recently.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    pub spec: RestoreSpec,
    /// While the restore runs, one pair for each topic: its id in the backup, and its id in this store. A migration
    /// from Kafka has no backup, and uses the id in this store for both.
    pub topics: Vec<(TopicId, TopicId)>,
    pub state: RestoreState,
    /// How the restored data differs from the data in the backup.
    pub report: RestoreReport,
}

/// A change to the catalog's state of the backup or of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BackupCommand {
    /// Records in the catalog that the backup has a complete restore point for this time, in milliseconds since the
    /// epoch.
    #[serde(rename = "note_point")]
    NoteRestorePoint(i64),
    /// Starts, changes or stops the backup.
    Schedule(Option<BackupSchedule>),
    /// Starts a restore: declares the namespaces, databases and topics of the backed-up catalog `saved`. The topics
    /// stay hidden from clients until the restore finishes.
    BeginRestore {
        spec: RestoreSpec,
        saved: SavedCatalog,
        report: RestoreReport,
    },
    /// Records in the report of restore `id` that some offsets are lost, because the objects with their records are
    /// damaged in the bucket. The restore proposes this command before it skips those offsets.
    SkipDamaged { id: Uuid, report: RestoreReport },
    /// Starts serving the topics of a restore. `saved` is the catalog from the backup. Its users, quotas and settings
    /// are added if this store lacks them.
    FinishRestore {
        id: Uuid,
        saved: SavedCatalog,
        /// The queues of the restored topics. Each queue restarts at the first record that it had not finished when it
        /// was backed up.
        queues: Vec<Queue>,
        /// The group settings to restore, keyed by group scope and group id. The namespace and database ids in the
        /// scopes are already translated from the backup's ids to this store's.
        groups: Vec<((Scope, String), GroupSettings)>,
        report: RestoreReport,
    },
    /// Ends a restore, and drops its topics.
    AbortRestore { id: Uuid, why: String },
    /// Stops keeping these dropped topics for the backup (see [`KeptTopic`]), so that their ranges delete their logs.
    Release(BTreeSet<TopicId>),
    /// Changes a migration from Kafka, which the catalog tracks as a restore.
    #[serde(rename = "move_in")]
    Migration(MigrationCommand),
}

impl From<BackupCommand> for CatalogCommand {
    fn from(command: BackupCommand) -> Self {
        Self::Backup(Box::new(command))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct BackupState {
    pub(super) is_on: bool,
    #[serde(rename = "noted_point_ms")]
    pub(super) noted_restore_point_ms: Option<i64>,
    pub(super) schedule: BackupSchedule,
    pub(super) restores: Vec<Arc<Restore>>,
    pub(super) kept: OrdMap<TopicId, Arc<KeptTopic>>,
}

impl CatalogState {
    /// The schedule of the backup; `None` if it is off.
    pub fn backup_schedule(&self) -> Option<BackupSchedule> {
        self.backup.is_on.then_some(self.backup.schedule)
    }

    /// The time of a recent complete restore point, in milliseconds since the epoch. The bucket may have later restore
    /// points.
    pub fn noted_restore_point_ms(&self) -> Option<i64> {
        self.backup.noted_restore_point_ms
    }

    /// The backup schedule that was set last, even if the backup is off now, or the default if none was ever set. A
    /// backup that is turned on again continues with this schedule, because the default might have a shorter retention
    /// (`KEEP`) and so delete restore points.
    pub fn last_backup_schedule(&self) -> BackupSchedule {
        self.backup.schedule
    }

    /// The running and the recently ended restores, the oldest first.
    pub fn restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.backup.restores.iter()
    }

    /// The restores in progress, the oldest first.
    pub fn running_restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.restores().filter(|restore| restore.state == RestoreState::Running)
    }

    /// The running restores from the backup's bucket, which excludes migrations from Kafka. These restores run one
    /// after another, and do not wait for migrations.
    pub fn running_bucket_restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.running_restores().filter(|restore| restore.spec.cluster.is_none())
    }
}
