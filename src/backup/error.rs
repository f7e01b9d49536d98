//! Why a step of the backup failed.

use std::fmt::Display;
use std::time::Duration;

/// The result of a step of the backup.
pub type Result<T> = std::result::Result<T, BackupError>;

/// Why a step of the backup failed. The messages are for operators, and contain no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The bucket or a member failed, or did not respond. The step may or may not have taken effect, and is safe to
    /// retry.
    #[error("{0}")]
    Unavailable(String),
    /// Retrying does not help: the step fails until an operator changes something.
    #[error("{0}")]
    Invalid(String),
    /// An object in the bucket is missing, or differs from what was written. Retrying does not help.
    #[error("the object {object} of the backup {why}")]
    Damaged {
        /// The object's name below the bucket's prefix.
        object: String,
        /// What is wrong with the object, as the end of the error message, such as `is missing`.
        why: String,
    },
}

impl BackupError {
    pub(crate) fn unavailable(why: impl Display) -> Self {
        Self::Unavailable(why.to_string())
    }

    pub(crate) fn damaged(object: &str, why: impl Display) -> Self {
        Self::Damaged {
            object: object.to_owned(),
            why: why.to_string(),
        }
    }

    /// The error for a store whose data has diverged from its backup, for example because it has lost records that the
    /// backup has.
    pub(crate) fn diverged(how: impl Display) -> Self {
        Self::Invalid(format!(
            "{how}. Restore what you need from the backup; then BACKUP STORE FORCE saves the store as it is now"
        ))
    }
}

/// Turns a [`BackupError::Damaged`] into `Ok(Err(..))`, so that a caller can handle damage and still propagate all
/// other errors with `?`.
pub(crate) fn separate_damage<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(damage @ BackupError::Damaged { .. }) => Ok(Err(damage)),
        result => result.map(Ok),
    }
}

/// Awaits `call` for at most `limit`. Every failure becomes `Unavailable`, so the caller retries. `target` names the
/// called component in the error message.
pub(crate) async fn within<T>(
    limit: Duration,
    target: &str,
    call: impl Future<Output = std::result::Result<T, impl Display>>,
) -> Result<T> {
    match tokio::time::timeout(limit, call).await {
        Ok(result) => result.map_err(|error| BackupError::Unavailable(format!("{target}: {error}"))),
        Err(_) => Err(BackupError::Unavailable(format!(
            "{target}: no response within {limit:?}"
        ))),
    }
}
