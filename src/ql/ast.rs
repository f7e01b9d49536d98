//! The syntax tree of a parsed script. The parser has already replaced the script's parameters by their values.

mod records;

pub use records::{Consume, ConsumeStep, OffsetMove, Produce, ProducedRecord, ProducedRecords};

use super::error::Span;
use super::value::{Object, Value};
use crate::MessagePosition;
use cluster::catalog::{
    Acknowledge, MemberChange, MemberSpec, Operation, QuotaEntity, QuotaKind, ReassignmentChange, Role, Roles,
    ScopeName, TopicChange,
};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::time::Duration;
use zeroize::Zeroizing;

/// A statement and its position in the script.
#[derive(Clone, Debug, PartialEq)]
pub struct LocatedStatement {
    /// The statement's byte range in the script, without the semicolon.
    pub span: Span,
    pub statement: Statement,
    /// Whether the statement is a `DROP` with `IF EXISTS`.
    pub if_exists: bool,
}

/// A topic name in a statement. `Display` prints it in TessariQL syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicName {
    /// Namespace and database, if the statement names them. Otherwise the selection of `USE` applies.
    pub database: Option<(String, String)>,
    /// The topic's name within its database.
    pub name: String,
}

impl TopicName {
    /// Splits `namespace.database.topic`. Only the last part may have dots.
    pub fn of_full_name(full_name: &str) -> Option<Self> {
        let (namespace, rest) = full_name.split_once('.')?;
        let (database, name) = rest.split_once('.')?;
        Some(Self {
            database: Some((namespace.to_owned(), database.to_owned())),
            name: name.to_owned(),
        })
    }

    /// The name as shown in messages: `orders` or `shop.orders.orders`, without backticks.
    pub fn plain(&self) -> String {
        match &self.database {
            Some((namespace, database)) => format!("{namespace}.{database}.{}", self.name),
            None => self.name.clone(),
        }
    }
}

/// A TessariQL statement. `Display` prints text that parses back to the same statement, except that secrets are
/// redacted.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr, strum::VariantNames)]
pub enum Statement {
    /// `USE`: selects a namespace or a database for the rest of the script, or both.
    Use {
        /// The namespace to select. Selecting a namespace clears the selected database.
        namespace: Option<String>,
        database: Option<String>,
    },
    /// `CREATE` and `INSERT INTO`.
    Append {
        topic: TopicName,
        /// The messages to append. There is at least one, and all have the same fields.
        messages: Vec<Object>,
    },
    /// `PRODUCE INTO`.
    Produce(Produce),
    /// `READ OFFSETS`, `READ BATCHES` and `COMMIT GROUP`.
    Consume(Consume),
    /// `READ FROM`.
    Read(Read),
    /// `RESET GROUP`.
    Reset(ResetGroup),
    /// `COPY GROUP`.
    Copy(CopyGroups),
    /// `TRIM TOPIC`.
    Trim(TrimTopic),
    /// `DROP GROUP` without a topic: deletes the Kafka group of this name. The prefix `kafka:` is optional.
    DropGroup(String),
    /// `DROP OFFSETS`: deletes the committed offsets of a Kafka group in one topic.
    DropOffsets { group: String, topic: TopicName },
    /// Defines, alters or drops a queue (a "message group" in TessariQL), or acknowledges its messages.
    Queue(QueueStatement),
    /// `INFO FOR`.
    Info(Info),
    /// Declares a namespace, a database or a topic.
    Declare(Declaration),
    /// Changes members, users or grants.
    Administer(Administration),
    /// Configures, saves, checks or restores the backup.
    Backup(BackupStatement),
    /// `PLAN` and `APPLY`.
    Setup(Setup),
    /// `BEGIN`: the declarations until COMMIT are applied atomically.
    Begin,
    /// `COMMIT`.
    Commit,
    /// `CANCEL`: drops the declarations since BEGIN.
    Cancel,
}

/// `PLAN` or `APPLY`, with the rest of the script: the declarations that the store should have.
#[derive(Clone, Debug, PartialEq)]
pub struct Setup {
    /// The id of the plan that `APPLY` commits. `None` for `PLAN`.
    pub plan: Option<String>,
    /// The `PRUNE` clause, with the full names of the topics that may be dropped although they have had records.
    pub prune: Option<Vec<String>>,
    pub statements: Vec<LocatedStatement>,
}

/// A statement about a queue, which TessariQL calls a message group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStatement {
    pub group: String,
    pub topic: TopicName,
    /// The `TOPIC ID` clause of `ACK` and `NACK`: the statement fails if the topic has another id.
    pub topic_id: Option<u64>,
    /// The `PARTITION` clause. Only `ALTER`, `ACK` and `NACK` accept it.
    pub partition: Option<u32>,
    pub action: QueueAction,
}

/// What a [`QueueStatement`] does. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
pub enum QueueAction {
    /// `DEFINE GROUP`.
    Define(QueueClauses),
    /// `ALTER GROUP .. START AT`: sets the position of the next message that the queue delivers.
    StartAt(MessagePosition),
    /// `ALTER GROUP`: changes at least one of the queue's settings.
    Alter(QueueClauses),
    /// `DROP GROUP`.
    Drop,
    /// `ACK`.
    Ack(Vec<MessagePosition>),
    /// `NACK`.
    Nack {
        positions: Vec<MessagePosition>,
        delay_ms: Option<u64>,
    },
}

/// The settings of a queue in `DEFINE GROUP` and `ALTER GROUP`. `DEFINE GROUP` requires `deadline_ms`. `Some(None)` is
/// a clause with the value `NONE`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueClauses {
    pub deadline_ms: Option<Option<u64>>,
    pub deliveries: Option<Option<u32>>,
    pub in_flight: Option<Option<u32>>,
    pub dead_letters: Option<Option<TopicName>>,
}

/// A statement about the backup.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
pub enum BackupStatement {
    /// `ALTER STORE BACKUP`. An omitted clause keeps its previous value, or else gets its default.
    Start {
        /// The `EVERY` clause: the interval between backup rounds, in milliseconds.
        every_ms: Option<u64>,
        /// The `KEEP` clause: how long restore points are kept, in milliseconds.
        keep_ms: Option<u64>,
    },
    /// `ALTER STORE BACKUP NONE`.
    Stop,
    /// `BACKUP STORE`.
    Save {
        /// Whether the statement has `FORCE`, which overwrites a backup that has diverged from this store.
        is_forced: bool,
    },
    /// `CHECK BACKUP`.
    Check,
    /// `RESTORE`.
    Restore(RestoreStatement),
    /// `CANCEL RESTORE`.
    CancelRestore,
}

/// `RESTORE TOPIC` and `RESTORE STORE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreStatement {
    /// The topic to restore. `None` restores the whole store.
    pub topic: Option<TopicName>,
    /// The `AS` clause: the name under which the topic is restored. Not allowed for `RESTORE STORE`.
    pub new_name: Option<TopicName>,
    /// The `AT` clause: the time whose state is restored.
    pub at: Option<PointInTime>,
    /// The `RETAIN NONE` clause: the restored topics lose their retention limits, so that old records do not expire at
    /// once.
    pub lifts_retention: bool,
    /// The `SKIP DAMAGED` clause: damaged data in the backup leaves gaps instead of failing the restore.
    pub skips_damaged: bool,
    /// The `SKIP EXPIRED` clause: the restore goes ahead although retention will delete restored records at once.
    pub skips_expired: bool,
}

/// `READ FROM`.
#[derive(Clone, Debug, PartialEq)]
pub struct Read {
    pub topic: TopicName,
    /// Read only this partition, counted from 0.
    pub partition: Option<u32>,
    /// The name of the reader whose committed offsets are used and advanced.
    pub consumer: Option<String>,
    /// Where the read begins. With `None`, it begins at the reader's committed offset, or else at the oldest message.
    pub start: Option<ReadStart>,
    /// The `UNTIL` clause: the last position to read in each partition. A partition without an entry is not read.
    pub until: Option<Vec<MessagePosition>>,
    /// The `TOPIC ID` clause: the read fails if the topic has another id, because it was dropped and created again.
    pub topic_id: Option<u64>,
    /// The `LAST` clause: read only this many of the newest messages.
    pub last: Option<u64>,
    /// The `WHERE` clause: the conditions that messages must meet.
    pub filter: Option<Filter>,
    /// How long to wait for the first message.
    pub wait: Option<Duration>,
    /// Maximum number of messages.
    pub limit: Option<u64>,
}

/// Where a read begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadStart {
    /// `AFTER 3`: after this position of a single partition.
    After(MessagePosition),
    /// `AFTER [3, 7]`: each partition is read after its own position in the list. A partition that has no entry in the
    /// list is read from its beginning.
    AfterEach(Vec<MessagePosition>),
    /// `SINCE`: at the first message that was appended at this time or later.
    Since(PointInTime),
}

/// A time in a statement, absolute or relative to now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointInTime {
    /// An absolute time.
    At(Timestamp),
    /// This long before the statement runs.
    Ago(Duration),
}

/// `WHERE`: conditions that a message must meet.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    /// The key that a message must have.
    pub key: Option<Value>,
    /// A text that the message's value must contain.
    pub contains: Option<String>,
}

/// `COPY GROUP`: gives Kafka groups the offsets of other groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyGroups {
    /// The names of each source and its target, with or without the prefix `kafka:`.
    pub pairs: Vec<(String, String)>,
    /// Overwrite the offsets that a target already has.
    pub replace: bool,
}

impl CopyGroups {
    /// Maximum number of groups that one statement copies.
    pub const MAX_PAIRS: usize = 100;
}

/// `RESET GROUP`: sets the committed offsets of a Kafka consumer group in a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResetGroup {
    /// `RESET NEW GROUP`: the statement creates the group, which must not exist.
    pub is_new: bool,
    /// The group's name, with or without the prefix `kafka:`.
    pub group: String,
    pub topic: TopicName,
    /// The only partition to reset. `None` resets all partitions.
    pub partition: Option<u32>,
    pub to: ResetTarget,
    /// Show the result, but change nothing.
    pub preview: bool,
}

/// `TRIM TOPIC`: deletes the oldest messages of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrimTopic {
    pub topic: TopicName,
    /// The only partition to trim. `None` trims all partitions.
    pub partition: Option<u32>,
    /// The messages before this target are deleted.
    pub to: ResetTarget,
    /// Show the result, but change nothing.
    pub preview: bool,
}

/// Where `RESET GROUP` sets a consumer group's committed offset, or `TRIM TOPIC` the start of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetTarget {
    /// Before the oldest message.
    Earliest,
    /// After the newest message.
    Latest,
    /// Resets to just before the first message that was appended at this time or later.
    Time(PointInTime),
    /// Resets to just before the first record whose own timestamp is this time or later, as Kafka's tools do.
    Timestamp(PointInTime),
    /// Resets a single partition to just after the message at this position.
    Position(MessagePosition),
}

/// What an `INFO FOR` statement asks about.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
pub enum Info {
    Store,
    Namespace,
    Database,
    Topics,
    Topic(TopicName),
    Node,
    Health,
    Load,
    History,
    Diagnostics,
    Quotas,
    Setup,
    /// `INFO FOR BACKUP`, with the time of its optional `AT` clause.
    Backup(Option<PointInTime>),
    Users,
    User(String),
    Groups,
    Queues,
    /// `INFO FOR CLIENTS`, with its optional `LIMIT`.
    Clients(Option<usize>),
    /// `INFO FOR GROUP`, with the group's name. The prefix `kafka:` is optional.
    Group(String),
}

/// A declaration of a namespace, a database or a topic.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr, strum::VariantNames)]
pub enum Declaration {
    DefineNamespace {
        if_not_exists: bool,
        name: String,
        settings: NamespaceSettings,
    },
    AlterNamespace {
        name: String,
        settings: NamespaceSettings,
    },
    /// Sets the default retention of a namespace, or of the store if `namespace` is `None`. `ms` is in milliseconds.
    DefaultRetention {
        namespace: Option<String>,
        ms: Option<u64>,
    },
    DropNamespace(String),
    DefineDatabase {
        if_not_exists: bool,
        name: String,
    },
    DropDatabase(String),
    DefineTopic {
        if_not_exists: bool,
        name: TopicName,
        /// The `BY` clause, which follows `PARTITIONS`. `Some(None)` is `BY NONE`.
        by: Option<Option<String>>,
        clauses: Vec<TopicChange>,
    },
    AlterTopic {
        name: TopicName,
        clauses: Vec<TopicChange>,
    },
    DropTopic(TopicName),
}

/// The settings in a statement that defines or alters a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceSettings {
    /// Number of replicas. `REPLICATION NONE` is one, and `REPLICATION DEFAULT` is `Some(None)`.
    pub replication: Option<Option<u8>>,
    /// When a write is acknowledged.
    pub acknowledge: Option<Acknowledge>,
}

/// A change of members, users, quotas or grants.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr, strum::VariantNames)]
pub enum Administration {
    DefineReplica {
        if_not_exists: bool,
        spec: MemberSpec,
    },
    AlterReplica {
        name: String,
        change: MemberChange,
    },
    DropReplica {
        name: String,
        /// `FORCE`: ranges may end with fewer replicas than their replication factor.
        is_forced: bool,
    },
    /// `ALTER REPLICA name CANCEL DROP`.
    CancelDrop(String),
    /// `DEFINE NODE ROLES`: the roles of this node.
    NodeRoles(Roles),
    /// `ALTER STORE` with a setting for the reassignment of replicas, such as `PAUSE MOVES`.
    AlterReassignments(ReassignmentChange),
    /// `ALTER STORE GIVE UP RANGE 7, 9`.
    GiveUpRanges(Vec<u32>),
    HoldVersion {
        is_held: bool,
    },
    DefineUser {
        if_not_exists: bool,
        name: String,
        scope: ScopeName,
        role: Role,
        /// At least one of `credential` and `subject` is set, except in a [`Setup`].
        credential: Option<Credential>,
        /// The subject of the user's client certificates. `Some(None)` is `SUBJECT NONE`.
        subject: Option<Option<String>>,
    },
    AlterUser {
        name: String,
        change: AlterUserClause,
    },
    DropUser {
        name: String,
        /// The clause `OPEN STORE`, without which the last user is not dropped.
        opens_store: bool,
    },
    /// `ALTER QUOTA`. A value of `None` in `changes` removes that quota.
    AlterQuota {
        entity: QuotaEntity,
        changes: Vec<(QuotaKind, Option<u64>)>,
    },
    Grant(Grant),
    Revoke(Grant),
}

/// The password of a user.
#[derive(Clone, Debug, PartialEq)]
pub enum Credential {
    /// A password in plain text.
    Password(SecretText),
    /// An Argon2id hash in PHC form.
    Hash(SecretText),
    /// `PASSWORD NONE`.
    NoPassword,
    /// In a [`Setup`]: the name of a parameter that has no value.
    Unbound(String),
}

/// One change of a user.
#[derive(Clone, Debug, PartialEq)]
pub enum AlterUserClause {
    Role(Role),
    Password(SecretText),
    /// Sets a new password with `RETAIN CURRENT PASSWORD`, so that the old password stays valid, too.
    AddPassword(SecretText),
    DiscardOldPassword,
    /// `SET PASSWORD NONE`.
    RemovePassword,
    Subject(Option<String>),
}

/// `GRANT` and `REVOKE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The operations to grant or revoke. There is at least one.
    pub operations: BTreeSet<Operation>,
    /// The resource to which the operations apply.
    pub on: GrantTarget,
    pub user: String,
}

/// The resource that follows `ON` in a grant. `Display` prints it in TessariQL syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrantTarget {
    /// A topic, which need not exist.
    Topic(TopicName),
    /// `PREFIX 'app-' [IN shop.orders]`: the topics of a database whose names begin with the prefix.
    TopicPrefix(TopicName),
    /// `PREFIX 'shop.' IN STORE`: the topics whose full names begin with the prefix.
    FullPrefix(String),
    /// `GROUP 'billing'`.
    Group(String),
    /// `GROUP PREFIX 'app-'`.
    GroupPrefix(String),
    /// `STORE`: the whole store, which Kafka's ACLs call the cluster resource.
    Store,
}

/// A text that never appears in messages, logs or printed statements. It is zeroed on drop.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("{}", Self::REDACTED)]
pub struct SecretText(Zeroizing<String>);

impl SecretText {
    /// Printed in place of a secret.
    pub const REDACTED: &'static str = "********";

    pub fn new(text: String) -> Self {
        Self(Zeroizing::new(text))
    }

    /// Returns the secret in plain text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}
