//! Maps the errors of other modules to RESP errors. This is the only mapping.
//!
//! | class | first word | what the client should do |
//! |---|---|---|
//! | Rejected: surely not applied | `TRYAGAIN` | send it again |
//! | Unknown: it may be applied | `ERR it is not known whether this was done: ..` | check before sending it again |
//! | Invalid | `ERR`, `NOAUTH`, `WRONGPASS`, `NOPERM`, `NOPROTO`, `EXECABORT`, `NOGROUP`, `BUSYGROUP` | correct the command |
//! | this member takes no writes | `READONLY` | use another member |
//! | Fatal | `TRYAGAIN` | use another member |

use auth::topic_names::NameError;
use auth::{AuthenticationError, NotAuthenticated};
use broker::queues::QueueError;
use broker::{AccessError, DeleteError};
use cluster::raft::ProposeError;
use partition_log::ReadError;
use ql::{Code, ErrorKind};
use std::fmt;

/// The first word of an error. Clients tell errors apart by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "UPPERCASE")]
pub(crate) enum ErrorWord {
    Err,
    NoAuth,
    WrongPass,
    NoPerm,
    NoProto,
    ReadOnly,
    TryAgain,
    ExecAbort,
    NoGroup,
    BusyGroup,
}

/// The error reply of a command.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{} {why}", <&str>::from(word))]
pub(crate) struct RespError {
    pub(crate) word: ErrorWord,
    why: String,
}

impl From<cluster::catalog::CatalogLags> for RespError {
    fn from(lags: cluster::catalog::CatalogLags) -> Self {
        Self::new(ErrorWord::TryAgain, lags.to_string())
    }
}

impl From<cluster::catalog::Unconfirmed> for RespError {
    fn from(error: cluster::catalog::Unconfirmed) -> Self {
        Self::try_again(error)
    }
}

impl RespError {
    pub(crate) fn new(word: ErrorWord, why: impl Into<String>) -> Self {
        Self { word, why: why.into() }
    }

    pub(crate) fn invalid(why: impl Into<String>) -> Self {
        Self::new(ErrorWord::Err, why)
    }

    pub(crate) fn syntax() -> Self {
        Self::invalid("syntax error")
    }

    pub(crate) fn wrong_arity(command: &str) -> Self {
        Self::invalid(format!("wrong number of arguments for '{command}' command"))
    }

    /// A Redis command that is not supported.
    pub(crate) fn not_supported(command: &str, why: &str) -> Self {
        Self::invalid(format!("{command} is not supported: {why}"))
    }

    /// Creates a `TRYAGAIN` error, for a command that was certainly not applied.
    pub(crate) fn try_again(why: impl fmt::Display) -> Self {
        Self::new(ErrorWord::TryAgain, format!("{why}; nothing was done, try again"))
    }
}

impl From<NotAuthenticated> for RespError {
    fn from(why: NotAuthenticated) -> Self {
        match why {
            NotAuthenticated::AuthenticationRequired => Self::new(ErrorWord::NoAuth, "Authentication required."),
            NotAuthenticated::UserChanged => Self::new(ErrorWord::NoAuth, why.to_string()),
        }
    }
}

impl From<AuthenticationError> for RespError {
    fn from(error: AuthenticationError) -> Self {
        match error {
            AuthenticationError::Refused => Self::new(
                ErrorWord::WrongPass,
                "invalid username-password pair or user is disabled.",
            ),
            AuthenticationError::Throttled { .. }
            | AuthenticationError::Crowded
            | AuthenticationError::Busy
            | AuthenticationError::Unconfirmed => Self::new(ErrorWord::TryAgain, error.to_string()),
        }
    }
}

impl From<NameError> for RespError {
    fn from(error: NameError) -> Self {
        match error {
            NameError::Invalid => Self::invalid(format!("{error}; append /N to name a partition")),
            NameError::Unknown => Self::invalid("no such key: the topic does not exist; declare it with DEFINE TOPIC"),
        }
    }
}

/// Gives an XADD's error the same text that TessariQL's CREATE would report.
impl From<ErrorKind> for RespError {
    fn from(kind: ErrorKind) -> Self {
        let word = match (&kind, kind.code()) {
            (ErrorKind::GroupExists(_), _) => {
                return Self::new(ErrorWord::BusyGroup, "Consumer Group name already exists");
            }
            (ErrorKind::NotWritable, _) => ErrorWord::ReadOnly,
            // Reply with `ERR`, because `TRYAGAIN` would make clients repeat a command that may have taken effect.
            (_, Code::Unknown) => ErrorWord::Err,
            (_, Code::Retry | Code::Unavailable) => ErrorWord::TryAgain,
            (_, Code::Unauthenticated) => ErrorWord::NoAuth,
            (_, Code::Forbidden) => ErrorWord::NoPerm,
            (_, Code::Invalid | Code::Conflict | Code::Internal) => ErrorWord::Err,
        };
        Self::new(word, kind.to_string())
    }
}

impl From<ProposeError> for RespError {
    fn from(error: ProposeError) -> Self {
        ErrorKind::from(error).into()
    }
}

impl From<QueueError> for RespError {
    fn from(error: QueueError) -> Self {
        match error {
            QueueError::Dropped => Self::new(ErrorWord::NoGroup, error.to_string()),
            error => ErrorKind::from(error).into(),
        }
    }
}

impl From<AccessError> for RespError {
    fn from(error: AccessError) -> Self {
        match error {
            AccessError::NotLeader | AccessError::FencedEpoch | AccessError::UnknownEpoch => {
                Self::try_again("the stream's leader does not respond")
            }
            AccessError::Read(error @ ReadError::OutOfRange { .. }) => Self::invalid(error.to_string()),
            AccessError::Read(ReadError::Shortage { .. }) => {
                Self::try_again("the node is short of open files or memory")
            }
            AccessError::Read(error @ ReadError::Storage { .. }) => {
                tracing::error!(%error, "can't read a stream");
                Self::invalid("the stored entries cannot be read")
            }
        }
    }
}

impl From<DeleteError> for RespError {
    fn from(error: DeleteError) -> Self {
        match error {
            DeleteError::Access(error) => error.into(),
            DeleteError::Propose(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use broker::AppendError;
    use std::time::Duration;
    use storage::ids::RangeId;

    fn not_leader() -> ProposeError {
        ProposeError::NotLeader {
            range: RangeId(1),
            leader: None,
        }
    }

    #[test]
    fn each_outcome_has_its_word() {
        let append = |error| RespError::from(ErrorKind::from(AppendError::Propose(error)));
        let storage = ReadError::Storage {
            file: "f".to_owned(),
            position: 0,
            why: "x".to_owned(),
        };
        let throttled = AuthenticationError::Throttled {
            wait: Duration::from_secs(2),
        };
        for (refusal, word) in [
            (append(not_leader()), ErrorWord::TryAgain),
            (append(ProposeError::NoSpace), ErrorWord::TryAgain),
            (append(ProposeError::Unknown("timed out")), ErrorWord::Err),
            (
                append(ProposeError::Fatal("a sync failed".to_owned())),
                ErrorWord::TryAgain,
            ),
            (ErrorKind::from(AppendError::Gone).into(), ErrorWord::TryAgain),
            (ErrorKind::NotWritable.into(), ErrorWord::ReadOnly),
            (ErrorKind::NotAuthenticated.into(), ErrorWord::NoAuth),
            (ErrorKind::OutsideScope("ada".to_owned()).into(), ErrorWord::NoPerm),
            (ErrorKind::DuplicateField("a".to_owned()).into(), ErrorWord::Err),
            (AccessError::NotLeader.into(), ErrorWord::TryAgain),
            (AccessError::Read(storage).into(), ErrorWord::Err),
            (DeleteError::Propose(not_leader()).into(), ErrorWord::TryAgain),
            (AuthenticationError::Refused.into(), ErrorWord::WrongPass),
            (throttled.into(), ErrorWord::TryAgain),
            (AuthenticationError::Busy.into(), ErrorWord::TryAgain),
            (NotAuthenticated::AuthenticationRequired.into(), ErrorWord::NoAuth),
            (NotAuthenticated::UserChanged.into(), ErrorWord::NoAuth),
            (NameError::Invalid.into(), ErrorWord::Err),
        ] {
            assert_eq!(refusal.word, word, "{refusal}");
        }
    }

    #[test]
    fn an_unknown_outcome_is_not_retriable() {
        let refusal = RespError::from(ErrorKind::from(ProposeError::Unknown("timed out")));
        assert_eq!(
            refusal.to_string(),
            "ERR it is not known whether this was done: timed out"
        );
        let surely_not = RespError::from(not_leader()).to_string();
        assert!(surely_not.ends_with("this was not done, try it again"), "{surely_not}");
    }
}
