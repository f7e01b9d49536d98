//! The statements of a parsed script. Parameters are replaced by their values.

use super::error::Span;
use super::value::{Object, Value};
use crate::MessagePosition;
use cluster::catalog::{
    Acknowledge, MemberChange, MemberSpec, Operation, QuotaEntity, QuotaKind, ReassignmentChange, Role, Roles,
    ScopeName, TopicChange, TopicSpec,
};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::time::Duration;
use zeroize::Zeroizing;

/// A statement and its position in the script.
#[derive(Clone, Debug, PartialEq)]
pub struct LocatedStatement {
    /// Its bytes in the script, without the semicolon.
    pub span: Span,
    /// The statement.
    pub statement: Statement,
}

/// A topic name in a statement. `Display` prints it as source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicName {
    /// Namespace and database, if the statement names them; otherwise the selected ones apply.
    pub database: Option<(String, String)>,
    /// The topic's own name.
    pub name: String,
}

impl TopicName {
    /// The name as shown in messages: `orders` or `shop.orders.orders`, without backticks.
    pub fn plain(&self) -> String {
        match &self.database {
            Some((namespace, database)) => format!("{namespace}.{database}.{}", self.name),
            None => self.name.clone(),
        }
    }
}

/// A statement. `Display` prints source that parses to the same statement, except for secrets.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    /// `USE`: selects a namespace or a database for the rest of the script, or both.
    Use {
        /// The namespace; selecting it clears the database.
        namespace: Option<String>,
        /// The database.
        database: Option<String>,
    },
    /// `CREATE` and `INSERT INTO`.
    Append {
        /// The topic.
        topic: TopicName,
        /// At least one, all with the same fields.
        messages: Vec<Object>,
    },
    /// `PRODUCE INTO`.
    Produce(Produce),
    /// `READ FROM`.
    Read(Read),
    /// `RESET GROUP`.
    Reset(ResetGroup),
    /// Declares a message group, or acknowledges its messages.
    Queue(QueueStatement),
    /// `INFO FOR`.
    Info(Info),
    /// Declares a namespace, a database or a topic.
    Declare(Declaration),
    /// Changes members, users or grants.
    Administer(Administration),
    /// Saves, checks or restores.
    Backup(BackupStatement),
    /// `BEGIN`: the declarations until COMMIT are applied atomically.
    Begin,
    /// `COMMIT`.
    Commit,
    /// `CANCEL`: drops the declarations since BEGIN.
    Cancel,
}

/// A statement about a message group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStatement {
    /// The group's name.
    pub group: String,
    /// Its topic.
    pub topic: TopicName,
    /// `PARTITION`. Only `ALTER`, `ACK` and `NACK` have it.
    pub partition: Option<u32>,
    /// What it does.
    pub action: QueueAction,
}

/// What a [`QueueStatement`] does. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum QueueAction {
    /// `DEFINE GROUP`.
    Define(QueueClauses),
    /// `ALTER GROUP .. START AT`: the position of the next message.
    StartAt(MessagePosition),
    /// `ALTER GROUP` with at least one clause of `DEFINE GROUP`.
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

/// The clauses of `DEFINE GROUP`, which needs the deadline, and of `ALTER GROUP`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct QueueClauses {
    pub deadline_ms: Option<u64>,
    pub deliveries: Option<u32>,
    pub in_flight: Option<u32>,
    pub dead_letters: Option<TopicName>,
}

/// A statement about the backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupStatement {
    /// `ALTER STORE BACKUP`. What is left out stays as it is, or gets its default.
    Start {
        /// `EVERY`, in milliseconds.
        every_ms: Option<u64>,
        /// `KEEP`, in milliseconds.
        keep_ms: Option<u64>,
    },
    /// `ALTER STORE BACKUP NONE`.
    Stop,
    /// `BACKUP STORE`.
    Save {
        /// With `FORCE`.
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
    /// `None`: the store.
    pub topic: Option<TopicName>,
    /// `AS`, only for a topic.
    pub new_name: Option<TopicName>,
    /// `AT`.
    pub at: Option<PointInTime>,
    /// With `RETAIN NONE`.
    pub lifts_retention: bool,
    /// With `SKIP DAMAGED`.
    pub skips_damaged: bool,
}

/// `PRODUCE INTO`: a record as Kafka clients send it.
#[derive(Clone, Debug, PartialEq)]
pub struct Produce {
    /// The topic.
    pub topic: TopicName,
    /// `NONE` or `NULL`: the record has no key.
    pub key: Value,
    /// The same for its value.
    pub value: Value,
    /// Headers by name.
    pub headers: Object,
    /// Its partition; `None`: by the key.
    pub partition: Option<u32>,
}

/// `READ FROM`.
#[derive(Clone, Debug, PartialEq)]
pub struct Read {
    /// The topic.
    pub topic: TopicName,
    /// Read only this partition, counted from 0.
    pub partition: Option<u32>,
    /// Name of the reader whose position is used and advanced.
    pub consumer: Option<String>,
    /// Where to begin. `None`: at the reader's position, or at the oldest message.
    pub start: Option<ReadStart>,
    /// Read only the newest messages, this many.
    pub last: Option<u64>,
    /// Conditions for messages.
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
    /// `AFTER [3, 7]`: after a position in each partition. Missing ones are 0.
    AfterEach(Vec<MessagePosition>),
    /// `SINCE`: at the first message that was appended at this time or later.
    Since(PointInTime),
}

/// A point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointInTime {
    /// A datetime.
    At(Timestamp),
    /// This long before the statement runs.
    Ago(Duration),
}

/// `WHERE`: conditions that a message must meet.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    /// Its key.
    pub key: Option<Value>,
    /// A text in its value.
    pub contains: Option<String>,
}

/// `RESET GROUP`: sets the positions of a Kafka consumer group in a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResetGroup {
    /// The group, with or without `kafka:`.
    pub group: String,
    /// The topic.
    pub topic: TopicName,
    /// Only this partition.
    pub partition: Option<u32>,
    /// The new position.
    pub to: ResetTarget,
    /// Show the result, but change nothing.
    pub preview: bool,
}

/// The new position of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetTarget {
    /// Before the oldest message.
    Earliest,
    /// After the newest message.
    Latest,
    /// Before the first message that was appended at this time or later.
    Time(PointInTime),
    /// After this position of a single partition.
    Position(MessagePosition),
}

/// `INFO FOR`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Info {
    Store,
    Namespace,
    Database,
    Topics,
    Topic(TopicName),
    Node,
    Health,
    Quotas,
    /// With `AT`.
    Backup(Option<PointInTime>),
    Users,
    User(String),
    Groups,
    Queues,
    /// The group, with or without `kafka:`.
    Group(String),
}

/// A declaration of a namespace, a database or a topic.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Declaration {
    DefineNamespace {
        if_not_exists: bool,
        name: String,
        settings: NamespaceSettings,
    },
    /// Changes one setting.
    AlterNamespace {
        name: String,
        settings: NamespaceSettings,
    },
    /// Of a namespace, or else of the store. In milliseconds.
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
        spec: TopicSpec,
    },
    AlterTopic {
        name: TopicName,
        change: TopicChange,
    },
    DropTopic(TopicName),
}

/// The settings of a namespace that a statement gives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceSettings {
    /// Number of replicas. `REPLICATION NONE` is one.
    pub replication: Option<u8>,
    /// When a write is acknowledged.
    pub acknowledge: Option<Acknowledge>,
}

/// A change of members, users, quotas or grants.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Administration {
    DefineReplica {
        if_not_exists: bool,
        spec: MemberSpec,
    },
    AlterReplica {
        name: String,
        change: MemberChange,
    },
    DropReplica(String),
    /// `DEFINE NODE ROLES`: the roles of this node.
    NodeRoles(Roles),
    /// `ALTER STORE`.
    AlterReassignments(ReassignmentChange),
    HoldVersion {
        is_held: bool,
    },
    DefineUser {
        if_not_exists: bool,
        name: String,
        scope: ScopeName,
        role: Role,
        credential: Credential,
    },
    AlterUser {
        name: String,
        change: AlterUserClause,
    },
    DropUser(String),
    /// `None` removes a quota.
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
}

/// One change of a user.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum AlterUserClause {
    Role(Role),
    Password(SecretText),
    /// With `RETAIN CURRENT PASSWORD`.
    AddPassword(SecretText),
    DiscardOldPassword,
}

/// `GRANT` and `REVOKE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// At least one.
    pub operations: BTreeSet<Operation>,
    /// What they are on.
    pub on: GrantTarget,
    /// The user.
    pub user: String,
}

/// What follows `ON` in a grant. `Display` prints it as source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrantTarget {
    /// A topic, which need not exist.
    Topic(TopicName),
    /// `PREFIX 'app-' [IN shop.orders]`: the topics of a database whose names begin like this.
    TopicPrefix(TopicName),
    /// `PREFIX 'shop.' IN STORE`: the topics whose full names begin like this.
    FullPrefix(String),
    /// `GROUP 'billing'`.
    Group(String),
    /// `GROUP PREFIX 'app-'`.
    GroupPrefix(String),
    /// `STORE`: Kafka's cluster.
    Store,
}

/// A text that never appears in messages, logs or printed statements. It is zeroed on drop.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("{}", Self::REDACTED)]
pub struct SecretText(Zeroizing<String>);

impl SecretText {
    /// Printed in place of a secret.
    pub const REDACTED: &'static str = "********";

    /// Wraps a secret.
    pub fn new(text: String) -> Self {
        Self(Zeroizing::new(text))
    }

    /// The secret itself.
    pub fn expose(&self) -> &str {
        &self.0
    }
}
