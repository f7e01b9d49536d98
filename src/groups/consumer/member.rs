//! A member of a KIP-848 group.

use super::Assignor;
use super::subscriptions::SubscriptionId;
use crate::member::{AssignmentProtocol, Client, Millis, NEVER, member_bytes};
use crate::topics::TopicView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::PartitionId;

/// Partitions, each with the member epoch in which the member got it.
pub(super) type OwnedPartitions = BTreeMap<PartitionId, i32>;

#[derive(Clone, Debug, Default)]
pub(crate) struct ConsumerMember {
    pub(super) id: Arc<str>,
    pub(super) instance: Option<Arc<str>>,
    pub(super) rack: Option<Arc<str>>,
    pub(super) client: Client,
    pub(super) subscription: SubscriptionId,
    /// The assignor that the member prefers.
    pub(super) assignor: Option<Assignor>,
    /// The assignment protocols of a classic member. Empty for a KIP-848 member.
    pub(super) protocols: Vec<AssignmentProtocol>,
    /// The session timeout, in milliseconds.
    pub(crate) session_timeout: u32,
    /// In milliseconds.
    pub(super) rebalance_timeout: u32,
    /// The member epoch: the epoch of the target assignment that the member has reached.
    /// [`STATIC_LEAVE_EPOCH`](super::STATIC_LEAVE_EPOCH) while a static member is away.
    pub(super) epoch: i32,
    /// The epoch that the member used before it was given `epoch`. It is still accepted, because the member may have
    /// missed the response with the new epoch.
    pub(super) previous_epoch: i32,
    /// The member's target assignment: the partitions that it will have once it is reconciled.
    pub(super) target: BTreeSet<PartitionId>,
    /// The partitions that the member may use now.
    pub(super) assigned: OwnedPartitions,
    /// The partitions that the member must give up. They stay here until the member reports that it has released them.
    pub(super) revoking: OwnedPartitions,
    /// Until this time, each response repeats the member's assignment. 0 once the member has reported that assignment.
    pub(super) repeat_assignment_until: Millis,
    pub(super) session_deadline: Millis,
    /// The time by which the member must have released the partitions that it is revoking. A classic member must also
    /// have rejoined by then. A member that misses this deadline is removed.
    pub(super) rebalance_deadline: Millis,
}

impl ConsumerMember {
    /// A member without subscription, timeouts and partitions.
    pub(super) fn new(id: Arc<str>, instance: Option<Arc<str>>, client: Client) -> Self {
        Self {
            id,
            instance,
            client,
            session_deadline: NEVER,
            rebalance_deadline: NEVER,
            ..Self::default()
        }
    }

    /// Takes over the epoch and the partitions of `old`, the member that this one replaces.
    pub(super) fn inherit(&mut self, old: Self) {
        self.epoch = old.epoch.max(0);
        self.previous_epoch = old.previous_epoch;
        self.target = old.target;
        self.assigned = old.assigned;
        self.revoking = old.revoking;
        self.repeat_assignment_until = old.repeat_assignment_until;
        self.rebalance_deadline = old.rebalance_deadline;
    }

    pub(super) fn is_classic(&self) -> bool {
        !self.protocols.is_empty()
    }

    /// Whether the member holds exactly the partitions of its target assignment. A KIP-848 member must also have
    /// reached `assignment_epoch`. A classic member is exempt from that: it gets a new epoch only when its partitions
    /// change.
    pub(super) fn is_reconciled(&self, assignment_epoch: i32) -> bool {
        // Once a member has reached the assignment epoch, its assigned partitions are a subset of its target
        // assignment. The two sets are then equal if they have the same size.
        let has_target = if self.epoch == assignment_epoch {
            self.assigned.len() == self.target.len()
        } else {
            self.is_classic() && self.assigned.keys().eq(&self.target)
        };
        has_target && self.revoking.is_empty()
    }

    /// Whether the member has released all partitions that it must revoke. `owned` has the partitions that its request
    /// reports.
    ///
    /// A report that lacks any currently assigned partition is outdated, and is ignored. librdkafka sends such reports
    /// while it applies a new assignment. They can omit a partition that the application is about to start consuming,
    /// which would wrongly look like a release.
    pub(super) fn has_released(&self, owned: Option<&BTreeSet<PartitionId>>, view: &TopicView) -> bool {
        let is_acknowledged = |owned: &BTreeSet<PartitionId>| {
            let is_dropped = |id: &PartitionId| view.state.topic_by_id(id.topic).is_none();
            // Accept a joining member's list of owned partitions even if some assigned partitions are missing from it.
            // The member may have inherited those from the member that it replaces, and not know of them yet.
            let is_joining = self.is_classic() || self.epoch == 0;
            let is_current = is_joining || self.assigned.keys().all(|id| owned.contains(id) || is_dropped(id));
            is_current && !self.revoking.keys().any(|id| owned.contains(id))
        };
        self.revoking.is_empty() || owned.is_some_and(is_acknowledged)
    }

    pub(super) fn owned_partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.assigned.keys().chain(self.revoking.keys()).copied()
    }

    /// The member epoch in which the member got the partition; `None` if the member does not hold the partition.
    pub(super) fn owned_since(&self, partition: PartitionId) -> Option<i32> {
        let since = self.assigned.get(&partition).or_else(|| self.revoking.get(&partition));
        since.copied()
    }

    pub(super) fn deadline(&self) -> Millis {
        self.session_deadline.min(self.rebalance_deadline)
    }

    /// Starts the rebalance timeout, unless it is already running.
    pub(super) fn expect_rebalance(&mut self, now: Millis) {
        self.rebalance_deadline = self.rebalance_deadline.min(now + Millis::from(self.rebalance_timeout));
    }

    /// Approximate memory of the member without its subscription and partitions, in bytes.
    pub(super) fn bytes(&self) -> usize {
        member_bytes(&self.id, self.instance.as_deref(), &self.client, &self.protocols)
            + self.rack.as_deref().map_or(0, str::len)
    }
}
