//! What is stored of a classic group, and how the next coordinator continues from it.
//!
//! The whole group is stored twice in a rebalance: before members learn the new generation, and before they get their
//! assignments. So a new coordinator knows every member id and generation that a member can send. Apache Kafka does
//! only the second write, so its members lose their partitions if the coordinator fails between JoinGroup and
//! SyncGroup.
//!
//! A removed member is deleted from storage at once, so that no rebalance waits for it after a failover.

use super::{ClassicGroup, ClassicMember};
use crate::group::GroupLimits;
use crate::member::Millis;
use crate::results::GroupState;
use crate::writer::GroupWrite;
use broker::GroupMetadata;
use proto::MemberRow;
use std::sync::Arc;

impl ClassicGroup {
    /// Restores a group from its stored rows. A rebalance that was under way begins again.
    pub(crate) fn restore(
        limits: GroupLimits,
        stored: GroupMetadata,
        members: impl Iterator<Item = (Arc<str>, MemberRow)>,
        now: Millis,
    ) -> Self {
        let protocol_type = Some(stored.protocol_type).filter(|name| !name.is_empty());
        let mut group = Self::new(limits, stored.generation, protocol_type.map(Arc::from));
        for (id, mut row) in members {
            // If the previous coordinator failed during a rebalance, the member may never have learned the new
            // generation. So also accept the generation before it.
            row.epoch = row
                .epoch
                .or_else(|| stored.is_rebalancing.then(|| stored.generation - 1));
            group.add(ClassicMember::from_row(id, row, now));
        }
        group.stored_bytes = group.bytes;
        if group.members.is_empty() {
            return group;
        }
        if group.members.contains_key(&*stored.leader) {
            group.leader = Some(stored.leader.into());
        }
        group.set_protocol(stored.protocol.into());
        group.state = GroupState::Stable;
        if stored.is_rebalancing {
            group.prepare_rebalance(now);
        }
        group
    }

    /// Takes the changes that must be stored, if any.
    pub(crate) fn take_write(&mut self) -> Option<GroupWrite> {
        if std::mem::take(&mut self.is_unsaved) {
            self.unsaved_removals = Some(Vec::new());
            // In `CompletingRebalance`, the group is temporarily small, because its new assignments have not arrived
            // yet. Do not lower the memory that is charged for the group, so that there is room for them.
            let kept = if self.state == GroupState::CompletingRebalance {
                self.stored_bytes
            } else {
                0
            };
            self.stored_bytes = self.bytes.max(kept);
            let rows = self.members.values().map(|m| (m.id.clone(), m.row()));
            return Some(GroupWrite::whole(self.metadata(), rows));
        }
        let removed = std::mem::take(self.unsaved_removals.as_mut().filter(|ids| !ids.is_empty())?);
        Some(GroupWrite::partial(
            self.metadata(),
            removed.into_iter().map(|id| (id, None)),
        ))
    }

    fn metadata(&self) -> GroupMetadata {
        let text = |text: &Option<Arc<str>>| text.as_deref().unwrap_or_default().to_owned();
        GroupMetadata {
            generation: self.generation,
            protocol_type: text(&self.protocol_type),
            protocol: text(&self.protocol),
            leader: text(&self.leader),
            is_rebalancing: self.state != GroupState::Stable,
            ..GroupMetadata::default()
        }
    }
}
