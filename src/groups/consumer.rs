//! The state machine of a group with the protocol of KIP-848. Like the classic state machine, it has no clock, no I/O
//! and no waits.
//!
//! When members, subscriptions or topics change, the group epoch rises, and the assignor computes a target assignment
//! for each member. Through its heartbeats, each member then moves to its target:
//!
//! 1. It is told to revoke the partitions that are not in its target.
//! 2. It reports that it has revoked them, and gets its new member epoch.
//! 3. It gets each partition of its target once no other member holds it.
//!
//! A member holds the partitions that are assigned to it or that it is revoking. No partition has two holders.

mod assignor;
mod classic_members;
mod describe;
mod heartbeat;
mod member;
mod migration;
mod reconcile;
mod share;
mod stored;
mod subscriptions;

pub use assignor::Assignor;
pub use describe::{ConsumerDescription, DescribedConsumer, NamedPartitions};
pub use heartbeat::{ConsumerHeartbeat, HeartbeatResult, STATIC_LEAVE_EPOCH};
pub(crate) use heartbeat::{HeartbeatTiming, SlowResponses};
pub(crate) use share::as_share;
pub(crate) use subscriptions::ResolveJob;

use crate::group::GroupLimits;
use crate::member::{LeavingMember, MemberClaim, Millis, NEVER, RemovedMember};
use crate::results::{GroupEffect, GroupError, GroupState};
use crate::topics::{Subscription, TopicView};
use member::ConsumerMember;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use storage::ids::PartitionId;
use subscriptions::ResolvedTopics;
use subscriptions::Subscriptions;

/// Approximate memory per partition, in bytes. It covers the partition's entries in a group member's target assignment,
/// current assignment and stored state.
const PARTITION_BYTES: usize = 160;

/// A group with the protocol of KIP-848.
#[derive(Default)]
pub(crate) struct ConsumerGroup {
    pub(crate) limits: GroupLimits,
    /// The group epoch. At least 1, because a member joins with epoch 0.
    epoch: i32,
    /// The group epoch for which the target assignment was computed.
    assignment_epoch: i32,
    pub(crate) members: BTreeMap<Arc<str>, ConsumerMember>,
    /// The member id of each static member, by its instance id (`group.instance.id`).
    instances: BTreeMap<Arc<str>, Arc<str>>,
    /// Number of members with the classic protocol.
    classic_members: usize,
    pub(crate) subscriptions: Subscriptions,
    /// The partitions that any member holds.
    owned_partitions: HashSet<PartitionId>,
    /// Number of partitions in the target assignments of all members.
    partitions: usize,
    /// When this coordinator last raised the group epoch.
    changed_at: Option<Millis>,
    /// When this coordinator last computed the target assignment.
    assigned_at: Option<Millis>,
    /// Approximate memory of all members, in bytes: the sum of [`ConsumerMember::bytes`].
    member_bytes: usize,
    /// The members that have changed since the last write. `None` if nothing has changed, not even the group's epochs.
    unsaved: Option<BTreeSet<Arc<str>>>,
    /// Whether this coordinator has written the whole group. Its first write must replace the whole group, because a
    /// late write of the previous coordinator may have changed the stored rows.
    is_stored: bool,
    /// When to call [`Self::tick`] next: a lower bound of all deadlines.
    pub(crate) wake: Millis,
    /// JoinGroup and SyncGroup responses for members with the classic protocol. The coordinator takes and sends them
    /// after each request or timer.
    pub(crate) effects: Vec<GroupEffect>,
    /// Members that were removed. The coordinator takes and logs them after each request or timer.
    pub(crate) removed: Vec<RemovedMember>,
}

impl ConsumerGroup {
    /// Creates an empty group whose group epoch is `epoch`, but at least 1. Pass the group's previous epoch, or its
    /// generation if it was a classic group.
    pub(crate) fn new(limits: GroupLimits, epoch: i32) -> Self {
        Self {
            limits,
            epoch: epoch.max(1),
            assignment_epoch: epoch.max(1),
            wake: NEVER,
            ..Self::default()
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.members.len()
    }

    /// Approximate memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.member_bytes
            + self.subscriptions.bytes()
            + self.partitions.max(self.owned_partitions.len()) * PARTITION_BYTES
    }

    /// By how many bytes the group may still grow, within both its own memory limit and the limit for all groups.
    fn remaining_capacity(&self) -> usize {
        self.limits
            .free_bytes
            .min(self.limits.max_bytes.saturating_sub(self.bytes()))
    }

    /// How many more bytes the group may use to store the topics that match its subscriptions. This can exceed
    /// [`Self::remaining_capacity`]: after a failover, the new coordinator must be able to look up the topics of all
    /// assigned partitions, even if the group is at its memory limit.
    fn remaining_topic_capacity(&self) -> usize {
        self.remaining_capacity()
            .max((self.partitions * PARTITION_BYTES).saturating_sub(self.subscriptions.bytes()))
    }

    /// Looks up the topics of each subscription that is new, or was last resolved with an older catalog than `view`.
    /// Slow lookups are left to a background job.
    fn refresh_topics(&mut self, view: &TopicView) {
        self.subscriptions.refresh(view, self.remaining_topic_capacity());
    }

    /// Stores the topics that a background job has found for the members' subscriptions.
    pub(crate) fn finish_job(&mut self, topics: ResolvedTopics) {
        self.subscriptions.finish(topics, self.remaining_topic_capacity());
    }

    pub(crate) fn state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else if self.epoch != self.assignment_epoch {
            GroupState::Assigning
        } else if self.members.values().all(|m| m.is_reconciled(self.assignment_epoch)) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    pub(crate) fn has_only_classic_members(&self) -> bool {
        self.classic_members > 0 && self.classic_members == self.members.len()
    }

    /// Checks whether an OffsetCommit is allowed. An older epoch is accepted for partitions that the member has held
    /// since that epoch (KIP-1251), because the member's epoch can grow while its commits are in flight.
    pub(crate) fn check_commit(
        &self,
        claim: &MemberClaim,
        mut partitions: impl Iterator<Item = PartitionId>,
    ) -> Result<(), GroupError> {
        if claim.generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        let member = self.members.get(&claim.member_id).ok_or(GroupError::UnknownMember)?;
        let was_held = |partition| {
            member
                .owned_since(partition)
                .is_some_and(|since| since <= claim.generation)
        };
        if claim.generation == member.epoch || claim.generation < member.epoch && partitions.all(was_held) {
            Ok(())
        } else if member.is_classic() {
            Err(GroupError::IllegalGeneration)
        } else {
            Err(GroupError::StaleEpoch)
        }
    }

    /// Whether a member's commit is meant for a topic that has since been dropped and recreated under the same name.
    /// Commits identify topics by name, so the offset would wrongly apply to the new topic.
    ///
    /// The caller reports success but discards the offset, as if the commit had come just before the drop. An error
    /// would not help, because clients retry the commit before they give up the old partition.
    pub(crate) fn commits_for_dropped_topic(
        &self,
        claim: &MemberClaim,
        partition: PartitionId,
        view: &TopicView,
    ) -> bool {
        let Some(member) = self.members.get(&claim.member_id) else {
            return false;
        };
        let is_successor = || {
            view.state
                .topic_by_id(partition.topic)
                .is_some_and(|topic| topic.previous.is_some())
        };
        member.owned_since(partition).is_none()
            && is_successor()
            && member
                .owned_partitions()
                .any(|id| view.state.topic_by_id(id.topic).is_none())
    }

    /// Handles a LeaveGroup request from a classic member or an administrator. Returns a result for each entry, in
    /// order.
    pub(crate) fn leave(&mut self, leaving: &[LeavingMember], now: Millis) -> Vec<Result<(), GroupError>> {
        let leave = |leaving: &LeavingMember| {
            let id = match &leaving.instance {
                Some(instance) if leaving.member_id.is_empty() => self.instances.get(instance).cloned(),
                instance => Some(self.member(&leaving.member_id, instance.as_deref())?.id.clone()),
            };
            self.remove(&id.ok_or(GroupError::UnknownMember)?, "it left", now);
            Ok(())
        };
        leaving.iter().map(leave).collect()
    }

    /// Removes the members that have missed a deadline.
    pub(crate) fn tick(&mut self, now: Millis) {
        if now < self.wake {
            return;
        }
        let late = self.members.values().filter(|member| member.deadline() <= now);
        let late: Vec<_> = late.map(|m| (m.id.clone(), m.session_deadline)).collect();
        for (id, session_deadline) in late {
            let reason = if session_deadline <= now {
                "its session timed out"
            } else {
                "it did not give up its partitions in time"
            };
            self.remove(&id, reason, now);
        }
        self.wake = self
            .members
            .values()
            .map(ConsumerMember::deadline)
            .min()
            .unwrap_or(NEVER);
    }

    /// Looks up a member. Fails if the member is unknown, or if a newer member has its instance id.
    fn member(&self, id: &str, instance: Option<&str>) -> Result<&ConsumerMember, GroupError> {
        match instance.map(|instance| self.instances.get(instance)) {
            Some(None) => Err(GroupError::UnknownMember),
            Some(Some(holder)) if **holder != *id => Err(GroupError::FencedInstance),
            _ => self.members.get(id).ok_or(GroupError::UnknownMember),
        }
    }

    /// Checks the group's limits before `member` is added, in place of `replaced` if that is given.
    fn check_capacity(
        &self,
        replaced: Option<&ConsumerMember>,
        member: &ConsumerMember,
        subscription: &Subscription,
    ) -> Result<(), GroupError> {
        let before = replaced.map_or(0, |old| {
            old.bytes() + self.subscriptions.get(old.subscription).row_bytes()
        });
        let subscribed = self
            .subscriptions
            .bytes_to_add(subscription)
            .ok_or(GroupError::GroupFull)?;
        let more = (member.bytes() + subscribed).saturating_sub(before);
        let is_full = replaced.is_none() && self.members.len() >= self.limits.max_members;
        if is_full || more > 0 && self.bytes() + more > self.limits.max_bytes {
            return Err(GroupError::GroupFull);
        }
        if more > self.limits.free_bytes {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        Ok(())
    }

    /// Adds `member`. If `replaced` is given, `member` replaces that member and inherits its partitions. Starts a new
    /// group epoch if the target assignment may change.
    fn admit(
        &mut self,
        replaced: Option<Arc<str>>,
        mut member: ConsumerMember,
        subscription: Subscription,
        now: Millis,
    ) -> Result<(), GroupError> {
        let old = replaced.as_ref().and_then(|id| self.members.get(id));
        self.check_capacity(old, &member, &subscription)?;
        member.subscription = self.subscriptions.add(subscription);
        let old = replaced.and_then(|id| self.take(&id));
        let inputs = |member: &ConsumerMember| (member.subscription, member.assignor);
        if old.as_ref().map(inputs) != Some(inputs(&member)) {
            self.next_epoch(now);
        }
        if let Some(old) = old {
            member.inherit(old);
        }
        self.mark(&member.id);
        self.insert(member);
        Ok(())
    }

    /// Inserts a member. Its subscription must already be in `subscriptions`.
    fn insert(&mut self, member: ConsumerMember) {
        if let Some(instance) = &member.instance {
            self.instances.insert(instance.clone(), member.id.clone());
        }
        self.owned_partitions.extend(member.owned_partitions());
        self.partitions += member.target.len();
        self.classic_members += usize::from(member.is_classic());
        self.member_bytes += member.bytes();
        self.wake = self.wake.min(member.deadline());
        self.members.insert(member.id.clone(), member);
    }

    /// Removes and returns a member, and releases its subscription and its partitions.
    fn take(&mut self, id: &str) -> Option<ConsumerMember> {
        let member = self.members.remove(id)?;
        if let Some(instance) = &member.instance {
            self.instances.remove(instance);
        }
        for partition in member.owned_partitions() {
            self.owned_partitions.remove(&partition);
        }
        self.partitions -= member.target.len();
        self.classic_members -= usize::from(member.is_classic());
        self.member_bytes -= member.bytes();
        self.subscriptions.remove(member.subscription);
        self.mark(&member.id);
        Some(member)
    }

    /// Removes a member permanently. `reason` is logged.
    fn remove(&mut self, id: &str, reason: &'static str, now: Millis) {
        let Some(member) = self.take(id) else { return };
        self.removed.push(RemovedMember {
            id: member.id,
            client_host: member.client.host,
            reason,
        });
        self.next_epoch(now);
    }

    fn next_epoch(&mut self, now: Millis) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.changed_at = Some(now);
        self.unsaved.get_or_insert_default();
    }

    /// Marks a member as changed, so that the next write stores or deletes its row.
    fn mark(&mut self, id: &Arc<str>) {
        self.unsaved.get_or_insert_default().insert(id.clone());
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod property_tests;
