//! What is stored of a KIP-848 group: its epochs, and a row for each member. A write has only the rows that changed.

use super::member::{ConsumerMember, OwnedPartitions};
use super::{Assignor, ConsumerGroup};
use crate::consumer_protocol::CONSUMER;
use crate::group::GroupLimits;
use crate::member::{AssignmentProtocol, Client, Millis};
use crate::topics::Subscription;
use crate::writer::GroupWrite;
use broker::GroupMetadata;
use proto::{MemberRow, member_row::Partition};
use std::sync::Arc;
use storage::ids::PartitionId;

impl ConsumerGroup {
    /// Restores a group from its stored rows. The timeouts of sessions and revocations start again.
    pub(crate) fn restore(
        limits: GroupLimits,
        stored: &GroupMetadata,
        members: impl Iterator<Item = (Arc<str>, MemberRow)>,
        now: Millis,
    ) -> Self {
        let mut group = Self::new(limits, stored.generation);
        group.assignment_epoch = stored.assignment_epoch.unwrap_or(group.epoch);
        for (id, row) in members {
            let client = Client::from_row(&row);
            let subscription = Subscription {
                names: row.topics.iter().cloned().collect(),
                pattern: row.pattern.clone(),
                user: client.user,
            };
            let mut member = ConsumerMember {
                rack: row.rack.as_deref().map(Arc::from),
                subscription: group.subscriptions.add(subscription),
                assignor: Assignor::named(&row.assignor),
                protocols: AssignmentProtocol::all_of(&row),
                session_timeout: row.session_timeout_ms,
                rebalance_timeout: row.rebalance_timeout_ms,
                epoch: row.epoch(),
                previous_epoch: row.previous_epoch,
                target: decode(&row.target).into_keys().collect(),
                assigned: decode(&row.assigned),
                revoking: decode(&row.revoking),
                // The stored row does not say whether the member has received its assignment, so repeat the assignment
                // in heartbeat responses. Stop after one session timeout, because a member that has confirmed it to the
                // previous coordinator may never confirm it again.
                repeat_assignment_until: now + Millis::from(row.session_timeout_ms),
                session_deadline: now + Millis::from(row.session_timeout_ms),
                ..ConsumerMember::new(id, row.instance.as_deref().map(Arc::from), client)
            };
            if !member.revoking.is_empty() {
                member.expect_rebalance(now);
            }
            group.insert(member);
        }
        group
    }

    /// Makes the next write store the whole group.
    pub(crate) fn mark_unsaved(&mut self) {
        self.is_stored = false;
        self.unsaved.get_or_insert_default();
    }

    /// Takes the changes since the last call, which the caller must store.
    pub(crate) fn take_write(&mut self) -> Option<GroupWrite> {
        let changed = self.unsaved.take()?;
        let metadata = GroupMetadata {
            generation: self.epoch,
            protocol_type: CONSUMER.into(),
            assignment_epoch: Some(self.assignment_epoch),
            ..GroupMetadata::default()
        };
        if !std::mem::replace(&mut self.is_stored, true) {
            let rows = self.members.values().map(|m| (m.id.clone(), self.row(m)));
            return Some(GroupWrite::whole(metadata, rows));
        }
        let row = |id: Arc<str>| {
            let row = self.members.get(&id).map(|member| self.row(member));
            (id, row)
        };
        Some(GroupWrite::partial(metadata, changed.into_iter().map(row)))
    }

    pub(super) fn row(&self, member: &ConsumerMember) -> MemberRow {
        let subscription = self.subscriptions.get(member.subscription);
        MemberRow {
            session_timeout_ms: member.session_timeout,
            rebalance_timeout_ms: member.rebalance_timeout,
            epoch: Some(member.epoch),
            previous_epoch: member.previous_epoch,
            rack: member.rack.as_deref().map(str::to_owned),
            topics: subscription.names.iter().cloned().collect(),
            pattern: subscription.pattern.clone(),
            assignor: member.assignor.map(Assignor::name).unwrap_or_default().to_owned(),
            assigned: member.assigned.iter().map(encode).collect(),
            revoking: member.revoking.iter().map(encode).collect(),
            target: member.target.iter().map(|id| encode((id, &0))).collect(),
            ..member.client.row(member.instance.as_deref(), &member.protocols)
        }
    }
}

fn encode((id, epoch): (&PartitionId, &i32)) -> Partition {
    Partition {
        topic: id.topic.0,
        index: id.index,
        epoch: *epoch,
    }
}

fn decode(rows: &[Partition]) -> OwnedPartitions {
    let owned_partitions = |row: &Partition| (PartitionId::new(row.topic, row.index), row.epoch);
    rows.iter().map(owned_partitions).collect()
}
