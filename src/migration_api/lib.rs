//! The requests of `POST /move`, by which the connector moves topics from Kafka into a store.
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
/// The largest request in bytes, as on the Kafka port.
pub const MAX_REQUEST_BYTES: usize = 100 << 20;

/// A request. Numbers of topics are [`MigratedTopic::id`]. The response is `null`, unless the request names another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MigrationRequest {
    /// Responds with a [`MigratedTopic`] for each topic that the database has from the cluster, hidden or finished.
    Status(MigrationScope),
    /// Changes nothing. Responds with the [`Findings`] of `Declare` and `Finish`.
    Plan(Source),
    /// Adds, changes or replaces hidden topics, and raises their starts. It ignores groups and ACLs. Responds with
    /// [`Findings`].
    Declare(Source),
    /// Stores the batches that follow. Responds with the end of the partition after each part.
    Write(Vec<WritePart>),
    /// Raises [`MigratedTopic::round_ms`] of hidden topics.
    NoteRound {
        /// The topics that the round has copied completely.
        topics: Vec<u64>,
        /// When it began, in milliseconds since the epoch.
        started_ms: i64,
    },
    /// Drops those of the topics that are hidden.
    Discard(Vec<u64>),
    /// Stores the positions. Then adds the grants and serves the topics, in one step. The topics must be declared with
    /// the same offsets, and stored up to their ends. Other hidden topics stay. Responds with [`Findings`].
    Finish(Source),
    /// Changes nothing. Responds with [`Findings`] about finished topics: positions behind Kafka's block, and other
    /// settings or missing grants differ.
    Compare(Source),
    /// Reads a hidden or finished topic. Responds with the partition's [`Bounds`], and batches.
    Read {
        /// The topic.
        topic: u64,
        /// The number of the partition.
        partition: u32,
        /// About 1 MiB of batches are read from here, or from the start if that is later. The first may begin earlier,
        /// and a batch may have no records. `None`: one batch with only the last record, if there is any.
        from: Option<i64>,
    },
}

/// From where to where topics move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MigrationScope {
    /// Kafka's cluster id.
    pub cluster: String,
    /// `<namespace>.<database>`. `None`: that of the member's `--kafka-database`, or else `main.main`.
    pub database: Option<String>,
}

/// What Kafka has. Except in `Compare`, the store skips the topics that are finished, and the positions in them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    /// From where to where it moves.
    pub scope: MigrationScope,
    /// When the migrator began to read this, in milliseconds since the epoch.
    pub started_ms: i64,
    /// The topics that move.
    pub topics: Vec<SourceTopic>,
    /// The positions in these topics, by the id of their group.
    pub groups: BTreeMap<String, Vec<SourceOffset>>,
    /// The ACLs that move.
    pub acls: Vec<SourceAcl>,
}

/// A topic in Kafka.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceTopic {
    /// Its name.
    pub name: String,
    /// Kafka's topic id, which the topic keeps if it is free. Nil if Kafka has none.
    pub uuid: Uuid,
    /// All its effective settings.
    pub settings: BTreeMap<String, String>,
    /// The start and the last stable offset of each partition.
    pub partitions: Vec<Bounds>,
    /// The hidden topic that the migrator has seen under this name. The request is stale if that is gone.
    pub known: Option<u64>,
    /// Whether `Declare` replaces the `known` topic by an empty one with a new id.
    pub starts_anew: bool,
}

/// The offsets of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// The first offset.
    pub start: i64,
    /// The offset after the last.
    pub end: i64,
}

/// A committed offset in Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct SourceOffset {
    pub topic: String,
    pub partition: u32,
    pub offset: i64,
    pub metadata: String,
}

/// An ACL, with the codes of Kafka's protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct SourceAcl {
    pub resource_type: i8,
    pub resource_name: String,
    pub pattern_type: i8,
    pub principal: String,
    pub host: String,
    pub operation: i8,
    pub permission: i8,
}

/// Consecutive offsets of a partition. Those without a record become gaps. The store skips what does not continue the
/// partition, so the migrator goes on from the end in the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WritePart {
    /// The hidden topic.
    pub topic: u64,
    /// The number of the partition.
    pub partition: u32,
    /// The first offset: the end of the partition.
    pub from: i64,
    /// The offset after the last. It must not exceed the declared end.
    pub to: i64,
    /// The size of its batches. They have Kafka's offsets, leader epoch 0 and no producer id.
    pub bytes: usize,
}

/// A topic that the store has from Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigratedTopic {
    /// The store's id of this copy. It is never used again.
    pub id: u64,
    /// Its name in Kafka.
    pub name: String,
    /// Kafka's topic id.
    pub uuid: Uuid,
    /// Whether clients see it.
    pub is_finished: bool,
    /// The start of its last complete round, or else of its first round, in milliseconds since the epoch.
    pub round_ms: i64,
    /// Its `delete.retention.ms` as of the last round, if it was compacted then.
    pub tombstone_ms: Option<u64>,
    /// The highest offsets that were declared. Once it is finished, they are Kafka's offsets at the cut-over.
    pub declared: Vec<Bounds>,
    /// The offsets of these partitions in the store.
    pub stored: Vec<Bounds>,
}

/// Lines for the operator. Each names its topic, group or ACL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// What prevents the migration, with the cure. If there is a line, the request has changed nothing.
    pub blocks: Vec<String>,
    /// What will differ from Kafka.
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

/// The first line of a body. Batches may be appended to it.
///
/// # Panics
/// If the value has no JSON encoding. All types of this crate have one.
pub fn encode(head: &impl Serialize) -> Vec<u8> {
    let mut body = serde_json::to_vec(head).expect("the keys of all maps are strings");
    body.push(b'\n');
    body
}

/// Splits a body into its first line and its batches.
///
/// # Errors
/// The line is not the expected JSON.
pub fn decode<T: DeserializeOwned>(mut body: Bytes) -> serde_json::Result<(T, Bytes)> {
    let newline = body.iter().position(|byte| *byte == b'\n');
    let line = body.split_to(newline.map_or(body.len(), |at| at + 1));
    Ok((serde_json::from_slice(&line)?, body))
}
