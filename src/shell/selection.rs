//! The namespace and database that `USE` selected. Each script starts with them, as the server keeps no session.

use ql::ast::{Declaration, Statement};
use ql::{ErrorDetails, Span};
use std::collections::BTreeMap;

/// The namespace and database that `USE` has selected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) namespace: Option<String>,
    pub(super) database: Option<String>,
}

impl Selection {
    /// The `USE` statement that is put before each script, to select the current namespace and database again.
    pub(super) fn prefix(&self) -> String {
        if *self == Self::default() {
            return String::new();
        }
        // `namespace` may be `None`: a user whose scope is one namespace may select a database without naming the
        // namespace.
        let Self { namespace, database } = self.clone();
        format!("{}; ", Statement::Use { namespace, database })
    }

    /// Applies one `USE` statement.
    pub(super) fn select(&mut self, namespace: Option<String>, database: Option<String>) {
        if namespace.is_some() {
            self.database = None;
            self.namespace = namespace;
        }
        self.database = database.or_else(|| self.database.take());
    }

    /// Applies the `USE` statements of a script that has succeeded.
    pub(super) fn follow(&mut self, script: &str, parameters: &BTreeMap<String, String>) {
        let parsed = ql::parse_parameters(parameters.clone()).and_then(|parameters| ql::parse(script, &parameters));
        let Ok(statements) = parsed else { return };
        for located in statements {
            match located.statement {
                Statement::Use { namespace, database } => self.select(namespace, database),
                Statement::Declare(Declaration::DropNamespace(name)) if self.namespace.as_ref() == Some(&name) => {
                    *self = Self::default();
                }
                Statement::Declare(Declaration::DropDatabase(name)) if self.database.as_ref() == Some(&name) => {
                    self.database = None;
                }
                _ => {}
            }
        }
    }

    /// Adjusts the error of a script that was sent with a `USE` prefix of `prefix` bytes. The error's span is shifted
    /// to match the user's script.
    ///
    /// If the prefix itself failed, the selected namespace or database was dropped, or the user may no longer see it.
    /// The selection is then cleared.
    pub(super) fn explain(&mut self, error: &mut ErrorDetails, prefix: usize) {
        match error.span {
            Some(Span { start, end }) if start >= prefix => {
                error.span = Some(Span {
                    start: start - prefix,
                    end: end - prefix,
                });
            }
            Some(Span { start: 0, end }) if end < prefix => {
                *self = Self::default();
                error.span = None;
                error.message += "; nothing was run, and the selection of USE has ended";
            }
            _ => {}
        }
    }
}
