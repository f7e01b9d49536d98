//! The group requests: which groups each names, and how it is split among their coordinators.

use crate::call::KafkaPeer;
use auth::Action;
use consumer_groups::{TopicEffect, consumer_protocol};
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
    const ACTION: Action;
    /// The effect of the topics in the request on a group without a namespace.
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Nothing;
    const TIMEOUT: Duration = RESPONSE_TIMEOUT;

    fn groups(&self, version: i16) -> Vec<NamedGroup>;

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

fn alone(group: &GroupId) -> Vec<NamedGroup> {
    vec![(group.0.clone(), Vec::new())]
}

fn with_topics<'a>(group: &GroupId, topics: impl Iterator<Item = &'a TopicName>) -> Vec<NamedGroup> {
    vec![(group.0.clone(), topics.map(|name| name.to_string()).collect())]
}

/// Merges lists in the order of the request.
fn in_order<T>(parts: Parts<Vec<T>>) -> Vec<T> {
    let mut all: Vec<(usize, T)> = parts.into_iter().flat_map(|(at, of)| at.into_iter().zip(of)).collect();
    all.sort_by_key(|(at, _)| *at);
    all.into_iter().map(|(_, answer)| answer).collect()
}

fn some<T: Clone>(of: &[T], wanted: &[usize]) -> Vec<T> {
    wanted.iter().filter_map(|at| of.get(*at).cloned()).collect()
}

impl GroupRequest for JoinGroupRequest {
    type Answer = JoinGroupResponse;
    const ACTION: Action = Action::Read;
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Assigned;
    const TIMEOUT: Duration = REBALANCE_TIMEOUT;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        let consumes = &*self.protocol_type == consumer_protocol::CONSUMER;
        let protocols = self.protocols.iter().filter(|_| consumes);
        let topics = protocols
            .map(|p| consumer_protocol::topics(&p.metadata))
            .find_map(|topics| topics);
        vec![(self.group_id.0.clone(), topics.into_iter().flatten().collect())]
    }
}

impl GroupRequest for SyncGroupRequest {
    type Answer = SyncGroupResponse;
    const ACTION: Action = Action::Read;
    const TIMEOUT: Duration = REBALANCE_TIMEOUT;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        alone(&self.group_id)
    }
}

impl GroupRequest for HeartbeatRequest {
    type Answer = HeartbeatResponse;
    const ACTION: Action = Action::Read;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        alone(&self.group_id)
    }
}

impl GroupRequest for LeaveGroupRequest {
    type Answer = LeaveGroupResponse;
    const ACTION: Action = Action::Read;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        alone(&self.group_id)
    }
}

impl GroupRequest for OffsetCommitRequest {
    type Answer = OffsetCommitResponse;
    const ACTION: Action = Action::Read;
    const TOPIC_EFFECT: TopicEffect = TopicEffect::Assigned;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        with_topics(&self.group_id, self.topics.iter().map(|topic| &topic.name))
    }
}

impl GroupRequest for OffsetDeleteRequest {
    type Answer = OffsetDeleteResponse;
    const ACTION: Action = Action::Read;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        with_topics(&self.group_id, self.topics.iter().map(|topic| &topic.name))
    }
}

impl GroupRequest for OffsetFetchRequest {
    type Answer = OffsetFetchResponse;
    const ACTION: Action = Action::Read;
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
        Some(self.clone().with_groups(some(&self.groups, groups)))
    }

    fn join(parts: Parts<OffsetFetchResponse>) -> Option<OffsetFetchResponse> {
        let groups = parts.into_iter().map(|(at, answer)| (at, answer.groups));
        Some(OffsetFetchResponse::default().with_groups(in_order(groups.collect())))
    }
}

impl GroupRequest for DescribeGroupsRequest {
    type Answer = DescribeGroupsResponse;
    const ACTION: Action = Action::Read;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        self.groups.iter().flat_map(alone).collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_groups(some(&self.groups, groups)))
    }

    fn join(parts: Parts<DescribeGroupsResponse>) -> Option<DescribeGroupsResponse> {
        let groups = parts.into_iter().map(|(at, answer)| (at, answer.groups));
        Some(DescribeGroupsResponse::default().with_groups(in_order(groups.collect())))
    }
}

impl GroupRequest for DeleteGroupsRequest {
    type Answer = DeleteGroupsResponse;
    const ACTION: Action = Action::Declare;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        self.groups_names.iter().flat_map(alone).collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        // A repeated group is answered once, as in a request that is not split.
        let mut names: Vec<GroupId> = Vec::new();
        for name in some(&self.groups_names, groups) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        Some(self.clone().with_groups_names(names))
    }

    fn join(parts: Parts<DeleteGroupsResponse>) -> Option<DeleteGroupsResponse> {
        let results = parts.into_iter().map(|(at, answer)| (at, answer.results));
        Some(DeleteGroupsResponse::default().with_results(in_order(results.collect())))
    }
}

impl GroupRequest for ConsumerGroupHeartbeatRequest {
    type Answer = ConsumerGroupHeartbeatResponse;
    const ACTION: Action = Action::Read;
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
    const ACTION: Action = Action::Read;

    fn groups(&self, _version: i16) -> Vec<NamedGroup> {
        self.group_ids.iter().flat_map(alone).collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_group_ids(some(&self.group_ids, groups)))
    }

    fn join(parts: Parts<ConsumerGroupDescribeResponse>) -> Option<ConsumerGroupDescribeResponse> {
        let groups = parts.into_iter().map(|(at, answer)| (at, answer.groups));
        Some(ConsumerGroupDescribeResponse::default().with_groups(in_order(groups.collect())))
    }
}
