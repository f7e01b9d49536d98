//! Members with the classic protocol in a KIP-848 group, while an application migrates.
//!
//! Such a group has no leader. JoinGroup moves the member towards its target assignment, and returns its member epoch
//! as the generation. SyncGroup returns the assigned partitions. Heartbeat makes a member rejoin only if its own
//! partitions must change.

use super::ConsumerGroup;
use super::member::ConsumerMember;
use crate::consumer_protocol::{self, CONSUMER};
use crate::member::Client;
use crate::member::{AssignmentProtocol, JoinRequest, MemberClaim, Millis, NEVER, SyncRequest, WaiterId};
use crate::results::{GroupEffect, GroupError, JoinResult, SyncResult};
use crate::topics::{Subscription, TopicView};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::PartitionId;

/// Maximum size of a classic member's subscription. It is limited because it is decoded while all groups are locked.
const MAX_SUBSCRIPTION_BYTES: usize = 1 << 20;

/// Resolves (topic name, partition indexes) pairs to partition ids, and skips the partitions that do not exist.
pub(super) fn partition_ids(
    named: Vec<(String, Vec<i32>)>,
    view: &TopicView,
    client: &Client,
) -> BTreeSet<PartitionId> {
    let names = view.names_of(client.user);
    let topics = named
        .into_iter()
        .filter_map(|(name, all)| Some((names.topic(&view.state, &name).ok()?, all)));
    let ids = topics.flat_map(|(topic, all)| {
        let indexes = all.into_iter().filter_map(|index| u32::try_from(index).ok());
        let existing = indexes.filter(|index| (*index as usize) < topic.partitions.len());
        existing.map(|index| PartitionId { topic: topic.id, index })
    });
    ids.collect()
}

impl ConsumerGroup {
    /// Handles a JoinGroup request. The response never waits for other members.
    pub(crate) fn join(&mut self, join: JoinRequest, waiter: WaiterId, view: &TopicView, now: Millis) {
        let is_new = join.member_id.is_empty();
        let id = if is_new { &join.fresh_id } else { &join.member_id }.clone();
        let response = if is_new && join.instance.is_none() && join.requires_known_id {
            JoinResult::refused(GroupError::MemberIdRequired, id)
        } else {
            let sent_id = join.member_id.clone();
            let joined = self.try_join(id, join, view, now);
            joined.unwrap_or_else(|refusal| JoinResult::refused(refusal, sent_id))
        };
        self.effects.push(GroupEffect::Joined(waiter, response));
    }

    fn try_join(
        &mut self,
        id: Arc<str>,
        join: JoinRequest,
        view: &TopicView,
        now: Millis,
    ) -> Result<JoinResult, GroupError> {
        let is_consumer = &*join.protocol_type == CONSUMER && self.shares_a_protocol(&join.protocols);
        let protocol = join.protocols.first().filter(|_| is_consumer).cloned();
        let protocol = protocol.ok_or(GroupError::InconsistentProtocol)?;
        if protocol.metadata.len() > MAX_SUBSCRIPTION_BYTES {
            return Err(GroupError::MemberTooLarge);
        }
        let subscription = Subscription {
            names: consumer_protocol::topics(&protocol.metadata).ok_or(GroupError::InconsistentProtocol)?,
            pattern: String::new(),
            user: join.client.user,
        };
        let replaced = match &join.instance {
            Some(instance) if join.member_id.is_empty() => self.instances.get(instance).cloned(),
            Some(instance) => Some(self.member(&id, Some(instance))?.id.clone()),
            None => self.members.contains_key(&id).then(|| id.clone()),
        };
        let member = ConsumerMember {
            protocols: join.protocols,
            session_timeout: join.session_timeout,
            rebalance_timeout: join.rebalance_timeout,
            ..ConsumerMember::new(id.clone(), join.instance, join.client)
        };
        self.admit(replaced, member, subscription, now)?;
        self.update_targets(&id, view, None, now)?;
        let owned = consumer_protocol::owned(&protocol.metadata).unwrap_or_default();
        let owned = partition_ids(owned, view, &self.members[&id].client);
        self.reconcile(&id, self.members[&id].epoch, Some(&owned), view, now);
        let member = self.members.get_mut(&id).expect("it was admitted");
        if member.revoking.is_empty() {
            member.rebalance_deadline = NEVER;
        }
        Ok(JoinResult {
            generation: member.epoch,
            protocol_type: Some(CONSUMER.into()),
            protocol: Some(protocol.name),
            member_id: id,
            ..JoinResult::default()
        })
    }

    /// Whether at least one of `protocols` is supported by every classic member. The classic members need a common
    /// protocol in case the group is converted back to a classic group.
    fn shares_a_protocol(&self, protocols: &[AssignmentProtocol]) -> bool {
        protocols.iter().any(|protocol| {
            let mut classic = self.members.values().filter(|member| member.is_classic());
            classic.all(|member| member.protocols.iter().any(|own| own.name == protocol.name))
        })
    }

    /// Handles a SyncGroup request, which returns the member's assigned partitions.
    pub(crate) fn sync(&mut self, sync: &SyncRequest, waiter: WaiterId, view: &TopicView, now: Millis) {
        self.refresh_topics(view);
        let response = self.classic_member(&sync.claim).and_then(|member| {
            let topics = self.subscriptions.topics(member.subscription);
            let topics = topics.ok_or(GroupError::CoordinatorLoading)?;
            Ok(SyncResult {
                error: None,
                protocol_type: Some(CONSUMER.into()),
                protocol: sync.protocol.clone(),
                assignment: super::describe::encode(&super::describe::named(member.assigned.keys(), Some(topics))),
            })
        });
        if response.is_ok() {
            self.renew(&sync.claim.member_id, now);
        }
        let response = response.unwrap_or_else(SyncResult::refused);
        self.effects.push(GroupEffect::Synced(waiter, response));
    }

    /// Handles a classic member's Heartbeat. Returns `RebalanceInProgress` if the member must rejoin to gain or lose
    /// partitions.
    pub(crate) fn classic_heartbeat(
        &mut self,
        claim: &MemberClaim,
        view: &TopicView,
        now: Millis,
    ) -> Result<(), GroupError> {
        self.classic_member(claim)?;
        self.renew(&claim.member_id, now);
        self.update_targets(&claim.member_id, view, None, now)?;
        let member = self.members.get_mut(&claim.member_id).expect("it was checked");
        let loses = !member.revoking.is_empty() || member.assigned.keys().any(|id| !member.target.contains(id));
        let gains = member.target.iter().any(|id| !self.owned_partitions.contains(id));
        if !loses && !gains {
            // The member need not rejoin. Cancel its deadline for rejoining, which is still set if its target
            // assignment changed and then changed back.
            member.rebalance_deadline = NEVER;
            return Ok(());
        }
        member.expect_rebalance(now);
        self.wake = self.wake.min(member.rebalance_deadline);
        Err(GroupError::RebalanceInProgress)
    }

    fn classic_member(&self, claim: &MemberClaim) -> Result<&ConsumerMember, GroupError> {
        let member = self.member(&claim.member_id, claim.instance.as_deref())?;
        if !member.is_classic() {
            Err(GroupError::UnknownMember)
        } else if claim.generation != member.epoch {
            Err(GroupError::IllegalGeneration)
        } else {
            Ok(member)
        }
    }
}
