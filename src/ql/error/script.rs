//! The error of a whole script, whose earlier statements may have taken effect.

use super::{Code, Error, ErrorDetails, Reason};
use crate::exec::Outcome;
use std::fmt;

/// Why a script has ended early, and what it has done until then.
#[derive(Clone, Debug, PartialEq, derive_more::Deref)]
pub struct ScriptError {
    #[deref(forward)]
    pub error: Box<Error>,
    /// The index of the statement that has failed. `None` if the script has not begun.
    pub statement: Option<usize>,
    /// The results of the earlier statements, except for those of a `BEGIN` block that was not committed.
    pub results: Vec<Outcome>,
    /// Whether one of those statements has changed something.
    pub is_partly_applied: bool,
}

impl ScriptError {
    /// The class of the error. A script that has changed something never gets a code that invites a retry.
    pub fn code(&self) -> Code {
        match self.error.code() {
            Code::Retry | Code::Unavailable if self.is_partly_applied => Code::Unknown,
            code => code,
        }
    }
}

impl<E: Into<Error>> From<E> for ScriptError {
    fn from(error: E) -> Self {
        Self {
            error: Box::new(error.into()),
            statement: None,
            results: Vec::new(),
            is_partly_applied: false,
        }
    }
}

impl From<&ScriptError> for ErrorDetails {
    fn from(failure: &ScriptError) -> Self {
        let mut details = Self::from(&*failure.error);
        details.partly_applied = failure.is_partly_applied;
        // Clients repeat a script that a quota has refused.
        if details.partly_applied && details.reason == Reason::AboveQuota {
            details.reason = Reason::Other;
        }
        details
    }
}

impl fmt::Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ErrorDetails::from(self).fmt(f)
    }
}

impl std::error::Error for ScriptError {}
