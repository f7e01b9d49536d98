//! The catalog's state of topics that are migrated from Kafka. docs/internals/move-in.md has the design.

use super::backup::BackupCommand;
use super::command::{CatalogCommand, TopicSpec};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use storage::ids::TopicId;
use uuid::Uuid;

/// The Kafka topic that a migrated topic comes from. This value is part of the topic's row, so it is charged and
/// dropped with the topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KafkaSource {
    /// Kafka's cluster id.
    pub cluster: String,
    /// Kafka's topic id.
    pub uuid: Uuid,
    /// The start of the last complete round, or else of the first round, in milliseconds since the epoch.
    pub round_ms: i64,
    /// The highest start offset and end offset that a migrator has declared for each partition. No migrator trims or
    /// writes beyond these offsets.
    pub offsets: Vec<Range<i64>>,
}

/// A Kafka topic, as a migrator has found it in one round.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigratingTopic {
    /// The topic's namespace, database and name in the store.
    pub path: [String; 3],
    /// The topic's settings. The default retention of the namespace or store does not apply.
    pub spec: TopicSpec,
    pub source: KafkaSource,
    /// The id of the hidden topic that the migrator has seen under this name, if any. The command is refused if that
    /// topic no longer has the name.
    pub known: Option<TopicId>,
    /// Whether to replace the `known` topic with an empty topic.
    pub starts_anew: bool,
    /// A random id: for a new restore, and for a new topic that can't have Kafka's id.
    pub spare_uuid: Uuid,
    /// The proposer's clock, milliseconds since the epoch.
    pub now_ms: i64,
}

/// A change of the hidden topics of a migration. The topics from one Kafka cluster belong to one restore, which ends
/// when its last topic is finished or discarded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MigrationCommand {
    /// Adds, changes or replaces a topic.
    Declare(Box<MigratingTopic>),
    /// Raises [`KafkaSource::round_ms`].
    NoteRound { topic: TopicId, started_ms: i64 },
    /// Drops a topic.
    Discard(TopicId),
    /// Starts serving a migrated topic whose partitions have these offsets. The command is refused if other offsets
    /// were declared meanwhile.
    Finish { topic: TopicId, offsets: Vec<Range<i64>> },
}

impl From<MigrationCommand> for CatalogCommand {
    fn from(command: MigrationCommand) -> Self {
        BackupCommand::Migration(command).into()
    }
}
