//! Errors of declarations. All are the client's fault (`Invalid`) unless stated otherwise.

use super::names::MAX_NAME;
use serde::{Deserialize, Serialize};
use storage::ids::NodeId;

/// The kind of a named object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
#[display(rename_all = "lowercase")]
pub enum ObjectKind {
    Namespace,
    Database,
    Topic,
    User,
    Replica,
    Listener,
    Group,
}

/// Why a command was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CatalogError {
    #[error("{kind} {name} is already defined")]
    NameTaken { kind: ObjectKind, name: String },
    #[error("{kind} {name} is not defined")]
    Unknown { kind: ObjectKind, name: String },
    /// The object can't be dropped, because it still contains other objects. They must be dropped first.
    #[error("{kind} {name} still holds {count} {inside}{}, for example {first}", if *count == 1 { "" } else { "s" })]
    NotEmpty {
        kind: ObjectKind,
        name: String,
        count: usize,
        inside: ObjectKind,
        first: String,
    },
    /// An invalid name: see [`super::check_name`].
    #[error("{name:?} is not a valid name: use 1 to {MAX_NAME} letters, digits, _ and - (for users also . and @)")]
    BadName { name: String },
    /// The partition count is out of bounds or would shrink.
    #[error("{requested} partitions: {why}")]
    InvalidPartitions { requested: u32, why: String },
    /// The command would give a database more topics than its limit allows.
    #[error("the database may have at most {max} topics")]
    TooManyTopics { max: u32 },
    /// The tenant has used up its share of the catalog.
    #[error(
        "this database or namespace has used up its share of the catalog; \
         drop topics, groups, users or grants that are not needed"
    )]
    #[serde(rename = "no_room")]
    NoCapacity,
    /// The command would leave a store that has users, but no owner with a password.
    #[error("{name} is the last owner of the store with a password")]
    LastOwner { name: String },
    /// The topic lies outside the user's scope.
    #[error("the topic is outside the scope of user {name}")]
    OutsideScope { name: String },
    /// The node was dropped from the store and is banned for ever.
    #[error("node {node} was dropped and cannot come back")]
    NodeTombstoned { node: NodeId },
    /// The request's authorization is out of date. Either the request was anonymous and the store has users now, or the
    /// requesting user was dropped or got another role, a new password or fewer permissions.
    #[error("your permissions changed before the command was applied; authenticate again and retry")]
    RequesterChanged,
    /// A value is invalid. The text says why.
    #[error("{0}")]
    InvalidValue(String),
}
