//! Errors for statements of other query languages. Each error names the statement of TessariQL.

use super::Parser;
use crate::error::{Error, ErrorKind};
use crate::lexer::Token;

const OBJECTS: [&str; 5] = ["TOPIC", "GROUP", "NAMESPACE", "DATABASE", "USER"];

/// Adds a suggestion to the error for an unknown `verb`, if TessariQL has another word for it.
pub(super) fn with_equivalent(error: Error, verb: &str) -> Error {
    let equivalent = match verb.to_ascii_uppercase().as_str() {
        "SHOW" | "LIST" | "DESCRIBE" => "INFO FOR",
        "TRUNCATE" | "PURGE" | "EMPTY" => "TRIM TOPIC",
        "REMOVE" => "DROP",
        _ => return error,
    };
    Error {
        suggestion: Some(equivalent.to_owned()),
        ..error
    }
}

impl Parser<'_> {
    /// Fails if a kind of object and a name follow, as in `CREATE TOPIC orders`. The error says `why`, and proposes
    /// `verb`. A topic that is named `topic` passes, because a mark follows its name.
    pub(super) fn refuse_object(&mut self, why: &str, verb: &str) -> Result<(), Error> {
        let (Token::Word(word), span) = *self.peek()? else {
            return Ok(());
        };
        let Some(object) = OBJECTS.iter().find(|object| object.eq_ignore_ascii_case(word)) else {
            return Ok(());
        };
        if matches!(self.lexer.clone().next(), Ok((Token::Mark('=' | '.' | ':'), _))) {
            return Ok(());
        }
        Err(ErrorKind::InvalidValue(format!("{why}; write {verb} {object} instead")).at(span))
    }
}
