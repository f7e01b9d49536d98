//! Handles JoinGroup for new members, known members, and restarted static members.

use super::{ClassicGroup, ClassicMember};
use crate::consumer_protocol;
use crate::member::{AssignmentProtocol, JoinRequest, MEMBER_BYTES, Millis, WaiterId, member_bytes};
use crate::results::{GroupEffect, GroupError, GroupState, JoinResult};
use std::collections::HashSet;
use std::sync::Arc;

/// A new member is removed if its first JoinGroup waits longer than this.
const NEW_MEMBER_TIMEOUT: Millis = 5 * 60 * 1000;

impl ClassicGroup {
    /// Handles a JoinGroup request. `waiter` gets its response through [`GroupEffect::Joined`], now or when the next
    /// generation begins.
    pub(crate) fn join(&mut self, mut join: JoinRequest, waiter: WaiterId, now: Millis) {
        let mut seen = HashSet::new();
        join.protocols.retain(|p| seen.insert(p.name.clone()));
        let id = join.member_id.clone();
        let more = self.bytes_to_add(&join);
        if !self.has_capacity_for(&id) || more > 0 && self.bytes + more > self.limits.max_bytes {
            self.refuse_full(&id, waiter, now);
        } else if more > self.free_bytes() {
            self.refuse_join(waiter, GroupError::CoordinatorNotAvailable, id);
        } else if !self.agrees_with(&join.protocol_type, &join.protocols) {
            self.refuse_join(waiter, GroupError::InconsistentProtocol, id);
        } else if id.is_empty() {
            self.join_new(join, waiter, now);
        } else if self.pending.contains_key(&id) {
            if join.instance.is_some() {
                // This id is pending: it was handed out with MEMBER_ID_REQUIRED. Only dynamic members get such ids, so
                // refuse a static member.
                return self.refuse_join(waiter, GroupError::UnknownMember, id);
            }
            self.admit(id, join, waiter, now);
        } else if let Err(refusal) = self.check_member(&id, join.instance.as_deref()) {
            self.refuse_join(waiter, refusal, id);
        } else {
            self.rejoin(join, waiter, now);
        }
    }

    /// Whether member `id` may join without exceeding the group's maximum size. While a rebalance is being prepared,
    /// only members with a waiting JoinGroup count. In a full group, the places thus go to those that rejoin first.
    fn has_capacity_for(&self, id: &str) -> bool {
        let max = self.limits.max_members;
        let member = self.members.get(id);
        let known = match self.state {
            GroupState::Empty => return self.pending.len() < max || self.pending.contains_key(id),
            GroupState::PreparingRebalance => member.is_some_and(|m| m.joining.is_some()) || self.joining < max,
            _ => member.is_some() || self.members.len() < max,
        };
        known && (member.is_some() || self.pending.len() < max || self.pending.contains_key(id))
    }

    /// How many bytes a join adds to the group's size. A member that rejoins with no more metadata than before adds 0
    /// bytes, so the size limit never refuses it.
    fn bytes_to_add(&self, join: &JoinRequest) -> usize {
        let replaced = join.instance.as_ref().and_then(|instance| self.instances.get(instance));
        let replaced = self.members.get(replaced.unwrap_or(&join.member_id));
        let id = if join.member_id.is_empty() {
            &join.fresh_id
        } else {
            &join.member_id
        };
        // Rejoining does not change a member's instance id or client information. So count the size of the existing
        // values, not of those in the request.
        let (instance, client) = match self.members.get(id) {
            Some(member) => (&member.instance, &member.client),
            None => (&join.instance, &join.client),
        };
        let after = member_bytes(id, instance.as_deref(), client, &join.protocols) + join.protocol_type.len();
        let before = replaced.map_or(0, |member| member.bytes() - member.assignment.len());
        after.saturating_sub(before + self.protocol_type.as_deref().map_or(0, str::len))
    }

    fn refuse_full(&mut self, id: &str, waiter: WaiterId, now: Millis) {
        self.refuse_join(waiter, GroupError::GroupFull, Arc::default());
        let was_pending = self.pending.remove(id).is_some();
        if self.remove(id, "the group is full").is_some() || was_pending {
            self.rebalance_or_complete(now);
        }
    }

    /// Whether `protocol_type` is the group's, and `protocols` contains a protocol that every member supports. An empty
    /// group only requires that neither argument is empty.
    fn agrees_with(&self, protocol_type: &str, protocols: &[AssignmentProtocol]) -> bool {
        if self.members.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type) && protocols.iter().any(|p| self.supported_by_all(&p.name))
    }

    fn join_new(&mut self, join: JoinRequest, waiter: WaiterId, now: Millis) {
        let id = join.fresh_id.clone();
        let replaced = join.instance.as_ref().and_then(|i| self.instances.get(i)).cloned();
        if let Some(old) = replaced {
            self.replace_static(&old, join, waiter, now);
        } else if join.instance.is_none() && join.requires_known_id {
            if MEMBER_BYTES + id.len() > self.limits.free_bytes {
                return self.refuse_join(waiter, GroupError::CoordinatorNotAvailable, join.member_id);
            }
            // Return the id without adding a member yet. If the client never receives the id, no member is left behind.
            self.add_pending(id.clone(), join.session_timeout, now);
            self.refuse_join(waiter, GroupError::MemberIdRequired, id);
        } else {
            self.admit(id, join, waiter, now);
        }
    }

    fn admit(&mut self, id: Arc<str>, join: JoinRequest, waiter: WaiterId, now: Millis) {
        self.pending.remove(&id);
        if self.members.is_empty() {
            self.protocol_type = Some(join.protocol_type.clone());
        }
        if let Some(initial) = &mut self.initial_rebalance {
            initial.joined = true;
        }
        let mut member = ClassicMember::new(id, join, waiter);
        member.deadline = now + NEW_MEMBER_TIMEOUT;
        self.add(member);
        self.rebalance_or_complete(now);
    }

    fn rejoin(&mut self, join: JoinRequest, waiter: WaiterId, now: Millis) {
        let id = join.member_id;
        let unchanged = self.members.get(&id).is_some_and(|m| m.protocols == join.protocols);
        let respond_at_once = match self.state {
            // If the member's protocols are unchanged, it has probably lost its JoinGroup response. Send the response
            // again instead of starting a rebalance.
            GroupState::CompletingRebalance => unchanged,
            // A member that rejoins with the same protocols and metadata gets its response without a rebalance. The
            // exception is the group leader, which rejoins in order to trigger one.
            GroupState::Stable => unchanged && !self.is_leader(&id),
            _ => false,
        };
        if respond_at_once {
            self.renew(&id, now);
            let response = self.joined(&id);
            return self.effects.push(GroupEffect::Joined(waiter, response));
        }
        let earlier = JoinResult::refused(GroupError::RebalanceInProgress, id.clone());
        self.respond_to_join(&id, earlier);
        let Some(mut member) = self.take(&id) else {
            return self.refuse_join(waiter, GroupError::UnknownMember, id);
        };
        member.protocols = join.protocols;
        member.session_timeout = join.session_timeout;
        member.rebalance_timeout = join.rebalance_timeout;
        member.joining = Some(waiter);
        self.add(member);
        self.rebalance_or_complete(now);
    }

    /// KIP-345: a restarted static member replaces its predecessor and inherits its assignment.
    fn replace_static(&mut self, old_id: &Arc<str>, join: JoinRequest, waiter: WaiterId, now: Millis) {
        let id = join.fresh_id.clone();
        let old_leader = self.leader.clone().unwrap_or_default();
        let was_leader = self.is_leader(old_id);
        let fenced = JoinResult::refused(GroupError::FencedInstance, old_id.clone());
        self.respond_to_join(old_id, fenced);
        if let Some(sync) = self.members.get_mut(old_id).and_then(|m| m.syncing.take()) {
            self.refuse_sync(sync, GroupError::FencedInstance);
        }
        let Some(old) = self.remove(old_id, "a new member has its instance id") else {
            return self.admit(id, join, waiter, now);
        };
        let same_topics = same_topics(&old, &join, self.protocol.as_deref());
        let can_skip_assignment = join.can_skip_assignment;
        self.add(ClassicMember {
            assignment: old.assignment,
            synced: old.synced,
            new: false,
            ..ClassicMember::new(id.clone(), join, waiter)
        });
        if was_leader {
            self.leader = Some(id.clone());
        }
        self.renew(&id, now);
        if self.state != GroupState::Stable || !same_topics || self.protocol.as_ref() != Some(&self.choose_protocol()) {
            // Rebalance instead of keeping the old assignment. This is needed even in CompletingRebalance, because the
            // group leader may already be assigning partitions to the replaced member id.
            return self.rebalance_or_complete(now);
        }
        // Store the group, or the next coordinator would fence the new member id (KAFKA-10284).
        self.is_unsaved = true;
        let mut response = self.joined(&id);
        response.skip_assignment = was_leader && can_skip_assignment;
        if !can_skip_assignment {
            // The group keeps its assignment, but this client is too old for `skip_assignment` (KIP-814). If the
            // response named it as the group leader, it would compute a new assignment. So report the leader's previous
            // member id, which never equals the client's new id.
            response.leader = old_leader;
            response.members.clear();
        }
        self.respond_to_join(&id, response);
    }
}

/// Whether `join` subscribes to the same topics as `member`, the static member that it replaces. The rest of the
/// metadata is not compared, because sticky assignors include the owned partitions in it. Returns true if either
/// subscription can't be decoded.
fn same_topics(member: &ClassicMember, join: &JoinRequest, protocol: Option<&str>) -> bool {
    let Some(protocol) = protocol.filter(|_| &*join.protocol_type == consumer_protocol::CONSUMER) else {
        return true;
    };
    let topics = |protocols: &[AssignmentProtocol]| protocols.iter().find(|p| &*p.name == protocol)?.topics;
    match (topics(&member.protocols), topics(&join.protocols)) {
        (Some(before), Some(after)) => before == after,
        _ => true,
    }
}
