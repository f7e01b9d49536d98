//! Names the Kafka groups whose offsets an application would no longer find after DEFINE USER or DROP USER.
//!
//! A group id is resolved in the scope of the consumer's user. With a user of another scope, the same id means a group
//! without offsets. The store can't know which application gets which user, so it reports the groups and changes none.

use super::groups::list_error;
use super::leader_retry::retry_without_leader;
use super::permissions::StatementPermissions;
use super::{Engine, ScriptRun};
use crate::ast::{CopyGroups, Statement};
use crate::error::ErrorKind;
use crate::value::Value;
use auth::group_names::full_name;
use auth::{AccessTarget, Action};
use cluster::catalog::identifier::Quoted;
use cluster::catalog::{CatalogCommand, CatalogState, Scope, ScopeName};
use consumer_groups::{GroupError, GroupSummary, group_scope_of, reader_name};
use futures::FutureExt;
use std::collections::BTreeSet;
use std::time::Duration;
use storage::ids::TopicId;
use tokio::time::timeout;

/// Maximum time to look for groups. Users must remain manageable while a coordinator does not respond.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// A change of users that may detach groups from their consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ScopeChange {
    /// There is a new user with this scope.
    NewUser(Scope),
    /// The last user whose groups belong to this group scope is dropped.
    LastUserDropped(Scope),
}

impl ScopeChange {
    /// Classifies a command before it is applied. `None` if it can't detach a group that the caller may see.
    pub(super) fn of(command: &CatalogCommand, permissions: &StatementPermissions<'_>) -> Option<Self> {
        let state = permissions.state;
        let group_scope = |scope| permissions.names.group_scope_for(state, scope);
        match command {
            // The first user owns the store, and so has the same groups as anonymous clients.
            CatalogCommand::DefineUser { name, scope, .. } if !state.is_open() && state.user(name).is_none() => {
                let scope = match scope {
                    ScopeName::Store => Scope::Store,
                    ScopeName::Namespace(name) => Scope::Namespace(state.namespace(name)?.id),
                    ScopeName::Database { namespace, name } => Scope::Database(state.database(namespace, name)?.id),
                };
                let sees_other_scopes = permissions.access.scope().database().is_none();
                let has_topics = || {
                    state
                        .topics()
                        .any(|topic| state.is_within(Scope::Database(topic.database), scope))
                };
                (sees_other_scopes && has_topics()).then_some(Self::NewUser(scope))
            }
            CatalogCommand::DropUser { user } => {
                let own = group_scope(state.user(&user.name)?.scope);
                let mut others = state.users().filter(|other| other.name != user.name);
                let is_used = own == group_scope(Scope::Store) || others.any(|other| group_scope(other.scope) == own);
                (!is_used).then_some(Self::LastUserDropped(own))
            }
            _ => None,
        }
    }
}

impl ScriptRun<'_> {
    /// The result of a statement that has made `change`, if it affects groups. `view` is the catalog before it.
    pub(super) async fn report_detached_groups(&self, change: ScopeChange, view: &CatalogState) -> Option<Value> {
        let engine = self.engine;
        let permissions = self.pending_permissions(view).ok()?;
        let search = retry_without_leader(&engine.broker, || find(engine, change, &permissions).boxed());
        let (note, statement) = match timeout(SEARCH_TIMEOUT, search).await {
            Ok(Ok(groups)) if groups.is_empty() => return None,
            Ok(Ok(groups)) => explain(change, &groups, &permissions),
            Ok(Err(_)) | Err(_) => {
                let note = "The Kafka groups can't be listed now. Before an application changes to a user of another \
                            scope, find its group with INFO FOR GROUPS, and keep its offsets with COPY GROUP.";
                (note.to_owned(), None)
            }
        };
        Some(Value::object([("note", note.into()), ("statement", statement.into())]))
    }
}

/// The group scope and id of the affected groups. Stops after one group more than a statement can copy.
async fn find(
    engine: &Engine,
    change: ScopeChange,
    permissions: &StatementPermissions<'_>,
) -> Result<Vec<(Scope, String)>, ErrorKind> {
    let state = permissions.state;
    let coordinator = &engine.groups.coordinator;
    let within = match change {
        ScopeChange::NewUser(_) => permissions.access.scope(),
        ScopeChange::LastUserDropped(group_scope) => group_scope,
    };
    if !coordinator.placement.can_list_all(within) {
        return Err(ErrorKind::Unavailable(GroupError::CoordinatorNotAvailable.to_string()));
    }
    let mut found = Vec::new();
    let mut pages = coordinator.pages(within, None).map_err(list_error)?;
    while let Some(groups) = pages.next().await.map_err(list_error)? {
        for group in groups {
            let group_scope = group_scope_of(&group);
            let is_affected = permissions.may_group(Action::Describe, group_scope, &group.group)
                && match change {
                    ScopeChange::NewUser(scope) => would_lose_offsets(engine, &group, scope, permissions).await?,
                    ScopeChange::LastUserDropped(unused) => {
                        group_scope == unused && !topics_with_offsets(&group, state).is_empty()
                    }
                };
            if is_affected {
                permissions
                    .memory
                    .try_reserve(4 * full_name(state, group_scope, &group.group).len())?;
                found.push((group_scope, group.group));
            }
            if found.len() > CopyGroups::MAX_PAIRS {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

fn topics_with_offsets(group: &GroupSummary, state: &CatalogState) -> BTreeSet<TopicId> {
    let committed = group.committed_offsets.iter().map(|at| TopicId(at.topic));
    let queues = state.share_queues(group_scope_of(group), &group.group);
    committed.chain(queues.map(|queue| queue.topic)).collect()
}

/// Whether `group` has offsets in a topic of `user_scope` in which that scope's group of the same id has none.
async fn would_lose_offsets(
    engine: &Engine,
    group: &GroupSummary,
    user_scope: Scope,
    permissions: &StatementPermissions<'_>,
) -> Result<bool, ErrorKind> {
    let state = permissions.state;
    let new_scope = permissions.names.group_scope_for(state, user_scope);
    let mut topics = topics_with_offsets(group, state);
    topics.retain(|id| {
        state.share_queue(new_scope, &group.group, *id).is_none()
            && state.topic_by_id(*id).is_some_and(|topic| {
                state.is_within(Scope::Database(topic.database), user_scope)
                    && permissions.sees(AccessTarget::Topic(topic))
            })
    });
    if group_scope_of(group) == new_scope || topics.is_empty() {
        return Ok(false);
    }
    let reader = reader_name(&group.group);
    for (id, _) in engine
        .broker
        .committed_offsets
        .of_reader(new_scope.key(), &reader)
        .await?
    {
        topics.remove(&id.topic);
    }
    Ok(!topics.is_empty())
}

/// Returns the note about `groups` and, if their new scope is known, the statement that copies them.
fn explain(
    change: ScopeChange,
    groups: &[(Scope, String)],
    permissions: &StatementPermissions<'_>,
) -> (String, Option<String>) {
    let state = permissions.state;
    let (groups, more) = groups.split_at(groups.len().min(CopyGroups::MAX_PAIRS));
    let mut names = Vec::from_iter(
        groups
            .iter()
            .map(|(scope, id)| Quoted(&full_name(state, *scope, id)).to_string()),
    )
    .join(", ");
    if !more.is_empty() {
        names.push_str(", and more that INFO FOR GROUPS lists");
    }
    let ScopeChange::NewUser(user_scope) = change else {
        let note = format!(
            "No user is left in the scope of these groups: {names}. If their consumers change to a user of another \
             scope, keep their offsets with COPY GROUP."
        );
        return (note, None);
    };
    let note = format!(
        "Users of this scope have their own groups, without the offsets of {names}. If the consumers of such a group \
         change to this user, stop them and run COPY GROUP first."
    );
    let new_scope = permissions.names.group_scope_for(state, user_scope);
    let pairs = groups
        .iter()
        .map(|(scope, id)| (full_name(state, *scope, id), full_name(state, new_scope, id)));
    let copy = CopyGroups {
        pairs: pairs.collect(),
        replace: false,
    };
    (note, Some(Statement::Copy(copy).to_string()))
}
