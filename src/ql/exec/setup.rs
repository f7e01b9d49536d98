//! PLAN and APPLY: make the catalog match a *setup*, a list of the declarations that should exist.
//!
//! Each declaration is compared with the catalog, and its differences become ordinary statements. These run between an
//! implicit BEGIN and COMMIT, which gives them one state of the catalog, their permission checks and their audit lines.
//! PLAN ends that block with CANCEL.

mod changes;
mod export;
mod prune;
mod users;

pub(super) use export::export;

use super::implied_database::ImpliedDatabase;
use super::permissions::StatementPermissions;
use super::{Outcome, ScriptRun};
use crate::ast::{Administration, Declaration, Setup, Statement};
use crate::error::{ErrorKind, Span};
use crate::parser::value_memory;
use crate::value::Value;
use cluster::catalog::{Operation, QuotaEntity, Resource, Topic};
use crc_fast::{CrcAlgorithm, Digest};
use futures::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::{DatabaseId, NamespaceId, TopicId};
use tokio::task::consume_budget;

/// One statement of a plan.
struct Change {
    statement: Statement,
    /// What the reader of the plan should know, such as the previous values.
    note: Option<String>,
    /// Whether the statement deletes records, or the progress of a queue.
    deletes: bool,
}

impl From<Statement> for Change {
    fn from(statement: Statement) -> Self {
        Self {
            statement,
            note: None,
            deletes: false,
        }
    }
}

/// An object that a setup defines. The ids are those of the pending catalog.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Defined {
    Namespace(NamespaceId),
    DefaultRetention(Option<String>),
    Database(DatabaseId),
    Topic(TopicId),
    Queue(TopicId, String),
    User(String),
    Quota(QuotaEntity),
}

/// The grants of one user in a setup. Each resource has the place of its first GRANT.
type WantedGrants = BTreeMap<Resource, (Span, BTreeSet<Operation>)>;

/// The state of one PLAN or APPLY.
#[derive(Default)]
struct Plan {
    defined: BTreeSet<Defined>,
    /// Has an entry for each defined user.
    grants: BTreeMap<String, WantedGrants>,
    /// The topics that PRUNE drops because they have had no records.
    empty: Vec<Arc<Topic>>,
    /// The fields of the result, which docs/reference/tessariql.md describes.
    changes: Vec<Value>,
    kept: Vec<Value>,
    notes: Vec<Value>,
    unbound: Vec<Value>,
}

impl Defined {
    /// What `statement` defines. Fails if that needs an id which the pending catalog lacks.
    fn by(statement: &Statement, permissions: &StatementPermissions<'_>) -> Result<Option<Self>, ErrorKind> {
        let topic_id = |name| {
            let (namespace, database) = permissions.database_of(name)?;
            let topic = permissions.state.topic(&namespace.name, &database.name, &name.name);
            topic.map(|topic| topic.id).ok_or(ErrorKind::TopicDropped)
        };
        Ok(Some(match statement {
            Statement::Declare(Declaration::DefineNamespace { name, .. }) => {
                Self::Namespace(permissions.namespace(name)?.id)
            }
            Statement::Declare(Declaration::DefaultRetention { namespace, .. }) => {
                Self::DefaultRetention(namespace.clone())
            }
            Statement::Declare(Declaration::DefineDatabase { name, .. }) => {
                Self::Database(permissions.database(permissions.selected_namespace()?, name)?.id)
            }
            Statement::Declare(Declaration::DefineTopic { name, .. }) => Self::Topic(topic_id(name)?),
            Statement::Queue(queue) => Self::Queue(topic_id(&queue.topic)?, queue.group.clone()),
            Statement::Administer(Administration::DefineUser { name, .. }) => Self::User(name.clone()),
            Statement::Administer(Administration::AlterQuota { entity, .. }) => Self::Quota(entity.clone()),
            _ => return Ok(None),
        }))
    }
}

impl Plan {
    /// A checksum of the changes. APPLY compares it, so that it does only what its caller has seen.
    fn id(&self) -> String {
        let mut digest = Digest::new(CrcAlgorithm::Crc64Nvme);
        for change in &self.changes {
            digest.update(change.to_string().as_bytes());
        }
        format!("{:016x}", digest.finalize())
    }
}

impl ScriptRun<'_> {
    pub(super) async fn run_setup(&mut self, setup: Setup) -> Result<Outcome, ErrorKind> {
        let whole = self.span;
        let mut plan = Plan::default();
        self.run_atomic(Statement::Begin).boxed().await?;
        for located in setup.statements {
            self.span = located.span;
            self.plan_statement(located.statement, &mut plan).boxed().await?;
            consume_budget().await;
        }
        self.plan_grants(whole, &mut plan).boxed().await?;
        self.span = whole;
        if let Some(named) = &setup.prune {
            let view = self.engine.broker.catalog().view();
            let permissions = self.pending_permissions(&view)?;
            let drops = prune::drops(&self.engine.broker, named, &mut plan, &permissions);
            let drops = drops.boxed().await?;
            self.stage(drops, &mut plan).await?;
        }
        let id = plan.id();
        let end = match setup.plan {
            None => Statement::Cancel,
            Some(expected) if expected == id => {
                prune::check_still_empty(&self.engine.broker, &plan).boxed().await?;
                Statement::Commit
            }
            Some(_) => return Err(ErrorKind::PlanOutdated),
        };
        self.run_atomic(end).boxed().await?;
        Ok(Outcome::Value(Value::object([
            ("changes", Value::Array(plan.changes)),
            ("id", id.into()),
            ("kept", Value::Array(plan.kept)),
            ("notes", Value::Array(plan.notes)),
            ("unbound", Value::Array(plan.unbound)),
        ])))
    }

    /// Adds the changes that one statement of the setup needs. Grants wait until all of them are known.
    async fn plan_statement(&mut self, statement: Statement, plan: &mut Plan) -> Result<(), ErrorKind> {
        let view = self.engine.broker.catalog().view();
        let permissions = self.pending_permissions(&view)?;
        if let Ok(Some(defined)) = Defined::by(&statement, &permissions)
            && plan.defined.contains(&defined)
        {
            let why = "the setup has defined this already; keep only one of the statements";
            return Err(ErrorKind::InvalidValue(why.to_owned()));
        }
        let changes = match &statement {
            Statement::Use { .. } => return self.run_atomic(statement).boxed().await.map(drop),
            Statement::Administer(Administration::Grant(grant)) => {
                let implied = ImpliedDatabase::of(&statement, permissions.state, permissions.names).map(Box::new);
                let state = implied.as_ref().map_or(permissions.state, |implied| &implied.state);
                let permissions = StatementPermissions { state, ..permissions };
                return users::note_grant(grant, self.span, plan, &permissions);
            }
            Statement::Administer(user @ Administration::DefineUser { .. }) => {
                let changes = users::changes(&self.engine.auth, user.clone(), plan, &permissions);
                changes.boxed().await?
            }
            _ => Vec::from_iter(changes::of(statement.clone(), &permissions)?),
        };
        self.stage(changes, plan).await?;
        let defined = Defined::by(&statement, &self.pending_permissions(&view)?)?;
        if let Some(Defined::User(name)) = &defined {
            plan.grants.entry(name.clone()).or_default();
        }
        plan.defined.extend(defined);
        Ok(())
    }

    /// Runs the statements of `changes` in the open block, and adds them to the plan.
    async fn stage(&mut self, changes: Vec<Change>, plan: &mut Plan) -> Result<(), ErrorKind> {
        for change in changes {
            // A REVOKE names the similar grants that remain, but a later change may revoke those too.
            let is_revoke = matches!(change.statement, Statement::Administer(Administration::Revoke(_)));
            if let Outcome::Value(advice) = self.run_atomic(change.statement).boxed().await?
                && !is_revoke
            {
                let parts = ["note", "statement"].map(|name| advice.field(name).as_str());
                plan.notes
                    .push(Vec::from_iter(parts.into_iter().flatten()).join(" ").into());
            }
            // The audit line has full names, and no secret.
            let line = self.group.as_ref().and_then(|group| group.audit_lines.last());
            let row = Value::object([
                ("deletes", Value::Bool(change.deletes)),
                ("note", change.note.into()),
                ("statement", line.cloned().into()),
            ]);
            self.caller.reservation.try_reserve(value_memory(&row))?;
            plan.changes.push(row);
            consume_budget().await;
        }
        Ok(())
    }
}
