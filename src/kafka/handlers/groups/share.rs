//! ShareGroupHeartbeat (76) and ShareGroupDescribe (77): the members of share groups (KIP-932).

use super::consumer::{by_topic_id, id_and_name, refused, subscriber_address, visible_group};
use super::{string, text};
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::AdminError;
use crate::handlers::share::is_member_id;
use crate::schema::trim;
use consumer_groups::{ConsumerHeartbeat, DescribedConsumer, GroupType};
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_group_describe_response::{self as described, DescribedGroup};
use kafka_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::*;

pub(crate) async fn share_group_heartbeat(
    call: &KafkaCall,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    heartbeat(call, request).await.unwrap_or_else(|error| {
        let (code, message) = AdminError::fields(Err(error));
        ShareGroupHeartbeatResponse::default()
            .with_error_code(code)
            .with_error_message(message)
    })
}

async fn heartbeat(
    call: &KafkaCall,
    request: ShareGroupHeartbeatRequest,
) -> Result<ShareGroupHeartbeatResponse, AdminError> {
    let subscribed = request.subscribed_topic_names.as_ref();
    let names = || subscribed.into_iter().flatten().map(|name| name.as_str());
    let address = subscriber_address(call, &Access::new(call, &call.view()), &request.group_id, names())?;
    if let Some(problem) = malformed(&request) {
        return Err(AdminError::new(ResponseError::InvalidRequest, problem));
    }
    let heartbeat = ConsumerHeartbeat {
        member_id: text(&request.member_id),
        epoch: request.member_epoch,
        rack: request.rack_id.as_ref().map(text),
        client: call.client(),
        topics: subscribed.map(|_| names().map(str::to_owned).collect()),
        ..ConsumerHeartbeat::default()
    };
    let response = call
        .shared
        .groups
        .share_heartbeat(&address, &heartbeat)
        .await
        .map_err(refused)?;
    let state = call.view();
    let assignment = response.assignment.map(|partitions| {
        let topics = by_topic_id(&state, &partitions);
        let topics = topics.map(|(id, indexes)| TopicPartitions::default().with_topic_id(id).with_partitions(indexes));
        Assignment::default().with_topic_partitions(topics.collect())
    });
    Ok(ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id))
        .with_member_epoch(response.epoch)
        .with_heartbeat_interval_ms(response.interval as i32)
        .with_assignment(assignment))
}

/// The reason why a heartbeat is malformed, or `None` if it is well formed.
fn malformed(request: &ShareGroupHeartbeatRequest) -> Option<&'static str> {
    if trim(&request.member_id).is_empty() || !is_member_id(&request.member_id) {
        Some("the member id is empty, or too long")
    } else if trim(&request.group_id).is_empty() {
        Some("the group id is empty")
    } else if request.rack_id.as_ref().is_some_and(|rack| trim(rack).is_empty()) {
        Some("the rack is empty")
    } else if request.member_epoch == 0 && request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty) {
        Some("a join needs topic names")
    } else if request.member_epoch < -1 {
        Some("the member epoch is below -1")
    } else {
        None
    }
}

pub(crate) async fn share_group_describe(
    call: &KafkaCall,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut groups = Vec::with_capacity(request.group_ids.len());
    for id in request.group_ids.into_iter().unique() {
        let state = call.view();
        let access = Access::new(call, &state);
        let mut response = DescribedGroup::default();
        match visible_group(call, &access, &id, GroupType::Share).await {
            Ok((group, operations)) => {
                response.group_state = string(group.state.name());
                response.group_epoch = group.epoch;
                response.assignment_epoch = group.assignment_epoch;
                response.assignor_name = string("simple");
                response.members = group.members.iter().map(|one| member(&access, one)).collect();
                if request.include_authorized_operations {
                    response.authorized_operations = operations;
                }
            }
            Err(error) => (response.error_code, response.error_message) = AdminError::fields(Err(error)),
        }
        groups.push(response.with_group_id(id));
    }
    ShareGroupDescribeResponse::default().with_groups(groups)
}

fn member(access: &Access<'_>, member: &DescribedConsumer) -> described::Member {
    let topics = member.assigned.iter().filter_map(|partitions| {
        let (id, name) = id_and_name(access, partitions)?;
        let named = described::TopicPartitions::default()
            .with_topic_id(id)
            .with_topic_name(name);
        Some(named.with_partitions(partitions.indexes.clone()))
    });
    described::Member::default()
        .with_member_id(string(&member.id))
        .with_rack_id(member.rack.as_deref().map(string))
        .with_member_epoch(member.epoch)
        .with_client_id(string(&member.client.id))
        .with_client_host(string(&member.client.host))
        .with_subscribed_topic_names(member.topics().iter().map(|name| TopicName(string(name))).collect())
        .with_assignment(described::Assignment::default().with_topic_partitions(topics.collect()))
}
