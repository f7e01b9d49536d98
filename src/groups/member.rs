//! The requests of the classic protocol, and the member data that classic and KIP-848 groups share.

use super::consumer_protocol;
use super::results::GroupError;
use bytes::Bytes;
use proto::{MemberRow, member_row};
use std::sync::Arc;
use storage::ids::UserId;

/// Identifies a JoinGroup or SyncGroup request that waits for its response. It is unique within the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WaiterId(pub u64);

/// Milliseconds on a monotonic clock. The caller defines its zero.
pub type Millis = u64;

pub(super) const NEVER: Millis = Millis::MAX;

/// Maximum number of protocols of a member. Real clients send only a few.
const MAX_PROTOCOLS: usize = 100;
/// Maximum size of a member's protocols and their metadata. This is generous: by default, Apache Kafka stores at most 1
/// MiB for a whole group.
pub(super) const MAX_METADATA_BYTES: usize = 4 << 20;

/// An assignment protocol that a member supports, with the member's metadata for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignmentProtocol {
    /// The name, such as `range` or `cooperative-sticky`.
    pub name: Arc<str>,
    /// The member's metadata for this protocol. The coordinator does not interpret it, except to read which topics a
    /// consumer subscribes to.
    pub metadata: Bytes,
    /// A hash of the subscribed topics in `metadata` ([`consumer_protocol::fingerprint`]), for detecting a changed
    /// subscription. It is computed in advance, because decoding can be slow and the comparison runs while all groups
    /// are locked.
    pub(super) topics: Option<u64>,
}

impl AssignmentProtocol {
    pub fn new(name: &str, metadata: Bytes) -> Self {
        Self {
            name: Arc::from(name),
            topics: consumer_protocol::fingerprint(&metadata),
            metadata,
        }
    }

    pub(super) fn all_of(row: &MemberRow) -> Vec<Self> {
        let stored = row.protocols.iter();
        stored.map(|p| Self::new(&p.name, p.metadata.clone())).collect()
    }

    /// Copies the names and metadata of the protocols out of a JoinGroup request.
    ///
    /// # Errors
    /// [`GroupError::MemberTooLarge`] if there are too many protocols or too much metadata.
    pub fn copy_all<'r>(sent: impl Iterator<Item = (&'r str, &'r [u8])> + Clone) -> Result<Vec<Self>, GroupError> {
        let bytes: usize = sent.clone().map(|(name, metadata)| name.len() + metadata.len()).sum();
        if sent.clone().count() > MAX_PROTOCOLS || bytes > MAX_METADATA_BYTES {
            return Err(GroupError::MemberTooLarge);
        }
        let copy = |(name, metadata)| Self::new(name, Bytes::copy_from_slice(metadata));
        Ok(sent.map(copy).collect())
    }
}

/// The Kafka client that has joined as a group member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    /// The `client.id` from the request header.
    pub id: Arc<str>,
    /// The client's address.
    pub host: Arc<str>,
    /// The user, if the store has users.
    pub user: Option<UserId>,
}

impl Client {
    pub(super) fn from_row(row: &MemberRow) -> Self {
        Self {
            id: row.client_id.as_str().into(),
            host: row.client_host.as_str().into(),
            user: row.user.map(UserId),
        }
    }

    /// Builds a member's row with the fields that classic and KIP-848 groups have in common.
    pub(super) fn row(&self, instance: Option<&str>, protocols: &[AssignmentProtocol]) -> MemberRow {
        let protocol = |protocol: &AssignmentProtocol| member_row::Protocol {
            name: protocol.name.to_string(),
            metadata: protocol.metadata.clone(),
        };
        MemberRow {
            instance: instance.map(str::to_owned),
            client_id: self.id.to_string(),
            client_host: self.host.to_string(),
            user: self.user.map(|user| user.0),
            protocols: protocols.iter().map(protocol).collect(),
            ..MemberRow::default()
        }
    }
}

/// A JoinGroup request.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// The client's member id; empty if it has none.
    pub member_id: Arc<str>,
    /// The id to assign if the client is a new member. It must never have been used before.
    pub fresh_id: Arc<str>,
    /// The instance id of a static member (KIP-345).
    pub instance: Option<Arc<str>>,
    /// The client that sends the request.
    pub client: Client,
    /// The member is removed after this time without a heartbeat, in milliseconds.
    pub session_timeout: u32,
    /// How long other members wait for this member to rejoin, in milliseconds. For JoinGroup version 0, which has no
    /// such field, set it to the session timeout.
    pub rebalance_timeout: u32,
    /// The protocol type, such as `consumer`.
    pub protocol_type: Arc<str>,
    /// The protocols that the member supports, in its order of preference.
    pub protocols: Vec<AssignmentProtocol>,
    /// Whether a new member must first get a member id, and then join again with it. True from version 4 on (KIP-394).
    pub requires_known_id: bool,
    /// Whether the coordinator may tell the group leader to skip computing the assignment. True from version 9 on
    /// (KIP-814).
    pub can_skip_assignment: bool,
}

/// The identity and generation that the sender of a request claims to have.
#[derive(Clone, Debug)]
pub struct MemberClaim {
    /// The member id; empty if none.
    pub member_id: Arc<str>,
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
    /// The generation or member epoch that the member knows; negative if none.
    pub generation: i32,
}

/// A SyncGroup request.
#[derive(Clone, Debug)]
pub struct SyncRequest {
    pub claim: MemberClaim,
    /// The protocol type that the member expects. Old versions don't send it.
    pub protocol_type: Option<Arc<str>>,
    /// The protocol that the member expects. Old versions of the SyncGroup request lack this field.
    pub protocol: Option<Arc<str>>,
    /// The assignment of each member. Only the leader sends them.
    pub assignments: Vec<(Arc<str>, Bytes)>,
}

/// An entry of a LeaveGroup request.
#[derive(Clone, Debug)]
pub struct LeavingMember {
    /// The member id; empty if an administrator removes a static member.
    pub member_id: Arc<str>,
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
}

/// A member that was removed from its group.
#[derive(Clone, Debug)]
pub(super) struct RemovedMember {
    pub(super) id: Arc<str>,
    pub(super) client_host: Arc<str>,
    /// The reason for the removal, for the log.
    pub(super) reason: &'static str,
}

/// Approximate memory of a member without its strings and bytes: numbers, map entries, waiting requests.
pub(super) const MEMBER_BYTES: usize = 512;

/// Approximate memory of the fields that classic and KIP-848 members have in common, in bytes. The result is also an
/// upper bound on the size of those fields in storage.
pub(super) fn member_bytes(
    id: &str,
    instance: Option<&str>,
    client: &Client,
    protocols: &[AssignmentProtocol],
) -> usize {
    // The id and the protocol names count twice, because the group's metadata repeats the leader's id and the chosen
    // protocol.
    let protocols: usize = protocols.iter().map(|p| 2 * p.name.len() + p.metadata.len() + 64).sum();
    MEMBER_BYTES + 2 * id.len() + instance.map_or(0, str::len) + client.id.len() + protocols
}
