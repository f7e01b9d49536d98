//! The rows of the catalog.

use super::cleanup::Cleanup;
use super::command::TopicSpec;
use super::grants::Grants;
use super::migration::KafkaSource;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::ids::{DatabaseId, NamespaceId, NodeId, PartitionId, RangeId, TopicId, UserId};
use storage::machine::LogIndex;
use uuid::Uuid;

/// When a write is acknowledged to the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Acknowledge {
    /// Durable on a majority of the range's voters.
    #[default]
    Majority,
    /// Durable on the leader.
    Leader,
}

/// A namespace: the unit of replication, of acknowledgement and of group coordination.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Namespace {
    /// Identity.
    pub id: NamespaceId,
    /// Name.
    pub name: String,
    /// Replication factor. `None`: the default.
    pub replication: Option<u8>,
    /// When its writes are acknowledged.
    pub acknowledge: Acknowledge,
    /// Milliseconds that its new topics keep their records. `None`: the store's default.
    pub default_retain_ms: Option<u64>,
    /// The range whose leader coordinates the namespace's groups and holds its reader positions.
    pub coordinator: RangeId,
}

/// A database within a namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Database {
    /// Identity.
    pub id: DatabaseId,
    /// The namespace it is in.
    pub namespace: NamespaceId,
    /// Name.
    pub name: String,
}

/// One incarnation of a topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Topic {
    /// Identity of this incarnation.
    pub id: TopicId,
    /// The topic id Kafka clients see (KIP-516); never zero.
    pub uuid: Uuid,
    /// The namespace it is in.
    pub namespace: NamespaceId,
    /// The database it is in.
    pub database: DatabaseId,
    /// Namespace name, kept here so that a full name needs no look-up.
    pub namespace_name: String,
    /// Database name.
    pub database_name: String,
    /// Name.
    pub name: String,
    /// The range of each partition, by partition number.
    pub partitions: Vec<RangeId>,
    /// The field by which TessariQL assigns messages to partitions.
    pub by: Option<String>,
    /// Messages older than this many milliseconds may be deleted; `None` keeps them.
    pub retain_ms: Option<u64>,
    /// A partition's bytes beyond this limit may be deleted; `None` keeps them.
    pub retain_bytes: Option<u64>,
    /// Largest batch accepted, in bytes as sent; `None` is the node's default.
    pub max_bytes: Option<u32>,
    /// Whether records carry the broker's append time (`message.timestamp.type`).
    pub log_append_time: bool,
    /// How far the timestamps of records may lie ahead of a member's clock, in milliseconds; `None` is the default.
    pub max_ahead_ms: Option<u64>,
    /// How far they may lie behind it; `None`: any time.
    pub max_behind_ms: Option<u64>,
    /// `min.insync.replicas` as set by the client. See [`CatalogState::min_in_sync`](super::CatalogState::min_in_sync).
    pub min_in_sync: Option<u8>,
    /// Whether the topic is compacted, and how.
    pub cleanup: Cleanup,
    /// The settings that Kafka clients have made, under Kafka's names, so that they read back as set. For display only:
    /// the fields above are in effect.
    pub kafka_configs: BTreeMap<String, String>,
    /// Time of its declaration, milliseconds since the epoch.
    pub created_ms: i64,
    /// The dropped topic of this name that clients continue from; `None` if none is remembered.
    pub previous: Option<PreviousTopic>,
    /// Set while a restore fills it. Its name is taken, but it can be found only by [`Self::id`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_restoring: bool,
    /// Set if it was restored from this store's backup. The backup then uses the saved objects for this topic, too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restored_from: Option<RestoreSource>,
    /// Set if it moves in from Kafka, or has done so.
    #[serde(rename = "moved_from", default, skip_serializing_if = "is_default")]
    pub migrated_from: Option<Arc<KafkaSource>>,
}

/// A topic in a restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSource {
    /// The number of the point's manifest.
    pub manifest: u64,
    /// The checksum of that manifest.
    pub checksum: u32,
    /// The id of the topic in the point.
    pub topic: TopicId,
}

/// A dropped topic whose clients continue with the next topic of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousTopic {
    /// Its identity.
    pub topic: TopicId,
    /// Producers with ids below this one may have written to the dropped topic; they continue their sequence numbers.
    pub producers: i64,
}

impl Topic {
    /// Replaces all settings. The partitions stay, because only the catalog's state can place them.
    pub(super) fn set_settings(&mut self, spec: TopicSpec) {
        // The pattern has no `..`, so that a new setting needs a decision here.
        TopicSpec {
            partitions: _,
            by: self.by,
            retain_ms: self.retain_ms,
            retain_bytes: self.retain_bytes,
            max_bytes: self.max_bytes,
            log_append_time: self.log_append_time,
            max_ahead_ms: self.max_ahead_ms,
            max_behind_ms: self.max_behind_ms,
            min_in_sync: self.min_in_sync,
            cleanup: self.cleanup,
            kafka_configs: self.kafka_configs,
        } = spec;
    }

    /// `<namespace>.<database>.<topic>`. It is unique, because only the last part may contain dots.
    pub fn full_name(&self) -> String {
        format!("{}.{}.{}", self.namespace_name, self.database_name, self.name)
    }
}

/// A data range: one Raft group of the pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RangeRow {
    /// Identity.
    pub id: RangeId,
    /// The initial voters, the same on every member that creates the range. Empty once the voters have changed: from
    /// then on no member may create the range anew. Otherwise founders that lost it could elect each other over an
    /// empty log.
    pub founders: Vec<NodeId>,
    /// Whether its voters were ever changed from its founders.
    pub moved: bool,
    /// The members that should hold it.
    pub voters: Vec<NodeId>,
    /// The member that should lead it, once chosen.
    pub leader: Option<NodeId>,
    /// The replication factor it was created for; `None`: the default.
    pub replication: Option<u8>,
    /// Whether all its voters were dropped: it gets no new partitions. Unset when a voter returns and hands the data
    /// over.
    pub lost: bool,
    /// Number of partitions on it, for even placement.
    pub partitions: u32,
    /// Number of namespaces whose coordinator range it is.
    pub coordinated_namespaces: u32,
    /// Whether it is the coordinator range of the groups whose group scope is the store.
    pub coordinates_store: bool,
    /// The ranges that its first partitions came through by splits, the oldest first.
    pub ancestors: Vec<RangeId>,
    /// Its split, while that is in progress.
    pub split: Option<Split>,
    /// The index in its log at which its last split was complete; 0 if it never split.
    pub split_index: LogIndex,
    /// Its term must be above this one, because clients have seen such a leader epoch for one of its partitions.
    pub min_term: u64,
}

/// A split in progress. The partitions belong to the parent until it is complete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Split {
    /// The new range.
    pub child: RangeId,
    /// The partitions that it gets.
    pub partitions: Vec<PartitionId>,
}

/// Leaves a field out of the encoding: one that few rows need, or one that a later store version has added.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl RangeRow {
    /// Whether it has no partitions, and coordinates no groups.
    pub fn is_empty(&self) -> bool {
        self.partitions == 0 && self.coordinated_namespaces == 0 && !self.coordinates_store
    }

    /// Whether more than half of its voters meet a condition.
    pub fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.voters.iter().filter(|node| counts(**node)).count() * 2 > self.voters.len()
    }
}

/// A user of the store and its permissions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct User {
    /// Name; unique over the whole store.
    pub name: String,
    /// Identity of this declaration. A user that is dropped and declared again gets a new one.
    pub id: UserId,
    /// Where the role holds.
    pub scope: Scope,
    /// What the user may do there.
    pub role: Role,
    /// The password's hash.
    pub hash: PasswordHash,
    /// The hash of the password before, while that is still valid.
    pub old_hash: Option<PasswordHash>,
    /// The number of the password. It grows with each change.
    pub credential: u64,
    /// Grows with each change that may take a right away.
    pub revision: u64,
    /// Its grants.
    pub grants: Grants,
}

impl User {
    /// The valid passwords with their numbers, the newest first.
    pub fn passwords(&self) -> impl Iterator<Item = (u64, &PasswordHash)> {
        let old = self.old_hash.iter().map(|hash| (self.credential - 1, hash));
        [(self.credential, &self.hash)].into_iter().chain(old)
    }

    /// Whether the user has all permissions in the whole store.
    pub fn owns_store(&self) -> bool {
        self.scope == Scope::Store && self.role == Role::Owner
    }
}

/// A part of the store: where a user's permissions hold, or where a consumer group lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Everywhere.
    #[default]
    Store,
    /// In one namespace.
    Namespace(NamespaceId),
    /// In one database.
    Database(DatabaseId),
}

impl Scope {
    /// The storage id of the store. Those of namespaces follow it, and the ids of databases stay below it.
    pub(super) const STORE_STORAGE_ID: u32 = 1 << 31;

    /// The id under which a coordinator range stores the readers of this scope. A database uses its own id. The store
    /// and the namespaces use ids that no database gets.
    pub fn storage_id(self) -> DatabaseId {
        match self {
            Self::Store => DatabaseId(Self::STORE_STORAGE_ID),
            Self::Namespace(id) => DatabaseId(Self::STORE_STORAGE_ID + id.0),
            Self::Database(id) => id,
        }
    }

    /// The reverse of [`Self::storage_id`].
    pub fn of_storage_id(id: DatabaseId) -> Self {
        match id.0.checked_sub(Self::STORE_STORAGE_ID) {
            None => Self::Database(id),
            Some(0) => Self::Store,
            Some(namespace) => Self::Namespace(NamespaceId(namespace)),
        }
    }

    /// The database, if it is one.
    pub fn database(self) -> Option<DatabaseId> {
        match self {
            Self::Database(id) => Some(id),
            Self::Store | Self::Namespace(_) => None,
        }
    }
}

/// A user's permissions. Each role includes the permissions of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "lowercase")]
pub enum Role {
    /// Has no permissions but its grants.
    None,
    /// May read.
    Viewer,
    /// May also write and declare.
    Editor,
    /// May also manage users, and in the store scope its members.
    Owner,
}

/// A password's hash in PHC form. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("********")]
pub struct PasswordHash(Arc<str>);

impl PasswordHash {
    /// Takes a hash unchecked; the proposer has validated it.
    pub fn new(phc: impl Into<Arc<str>>) -> Self {
        Self(phc.into())
    }

    /// The hash.
    pub fn expose(&self) -> &str {
        &self.0
    }
}
