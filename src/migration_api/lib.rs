//! The requests of `POST /move`, by which the connector migrates topics from Kafka into a store.
//!
//! The body of a request or a response is one line of JSON, followed by record batches if it has any. Every request may
//! be repeated, at any member. docs/internals/move-in.md has the design.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
pub use uuid::Uuid;

/// The URL path of migration requests on the HTTP port.
pub const PATH: &str = "/move";
/// The maximum size of a request in bytes. The Kafka port has the same limit.
pub const MAX_REQUEST_BYTES: usize = 100 << 20;

/// A request of the migrator. A `u64` that names a topic is its [`MigratedTopic::id`]. The response is `null`, unless
/// the variant's documentation says otherwise.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MigrationRequest {
    /// Responds with a [`MigratedTopic`] for each topic that is being migrated, or was migrated, from the given Kafka
    /// cluster to the given database.
    Status(MigrationScope),
    /// A dry run, which changes nothing. Responds with the [`Findings`] that `Declare` and `Finish` would report.
    Plan(Source),
    /// Creates, changes or replaces the topics to migrate, and raises their log starts to Kafka's. The topics stay
    /// hidden from clients until `Finish`. Ignores groups and ACLs. Responds with [`Findings`].
    Declare(Source),
    /// Stores the record batches in the request's body. Responds with one offset for each `WritePart`: the log end of
    /// its partition after the write.
    Write(Vec<WritePart>),
    /// Records that the migrator has completed a round of copying some topics. This raises the
    /// [`MigratedTopic::round_ms`] of these topics.
    NoteRound {
        /// The ids of the topics that the migrator has copied completely in this round of copying.
        topics: Vec<u64>,
        /// When the migrator began this round of copying, in milliseconds since the epoch.
        started_ms: i64,
    },
    /// Cancels the migration of the topics with these ids, and drops them. Topics whose migration is finished are kept.
    Discard(Vec<u64>),
    /// Completes the migration of the given topics. First stores the committed offsets. Then, in one step, adds the
    /// grants and makes the topics visible to clients. An earlier `Declare` must have named the same start and end
    /// offsets, and all records up to these ends must be stored. Topics that the request does not list stay hidden.
    /// Responds with [`Findings`].
    Finish(Source),
    /// Compares fully migrated topics with their originals in Kafka, and changes nothing. Responds with [`Findings`]:
    /// `blocks` lists committed offsets that are behind Kafka's, and `differs` lists different settings and missing
    /// grants.
    Compare(Source),
    /// Reads a partition of a migrated topic, even if the topic is still hidden from clients. Responds with the
    /// partition's [`Bounds`], followed by record batches.
    Read {
        /// The topic's [`MigratedTopic::id`].
        topic: u64,
        partition: u32,
        /// The offset to read from, raised to the log start if it is lower. About 1 MiB of batches is returned. The
        /// first batch may begin before this offset, and a batch may have no records. `None` requests one batch with
        /// only the partition's last record, if there is one.
        from: Option<i64>,
    },
    /// Reads many partitions like `Read`. For each part, the response has the partition's [`Bounds`] and the size of
    /// its batches. It ends early after about 8 MiB of batches, but covers at least the first part.
    ReadMany(Vec<ReadPart>),
}

/// One partition of a `ReadMany` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadPart {
    /// The topic's [`MigratedTopic::id`].
    pub topic: u64,
    pub partition: u32,
    pub position: ReadPosition,
}

/// Which records of a partition to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadPosition {
    /// One batch with only the first record, if there is one.
    First,
    /// One batch with only the last record, if there is one.
    Last,
    /// Whole batches, beginning with the one that has this offset.
    From(i64),
}

/// The Kafka cluster that topics are migrated from, and the database that they are migrated to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigrationScope {
    /// Kafka's cluster id.
    pub cluster: String,
    /// The destination, as `<namespace>.<database>`. `None` means the member's `--kafka-database`, or else `main.main`.
    pub database: Option<String>,
}

/// The topics, committed offsets and ACLs that the migrator has read from Kafka. Except in a `Compare` request, the
/// store ignores the topics whose migration is already finished, and their committed offsets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    pub scope: MigrationScope,
    /// When the migrator began to read this state from Kafka, in milliseconds since the epoch.
    pub started_ms: i64,
    /// The topics to migrate.
    pub topics: Vec<SourceTopic>,
    /// The committed offsets in the topics to migrate, by group id.
    pub groups: BTreeMap<String, Vec<SourceOffset>>,
    /// The ACLs to migrate.
    pub acls: Vec<SourceAcl>,
}

/// A topic in Kafka.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceTopic {
    pub name: String,
    /// Kafka's topic id, or nil if Kafka has none. The migrated topic keeps this id unless the store already uses it.
    pub uuid: Uuid,
    /// All effective settings of the topic in Kafka.
    pub settings: BTreeMap<String, String>,
    /// The names of the settings that the topic does not inherit from Kafka's broker. If they are given, `Plan`
    /// compares the other settings with the store's defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_settings: Option<BTreeSet<String>>,
    /// The log start and the last stable offset of each partition.
    pub partitions: Vec<Bounds>,
    /// The store's id of the partly copied topic, if the migrator knows of such a copy. If the store no longer has a
    /// topic with this id, the request fails with `MigrationError::Stale`.
    pub known: Option<u64>,
    /// Whether to restart this topic's migration. If true, the `Declare` request replaces the partly copied topic
    /// (`known` is its id) with an empty topic that has a new id.
    pub starts_anew: bool,
}

/// The span of offsets in a partition, from `start` up to but not including `end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// The first offset.
    pub start: i64,
    /// The offset after the last record.
    pub end: i64,
}

/// A committed offset in Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceOffset {
    pub topic: String,
    pub partition: u32,
    /// May be negative, such as -2 after a reset to the earliest offset.
    pub offset: i64,
    pub metadata: String,
}

/// An ACL, with the codes of Kafka's protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SourceAcl {
    pub resource_type: i8,
    pub resource_name: String,
    pub pattern_type: i8,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

/// One part of a `Write` request: consecutive offsets of one partition. Offsets without a record become gaps. The store
/// skips batches that do not begin at the partition's log end. The response has the log end, from which the migrator
/// must continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WritePart {
    /// The [`MigratedTopic::id`] of the topic to write to. Its migration must not be finished yet.
    pub topic: u64,
    pub partition: u32,
    /// The first offset that this write covers. It must be the partition's current log end.
    pub from: i64,
    /// The offset after the last one that this write covers. It must not exceed the end offset that `Declare` has set
    /// for the partition.
    pub to: i64,
    /// The total size of this partition's batches in the request's body. The batches keep the offsets that they had in
    /// Kafka. They have leader epoch 0 and no producer id.
    pub bytes: usize,
}

/// The status of a topic that the store has migrated, or is migrating, from Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigratedTopic {
    /// The store's id of the topic. An id is never reused.
    pub id: u64,
    /// The topic's name in Kafka.
    pub name: String,
    /// Kafka's topic id.
    pub uuid: Uuid,
    /// Whether the migration of the topic is finished, so that clients see the topic.
    pub is_finished: bool,
    /// When the migrator began its last complete round of copying this topic, in milliseconds since the epoch. Until a
    /// round is complete, this is the start of the first round.
    pub round_ms: i64,
    /// The topic's `delete.retention.ms` in Kafka, as of the last round of copying. `None` if the topic was not
    /// compacted then.
    pub tombstone_ms: Option<u64>,
    /// For each partition, the highest start and end offsets that the migrator has reported from Kafka with `Declare`.
    /// Once the migration is finished, they are Kafka's offsets at the cut-over.
    pub declared: Vec<Bounds>,
    /// The log start and the log end that the store currently has, for each partition that the migrator has declared.
    pub stored: Vec<Bounds>,
}

/// Messages for the operator about a migration. Each message names its topic, group or ACL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The problems that prevent the migration, each with its fix. If there is any, the request has changed nothing.
    pub blocks: Vec<String>,
    /// The ways in which the store will differ from Kafka. They do not prevent the migration.
    pub differs: Vec<String>,
}

/// Why a request has failed. As for the other HTTP endpoints, the response is a JSON object with the message in its
/// field `error`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MigrationError {
    /// Status 400: the request fails until an operator changes something.
    #[error("{0}")]
    Invalid(String),
    /// Status 409: another migrator or `CANCEL RESTORE` has changed the migration. Read the status again.
    #[error("{0}")]
    Stale(String),
    /// Status 503: the request may have been applied. Repeat it.
    #[error("{0}")]
    Unavailable(String),
}

/// Encodes `head` as the JSON line that begins a body. The caller may append batches.
///
/// # Panics
/// If the value has no JSON encoding. All types of this crate have one.
pub fn encode(head: &impl Serialize) -> Vec<u8> {
    let mut body = serde_json::to_vec(head).expect("the keys of all maps are strings");
    body.push(b'\n');
    body
}

/// Splits an HTTP body into its first line, which is decoded as JSON, and the record batches that follow it.
///
/// # Errors
/// The first line is not the expected JSON.
pub fn decode<T: DeserializeOwned>(mut body: Bytes) -> serde_json::Result<(T, Bytes)> {
    let newline = body.iter().position(|byte| *byte == b'\n');
    let line = body.split_to(newline.map_or(body.len(), |at| at + 1));
    Ok((serde_json::from_slice(&line)?, body))
}
