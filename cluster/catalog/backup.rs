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
    /// Milliseconds between two rounds, at least 1.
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

/// What a restore reads, and how.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreSpec {
    /// The id of the restore, chosen by the proposer. A repeated command with the same id does nothing.
    pub id: Uuid,
    /// Kafka's cluster id, if the restore is a migration from Kafka. `point_ms` is then the start of the migration, and
    /// the remaining fields except `id` are unset.
    pub cluster: Option<String>,
    /// The full name of the topic in the backup. `None` for the whole store.
    pub topic: Option<String>,
    /// The number of the restore point's manifest.
    pub manifest: u64,
    /// The checksum of the manifest. It identifies the restore point, because the next backup leader may be configured
    /// with another bucket.
    pub checksum: u32,
    /// The time of the restore point, in milliseconds since the epoch.
    pub point_ms: i64,
    /// Set if the restore point comes from a partial backup round: the time of that round, which is later than
    /// `point_ms`. The restore point contains some records up to this time.
    pub partial_ms: Option<i64>,
    /// An upper bound on the leader epochs that clients of the saved store have seen.
    pub min_term: u64,
    /// An exclusive upper bound on the producer ids of the saved store.
    pub min_producer_id: i64,
    /// Whether the records of damaged objects are left out. Otherwise such an object ends the restore.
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
    /// While the restore runs: each topic's id in the backup, and its id in this store. For a migration, both values
    /// are the id in this store.
    pub topics: Vec<(TopicId, TopicId)>,
    pub state: RestoreState,
    /// How the restored state differs from the saved state.
    pub report: RestoreReport,
}

/// A change of the schedule or of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BackupCommand {
    /// Notes the time of a complete restore point, in milliseconds since the epoch.
    #[serde(rename = "note_point")]
    NoteRestorePoint(i64),
    /// Starts, changes or stops the backup.
    Schedule(Option<BackupSchedule>),
    /// Declares the namespaces, databases and topics of `saved`. The topics are not served yet.
    BeginRestore {
        spec: RestoreSpec,
        saved: SavedCatalog,
        report: RestoreReport,
    },
    /// Notes the offsets of damaged objects, before the restore fills them with gaps.
    SkipDamaged { id: Uuid, report: RestoreReport },
    /// Starts serving the topics of a restore. Adds the users, quotas and settings of `saved` that this store lacks.
    FinishRestore {
        id: Uuid,
        saved: SavedCatalog,
        /// The queues of the restored topics. They begin with their first unfinished records.
        queues: Vec<Queue>,
        /// The settings of groups, by their group scopes in this store.
        groups: Vec<((Scope, String), GroupSettings)>,
        report: RestoreReport,
    },
    /// Ends a restore, and drops its topics.
    AbortRestore { id: Uuid, why: String },
    /// Lets the ranges delete these [kept topics](KeptTopic).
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

    /// The schedule that was set last, or the default. The schedule is kept while the backup is off, because a restart
    /// with a shorter `KEEP` would delete restore points.
    pub fn last_backup_schedule(&self) -> BackupSchedule {
        self.backup.schedule
    }

    /// The running and the recently ended restores, the oldest first.
    pub fn restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.backup.restores.iter()
    }

    /// The restores that run, the oldest first.
    pub fn running_restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.restores().filter(|restore| restore.state == RestoreState::Running)
    }

    /// The running restores that read from the bucket. They run one after another, and do not wait for migrations.
    pub fn running_bucket_restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.running_restores().filter(|restore| restore.spec.cluster.is_none())
    }
}
