//! A group of any type: a classic group, a consumer group of KIP-848, or a share group. Requests of the classic
//! protocol work on the first two types, and convert a group from one to the other where necessary. A share group never
//! changes its type.

use super::classic::ClassicGroup;
use super::consumer::{ConsumerDescription, ConsumerGroup};
use super::consumer_protocol::{self, CONSUMER};
use super::member::{JoinRequest, LeavingMember, MemberClaim, Millis, RemovedMember, SyncRequest, WaiterId};
use super::results::{GroupDescription, GroupEffect, GroupError, GroupState, GroupType, JoinResult, SyncResult};
use super::topics::TopicView;
use super::writer::GroupWrite;
use crate::PartitionCommit;
use broker::{GroupMetadata, MemberRows};
use bytes::Bytes;
use prost::Message;
use proto::MemberRow;
use std::sync::Arc;

/// The limits of a group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GroupLimits {
    /// How long the first member of an empty group waits for more members, in milliseconds.
    pub(crate) initial_rebalance_delay: Millis,
    /// Maximum number of members.
    pub(crate) max_members: usize,
    /// Approximate limit on the total size of the members' metadata and assignments, in bytes.
    pub(crate) max_bytes: usize,
    /// By how many bytes the group may grow before the memory limit for all groups is reached. The coordinator updates
    /// it before each call of the state machine.
    pub(crate) free_bytes: usize,
}

/// The state machine of a group.
pub(crate) enum Group {
    Classic(ClassicGroup),
    Consumer(ConsumerGroup),
    /// A share group has members and subscriptions as in KIP-848, but its members hold no partitions. See
    /// `consumer/share.rs`.
    Share(ConsumerGroup),
}

/// A copy of a group's state, so that its description can be built without holding the lock that all groups share.
pub(crate) enum GroupSnapshot {
    /// A classic group's description. If the members are consumers, also their encoded subscriptions.
    Classic(GroupDescription, Option<Vec<Bytes>>),
    Consumer(ConsumerDescription),
    Share(ConsumerDescription),
}

impl GroupSnapshot {
    /// Builds the description. Decoding the subscriptions can take long, so call this without the lock that all groups
    /// share.
    pub(crate) fn into_description(self) -> GroupDescription {
        match self {
            Self::Classic(description, subscriptions) => GroupDescription {
                subscribed: subscriptions.and_then(consumer_protocol::all_topics),
                ..description
            },
            Self::Consumer(description) => description.into(),
            Self::Share(description) => GroupDescription {
                group_type: GroupType::Share,
                protocol_type: GroupType::Share.name().into(),
                ..description.into()
            },
        }
    }
}

/// Evaluates `$body` on the inner state machine, whatever the group's type.
macro_rules! either {
    ($self:ident, $group:ident => $body:expr) => {
        match $self {
            Self::Classic($group) => $body,
            Self::Consumer($group) | Self::Share($group) => $body,
        }
    };
}

impl Group {
    /// Restores a group from its stored rows. Each member gets a full session timeout from `now`.
    pub(crate) fn restore(limits: GroupLimits, stored: GroupMetadata, members: MemberRows, now: Millis) -> Self {
        let members = members.into_iter().filter_map(|(id, row)| {
            let row = MemberRow::decode(row);
            let row = row.inspect_err(|error| tracing::error!(member = %id, %error, "can't read a stored member"));
            Some((Arc::from(id), row.ok()?))
        });
        match GroupType::of(&stored) {
            GroupType::Classic => Self::Classic(ClassicGroup::restore(limits, stored, members, now)),
            GroupType::Consumer => Self::Consumer(ConsumerGroup::restore(limits, &stored, members, now)),
            GroupType::Share => Self::Share(ConsumerGroup::restore(limits, &stored, members, now)),
        }
    }

    /// Returns the KIP-848 state machine for a member that joins with that protocol. A classic group is converted
    /// first.
    pub(crate) fn upgrade(&mut self, view: &TopicView, now: Millis) -> Result<&mut ConsumerGroup, GroupError> {
        if let Self::Classic(classic) = self {
            *self = Self::Consumer(ConsumerGroup::from_classic(classic, view, now)?);
        }
        self.as_consumer().ok_or(GroupError::WrongType)
    }

    pub(crate) fn as_consumer(&mut self) -> Option<&mut ConsumerGroup> {
        match self {
            Self::Classic(_) | Self::Share(_) => None,
            Self::Consumer(group) => Some(group),
        }
    }

    /// The inner state machine of a KIP-848 consumer group or a share group. `None` for a classic group, whose
    /// subscriptions the coordinator does not resolve.
    pub(crate) fn with_subscriptions(&mut self) -> Option<&mut ConsumerGroup> {
        match self {
            Self::Classic(_) => None,
            Self::Consumer(group) | Self::Share(group) => Some(group),
        }
    }

    /// Handles a JoinGroup request. An empty KIP-848 group is converted to a classic group first.
    pub(crate) fn join(&mut self, join: JoinRequest, waiter: WaiterId, view: &TopicView, now: Millis) {
        match self {
            Self::Consumer(group) if group.size() > 0 => group.join(join, waiter, view, now),
            Self::Consumer(group) => {
                *self = Self::Classic(group.downgrade(view, now));
                self.join(join, waiter, view, now);
            }
            Self::Classic(group) => group.join(join, waiter, now),
            Self::Share(group) => {
                let refusal = JoinResult::refused(GroupError::InconsistentProtocol, join.member_id);
                group.effects.push(GroupEffect::Joined(waiter, refusal));
            }
        }
    }

    pub(crate) fn sync(&mut self, sync: SyncRequest, waiter: WaiterId, view: &TopicView, now: Millis) {
        match self {
            Self::Classic(group) => group.sync(sync, waiter, now),
            Self::Consumer(group) => group.sync(&sync, waiter, view, now),
            Self::Share(group) => {
                let refusal = SyncResult::refused(GroupError::UnknownMember);
                group.effects.push(GroupEffect::Synced(waiter, refusal));
            }
        }
    }

    pub(crate) fn heartbeat(&mut self, claim: &MemberClaim, view: &TopicView, now: Millis) -> Result<(), GroupError> {
        match self {
            Self::Classic(group) => group.heartbeat(claim, now),
            Self::Consumer(group) => group.classic_heartbeat(claim, view, now),
            Self::Share(_) => Err(GroupError::UnknownMember),
        }
    }

    pub(crate) fn leave(&mut self, leaving: &[LeavingMember], now: Millis) -> Vec<Result<(), GroupError>> {
        either!(self, group => group.leave(leaving, now))
    }

    /// Checks whether an OffsetCommit is allowed. If a topic was dropped and recreated under the same name, a KIP-848
    /// group removes from `commits` the offsets that are meant for the old topic. The client is told that they
    /// succeeded, but they must not be stored.
    pub(crate) fn check_commit(
        &mut self,
        claim: &MemberClaim,
        commits: &mut Vec<PartitionCommit>,
        view: &TopicView,
        now: Millis,
    ) -> Result<(), GroupError> {
        match self {
            Self::Classic(group) => group.check_commit(claim, now),
            Self::Share(_) => Err(GroupError::WrongType),
            Self::Consumer(group) => {
                group.check_commit(claim, commits.iter().map(|commit| commit.partition))?;
                commits.retain(|commit| !group.commits_for_dropped_topic(claim, commit.partition, view));
                Ok(())
            }
        }
    }

    /// Handles expired deadlines. Also converts a KIP-848 group to a classic group once only classic members are left,
    /// so call it after each request too.
    pub(crate) fn tick(&mut self, view: impl FnOnce() -> TopicView, now: Millis) {
        either!(self, group => group.tick(now));
        if let Self::Consumer(group) = self
            && group.has_only_classic_members()
        {
            *self = Self::Classic(group.downgrade(&view(), now));
        }
    }

    /// Sets [`GroupLimits::free_bytes`].
    pub(crate) fn set_free_bytes(&mut self, bytes: usize) {
        either!(self, group => group.limits.free_bytes = bytes);
    }

    /// When to call [`Self::tick`] next.
    pub(crate) fn wake(&self) -> Millis {
        either!(self, group => group.wake)
    }

    /// Takes the group's unsaved changes. They must be stored before any response that reflects them is sent.
    pub(crate) fn take_write(&mut self) -> Option<GroupWrite> {
        match self {
            Self::Classic(group) => group.take_write(),
            Self::Consumer(group) => group.take_write(),
            Self::Share(group) => group.take_share_write(),
        }
    }

    /// Removes and returns what the group has collected since the last call: the responses to send to waiting requests,
    /// and the list of removed members.
    pub(crate) fn take_effects(&mut self) -> (Vec<GroupEffect>, Vec<RemovedMember>) {
        either!(self, group => (std::mem::take(&mut group.effects), std::mem::take(&mut group.removed)))
    }

    /// Number of members, including clients that have a member id but have not joined yet.
    pub(crate) fn size(&self) -> usize {
        either!(self, group => group.size())
    }

    /// The session timeout of a member, in milliseconds. `None` if it is no member.
    pub(crate) fn session_timeout(&self, member_id: &str) -> Option<u32> {
        either!(self, group => group.members.get(member_id).map(|member| member.session_timeout))
    }

    /// Approximate memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        either!(self, group => group.bytes())
    }

    pub(crate) fn snapshot(&mut self, view: &TopicView) -> GroupSnapshot {
        match self {
            Self::Classic(group) => GroupSnapshot::Classic(group.describe(), group.subscriptions.clone()),
            Self::Consumer(group) => GroupSnapshot::Consumer(group.describe(view)),
            Self::Share(group) => GroupSnapshot::Share(group.describe_shares(view)),
        }
    }

    pub(crate) fn state(&self) -> GroupState {
        match self {
            Self::Classic(group) => group.state,
            Self::Consumer(group) => group.state(),
            Self::Share(group) => group.share_state(),
        }
    }

    pub(crate) fn group_type(&self) -> GroupType {
        match self {
            Self::Classic(_) => GroupType::Classic,
            Self::Consumer(_) => GroupType::Consumer,
            Self::Share(_) => GroupType::Share,
        }
    }

    /// The group's protocol type, such as `consumer`. Empty if the group never had a member.
    pub(crate) fn protocol_type(&self) -> Arc<str> {
        match self {
            Self::Classic(group) => group.protocol_type.clone().unwrap_or_default(),
            Self::Consumer(_) => CONSUMER.into(),
            Self::Share(_) => GroupType::Share.name().into(),
        }
    }
}
