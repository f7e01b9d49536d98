//! The group requests: which groups each names, and how it is split among their coordinators.

use crate::access::Access;
use crate::call::KafkaCall;
use crate::call::KafkaPeer;
use crate::handlers::groups;
use auth::Action;
use consumer_groups::GroupAddress;
use consumer_groups::{TopicEffect, consumer_protocol};
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use std::time::Duration;

/// Timeout for the response of another member.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for requests that wait for other group members: as long as the client waits and the coordinator lives.
const REBALANCE_TIMEOUT: Duration = Duration::from_millis(u32::MAX as u64);

/// A group in a request, and the topics named with it.
type NamedGroup = (StrBytes, Vec<String>);
/// Partial responses, each with the indexes of its groups in the request.
type Parts<T> = Vec<(Vec<usize>, T)>;

/// A group request that can be forwarded.
pub(crate) trait GroupRequest: Decodable + Encodable + Send + Sized {
    type Answer: Decodable + Encodable + Send;
    /// The right it needs on the groups.
    const ACTION: Action = Action::Read;
    /// The effect of the topics in the request on a group without a database.
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Nothing;
    const TIMEOUT: Duration = RESPONSE_TIMEOUT;

    fn groups(&self, version: i16) -> Vec<NamedGroup>;

    /// The address of one of them, as the request's handler finds it.
    fn address(
        &self,
        call: &KafkaCall,
        access: &Access<'_>,
        (group, topics): &NamedGroup,
    ) -> Result<GroupAddress, ResponseError> {
        groups::address(call, access, Self::ACTION, group, topics.iter().map(String::as_str))
    }

    /// Notes what the connection must remember of the request, before it is forwarded.
    fn note_on(&self, _peer: &KafkaPeer) {}

    /// The part of the request for these groups, if it can name several.
    fn only(&self, _groups: &[usize]) -> Option<Self> {
        None
    }

    fn join(parts: Parts<Self::Answer>) -> Option<Self::Answer> {
        parts.into_iter().next().map(|(_, answer)| answer)
    }
}

fn without_topics(group: &GroupId) -> Vec<NamedGroup> {
    vec![(group.0.clone(), Vec::new())]
}

fn with_topics<'a>(group: &GroupId, topics: impl Iterator<Item = &'a TopicName>) -> Vec<NamedGroup> {
    vec![(group.0.clone(), topics.map(|name| name.to_string()).collect())]
}

/// Merges lists in the order of the request.
fn in_order<A, T>(parts: Parts<A>, list: fn(A) -> Vec<T>) -> Vec<T> {
    let all = parts.into_iter().flat_map(|(at, part)| at.into_iter().zip(list(part)));
    all.sorted_by_key(|(at, _)| *at).map(|(_, group)| group).collect()
}

fn select<T: Clone>(of: &[T], wanted: &[usize]) -> Vec<T> {
    wanted.iter().filter_map(|at| of.get(*at).cloned()).collect()
}

impl GroupRequest for JoinGroupRequest {
    type Answer = JoinGroupResponse;
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Assigned;
    const TIMEOUT: Duration = REBALANCE_TIMEOUT;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        let consumes = &*self.protocol_type == consumer_protocol::CONSUMER;
        let mut protocols = self.protocols.iter().filter(|_| consumes);
        let topics = protocols.find_map(|p| consumer_protocol::topics(&p.metadata));
        vec![(self.group_id.0.clone(), topics.into_iter().flatten().collect())]
    }
}

impl GroupRequest for SyncGroupRequest {
    type Answer = SyncGroupResponse;
    const TIMEOUT: Duration = REBALANCE_TIMEOUT;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        without_topics(&self.group_id)
    }
}

impl GroupRequest for HeartbeatRequest {
    type Answer = HeartbeatResponse;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        without_topics(&self.group_id)
    }
}

impl GroupRequest for LeaveGroupRequest {
    type Answer = LeaveGroupResponse;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        without_topics(&self.group_id)
    }
}

impl GroupRequest for OffsetCommitRequest {
    type Answer = OffsetCommitResponse;
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Assigned;

    fn address(&self, call: &KafkaCall, access: &Access<'_>, _: &NamedGroup) -> Result<GroupAddress, ResponseError> {
        groups::commit_address(call, access, self)
    }

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        with_topics(&self.group_id, self.topics.iter().map(|topic| &topic.name))
    }
}

impl GroupRequest for OffsetDeleteRequest {
    type Answer = OffsetDeleteResponse;
    const ACTION: Action = Action::Delete;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        with_topics(&self.group_id, self.topics.iter().map(|topic| &topic.name))
    }
}

impl GroupRequest for OffsetFetchRequest {
    type Answer = OffsetFetchResponse;
    const ACTION: Action = Action::Describe;
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Routed;

    fn groups(&self, version: i16) -> Vec<NamedGroup> {
        if version < 8 {
            return with_topics(&self.group_id, self.topics.iter().flatten().map(|topic| &topic.name));
        }
        let groups = self.groups.iter();
        groups
            .flat_map(|group| with_topics(&group.group_id, group.topics.iter().flatten().map(|topic| &topic.name)))
            .collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_groups(select(&self.groups, groups)))
    }

    fn join(parts: Parts<OffsetFetchResponse>) -> Option<OffsetFetchResponse> {
        Some(OffsetFetchResponse::default().with_groups(in_order(parts, |part| part.groups)))
    }
}

impl GroupRequest for DescribeGroupsRequest {
    type Answer = DescribeGroupsResponse;
    const ACTION: Action = Action::Describe;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        self.groups.iter().flat_map(without_topics).collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_groups(select(&self.groups, groups)))
    }

    fn join(parts: Parts<DescribeGroupsResponse>) -> Option<DescribeGroupsResponse> {
        Some(DescribeGroupsResponse::default().with_groups(in_order(parts, |part| part.groups)))
    }
}

impl GroupRequest for DeleteGroupsRequest {
    type Answer = DeleteGroupsResponse;
    const ACTION: Action = Action::Delete;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        self.groups_names.iter().flat_map(without_topics).collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        // A repeated group is answered once, as in a request that is not split.
        let names = select(&self.groups_names, groups).into_iter().unique().collect();
        Some(self.clone().with_groups_names(names))
    }

    fn join(parts: Parts<DeleteGroupsResponse>) -> Option<DeleteGroupsResponse> {
        Some(DeleteGroupsResponse::default().with_results(in_order(parts, |part| part.results)))
    }
}

impl GroupRequest for ConsumerGroupHeartbeatRequest {
    type Answer = ConsumerGroupHeartbeatResponse;
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Assigned;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        with_topics(&self.group_id, self.subscribed_topic_names.iter().flatten())
    }

    fn note_on(&self, peer: &KafkaPeer) {
        if let Some(names) = &self.subscribed_topic_names {
            peer.subscribed.set(names);
        }
    }
}

impl GroupRequest for ConsumerGroupDescribeRequest {
    type Answer = ConsumerGroupDescribeResponse;
    const ACTION: Action = Action::Describe;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        self.group_ids.iter().flat_map(without_topics).collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_group_ids(select(&self.group_ids, groups)))
    }

    fn join(parts: Parts<ConsumerGroupDescribeResponse>) -> Option<ConsumerGroupDescribeResponse> {
        Some(ConsumerGroupDescribeResponse::default().with_groups(in_order(parts, |part| part.groups)))
    }
}

impl GroupRequest for ShareGroupHeartbeatRequest {
    type Answer = ShareGroupHeartbeatResponse;
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Assigned;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        with_topics(&self.group_id, self.subscribed_topic_names.iter().flatten())
    }

    fn note_on(&self, peer: &KafkaPeer) {
        if let Some(names) = &self.subscribed_topic_names {
            peer.subscribed.set(names);
        }
    }
}

impl GroupRequest for ShareGroupDescribeRequest {
    type Answer = ShareGroupDescribeResponse;
    const ACTION: Action = Action::Describe;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        self.group_ids.iter().flat_map(without_topics).collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_group_ids(select(&self.group_ids, groups)))
    }

    fn join(parts: Parts<Self::Answer>) -> Option<Self::Answer> {
        Some(Self::Answer::default().with_groups(in_order(parts, |part| part.groups)))
    }
}

impl GroupRequest for AlterShareGroupOffsetsRequest {
    type Answer = AlterShareGroupOffsetsResponse;
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Assigned;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        with_topics(&self.group_id, self.topics.iter().map(|topic| &topic.topic_name))
    }
}

impl GroupRequest for DeleteShareGroupOffsetsRequest {
    type Answer = DeleteShareGroupOffsetsResponse;
    const ACTION: Action = Action::Delete;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        without_topics(&self.group_id)
    }
}
