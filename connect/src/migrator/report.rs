//! Prints the findings of a command to standard output, one per line.

use super::StepError;
use migration_api::Findings;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io::Write;

/// Prints the notes, warnings and problems of a migration command. Each distinct line is printed only once.
#[derive(Default)]
pub(super) struct Report {
    printed: RefCell<BTreeSet<String>>,
    is_blocked: Cell<bool>,
}

impl Report {
    /// Prints `text` after the label `word`, such as `note`, unless the same line was printed before.
    pub fn line(&self, word: &str, text: String) {
        let line = format!("{word:<8}{text}");
        if self.printed.borrow_mut().insert(line.clone()) {
            // Ignore write errors: a closed pipe must not abort a cut-over.
            let _ = writeln!(terminal::out(), "{}", terminal::escape(&line));
        }
    }

    /// Reports a problem that makes the command fail.
    pub fn blocks(&self, text: String) {
        self.is_blocked.set(true);
        self.line("blocks", text);
    }

    /// Warns of something that will behave differently in the store than in Kafka.
    pub fn differs(&self, text: String) {
        self.line("differs", text);
    }

    pub fn note(&self, text: String) {
        self.line("note", text);
    }

    /// Prints the problems and warnings from the store's response to a migration request.
    pub fn add(&self, findings: Findings) {
        findings.differs.into_iter().for_each(|text| self.differs(text));
        findings.blocks.into_iter().for_each(|text| self.blocks(text));
    }

    /// Fails if any blocking problem has been reported so far.
    pub fn check(&self) -> Result<(), StepError> {
        if self.is_blocked.get() {
            return Err(StepError::Blocked);
        }
        Ok(())
    }
}

/// Joins the distinct names with commas. Beyond the first 20, only the number of remaining names is shown.
pub(super) fn listed(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    const SHOWN: usize = 20;
    let names: BTreeSet<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    let names = Vec::from_iter(names);
    if names.len() <= SHOWN {
        return names.join(", ");
    }
    format!("{} and {} more", names[..SHOWN].join(", "), names.len() - SHOWN)
}

/// A number with its noun, such as "1 topic" or "2 topics".
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
