//! The rows of the catalog.

use super::cleanup::Cleanup;
use super::command::TopicSpec;
use super::grants::Grants;
use super::migration::KafkaSource;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{DatabaseId, NamespaceId, NodeId, PartitionId, RangeId, TopicId, UserId};
use storage::machine::LogIndex;
use uuid::Uuid;

/// When a write is acknowledged to the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Acknowledge {
    /// Once the write is durable on a majority of the range's voters.
    #[default]
    Majority,
    /// Once the write is durable on the leader.
    Leader,
}

/// A namespace: a group of databases that share a replication factor, an acknowledgement mode and a coordinator range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Namespace {
    pub id: NamespaceId,
    pub name: String,
    /// The replication factor. `None` means the default.
    pub replication: Option<u8>,
    pub acknowledge: Acknowledge,
    /// The retention of new topics in this namespace, in milliseconds. `None` means the store's default.
    pub default_retain_ms: Option<u64>,
    /// The range that stores the namespace's committed offsets, and whose leader coordinates its groups.
    pub coordinator: RangeId,
    /// Whether the coordinator range has at least the default number of replicas, whatever `replication` says. False
    /// for a namespace from before store version 3, whose topics share that range and must not gain replicas.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_replicated_groups: bool,
}

/// A database within a namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Database {
    pub id: DatabaseId,
    pub namespace: NamespaceId,
    pub name: String,
}

/// A topic. A topic that is dropped and declared again is a new *incarnation*, with a new row and a new id.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Topic {
    pub id: TopicId,
    /// The topic id Kafka clients see (KIP-516); never zero.
    pub uuid: Uuid,
    pub namespace: NamespaceId,
    pub database: DatabaseId,
    /// The name of the namespace, kept here so that building the topic's full name needs no lookup.
    pub namespace_name: String,
    pub database_name: String,
    pub name: String,
    /// The range of each partition, by partition number.
    pub partitions: Vec<RangeId>,
    /// The message field (`BY`) whose value chooses the partition when TessariQL writes a message.
    pub by: Option<String>,
    /// Messages older than this many milliseconds may be deleted; `None` keeps them.
    pub retain_ms: Option<u64>,
    /// The oldest records of a partition may be deleted once it has more bytes than this. `None` means no limit.
    pub retain_bytes: Option<u64>,
    /// Largest batch accepted, in bytes as sent; `None` is the node's default.
    pub max_bytes: Option<u32>,
    /// Whether records carry the broker's append time (`message.timestamp.type`).
    pub log_append_time: bool,
    /// How far the timestamps of records may lie ahead of a member's clock, in milliseconds. With `None`, the default
    /// limit applies.
    pub max_ahead_ms: Option<u64>,
    /// How far the timestamps of records may lie behind a member's clock, in milliseconds; `None` means no limit.
    pub max_behind_ms: Option<u64>,
    /// `min.insync.replicas` as set by the client. See [`CatalogState::min_in_sync`](super::CatalogState::min_in_sync).
    pub min_in_sync: Option<u8>,
    /// Whether the topic is compacted, and how.
    pub cleanup: Cleanup,
    /// The topic configs that Kafka clients have set, under Kafka's names, so that clients read back what they have
    /// set. Only the `compression.*` entries have an effect. For all others, the fields above decide.
    pub kafka_configs: BTreeMap<String, String>,
    /// When the topic was declared, in milliseconds since the epoch.
    pub created_ms: i64,
    /// The store version at its declaration, or 0 if that was below 4.
    #[serde(default, skip_serializing_if = "is_default")]
    pub store_version: u32,
    /// Set if this topic reuses the name of a recently dropped topic. Kafka clients address topics by name, so clients
    /// of the dropped topic may continue with this topic without noticing the change.
    pub previous: Option<PreviousTopic>,
    /// Where the partitions continue whose records were given up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gaps: crate::Gaps,
    /// Set while a restore fills the topic. The topic's name is taken, but the topic can be found only by [`Self::id`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_restoring: bool,
    /// Set if the topic was restored from this store's own backup. It identifies the restore point and the original
    /// topic. The backup then reuses the objects in the bucket instead of uploading the restored records again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restored_from: Option<RestoreSource>,
    /// Set if the topic is being migrated from Kafka, or has been.
    #[serde(rename = "moved_from", default, skip_serializing_if = "is_default")]
    pub migrated_from: Option<Arc<KafkaSource>>,
}

/// Where a restored topic came from: the restore point, and the topic's id in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreSource {
    /// The number of the restore point's manifest.
    pub manifest: u64,
    /// The checksum of the restore point's manifest.
    pub checksum: u32,
    /// The id of the topic in the restore point.
    pub topic: TopicId,
}

/// A dropped topic whose name now belongs to a new topic. Kafka clients address topics by name, so a client of the
/// dropped topic may continue on the new one without noticing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousTopic {
    pub topic: TopicId,
    /// The next unallocated producer id at the time when the new topic was declared. Producers with lower ids may have
    /// written to the dropped topic, so their sequence numbers in the new topic need not start at 0.
    pub producers: i64,
}

impl Topic {
    /// Replaces all settings with those of `spec`, except the partition count: only `CatalogState` can place new
    /// partitions on ranges.
    pub(super) fn set_settings(&mut self, spec: TopicSpec) {
        // This pattern lists every field, so that adding a topic setting fails to compile until it is handled here.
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

    /// Whether bytes in the `BY` field are hashed as they are, like a Kafka key, and not as TessariQL prints them.
    pub fn hashes_raw_bytes(&self) -> bool {
        self.store_version >= 4
    }

    /// `<namespace>.<database>.<topic>`. It is unique, because only the last part may contain dots.
    pub fn full_name(&self) -> String {
        format!("{}.{}.{}", self.namespace_name, self.database_name, self.name)
    }
}

/// The catalog's row for a data range: which members should hold it, and how many partitions it has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RangeRow {
    pub id: RangeId,
    /// The range's initial voters, which create their empty replicas with this list as the Raft configuration. The list
    /// is cleared when the voters first change. Otherwise, initial voters that have since deleted their replicas could
    /// create them again, and elect a leader with an empty log.
    pub founders: Vec<NodeId>,
    /// Whether the range's voters have ever changed from its initial voters (`founders`).
    pub moved: bool,
    /// The members that should hold the range.
    pub voters: Vec<NodeId>,
    /// The other nodes that may still belong to the range's Raft group, because a move has not ended. `None` if the
    /// range has never moved, or if no leader has reported on it since store version 3.
    #[serde(default, skip_serializing_if = "is_default")]
    pub former_voters: Option<BTreeSet<NodeId>>,
    /// The catalog version at which `voters` last changed. 0 before store version 3.
    #[serde(default, skip_serializing_if = "is_default")]
    pub placed_at: u64,
    /// The preferred leader, once the controller has chosen one.
    pub leader: Option<NodeId>,
    /// The replication factor that the range was created for. `None` means the default.
    pub replication: Option<u8>,
    /// Whether the range has no leader, and seems to need dropped members that don't respond. It gets no new
    /// partitions. The flag is cleared when the range has a leader again.
    pub lost: bool,
    /// The number of partitions in the range, used to place partitions evenly.
    pub partitions: u32,
    /// The number of namespaces that use this range as their coordinator range.
    pub coordinated_namespaces: u32,
    /// Whether this range is the coordinator range of the store-wide groups.
    pub coordinates_store: bool,
    /// The ranges that this range descends from, the oldest first. The last entry is the parent: the range that was
    /// split, or that was given up and replaced by this one.
    pub ancestors: Vec<RangeId>,
    /// The split in progress, if this range is its parent.
    pub split: Option<Split>,
    /// The index in the range's log at which its last split was completed; 0 if the range was never split.
    pub split_index: LogIndex,
    /// The range's Raft term must exceed this value. Kafka clients see the term as the leader epoch, and ignore a
    /// leader whose epoch is below one that they have already seen for the partition.
    pub min_term: u64,
}

/// A split in progress. The partitions belong to the parent until the split is complete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Split {
    /// The new range.
    pub child: RangeId,
    /// The partitions that the child gets.
    pub partitions: Vec<PartitionId>,
}

/// For `skip_serializing_if`: omits a field that has its default value. Use it for fields that few rows need, or that a
/// later store version has added.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl RangeRow {
    /// Whether the range has no partitions, and coordinates no groups.
    pub fn is_empty(&self) -> bool {
        self.partitions == 0 && self.coordinated_namespaces == 0 && !self.coordinates_store
    }

    /// The voters and the known former voters.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(self.former_voters.iter().flatten()).copied()
    }

    /// Whether `node` may have a replica that the range needs. True if the catalog can't rule that out.
    pub fn may_have_replica(&self, node: NodeId) -> bool {
        self.moved && self.former_voters.is_none() || self.holders().any(|holder| holder == node)
    }

    /// Whether the range can be expected to elect a leader if only the nodes for which `runs` holds take part.
    pub fn may_elect(&self, runs: impl Fn(NodeId) -> bool) -> bool {
        !self.lost && self.has_majority(&runs) && self.former_voters.iter().flatten().all(|node| runs(*node))
    }

    /// Whether `counts` is true for more than half of the range's voters.
    pub fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.voters.iter().filter(|node| counts(**node)).count() * 2 > self.voters.len()
    }
}

/// A user of the store and its permissions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct User {
    /// The user's name, which is unique in the whole store.
    pub name: String,
    /// The user's id. A user that is dropped and declared again gets a new id.
    pub id: UserId,
    /// The part of the store in which the role applies.
    pub scope: Scope,
    pub role: Role,
    /// [`PasswordHash::none`] if the user has no password.
    pub hash: PasswordHash,
    /// The hash of the previous password during a password rotation, when both the old and the new password are valid.
    pub old_hash: Option<PasswordHash>,
    /// The sequence number of the current password and subject. It grows with each change of them.
    pub credential: u64,
    /// A counter that grows with each change that may remove one of the user's permissions. A command that was
    /// authorized at an older revision is refused.
    pub revision: u64,
    pub grants: Grants,
    /// The subject of the client certificates that authenticate as this user. No other user has it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subject: Option<String>,
}

impl User {
    /// The user's valid passwords, the newest first: two during a rotation, else at most one. Each hash comes with its
    /// sequence number (see `credential`).
    pub fn passwords(&self) -> impl Iterator<Item = (u64, &PasswordHash)> {
        let old = self.old_hash.iter().map(|hash| (self.credential - 1, hash));
        let current = self.has_password().then_some((self.credential, &self.hash));
        current.into_iter().chain(old)
    }

    pub fn has_password(&self) -> bool {
        !self.hash.expose().is_empty()
    }

    /// Whether a client that authenticated when [`Self::credential`] had this value may continue.
    pub fn accepts_credential(&self, credential: u64) -> bool {
        credential == self.credential || self.old_hash.is_some() && credential == self.credential - 1
    }

    /// Whether the user has all permissions in the whole store.
    pub fn owns_store(&self) -> bool {
        self.scope == Scope::Store && self.role == Role::Owner
    }
}

/// A part of the store. A user's permissions apply in a scope, and each consumer group belongs to a scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    #[default]
    Store,
    Namespace(NamespaceId),
    Database(DatabaseId),
}

/// A [`Scope`] encoded as one number. A coordinator range stores the committed offsets of the scope's readers under
/// this key.
///
/// The key of a database is its id. The key of the store is 2³¹, and that of a namespace is 2³¹ plus its id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScopeKey(pub u32);

impl ScopeKey {
    /// The key of the store. The ids of databases and namespaces must stay below this number.
    pub(super) const STORE: Self = Self(1 << 31);

    /// The reverse of [`Scope::key`].
    pub fn scope(self) -> Scope {
        match self.0.checked_sub(Self::STORE.0) {
            None => Scope::Database(DatabaseId(self.0)),
            Some(0) => Scope::Store,
            Some(namespace) => Scope::Namespace(NamespaceId(namespace)),
        }
    }
}

impl From<DatabaseId> for ScopeKey {
    fn from(database: DatabaseId) -> Self {
        Self(database.0)
    }
}

impl Scope {
    /// Encodes this scope as one number. A coordinator range stores the committed offsets of the scope's readers under
    /// this key.
    pub fn key(self) -> ScopeKey {
        match self {
            Self::Store => ScopeKey::STORE,
            Self::Namespace(id) => ScopeKey(ScopeKey::STORE.0 + id.0),
            Self::Database(id) => id.into(),
        }
    }

    /// The id of the database, if this scope is a database.
    pub fn database(self) -> Option<DatabaseId> {
        match self {
            Self::Database(id) => Some(id),
            Self::Store | Self::Namespace(_) => None,
        }
    }
}

/// A user's permissions. Each role includes the permissions of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "lowercase")]
pub enum Role {
    /// The role itself allows nothing. The user has only the permissions that were granted explicitly.
    None,
    /// May read.
    Viewer,
    /// May read, write and declare.
    Editor,
    /// May do all that an editor may, and manage users. An owner of the whole store may also manage members.
    Owner,
}

/// A password's hash in PHC form. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("********")]
pub struct PasswordHash(Arc<str>);

impl PasswordHash {
    /// Wraps a hash without checking it. The proposer has validated the hash.
    pub fn new(phc: impl Into<Arc<str>>) -> Self {
        Self(phc.into())
    }

    /// The hash of a user without a password. No password matches it.
    pub fn none() -> Self {
        Self::new("")
    }

    /// Returns the secret hash in PHC form.
    pub fn expose(&self) -> &str {
        &self.0
    }
}
