//! Rebalances: when they begin, which members they wait for, and the generation that they produce.

use super::{ClassicGroup, ClassicMember};
use crate::member::{Millis, NEVER};
use crate::results::{GroupError, GroupState, JoinResult, JoinedMember};
use std::collections::HashMap;
use std::sync::Arc;

/// The initial rebalance of an empty group, which waits for more members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InitialRebalance {
    /// Whether a member has joined during the current wait for more members. If so, the wait is extended.
    pub(crate) joined: bool,
    /// By how much, in total, the wait for more members may still be extended.
    remaining: Millis,
}

impl ClassicGroup {
    pub(crate) fn on_join_deadline(&mut self, now: Millis) {
        match self.initial_rebalance {
            Some(InitialRebalance { joined, remaining }) if joined && remaining > 0 => {
                let delay = self.limits.initial_rebalance_delay.min(remaining);
                self.wait_for_members(now + delay, remaining - delay);
            }
            _ => self.complete_join(now),
        }
    }

    /// Makes the initial rebalance of an empty group wait for more members until `until`. The wait may later be
    /// extended by up to `remaining` in total.
    fn wait_for_members(&mut self, until: Millis, remaining: Millis) {
        self.initial_rebalance = Some(InitialRebalance {
            joined: false,
            remaining,
        });
        self.join_deadline = until;
    }

    /// Starts a rebalance after a change of members. If a rebalance is running, completes it once all members have
    /// joined.
    pub(crate) fn rebalance_or_complete(&mut self, now: Millis) {
        match self.state {
            GroupState::PreparingRebalance => self.complete_if_all_joined(now),
            GroupState::Empty if self.members.is_empty() => {}
            _ => self.prepare_rebalance(now),
        }
    }

    pub(crate) fn complete_if_all_joined(&mut self, now: Millis) {
        let is_initial = self.initial_rebalance.is_some();
        if self.state == GroupState::PreparingRebalance && !is_initial && self.all_joined(now) {
            self.complete_join(now);
        }
    }

    fn all_joined(&self, now: Millis) -> bool {
        self.members.len() == self.joining && self.pending.values().all(|pending| pending.awaited <= now)
    }

    fn rebalance_timeout(&self) -> Millis {
        let longest = self.members.values().map(|m| m.rebalance_timeout).max();
        Millis::from(longest.unwrap_or(0))
    }

    /// Starts a rebalance: all members must rejoin.
    pub(crate) fn prepare_rebalance(&mut self, now: Millis) {
        if self.state == GroupState::CompletingRebalance {
            self.respond_to_syncs(Some(GroupError::RebalanceInProgress), now);
        }
        self.sync_deadline = NEVER;
        let initial = self.state == GroupState::Empty;
        self.state = GroupState::PreparingRebalance;
        if initial {
            let delay = self.limits.initial_rebalance_delay;
            if delay == 0 {
                return self.complete_join(now);
            }
            self.wait_for_members(now + delay, self.rebalance_timeout().saturating_sub(delay));
        } else if self.all_joined(now) {
            return self.complete_join(now);
        } else {
            self.join_deadline = now + self.rebalance_timeout();
        }
        self.wake = self.wake.min(self.join_deadline);
    }

    /// Starts the next generation with the members that joined. Absent static members stay until their session ends
    /// (KIP-345).
    fn complete_join(&mut self, now: Millis) {
        self.join_deadline = NEVER;
        self.initial_rebalance = None;
        for id in self.ids_of(|m| m.joining.is_none() && m.instance.is_none()) {
            self.remove(&id, "it did not rejoin in time");
        }
        if !self.members.is_empty() && !self.elect_joined_leader() {
            // Only absent static members are left. Wait until they return or their sessions end.
            self.join_deadline = now + self.rebalance_timeout().max(1000);
            self.wake = self.wake.min(self.join_deadline);
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.is_unsaved = true;
        if self.members.is_empty() {
            self.protocol = None;
            self.subscriptions = self.is_consumer().then(Vec::new);
            self.state = GroupState::Empty;
            return;
        }
        self.set_protocol(self.choose_protocol());
        self.state = GroupState::CompletingRebalance;
        self.sync_deadline = now + self.rebalance_timeout();
        self.wake = self.wake.min(self.sync_deadline);
        for id in self.ids_of(|_| true) {
            let response = self.joined(&id);
            let has_joined = self.members[&id].joining.is_some();
            self.respond_to_join(&id, response);
            if let Some(member) = self.members.get_mut(&id) {
                member.new = false;
                member.synced = false;
                member.may_lack_generation = has_joined;
                member.epoch = None;
            }
            self.renew(&id, now);
        }
    }

    pub(crate) fn set_protocol(&mut self, protocol: Arc<str>) {
        let metadata = self.members.values().map(|m| m.metadata(&protocol));
        self.subscriptions = self.is_consumer().then(|| metadata.collect());
        self.protocol = Some(protocol);
    }

    /// Makes sure that the group leader is a member that has joined this rebalance, and elects a new leader if
    /// necessary. Returns `false` if no member has joined.
    fn elect_joined_leader(&mut self) -> bool {
        let leader = self.leader.as_ref().and_then(|l| self.members.get(l));
        let mut joined = leader.into_iter().chain(self.members.values());
        let Some(elected) = joined.find(|m| m.joining.is_some()).map(|m| m.id.clone()) else {
            return false;
        };
        self.leader = Some(elected);
        true
    }

    /// The JoinGroup response for a member of the current generation. The leader gets all members.
    pub(crate) fn joined(&self, member_id: &Arc<str>) -> JoinResult {
        let protocol = self.protocol.as_deref().unwrap_or("");
        let member = |m: &ClassicMember| JoinedMember {
            id: m.id.clone(),
            instance: m.instance.clone(),
            metadata: m.metadata(protocol),
        };
        let members = self.is_leader(member_id).then(|| self.members.values().map(member));
        JoinResult {
            error: None,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            member_id: member_id.clone(),
            members: members.into_iter().flatten().collect(),
            skip_assignment: false,
        }
    }

    /// Chooses the protocol by majority vote, among the protocols that all members support. The leader's preference
    /// breaks a tie.
    pub(crate) fn choose_protocol(&self) -> Arc<str> {
        let mut votes: HashMap<&Arc<str>, usize> = HashMap::new();
        for member in self.members.values() {
            let choice = member.protocols.iter().find(|p| self.supported_by_all(&p.name));
            if let Some(choice) = choice {
                *votes.entry(&choice.name).or_default() += 1;
            }
        }
        let max_votes = votes.values().copied().max().unwrap_or(0);
        let leader = self.leader.as_ref().and_then(|l| self.members.get(l));
        leader
            .into_iter()
            .chain(self.members.values())
            .flat_map(|m| &m.protocols)
            .find(|p| votes.get(&p.name) == Some(&max_votes))
            .map(|p| p.name.clone())
            .unwrap_or_default()
    }
}
