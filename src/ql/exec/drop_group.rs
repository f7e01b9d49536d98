//! DROP GROUP and DROP OFFSETS for Kafka groups, by the rules of Kafka's DeleteGroups and OffsetDelete.

use super::groups::{group_name, resolve};
use super::leader_retry::{retry_without_leader, with_commit_timeout};
use super::permissions::StatementPermissions;
use super::{Engine, check_writable};
use crate::ast::TopicName;
use crate::error::ErrorKind;
use auth::Action;
use auth::group_names::{full_name, is_full_name};
use broker::ReaderChange;
use cluster::catalog::{MAX_GROUP_ID, Scope, Topic};
use consumer_groups::{GroupAddress, GroupState, GroupType, reader_name};
use proto::GroupDeletion;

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
    let names = permissions.names.for_scope(permissions.state, group_scope);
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
    if !is_full_name(group_name(name)) && !permissions.own_names().reaches(topic) {
        let full = full_name(state, address.group_scope, &address.group);
        let why =
            format!("the group {name} has offsets in another database; to delete it, write its full name, {full}");
        return Err(ErrorKind::InvalidValue(why));
    }
    Ok(())
}
