//! Descriptions of a KIP-848 group, for administration tools.

use super::member::ConsumerMember;
use super::{Assignor, ConsumerGroup};
use crate::consumer_protocol::{CONSUMER, encode_assignment};
use crate::member::Client;
use crate::results::{DescribedMember, GroupDescription, GroupState, GroupType};
use crate::topics::{Subscription, TopicView, Topics};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{PartitionId, TopicId};

/// A group in a ConsumerGroupDescribe response.
#[derive(Clone, Debug)]
pub struct ConsumerDescription {
    pub state: GroupState,
    pub epoch: i32,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: i32,
    /// The assignor that most members prefer.
    pub assignor: Assignor,
    pub members: Vec<DescribedConsumer>,
    /// The topics that members name or that their patterns match.
    pub subscribed: BTreeSet<String>,
}

/// A member in a ConsumerGroupDescribe response.
#[derive(Clone, Debug)]
pub struct DescribedConsumer {
    pub id: Arc<str>,
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
    pub rack: Option<Arc<str>>,
    pub client: Client,
    pub epoch: i32,
    /// Whether the member uses the classic protocol.
    pub is_classic: bool,
    /// The partitions that the member may consume now.
    pub assigned: Vec<NamedPartitions>,
    /// The partitions that the member will have once it is reconciled.
    pub target: Vec<NamedPartitions>,
    subscription: Arc<Subscription>,
}

impl DescribedConsumer {
    /// The topic names in the member's subscription.
    pub fn topics(&self) -> &BTreeSet<String> {
        &self.subscription.names
    }

    /// The regular expression in the member's subscription; empty if there is none.
    pub fn pattern(&self) -> &str {
        &self.subscription.pattern
    }
}

/// Partitions of one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPartitions {
    pub topic: TopicId,
    /// The name by which the member subscribes to the topic. `None` if the member no longer subscribes to it, or if the
    /// subscription is not resolved yet.
    pub name: Option<String>,
    /// The partition indexes, in ascending order.
    pub indexes: Vec<i32>,
}

/// Groups sorted partitions by topic. The topic names come from `topics`.
pub(super) fn named<'p>(
    partitions: impl Iterator<Item = &'p PartitionId>,
    topics: Option<&Topics>,
) -> Vec<NamedPartitions> {
    let partitions: Vec<_> = partitions.collect();
    let of_topic = |ids: &[&PartitionId]| NamedPartitions {
        topic: ids[0].topic,
        name: topics.and_then(|topics| Some(topics.get(&ids[0].topic)?.name.clone())),
        indexes: ids.iter().map(|id| id.index as i32).collect(),
    };
    partitions.chunk_by(|a, b| a.topic == b.topic).map(of_topic).collect()
}

/// Encodes partitions as an assignment of the classic protocol. Topics without a name are left out.
pub(super) fn encode(topics: &[NamedPartitions]) -> Bytes {
    let named = topics.iter().filter_map(|t| Some((t.name.as_deref()?, &t.indexes[..])));
    encode_assignment(named.collect::<Vec<_>>().into_iter())
}

impl ConsumerGroup {
    pub(crate) fn describe(&mut self, view: &TopicView) -> ConsumerDescription {
        self.refresh_topics(view);
        let member = |member: &ConsumerMember| {
            let topics = self.subscriptions.topics(member.subscription);
            DescribedConsumer {
                id: member.id.clone(),
                instance: member.instance.clone(),
                rack: member.rack.clone(),
                client: member.client.clone(),
                epoch: member.epoch,
                is_classic: member.is_classic(),
                assigned: named(member.assigned.keys(), topics),
                target: named(member.target.iter(), topics),
                subscription: self.subscriptions.get(member.subscription).clone(),
            }
        };
        ConsumerDescription {
            state: self.state(),
            epoch: self.epoch,
            // An empty group has nothing to assign, so report its assignment as up to date with the group epoch.
            assignment_epoch: if self.members.is_empty() {
                self.epoch
            } else {
                self.assignment_epoch
            },
            assignor: self.assignor(),
            members: self.members.values().map(member).collect(),
            subscribed: self.subscriptions.names().cloned().collect(),
        }
    }
}

impl From<ConsumerDescription> for GroupDescription {
    fn from(group: ConsumerDescription) -> Self {
        let member = |member: &DescribedConsumer| DescribedMember {
            id: member.id.to_string(),
            instance: member.instance.as_deref().map(str::to_owned),
            client_id: member.client.id.to_string(),
            client_host: member.client.host.to_string(),
            metadata: Bytes::new(),
            assignment: encode(&member.assigned),
        };
        Self {
            group_type: GroupType::Consumer,
            state: group.state,
            protocol_type: CONSUMER.into(),
            protocol: group.assignor.name().into(),
            members: group.members.iter().map(member).collect(),
            subscribed: Some(group.subscribed),
        }
    }
}
