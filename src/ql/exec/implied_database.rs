//! With plain names, scripts begin in the default database, even on a new store whose catalog does not have that
//! database yet.
//!
//! A starting node does not create the default database, because a node that has declared anything can't join another
//! store. Instead, statements see the database as empty, and the first declaration that needs the database also creates
//! it.

use super::super::ast::{Info, Statement};
use auth::topic_names::TopicNames;
use cluster::catalog::{CatalogCommand, CatalogState};

/// With plain names: a stand-in for the default database, used until that database is declared in the catalog.
pub(super) struct ImpliedDatabase {
    /// The catalog as it would be if the database were declared.
    pub(super) state: CatalogState,
    actual: CatalogState,
    commands: Vec<CatalogCommand>,
}

impl ImpliedDatabase {
    /// Returns a copy of the catalog with the default database added, so that `statement` can run before that database
    /// is declared. `None` if plain names are off, if the database exists, or if the statement needs the real
    /// catalog.
    pub(super) fn of(statement: &Statement, actual: &CatalogState, names: &TopicNames) -> Option<Self> {
        let (namespace, database) = names.plain_database()?;
        let commands = actual.commands_to_define(namespace, database);
        let needs_real_catalog = match statement {
            Statement::Info(info) => !matches!(info, Info::Namespace | Info::Database | Info::Topic(_)),
            // An implied database has no coordinator to ask.
            Statement::DropGroup(_) => true,
            _ => false,
        };
        if commands.is_empty() || needs_real_catalog {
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

    /// Returns `command`, preceded by the declaration of the default database if the command needs that database.
    ///
    /// Declaring the database needs no further permission check. It does not exist yet, so the user's permission for
    /// `command` must come from the namespace or the store. That permission also allows declaring the database.
    pub(super) fn complete(mut self, command: CatalogCommand) -> CatalogCommand {
        if self.actual.apply(command.clone()).is_ok() || self.state.apply(command.clone()).is_err() {
            return command;
        }
        self.commands.push(command);
        CatalogCommand::Batch(self.commands)
    }
}
