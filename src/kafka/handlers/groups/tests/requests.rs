//! Builds group requests, and reads their responses.

use super::*;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn group_id(group: &str) -> GroupId {
    GroupId(text(group))
}

pub(super) fn join(group: &str, member: &str) -> JoinGroupRequest {
    join_to_read(TOPIC, group, member)
}

pub(super) fn join_to_read(topic: &str, group: &str, member: &str) -> JoinGroupRequest {
    let mut metadata = BytesMut::new();
    metadata.put_i16(1);
    metadata.put_i32(1);
    metadata.put_i16(topic.len() as i16);
    metadata.put_slice(topic.as_bytes());
    let protocol = JoinGroupRequestProtocol::default()
        .with_name("range".into())
        .with_metadata(metadata.freeze());
    JoinGroupRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(text(member))
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type("consumer".into())
        .with_protocols(vec![protocol])
}

pub(super) fn sync(version: i16, group: &str, member: &str, generation: i32) -> SyncGroupRequest {
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(text(member))
        .with_assignment(Bytes::from_static(b"everything"));
    let request = SyncGroupRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(text(member))
        .with_generation_id(generation)
        .with_assignments(vec![assignment]);
    match version {
        5 => request
            .with_protocol_type(Some("consumer".into()))
            .with_protocol_name(Some("range".into())),
        _ => request,
    }
}

pub(super) fn heartbeat(group: &str, member: &str, generation: i32) -> HeartbeatRequest {
    HeartbeatRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(text(member))
        .with_generation_id(generation)
}

pub(super) fn leave(version: i16, group: &str, member: &str) -> LeaveGroupRequest {
    let request = LeaveGroupRequest::default().with_group_id(group_id(group));
    match version {
        3.. => request.with_members(vec![MemberIdentity::default().with_member_id(text(member))]),
        _ => request.with_member_id(text(member)),
    }
}

/// The error code of a LeaveGroup response.
pub(super) fn left(response: LeaveGroupResponse) -> i16 {
    response.members.first().map_or(response.error_code, |m| m.error_code)
}

pub(super) fn commit(group: &str, member: &str, generation: i32, parts: &[(&str, i32, i64)]) -> OffsetCommitRequest {
    let topics = parts.iter().map(|(topic, index, offset)| {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(*index)
            .with_committed_offset(*offset)
            .with_committed_metadata(Some("note".into()));
        OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(topic)))
            .with_partitions(vec![partition])
    });
    OffsetCommitRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(text(member))
        .with_generation_id_or_member_epoch(generation)
        .with_topics(topics.collect())
}

/// The error code of each partition.
pub(super) fn committed(response: &OffsetCommitResponse) -> Vec<i16> {
    let partitions = response.topics.iter().flat_map(|t| &t.partitions);
    partitions.map(|p| p.error_code).collect()
}

pub(super) fn fetch(version: i16, group: &str, topics: Option<&[(&str, i32)]>) -> OffsetFetchRequest {
    if version >= 8 {
        let topics = topics.map(|t| {
            t.iter()
                .map(|(name, index)| {
                    OffsetFetchRequestTopics::default()
                        .with_name(TopicName(text(name)))
                        .with_partition_indexes(vec![*index])
                })
                .collect()
        });
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(group_id(group))
            .with_topics(topics);
        return OffsetFetchRequest::default().with_groups(vec![group]);
    }
    let topics = topics.map(|t| {
        t.iter()
            .map(|(name, index)| {
                OffsetFetchRequestTopic::default()
                    .with_name(TopicName(text(name)))
                    .with_partition_indexes(vec![*index])
            })
            .collect()
    });
    OffsetFetchRequest::default()
        .with_group_id(group_id(group))
        .with_topics(topics)
}

/// Topic, partition, offset, epoch, metadata and error code of each partition.
pub(super) fn fetched(version: i16, response: &OffsetFetchResponse) -> Vec<(String, i32, i64, i32, String, i16)> {
    let string = |s: &Option<StrBytes>| s.as_ref().map(|s| s.to_string()).unwrap_or_default();
    if version >= 8 {
        assert_eq!(response.groups[0].error_code, 0);
        let topics = response.groups.iter().flat_map(|g| &g.topics);
        return topics
            .flat_map(|t| t.partitions.iter().map(move |p| (t, p)))
            .map(|(t, p)| {
                let epoch = p.committed_leader_epoch;
                let metadata = string(&p.metadata);
                (
                    t.name.to_string(),
                    p.partition_index,
                    p.committed_offset,
                    epoch,
                    metadata,
                    p.error_code,
                )
            })
            .collect();
    }
    assert_eq!(response.error_code, 0);
    response
        .topics
        .iter()
        .flat_map(|t| t.partitions.iter().map(move |p| (t, p)))
        .map(|(t, p)| {
            let epoch = p.committed_leader_epoch;
            let metadata = string(&p.metadata);
            (
                t.name.to_string(),
                p.partition_index,
                p.committed_offset,
                epoch,
                metadata,
                p.error_code,
            )
        })
        .collect()
}
