//! What the catalog knows of topics that move in from Kafka. docs/internals/move-in.md has the design.

use super::backup::BackupCommand;
use super::command::{CatalogCommand, TopicSpec};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use storage::ids::TopicId;
use uuid::Uuid;

/// Where a topic comes from. It is part of the topic's row, so it is charged with the topic and ends with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KafkaSource {
    /// Kafka's cluster id.
    pub cluster: String,
    /// Kafka's topic id.
    pub uuid: Uuid,
    /// The start of the last complete round, or else of the first round, in milliseconds since the epoch.
    pub round_ms: i64,
    /// The highest start and end that a migrator has declared for each partition. No migrator trims or writes beyond
    /// them.
    pub offsets: Vec<Range<i64>>,
}

/// A topic as a round of a migrator has found it in Kafka.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigratingTopic {
    /// Its namespace, database and name in the store.
    pub path: [String; 3],
    /// Its settings. No default retention applies.
    pub spec: TopicSpec,
    /// Where it comes from.
    pub source: KafkaSource,
    /// The hidden topic that must have this name, if the migrator has seen one.
    pub known: Option<TopicId>,
    /// Whether an empty topic replaces the `known` one.
    pub starts_anew: bool,
    /// A random id: for a new restore, and for a new topic that can't have Kafka's id.
    pub spare_uuid: Uuid,
    /// The proposer's clock, milliseconds since the epoch.
    pub now_ms: i64,
}

/// A change of hidden topics. Those from one cluster belong to one restore, which ends with the last of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[allow(missing_docs)]
pub enum MigrationCommand {
    /// Adds, changes or replaces a topic.
    Declare(Box<MigratingTopic>),
    /// Raises [`KafkaSource::round_ms`].
    NoteRound { topic: TopicId, started_ms: i64 },
    /// Drops a topic.
    Discard(TopicId),
    /// Serves a topic whose partitions have these offsets. It is refused if other offsets were declared meanwhile.
    Finish { topic: TopicId, offsets: Vec<Range<i64>> },
}

impl From<MigrationCommand> for CatalogCommand {
    fn from(command: MigrationCommand) -> Self {
        BackupCommand::Migration(command).into()
    }
}
