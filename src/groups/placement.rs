//! Decides which node coordinates a group: the leader of the coordinator range of the group's namespace.

use super::answer::GroupError;
use broker::Broker;
use cluster::catalog::{CatalogCommand, CatalogError, CatalogFailure, CatalogReply};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{NamespaceId, NodeId, RangeId, SYSTEM_RANGE, UserId};

/// Maximal length of a group id in bytes. The id is stored with the offsets and in the catalog until the group is
/// deleted.
pub const MAX_GROUP_ID: usize = 1024;
/// Prefix of the reader names that stand for groups.
const GROUP_PREFIX: &str = "kafka:";
/// Maximal length of a reader's name in bytes. It is stored with the positions, and any group's name fits.
pub const MAX_READER_NAME: usize = GROUP_PREFIX.len() + MAX_GROUP_ID;

/// The effect of the first topic in a request on a group whose namespace is not decided yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicEffect {
    /// None: the catalog's leader coordinates the group.
    Nothing,
    /// The request goes to the topic's namespace, but the group's namespace stays open.
    Routed,
    /// The group belongs to the topic's namespace from now on. The catalog records that.
    Assigned,
}

/// Identifies the group of a request.
#[derive(Clone, Debug)]
pub struct GroupAddress {
    /// The group id.
    pub group: Arc<str>,
    /// The namespace of all the user's groups, if the user or the node's configuration fixes one.
    pub scope: Option<NamespaceId>,
    /// The namespace of the first topic in the request, if any. It decides if nothing else does.
    pub topic_namespace: Option<NamespaceId>,
    /// The user that sends the request, if the store has users.
    pub user: Option<UserId>,
}

/// The name under which the coordinator range stores a group.
pub fn reader_name(group: &str) -> String {
    format!("{GROUP_PREFIX}{group}")
}

/// The group id in a reader's name; `None` for readers that are not groups.
pub fn group_of_reader(reader: &str) -> Option<&str> {
    reader.strip_prefix(GROUP_PREFIX)
}

impl GroupAddress {
    /// The address of a request without topics and user.
    pub fn new(group: &str, scope: Option<NamespaceId>) -> Self {
        Self {
            group: group.into(),
            scope,
            topic_namespace: None,
            user: None,
        }
    }

    /// Whether the id exceeds the limit.
    pub(super) fn is_too_long(&self) -> bool {
        self.group.len() > MAX_GROUP_ID
    }
}

/// Finds the namespaces and the coordinators of groups, from the catalog and the routes.
pub struct GroupPlacement {
    pub(super) broker: Arc<Broker>,
}

impl GroupPlacement {
    /// The group's namespace; `None` if not decided yet.
    pub(super) fn namespace(&self, address: &GroupAddress) -> Option<NamespaceId> {
        let view = self.broker.catalog().view();
        let recorded = || view.group_namespace(&address.group);
        let decided = address.scope.or_else(recorded);
        decided.filter(|id| view.namespace_by_id(*id).is_some())
    }

    /// Like [`Self::namespace`], but if it is not decided yet, records the namespace of the request's topic in the
    /// catalog.
    pub(super) async fn resolve_namespace(&self, address: &GroupAddress) -> Result<Option<NamespaceId>, GroupError> {
        match (self.namespace(address), address.topic_namespace) {
            (Some(known), _) => Ok(Some(known)),
            (None, None) => Ok(None),
            (None, Some(_)) if address.is_too_long() => Err(GroupError::InvalidGroupId),
            (None, Some(namespace)) => {
                let command = CatalogCommand::RecordGroup {
                    group: address.group.to_string(),
                    namespace,
                };
                decided(&address.group, self.broker.catalog().propose(command).await).map(Some)
            }
        }
    }

    /// Like [`Self::resolve_namespace`], for JoinGroup. If the catalog can't record more groups, the group can still
    /// read: the catalog's leader coordinates it, and its commits are refused until there is space.
    pub(super) async fn resolve_namespace_for_join(
        &self,
        address: &GroupAddress,
    ) -> Result<Option<NamespaceId>, GroupError> {
        match self.resolve_namespace(address).await {
            Err(GroupError::NoRoomForOffsets) => Ok(None),
            settled => settled,
        }
    }

    /// The range whose leader coordinates the groups of a namespace. Groups without a namespace belong to the catalog's
    /// leader.
    pub(super) fn coordinator_range(&self, namespace: Option<NamespaceId>) -> Option<RangeId> {
        match namespace {
            None => Some(SYSTEM_RANGE),
            Some(id) => Some(self.broker.catalog().view().namespace_by_id(id)?.coordinator),
        }
    }

    /// Whether enough of a range's voters are alive to elect a leader.
    fn has_majority(&self, range: RangeId) -> bool {
        let members = self.broker.routes().members();
        match self.broker.catalog().view().range(range) {
            Some(row) => members.has_majority(&row.voters),
            None => members.no_majority.is_none(),
        }
    }

    /// The group's coordinator, and the range through which it coordinates the group.
    pub fn coordinator_of(&self, address: &GroupAddress) -> Result<(RangeId, NodeId), GroupError> {
        self.coordinator(self.namespace(address))
    }

    pub(super) fn coordinator(&self, namespace: Option<NamespaceId>) -> Result<(RangeId, NodeId), GroupError> {
        let table = self.broker.routes().table();
        let range_id = self.coordinator_range(namespace);
        let leader = range_id.and_then(|range_id| Some((range_id, table.range(range_id)?.node)));
        leader.ok_or(GroupError::CoordinatorNotAvailable)
    }

    /// The other node that must answer a request for the group; `None` if it is this node.
    pub async fn remote_coordinator(
        &self,
        address: &GroupAddress,
        effect: TopicEffect,
    ) -> Result<Option<NodeId>, GroupError> {
        let namespace = match effect {
            TopicEffect::Nothing => self.namespace(address),
            TopicEffect::Routed => self.namespace(address).or(address.topic_namespace),
            TopicEffect::Assigned => self.resolve_namespace_for_join(address).await?,
        };
        let (_, node) = self.coordinator(namespace)?;
        Ok((node != self.broker.routes().table().node()).then_some(node))
    }

    /// The other nodes that coordinate groups, of one namespace or of all. Namespaces that lack the majority for a
    /// coordinator are left out.
    ///
    /// # Errors
    /// This node is cut off from the majority, or a coordinator is being elected. A list of groups would be incomplete.
    pub fn other_coordinators(&self, scope: Option<NamespaceId>) -> Result<BTreeSet<NodeId>, GroupError> {
        let table = self.broker.routes().table();
        if table.members().no_majority.is_some() {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let namespaces: Vec<Option<NamespaceId>> = match scope {
            Some(scope) => vec![Some(scope)],
            None => {
                let state = self.broker.catalog().view();
                state.namespaces().map(|n| Some(n.id)).chain([None]).collect()
            }
        };
        let mut nodes = BTreeSet::new();
        for range_id in namespaces.into_iter().filter_map(|n| self.coordinator_range(n)) {
            let leader = table.range(range_id).map(|leader| leader.node);
            match leader.filter(|node| !table.members().unreachable.contains(node)) {
                Some(node) => drop(nodes.insert(node)),
                None if self.has_majority(range_id) => return Err(GroupError::CoordinatorNotAvailable),
                None => {}
            }
        }
        nodes.remove(&table.node());
        Ok(nodes)
    }

    /// Whether enough members are live to elect a coordinator for the namespace.
    pub(super) fn can_be_coordinated(&self, namespace: NamespaceId) -> bool {
        let range_id = self.coordinator_range(Some(namespace));
        range_id.is_some_and(|range_id| self.has_majority(range_id))
    }

    /// The namespaces that this node coordinates, each with the term.
    pub(super) fn coordinated_namespaces(&self) -> BTreeSet<(NamespaceId, u64)> {
        let (view, table) = (self.broker.catalog().view(), self.broker.routes().table());
        let leaders = view
            .namespaces()
            .filter_map(|n| Some((n.id, table.range(n.coordinator)?)));
        let own = leaders.filter(|(_, leader)| leader.serves_here);
        own.map(|(namespace, leader)| (namespace, leader.epoch)).collect()
    }

    /// The term in which this node coordinates the namespace's groups.
    pub(super) fn term(&self, namespace: Option<NamespaceId>) -> Result<u64, GroupError> {
        let table = self.broker.routes().table();
        let range_id = self.coordinator_range(namespace).ok_or(GroupError::NotCoordinator)?;
        match table.range(range_id) {
            Some(leader) if leader.serves_here => Ok(leader.epoch),
            Some(leader) if leader.node != table.node() => Err(GroupError::NotCoordinator),
            Some(_) | None => Err(GroupError::CoordinatorLoading),
        }
    }
}

/// The namespace of a group after an attempt to record it.
fn decided(group: &str, outcome: Result<CatalogReply, CatalogFailure>) -> Result<NamespaceId, GroupError> {
    match outcome {
        Ok(CatalogReply::Namespace(decided)) => Ok(decided),
        // The catalog has its maximal number of records.
        Err(CatalogFailure::Refused(error @ CatalogError::InvalidValue(_))) => {
            tracing::warn!(%group, %error, "the catalog can't record another group");
            Err(GroupError::NoRoomForOffsets)
        }
        Ok(_) | Err(CatalogFailure::Refused(_)) => Err(GroupError::CoordinatorNotAvailable),
        Err(CatalogFailure::Range(error)) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::raft::ProposeError;

    #[test]
    fn a_full_catalog_gives_a_permanent_group_error() {
        let full = CatalogFailure::Refused(CatalogError::InvalidValue("as many as may be".into()));
        assert_eq!(decided("g", Err(full)), Err(GroupError::NoRoomForOffsets));
        let gone = CatalogFailure::Range(ProposeError::Unknown("a connection broke"));
        assert_eq!(decided("g", Err(gone)), Err(GroupError::CoordinatorNotAvailable));
    }
}
