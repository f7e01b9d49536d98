//! With plain names, scripts begin in their database, also on a new store that does not have it yet.
//!
//! A start does not declare that database: a node with declarations can't join another store. So statements see it as
//! empty, and the first declaration that needs it declares it.

use super::super::ast::{Info, Statement};
use auth::topic_names::TopicNames;
use cluster::catalog::{CatalogCommand, CatalogState};

/// The database of plain names, while it is not declared.
pub(super) struct ImpliedDatabase {
    /// The catalog with it.
    pub(super) state: CatalogState,
    actual: CatalogState,
    commands: Vec<CatalogCommand>,
}

impl ImpliedDatabase {
    /// `None` if the database exists, or if the statement must see the store as it is.
    pub(super) fn of(statement: &Statement, actual: &CatalogState, names: &TopicNames) -> Option<Self> {
        let (namespace, database) = names.plain_database()?;
        let commands = actual.commands_to_define(namespace, database);
        let describes_store = match statement {
            Statement::Info(info) => !matches!(info, Info::Namespace | Info::Database | Info::Topic(_)),
            _ => false,
        };
        if commands.is_empty() || describes_store {
            return None;
        }
        let mut state = actual.clone();
        state.apply(CatalogCommand::Batch(commands.clone())).ok()?;
        Some(Self {
            state,
            actual: actual.clone(),
            commands,
        })
    }

    /// The command, behind the declaration of the database if it needs that. A user with a right inside the missing
    /// database has it from a scope above, and so may declare it.
    pub(super) fn complete(mut self, command: CatalogCommand) -> CatalogCommand {
        if self.actual.apply(command.clone()).is_ok() || self.state.apply(command.clone()).is_err() {
            return command;
        }
        self.commands.push(command);
        CatalogCommand::Batch(self.commands)
    }
}
