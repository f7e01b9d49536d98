//! PRUNE: finds what the databases of a setup have beyond the setup.

use super::export::{declared_queues, full_name, queue_statement, visible_topics};
use super::{Change, Defined, Plan};
use crate::ast::{Administration, Declaration, QueueAction, Statement};
use crate::error::ErrorKind;
use crate::exec::leader_retry::retry_in_topic;
use crate::exec::permissions::StatementPermissions;
use crate::exec::start::find_offsets;
use auth::{AccessTarget, Action};
use broker::{Broker, OffsetQuery};
use cluster::catalog::{CatalogState, QuotaName, Scope, Topic};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{DatabaseId, TopicId};

/// The statements that drop the undefined objects. A topic that has had records, or has a queue of an application,
/// is dropped only if its full name is `named`. Otherwise it is added to the plan's kept topics.
pub(super) async fn drops(
    broker: &Broker,
    named: &[String],
    plan: &mut Plan,
    permissions: &StatementPermissions<'_>,
) -> Result<Vec<Change>, ErrorKind> {
    let state = permissions.state;
    let mut named = BTreeSet::from_iter(named);
    let databases = BTreeSet::from_iter(plan.defined.iter().filter_map(|defined| match defined {
        Defined::Database(id) => Some(*id),
        _ => None,
    }));
    if databases.is_empty() {
        let why = "pruning acts within the databases that the setup defines, but it has no DEFINE DATABASE";
        return Err(ErrorKind::InvalidValue(why.to_owned()));
    }
    let needed = needed_topics(plan, state);
    let topics = Vec::from_iter(databases.iter().flat_map(|id| visible_topics(*id, permissions)));
    let mut changes = Vec::new();
    for topic in topics {
        let queues = declared_queues(topic, permissions);
        let is_in_use = state
            .queues_of(topic.id)
            .any(|queue| !queues.contains_key(&*queue.group));
        let queues = queues.into_keys();
        for group in queues.filter(|group| !plan.defined.contains(&Defined::Queue(topic.id, group.clone()))) {
            changes.push(Change {
                statement: queue_statement(topic, group, QueueAction::Drop),
                note: Some("the queue forgets which records it has finished".to_owned()),
                deletes: true,
            });
        }
        if needed.contains(&topic.id) {
            continue;
        }
        let deletes = is_in_use || has_had_records(broker, topic).await?;
        if !named.remove(&topic.full_name()) && deletes {
            plan.kept.push(topic.full_name().into());
        } else {
            plan.empty.extend((!deletes).then(|| topic.clone()));
            let statement = Statement::Declare(Declaration::DropTopic(full_name(topic)));
            changes.push(Change {
                deletes,
                ..statement.into()
            });
        }
    }
    let unused = |name| format!("{name} is not the full name of a topic that can be pruned").into();
    plan.notes.extend(named.into_iter().map(unused));
    let others = administration(&databases, plan, permissions).into_iter();
    changes.extend(others.map(|change| Change::from(Statement::Administer(change))));
    Ok(changes)
}

/// Fails if a topic that the plan drops as empty has got a record since. A large plan takes a while to make.
pub(super) async fn check_still_empty(broker: &Broker, plan: &Plan) -> Result<(), ErrorKind> {
    let checks = try_join_all(plan.empty.iter().map(|topic| has_had_records(broker, topic)));
    if checks.await?.contains(&true) {
        return Err(ErrorKind::PlanOutdated);
    }
    Ok(())
}

/// The defined topics, and those that a defined queue reads or sends its dead letters to.
fn needed_topics(plan: &Plan, state: &CatalogState) -> BTreeSet<TopicId> {
    let mut needed = BTreeSet::new();
    for defined in &plan.defined {
        match defined {
            Defined::Topic(id) => drop(needed.insert(*id)),
            Defined::Queue(id, group) => {
                needed.insert(*id);
                let queues = state.message_queues(*id, group);
                let targets = queues.filter_map(|queue| state.queue_rules(queue).dead_letters?.find(state, *id).ok());
                needed.extend(targets.map(|topic| topic.id));
            }
            _ => {}
        }
    }
    needed
}

/// A topic whose records were all deleted counts too. Kafka Streams, for example, trims the topics that it uses.
async fn has_had_records(broker: &Broker, topic: &Arc<Topic>) -> Result<bool, ErrorKind> {
    let all = 0..topic.partitions.len() as u32;
    let ends = retry_in_topic(broker, topic.id, || {
        find_offsets(broker, topic, all.clone(), OffsetQuery::Offsets)
    });
    Ok(ends.await?.iter().any(|end| end.0 > 0))
}

/// Removes the undefined users of `databases`, and the undefined quotas of those databases and of their users. Leaves
/// out what the caller may not administer, and the caller itself.
fn administration(
    databases: &BTreeSet<DatabaseId>,
    plan: &Plan,
    permissions: &StatementPermissions<'_>,
) -> Vec<Administration> {
    let state = permissions.state;
    let is_pruned = |scope: Scope| scope.database().is_some_and(|id| databases.contains(&id));
    let mut changes = Vec::new();
    let administers_quotas = permissions.access.may(Action::Administer, AccessTarget::Store);
    for (entity, rates) in state.quotas().filter(|_| administers_quotas) {
        let scope = match &entity.user {
            Some(QuotaName::Named(name)) => state.user(name).map(|user| user.scope),
            _ => state.quota_scope(entity),
        };
        if scope.is_some_and(is_pruned) && !plan.defined.contains(&Defined::Quota(entity.clone())) {
            changes.push(Administration::AlterQuota {
                entity: entity.clone(),
                changes: rates.keys().map(|kind| (*kind, None)).collect(),
            });
        }
    }
    for user in state
        .users()
        .filter(|user| is_pruned(user.scope) && permissions.administers(user))
    {
        let name = user.name.clone();
        if permissions.access.name() != Some(name.as_str()) && !plan.defined.contains(&Defined::User(name.clone())) {
            let opens_store = false;
            changes.push(Administration::DropUser { name, opens_store });
        }
    }
    changes
}
