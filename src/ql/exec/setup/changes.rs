//! Compares the namespaces, databases, topics, queues and quotas of a setup with the catalog.
//!
//! An object that the caller may not see counts as missing. The statement that defines it then fails as it would in a
//! script, and reveals no more.

use super::Change;
use super::export::{full_name, queue_clauses};
use crate::ast::{
    Administration, Declaration, NamespaceSettings, QueueAction, QueueClauses, QueueStatement, Statement,
};
use crate::error::ErrorKind;
use crate::exec::permissions::StatementPermissions;
use crate::exec::queues::{is_recreated_by_worker, may_see};
use crate::topic_clauses::{TopicClauses, TopicSettings, written};
use auth::{AccessTarget, Action};
use cluster::catalog::identifier::Quoted;
use cluster::catalog::{Cleanup, CleanupChange, Topic, TopicChange};

/// The change that makes the catalog match `statement`, if it needs one.
pub(super) fn of(statement: Statement, permissions: &StatementPermissions<'_>) -> Result<Option<Change>, ErrorKind> {
    Ok(match statement {
        Statement::Declare(declaration) => return of_declaration(declaration, permissions),
        Statement::Queue(queue) => of_queue(queue, permissions),
        Statement::Administer(Administration::AlterQuota { entity, mut changes }) => {
            permissions.may(Action::Describe, AccessTarget::Store, "the store")?;
            let rates = permissions.state.quotas_of(&entity);
            changes.retain(|(kind, rate)| rates.and_then(|rates| rates.get(kind)) != rate.as_ref());
            (!changes.is_empty()).then(|| Statement::Administer(Administration::AlterQuota { entity, changes }).into())
        }
        other => Some(other.into()),
    })
}

/// Keeps a clause only if it differs from the `current` value.
fn differing<T: PartialEq>(wanted: Option<T>, current: Option<T>) -> Option<T> {
    wanted.filter(|wanted| Some(wanted) != current.as_ref())
}

fn of_declaration(
    mut declaration: Declaration,
    permissions: &StatementPermissions<'_>,
) -> Result<Option<Change>, ErrorKind> {
    match &mut declaration {
        Declaration::DefineNamespace {
            if_not_exists,
            name,
            settings,
        } => {
            *if_not_exists = false;
            if let Ok(namespace) = permissions.namespace(name) {
                let settings = NamespaceSettings {
                    replication: differing(settings.replication, Some(namespace.replication)),
                    acknowledge: differing(settings.acknowledge, Some(namespace.acknowledge)),
                };
                if settings == NamespaceSettings::default() {
                    return Ok(None);
                }
                let name = name.clone();
                declaration = Declaration::AlterNamespace { name, settings };
            }
        }
        Declaration::DefaultRetention { namespace, ms } => {
            let current = match namespace {
                Some(name) => permissions.namespace(name)?.default_retain_ms,
                None => permissions.state.default_retain_ms(),
            };
            if current == *ms {
                return Ok(None);
            }
        }
        Declaration::DefineDatabase { if_not_exists, name } => {
            *if_not_exists = false;
            if permissions.database(permissions.selected_namespace()?, name).is_ok() {
                return Ok(None);
            }
        }
        Declaration::DefineTopic {
            if_not_exists,
            name,
            by,
            clauses,
        } => {
            *if_not_exists = false;
            if let Ok(topic) = permissions.topic(name, Action::Describe) {
                if by.as_ref().is_some_and(|by| *by != topic.by) {
                    let field = topic.by.as_deref().map(|field| Quoted(field).to_string());
                    return Err(ErrorKind::InvalidValue(format!(
                        "the topic {} has BY {}, which can't change; keep it, or drop the topic first",
                        topic.full_name(),
                        field.as_deref().unwrap_or("NONE")
                    )));
                }
                return Ok(of_topic(topic, std::mem::take(clauses), permissions));
            }
        }
        _ => {}
    }
    Ok(Some(Statement::Declare(declaration).into()))
}

fn of_topic(topic: &Topic, mut clauses: Vec<TopicChange>, permissions: &StatementPermissions<'_>) -> Option<Change> {
    let settings = TopicSettings::of(topic);
    let [retain, ..] = settings.storage.clone();
    let mut before = vec![settings.partitions];
    before.extend(settings.storage.into_iter().chain(settings.compaction));
    if permissions
        .access
        .may(Action::DescribeConfigs, AccessTarget::Topic(topic))
    {
        before.extend(settings.writes.into_iter().chain(settings.compression));
    }
    clauses.retain(|clause| !before.contains(clause));
    if clauses.is_empty() {
        return None;
    }
    let new_value = |old: &TopicChange| clauses.iter().find(|new| written(new).0 == written(old).0);
    before.retain(|old| new_value(old).is_some());
    let deletes = before
        .iter()
        .any(|old| new_value(old).is_some_and(|new| deletes(old, new, topic)));
    // COMPACT alone may remove the retention, but an omitted clause must change nothing.
    let starts_compaction = clauses
        .iter()
        .any(|clause| written(clause) == ("COMPACT", Some(String::new())));
    if starts_compaction && new_value(&retain).is_none() && retain != TopicChange::RetainMs(None) {
        clauses.push(retain);
    }
    let name = full_name(topic);
    Some(Change {
        statement: Statement::Declare(Declaration::AlterTopic { name, clauses }),
        note: Some(format!("was{}", TopicClauses(&before))),
        deletes,
    })
}

/// Whether the topic keeps fewer records with the `new` value of a setting than with the `old` one.
fn deletes(old: &TopicChange, new: &TopicChange, topic: &Topic) -> bool {
    use CleanupChange::{MinLagMs, Policy, TombstoneMs};
    use TopicChange::{RetainBytes, RetainMs};
    let falls = |old: &Option<u64>, new: &Option<u64>, default| new.unwrap_or(default) < old.unwrap_or(default);
    match (old, new) {
        (RetainMs(old), RetainMs(new)) | (RetainBytes(old), RetainBytes(new)) => falls(old, new, u64::MAX),
        (TopicChange::Cleanup(old), TopicChange::Cleanup(new)) => match (old, new) {
            (_, Policy(new)) => new.compacts(),
            _ if !topic.cleanup.policy.compacts() => false,
            (MinLagMs(old), MinLagMs(new)) => falls(old, new, 0),
            (TombstoneMs(old), TombstoneMs(new)) => falls(old, new, Cleanup::TOMBSTONE_MS),
            _ => false,
        },
        _ => false,
    }
}

fn of_queue(mut statement: QueueStatement, permissions: &StatementPermissions<'_>) -> Option<Change> {
    let state = permissions.state;
    if let Ok(topic) = permissions.topic(&statement.topic, Action::Describe)
        && let Some(queue) = state.message_queues(topic.id, &statement.group).last()
        && may_see(permissions, topic, queue)
        && !is_recreated_by_worker(state, topic, &statement.group)
        && let QueueAction::Define(mut wanted) = statement.action.clone()
    {
        if let Some(Some(name)) = &mut wanted.dead_letters
            && let Ok((namespace, database)) = permissions.database_of(name)
        {
            name.database = Some((namespace.name.clone(), database.name.clone()));
        }
        let current = queue_clauses(state.queue_rules(queue));
        let clauses = QueueClauses {
            deadline_ms: differing(wanted.deadline_ms, current.deadline_ms),
            deliveries: differing(wanted.deliveries, current.deliveries),
            in_flight: differing(wanted.in_flight, current.in_flight),
            dead_letters: differing(wanted.dead_letters, current.dead_letters),
        };
        if clauses == QueueClauses::default() {
            return None;
        }
        statement.action = QueueAction::Alter(clauses);
    }
    Some(Statement::Queue(statement).into())
}
