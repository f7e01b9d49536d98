//! DROP GROUP and DROP OFFSETS for Kafka groups, by the rules of Kafka's DeleteGroups and OffsetDelete. Also guards the
//! groups that go with a dropped database or namespace.

use super::groups::{group_name, list_error, resolve};
use super::leader_retry::{retry_without_leader, with_commit_timeout};
use super::permissions::StatementPermissions;
use super::{Engine, check_writable};
use crate::ast::TopicName;
use crate::error::ErrorKind;
use auth::Action;
use auth::group_names::{full_name, is_full_name};
use broker::ReaderChange;
use cluster::catalog::{CatalogCommand, MAX_GROUP_ID, Scope, Topic};
use consumer_groups::{GroupAddress, GroupError, GroupState, GroupType, group_scope_of, reader_name};
use proto::GroupDeletion;
use storage::ids::TopicId;

/// Deletes a group without members, with its offsets or queues.
pub(super) async fn drop_group(
    engine: &Engine,
    name: &str,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    let broker = &engine.broker;
    let coordinator = &engine.groups.coordinator;
    let address = deletable_group(name, permissions)?;
    check_writable(broker)?;
    let no_coordinator = || ErrorKind::NoLeader(format!("the group {name} has no coordinator"));
    retry_without_leader(broker, || async {
        let topics = coordinator.topics_with_progress(&address).await;
        for topic in topics.map_err(|_| no_coordinator())? {
            check_own_topic(&topic, name, &address, permissions)?;
        }
        let outcome = with_commit_timeout(broker, coordinator.delete_anywhere(&address)).await?;
        match outcome.map_err(|error| ErrorKind::Unavailable(error.to_string()))? {
            GroupDeletion::Deleted => Ok(()),
            GroupDeletion::NotFound => Err(ErrorKind::NoSuchGroup(name.to_owned())),
            GroupDeletion::HasMembers => Err(ErrorKind::GroupInUse(name.to_owned())),
            GroupDeletion::Rejected => Err(no_coordinator()),
            GroupDeletion::Unknown => {
                let why = format!("the coordinator of {name} did not confirm the deletion");
                Err(ErrorKind::OutcomeUnknown(why))
            }
        }
    })
    .await
}

/// Deletes a group's offsets in a topic. The group may have members, but none that subscribes to the topic.
pub(super) async fn drop_offsets(
    engine: &Engine,
    name: &str,
    topic: &TopicName,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    let broker = &engine.broker;
    let GroupAddress { group, group_scope, .. } = deletable_group(name, permissions)?;
    let topic = permissions.topic(topic, Action::Read)?;
    check_writable(broker)?;
    let names = permissions
        .names
        .for_scope(permissions.state, group_scope, permissions.access.user());
    let is_topic = |name: &String| {
        names
            .topic(permissions.state, name)
            .is_ok_and(|read| read.id == topic.id)
    };
    let reader = reader_name(&group);
    retry_without_leader(broker, || async {
        let described = engine.groups.describe(&group, group_scope).await?;
        let described = described.ok_or_else(|| ErrorKind::NoSuchGroup(name.to_owned()))?;
        if described.group_type == GroupType::Share {
            let why = format!("{name} is a share group, which has no committed offsets; drop the whole group");
            return Err(ErrorKind::InvalidValue(why));
        }
        let may_read = described.subscribed.is_none_or(|topics| topics.iter().any(is_topic));
        if described.state != GroupState::Empty && may_read {
            return Err(ErrorKind::GroupInUse(name.to_owned()));
        }
        // This read is behind a read barrier, so an offset that it lacks needs no deletion.
        let stored = broker.committed_offsets.of_reader(group_scope.key(), &reader).await?;
        let in_topic = stored.into_iter().filter(|(id, _)| id.topic == topic.id);
        let changes = in_topic.map(|(id, _)| ReaderChange::Delete(id)).collect();
        let deleted = broker.committed_offsets.change(group_scope.key(), &reader, changes);
        Ok(with_commit_timeout(broker, deleted).await??)
    })
    .await
}

/// Refuses the drop of a database or namespace if one of its groups has progress in a topic that stays.
pub(super) async fn check_dropped_groups(
    engine: &Engine,
    command: &CatalogCommand,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    let state = permissions.state;
    let scope = match command {
        CatalogCommand::DropDatabase { namespace, name } => {
            state.database(namespace, name).map(|row| Scope::Database(row.id))
        }
        CatalogCommand::DropNamespace { name } => state.namespace(name).map(|row| Scope::Namespace(row.id)),
        _ => None,
    };
    let Some(scope) = scope.filter(|scope| engine.broker.catalog().view().scopes().any(|one| one == *scope)) else {
        return Ok(());
    };
    let stays = |id| {
        let topic = state.topic_by_id(id);
        topic.is_some_and(|topic| !state.is_within(Scope::Database(topic.database), scope))
    };
    let refusal = |group: &str| {
        let name = full_name(state, scope, group);
        ErrorKind::NotEmpty(format!(
            "it holds the group {name}, which has offsets in a topic that stays"
        ))
    };
    // The groups of a lost range can't be listed. That must not keep a team's database from being dropped.
    let is_default = permissions.names.default_database(state).map(Scope::Database) == Some(scope);
    let mut queues = state.queues();
    if let Some(queue) = queues.find(|queue| queue.share_group_scope() == Some(scope) && stays(queue.topic)) {
        return Err(refusal(&queue.group));
    }
    retry_without_leader(&engine.broker, || async {
        if is_default && !engine.groups.coordinator.placement.can_list_all(scope) {
            return Err(list_error(GroupError::CoordinatorNotAvailable));
        }
        let mut pages = engine.groups.coordinator.pages(scope, None).map_err(list_error)?;
        while let Some(groups) = pages.next().await.map_err(list_error)? {
            for group in groups.iter().filter(|group| group_scope_of(group) == scope) {
                if group
                    .committed_offsets
                    .iter()
                    .any(|offset| stays(TopicId(offset.topic)))
                {
                    return Err(refusal(&group.group));
                }
            }
        }
        Ok(())
    })
    .await
}

/// Resolves a group's name, and checks that the caller may delete the group. The group need not exist.
fn deletable_group(name: &str, permissions: &StatementPermissions<'_>) -> Result<GroupAddress, ErrorKind> {
    let (group_scope, id) = resolve(group_name(name), permissions)?;
    if id.len() > MAX_GROUP_ID {
        return Err(ErrorKind::InvalidValue(format!(
            "a group id has at most {MAX_GROUP_ID} bytes"
        )));
    }
    if permissions.may_group(Action::Delete, group_scope, id) {
        return Ok(GroupAddress::new(id, group_scope));
    }
    let what = format!("the group {name}");
    if permissions.state.is_within(group_scope, permissions.access.scope()) {
        return Err(permissions.refusal_in_scope(Action::Delete, &what));
    }
    Err(permissions.refusal(Action::Delete, &what))
}

/// Checks that the group's progress in `topic` does not belong to another tenant.
fn check_own_topic(
    topic: &Topic,
    name: &str,
    address: &GroupAddress,
    permissions: &StatementPermissions<'_>,
) -> Result<(), ErrorKind> {
    let state = permissions.state;
    if !state.is_within(Scope::Database(topic.database), permissions.access.scope()) {
        return Err(permissions.refusal(Action::Delete, &format!("all topics of the group {name}")));
    }
    if !is_full_name(group_name(name)) && !permissions.own_names().reaches(state, topic) {
        let full = full_name(state, address.group_scope, &address.group);
        let why =
            format!("the group {name} has offsets in another database; to delete it, write its full name, {full}");
        return Err(ErrorKind::InvalidValue(why));
    }
    Ok(())
}
