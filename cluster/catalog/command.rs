//! The catalog's commands. They are encoded as JSON, because declarations are rare.
//!
//! A field that an older member does not know may change what a command means. Such a member therefore refuses to read
//! the command instead of ignoring the field. A new field must be left out of the encoding until the store version
//! allows it: see `version.rs`.

use super::authentication_history::Guess;
use super::backup::BackupCommand;
use super::cleanup::{Cleanup, CleanupChange};
use super::error::CatalogError;
use super::grants::Grant;
use super::group_settings::{GroupSetting, SettingValue};
use super::member::MemberCommand;
use super::model::{Acknowledge, PasswordHash, Role, Topic, User};
use super::queues::{Queue, QueueRules};
use super::quotas::{QuotaEntity, QuotaKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use storage::ids::{BrokerId, NodeId, QueueId, RangeId, TopicId, UserId};
use storage::machine::{NewerVersion, Payload};
use storage::version::SUPPORTED_STORE_VERSION;
use uuid::Uuid;

/// The settings of a new topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSpec {
    /// Number of partitions, at least 1.
    pub partitions: u32,
    /// The message field (`BY`) whose value chooses the partition when TessariQL writes a message.
    pub by: Option<String>,
    /// How long records are retained, in milliseconds.
    pub retain_ms: Option<u64>,
    /// How many bytes each partition retains.
    pub retain_bytes: Option<u64>,
    /// The maximum size of a batch, in bytes.
    pub max_bytes: Option<u32>,
    /// Records carry the broker's append time.
    pub log_append_time: bool,
    /// See [`Topic::max_ahead_ms`].
    pub max_ahead_ms: Option<u64>,
    /// See [`Topic::max_behind_ms`].
    pub max_behind_ms: Option<u64>,
    /// See [`Topic::min_in_sync`].
    pub min_in_sync: Option<u8>,
    /// See [`Topic::cleanup`].
    pub cleanup: Cleanup,
    /// See [`Topic::kafka_configs`].
    pub kafka_configs: BTreeMap<String, String>,
}

/// One change of a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicChange {
    /// Sets the partition count, which can only grow.
    Partitions(u32),
    /// Sets the retention time in milliseconds. `None` keeps records for ever.
    RetainMs(Option<u64>),
    /// Sets how many bytes each partition retains. `None` means no limit.
    RetainBytes(Option<u64>),
    /// Sets the maximum size of a batch in bytes. `None` means the node's default.
    MaxBytes(Option<u32>),
    /// Whether timestamps are the broker's append time.
    LogAppendTime(bool),
    /// Sets [`Topic::max_ahead_ms`]. `None` means the default.
    MaxAheadMs(Option<u64>),
    /// Sets [`Topic::max_behind_ms`]. `None` means no limit.
    MaxBehindMs(Option<u64>),
    /// Sets or removes `min.insync.replicas`.
    MinInSync(Option<u8>),
    /// Changes the cleanup policy or a compaction setting.
    Cleanup(CleanupChange),
    /// Sets or removes an entry of [`Topic::kafka_configs`].
    KafkaConfig(String, Option<String>),
}

/// The scope of a user's role, by name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ScopeName {
    Store,
    Namespace(String),
    Database { namespace: String, name: String },
}

/// A reference to an existing user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserRef {
    pub name: String,
    /// The id of the user, so that the reference does not match a user that is declared again under the same name.
    /// `None` if the user has no id yet, because it is declared in the same batch of commands.
    pub id: Option<UserId>,
}

impl From<&User> for UserRef {
    fn from(user: &User) -> Self {
        Self {
            name: user.name.clone(),
            id: Some(user.id),
        }
    }
}

/// One change of a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserChange {
    /// Sets the role. The user's scope does not change.
    Role(Role),
    /// Replaces the password, and ends all sessions that authenticated with an earlier password.
    Password(PasswordHash),
    /// Adds a second password, for rotation. The current password stays valid until `DiscardOldPassword`.
    AddPassword(PasswordHash),
    /// Ends a password rotation: invalidates the older of the user's two passwords, and ends the sessions that
    /// authenticated with it.
    DiscardOldPassword,
    /// Removes all passwords, and ends the user's sessions. Needs store version 3.
    RemovePassword,
    /// Sets or removes the subject of the user's certificates. A change ends its sessions. Needs store version 3.
    Subject(Option<String>),
}

/// The user who requested a command, as of the time when the request was authorized. The catalog refuses the command if
/// the user may have lost a permission since then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Requester {
    /// An anonymous client of a store that had no users.
    Anonymous,
    /// An authenticated user. `revision` is its [`User::revision`] when the request was authorized, and reveals whether
    /// its permissions have changed since.
    User { id: UserId, revision: u64 },
}

impl From<Option<&User>> for Requester {
    fn from(user: Option<&User>) -> Self {
        user.map_or(Self::Anonymous, |user| Self::User {
            id: user.id,
            revision: user.revision,
        })
    }
}

/// A change of the catalog. The proposer validates the names in a command, and each replica validates them again when
/// it applies the command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", content = "with", rename_all = "snake_case", deny_unknown_fields)]
pub enum CatalogCommand {
    /// Changes nothing. A member that has applied this command has applied all earlier changes.
    ReadBarrier,
    /// Gives the store its id, unless the store has one already.
    InitializeStore {
        store: Uuid,
        /// The first producer id that the new store allocates. It is ignored if it is lower than the default.
        producers_from: Option<i64>,
    },
    /// Registers a node and gives it a broker id. A node that is already known keeps its id.
    JoinNode { node: NodeId },
    /// Declares a namespace.
    DefineNamespace {
        name: String,
        if_not_exists: bool,
        replication: Option<u8>,
        acknowledge: Acknowledge,
    },
    /// Changes a namespace.
    AlterNamespace {
        name: String,
        /// The new replication factor. `None` leaves it unchanged, and `Some(None)` resets it to the default.
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "given")]
        replication: Option<Option<u8>>,
        acknowledge: Option<Acknowledge>,
    },
    /// Sets the default retention of new topics in a namespace, or in the whole store if `namespace` is `None`. `ms`
    /// must be at least 1, and `None` removes the default.
    SetDefaultRetention { namespace: Option<String>, ms: Option<u64> },
    /// Drops an empty namespace.
    DropNamespace { name: String },
    /// Declares a database.
    DefineDatabase {
        namespace: String,
        name: String,
        if_not_exists: bool,
    },
    /// Drops an empty database.
    DropDatabase { namespace: String, name: String },
    /// Declares a topic and places its partitions on ranges.
    DefineTopic {
        namespace: String,
        database: String,
        name: String,
        /// If the topic exists already, succeed without changing it.
        if_not_exists: bool,
        spec: TopicSpec,
        /// The topic id, generated by the proposer.
        uuid: Uuid,
        /// The proposer's clock, milliseconds since the epoch.
        now_ms: i64,
    },
    /// Applies all `changes` to a topic atomically.
    AlterTopic { topic: TopicId, changes: Vec<TopicChange> },
    /// Drops a topic with all its data.
    DropTopic { topic: TopicId },
    /// Sets or removes settings of a group.
    AlterGroup {
        scope: ScopeName,
        group: String,
        changes: Vec<(GroupSetting, Option<SettingValue>)>,
    },
    /// Sets [`CatalogState::keeps_store_groups`](super::CatalogState::keeps_store_groups). Refused if this default
    /// database exists by now. Needs store version 4.
    KeepStoreGroups { namespace: String, database: String },
    /// Declares a queue. If a share group already has a queue on the topic, the existing queue is kept.
    DefineQueue(Box<Queue>),
    /// Declares a queue on a topic that the same batch declares, and whose id the proposer therefore can't know.
    /// `queue.topic` is ignored. Needs store version 4.
    DefineQueueOnNewTopic { topic: Uuid, queue: Box<Queue> },
    /// Changes the delivery rules of the queues of a message group (a group of TessariQL or Redis clients). Rules that
    /// are `None` in `changes` stay as they are, and the group keeps its progress.
    AlterQueues {
        topic: TopicId,
        group: String,
        changes: Box<QueueRules>,
    },
    /// Drops the listed queues. Queues that do not exist are ignored.
    DropQueues(Vec<(TopicId, QueueId)>),
    /// A command on behalf of a user whose permissions were checked before. It is refused if those permissions have
    /// changed since.
    OnBehalfOf {
        by: Requester,
        command: Box<CatalogCommand>,
    },
    /// Applies a command, and places its new partitions and ranges away from `members` if possible. These members are
    /// down or have full disks.
    Avoiding {
        members: Vec<NodeId>,
        /// Ranges that new partitions should avoid, because they currently have too few voters. The proposer must name
        /// them, because the catalog knows only the intended voters of a range, not the actual ones.
        ranges: Vec<RangeId>,
        command: Box<CatalogCommand>,
    },
    /// Applies `command`, but refuses it if it adds topics to a database that then has more than `max` topics.
    WithTopicLimit { max: u32, command: Box<CatalogCommand> },
    /// Allocates a block of producer ids. No id is allocated twice.
    AllocateProducerIds { count: u32 },
    /// Like [`Self::AllocateProducerIds`], but skips the ids below `min_id`. Needs store version 2.
    AllocateProducerIdsFrom { min_id: i64, count: u32 },
    /// Declares a user. The first user closes the store to anonymous clients.
    DefineUser {
        name: String,
        /// If the user exists already, succeed without changing it.
        if_not_exists: bool,
        /// Declare the user only if the store has no users yet. Otherwise do nothing.
        only_first: bool,
        /// The part of the store in which the role applies.
        scope: ScopeName,
        role: Role,
        hash: PasswordHash,
        /// The subject of the user's certificates. Needs store version 3.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        subject: Option<String>,
    },
    /// Changes a user.
    AlterUser { user: UserRef, change: UserChange },
    /// Drops a user. Dropping the last user opens the store to anonymous clients again.
    DropUser { user: UserRef },
    /// Gives a user grants within its scope.
    Grant { user: UserRef, grants: Vec<Grant> },
    /// Removes grants from a user. Grants that the user does not have are ignored.
    Revoke { user: UserRef, grants: Vec<Grant> },
    /// Sets or removes quotas.
    AlterQuota {
        entity: QuotaEntity,
        changes: Vec<(QuotaKind, Option<u64>)>,
    },
    /// Counts a wrong password for a user name, whether or not that user exists.
    CountWrongPassword {
        guess: Guess,
        /// The user name. Only its first 200 bytes are kept.
        name: String,
        /// The proposer's clock, milliseconds since the epoch.
        now_ms: i64,
    },
    /// Resets the count of wrong passwords after a successful authentication.
    ForgetWrongPasswords { name: String },
    /// Records that a user authenticated from an address, and resets the count of wrong passwords from there.
    #[serde(rename = "record_sign_in")]
    RecordAuthentication { name: String, address: IpAddr, now_ms: i64 },
    /// Counts a wrong password from an address that the user has authenticated from before. Each such address has its
    /// own count, so these failures do not throttle the user's authentication from other addresses.
    CountWrongPasswordFrom {
        guess: Guess,
        name: String,
        address: IpAddr,
        now_ms: i64,
    },
    /// Changes the state of the backup or of a restore.
    Backup(Box<BackupCommand>),
    /// Changes members or the placement of ranges.
    Member(MemberCommand),
    /// Applies all of these commands or none.
    Batch(Vec<CatalogCommand>),
}

impl CatalogCommand {
    /// Wraps the command in [`CatalogCommand::OnBehalfOf`]. If `by` is `None`, returns the command unchanged, so no
    /// permissions are checked when it is applied.
    pub fn on_behalf_of(self, by: Option<Requester>) -> Self {
        match by {
            Some(by) => Self::OnBehalfOf {
                by,
                command: Box::new(self),
            },
            None => self,
        }
    }

    /// The command that drops these queues.
    pub fn drop_queues<'q>(queues: impl IntoIterator<Item = &'q Arc<Queue>>) -> Self {
        Self::DropQueues(queues.into_iter().map(|queue| (queue.topic, queue.id)).collect())
    }

    /// Decodes a command from the log.
    ///
    /// # Errors
    /// The command is of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, NewerVersion> {
        serde_json::from_slice(bytes).map_err(|error| NewerVersion(error.to_string()))
    }

    /// Whether an encoded command needs a newer build: its format is too new, or it raises the store version above the
    /// highest that this build supports.
    pub fn is_newer(bytes: &[u8]) -> bool {
        match Self::decode(bytes) {
            Ok(Self::Member(MemberCommand::RaiseVersion { to, .. })) => to > SUPPORTED_STORE_VERSION,
            decoded => decoded.is_err(),
        }
    }

    /// Encodes the command as the payload of an entry in the catalog's log.
    ///
    /// # Errors
    /// A value has no JSON encoding.
    pub fn encode(&self) -> Result<Payload, CatalogError> {
        let json =
            serde_json::to_vec(self).map_err(|e| CatalogError::InvalidValue(format!("cannot be encoded: {e}")))?;
        Ok(Payload::head(json))
    }
}

/// Deserializes a field so that a missing field (`None`) differs from a null (`Some(None)`).
fn given<'de, D: serde::Deserializer<'de>>(field: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogReply {
    /// The command was applied, or had nothing to do.
    Done,
    /// The topic that the command declared, changed or dropped, or the topic that existed already.
    Topic(Arc<Topic>),
    /// The store's identity.
    Store(Uuid),
    /// The node's broker id in the Kafka protocol.
    Broker(BrokerId),
    /// The first producer id of the allocated block.
    ProducerIds(i64),
    /// One reply for each command of a [`CatalogCommand::Batch`].
    Together(Vec<CatalogReply>),
}

/// The result of a command, which the state machine encodes and returns to the proposer.
pub type CatalogResult = Result<CatalogReply, CatalogError>;

/// A result has only strings and numbers, so this can't fail. If it did, the proposer would get an empty response.
pub fn encode_result(result: &CatalogResult) -> Vec<u8> {
    serde_json::to_vec(result).unwrap_or_default()
}

pub fn decode_result(json: &[u8]) -> Option<CatalogResult> {
    serde_json::from_slice(json).ok()
}
