//! Converts a group between the classic protocol and KIP-848. The members keep their ids and partitions. One write
//! stores the converted group.

use super::ConsumerGroup;
use super::classic_members::partition_ids;
use super::describe::{encode, named};
use super::member::{ConsumerMember, OwnedPartitions};
use crate::classic::{ClassicGroup, ClassicMember};
use crate::consumer_protocol::{self, CONSUMER};
use crate::member::Millis;
use crate::results::{GroupError, GroupState, JoinResult};
use crate::topics::{Subscription, TopicView};
use broker::GroupMetadata;
use proto::MemberRow;
use std::collections::BTreeSet;
use storage::ids::PartitionId;

/// The assignors that come with Kafka's clients. Converting a classic group to KIP-848 discards the user data in its
/// assignments. A group with such data is therefore converted only if it uses one of these assignors, which work
/// without the data. librdkafka adds user data even with these assignors.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// Maximum size of a classic group that can be converted to KIP-848. It is limited because the group is decoded while
/// all groups are locked. For comparison, Apache Kafka by default stores at most 1 MiB per group.
const MAX_CONVERTED_BYTES: usize = 4 << 20;

impl ConsumerGroup {
    /// Converts a classic group. Its generation becomes the group epoch, and its waiting members must rejoin.
    ///
    /// # Errors
    /// The group is full, or its members are not standard consumers (KAFKA-18134). The classic group is then unchanged.
    pub(crate) fn from_classic(classic: &mut ClassicGroup, view: &TopicView, now: Millis) -> Result<Self, GroupError> {
        if classic.members.len() >= classic.limits.max_members || classic.bytes() > MAX_CONVERTED_BYTES {
            return Err(GroupError::GroupFull);
        }
        if !classic.members.is_empty() && !classic.is_consumer() {
            return Err(GroupError::NotConvertible);
        }
        let mut group = Self::new(classic.limits, classic.generation);
        let protocol = classic.protocol.as_deref().unwrap_or_default();
        let mut reported = Vec::new();
        for old in classic.members.values() {
            let has_user_data = consumer_protocol::has_user_data(&old.assignment);
            if has_user_data && !STANDARD_ASSIGNORS.contains(&protocol) {
                return Err(GroupError::NotConvertible);
            }
            group.adopt(old, view, now).ok_or(GroupError::NotConvertible)?;
            let owned = consumer_protocol::owned(&old.metadata(protocol)).unwrap_or_default();
            reported.push((old.id.clone(), partition_ids(owned, view, &old.client)));
        }
        // During a cooperative rebalance, a member can still own partitions that are no longer assigned to anyone. Mark
        // them as being revoked, so that no other member gets them too early.
        for (id, owned) in reported {
            let revoking = group.unheld(owned);
            group.owned_partitions.extend(revoking.keys());
            group.members.get_mut(&id).expect("it was adopted").revoking = revoking;
        }
        if group.bytes().saturating_sub(classic.bytes()) > classic.limits.free_bytes {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        // Fail the waiting JoinGroup requests with `CoordinatorLoading`, which all clients retry without reporting it
        // to the application.
        for id in classic.ids_of(|_| true) {
            classic.respond_to_join(&id, JoinResult::refused(GroupError::CoordinatorLoading, id.clone()));
        }
        if classic.state == GroupState::CompletingRebalance {
            classic.respond_to_syncs(Some(GroupError::RebalanceInProgress), now);
        }
        group.effects = std::mem::take(&mut classic.effects);
        group.mark_unsaved();
        Ok(group)
    }

    /// Adds a member of a classic group. `None` if its subscription or its assignment can't be read.
    fn adopt(&mut self, old: &ClassicMember, view: &TopicView, now: Millis) -> Option<()> {
        let subscription = Subscription {
            names: consumer_protocol::topics(&old.protocols.first()?.metadata)?,
            pattern: String::new(),
            user: old.client.user,
        };
        let assigned = match &old.assignment[..] {
            [] => OwnedPartitions::new(),
            assignment => self.unheld(partition_ids(
                consumer_protocol::assigned(assignment)?,
                view,
                &old.client,
            )),
        };
        let member = ConsumerMember {
            subscription: self.subscriptions.add(subscription),
            protocols: old.protocols.clone(),
            session_timeout: old.session_timeout,
            rebalance_timeout: old.rebalance_timeout,
            epoch: old.epoch.unwrap_or(self.epoch),
            target: assigned.keys().copied().collect(),
            assigned,
            session_deadline: now + Millis::from(old.session_timeout),
            ..ConsumerMember::new(old.id.clone(), old.instance.clone(), old.client.clone())
        };
        self.insert(member);
        Some(())
    }

    /// The subset of `partitions` that no member holds, each marked as assigned in the current epoch.
    fn unheld(&self, partitions: BTreeSet<PartitionId>) -> OwnedPartitions {
        let unheld = partitions.into_iter().filter(|id| !self.owned_partitions.contains(id));
        unheld.map(|id| (id, self.epoch)).collect()
    }

    /// Converts the group to a classic group, which begins with a rebalance. All members must use the classic protocol.
    pub(crate) fn downgrade(&mut self, view: &TopicView, now: Millis) -> ClassicGroup {
        let stored = GroupMetadata {
            generation: self.epoch,
            protocol_type: CONSUMER.into(),
            is_rebalancing: true,
            ..GroupMetadata::default()
        };
        let rows = self.members.values().map(|member| {
            // Keep each member's assignment: if the group is converted back to KIP-848 before it has rebalanced, that
            // conversion needs to know what each member owns.
            let mut assigned = named(member.assigned.keys(), self.subscriptions.topics(member.subscription));
            for unnamed in assigned.iter_mut().filter(|partitions| partitions.name.is_none()) {
                let topic = view.state.topic_by_id(unnamed.topic);
                unnamed.name = topic.and_then(|topic| view.names_of(member.client.user).name_of(&view.state, topic));
            }
            let row = MemberRow {
                assignment: encode(&assigned),
                ..self.row(member)
            };
            (member.id.clone(), row)
        });
        let mut classic = ClassicGroup::restore(self.limits, stored, rows, now);
        if !self.members.is_empty() {
            classic.set_protocol(classic.choose_protocol());
        }
        classic.effects.append(&mut self.effects);
        classic.removed.append(&mut self.removed);
        classic.is_unsaved = true;
        classic
    }
}
