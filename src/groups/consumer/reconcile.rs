//! Computes the target assignment, and moves each member towards its target.

use super::PARTITION_BYTES;
use super::assignor::Subscriber;
use super::member::ConsumerMember;
use super::{Assignor, ConsumerGroup};
use crate::member::{Millis, NEVER};
use crate::results::GroupError;
use crate::topics::TopicView;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::PartitionId;
use storage::planted::{self, Bug};

/// Sets the default pause between two computations of a group's target assignment. The pause is 1 ms for every this
/// many members and partitions, counted together. A small group thus never waits. In a large group, members that join
/// during the pause share one computation.
const SIZE_PER_MILLISECOND: usize = 100;

impl ConsumerGroup {
    /// The assignor that most members prefer.
    pub(super) fn assignor(&self) -> Assignor {
        let votes = |assignor| self.members.values().filter(|m| m.assignor == Some(assignor)).count();
        if votes(Assignor::Range) > votes(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    /// Computes the target assignment if it is outdated, all subscriptions are resolved to topics, and `interval` has
    /// passed since the last computation.
    ///
    /// # Errors
    /// The topics or their partitions need more memory than the group may have. `requester`, the member whose request
    /// is being handled, is then removed.
    ///
    /// However, a member without target partitions is probably new, and the likely cause of the excess. If the group
    /// has such a member and `requester` is not one, `requester` stays. The call then succeeds without computing
    /// anything.
    pub(super) fn update_targets(
        &mut self,
        requester: &str,
        view: &TopicView,
        interval: Option<u32>,
        now: Millis,
    ) -> Result<(), GroupError> {
        self.refresh_topics(view);
        let by_size = (self.members.len() + self.partitions) / SIZE_PER_MILLISECOND;
        let interval = interval.map_or(by_size as Millis, Millis::from);
        let is_outdated =
            self.epoch != self.assignment_epoch || self.subscriptions.have_changed || self.subscriptions.lacks_capacity;
        if !is_outdated || self.assigned_at.is_some_and(|at| now < at + interval) {
            return Ok(());
        }
        let more = self.subscriptions.partitions().saturating_sub(self.partitions) * PARTITION_BYTES;
        if self.subscriptions.lacks_capacity || more > self.remaining_capacity() {
            return self.free_capacity(requester, now);
        }
        let Some(changed) = self.changed_targets() else {
            return Ok(());
        };
        if self.epoch == self.assignment_epoch && !changed.is_empty() {
            self.next_epoch(now);
        }
        for (id, target) in changed {
            let Some(member) = self.members.get_mut(&id) else {
                continue;
            };
            self.partitions = self.partitions + target.len() - member.target.len();
            member.target = target;
            self.mark(&id);
        }
        if self.assignment_epoch != self.epoch {
            self.assignment_epoch = self.epoch;
            self.unsaved.get_or_insert_default();
        }
        self.subscriptions.have_changed = false;
        self.assigned_at = Some(now);
        Ok(())
    }

    fn free_capacity(&mut self, requester: &str, now: Millis) -> Result<(), GroupError> {
        let is_new = |member: &ConsumerMember| member.target.is_empty();
        if !is_new(&self.members[requester]) && self.members.values().any(is_new) {
            return Ok(());
        }
        self.remove(
            requester,
            "the partitions of its group need more memory than its user may have",
            now,
        );
        Err(GroupError::GroupFull)
    }

    /// Returns the new target assignment of each member whose target changes. `None` if a subscription is not resolved
    /// to topics yet.
    fn changed_targets(&self) -> Option<Vec<(Arc<str>, BTreeSet<PartitionId>)>> {
        let topics = self.subscriptions.all_topics()?;
        let mut members: Vec<_> = self.members.values().collect();
        // The assignment depends on the order of the members. Sort static members by instance id, so that they keep
        // their place when they return with a new member id.
        members.sort_by_key(|&member| (member.instance.is_none(), &member.instance));
        let subscribers = members.iter().map(|member| Subscriber {
            subscription: member.subscription,
            target: &member.target,
        });
        let targets = self.assignor().assign(&subscribers.collect::<Vec<_>>(), &topics);
        let pairs = members.into_iter().zip(targets);
        let changed = pairs.filter(|(member, target)| member.target != *target);
        Some(changed.map(|(member, target)| (member.id.clone(), target)).collect())
    }

    /// Renews a member's session, and moves the member one step towards its target. `claimed` is the epoch in its
    /// request, and `owned` has the partitions that it reports, if any. Returns whether its assigned partitions have
    /// changed.
    pub(super) fn reconcile(
        &mut self,
        id: &Arc<str>,
        claimed: i32,
        owned: Option<&BTreeSet<PartitionId>>,
        view: &TopicView,
        now: Millis,
    ) -> bool {
        self.renew(id, now);
        let member = self.members.get_mut(id).expect("the caller has checked the member");
        let is_revoking = |member: &ConsumerMember| !member.has_released(owned, view);
        let is_current = member.epoch == self.assignment_epoch && member.is_reconciled(self.assignment_epoch);
        // A revocation that has begun must complete, even if the partition is meanwhile back in the member's target
        // assignment (KAFKA-16147).
        if is_current || is_revoking(member) {
            return false;
        }
        let before = (member.epoch, member.assigned.len(), member.revoking.len());
        let (kept, lost) = member.assigned.iter().partition(|(id, _)| member.target.contains(id));
        member.assigned = kept;
        for released in std::mem::replace(&mut member.revoking, lost).keys() {
            self.owned_partitions.remove(released);
        }
        let mut has_changed = !member.revoking.is_empty();
        member.rebalance_deadline = NEVER;
        if is_revoking(member) {
            member.expect_rebalance(now);
            self.wake = self.wake.min(member.rebalance_deadline);
        } else {
            for released in std::mem::take(&mut member.revoking).keys() {
                self.owned_partitions.remove(released);
            }
            if member.epoch != self.assignment_epoch {
                member.previous_epoch = claimed;
                member.epoch = self.assignment_epoch;
            }
            for partition in &member.target {
                let is_free = self.owned_partitions.insert(*partition) || planted::has(Bug::EarlyAssignment);
                if is_free && !member.assigned.contains_key(partition) {
                    member.assigned.insert(*partition, member.epoch);
                    has_changed = true;
                }
            }
        }
        if has_changed || before != (member.epoch, member.assigned.len(), member.revoking.len()) {
            self.mark(id);
        }
        has_changed
    }

    /// Restarts a member's session timeout.
    pub(super) fn renew(&mut self, id: &str, now: Millis) {
        if let Some(member) = self.members.get_mut(id) {
            member.session_deadline = now + Millis::from(member.session_timeout);
            self.wake = self.wake.min(member.session_deadline);
        }
    }
}
