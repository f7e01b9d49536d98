//! The requests of `POST /move`, by which the connector migrates topics from Kafka into a store.
//!
//! The body of a request or a response is one line of JSON, followed by record batches if it has any. Every request may
//! be repeated, at any member. docs/internals/move-in.md has the design.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
pub use uuid::Uuid;

/// The route on the HTTP port.
pub const PATH: &str = "/move";
/// The maximum size of a request in bytes. The Kafka port has the same limit.
pub const MAX_REQUEST_BYTES: usize = 100 << 20;

/// A request of the migrator. A `u64` that names a topic is its [`MigratedTopic::id`]. The response is `null`, unless
/// the variant's documentation says otherwise.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MigrationRequest {
    /// Responds with a [`MigratedTopic`] for each topic that the database has from the cluster, hidden or finished.
    Status(MigrationScope),
    /// Changes nothing. Responds with the [`Findings`] of `Declare` and `Finish`.
    Plan(Source),
    /// Adds, changes or replaces hidden topics, and raises their log starts. Ignores groups and ACLs. Responds with
    /// [`Findings`].
    Declare(Source),
    /// Stores the batches that follow the JSON line. Responds with the partition's log end after each part.
    Write(Vec<WritePart>),
    /// Raises [`MigratedTopic::round_ms`] of hidden topics.
    NoteRound {
        /// The topics that the round has copied completely.
        topics: Vec<u64>,
        /// When the round began, in milliseconds since the epoch.
        started_ms: i64,
    },
    /// Drops the listed topics that are still hidden.
    Discard(Vec<u64>),
    /// Stores the committed offsets. Then adds the grants and makes the topics visible, in one step. The topics must be
    /// declared with the offsets in this request, and stored up to their ends. Other hidden topics stay hidden.
    /// Responds with [`Findings`].
    Finish(Source),
    /// Changes nothing. Responds with [`Findings`] about finished topics. Committed offsets that are behind Kafka's are
    /// listed in `blocks`. Different settings and missing grants are listed in `differs`.
    Compare(Source),
    /// Reads a hidden or finished topic. Responds with the partition's [`Bounds`], and batches.
    Read {
        /// The topic's [`MigratedTopic::id`].
        topic: u64,
        partition: u32,
        /// The offset from which about 1 MiB of batches is read, or from the log start if that is later. The first
        /// batch may begin earlier, and a batch may have no records. `None` requests one batch with only the
        /// partition's last record, if there is one.
        from: Option<i64>,
    },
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

/// The topics, committed offsets and ACLs that the migrator has read from Kafka. Except in `Compare`, the store ignores
/// finished topics and their committed offsets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    pub scope: MigrationScope,
    /// When the migrator began to read this state from Kafka, in milliseconds since the epoch.
    pub started_ms: i64,
    /// The topics to migrate.
    pub topics: Vec<SourceTopic>,
    /// The committed offsets in `topics`, by group id.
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
    /// The log start and the last stable offset of each partition.
    pub partitions: Vec<Bounds>,
    /// The id of the hidden topic that the migrator has seen under this name. The request is stale if that topic no
    /// longer exists.
    pub known: Option<u64>,
    /// Whether `Declare` replaces the `known` topic by an empty topic with a new id.
    pub starts_anew: bool,
}

/// The offsets of a partition.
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
/// skips batches that do not continue the partition, so the migrator continues from the log end in the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WritePart {
    /// The [`MigratedTopic::id`] of the hidden topic.
    pub topic: u64,
    pub partition: u32,
    /// The part's first offset, which must be the partition's current log end.
    pub from: i64,
    /// The offset after the part's last offset. It must not exceed the partition's declared end.
    pub to: i64,
    /// The bytes of the part's batches. The batches have Kafka's offsets, leader epoch 0 and no producer id.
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
    /// When the topic's last complete round of copying began, or else its first round, in milliseconds since the epoch.
    pub round_ms: i64,
    /// The topic's `delete.retention.ms` as of the last round. `None` if the topic was not compacted then.
    pub tombstone_ms: Option<u64>,
    /// The highest offsets that were declared for each partition. Once the topic is finished, they are Kafka's offsets
    /// at the cut-over.
    pub declared: Vec<Bounds>,
    /// The offsets that the store has in each declared partition.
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

/// Why a request has failed. As on other routes, the response is JSON with the text in `error`.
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

/// Splits a body into its decoded JSON line and its batches.
///
/// # Errors
/// The line is not the expected JSON.
pub fn decode<T: DeserializeOwned>(mut body: Bytes) -> serde_json::Result<(T, Bytes)> {
    let newline = body.iter().position(|byte| *byte == b'\n');
    let line = body.split_to(newline.map_or(body.len(), |at| at + 1));
    Ok((serde_json::from_slice(&line)?, body))
}
