//! DescribeShareGroupOffsets (90), AlterShareGroupOffsets (91) and DeleteShareGroupOffsets (92), for
//! `kafka-share-groups`.

use super::consumer::refused;
use super::{address, reserve_for_group};
use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::AdminError;
use crate::partitions;
use auth::{AccessTarget, Action};
use broker::queues::{InspectedWindow, Inspection, QueuePartition, Reset};
use cluster::catalog::{Queue, Topic};
use consumer_groups::GroupAddress;
use futures::TryFutureExt;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic as TopicReset;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as AlteredPartition, AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as DeletedTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as GroupQuery;
use kafka_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as DescribedGroup,
    DescribeShareGroupOffsetsResponsePartition as DescribedPartition,
    DescribeShareGroupOffsetsResponseTopic as DescribedTopic,
};
use kafka_protocol::messages::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The start offset of a partition in which the share group has not begun.
const NO_START: i64 = -1;

fn queue_of<'s>(access: &Access<'s>, address: &GroupAddress, topic: &Topic) -> Option<&'s Arc<Queue>> {
    access
        .state()
        .share_queue(address.group_scope, &address.group, topic.id)
}

/// Handles DescribeShareGroupOffsets. It is not forwarded to the coordinator, because the leaders of the partitions
/// have the offsets.
pub(crate) async fn describe_share_group_offsets(
    call: &KafkaCall,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let mut groups = Vec::with_capacity(request.groups.len());
    for query in request.groups {
        let group = DescribedGroup::default().with_group_id(query.group_id.clone());
        groups.push(match describe(call, query).await {
            Ok(topics) => group.with_topics(topics),
            Err(error) => group.with_error_code(error.code()),
        });
    }
    DescribeShareGroupOffsetsResponse::default().with_groups(groups)
}

async fn describe(call: &KafkaCall, query: GroupQuery) -> Result<Vec<DescribedTopic>, ResponseError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let address = address(call, &access, Action::Describe, &query.group_id)?;
    let wanted = match query.topics {
        Some(topics) => topics
            .into_iter()
            .map(|topic| (topic.topic_name, topic.partitions))
            .collect(),
        None => all_partitions(&access, &address),
    };
    let count: usize = wanted.iter().map(|(_, indexes)| 1 + indexes.len()).sum();
    reserve_for_group(call, count * size_of::<InspectedWindow>()).await?;
    let mut topics = Vec::with_capacity(wanted.len());
    let mut entries = Vec::new();
    let mut targets = Vec::new();
    for (name, indexes) in wanted {
        let topic = access.topic(Action::Describe, &name);
        let queue = topic.ok().and_then(|topic| queue_of(&access, &address, topic));
        let forbidden = topic
            .err()
            .filter(|error| *error == ResponseError::TopicAuthorizationFailed);
        let mut described = DescribedTopic::default().with_topic_name(name);
        described.topic_id = topic.map(|topic| topic.uuid).unwrap_or_default();
        for index in indexes {
            if let (Some(queue), Ok(index)) = (queue, topic.and_then(|topic| partitions::index(topic, index))) {
                entries.push((topics.len(), described.partitions.len()));
                targets.push(QueuePartition::new(queue, index));
            }
            let partition = DescribedPartition::default()
                .with_partition_index(index)
                .with_start_offset(NO_START);
            described
                .partitions
                .push(partition.with_error_code(forbidden.map_or(0, |error| error.code())));
        }
        topics.push(described);
    }
    let results = call.broker().queues.inspect(&targets, Inspection::default()).await;
    for ((topic, at), result) in entries.into_iter().zip(results) {
        // Fail the whole group with a retriable error. If only the partition had an error, tools would leave it out.
        let summary = result.map_err(|_| ResponseError::CoordinatorLoadInProgress)?.summary;
        let partition = &mut topics[topic].partitions[at];
        partition.start_offset = summary.start;
        partition.lag = summary.lag();
    }
    Ok(topics)
}

/// The partitions of a share group's queues, in the topics that the caller may describe.
fn all_partitions(access: &Access<'_>, address: &GroupAddress) -> Vec<(TopicName, Vec<i32>)> {
    let state = access.state();
    state
        .share_queues(address.group_scope, &address.group)
        .filter_map(|queue| state.topic_by_id(queue.topic))
        .filter(|topic| access.may(Action::Describe, AccessTarget::Topic(topic)))
        .filter_map(|topic| Some((access.name_of(topic)?, (0..topic.partitions.len() as i32).collect())))
        .collect()
}

pub(crate) async fn alter_share_group_offsets(
    call: &KafkaCall,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let mut response = AlterShareGroupOffsetsResponse::default();
    match alter(call, request).await {
        Ok(topics) => response.responses = topics,
        Err(error) => (response.error_code, response.error_message) = AdminError::fields(Err(error)),
    }
    response
}

async fn alter(call: &KafkaCall, request: AlterShareGroupOffsetsRequest) -> Result<Vec<AlteredTopic>, AdminError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let names = || request.topics.iter().map(|topic| topic.topic_name.as_str());
    let address = address(call, &access, Action::Move, &request.group_id)?;
    let find = |name: &str| {
        let topic = access.topic(Action::Read, name)?;
        access.check_in_group_scope(address.group_scope, topic).and(Ok(topic))
    };
    let topics: Vec<_> = names()
        .filter_map(|name| find(name).ok())
        .unique_by(|topic| topic.id)
        .collect();
    let mut starts = BTreeMap::new();
    let mut check = |reset: &TopicReset| {
        let topic = find(&reset.topic_name);
        let partitions = reset.partitions.iter().map(|partition| {
            let found = topic.and_then(|topic| Ok((topic.id, partitions::index(topic, partition.partition_index)?)));
            starts.extend(found.map(|id| (id, partition.start_offset)));
            let altered = AlteredPartition::default().with_partition_index(partition.partition_index);
            altered.with_error_code(found.map_or_else(|error| error.code(), |_| 0))
        });
        AlteredTopic::default()
            .with_topic_name(reset.topic_name.clone())
            .with_topic_id(topic.map(|topic| topic.uuid).unwrap_or_default())
            .with_partitions(partitions.collect())
    };
    let responses = request.topics.iter().map(&mut check).collect();
    let reset = async {
        call.shared
            .groups
            .prepare_share_reset(&address, &topics)
            .await
            .map_err(refused)?;
        // As in Kafka, a partition that loses its start offset follows `share.auto.offset.reset` again.
        for topic in &topics {
            let in_topic = starts.range_mut((topic.id, 0)..=(topic.id, u32::MAX));
            let unset: Vec<_> = in_topic.filter(|(_, start)| **start == NO_START).collect();
            if !unset.is_empty() {
                let initial = call
                    .shared
                    .groups
                    .initial_offsets(&address, topic)
                    .await
                    .map_err(refused)?;
                unset
                    .into_iter()
                    .for_each(|((_, index), start)| *start = initial[*index as usize]);
            }
        }
        let state = call.view();
        let changes = starts.into_iter().map(|((topic, index), to)| {
            let queue = state.share_queue(address.group_scope, &address.group, topic)?;
            Some((QueuePartition::new(queue, index), Reset { to, cursor: None }))
        });
        // Kafka's tools retry after `CoordinatorNotAvailable`. A retry is safe, because resetting the offsets twice
        // does no harm.
        let again = ResponseError::CoordinatorNotAvailable;
        let changes = changes.collect::<Option<_>>().ok_or(again)?;
        let results = call.broker().queues.reset(changes).await;
        results
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(|error| AdminError::new(again, error.to_string()))
    };
    call.audited(audit_line(&address, &topics), reset)
        .await
        .map(|()| responses)
}

fn audit_line(address: &GroupAddress, topics: &[&Arc<Topic>]) -> String {
    format!(
        "{} in {}",
        address.name,
        topics.iter().map(|topic| topic.full_name()).join(", ")
    )
}

pub(crate) async fn delete_share_group_offsets(
    call: &KafkaCall,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let mut response = DeleteShareGroupOffsetsResponse::default();
    match delete(call, request).await {
        Ok(topics) => response.responses = topics,
        Err(error) => (response.error_code, response.error_message) = AdminError::fields(Err(error)),
    }
    response
}

async fn delete(call: &KafkaCall, request: DeleteShareGroupOffsetsRequest) -> Result<Vec<DeletedTopic>, AdminError> {
    let state = call.view();
    let access = Access::new(call, &state);
    let address = address(call, &access, Action::Delete, &request.group_id)?;
    let mut topics = Vec::new();
    let mut responses = Vec::with_capacity(request.topics.len());
    for name in request.topics.into_iter().map(|topic| topic.topic_name).unique() {
        let mut response = DeletedTopic::default();
        match access.topic(Action::Read, &name) {
            Ok(topic) if queue_of(&access, &address, topic).is_some() => {
                response.topic_id = topic.uuid;
                topics.push(topic);
            }
            Ok(_) => response.error_code = ResponseError::UnknownTopicOrPartition.code(),
            Err(error) => response.error_code = error.code(),
        }
        responses.push(response.with_topic_name(name));
    }
    let ids: Vec<_> = topics.iter().map(|topic| topic.id).collect();
    let deleted = call.shared.groups.delete_share_offsets(&address, &ids).map_err(refused);
    call.audited(audit_line(&address, &topics), deleted)
        .await
        .map(|()| responses)
}
