//! A member of a classic group.

use crate::member::{AssignmentProtocol, Client, JoinRequest, Millis, NEVER, WaiterId, member_bytes};
use bytes::Bytes;
use proto::MemberRow;
use std::sync::Arc;

/// A member of the group, from its first JoinGroup on.
#[derive(Clone, Debug)]
pub(crate) struct ClassicMember {
    pub(crate) id: Arc<str>,
    pub(crate) instance: Option<Arc<str>>,
    pub(crate) client: Client,
    pub(crate) session_timeout: u32,
    pub(crate) rebalance_timeout: u32,
    pub(crate) protocols: Vec<AssignmentProtocol>,
    pub(crate) assignment: Bytes,
    /// A second generation number that is accepted from this member, besides the group's, until the next rebalance
    /// ends. It is needed if the member may not know the group's generation. After a conversion from the KIP-848
    /// protocol, it is the member's last epoch. After a coordinator failover, it is the previous generation.
    pub(crate) epoch: Option<i32>,
    /// The member's waiting JoinGroup request, if any.
    pub(crate) joining: Option<WaiterId>,
    /// The member's waiting SyncGroup request, if any.
    pub(crate) syncing: Option<WaiterId>,
    /// Whether the member has sent SyncGroup in this generation.
    pub(crate) synced: bool,
    /// Whether the member's JoinGroup response may have been lost: this coordinator has not yet seen a request from the
    /// member with the current generation.
    pub(crate) may_lack_generation: bool,
    /// Whether the member's first JoinGroup is still waiting. Unlike other waiting members, a new member is removed
    /// when its deadline passes.
    pub(crate) new: bool,
    /// When the member's session ends.
    pub(crate) deadline: Millis,
    /// Whether the session began at an earlier coordinator, and this one has not renewed it.
    pub(crate) has_inherited_session: bool,
}

impl ClassicMember {
    pub(crate) fn new(id: Arc<str>, join: JoinRequest, waiter: WaiterId) -> Self {
        Self {
            id,
            instance: join.instance,
            client: join.client,
            session_timeout: join.session_timeout,
            rebalance_timeout: join.rebalance_timeout,
            protocols: join.protocols,
            assignment: Bytes::new(),
            epoch: None,
            joining: Some(waiter),
            syncing: None,
            synced: false,
            may_lack_generation: false,
            new: true,
            deadline: NEVER,
            has_inherited_session: false,
        }
    }

    /// Restores a stored member, and gives it a full session timeout from `now`.
    pub(crate) fn from_row(id: Arc<str>, row: MemberRow, now: Millis) -> Self {
        Self {
            id,
            instance: row.instance.as_deref().map(Arc::from),
            client: Client::from_row(&row),
            session_timeout: row.session_timeout_ms,
            rebalance_timeout: row.rebalance_timeout_ms,
            protocols: AssignmentProtocol::all_of(&row),
            epoch: row.epoch,
            joining: None,
            syncing: None,
            synced: true,
            may_lack_generation: true,
            new: false,
            deadline: now + Millis::from(row.session_timeout_ms),
            has_inherited_session: false,
            assignment: row.assignment,
        }
    }

    /// Whether the member has sent this coordinator no Heartbeat, JoinGroup or SyncGroup.
    pub(crate) fn is_unheard(&self) -> bool {
        self.has_inherited_session && self.joining.is_none() && self.syncing.is_none()
    }

    pub(crate) fn row(&self) -> MemberRow {
        MemberRow {
            session_timeout_ms: self.session_timeout,
            rebalance_timeout_ms: self.rebalance_timeout,
            assignment: self.assignment.clone(),
            epoch: self.epoch,
            ..self.client.row(self.instance.as_deref(), &self.protocols)
        }
    }

    /// Approximate memory of the member, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        member_bytes(&self.id, self.instance.as_deref(), &self.client, &self.protocols) + self.assignment.len()
    }

    pub(crate) fn metadata(&self, protocol: &str) -> Bytes {
        self.protocols
            .iter()
            .find(|p| &*p.name == protocol)
            .map(|p| p.metadata.clone())
            .unwrap_or_default()
    }
}
