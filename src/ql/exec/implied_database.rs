//! With plain names, scripts begin in the database of those names, even on a new store that has not declared it yet.
//!
//! A starting node does not declare that database, because a node with declarations can't join another store. Instead,
//! statements see the database as empty, and the first declaration that needs it also declares it.

use super::super::ast::{Info, Statement};
use auth::topic_names::TopicNames;
use cluster::catalog::{CatalogCommand, CatalogState};

/// The database of plain names, while it is not declared.
pub(super) struct ImpliedDatabase {
    /// The catalog as it would be if the database were declared.
    pub(super) state: CatalogState,
    actual: CatalogState,
    commands: Vec<CatalogCommand>,
}

impl ImpliedDatabase {
    /// The implied database for a statement. `None` if the database exists, or if the statement must see the store as
    /// it is.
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

    /// Returns `command`, preceded by the declaration of the database if the command needs it. A user with a permission
    /// inside the missing database has that permission from a wider scope, and so may declare the database.
    pub(super) fn complete(mut self, command: CatalogCommand) -> CatalogCommand {
        if self.actual.apply(command.clone()).is_ok() || self.state.apply(command.clone()).is_err() {
            return command;
        }
        self.commands.push(command);
        CatalogCommand::Batch(self.commands)
    }
}
