//! SyncGroup: the leader sends the assignment, and each member gets its part.

use super::ClassicGroup;
use crate::member::{Millis, NEVER, SyncRequest, WaiterId};
use crate::results::{GroupEffect, GroupError, GroupState, SyncResult};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;

impl ClassicGroup {
    /// Handles a SyncGroup request. The leader sends all assignments, and each member receives its own.
    pub(crate) fn sync(&mut self, sync: SyncRequest, waiter: WaiterId, now: Millis) {
        if let Err(refusal) = self.check_sync(&sync) {
            return self.refuse_sync(waiter, refusal);
        }
        self.confirm_generation(&sync.claim);
        let id = &*sync.claim.member_id;
        let is_leader = self.is_leader(id);
        let Some(member) = self.members.get_mut(id) else {
            return self.refuse_sync(waiter, GroupError::UnknownMember);
        };
        member.synced = true;
        if self.state == GroupState::Stable {
            let assignment = member.assignment.clone();
            self.renew(id, now);
            let response = self.synced(assignment);
            self.effects.push(GroupEffect::Synced(waiter, response));
        } else {
            if let Some(earlier) = member.syncing.replace(waiter) {
                self.refuse_sync(earlier, GroupError::RebalanceInProgress);
            }
            if is_leader {
                self.assign(sync.assignments.into_iter().collect(), now);
            }
        }
        if self.members.values().all(|m| m.synced) {
            self.sync_deadline = NEVER;
        }
    }

    fn check_sync(&self, sync: &SyncRequest) -> Result<(), GroupError> {
        self.check_claim(&sync.claim)?;
        let differs = |requested: &Option<Arc<str>>, ours: &Option<Arc<str>>| {
            requested.is_some() && ours.is_some() && requested != ours
        };
        if differs(&sync.protocol_type, &self.protocol_type) || differs(&sync.protocol, &self.protocol) {
            return Err(GroupError::InconsistentProtocol);
        }
        let assigned: usize = sync.assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        let replaced = || self.members.values().map(|member| member.assignment.len()).sum();
        match self.state {
            GroupState::PreparingRebalance => Err(GroupError::RebalanceInProgress),
            _ if assigned > self.limits.max_bytes => Err(GroupError::GroupFull),
            GroupState::CompletingRebalance
                if assigned > 0 && assigned.saturating_sub(replaced()) > self.free_bytes() =>
            {
                Err(GroupError::CoordinatorNotAvailable)
            }
            _ => Ok(()),
        }
    }

    fn synced(&self, assignment: Bytes) -> SyncResult {
        SyncResult {
            error: None,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment,
        }
    }

    fn assign(&mut self, mut assignments: HashMap<Arc<str>, Bytes>, now: Millis) {
        for member in self.members.values_mut() {
            self.bytes -= member.assignment.len();
            member.assignment = assignments.remove(&member.id).unwrap_or_default();
            self.bytes += member.assignment.len();
        }
        self.respond_to_syncs(None, now);
        self.state = GroupState::Stable;
        self.is_unsaved = true;
    }

    /// Sends the waiting members their assignments. With a `refusal`, sends that error instead, and clears all
    /// assignments.
    pub(crate) fn respond_to_syncs(&mut self, refusal: Option<GroupError>, now: Millis) {
        let good = self.synced(Bytes::new());
        for member in self.members.values_mut() {
            if refusal.is_some() {
                self.bytes -= member.assignment.len();
                member.assignment = Bytes::new();
            }
            let Some(waiter) = member.syncing.take() else { continue };
            let response = match refusal {
                Some(refusal) => SyncResult::refused(refusal),
                None => SyncResult {
                    assignment: member.assignment.clone(),
                    ..good.clone()
                },
            };
            self.effects.push(GroupEffect::Synced(waiter, response));
            // A member cannot expire while it waits for its SyncGroup response, so its session timeout restarts now.
            member.deadline = now + Millis::from(member.session_timeout);
            self.wake = self.wake.min(member.deadline);
        }
    }

    pub(crate) fn on_sync_deadline(&mut self, now: Millis) {
        self.sync_deadline = NEVER;
        let missing = self.ids_of(|m| !m.synced);
        for id in &missing {
            self.remove(id, "it did not send SyncGroup in time");
        }
        if !missing.is_empty() {
            self.prepare_rebalance(now);
        }
    }
}
