//! ConsumerGroupHeartbeat: a member joins, changes its subscription, reports its partitions, or leaves.

use super::member::ConsumerMember;
use super::{Assignor, ConsumerGroup};
use crate::member::{Client, MEMBER_BYTES, Millis, NEVER};
use crate::results::GroupError;
use crate::topics::{NAME_BYTES, Subscription, TopicView};
use cluster::catalog::{GroupSetting, GroupSettings};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::PartitionId;

/// The epoch with which a static member leaves. Its partitions stay reserved for one session timeout.
pub const STATIC_LEAVE_EPOCH: i32 = -2;

/// The default time between the heartbeats of a KIP-848 member. It is shorter than Kafka's 5 s to speed up rebalances:
/// moving a partition takes up to two heartbeat intervals. A coordinator with many members chooses a longer interval.
const HEARTBEAT_INTERVAL_MS: u32 = 1_000;
/// The default session timeout of a KIP-848 member, as in Kafka.
const SESSION_TIMEOUT_MS: u32 = 45_000;
/// The shortest heartbeat interval while a group reconciles, in milliseconds. It must cover a round trip and a
/// replicated write, because librdkafka also uses it as the heartbeat's timeout.
const MIN_INTERVAL_MS: u32 = 250;
/// The default heartbeat interval grows with the coordinator's load, up to this many milliseconds.
const MAX_INTERVAL_MS: u32 = 5_000;
/// To limit the coordinator's load, the default heartbeat interval is this many milliseconds times the number of
/// members in all its groups. The result is kept between `HEARTBEAT_INTERVAL_MS` and `MAX_INTERVAL_MS`.
const INTERVAL_MS_PER_MEMBER: usize = 4;

/// A ConsumerGroupHeartbeat request. A field that is `None` has not changed since the member's last heartbeat.
#[derive(Clone, Debug, Default)]
pub struct ConsumerHeartbeat {
    /// The member id. It is set even when the member joins.
    pub member_id: Arc<str>,
    /// The member's epoch, 0 to join, -1 to leave, or [`STATIC_LEAVE_EPOCH`].
    pub epoch: i32,
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
    pub rack: Option<Arc<str>>,
    /// The client that sends the request.
    pub client: Client,
    /// How long the member may take to give up partitions, in milliseconds.
    pub rebalance_timeout: Option<u32>,
    /// The names of the subscribed topics.
    pub topics: Option<BTreeSet<String>>,
    /// A regular expression for topic names that has passed [`check_pattern`](crate::check_pattern); empty for none.
    pub pattern: Option<String>,
    /// The assignor that the member prefers.
    pub assignor: Option<Assignor>,
    /// The partitions that the member owns.
    pub owned: Option<BTreeSet<PartitionId>>,
}

impl ConsumerHeartbeat {
    /// Whether the heartbeat has all fields set. A client sends such a full heartbeat after it has lost a response.
    fn is_full(&self) -> bool {
        self.rebalance_timeout.is_some() && (self.topics.is_some() || self.pattern.is_some()) && self.owned.is_some()
    }

    /// Approximate memory that a member needs for the fields of this request, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let names: usize = self.topics.iter().flatten().map(|name| name.len() + NAME_BYTES).sum();
        MEMBER_BYTES + names + self.pattern.as_ref().map_or(0, String::len)
    }
}

/// The ConsumerGroupHeartbeat response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatResult {
    pub epoch: i32,
    /// When to send the next heartbeat, in milliseconds.
    pub interval: u32,
    /// The partitions that the member may use, sorted. `None` if they have not changed.
    pub assignment: Option<Vec<PartitionId>>,
}

/// The timeouts and intervals that apply to a group, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeartbeatTiming {
    session_timeout: u32,
    /// The heartbeat interval while the group is not rebalancing.
    pub(super) heartbeat_interval: u32,
    assignment_interval: Option<u32>,
}

/// Lengthens heartbeat intervals while the coordinator responds slowly. librdkafka waits only one heartbeat interval
/// for a response, and then reconnects with a growing backoff. If the interval stayed short, such clients would keep
/// timing out until their sessions expired.
#[derive(Debug, Default)]
pub(crate) struct SlowResponses {
    last: Option<Millis>,
}

impl SlowResponses {
    /// A response that takes this long is slow.
    const THRESHOLD_MS: Millis = HEARTBEAT_INTERVAL_MS as Millis / 2;
    /// After a slow response, the coordinator hands out a longer heartbeat interval for this many milliseconds.
    const BACKOFF_MS: Millis = 30_000;

    /// The heartbeat interval to put in a response. The heartbeat came at `arrived`, and the response is ready at
    /// `now`. Returns `usual`, but may return a longer interval if this or a recent response was slow.
    pub(crate) fn interval(&mut self, usual: u32, timing: HeartbeatTiming, arrived: Millis, now: Millis) -> u32 {
        if now - arrived >= Self::THRESHOLD_MS {
            self.last = Some(now);
        }
        match self.last {
            Some(last) if now - last < Self::BACKOFF_MS => usual.max(MAX_INTERVAL_MS.min(timing.session_timeout / 3)),
            _ => usual,
        }
    }
}

impl HeartbeatTiming {
    /// The timing of a KIP-848 group. `members` is the number of members in all groups of the coordinator.
    pub(crate) fn new(settings: &GroupSettings, members: usize) -> Self {
        let get = |setting| settings.number(setting);
        Self {
            assignment_interval: get(GroupSetting::AssignmentInterval),
            ..Self::with_defaults(
                get(GroupSetting::SessionTimeout),
                get(GroupSetting::HeartbeatInterval),
                members,
            )
        }
    }

    /// Like [`Self::new`], but from the settings for share groups.
    pub(crate) fn of_share_group(settings: &GroupSettings, members: usize) -> Self {
        let get = |setting| settings.number(setting);
        Self::with_defaults(
            get(GroupSetting::ShareSessionTimeout),
            get(GroupSetting::ShareHeartbeatInterval),
            members,
        )
    }

    fn with_defaults(session_timeout: Option<u32>, heartbeat_interval: Option<u32>, members: usize) -> Self {
        let session_timeout = session_timeout.unwrap_or(SESSION_TIMEOUT_MS);
        let by_load = u32::try_from(members * INTERVAL_MS_PER_MEMBER).unwrap_or(MAX_INTERVAL_MS);
        let by_load = by_load.clamp(HEARTBEAT_INTERVAL_MS, MAX_INTERVAL_MS);
        Self {
            session_timeout,
            heartbeat_interval: heartbeat_interval.unwrap_or(by_load).min(session_timeout / 3),
            assignment_interval: None,
        }
    }
}

impl ConsumerGroup {
    pub(crate) fn heartbeat(
        &mut self,
        request: &ConsumerHeartbeat,
        timing: HeartbeatTiming,
        view: &TopicView,
        now: Millis,
    ) -> Result<HeartbeatResult, GroupError> {
        let id = &request.member_id;
        if request.epoch < 0 {
            return self.depart(request, now);
        }
        self.update_member(request, timing, now)?;
        self.update_targets(id, view, timing.assignment_interval, now)?;
        let has_missed_response = self.members[id].epoch != request.epoch;
        let has_changed = self.reconcile(id, request.epoch, request.owned.as_ref(), view, now);
        let interval = self.interval(timing, now);
        let member = self.members.get_mut(id).expect("the member was checked or admitted");
        // A member may miss the response with its new assignment, because librdkafka waits only one heartbeat interval
        // for it. The coordinator can't tell that from the next heartbeat. So repeat the assignment in each response
        // until the member reports owning it.
        let is_assigned = |owned: &BTreeSet<PartitionId>| member.assigned.keys().eq(owned);
        if request.owned.as_ref().is_some_and(is_assigned) {
            member.repeat_assignment_until = 0;
        } else if has_changed {
            member.repeat_assignment_until = NEVER;
        }
        let may_not_know = has_changed || has_missed_response || now < member.repeat_assignment_until;
        let needs_assignment = request.epoch == 0 || request.is_full() || may_not_know;
        Ok(HeartbeatResult {
            epoch: member.epoch,
            interval,
            assignment: needs_assignment.then(|| member.assigned.keys().copied().collect()),
        })
    }

    /// Admits a joining member. For an existing member, checks the epoch and applies the changes in the request.
    pub(super) fn update_member(
        &mut self,
        request: &ConsumerHeartbeat,
        timing: HeartbeatTiming,
        now: Millis,
    ) -> Result<(), GroupError> {
        let known = if request.epoch == 0 {
            self.replaced_by(request)?
        } else {
            Some(self.check_epoch(request)?)
        };
        if let Some((member, subscription)) = self.updated(known, request, timing) {
            self.admit(known.map(|known| known.id.clone()), member, subscription, now)?;
        }
        Ok(())
    }

    /// The heartbeat interval to send to a member. A rebalance advances only when members send heartbeats, so the
    /// interval is short after the group has changed, and then grows back to normal.
    fn interval(&self, timing: HeartbeatTiming, now: Millis) -> u32 {
        let quiet = self.changed_at.and_then(|at| u32::try_from((now - at) / 4).ok());
        let shortest = MIN_INTERVAL_MS.max(self.members.len() as u32 / 2);
        quiet.unwrap_or(u32::MAX).max(shortest).min(timing.heartbeat_interval)
    }

    /// Finds the existing member that a joining member replaces: the one with the same member id, or else the one with
    /// the same instance id. A member that matches only by instance id must have left or use the classic protocol;
    /// otherwise the join fails. It also fails if the two ids belong to different members.
    fn replaced_by(&self, join: &ConsumerHeartbeat) -> Result<Option<&ConsumerMember>, GroupError> {
        let holder = join.instance.as_ref().and_then(|instance| self.instances.get(instance));
        let same_id = self.members.get(&join.member_id);
        match holder
            .filter(|holder| **holder != join.member_id)
            .map(|id| &self.members[id])
        {
            None => Ok(same_id),
            Some(old) if same_id.is_none() && (old.epoch == STATIC_LEAVE_EPOCH || old.is_classic()) => Ok(Some(old)),
            Some(_) => Err(GroupError::UnreleasedInstance),
        }
    }

    fn check_epoch(&self, request: &ConsumerHeartbeat) -> Result<&ConsumerMember, GroupError> {
        let member = self.member(&request.member_id, request.instance.as_deref())?;
        let holds = |partition: &PartitionId| member.owned_since(*partition).is_some();
        let has_missed_response = request.epoch == member.previous_epoch && request.owned.iter().flatten().all(holds);
        if member.is_classic() {
            Err(GroupError::UnknownMember)
        } else if request.epoch == member.epoch || has_missed_response && request.epoch < member.epoch {
            Ok(member)
        } else {
            Err(GroupError::FencedEpoch)
        }
    }

    /// The member and its subscription with the fields of `request` applied; `None` if neither changes. `known` is the
    /// member's current state, if it is already in the group.
    fn updated(
        &self,
        known: Option<&ConsumerMember>,
        request: &ConsumerHeartbeat,
        timing: HeartbeatTiming,
    ) -> Option<(ConsumerMember, Subscription)> {
        // A joining heartbeat (epoch 0) carries all fields, so no field is kept from the member's existing state.
        let before = known.filter(|_| request.epoch > 0);
        let instance = request.instance.clone().or_else(|| before?.instance.clone());
        let rebalance_timeout = request.rebalance_timeout.or_else(|| Some(before?.rebalance_timeout));
        let member = ConsumerMember {
            rack: request.rack.clone().or_else(|| before?.rack.clone()),
            assignor: request.assignor.or_else(|| before?.assignor),
            session_timeout: timing.session_timeout,
            rebalance_timeout: rebalance_timeout.unwrap_or_default(),
            ..ConsumerMember::new(request.member_id.clone(), instance, request.client.clone())
        };
        let subscribed = before.map(|before| self.subscriptions.get(before.subscription));
        // The host is not compared: behind a load balancer, it can change with each connection.
        let fields = |m: &ConsumerMember| (m.assignor, m.session_timeout, m.rebalance_timeout, m.client.user);
        let is_unchanged = before.zip(subscribed).is_some_and(|(before, subscribed)| {
            fields(before) == fields(&member)
                && before.rack == member.rack
                && request.topics.as_ref().is_none_or(|names| *names == subscribed.names)
                && request
                    .pattern
                    .as_ref()
                    .is_none_or(|pattern| *pattern == subscribed.pattern)
        });
        if is_unchanged {
            return None;
        }
        let names = request.topics.as_ref().or_else(|| Some(&subscribed?.names));
        let pattern = request.pattern.as_ref().or_else(|| Some(&subscribed?.pattern));
        let subscription = Subscription {
            names: names.cloned().unwrap_or_default(),
            pattern: pattern.cloned().unwrap_or_default(),
            user: request.client.user,
        };
        Some((member, subscription))
    }

    /// Handles a heartbeat with a negative epoch, by which the member leaves the group.
    pub(super) fn depart(&mut self, request: &ConsumerHeartbeat, now: Millis) -> Result<HeartbeatResult, GroupError> {
        let id = &request.member_id;
        self.member(id, request.instance.as_deref())?;
        match self.members.get_mut(id) {
            Some(member) if request.epoch == STATIC_LEAVE_EPOCH => {
                member.epoch = STATIC_LEAVE_EPOCH;
                member.rebalance_deadline = NEVER;
                for released in std::mem::take(&mut member.revoking).keys() {
                    self.owned_partitions.remove(released);
                }
                self.renew(id, now);
                self.mark(id);
            }
            _ => self.remove(id, "it left", now),
        }
        Ok(HeartbeatResult {
            epoch: request.epoch,
            ..HeartbeatResult::default()
        })
    }
}
