//! An error in the form in which programs get it. They decide by its fields, because messages may be reworded.

use super::{Error, ErrorKind, Span};
use cluster::catalog::ObjectKind;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The cause of an error, where a client may react to it. HTTP responses carry the variant's name in snake case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The node does not know the statement, so nothing in the script has run.
    Syntax,
    UnknownNamespace,
    UnknownDatabase,
    UnknownTopic,
    UnknownPartition,
    UnknownGroup,
    AlreadyExists,
    /// A name is not a full name, and no `USE` completes it.
    NoDatabaseSelected,
    /// The client is too far above a rate quota. The refusals end once the quota covers its earlier work.
    AboveQuota,
    /// The client has sent plain HTTP to a port with TLS.
    NeedsTls,
    /// Any other cause, including those that only a later release knows.
    #[default]
    #[serde(other)]
    Other,
}

/// The parts of an error. `Display` joins them into one sentence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorDetails {
    pub reason: Reason,
    /// What is wrong, without the place.
    #[serde(default)]
    pub message: String,
    /// The error's byte range in the script.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub span: Option<Span>,
    /// The number of the record that `PRODUCE` has refused, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record: Option<usize>,
    /// The full ids of the groups that a group's id may mean: the one that exists, and a new one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Whether earlier statements of the script have changed something.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partly_applied: bool,
}

/// Cuts out the middle of a message that quotes a huge name or value.
fn shortened(message: String) -> String {
    const MAX_BYTES: usize = 2000;
    const KEPT_BYTES: usize = 300;
    if message.len() <= MAX_BYTES {
        return message;
    }
    let start = message.floor_char_boundary(KEPT_BYTES);
    let end = message.ceil_char_boundary(message.len() - KEPT_BYTES);
    format!("{}[{} more bytes]{}", &message[..start], end - start, &message[end..])
}

impl ErrorKind {
    fn reason(&self) -> Reason {
        match self {
            Self::UnexpectedToken { .. } => Reason::Syntax,
            Self::Unknown { kind, .. } => match kind {
                ObjectKind::Namespace => Reason::UnknownNamespace,
                ObjectKind::Database => Reason::UnknownDatabase,
                ObjectKind::Topic => Reason::UnknownTopic,
                ObjectKind::Group => Reason::UnknownGroup,
                ObjectKind::User | ObjectKind::Replica | ObjectKind::Listener => Reason::Other,
            },
            Self::TopicDropped | Self::TopicRecreated(_) => Reason::UnknownTopic,
            Self::NoSuchPartition { .. } => Reason::UnknownPartition,
            Self::NoSuchGroup(_) => Reason::UnknownGroup,
            Self::AlreadyExists { .. } | Self::GroupExists(_) => Reason::AlreadyExists,
            Self::NoNamespaceSelected | Self::NoDatabaseSelected | Self::TopicWithoutDatabase(_) => {
                Reason::NoDatabaseSelected
            }
            Self::AboveQuota => Reason::AboveQuota,
            _ => Reason::Other,
        }
    }
}

impl From<&Error> for ErrorDetails {
    fn from(error: &Error) -> Self {
        let (record, kind) = match &error.kind {
            ErrorKind::RefusedRecord { number, cause } => (Some(*number), &**cause),
            kind => (None, kind),
        };
        let message = match &error.suggestion {
            Some(suggestion) => format!("{kind}; did you mean {suggestion}?"),
            None => kind.to_string(),
        };
        Self {
            reason: kind.reason(),
            message: shortened(message),
            span: error.span,
            record,
            groups: match kind {
                ErrorKind::GroupInOtherScope { own, other } => vec![other.clone(), own.clone()],
                _ => Vec::new(),
            },
            partly_applied: false,
        }
    }
}

impl From<String> for ErrorDetails {
    fn from(message: String) -> Self {
        Self {
            message: shortened(message),
            ..Self::default()
        }
    }
}

impl From<&str> for ErrorDetails {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl fmt::Display for ErrorDetails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(number) = self.record {
            write!(f, "record {number}: ")?;
        }
        f.write_str(&self.message)?;
        if let Some(Span { start, end }) = self.span {
            write!(f, " (at {start}..{end})")?;
        }
        if self.partly_applied {
            f.write_str("; earlier statements have taken effect")?;
        }
        Ok(())
    }
}
