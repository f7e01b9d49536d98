//! Consumer groups: administrative requests.

use super::offsets::topic_list;
use super::offsets::{exists, partition};
use super::reserve_for_group;
use super::{address, error, string};
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors;
use crate::schema::trim;
use auth::group_names::is_full_name;
use auth::{AccessTarget, Action};
use cluster::catalog::{Scope, Topic};
use consumer_groups::{GroupAddress, GroupType};
use futures::TryFutureExt;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeSet, HashSet};
use storage::ids::TopicId;

pub(crate) async fn describe_groups(call: &KafkaCall, request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    let mut groups = Vec::with_capacity(request.groups.len());
    for id in request.groups.into_iter().unique() {
        let state = call.view();
        let access = Access::new(call, &state);
        let group = match to_describe(call, &access, &id).await {
            Ok(address) => {
                let mut group = describe(call, &access, &address).await;
                if call.version >= 3 && request.include_authorized_operations && group.error_code == 0 {
                    group.authorized_operations = access.group_operations(address.group_scope, &address.group);
                }
                group
            }
            Err(error) => DescribedGroup::default().with_error_code(error.code()),
        };
        groups.push(group.with_group_id(id));
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

/// Finds a group that the caller may describe, and reserves the memory for its description.
pub(super) async fn to_describe(
    call: &KafkaCall,
    access: &Access<'_>,
    id: &str,
) -> Result<GroupAddress, ResponseError> {
    let address = address(call, access, Action::Describe, id)?;
    reserve_for_group(call, call.shared.groups.description_bytes(&address)).await?;
    Ok(address)
}

async fn describe(call: &KafkaCall, access: &Access<'_>, address: &GroupAddress) -> DescribedGroup {
    let hidden = !may_see(call, access, address).await;
    let response = DescribedGroup::default();
    match call.shared.groups.describe(address).await {
        Ok(Some(_)) if hidden => {
            let error = ResponseError::GroupAuthorizationFailed;
            response.with_error_code(access.refused(Action::Read, &address.name, error).code())
        }
        Ok(Some(group)) if group.group_type == GroupType::Classic => {
            let members = group.members.into_iter().map(|m| {
                DescribedGroupMember::default()
                    .with_member_id(string(&m.id))
                    .with_group_instance_id(m.instance.as_deref().map(string))
                    .with_client_id(string(&m.client_id))
                    .with_client_host(string(&m.client_host))
                    .with_member_metadata(m.metadata)
                    .with_member_assignment(m.assignment)
            });
            response
                .with_group_state(StrBytes::from_static_str(group.state.name()))
                .with_protocol_type(string(&group.protocol_type))
                .with_protocol_data(string(&group.protocol))
                .with_members(members.collect())
        }
        Ok(other) => {
            let problem = if other.is_some() {
                "is not a classic group"
            } else {
                "not found"
            };
            let response = response.with_group_state(StrBytes::from_static_str("Dead"));
            match call.version {
                6.. => response
                    .with_error_code(ResponseError::GroupIdNotFound.code())
                    .with_error_message(Some(string(&format!("Group {:.200} {problem}.", address.name)))),
                _ => response,
            }
        }
        Err(refusal) => response.with_error_code(error(refusal).code()),
    }
}

/// True if the caller may describe all existing topics that the group's members read. This is required for describing
/// the group, because its subscriptions and assignments reveal the names of these topics.
async fn may_see(call: &KafkaCall, access: &Access<'_>, address: &GroupAddress) -> bool {
    let Ok(Some(topics)) = call.shared.groups.subscribed(address).await else {
        // The group does not exist, or its topics are unknown. There are then no topic names to hide from the caller.
        return true;
    };
    may_describe_all(access, &topics)
}

/// True if the caller may describe all of `topics`. Names of missing topics are ignored.
pub(super) fn may_describe_all(access: &Access<'_>, topics: &BTreeSet<String>) -> bool {
    let names = &access.names;
    topics
        .iter()
        .filter_map(|name| names.topic(access.state(), name).ok())
        .all(|topic| access.may(Action::Describe, AccessTarget::Topic(topic)))
}

pub(crate) async fn list_groups(call: &KafkaCall, request: ListGroupsRequest) -> ListGroupsResponse {
    match listed_groups(call, &request).await {
        Ok(groups) => ListGroupsResponse::default().with_groups(groups),
        Err(error) => ListGroupsResponse::default().with_error_code(error.code()),
    }
}

async fn listed_groups(call: &KafkaCall, request: &ListGroupsRequest) -> Result<Vec<ListedGroup>, ResponseError> {
    let state = call.view();
    let access = Access::new(call, &state);
    // As in Kafka, only the states are trimmed.
    let states = HashSet::from_iter(request.states_filter.iter().map(|name| trim(name).to_ascii_lowercase()));
    let types = HashSet::from_iter(request.types_filter.iter().map(|name| name.to_ascii_lowercase()));
    let wanted =
        |filter: &HashSet<String>, value: &str| filter.is_empty() || filter.contains(&value.to_ascii_lowercase());
    let mut groups = Vec::new();
    let mut last = None::<consumer_groups::ListedGroup>;
    loop {
        let after = last.as_ref().map(|last| (last.group_scope, &*last.group));
        let mut page = call
            .shared
            .groups
            .list(access.scope(), after, None)
            .await
            .map_err(error)?;
        for group in page
            .iter()
            .filter(|g| wanted(&states, g.state.name()) && wanted(&types, g.group_type.name()) && is_listed(&access, g))
        {
            let name = access
                .names
                .group_name(&state, access.scope(), group.group_scope, &group.group);
            let bytes = size_of::<ListedGroup>() + name.len() + group.protocol_type.len();
            call.reservation.try_reserve(2 * bytes).map_err(errors::no_memory)?;
            groups.push(
                ListedGroup::default()
                    .with_group_id(GroupId(string(&name)))
                    .with_protocol_type(string(&group.protocol_type))
                    .with_group_state(StrBytes::from_static_str(group.state.name()))
                    .with_group_type(StrBytes::from_static_str(group.group_type.name())),
            );
        }
        last = page.pop();
        if last.is_none() {
            return Ok(groups);
        }
    }
}

/// Whether ListGroups shows this group to the caller. With plain names, each database is a Kafka cluster, so only the
/// groups of the caller's database are listed.
fn is_listed(access: &Access<'_>, group: &consumer_groups::ListedGroup) -> bool {
    let names = &access.names;
    let is_in_cluster =
        names.plain_database().is_none() || names.group_scope_for(access.state(), access.scope()) == group.group_scope;
    is_in_cluster
        && (access.may_group(Action::Describe, group.group_scope, &group.group)
            || access.may_list_groups(group.group_scope))
}

pub(crate) async fn delete_groups(call: &KafkaCall, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut results = Vec::with_capacity(request.groups_names.len());
    for id in request.groups_names.into_iter().unique() {
        let code = delete_group(call, &id).await.map_or_else(|error| error.code(), |()| 0);
        results.push(DeletableGroupResult::default().with_error_code(code).with_group_id(id));
    }
    DeleteGroupsResponse::default().with_results(results)
}

async fn delete_group(call: &KafkaCall, id: &str) -> Result<(), ResponseError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let address = address(call, &access, Action::Delete, id)?;
    may_delete(call, &access, &address).await?;
    let deleted = call.shared.groups.delete(&address).map_err(error);
    call.audited(id.to_owned(), deleted).await.map_err(|error| error.code)
}

/// Checks that deleting the group would not delete offsets in other tenants' topics. Each topic in which the group has
/// offsets must lie within the caller's database, namespace or store. The caller must also be able to address each such
/// topic by name, unless the request gives the group's full name.
async fn may_delete(call: &KafkaCall, access: &Access<'_>, address: &GroupAddress) -> Result<(), ResponseError> {
    let state = access.state();
    let is_named = |topic: &Topic| is_full_name(&address.name) || access.names.reaches(state, topic);
    let is_own = |topic: &Topic| is_named(topic) && state.is_within(Scope::Database(topic.database), access.scope());
    let topics = call.shared.groups.topics_with_progress(address).await.map_err(error)?;
    if !topics.iter().all(|topic| is_own(topic)) {
        return Err(access.refused(Action::Delete, &address.name, ResponseError::GroupAuthorizationFailed));
    }
    Ok(())
}

pub(crate) async fn offset_delete(call: &KafkaCall, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let response = delete_offsets(call, request).await;
    response.unwrap_or_else(|error| OffsetDeleteResponse::default().with_error_code(error.code()))
}

async fn delete_offsets(call: &KafkaCall, request: OffsetDeleteRequest) -> Result<OffsetDeleteResponse, ResponseError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let address = address(call, &access, Action::Delete, &request.group_id)?;
    if request.group_id.is_empty() {
        return Err(ResponseError::InvalidGroupId);
    }
    let groups = &call.shared.groups;
    let subscribed = groups.subscribed(&address).await.map_err(error)?;
    // Compare by topic id, because the members may subscribe under another name of the topic.
    let topic_id = |name: &String| Some(access.names.topic(&state, name).ok()?.id);
    let read: HashSet<TopicId> = subscribed.iter().flatten().filter_map(topic_id).collect();
    let mut deleted = Vec::new();
    let requested = request
        .topics
        .into_iter()
        .filter(|t| !t.partitions.is_empty() || !exists(&access, &t.name));
    let topics = requested.map(|topic| {
        let partitions = topic.partitions.iter().map(|p| {
            let error = match partition(&access, Action::Read, &topic.name, p.partition_index) {
                Err(error) => Some(error),
                Ok(id) if subscribed.is_none() || read.contains(&id.topic) => {
                    Some(ResponseError::GroupSubscribedToTopic)
                }
                Ok(id) => {
                    deleted.push(id);
                    None
                }
            };
            OffsetDeleteResponsePartition::default()
                .with_partition_index(p.partition_index)
                .with_error_code(error.map_or(0, |e| e.code()))
        });
        OffsetDeleteResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
    });
    let topics = topics.collect();
    if !deleted.is_empty() {
        let what = format!("{} in {}", address.name, topic_list(&state, deleted.iter().copied()));
        call.audited(what, groups.delete_offsets(&address, deleted).map_err(error))
            .await
            .map_err(|error| error.code)?;
    }
    Ok(OffsetDeleteResponse::default().with_topics(topics))
}
