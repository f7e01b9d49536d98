//! Consumer groups: administrative requests.

use super::offsets::{exists, partition};
use super::{address, error, scope, string};
use crate::access::Access;
use crate::call::KafkaCall;
use auth::{AccessTarget, Action};
use cluster::catalog::CatalogState;
use consumer_groups::{GroupAddress, GroupType};
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeSet, HashSet};
use storage::ids::{NamespaceId, TopicId};

pub(crate) async fn describe_groups(call: &KafkaCall, request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    let mut groups = Vec::with_capacity(request.groups.len());
    for id in request.groups {
        let state = call.view();
        let access = Access::new(call, &state);
        let group = match address(call, &access, Action::Read, &id, []) {
            Ok(address) => {
                let mut group = describe(call, &access, &address).await;
                if call.version >= 3 && request.include_authorized_operations && group.error_code == 0 {
                    group.authorized_operations = access.group_operations(coordinated(&state, &address));
                }
                group
            }
            Err(error) => DescribedGroup::default().with_error_code(error.code()),
        };
        groups.push(group.with_group_id(id));
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

async fn describe(call: &KafkaCall, access: &Access<'_>, address: &GroupAddress) -> DescribedGroup {
    let hidden = !may_see(call, access, address).await;
    let answer = DescribedGroup::default();
    match call.shared.groups.describe(address).await {
        Ok(Some(_)) if hidden => {
            let error = ResponseError::GroupAuthorizationFailed;
            answer.with_error_code(access.refused(Action::Read, &address.group, error).code())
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
            answer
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
            let answer = answer.with_group_state(StrBytes::from_static_str("Dead"));
            match call.version {
                6.. => answer
                    .with_error_code(ResponseError::GroupIdNotFound.code())
                    .with_error_message(Some(string(&format!("Group {} {problem}.", address.group)))),
                _ => answer,
            }
        }
        Err(refusal) => answer.with_error_code(error(refusal).code()),
    }
}

/// True if the caller may describe all existing topics that the members read, as
/// subscriptions and assignments contain their names.
async fn may_see(call: &KafkaCall, access: &Access<'_>, address: &GroupAddress) -> bool {
    let Ok(Some(topics)) = call.shared.groups.subscribed(address).await else {
        // No such group, or its topics are unknown.
        return true;
    };
    may_describe_all(call, access, &topics)
}

/// True if the caller may describe each of the topics that exists.
pub(super) fn may_describe_all(call: &KafkaCall, access: &Access<'_>, topics: &BTreeSet<String>) -> bool {
    let names = &call.shared.names;
    topics
        .iter()
        .filter_map(|name| names.topic(access.state(), name).ok())
        .all(|topic| access.may(Action::Describe, AccessTarget::Topic(topic)))
}

/// The namespace of an existing group.
pub(crate) fn coordinated(state: &CatalogState, address: &GroupAddress) -> Option<NamespaceId> {
    let recorded = || state.group_namespace(&address.group);
    address.scope.or_else(recorded).or(address.topic_namespace)
}

pub(crate) async fn list_groups(call: &KafkaCall, request: ListGroupsRequest) -> ListGroupsResponse {
    let state = call.view();
    let access = Access::new(call, &state);
    let scope = scope(call, &access);
    let listed = match call.shared.groups.list(scope).await {
        Ok(listed) => listed,
        Err(refusal) => return ListGroupsResponse::default().with_error_code(error(refusal).code()),
    };
    let wanted = |filter: &[StrBytes], value: &str| {
        filter.is_empty() || filter.iter().any(|f| f.as_str().eq_ignore_ascii_case(value))
    };
    let groups = listed
        .into_iter()
        .filter(|g| access.may_somewhere(Action::Read, g.namespace))
        .filter(|g| {
            wanted(&request.states_filter, g.state.name()) && wanted(&request.types_filter, g.group_type.name())
        })
        .map(|g| {
            ListedGroup::default()
                .with_group_id(GroupId(string(&g.group)))
                .with_protocol_type(string(&g.protocol_type))
                .with_group_state(StrBytes::from_static_str(g.state.name()))
                .with_group_type(StrBytes::from_static_str(g.group_type.name()))
        });
    ListGroupsResponse::default().with_groups(groups.collect())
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
    let address = address(call, &access, Action::Declare, id, [])?;
    may_delete(call, &access, &address).await?;
    call.shared.groups.delete(&address).await.map_err(error)
}

/// Deleting a group deletes its positions, so the caller needs the right to declare where they are.
async fn may_delete(call: &KafkaCall, access: &Access<'_>, address: &GroupAddress) -> Result<(), ResponseError> {
    let state = access.state();
    let Some(namespace) = coordinated(state, address).and_then(|id| state.namespace_by_id(id)) else {
        return Ok(());
    };
    // With plain names, the group may have positions in topics that the caller doesn't see.
    let names = &call.shared.names;
    if names.plain_database().is_none() && access.may(Action::Declare, AccessTarget::Namespace(namespace)) {
        return Ok(());
    }
    let positions = call.shared.groups.offsets(address).await.map_err(error)?;
    let all = positions
        .keys()
        .filter_map(|partition| state.topic_by_id(partition.topic))
        .all(|topic| names.reaches(topic) && access.may(Action::Declare, AccessTarget::Topic(topic)));
    if !all {
        return Err(access.refused(Action::Declare, &address.group, ResponseError::GroupAuthorizationFailed));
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
    let names = request.topics.iter().map(|t| t.name.as_str());
    let address = address(call, &access, Action::Declare, &request.group_id, names)?;
    if request.group_id.is_empty() {
        return Err(ResponseError::InvalidGroupId);
    }
    let groups = &call.shared.groups;
    let subscribed = groups.subscribed(&address).await.map_err(error)?;
    // Members may use another name of the topic.
    let topic_id = |name: &String| Some(call.shared.names.topic(&state, name).ok()?.id);
    let read: HashSet<TopicId> = subscribed.iter().flatten().filter_map(topic_id).collect();
    let mut deleted = Vec::new();
    let requested = request
        .topics
        .into_iter()
        .filter(|t| !t.partitions.is_empty() || !exists(&access, &t.name));
    let topics = requested.map(|topic| {
        let partitions = topic.partitions.iter().map(|p| {
            let error = match partition(&access, &topic.name, p.partition_index) {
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
    groups.delete_offsets(&address, deleted).await.map_err(error)?;
    Ok(OffsetDeleteResponse::default().with_topics(topics))
}
