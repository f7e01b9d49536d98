//! Describes and deletes groups on any coordinator.
//!
//! ```text
//!   describe_anywhere --coordinated here--> describe
//!                    \--remote--> Forward::request --> describe on the coordinator
//! ```

use super::coordinator::Coordinator;
use super::placement::GroupAddress;
use super::results::{GroupDescription, GroupError, GroupState};
use broker::work::{self, ENTRY_BYTES};
use cluster::catalog::Scope;
use cluster::forward::{ForwardEndpoint, ForwardError, HandlerError};
use proto::{GroupDeletion, GroupQuery, GroupResponse, peer_request::Request, peer_response::Part};
use storage::ids::DatabaseId;
use storage::ids::NamespaceId;

/// The store version from which members may ask each other to delete a group.
const REMOTE_DELETION_VERSION: u32 = 2;

/// Another member coordinates the group, and may be too old to delete it for this member.
#[derive(Debug, thiserror::Error)]
#[error(
    "deleting a group that another member coordinates needs store version {REMOTE_DELETION_VERSION}; complete the \
     upgrade, or use kafka-consumer-groups.sh --delete"
)]
pub struct RemoteDeletionUnsupported;

impl Coordinator {
    /// [`Coordinator::describe`] for a group on any coordinator.
    pub async fn describe_anywhere(&self, address: &GroupAddress) -> Result<Option<GroupDescription>, GroupError> {
        let Some(node) = self.placement.remote_coordinator(address.group_scope)? else {
            return self.describe(address).await;
        };
        let query = Request::Group(GroupQuery {
            group: address.group.to_string(),
            group_scope: Some(encode_scope(address.group_scope)),
        });
        let limit = self.broker.timing().synced_response();
        let response = self.broker.forward().request(node, query, limit).await;
        if let Ok(Part::Group(response)) = response {
            return Ok(response.description.map(decode));
        }
        tracing::debug!(%node, ?response, "no response from the group's coordinator");
        Err(GroupError::CoordinatorNotAvailable)
    }

    /// [`Coordinator::delete`] for a group on any coordinator. The caller must check the permissions.
    pub async fn delete_anywhere(&self, address: &GroupAddress) -> Result<GroupDeletion, RemoteDeletionUnsupported> {
        work::count(|work| work.stored += ENTRY_BYTES + address.group.len());
        let node = match self.placement.remote_coordinator(address.group_scope) {
            Ok(Some(node)) => node,
            Ok(None) => return Ok(self.delete_here(address).await),
            Err(_) => return Ok(GroupDeletion::Rejected),
        };
        if self.broker.catalog().view().store_version() < REMOTE_DELETION_VERSION {
            return Err(RemoteDeletionUnsupported);
        }
        let request = Request::DeleteGroup(GroupQuery {
            group: address.group.to_string(),
            group_scope: Some(encode_scope(address.group_scope)),
        });
        let limit = self.broker.timing().request();
        Ok(match self.broker.forward().request(node, request, limit).await {
            Ok(Part::GroupDeletion(outcome)) => GroupDeletion::try_from(outcome).unwrap_or(GroupDeletion::Unknown),
            Err(ForwardError::NotSent(_)) => GroupDeletion::Rejected,
            Ok(_) | Err(ForwardError::Unknown(_)) => GroupDeletion::Unknown,
        })
    }

    async fn delete_here(&self, address: &GroupAddress) -> GroupDeletion {
        match Box::pin(self.delete(address)).await {
            Ok(()) => GroupDeletion::Deleted,
            Err(GroupError::UnknownGroup | GroupError::InvalidGroupId) => GroupDeletion::NotFound,
            Err(GroupError::NonEmptyGroup) => GroupDeletion::HasMembers,
            Err(GroupError::NotCoordinator | GroupError::CoordinatorLoading) => GroupDeletion::Rejected,
            Err(_) => GroupDeletion::Unknown,
        }
    }

    /// Starts serving the requests about groups that other nodes send to this coordinator.
    pub(super) fn serve_members(&self) {
        let groups = self.me.clone();
        self.broker
            .forward()
            .open(ForwardEndpoint::Groups, move |request, sender| {
                let groups = groups.upgrade();
                async move {
                    let groups = groups.ok_or_else(|| HandlerError("this node is stopping".into()))?;
                    let refused = |refusal: GroupError| HandlerError(refusal.to_string());
                    let part = match request {
                        Request::Group(GroupQuery { group, group_scope }) => {
                            let address = GroupAddress::new(&group, decode_scope(group_scope));
                            let described = groups.describe(&address).await.map_err(refused)?;
                            let description = described.map(encode);
                            Part::Group(GroupResponse { description })
                        }
                        Request::DeleteGroup(GroupQuery { group, group_scope }) => {
                            let address = GroupAddress::new(&group, decode_scope(group_scope));
                            Part::GroupDeletion(groups.delete_here(&address).await.into())
                        }
                        Request::Groups(query) => Part::Groups(groups.page(&query).await.map_err(refused)?),
                        Request::Silence(query) => Part::Silences(groups.silences(query).map_err(refused)?),
                        _ => return Err(HandlerError("not a request about groups".into())),
                    };
                    sender.send(part).await;
                    Ok(())
                }
            });
    }
}

pub(super) fn encode_scope(scope: Scope) -> proto::Scope {
    let (namespace, database) = match scope {
        Scope::Store => (None, None),
        Scope::Namespace(id) => (Some(id.0), None),
        Scope::Database(id) => (None, Some(id.0)),
    };
    proto::Scope { namespace, database }
}

pub(super) fn decode_scope(scope: Option<proto::Scope>) -> Scope {
    let proto::Scope { namespace, database } = scope.unwrap_or_default();
    match (namespace, database) {
        (_, Some(id)) => Scope::Database(DatabaseId(id)),
        (Some(id), None) => Scope::Namespace(NamespaceId(id)),
        (None, None) => Scope::Store,
    }
}

fn encode(group: GroupDescription) -> proto::GroupDescription {
    proto::GroupDescription {
        state: group.state.name().to_owned(),
        protocol_type: group.protocol_type.to_string(),
        protocol: group.protocol.to_string(),
        members: group.members,
        group_type: group.group_type.name().to_owned(),
        subscription_known: group.subscribed.is_some(),
        subscribed: group.subscribed.into_iter().flatten().collect(),
    }
}

fn decode(group: proto::GroupDescription) -> GroupDescription {
    GroupDescription {
        group_type: group.group_type.parse().unwrap_or_default(),
        state: group.state.parse().unwrap_or(GroupState::Dead),
        protocol_type: group.protocol_type.into(),
        protocol: group.protocol.into(),
        members: group.members,
        subscribed: group.subscription_known.then(|| group.subscribed.into_iter().collect()),
    }
}
