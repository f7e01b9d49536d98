//! The state machine of one consumer group, with the classic protocol. Each step takes a request or the current time,
//! and leaves its effects in [`ClassicGroup::effects`]. It has no clock, no I/O and no waits.
//!
//! ```text
//!             first join                     all joined, or time is up
//!   Empty ---------------> PreparingRebalance ---------------> CompletingRebalance
//!     ^                     ^   |         ^                      |          |
//!     |   no member left    |   |         | join, leave, expiry  |          | the leader's SyncGroup
//!     +---------------------|---+         +----------------------+          v
//!                           +------------------------------------------- Stable
//! ```
//!
//! A generation is one pass through CompletingRebalance. Generation numbers grow by one, and are never reused. A
//! waiting request is identified by a [`WaiterId`]. Each waiter gets exactly one response, through a [`GroupEffect`].

mod join;
mod member;
mod rebalance;
mod stored;
mod sync;

pub(crate) use member::ClassicMember;

use crate::consumer_protocol;
use crate::group::GroupLimits;
use crate::member::{LeavingMember, MEMBER_BYTES, MemberClaim, Millis, NEVER, RemovedMember, WaiterId};
use crate::results::{
    DescribedMember, GroupDescription, GroupEffect, GroupError, GroupState, GroupType, JoinResult, SyncResult,
};
use bytes::Bytes;
use rebalance::InitialRebalance;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// How long a rebalance waits for a client that was assigned a member id but has not joined with it. Clients join at
/// once, so a missing client has probably lost its connection before it received the id. Apache Kafka waits for the
/// whole session timeout instead, which blocks the other members.
const PENDING_TIMEOUT: Millis = 3_000;

/// A group with the classic protocol.
#[derive(Default)]
pub(crate) struct ClassicGroup {
    pub(crate) limits: GroupLimits,
    /// `Empty`, `PreparingRebalance`, `CompletingRebalance` or `Stable`, as in Kafka.
    pub(crate) state: GroupState,
    /// Set during the initial rebalance of an empty group.
    pub(crate) initial_rebalance: Option<InitialRebalance>,
    pub(crate) generation: i32,
    /// The protocol type of the current or last members.
    pub(crate) protocol_type: Option<Arc<str>>,
    pub(crate) protocol: Option<Arc<str>>,
    pub(crate) leader: Option<Arc<str>>,
    pub(crate) members: BTreeMap<Arc<str>, ClassicMember>,
    /// Member ids by instance id.
    pub(crate) instances: BTreeMap<Arc<str>, Arc<str>>,
    /// Member ids that were returned with MEMBER_ID_REQUIRED and not used yet.
    pub(crate) pending: BTreeMap<Arc<str>, PendingMember>,
    /// Number of members that support each protocol.
    supported: HashMap<Arc<str>, usize>,
    /// Number of waiting JoinGroup requests.
    pub(crate) joining: usize,
    /// The members' subscriptions when the generation began; `None` if the members are not consumers. They are kept
    /// encoded, because decoding can take long, and this state machine runs under a lock that all groups share.
    pub(crate) subscriptions: Option<Vec<Bytes>>,
    /// Whether the group must be stored before the next response: it has a new generation, assignment or static member.
    pub(crate) is_unsaved: bool,
    /// The ids of removed members that the next write must delete from storage. `None` before this coordinator's first
    /// write, which replaces the whole stored group and so needs no such list.
    unsaved_removals: Option<Vec<Arc<str>>>,
    /// The deadline for members to rejoin. After it, the rebalance continues without those that have not.
    pub(crate) join_deadline: Millis,
    /// The deadline for SyncGroup. Members that have not sent it by then are removed.
    pub(crate) sync_deadline: Millis,
    /// When to call [`ClassicGroup::tick`] next: a lower bound of all deadlines.
    pub(crate) wake: Millis,
    pub(crate) bytes: usize,
    /// The group's size in bytes when it was last stored in full. At least this much stays charged to the memory limit.
    /// A rebalance clears the assignments, and this charge keeps their memory reserved for the new ones.
    stored_bytes: usize,
    /// Responses to waiting requests. The coordinator takes and sends them after each operation on the group.
    pub(crate) effects: Vec<GroupEffect>,
    /// Members that were removed. The coordinator takes and logs them after each request or timer.
    pub(crate) removed: Vec<RemovedMember>,
}

/// A member id that the coordinator has given to a client, which has not yet joined with it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingMember {
    /// The time at which rebalances stop waiting for the client to join with this member id.
    pub(crate) awaited: Millis,
    /// When this member id becomes invalid.
    pub(crate) deadline: Millis,
}

impl PendingMember {
    /// The next time at which the group must check this pending member id. That is first the time at which rebalances
    /// stop waiting for the client, and then the time at which the id expires.
    fn next(&self, now: Millis) -> Millis {
        if self.awaited > now {
            self.awaited.min(self.deadline)
        } else {
            self.deadline
        }
    }
}

impl ClassicGroup {
    /// An empty group. Its next generation is `generation` plus one.
    pub(crate) fn new(limits: GroupLimits, generation: i32, protocol_type: Option<Arc<str>>) -> Self {
        Self {
            limits,
            generation,
            protocol_type,
            join_deadline: NEVER,
            sync_deadline: NEVER,
            wake: NEVER,
            ..Self::default()
        }
    }

    /// The number of members, including clients that have a member id but have not joined yet.
    pub(crate) fn size(&self) -> usize {
        self.members.len() + self.pending.len()
    }

    /// Approximate memory of metadata, assignments and members, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let pending: usize = self.pending.keys().map(|id| MEMBER_BYTES + id.len()).sum();
        self.bytes.max(self.stored_bytes) + pending + self.protocol_type.as_deref().map_or(0, str::len)
    }

    /// How many bytes of metadata and assignments the current request may add to the group. If the group has shrunk
    /// since it was last stored, it may always grow back to the stored size.
    fn free_bytes(&self) -> usize {
        self.limits
            .free_bytes
            .saturating_add(self.stored_bytes.saturating_sub(self.bytes))
    }

    /// Whether the members use the protocol type of consumers.
    pub(crate) fn is_consumer(&self) -> bool {
        self.protocol_type.as_deref() == Some(consumer_protocol::CONSUMER)
    }

    /// The group's description for DescribeGroups. The subscribed topics are left unset, because decoding them from
    /// [`Self::subscriptions`] can take long.
    pub(crate) fn describe(&self) -> GroupDescription {
        let protocol = self.protocol.clone().filter(|_| self.state == GroupState::Stable);
        let member = |m: &ClassicMember| DescribedMember {
            id: m.id.to_string(),
            instance: m.instance.as_deref().map(str::to_owned),
            client_id: m.client.id.to_string(),
            client_host: m.client.host.to_string(),
            metadata: protocol.as_deref().map(|p| m.metadata(p)).unwrap_or_default(),
            assignment: m.assignment.clone(),
        };
        GroupDescription {
            group_type: GroupType::Classic,
            state: self.state,
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            members: self.members.values().map(member).collect(),
            protocol: protocol.unwrap_or_default(),
            subscribed: None,
        }
    }

    /// Handles a Heartbeat request, which renews the member's session.
    pub(crate) fn heartbeat(&mut self, claim: &MemberClaim, now: Millis) -> Result<(), GroupError> {
        self.check_claim(claim)?;
        self.confirm_generation(claim);
        self.renew(&claim.member_id, now);
        match self.state {
            GroupState::PreparingRebalance => Err(GroupError::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    /// Checks whether an OffsetCommit is allowed. The commit also extends the session.
    pub(crate) fn check_commit(&mut self, claim: &MemberClaim, now: Millis) -> Result<(), GroupError> {
        if claim.generation < 0 && self.state == GroupState::Empty {
            // A commit without a generation to an empty group is allowed. It comes from an administrator, or from a
            // consumer that assigns partitions manually.
            return Ok(());
        }
        match self.check_claim(claim) {
            Err(GroupError::IllegalGeneration) if self.has_missed_join_response(claim) => {
                return Err(GroupError::RebalanceInProgress);
            }
            checked => checked?,
        }
        self.confirm_generation(claim);
        if self.state == GroupState::CompletingRebalance {
            return Err(GroupError::RebalanceInProgress);
        }
        // An inherited session stays in doubt, because librdkafka retries a commit even after it has given up its id.
        self.extend_session(&claim.member_id, now);
        Ok(())
    }

    /// Whether the member still uses the previous generation, probably because it missed its JoinGroup response. That
    /// happens when the coordinator moves, as the client then closes its connection.
    ///
    /// Such a member's commits get REBALANCE_IN_PROGRESS. Apache Kafka returns ILLEGAL_GENERATION instead, which makes
    /// librdkafka give up all partitions and their uncommitted progress.
    fn has_missed_join_response(&self, claim: &MemberClaim) -> bool {
        claim.generation == self.generation - 1 && self.members[&claim.member_id].may_lack_generation
    }

    /// Notes that a member knows the current generation, if `claim` names that generation.
    fn confirm_generation(&mut self, claim: &MemberClaim) {
        if claim.generation == self.generation
            && let Some(member) = self.members.get_mut(&claim.member_id)
        {
            member.may_lack_generation = false;
        }
    }

    /// Handles a LeaveGroup request. Returns a result for each entry, in order.
    pub(crate) fn leave(&mut self, leaving: &[LeavingMember], now: Millis) -> Vec<Result<(), GroupError>> {
        let results: Vec<_> = leaving.iter().map(|l| self.leave_one(l)).collect();
        if results.iter().any(Result::is_ok) {
            self.rebalance_or_complete(now);
        }
        results
    }

    fn leave_one(&mut self, leaving: &LeavingMember) -> Result<(), GroupError> {
        if leaving.member_id.is_empty() {
            let known = leaving.instance.as_ref().and_then(|i| self.instances.get(i));
            let id = known.cloned().ok_or(GroupError::UnknownMember)?;
            self.remove(&id, "an administrator removed it");
        } else if self.pending.remove(&leaving.member_id).is_none() {
            self.check_member(&leaving.member_id, leaving.instance.as_deref())?;
            self.remove(&leaving.member_id, "it left");
        }
        Ok(())
    }

    /// Handles expired deadlines: ends sessions, and completes rebalances without the members that are missing.
    pub(crate) fn tick(&mut self, now: Millis) {
        if now < self.wake {
            return;
        }
        if self.join_deadline <= now {
            self.on_join_deadline(now);
        }
        if self.sync_deadline <= now {
            self.on_sync_deadline(now);
        }
        self.end_sessions(now);
        let sessions = self.members.values().map(|m| m.deadline);
        self.wake = sessions
            .chain(self.pending.values().map(|p| p.next(now)))
            .chain([self.join_deadline, self.sync_deadline])
            .min()
            .unwrap_or(NEVER);
    }

    fn end_sessions(&mut self, now: Millis) {
        if !self.pending.is_empty() {
            self.pending.retain(|_, pending| pending.deadline > now);
            self.complete_if_all_joined(now);
        }
        for id in self.ids_of(|m| m.deadline <= now) {
            // Check the deadline again: removing a member earlier in this loop may have advanced the rebalance, which
            // renews the sessions of the other members.
            let Some(member) = self.members.get_mut(&id).filter(|m| m.deadline <= now) else {
                continue;
            };
            if !member.new && (member.joining.is_some() || member.syncing.is_some()) {
                // A member whose JoinGroup or SyncGroup is waiting sends no heartbeats, so it must not time out. Its
                // session restarts with the response.
                member.deadline = NEVER;
                continue;
            }
            self.remove(&id, "its session timed out");
            self.rebalance_or_complete(now);
        }
    }

    /// The ids of the members that satisfy `matches`.
    pub(crate) fn ids_of(&self, matches: impl Fn(&ClassicMember) -> bool) -> Vec<Arc<str>> {
        let members = self.members.values().filter(|m| matches(m));
        members.map(|m| m.id.clone()).collect()
    }

    /// Checks that the member exists and was not fenced by a newer member with the same instance id.
    pub(crate) fn check_member(&self, member_id: &str, instance: Option<&str>) -> Result<(), GroupError> {
        match instance.map(|instance| self.instances.get(instance)) {
            Some(None) => Err(GroupError::UnknownMember),
            Some(Some(holder)) if **holder != *member_id => Err(GroupError::FencedInstance),
            _ => self.members.get(member_id).map(drop).ok_or(GroupError::UnknownMember),
        }
    }

    /// Checks that the member id and instance id in `claim` identify a member of the group, and that its generation is
    /// valid.
    pub(crate) fn check_claim(&self, claim: &MemberClaim) -> Result<(), GroupError> {
        self.check_member(&claim.member_id, claim.instance.as_deref())?;
        if claim.generation != self.generation && self.members[&claim.member_id].epoch != Some(claim.generation) {
            return Err(GroupError::IllegalGeneration);
        }
        Ok(())
    }

    pub(crate) fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    /// Restarts the session of a member that has shown that it still uses its id.
    pub(crate) fn renew(&mut self, member_id: &str, now: Millis) {
        if let Some(member) = self.members.get_mut(member_id) {
            member.has_inherited_session = false;
        }
        self.extend_session(member_id, now);
    }

    fn extend_session(&mut self, member_id: &str, now: Millis) {
        if let Some(member) = self.members.get_mut(member_id) {
            member.deadline = now + Millis::from(member.session_timeout);
            self.wake = self.wake.min(member.deadline);
        }
    }

    /// Counts an inherited session from `silence` milliseconds ago, when a coordinator last served the member.
    pub(crate) fn backdate_session(&mut self, member_id: &str, silence: Millis, now: Millis) {
        if let Some(member) = self.members.get_mut(member_id).filter(|m| m.is_unheard()) {
            let remaining = Millis::from(member.session_timeout).saturating_sub(silence);
            member.deadline = member.deadline.min(now + remaining);
            self.wake = self.wake.min(member.deadline);
        }
    }

    /// Remembers a member id that was given to a client, until the client joins with it or `session_timeout` passes.
    pub(crate) fn add_pending(&mut self, id: Arc<str>, session_timeout: u32, now: Millis) {
        let pending = PendingMember {
            awaited: now + PENDING_TIMEOUT,
            deadline: now + Millis::from(session_timeout),
        };
        self.wake = self.wake.min(pending.next(now));
        self.pending.insert(id, pending);
    }

    /// Adds a member. The caller must start or complete a rebalance.
    pub(crate) fn add(&mut self, member: ClassicMember) {
        if let Some(instance) = &member.instance {
            self.instances.insert(instance.clone(), member.id.clone());
        }
        if self.leader.is_none() {
            self.leader = Some(member.id.clone());
        }
        for protocol in &member.protocols {
            *self.supported.entry(protocol.name.clone()).or_default() += 1;
        }
        self.bytes += member.bytes();
        self.joining += usize::from(member.joining.is_some());
        self.wake = self.wake.min(member.deadline);
        self.members.insert(member.id.clone(), member);
    }

    /// Removes a member temporarily, so that the caller can change it and [`Self::add`] it again.
    pub(crate) fn take(&mut self, member_id: &str) -> Option<ClassicMember> {
        let member = self.members.remove(member_id)?;
        for protocol in &member.protocols {
            if let Some(count) = self.supported.get_mut(&protocol.name) {
                *count -= 1;
            }
        }
        self.supported.retain(|_, count| *count > 0);
        self.bytes -= member.bytes();
        self.joining -= usize::from(member.joining.is_some());
        Some(member)
    }

    /// Removes a member and refuses its waiting requests. The caller must start or complete a rebalance. `reason` is
    /// logged.
    pub(crate) fn remove(&mut self, member_id: &str, reason: &'static str) -> Option<ClassicMember> {
        let mut member = self.take(member_id)?;
        match &mut self.unsaved_removals {
            Some(ids) => ids.push(member.id.clone()),
            None => self.is_unsaved = true,
        }
        self.removed.push(RemovedMember {
            id: member.id.clone(),
            client_host: member.client.host.clone(),
            reason,
        });
        if let Some(waiter) = member.joining.take() {
            self.refuse_join(waiter, GroupError::UnknownMember, Arc::default());
        }
        if let Some(waiter) = member.syncing.take() {
            self.refuse_sync(waiter, GroupError::UnknownMember);
        }
        if let Some(instance) = &member.instance {
            self.instances.remove(instance);
        }
        if self.is_leader(member_id) {
            self.leader = self.members.keys().next().cloned();
        }
        Some(member)
    }

    /// Responds to the member's waiting JoinGroup, if any.
    pub(crate) fn respond_to_join(&mut self, member_id: &str, response: JoinResult) {
        if let Some(waiter) = self.members.get_mut(member_id).and_then(|m| m.joining.take()) {
            self.joining -= 1;
            self.effects.push(GroupEffect::Joined(waiter, response));
        }
    }

    pub(crate) fn refuse_join(&mut self, waiter: WaiterId, refusal: GroupError, member_id: Arc<str>) {
        let response = JoinResult::refused(refusal, member_id);
        self.effects.push(GroupEffect::Joined(waiter, response));
    }

    pub(crate) fn refuse_sync(&mut self, waiter: WaiterId, refusal: GroupError) {
        let response = SyncResult::refused(refusal);
        self.effects.push(GroupEffect::Synced(waiter, response));
    }

    pub(crate) fn supported_by_all(&self, protocol: &str) -> bool {
        self.supported.get(protocol).copied().unwrap_or(0) == self.members.len()
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod property_tests;
