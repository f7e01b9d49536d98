//! Templates of the requests about consumer groups and committed offsets.

use super::Template;
use super::case::Case;
use crate::scenarios::requests::*;
use anyhow::{Result, ensure};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;

pub const TEMPLATES: &[Template] = &[
    Template::new(ApiKey::FindCoordinator, find_coordinator),
    Template::new(ApiKey::JoinGroup, join_group),
    Template::new(ApiKey::SyncGroup, sync_group).then(read_groups),
    Template::new(ApiKey::Heartbeat, |case| {
        let member = stable_member(case)?;
        case.encode(&heartbeat(&case.groups[0], &member, 1))
    }),
    Template::new(ApiKey::LeaveGroup, |case| {
        let member = stable_member(case)?;
        case.encode(&leave(&case.groups[0], &member, case.version))
    })
    .then(read_groups),
    Template::new(ApiKey::OffsetCommit, commit_again).then(read_offsets),
    Template::new(ApiKey::OffsetCommit, commit_as_member)
        .named(" of a member")
        .then(read_offsets),
    Template::new(ApiKey::OffsetFetch, fetch_offsets),
    Template::new(ApiKey::OffsetDelete, delete_offsets).then(read_offsets),
    Template::new(ApiKey::DescribeGroups, |case| {
        stable_member(case)?;
        case.encode(&DescribeGroupsRequest::default().with_groups(case.group_ids()))
    }),
    Template::new(ApiKey::ListGroups, list_groups),
    Template::new(ApiKey::DeleteGroups, |case| {
        commit_first(case)?;
        case.encode(&DeleteGroupsRequest::default().with_groups_names(case.group_ids()))
    })
    .then(read_offsets),
    Template::new(ApiKey::ConsumerGroupHeartbeat, |case| case.encode(&consumer_join(case))).named(" that joins"),
    Template::new(ApiKey::ConsumerGroupHeartbeat, consumer_heartbeat),
    Template::new(ApiKey::ConsumerGroupDescribe, |case| {
        case.call(1, &consumer_join(case))?;
        case.encode(&ConsumerGroupDescribeRequest::default().with_group_ids(case.group_ids()))
    }),
];

fn find_coordinator(case: &mut Case) -> Result<Vec<u8>> {
    let request = FindCoordinatorRequest::default();
    case.encode(&match case.version {
        ..4 => request.with_key(case.groups[0].clone()),
        _ => request.with_coordinator_keys(case.groups.clone().into()),
    })
}

fn join_group(case: &mut Case) -> Result<Vec<u8>> {
    let mut request = join(&case.groups[0], &text(""), b"m");
    // From version 4 on, the first request only gets a member id (KIP-394).
    if case.version >= 4 {
        request.member_id = case.call(case.version, &request)?.member_id;
    }
    case.encode(&request)
}

/// The id of the first group's only member, which has yet to send SyncGroup.
fn joined_member(case: &mut Case) -> Result<StrBytes> {
    let joined = case.call(3, &join(&case.groups[0], &text(""), b"m"))?;
    ensure!(joined.error_code == 0, "{joined:?}");
    Ok(joined.member_id)
}

fn stable_member(case: &mut Case) -> Result<StrBytes> {
    let member = joined_member(case)?;
    case.call(5, &sync(&case.groups[0], &member, 1, &[(&member, b"a")]))?;
    Ok(member)
}

fn sync_group(case: &mut Case) -> Result<Vec<u8>> {
    let member = joined_member(case)?;
    let request = sync(&case.groups[0], &member, 1, &[(&member, b"a")]);
    case.encode(&for_version(request, case.version))
}

fn read_groups(case: &mut Case) -> Result<String> {
    case.read(5, &DescribeGroupsRequest::default().with_groups(case.group_ids()))
}

fn list_groups(case: &mut Case) -> Result<Vec<u8>> {
    stable_member(case)?;
    let request = ListGroupsRequest::default();
    case.encode(&match case.version {
        ..5 => request,
        _ => request
            .with_states_filter(vec![text("Stable")])
            .with_types_filter(vec![text("classic")]),
    })
}

fn commit_both(case: &Case, group: &StrBytes, offset: i64) -> OffsetCommitRequest {
    let [mut request, second] = case.topics.each_ref().map(|topic| {
        let mut request = commit(group, &topic.name, &[(0, offset)]);
        request.topics[0].topic_id = topic.id;
        request
    });
    request.topics.extend(second.topics);
    request
}

/// Commits the offset 4 in both topics, for both groups.
fn commit_first(case: &mut Case) -> Result<()> {
    for group in case.groups.clone() {
        case.call(9, &commit_both(case, &group, 4))?;
    }
    Ok(())
}

fn commit_again(case: &mut Case) -> Result<Vec<u8>> {
    commit_first(case)?;
    case.encode(&commit_both(case, &case.groups[0], 6))
}

fn commit_as_member(case: &mut Case) -> Result<Vec<u8>> {
    let member = stable_member(case)?;
    let request = commit_both(case, &case.groups[0], 6).with_member_id(member);
    case.encode(&request.with_generation_id_or_member_epoch(1))
}

/// Reads all offsets of both groups.
fn read_offsets(case: &mut Case) -> Result<String> {
    let [mut request, second] = case.groups.each_ref().map(|group| offsets(group, None, 9));
    request.groups.extend(second.groups);
    case.read(9, &request)
}

fn fetch_offsets(case: &mut Case) -> Result<Vec<u8>> {
    commit_first(case)?;
    let topics = case.topic_names().map(|name| (name, vec![0]));
    let of_group = |group| offsets(group, Some(&topics), case.version);
    let [mut request, second] = case.groups.each_ref().map(of_group);
    request.groups.extend(second.groups);
    for group in &mut request.groups {
        for (named, topic) in group.topics.iter_mut().flatten().zip(&case.topics) {
            named.topic_id = topic.id;
        }
    }
    case.encode(&request)
}

fn delete_offsets(case: &mut Case) -> Result<Vec<u8>> {
    commit_first(case)?;
    let topics = case.topic_names().map(|name| {
        OffsetDeleteRequestTopic::default()
            .with_name(name)
            .with_partitions(vec![OffsetDeleteRequestPartition::default()])
    });
    let request = OffsetDeleteRequest::default().with_group_id(case.groups[0].clone().into());
    case.encode(&request.with_topics(topics.into()))
}

fn consumer_join(case: &Case) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(case.groups[0].clone().into())
        .with_member_id(text("a"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(case.topic_names().into()))
        .with_server_assignor(Some(text("range")))
        .with_topic_partitions(Some(Vec::new()))
}

fn consumer_heartbeat(case: &mut Case) -> Result<Vec<u8>> {
    let joined = case.call(1, &consumer_join(case))?;
    let owned = case.topics.each_ref().map(|topic| {
        TopicPartitions::default()
            .with_topic_id(topic.id)
            .with_partitions(vec![0])
    });
    let request = consumer_join(case).with_member_epoch(joined.member_epoch);
    case.encode(&request.with_topic_partitions(Some(owned.into())))
}
