//! Converts declarations to and from their form in the backup, `proto/tessaridb/declarations/v1`.
//!
//! Later builds must still read the bucket. The backup therefore can't use the catalog's own encoding, which may change
//! with each format of the data directory.
//!
//! The decoders name every field of a catalog row. If you add a field, they fail to compile until you give it a form in
//! the backup, or a default for older backups.

mod groups;
mod topics;
mod users;

use crate::error::{BackupError, Result};
use ::proto::declarations as proto;
use bytes::Bytes;
use cluster::catalog::{SavedCatalog, SavedRows, Scope};
use prost::Message;
use std::fmt::Display;
use storage::ids::{DatabaseId, NamespaceId};
use uuid::Uuid;

/// Encodes declarations for the backup. Equal declarations always give the same bytes.
pub(crate) fn encode(saved: &SavedCatalog) -> Bytes {
    let rows = saved.saved_rows();
    let stored = proto::Declarations {
        store: rows.store.map(|id| id.as_bytes().to_vec()),
        default_retain_ms: rows.default_retain_ms,
        keeps_store_groups: rows.keeps_store_groups,
        next_topic: rows.next_topic,
        next_producer_id: rows.next_producer_id,
        namespaces: rows.namespaces.into_iter().map(topics::encode_namespace).collect(),
        databases: rows.databases.into_iter().map(topics::encode_database).collect(),
        topics: rows.topics.into_iter().map(topics::encode_topic).collect(),
        groups: rows.group_settings.into_iter().map(groups::encode_group).collect(),
        queues: rows.queues.into_iter().map(groups::encode_queue).collect(),
        users: rows.users.into_iter().map(users::encode_user).collect(),
        quotas: rows.quotas.into_iter().map(users::encode_quota).collect(),
    };
    stored.encode_to_vec().into()
}

/// Decodes declarations from the backup. Fails with [`BackupError::Invalid`] if a value is unknown to this build.
pub(crate) fn decode(bytes: &[u8]) -> Result<SavedCatalog> {
    let stored = proto::Declarations::decode(bytes).map_err(|error| unknown("encoding", error))?;
    Ok(SavedCatalog::from(SavedRows {
        store: stored.store.as_deref().map(decode_uuid).transpose()?,
        default_retain_ms: stored.default_retain_ms,
        keeps_store_groups: stored.keeps_store_groups,
        next_topic: stored.next_topic,
        next_producer_id: stored.next_producer_id,
        namespaces: decode_all(stored.namespaces, topics::decode_namespace)?,
        databases: stored.databases.into_iter().map(topics::decode_database).collect(),
        topics: decode_all(stored.topics, topics::decode_topic)?,
        group_settings: decode_all(stored.groups, groups::decode_group)?,
        queues: decode_all(stored.queues, groups::decode_queue)?,
        users: decode_all(stored.users, users::decode_user)?,
        quotas: decode_all(stored.quotas, users::decode_quota)?,
    }))
}

fn decode_all<S, T>(stored: Vec<S>, decode: fn(S) -> Result<T>) -> Result<Vec<T>> {
    stored.into_iter().map(decode).collect()
}

fn unknown(what: &str, value: impl Display) -> BackupError {
    BackupError::Invalid(format!(
        "the backup's declarations have an unknown {what} ({value}): use the version that has written them"
    ))
}

fn decode_uuid(bytes: &[u8]) -> Result<Uuid> {
    Uuid::from_slice(bytes).map_err(|error| unknown("id", error))
}

fn encode_scope(scope: Scope) -> proto::Scope {
    let (namespace, database) = match scope {
        Scope::Store => (None, None),
        Scope::Namespace(id) => (Some(id.0), None),
        Scope::Database(id) => (None, Some(id.0)),
    };
    proto::Scope { namespace, database }
}

fn decode_scope(stored: proto::Scope) -> Scope {
    match (stored.namespace, stored.database) {
        (_, Some(id)) => Scope::Database(DatabaseId(id)),
        (Some(id), None) => Scope::Namespace(NamespaceId(id)),
        (None, None) => Scope::Store,
    }
}

/// An enum whose variants the backup stores as strings.
trait StoredName: Sized {
    fn stored_name(self) -> String;
    fn from_stored_name(name: &str) -> Result<Self>;
}

/// Implements [`StoredName`] from one list, which the compiler checks for missing variants.
macro_rules! stored_names {
    ($kind:ident { $($variant:ident => $name:literal,)* }) => {
        impl StoredName for cluster::catalog::$kind {
            fn stored_name(self) -> String {
                match self {
                    $(Self::$variant => $name.to_owned(),)*
                }
            }

            fn from_stored_name(name: &str) -> Result<Self> {
                match name {
                    $($name => Ok(Self::$variant),)*
                    _ => Err(unknown("name", name)),
                }
            }
        }
    };
}

stored_names!(Acknowledge {
    Majority => "majority",
    Leader => "leader",
});

stored_names!(Role {
    None => "none",
    Viewer => "viewer",
    Editor => "editor",
    Owner => "owner",
});

stored_names!(QuotaKind {
    Write => "write",
    Read => "read",
    Storage => "storage",
});

stored_names!(GroupSetting {
    AssignmentInterval => "assignment_interval",
    HeartbeatInterval => "heartbeat_interval",
    SessionTimeout => "session_timeout",
    ShareHeartbeatInterval => "share_heartbeat_interval",
    ShareSessionTimeout => "share_session_timeout",
    OffsetReset => "offset_reset",
    LockDuration => "lock_duration",
    DeliveryLimit => "delivery_limit",
    MaxLocks => "max_locks",
    AllowsRenewal => "allows_renewal",
    IsolationLevel => "isolation_level",
    DeadLetters => "dead_letters",
    CopiesDeadRecords => "copies_dead_records",
});

#[cfg(test)]
mod tests;
