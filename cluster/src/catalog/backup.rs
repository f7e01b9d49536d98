//! What the catalog knows of the backup: its schedule, and the restores. The bucket's address and keys are not here.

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

/// How often the store is saved, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupSchedule {
    /// Milliseconds between two rounds, at least 1.
    pub every_ms: u64,
    /// Milliseconds that a restore reaches back.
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
    /// Chosen by the proposer. A repeated command does nothing.
    pub id: Uuid,
    /// Kafka's cluster id, if a migrator feeds the restore. Then `point_ms` is its start, and no other field is set.
    pub cluster: Option<String>,
    /// The full name of the topic in the backup. `None` for the whole store.
    pub topic: Option<String>,
    /// The number of the restore point's manifest.
    pub manifest: u64,
    /// Its checksum. The next leader may have been given another bucket.
    pub checksum: u32,
    /// The time of the restore point, in milliseconds since the epoch.
    pub point_ms: i64,
    /// If its round was partial: the later time of that round. The restore point has some records up to then.
    pub partial_ms: Option<i64>,
    /// No client has seen a leader epoch above this one.
    pub min_term: u64,
    /// All producers of the saved store have ids below this one.
    pub min_producer_id: i64,
    /// Whether the records of damaged objects are left out. Otherwise such an object ends the restore.
    pub skips_damaged: bool,
}

/// How far a restore is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreState {
    /// It runs, or waits for earlier ones.
    Running,
    /// Its topics are served.
    Done,
    /// Its topics were dropped, for this reason.
    Failed(String),
}

/// A restore that runs, or one of the last that have ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    /// What it reads.
    pub spec: RestoreSpec,
    /// While it runs: the id of each topic in the backup, and its id here. A migration has its id here twice.
    pub topics: Vec<(TopicId, TopicId)>,
    /// How far it is.
    pub state: RestoreState,
    /// What it does not bring back as it was.
    pub report: RestoreReport,
}

/// A change of the schedule or of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[allow(missing_docs)]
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
    /// Serves the topics of a restore. Adds the users, quotas and settings of `saved`, as far as they are missing.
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
    /// Changes a restore that a migrator feeds.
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

    /// The time of a recent complete restore point, in milliseconds since the epoch. The bucket may have later ones.
    pub fn noted_restore_point_ms(&self) -> Option<i64> {
        self.backup.noted_restore_point_ms
    }

    /// The schedule that was set last, or the default. It outlives a stop: a shorter `KEEP` would delete restore
    /// points.
    pub fn last_backup_schedule(&self) -> BackupSchedule {
        self.backup.schedule
    }

    /// The restores that run, and the last that have ended. The oldest first.
    pub fn restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.backup.restores.iter()
    }

    /// The restores that run, the oldest first.
    pub fn running_restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.restores().filter(|restore| restore.state == RestoreState::Running)
    }

    /// Those of them that read the bucket. They run one after another, and wait for no move.
    pub fn running_bucket_restores(&self) -> impl Iterator<Item = &Arc<Restore>> {
        self.running_restores().filter(|restore| restore.spec.cluster.is_none())
    }
}
