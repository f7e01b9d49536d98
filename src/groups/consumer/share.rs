//! The members of a share group (KIP-932). They join, subscribe and leave as in KIP-848.
//!
//! Many members may share a partition, so nothing is revoked. An assignment is derived from the list of members, and is
//! not stored.

use super::describe::named;
use super::subscriptions::SubscriptionId;
use super::{ConsumerDescription, ConsumerGroup, ConsumerHeartbeat, HeartbeatResult, HeartbeatTiming, PARTITION_BYTES};
use crate::member::Millis;
use crate::results::{GroupError, GroupState, GroupType};
use crate::topics::TopicView;
use crate::writer::GroupWrite;
use broker::GroupMetadata;
use itertools::Itertools;
use storage::ids::{PartitionId, TopicId};

/// Each member of a share group gets at least this many partitions of a topic, or all if the topic has fewer. The
/// assignments then overlap, so a partition is rarely left without a consumer when one member dies.
const MIN_PARTITIONS: usize = 16;

/// Marks `metadata` as belonging to a share group.
pub(crate) fn as_share(metadata: GroupMetadata) -> GroupMetadata {
    GroupMetadata {
        is_share: true,
        protocol_type: GroupType::Share.name().into(),
        ..metadata
    }
}

/// The sorted indexes of the partitions that one member of a share group gets of a topic. `rank` is the member's index
/// among the `members` members that have the same subscription.
fn share_of(rank: usize, members: usize, partitions: usize) -> impl Iterator<Item = u32> {
    let count = partitions.div_ceil(members).max(MIN_PARTITIONS).min(partitions);
    let first = rank * partitions / members;
    (first..first + count).map(|index| (index % partitions) as u32).sorted()
}

impl ConsumerGroup {
    /// Handles a ShareGroupHeartbeat request. Returns the response and the member's topics.
    pub(crate) fn share_heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
        timing: HeartbeatTiming,
        view: &TopicView,
        now: Millis,
    ) -> Result<(HeartbeatResult, Vec<TopicId>), GroupError> {
        let id = &request.member_id;
        if request.epoch < 0 {
            return Ok((self.depart(request, now)?, Vec::new()));
        }
        self.update_member(request, timing, now)?;
        self.renew(id, now);
        self.refresh_topics(view);
        if request.topics.is_some() && self.has_too_many_shares() {
            self.remove(
                id,
                "the topics of its group need more memory than its user may have",
                now,
            );
            return Err(GroupError::GroupFull);
        }
        if std::mem::take(&mut self.subscriptions.have_changed) && self.epoch == self.assignment_epoch {
            self.next_epoch(now);
        }
        self.assignment_epoch = self.epoch;
        let member = self.members.get_mut(id).expect("the member was checked or admitted");
        let subscription = member.subscription;
        if member.epoch != self.epoch {
            member.previous_epoch = request.epoch;
            member.epoch = self.epoch;
            self.mark(id);
        }
        let assignment = (request.epoch != self.epoch || request.topics.is_some()).then(|| {
            let peers = || self.members.values().filter(|other| other.subscription == subscription);
            self.shared_partitions(
                subscription,
                peers().take_while(|other| other.id != *id).count(),
                peers().count(),
            )
        });
        let response = HeartbeatResult {
            epoch: self.epoch,
            interval: timing.heartbeat_interval,
            assignment,
        };
        let topics = self.subscriptions.topics(subscription).into_iter().flatten();
        Ok((response, topics.map(|(topic, _)| *topic).collect()))
    }

    /// Whether the share group needs too much memory, either for its subscribed topics or for a describe response that
    /// lists the assignments of all members.
    fn has_too_many_shares(&self) -> bool {
        let partitions = self.subscriptions.partitions();
        let shared = partitions.min(MIN_PARTITIONS * self.subscriptions.names().count());
        self.subscriptions.lacks_capacity
            || (partitions + shared * self.size()) * PARTITION_BYTES > self.limits.max_bytes
    }

    fn shared_partitions(&self, subscription: SubscriptionId, rank: usize, members: usize) -> Vec<PartitionId> {
        let topics = self.subscriptions.topics(subscription).into_iter().flatten();
        let partitions = topics.flat_map(|(&topic, subscribed)| {
            share_of(rank, members, subscribed.partitions as usize).map(move |index| PartitionId { topic, index })
        });
        partitions.collect()
    }

    pub(crate) fn share_state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else {
            GroupState::Stable
        }
    }

    pub(crate) fn describe_shares(&mut self, view: &TopicView) -> ConsumerDescription {
        let mut description = ConsumerDescription {
            state: self.share_state(),
            ..self.describe(view)
        };
        let subscriptions = self.members.values().map(|member| member.subscription);
        for (subscription, peers) in subscriptions.zip(&mut description.members).into_group_map() {
            let count = peers.len();
            for (rank, member) in peers.into_iter().enumerate() {
                let partitions = self.shared_partitions(subscription, rank, count);
                member.assigned = named(partitions.iter(), self.subscriptions.topics(subscription));
            }
        }
        description
    }

    /// Like [`Self::take_write`], but marks the metadata as belonging to a share group.
    pub(crate) fn take_share_write(&mut self) -> Option<GroupWrite> {
        self.take_write().map(|write| GroupWrite {
            metadata: as_share(write.metadata),
            ..write
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_partition_has_a_member_and_every_member_a_partition() {
        for (members, partitions) in [1, 2, 3, 7, 40].into_iter().cartesian_product([1, 2, 17, 100, 1001]) {
            let shares: Vec<Vec<u32>> = (0..members)
                .map(|rank| share_of(rank, members, partitions).collect())
                .collect();
            assert!(
                shares
                    .iter()
                    .all(|share| !share.is_empty() && share.iter().all_unique())
            );
            assert_eq!(shares.iter().flatten().unique().count(), partitions);
        }
    }
}
