//! Parses PLAN and APPLY. The rest of the script is their setup, and does not run as a script would.

use super::Parser;
use crate::ast::{Administration, Declaration, LocatedStatement, QueueAction, Setup, Statement};
use crate::error::{Error, ErrorKind};

impl Parser<'_> {
    /// Parses the clauses of PLAN or APPLY. [`nest`] adds the statements.
    pub(super) fn setup(&mut self, plan: Option<String>) -> Result<Statement, Error> {
        let mut prune = None;
        self.clause(&mut prune, "PRUNE", |parser| {
            if parser.eat("DROP")? {
                parser.list(Self::string)
            } else {
                Ok(Vec::new())
            }
        })?;
        self.is_in_setup = true;
        Ok(Statement::Setup(Setup {
            plan,
            prune,
            statements: Vec::new(),
        }))
    }
}

/// Refuses a statement that does not describe what should exist.
pub(super) fn check(statement: &Statement) -> Result<(), ErrorKind> {
    use Administration::{AlterQuota, DefineUser, Grant};
    use Declaration::{DefaultRetention, DefineDatabase, DefineNamespace, DefineTopic};
    match statement {
        Statement::Use { .. }
        | Statement::Declare(
            DefineNamespace { .. } | DefaultRetention { .. } | DefineDatabase { .. } | DefineTopic { .. },
        )
        | Statement::Administer(DefineUser { .. } | Grant(_) | AlterQuota { .. }) => Ok(()),
        Statement::Queue(queue) if matches!(queue.action, QueueAction::Define(_)) => Ok(()),
        _ => Err(ErrorKind::InvalidValue(
            "a setup describes what should exist, so it has only DEFINE NAMESPACE, DATABASE, TOPIC, GROUP and USER, \
             and USE, GRANT, ALTER QUOTA and DEFAULT RETAIN"
                .to_owned(),
        )),
    }
}

/// Moves the statements that follow PLAN or APPLY into it.
pub(super) fn nest(mut script: Vec<LocatedStatement>) -> Vec<LocatedStatement> {
    let is_setup = |located: &LocatedStatement| matches!(located.statement, Statement::Setup(_));
    if let Some(at) = script.iter().position(is_setup) {
        let rest = script.split_off(at + 1);
        if let Statement::Setup(setup) = &mut script[at].statement {
            setup.statements = rest;
        }
    }
    script
}
