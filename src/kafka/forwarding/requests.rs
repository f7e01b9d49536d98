//! Describes the group requests for forwarding: which groups a request names, and how to split the request among the
//! coordinators of those groups.

use crate::call::KafkaPeer;
use crate::error_counts::ResponseBody;
use auth::Action;
use itertools::Itertools;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable};
use std::time::Duration;

/// Timeout for requests that wait for other group members. It is so long that it never expires in practice. A wait is
/// cut short only if the client leaves or the coordinator fails.
const REBALANCE_TIMEOUT: Duration = Duration::from_millis(u32::MAX as u64);

/// The responses to the parts of a request that was split by group. Each comes with the indexes that its groups have in
/// the original request.
type Parts<T> = Vec<(Vec<usize>, T)>;

/// A group request that can be forwarded.
pub(crate) trait GroupRequest: Decodable + Encodable + Send + Sized {
    type Response: Decodable + ResponseBody + Send;
    /// The permission that the request needs on its groups.
    const ACTION: Action = Action::Read;
    /// Replaces the usual time limit for the response of another member.
    const TIMEOUT: Option<Duration> = None;

    fn groups(&self, version: i16) -> Vec<&GroupId>;

    /// Saves the parts of the request that later requests on the connection need, such as the subscribed topic names.
    /// Called before the request is forwarded.
    fn note_on(&self, _peer: &KafkaPeer) {}

    /// A copy of the request with only the groups at these indexes. `None` if the request type names a single group.
    fn only(&self, _groups: &[usize]) -> Option<Self> {
        None
    }

    fn join(parts: Parts<Self::Response>) -> Option<Self::Response> {
        parts.into_iter().next().map(|(_, response)| response)
    }
}

/// Merges the responses to the parts of a multi-group request. `list` extracts a response's results, one for each
/// group. Returns all results in the order of the groups in the original request.
fn in_order<A, T>(parts: Parts<A>, list: fn(A) -> Vec<T>) -> Vec<T> {
    let all = parts.into_iter().flat_map(|(at, part)| at.into_iter().zip(list(part)));
    all.sorted_by_key(|(at, _)| *at).map(|(_, group)| group).collect()
}

fn select<T: Clone>(of: &[T], wanted: &[usize]) -> Vec<T> {
    wanted.iter().filter_map(|at| of.get(*at).cloned()).collect()
}

impl GroupRequest for JoinGroupRequest {
    type Response = JoinGroupResponse;
    const TIMEOUT: Option<Duration> = Some(REBALANCE_TIMEOUT);

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }
}

impl GroupRequest for SyncGroupRequest {
    type Response = SyncGroupResponse;
    const TIMEOUT: Option<Duration> = Some(REBALANCE_TIMEOUT);

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }
}

impl GroupRequest for HeartbeatRequest {
    type Response = HeartbeatResponse;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }
}

impl GroupRequest for LeaveGroupRequest {
    type Response = LeaveGroupResponse;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }
}

impl GroupRequest for OffsetCommitRequest {
    type Response = OffsetCommitResponse;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }
}

impl GroupRequest for OffsetDeleteRequest {
    type Response = OffsetDeleteResponse;
    const ACTION: Action = Action::Delete;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }
}

impl GroupRequest for OffsetFetchRequest {
    type Response = OffsetFetchResponse;
    const ACTION: Action = Action::Describe;

    fn groups(&self, version: i16) -> Vec<&GroupId> {
        if version < 8 {
            return vec![&self.group_id];
        }
        self.groups.iter().map(|group| &group.group_id).collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_groups(select(&self.groups, groups)))
    }

    fn join(parts: Parts<OffsetFetchResponse>) -> Option<OffsetFetchResponse> {
        Some(OffsetFetchResponse::default().with_groups(in_order(parts, |part| part.groups)))
    }
}

impl GroupRequest for DescribeGroupsRequest {
    type Response = DescribeGroupsResponse;
    const ACTION: Action = Action::Describe;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        self.groups.iter().collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_groups(select(&self.groups, groups)))
    }

    fn join(parts: Parts<DescribeGroupsResponse>) -> Option<DescribeGroupsResponse> {
        Some(DescribeGroupsResponse::default().with_groups(in_order(parts, |part| part.groups)))
    }
}

impl GroupRequest for DeleteGroupsRequest {
    type Response = DeleteGroupsResponse;
    const ACTION: Action = Action::Delete;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        self.groups_names.iter().collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        // A group that the request names twice gets one result, just as when the request is not split among
        // coordinators.
        let names = select(&self.groups_names, groups).into_iter().unique().collect();
        Some(self.clone().with_groups_names(names))
    }

    fn join(parts: Parts<DeleteGroupsResponse>) -> Option<DeleteGroupsResponse> {
        Some(DeleteGroupsResponse::default().with_results(in_order(parts, |part| part.results)))
    }
}

impl GroupRequest for ConsumerGroupHeartbeatRequest {
    type Response = ConsumerGroupHeartbeatResponse;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }

    fn note_on(&self, peer: &KafkaPeer) {
        if let Some(names) = &self.subscribed_topic_names {
            peer.subscribed.set(names);
        }
    }
}

impl GroupRequest for ConsumerGroupDescribeRequest {
    type Response = ConsumerGroupDescribeResponse;
    const ACTION: Action = Action::Describe;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        self.group_ids.iter().collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_group_ids(select(&self.group_ids, groups)))
    }

    fn join(parts: Parts<ConsumerGroupDescribeResponse>) -> Option<ConsumerGroupDescribeResponse> {
        Some(ConsumerGroupDescribeResponse::default().with_groups(in_order(parts, |part| part.groups)))
    }
}

impl GroupRequest for ShareGroupHeartbeatRequest {
    type Response = ShareGroupHeartbeatResponse;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }

    fn note_on(&self, peer: &KafkaPeer) {
        if let Some(names) = &self.subscribed_topic_names {
            peer.subscribed.set(names);
        }
    }
}

impl GroupRequest for ShareGroupDescribeRequest {
    type Response = ShareGroupDescribeResponse;
    const ACTION: Action = Action::Describe;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        self.group_ids.iter().collect()
    }

    fn only(&self, groups: &[usize]) -> Option<Self> {
        Some(self.clone().with_group_ids(select(&self.group_ids, groups)))
    }

    fn join(parts: Parts<Self::Response>) -> Option<Self::Response> {
        Some(Self::Response::default().with_groups(in_order(parts, |part| part.groups)))
    }
}

impl GroupRequest for AlterShareGroupOffsetsRequest {
    type Response = AlterShareGroupOffsetsResponse;
    const ACTION: Action = Action::Move;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }
}

impl GroupRequest for DeleteShareGroupOffsetsRequest {
    type Response = DeleteShareGroupOffsetsResponse;
    const ACTION: Action = Action::Delete;

    fn groups(&self, _version: i16) -> Vec<&GroupId> {
        vec![&self.group_id]
    }
}
