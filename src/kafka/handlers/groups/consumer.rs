//! ConsumerGroupHeartbeat (68) and ConsumerGroupDescribe (69): the group protocol of KIP-848.

use super::admin::{may_describe_all, to_describe};
use super::{address, error, instance, string, text};
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::AdminError;
use crate::schema::trim;
use auth::{AccessTarget, Action};
use cluster::catalog::CatalogState;
use consumer_groups::{
    Assignor, ConsumerDescription, ConsumerHeartbeat, DescribedConsumer, GroupAddress, GroupError, GroupType,
    NamedPartitions, STATIC_LEAVE_EPOCH, check_pattern,
};
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::{self as described, DescribedGroup};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions as OwnedPartitions;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::PartitionId;
use uuid::Uuid;

/// The rebalance timeout of a heartbeat that does not set one.
const UNCHANGED: i32 = -1;

pub(super) fn refused(refusal: GroupError) -> AdminError {
    AdminError::new(error(refusal), refusal.to_string())
}

pub(crate) async fn consumer_group_heartbeat(
    call: &KafkaCall,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    heartbeat(call, request).await.unwrap_or_else(|error| {
        let (code, message) = AdminError::fields(Err(error));
        ConsumerGroupHeartbeatResponse::default()
            .with_error_code(code)
            .with_error_message(message)
    })
}

async fn heartbeat(
    call: &KafkaCall,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, AdminError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let subscribed = request.subscribed_topic_names.as_ref();
    let names = || subscribed.into_iter().flatten().map(|name| name.as_str());
    let address = subscriber_address(call, &access, &request.group_id, names())?;
    if let Some(problem) = malformed(&request, call.version) {
        return Err(AdminError::new(ResponseError::InvalidRequest, problem));
    }
    let heartbeat = ConsumerHeartbeat {
        member_id: match request.member_id.as_str() {
            "" => Uuid::new_v4().to_string().into(),
            id => Arc::from(id),
        },
        epoch: request.member_epoch,
        instance: instance(&request.instance_id),
        rack: request.rack_id.as_ref().map(text),
        client: call.client(),
        rebalance_timeout: match request.rebalance_timeout_ms {
            UNCHANGED => None,
            ms => Some(ms.max(0) as u32),
        },
        topics: subscribed.map(|_| names().map(str::to_owned).collect()),
        assignor: request.server_assignor.as_deref().map(assignor).transpose()?,
        pattern: request.subscribed_topic_regex.as_deref().map(pattern).transpose()?,
        owned: request.topic_partitions.as_deref().map(|topics| owned(&state, topics)),
    };
    drop(request);
    let response = call.shared.groups.consumer_heartbeat(&address, &heartbeat).await;
    let response = response.map_err(refused)?;
    Ok(ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(string(&heartbeat.member_id)))
        .with_member_epoch(response.epoch)
        .with_heartbeat_interval_ms(response.interval as i32)
        .with_assignment(response.assignment.map(|ids| assignment(&call.view(), &ids))))
}

/// Finds the group of a heartbeat, and checks that the caller may read the group and describe the subscribed topics.
pub(super) fn subscriber_address<'a>(
    call: &KafkaCall,
    access: &Access<'_>,
    group: &str,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<GroupAddress, ResponseError> {
    let address = address(call, access, Action::Read, group)?;
    // A subscription to a missing topic is no error: the topic may be created later.
    let forbidden = ResponseError::TopicAuthorizationFailed;
    if names.any(|name| access.topic(Action::Describe, name).err() == Some(forbidden)) {
        return Err(forbidden);
    }
    Ok(address)
}

/// The reason why a heartbeat is malformed, or `None` if it is well formed.
fn malformed(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Option<&'static str> {
    let is_join = request.member_epoch == 0;
    let is_invalid = |text: &StrBytes| trim(text).is_empty();
    // In version 0, the coordinator generates the id of a member that joins without one.
    let may_lack_id = version == 0 && is_join;
    let has_subscription = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let owns_nothing = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    if is_invalid(&request.member_id) && !may_lack_id {
        Some("the member id is empty")
    } else if is_invalid(&request.group_id) {
        Some("the group id is empty")
    } else if request.instance_id.as_ref().is_some_and(is_invalid) {
        Some("the instance id is empty")
    } else if request.rack_id.as_ref().is_some_and(is_invalid) {
        Some("the rack is empty")
    } else if is_join && request.rebalance_timeout_ms == UNCHANGED {
        Some("a join needs a rebalance timeout")
    } else if is_join && !owns_nothing {
        Some("a join needs an empty list of partitions")
    } else if is_join && !has_subscription {
        Some("a join needs topic names or a pattern")
    } else if request.member_epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none() {
        Some("only a static member can leave with epoch -2")
    } else if request.member_epoch < STATIC_LEAVE_EPOCH {
        Some("the member epoch is below -2")
    } else {
        None
    }
}

fn assignor(name: &str) -> Result<Assignor, AdminError> {
    Assignor::named(name).ok_or_else(|| {
        let why = format!("there is no assignor {name:.200}; use uniform or range");
        AdminError::new(ResponseError::UnsupportedAssignor, why)
    })
}

fn pattern(pattern: &str) -> Result<String, AdminError> {
    check_pattern(pattern).map(|()| pattern.to_owned()).map_err(|why| {
        let why = format!("the pattern is invalid: {why:.1000}");
        AdminError::new(ResponseError::InvalidRegularExpression, why)
    })
}

/// The partitions that a member reports as owned. Partitions of dropped topics are left out, because no other member
/// can get them.
fn owned(state: &CatalogState, topics: &[OwnedPartitions]) -> BTreeSet<PartitionId> {
    let known = topics
        .iter()
        .filter_map(|t| Some((state.topic_by_uuid(t.topic_id)?, &t.partitions)));
    let ids =
        known.flat_map(|(topic, indexes)| indexes.iter().map(|index| PartitionId::new(topic.id.0, *index as u32)));
    ids.collect()
}

fn assignment(state: &CatalogState, partitions: &[PartitionId]) -> Assignment {
    let topics = by_topic_id(state, partitions)
        .map(|(id, indexes)| TopicPartitions::default().with_topic_id(id).with_partitions(indexes));
    Assignment::default().with_topic_partitions(topics.collect())
}

/// Groups `partitions`, which must be sorted, by their topic's UUID.
pub(super) fn by_topic_id(state: &CatalogState, partitions: &[PartitionId]) -> impl Iterator<Item = (Uuid, Vec<i32>)> {
    partitions.chunk_by(|a, b| a.topic == b.topic).filter_map(|ids| {
        Some((
            state.topic_by_id(ids[0].topic)?.uuid,
            ids.iter().map(|id| id.index as i32).collect(),
        ))
    })
}

pub(crate) async fn consumer_group_describe(
    call: &KafkaCall,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let mut groups = Vec::with_capacity(request.group_ids.len());
    for id in request.group_ids.into_iter().unique() {
        let group = describe(call, &id, request.include_authorized_operations).await;
        let group = group.unwrap_or_else(|error| {
            let (code, message) = AdminError::fields(Err(error));
            DescribedGroup::default()
                .with_error_code(code)
                .with_error_message(message)
        });
        groups.push(group.with_group_id(id));
    }
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

/// Describes a group of this type, if the caller may describe the group and its topics. Also returns the caller's
/// allowed operations on the group, as Kafka's bit field.
pub(super) async fn visible_group(
    call: &KafkaCall,
    access: &Access<'_>,
    id: &str,
    group_type: GroupType,
) -> Result<(ConsumerDescription, i32), AdminError> {
    let state = access.state();
    let address = to_describe(call, access, id).await?;
    if id.is_empty() {
        return Err(refused(GroupError::InvalidGroupId));
    }
    // Kafka's tools react to GROUP_ID_NOT_FOUND by trying DescribeGroups, the request for classic groups.
    let not_found = || {
        AdminError::new(
            ResponseError::GroupIdNotFound,
            format!("no group of type {} has this id", group_type.name()),
        )
    };
    let group = call.shared.groups.describe_as(&address, group_type).await;
    let group = group.map_err(refused)?.ok_or_else(not_found)?;
    let assigned = group
        .members
        .iter()
        .flat_map(|member| member.assigned.iter().chain(&member.target));
    let mut assigned = assigned.filter_map(|partitions| state.topic_by_id(partitions.topic));
    if !may_describe_all(access, &group.subscribed)
        || !assigned.all(|topic| access.may(Action::Describe, AccessTarget::Topic(topic)))
    {
        return Err(access
            .refused(Action::Read, id, ResponseError::TopicAuthorizationFailed)
            .into());
    }
    Ok((group, access.group_operations(address.group_scope, &address.group)))
}

/// The id of a topic that is assigned to a group member, and the topic name to show to the caller.
pub(super) fn id_and_name(access: &Access<'_>, partitions: &NamedPartitions) -> Option<(Uuid, TopicName)> {
    let topic = access.state().topic_by_id(partitions.topic)?;
    let name = partitions.name.as_deref().map(|name| TopicName(string(name)));
    Some((topic.uuid, name.or_else(|| access.name_of(topic))?))
}

async fn describe(call: &KafkaCall, id: &str, with_operations: bool) -> Result<DescribedGroup, AdminError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let (group, operations) = visible_group(call, &access, id, GroupType::Consumer).await?;
    let mut response = DescribedGroup::default()
        .with_group_state(StrBytes::from_static_str(group.state.name()))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(StrBytes::from_static_str(group.assignor.name()))
        .with_members(group.members.iter().map(|one| member(&access, one)).collect());
    if with_operations {
        response.authorized_operations = operations;
    }
    Ok(response)
}

fn member(access: &Access<'_>, member: &DescribedConsumer) -> described::Member {
    let assignment = |topics: &[NamedPartitions]| {
        let topics = topics.iter().filter_map(|partitions| {
            let (id, name) = id_and_name(access, partitions)?;
            let named = described::TopicPartitions::default()
                .with_topic_id(id)
                .with_topic_name(name);
            Some(named.with_partitions(partitions.indexes.clone()))
        });
        described::Assignment::default().with_topic_partitions(topics.collect())
    };
    described::Member::default()
        .with_member_id(string(&member.id))
        .with_instance_id(member.instance.as_deref().map(string))
        .with_rack_id(member.rack.as_deref().map(string))
        .with_member_epoch(member.epoch)
        .with_client_id(string(&member.client.id))
        .with_client_host(string(&member.client.host))
        .with_subscribed_topic_names(member.topics().iter().map(|name| TopicName(string(name))).collect())
        .with_subscribed_topic_regex(Some(string(member.pattern())))
        .with_assignment(assignment(&member.assigned))
        .with_target_assignment(assignment(&member.target))
        // 0 is classic, 1 is consumer (KIP-1099).
        .with_member_type(i8::from(!member.is_classic))
}
