//! Responses and errors of a consumer group.

use super::member::WaiterId;
use broker::{GroupMetadata, OffsetStoreError};
use bytes::Bytes;
use cluster::raft::ProposeError;
pub use proto::GroupMember as DescribedMember;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Why a group request is refused. The doc of each variant begins with its error class: *Invalid* (the request is
/// wrong), *Rejected* (not applied, and may be retried) or *Unknown* (may still be applied).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// Invalid: the member does not exist. It must join as a new member.
    #[error("unknown member")]
    UnknownMember,
    /// Invalid: the request's generation is not the current one.
    #[error("not the current generation")]
    IllegalGeneration,
    /// Invalid: the heartbeat's member epoch is not the current one. The member must give up its partitions.
    #[error("not the member's current epoch")]
    FencedEpoch,
    /// Rejected: an offset commit carries an old member epoch, and includes a partition that the member did not own in
    /// that epoch (KIP-1251).
    #[error("the member epoch is stale")]
    StaleEpoch,
    /// Invalid: the joining static member's instance id is still in use by another active member.
    #[error("another member still has this instance id")]
    UnreleasedInstance,
    /// Invalid: the classic group has members that are not consumers, or whose assignments have a custom format.
    #[error("the group can't change to the consumer protocol: it has a custom protocol or assignor")]
    NotConvertible,
    /// Invalid: a share group request names a consumer group, or a consumer group request names a share group.
    #[error("a group of another type has this id: share groups and consumer groups need different ids")]
    WrongType,
    /// Rejected: the group is rebalancing. The member must rejoin.
    #[error("a rebalance is in progress")]
    RebalanceInProgress,
    /// Invalid: a newer member uses the same instance id (KIP-345).
    #[error("fenced by a newer member of the same instance")]
    FencedInstance,
    /// Invalid: the client must join again with the returned member id (KIP-394).
    #[error("a member id is required")]
    MemberIdRequired,
    /// Invalid: the member has a different protocol type than the group, or no protocol that all members support.
    #[error("inconsistent group protocol")]
    InconsistentProtocol,
    /// Invalid: the session timeout is outside of the limits.
    #[error("invalid session timeout")]
    InvalidSessionTimeout,
    /// Invalid: the group id is empty, or too long.
    #[error("invalid group id")]
    InvalidGroupId,
    /// Invalid: the storage for committed offsets is full. Existing offsets can still change, and deleting groups frees
    /// space.
    #[error("the storage for committed offsets is full")]
    NoCapacityForOffsets,
    /// Rejected: the group has reached its limit on members or on bytes.
    #[error("the group is full: it has too many members or partitions, or its user has too many groups")]
    GroupFull,
    /// Invalid: the member has too many protocols, or too much metadata.
    #[error("the member has too many protocols or too much metadata")]
    MemberTooLarge,
    /// Invalid: the group does not exist.
    #[error("no such group")]
    UnknownGroup,
    /// Invalid: the group still has members.
    #[error("the group is not empty")]
    NonEmptyGroup,
    /// Rejected: another node coordinates the group.
    #[error("not the coordinator")]
    NotCoordinator,
    /// Rejected: this node is becoming the group's coordinator.
    #[error("the coordinator is loading")]
    CoordinatorLoading,
    /// Rejected or Unknown: the group has no coordinator now, or this node has no memory for the group. The request may
    /// or may not take effect.
    #[error("no coordinator is available")]
    CoordinatorNotAvailable,
    /// Invalid: the user has no permission for the group.
    #[error("not authorized for the group")]
    NotAuthorized,
}

impl GroupError {
    /// Whether a group member that gets this error loses its assigned partitions.
    pub(crate) fn ends_membership(self) -> bool {
        matches!(
            self,
            Self::UnknownMember | Self::IllegalGeneration | Self::FencedEpoch | Self::FencedInstance
        )
    }
}

/// Most errors become `NotCoordinator` or `CoordinatorNotAvailable`, which clients retry. That is safe even after an
/// unknown outcome, because a repeated commit is harmless.
impl From<ProposeError> for GroupError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } | ProposeError::Late | ProposeError::Fatal(_) => Self::NotCoordinator,
            ProposeError::TooLarge(_) => Self::MemberTooLarge,
            ProposeError::NoSpace | ProposeError::Stalled(_) | ProposeError::Unknown(_) => {
                Self::CoordinatorNotAvailable
            }
        }
    }
}

impl From<OffsetStoreError> for GroupError {
    fn from(error: OffsetStoreError) -> Self {
        match error {
            OffsetStoreError::Propose(error) => error.into(),
            OffsetStoreError::Conflict | OffsetStoreError::LostDrop(_) | OffsetStoreError::NeedsStoreVersion(_) => {
                Self::CoordinatorNotAvailable
            }
            OffsetStoreError::NoCapacity => Self::NoCapacityForOffsets,
            OffsetStoreError::NoDatabase => Self::NotCoordinator,
        }
    }
}

/// A member in the leader's JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub id: Arc<str>,
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
    /// The member's metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// The JoinGroup response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JoinResult {
    pub error: Option<GroupError>,
    /// The new generation; -1 on an error.
    pub generation: i32,
    pub protocol_type: Option<Arc<str>>,
    /// The chosen protocol.
    pub protocol: Option<Arc<str>>,
    /// The member id of the leader, which assigns the partitions.
    pub leader: Arc<str>,
    /// The id of the member that receives this response.
    pub member_id: Arc<str>,
    /// All members. Only the leader gets them.
    pub members: Vec<JoinedMember>,
    /// The leader must keep the existing assignment (KIP-814).
    pub skip_assignment: bool,
}

impl JoinResult {
    /// An error response to `member_id`.
    pub fn refused(error: GroupError, member_id: Arc<str>) -> Self {
        Self {
            error: Some(error),
            generation: -1,
            member_id,
            ..Self::default()
        }
    }
}

/// The SyncGroup response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncResult {
    pub error: Option<GroupError>,
    pub protocol_type: Option<Arc<str>>,
    /// The chosen protocol.
    pub protocol: Option<Arc<str>>,
    /// The partitions that the group's leader has assigned to the member, in encoded form.
    pub assignment: Bytes,
}

impl SyncResult {
    /// An error response.
    pub fn refused(error: GroupError) -> Self {
        Self {
            error: Some(error),
            ..Self::default()
        }
    }
}

/// The response to a JoinGroup or SyncGroup request that has been waiting for a rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEffect {
    /// The response to a JoinGroup request.
    Joined(WaiterId, JoinResult),
    /// The response to a SyncGroup request.
    Synced(WaiterId, SyncResult),
}

/// The protocol of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum GroupType {
    /// JoinGroup and SyncGroup: a member assigns the partitions.
    #[default]
    Classic,
    /// KIP-848: the coordinator assigns the partitions.
    Consumer,
    /// KIP-932: the members share partitions, and acknowledge single records.
    Share,
}

impl GroupType {
    /// The name that Kafka's tools use.
    pub fn name(self) -> &'static str {
        self.into()
    }

    pub(crate) fn of(stored: &GroupMetadata) -> Self {
        match stored.assignment_epoch {
            _ if stored.is_share => Self::Share,
            Some(_) => Self::Consumer,
            None => Self::Classic,
        }
    }
}

/// The state of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr)]
pub enum GroupState {
    /// The group has no members.
    #[default]
    Empty,
    /// Waiting for members to join or rejoin.
    PreparingRebalance,
    /// All members have joined; waiting for the leader's assignment.
    CompletingRebalance,
    /// KIP-848: the members or their subscriptions have changed since the target assignment was computed.
    Assigning,
    /// KIP-848: at least one member has not reached its target assignment yet.
    Reconciling,
    /// No rebalance is in progress: the assignment of every member is settled.
    Stable,
    /// The group does not exist.
    Dead,
}

impl GroupState {
    /// The name that Kafka's tools use.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// A group of any type, in the form of a DescribeGroups response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    pub group_type: GroupType,
    pub state: GroupState,
    /// The protocol type; empty if the group never had a member.
    pub protocol_type: Arc<str>,
    /// The chosen protocol or assignor. Empty while a classic group is not stable.
    pub protocol: Arc<str>,
    pub members: Vec<DescribedMember>,
    /// The topics that the members subscribe to, named as in their subscriptions. `None` if the subscriptions are
    /// unknown.
    pub subscribed: Option<BTreeSet<String>>,
}
