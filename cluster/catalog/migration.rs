//! The catalog's state of topics that are migrated from Kafka. docs/internals/move-in.md has the design.

use super::backup::BackupCommand;
use super::command::{CatalogCommand, TopicSpec};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use storage::ids::TopicId;
use uuid::Uuid;

/// The Kafka topic that a migrated topic is copied from. This value is stored in the topic's catalog row, so it counts
/// against the tenant's share of the catalog, and is dropped with the topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KafkaSource {
    /// Kafka's cluster id.
    pub cluster: String,
    /// Kafka's topic id.
    pub uuid: Uuid,
    /// When the migrator began its last completed round of copying this topic from Kafka, in milliseconds since the
    /// epoch. Until a round completes, this is the start of the first round.
    pub round_ms: i64,
    /// For each partition, the highest start offset and end offset that any migrator has seen in Kafka and recorded
    /// here. They bound what migrators may do to the copy: delete only records below the start, and write only records
    /// below the end.
    pub offsets: Vec<Range<i64>>,
}

/// A Kafka topic to migrate, with its settings and offsets. The migrator reads these from Kafka for each round of
/// copying.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigratingTopic {
    /// The topic's namespace, database and name in the store.
    pub path: [String; 3],
    /// The topic's settings. The default retention of the namespace or store does not apply.
    pub spec: TopicSpec,
    pub source: KafkaSource,
    /// The id of the partly migrated topic that has this name in the store, as the migrator last saw it. `None` if it
    /// saw no such topic. The command is refused if the name no longer belongs to that topic.
    pub known: Option<TopicId>,
    /// Whether to start the migration of this topic again: the partly migrated topic `known` is dropped, and replaced
    /// by an empty topic.
    pub starts_anew: bool,
    /// A random id from the proposer. It becomes the topic's uuid if the one from Kafka is zero or already taken. It
    /// becomes the migration's id (`RestoreSpec::id`) if no migration from this Kafka cluster is running yet.
    pub spare_uuid: Uuid,
    /// The time at which the command was proposed, on the proposing node's clock, in milliseconds since the epoch.
    pub now_ms: i64,
}

/// A change of a topic that is being migrated from Kafka, and is still hidden from clients. The catalog tracks all
/// topics from one Kafka cluster as one restore, which ends when its last topic is finished or discarded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MigrationCommand {
    /// Declares a topic to migrate, hidden from clients. If it exists already, updates its settings and offsets, or
    /// replaces it with an empty topic.
    Declare(Box<MigratingTopic>),
    /// Records that the migrator has completed a round of copying this topic, begun at `started_ms`.
    NoteRound { topic: TopicId, started_ms: i64 },
    /// Abandons the migration of a topic, and drops the partly copied topic.
    Discard(TopicId),
    /// Completes the migration of a topic, and makes it visible to clients. `offsets` has the start and end offset of
    /// each partition. The command is refused if the catalog has recorded different offsets, for example from another
    /// migrator.
    Finish { topic: TopicId, offsets: Vec<Range<i64>> },
}

impl From<MigrationCommand> for CatalogCommand {
    fn from(command: MigrationCommand) -> Self {
        BackupCommand::Migration(command).into()
    }
}
