//! Converts the errors of other modules to TessariQL errors.

use super::super::error::ErrorKind;
use auth::{HashError, NotAuthenticated};
use backup::BackupError;
use broker::queues::QueueError;
use broker::{AccessError, AppendError, DeleteError, OffsetStoreError};
use cluster::catalog::{CatalogError, CatalogFailure, ObjectKind, Unconfirmed};
use cluster::raft::ProposeError;
use connections::NoMemory;
use partition_log::ReadError;
use std::fmt::Display;

/// Logs a `cause` that names a member's files, which tenants must not see. Returns the text for the client.
fn logged(what: &str, cause: &dyn Display) -> String {
    tracing::warn!(%cause, "a statement has failed: {what}");
    format!("{what}; the node's log has the reason")
}

impl From<CatalogError> for ErrorKind {
    fn from(error: CatalogError) -> Self {
        match error {
            CatalogError::NameTaken {
                kind: ObjectKind::Group,
                name,
            } => Self::GroupExists(name),
            CatalogError::NameTaken { kind, name } => Self::AlreadyExists { kind, name },
            CatalogError::Unknown { kind, name } => Self::Unknown { kind, name },
            CatalogError::NotEmpty {
                kind,
                name,
                count,
                inside,
                first,
            } => {
                let s = if count == 1 { "" } else { "s" };
                let example = match inside {
                    // An editor may drop a database, but may not see its users.
                    ObjectKind::User => "which INFO FOR USERS lists".to_owned(),
                    _ => format!("first {first}"),
                };
                Self::NotEmpty(format!("the {kind} {name} still holds {count} {inside}{s}, {example}"))
            }
            CatalogError::NoCapacity => Self::NoCapacity(error.to_string()),
            CatalogError::LastOwner { name } => Self::LastOwner(name),
            CatalogError::OutsideScope { name } => Self::OutsideScope(name),
            CatalogError::BadName { .. }
            | CatalogError::InvalidPartitions { .. }
            | CatalogError::TooManyTopics { .. }
            | CatalogError::InvalidValue(_) => Self::InvalidValue(error.to_string()),
            CatalogError::NodeTombstoned { node } => Self::NodeTombstoned(node.to_string()),
            CatalogError::RequesterChanged => Self::Retry(error.to_string()),
        }
    }
}

impl From<CatalogFailure> for ErrorKind {
    fn from(failure: CatalogFailure) -> Self {
        match failure {
            CatalogFailure::Refused(error) => error.into(),
            CatalogFailure::Range(error) => error.into(),
        }
    }
}

impl From<Unconfirmed> for ErrorKind {
    fn from(error: Unconfirmed) -> Self {
        Self::NoLeader(error.to_string())
    }
}

impl From<ProposeError> for ErrorKind {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::NoLeader(error.to_string()),
            ProposeError::Stalled(_) | ProposeError::Late => Self::Retry(error.to_string()),
            ProposeError::NoSpace => Self::Unavailable(error.to_string()),
            ProposeError::Fatal(_) => Self::Unavailable(logged("this node no longer writes", &error)),
            ProposeError::TooLarge(_) => Self::InvalidValue(error.to_string()),
            ProposeError::Unknown(why) => Self::OutcomeUnknown(why.to_owned()),
        }
    }
}

impl From<AppendError> for ErrorKind {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Propose(error) => error.into(),
            AppendError::Gone | AppendError::NotEnoughReplicas => Self::Retry(error.to_string()),
            AppendError::StorageQuota => Self::NoCapacity(error.to_string()),
            AppendError::OutOfOrderSequence { .. }
            | AppendError::InvalidProducerEpoch { .. }
            | AppendError::DuplicateSequence => Self::OutOfSequence(error.to_string()),
        }
    }
}

impl From<OffsetStoreError> for ErrorKind {
    fn from(error: OffsetStoreError) -> Self {
        match error {
            OffsetStoreError::Propose(error) => error.into(),
            OffsetStoreError::NoCapacity | OffsetStoreError::LostDrop(_) => Self::InvalidPosition(error.to_string()),
            OffsetStoreError::Conflict | OffsetStoreError::NoDatabase | OffsetStoreError::NeedsStoreVersion(_) => {
                Self::Retry(error.to_string())
            }
        }
    }
}

impl From<QueueError> for ErrorKind {
    fn from(error: QueueError) -> Self {
        let why = error.to_string();
        match error {
            QueueError::Unknown => Self::OutcomeUnknown(why),
            QueueError::NotLeader => Self::NoLeader(why),
            QueueError::Dropped => Self::Retry(why),
            QueueError::NotHeld => Self::InvalidPosition(why),
            QueueError::NoCapacity => Self::NoCapacity(why),
            QueueError::NoSpace => Self::Unavailable(why),
            QueueError::Unreadable => Self::Internal(why),
        }
    }
}

impl From<AccessError> for ErrorKind {
    fn from(error: AccessError) -> Self {
        match error {
            AccessError::NotLeader => Self::NoLeader("the partition's leader does not respond".to_owned()),
            AccessError::FencedEpoch | AccessError::UnknownEpoch => Self::Unavailable(error.to_string()),
            AccessError::Read(ReadError::Shortage { .. }) => {
                Self::Unavailable(logged("a member is short of open files or memory; try again", &error))
            }
            AccessError::Read(ReadError::Storage { .. }) => {
                Self::Internal(logged("the stored messages can't be read", &error))
            }
            AccessError::Read(error @ ReadError::OutOfRange { .. }) => Self::Internal(error.to_string()),
        }
    }
}

impl From<DeleteError> for ErrorKind {
    fn from(error: DeleteError) -> Self {
        match error {
            DeleteError::Access(error) => error.into(),
            DeleteError::Propose(error) => error.into(),
        }
    }
}

impl From<BackupError> for ErrorKind {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Unavailable(why) => Self::Unavailable(why),
            BackupError::Invalid(_) | BackupError::Damaged { .. } => Self::Backup(error.to_string()),
        }
    }
}

impl From<NotAuthenticated> for ErrorKind {
    fn from(_: NotAuthenticated) -> Self {
        Self::NotAuthenticated
    }
}

impl From<HashError> for ErrorKind {
    fn from(error: HashError) -> Self {
        match error {
            HashError::Busy => Self::Unavailable(error.to_string()),
            HashError::TooLong | HashError::Nul => Self::InvalidValue(error.to_string()),
            HashError::Failed => Self::Internal(error.to_string()),
        }
    }
}

impl From<NoMemory> for ErrorKind {
    fn from(error: NoMemory) -> Self {
        match error {
            NoMemory::TooLarge => Self::InvalidValue(error.to_string()),
            NoMemory::Busy => Self::Unavailable(error.to_string()),
        }
    }
}
