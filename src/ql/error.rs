//! Errors of scripts.

mod details;
mod script;

pub use details::{ErrorDetails, Reason};
pub use script::ScriptError;

use cluster::catalog::ObjectKind;
use cluster::catalog::identifier::Quoted;
use consumer_groups::reader_name;
use std::fmt;

/// Bytes `start..end` of the script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Span {
    /// First byte.
    pub start: usize,
    /// One past the last byte.
    pub end: usize,
}

/// The class of an error. HTTP responses carry the variant's name in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Code {
    /// The script is wrong. Repeating it fails again.
    Invalid,
    /// The client is not authenticated.
    Unauthenticated,
    /// The user lacks the permission.
    Forbidden,
    /// The failure is transient, and the statement was certainly not applied.
    Retry,
    /// The statement may have been applied, wholly or in part, or may still be applied.
    Unknown,
    /// The statement conflicts with the current state.
    Conflict,
    /// The store can't execute the statement at present.
    Unavailable,
    /// An internal error.
    Internal,
}

/// The kind of an error, with the names of the objects concerned. The message of each kind says what it means.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    #[error("expected {expected}, found {found}")]
    UnexpectedToken { expected: String, found: String },
    /// An invalid literal, or a value of the wrong type or out of range.
    #[error("{0}")]
    InvalidValue(String),
    /// With plain names: the database of a full name does not exist, and the name may be a plain one with dots.
    #[error("{0}")]
    UnknownOrDotted(String),
    #[error("the clause {0} is given twice")]
    DuplicateClause(&'static str),
    #[error("the field {0} is given twice")]
    DuplicateField(String),
    #[error("values may be nested {0} deep at most")]
    TooDeep(usize),
    #[error("a script may hold at most {0} values")]
    TooManyValues(usize),
    #[error("a script's parameters, at each use, and INSERT's field names, for each row, may have at most {0} bytes")]
    TooMuchCopied(usize),
    #[error(
        "a script's strings may grow by at most {0} bytes when they are escaped for JSON; send binary data as bytes"
    )]
    TooManyEscapes(usize),
    #[error("a script may have at most {0} statements")]
    TooManyStatements(usize),
    #[error("the response to one script may have at most {0} bytes; read less at a time")]
    ResponseTooLarge(usize),
    #[error("a script may have at most {0} bytes")]
    ScriptTooLarge(usize),
    #[error("the parameter ${0} has no value")]
    UnboundParameter(String),
    /// BEGIN, COMMIT or CANCEL without its counterpart, or a statement that is not allowed between them.
    #[error("{0}")]
    InvalidGroup(&'static str),

    #[error("the {kind} {name} already exists")]
    AlreadyExists { kind: ObjectKind, name: String },
    #[error("the {kind} {name} does not exist")]
    Unknown { kind: ObjectKind, name: String },
    /// DROP of a namespace or database that is not empty, or whose groups read other topics.
    #[error("{0}; drop its contents first")]
    NotEmpty(String),
    #[error("no namespace is selected; USE NAMESPACE selects one")]
    NoNamespaceSelected,
    #[error("no database is selected; USE DATABASE selects one")]
    NoDatabaseSelected,
    #[error(
        "no namespace is selected for the topic {0}; write its full name, such as shop.orders.{0}, or select its \
         database with USE. DEFINE NAMESPACE and DEFINE DATABASE create those. A node with --kafka-plain-names \
         needs neither"
    )]
    TopicWithoutDatabase(String),
    /// UPDATE, UPSERT or DELETE on a topic, or CREATE with an id.
    #[error("the topic {0} is append-only: messages can't be changed, and the store assigns their positions")]
    TopicIsAppendOnly(String),
    #[error("a message is larger than the {limit} bytes the topic {topic} accepts")]
    TopicMessageTooLarge { topic: String, limit: u64 },
    /// PRODUCE has refused the record with this number, from 1.
    #[error("record {number}: {cause}")]
    RefusedRecord { number: usize, cause: Box<ErrorKind> },
    /// A batch of an idempotent producer does not continue the producer's earlier batches.
    #[error("{0}")]
    OutOfSequence(String),
    #[error("the partition {index} of {topic} does not exist")]
    NoSuchPartition { index: u32, topic: String },
    /// A position that the topic doesn't have.
    #[error("{0}")]
    InvalidPosition(String),
    /// The topic was dropped after the statement had found it. Another topic may have its name by now.
    #[error("the topic was dropped during the statement")]
    TopicDropped,
    /// The statement continues at positions of a dropped topic, whose name another topic has now.
    #[error("the topic {0} was dropped and created again; read the new topic from its start")]
    TopicRecreated(String),
    #[error("the group {0} does not exist")]
    NoSuchGroup(String),
    /// A group id that means no group in the caller's scope, but that a group of another scope has. Both fields are
    /// full names.
    #[error(
        "the group {own} does not exist, but {other} reads this topic; write {} to continue that group, or {} to begin \
         a new one",
        Quoted(&reader_name(other)),
        Quoted(&reader_name(own))
    )]
    GroupInOtherScope { own: String, other: String },
    #[error("the group {0} already exists")]
    GroupExists(String),
    #[error("{0} is not a group on this topic; DEFINE GROUP declares one")]
    NotAGroup(String),
    #[error(
        "the group {0} decides which messages are delivered, so AFTER, SINCE, LAST and WHERE are not allowed; use \
         ALTER GROUP to move it"
    )]
    AfterOnGroup(String),
    #[error("dead letters can't go to the group's own topic")]
    DeadLetterIsTheTopic,
    #[error("authentication required")]
    NotAuthenticated,
    #[error("{user} was not granted {action} on {table}")]
    NotGranted {
        user: String,
        action: auth::Action,
        table: String,
    },
    #[error("{0} has members, which would not notice new offsets; stop its consumers first")]
    GroupHasMembers(String),
    #[error("the group {0} has members that use these offsets; stop its consumers first")]
    GroupInUse(String),
    #[error("the group {0} already has other offsets; add REPLACE to overwrite them")]
    GroupHasOffsets(String),
    #[error("the offsets of the group {0} have changed meanwhile; check whether another consumer uses it")]
    OffsetsMoved(String),
    #[error("the role {role} does not allow this")]
    RoleForbids { role: &'static str },
    #[error("this is outside the scope of user {0}")]
    OutsideScope(String),
    #[error("the node {0} was dropped and cannot come back")]
    NodeTombstoned(String),
    /// The node does not have the role `writable`.
    #[error("this node does not accept writes")]
    NotWritable,
    #[error("{0} is not a role")]
    NoSuchRole(String),
    #[error("a password cannot be empty")]
    PasswordEmpty,
    /// A setup has no value for the password of a new user.
    #[error("the user {name} is new, but its password ${parameter} has no value")]
    NoPassword { name: String, parameter: String },
    /// The id in APPLY is not that of the current plan.
    #[error("the store has changed since the plan was made, so nothing was applied; make a new plan")]
    PlanOutdated,
    /// The tenant has used up its share of a limit.
    #[error("{0}")]
    NoCapacity(String),
    /// The statement can't run because of the state of the backup's bucket. The text says why.
    #[error("{0}")]
    Backup(String),
    #[error("{0} is the last owner of the store with a password; declare another one first")]
    LastOwner(String),
    #[error("without its last user, anybody may do everything in the store; for that, run DROP USER {0} OPEN STORE")]
    LastUser(String),
    /// The statement would create the store's first user, but not as an owner of the store. The first user ends
    /// anonymous access, so no one could administer the store afterwards.
    #[error(
        "the first user must own the whole store, or no user could administer it; declare an owner first: \
         DEFINE USER root ROLE owner PASSWORD '..'"
    )]
    FirstUserNotOwner,

    /// The partition, the group or the catalog has no reachable leader. The statement was surely not applied.
    #[error("{0}; this was not done, try it again")]
    NoLeader(String),
    /// A transient failure. The statement was certainly not applied, and may succeed if it is repeated.
    #[error("{0}; this was not done, try it again")]
    Retry(String),
    /// The statement may or may not have been applied.
    #[error("it is not known whether this was done: {0}")]
    OutcomeUnknown(String),
    #[error("{}", auth::AboveQuota)]
    AboveQuota,
    /// The store can't execute the statement at present.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Internal(String),
}

impl ErrorKind {
    /// The class of the error.
    pub fn code(&self) -> Code {
        match self {
            Self::NotAuthenticated => Code::Unauthenticated,
            Self::NotGranted { .. } | Self::RoleForbids { .. } | Self::OutsideScope(_) => Code::Forbidden,
            Self::AlreadyExists { .. }
            | Self::GroupExists(_)
            | Self::NotEmpty(_)
            | Self::GroupHasMembers(_)
            | Self::GroupInUse(_)
            | Self::GroupHasOffsets(_)
            | Self::OffsetsMoved(_)
            | Self::OutOfSequence(_)
            | Self::NodeTombstoned(_)
            | Self::NoCapacity(_)
            | Self::Backup(_)
            | Self::PlanOutdated
            | Self::LastOwner(_)
            | Self::LastUser(_)
            | Self::FirstUserNotOwner => Code::Conflict,
            Self::NoLeader(_) | Self::Retry(_) => Code::Retry,
            Self::OutcomeUnknown(_) => Code::Unknown,
            Self::NotWritable | Self::AboveQuota | Self::Unavailable(_) => Code::Unavailable,
            Self::Internal(_) => Code::Internal,
            // All other kinds are mistakes in the script.
            _ => Code::Invalid,
        }
    }

    /// The error of a statement of which the part `done` has taken effect before this error.
    pub(crate) fn after(self, done: fmt::Arguments<'_>) -> Self {
        let why = match self {
            Self::NoLeader(why) | Self::Retry(why) | Self::OutcomeUnknown(why) => why,
            other => other.to_string(),
        };
        Self::OutcomeUnknown(format!("{done}, and then: {why}"))
    }

    /// Creates an error of this kind at the byte range `span` of the script.
    pub fn at(self, span: Span) -> Error {
        Error {
            kind: self,
            span: Some(span),
            suggestion: None,
        }
    }
}

/// An error and its position in the script. `Display` prints one sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
    /// The error's byte range in the script, if it has one.
    pub span: Option<Span>,
    /// The name or keyword that was probably meant.
    pub suggestion: Option<String>,
}

impl Error {
    /// The class of the error.
    pub fn code(&self) -> Code {
        self.kind.code()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ErrorDetails::from(self).fmt(f)
    }
}

impl std::error::Error for Error {}

impl From<ErrorKind> for Error {
    fn from(kind: ErrorKind) -> Self {
        Self {
            kind,
            span: None,
            suggestion: None,
        }
    }
}
