//! Decides which node coordinates a group: the leader of the coordinator range of the group's scope.
//! [`auth::group_names`] resolves a name to its group scope.
//!
//! A store without namespaces has no coordinator range yet, and also no topics. The catalog's leader then coordinates
//! the groups, in memory only. Their members rejoin once a coordinator range exists.

use super::results::GroupError;
use broker::Broker;
use cluster::catalog::{Account, MAX_GROUP_ID, Scope, ScopeKey};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};

/// A group's committed offsets are stored under a reader name, which is this prefix followed by the group id.
const GROUP_PREFIX: &str = "kafka:";
/// Maximum length in bytes of a reader's name, under which its committed offsets are stored. It has room for `kafka:`
/// followed by the longest group id.
pub const MAX_READER_NAME: usize = GROUP_PREFIX.len() + MAX_GROUP_ID;

/// A coordinator range, and a term in which this node leads it.
pub(super) type CoordinatorTerm = (RangeId, u64);

/// Identifies the group of a request.
#[derive(Clone, Debug)]
pub struct GroupAddress {
    pub group: Arc<str>,
    /// The database, the namespace or the store that the group belongs to.
    pub group_scope: Scope,
    /// The name as given in the request: the group id, or the group's full name.
    pub name: Arc<str>,
    /// The account that is charged for the memory that the request adds.
    pub account: Account,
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
    /// Creates the address for a request without a user.
    pub fn new(group: &str, group_scope: Scope) -> Self {
        let group = Arc::<str>::from(group);
        Self {
            name: group.clone(),
            group,
            group_scope,
            account: Account::default(),
        }
    }

    /// Whether the group id is longer than `MAX_GROUP_ID`.
    pub(super) fn is_too_long(&self) -> bool {
        self.group.len() > MAX_GROUP_ID
    }
}

/// Finds the coordinator of a group. The catalog gives the group's coordinator range, and the routing table gives that
/// range's leader.
pub struct GroupPlacement {
    pub(super) broker: Arc<Broker>,
}

impl GroupPlacement {
    /// The key under which the groups of `group_scope` are stored. `None` if the scope is the store and has no
    /// coordinator range yet; its groups then exist only in memory.
    pub(super) fn storage(&self, group_scope: Scope) -> Option<ScopeKey> {
        (self.coordinator_range(group_scope) != Some(SYSTEM_RANGE)).then(|| group_scope.key())
    }

    /// The range whose leader coordinates the groups of a group scope.
    pub(super) fn coordinator_range(&self, group_scope: Scope) -> Option<RangeId> {
        match self.broker.catalog().view().coordinator_range(group_scope.key()) {
            None if group_scope == Scope::Store => Some(SYSTEM_RANGE),
            range => range,
        }
    }

    /// All group scopes that `scope` contains, including `scope` itself.
    pub(super) fn group_scopes(&self, scope: Scope) -> BTreeSet<Scope> {
        let view = self.broker.catalog().view();
        view.scopes()
            .filter(|group_scope| view.is_within(*group_scope, scope))
            .collect()
    }

    /// Whether enough of a range's voters are alive to elect a leader.
    fn has_majority(&self, range: RangeId) -> bool {
        let members = self.broker.routes().members();
        match self.broker.catalog().view().range(range) {
            Some(row) => members.has_majority(&row.voters),
            None => members.no_majority.is_none(),
        }
    }

    /// The coordinator range of a group scope, and that range's leader.
    pub fn coordinator(&self, group_scope: Scope) -> Result<(RangeId, NodeId), GroupError> {
        let table = self.broker.routes().table();
        let range_id = self.coordinator_range(group_scope);
        let leader = range_id.and_then(|range_id| Some((range_id, table.range(range_id)?.node)));
        leader.ok_or(GroupError::CoordinatorNotAvailable)
    }

    /// The remote node that coordinates the groups of a group scope; `None` if this node coordinates them.
    pub fn remote_coordinator(&self, group_scope: Scope) -> Result<Option<NodeId>, GroupError> {
        let (_, node) = self.coordinator(group_scope)?;
        Ok((node != self.broker.routes().table().node()).then_some(node))
    }

    /// The other nodes that coordinate groups within `scope`. Namespaces whose coordinator range lacks a majority are
    /// left out.
    ///
    /// # Errors
    /// This node is cut off from the majority, or a coordinator is being elected. The call fails in these cases because
    /// the set of nodes could be incomplete.
    pub fn other_coordinators(&self, scope: Scope) -> Result<BTreeSet<NodeId>, GroupError> {
        let table = self.broker.routes().table();
        if table.members().no_majority.is_some() {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let mut nodes = BTreeSet::new();
        for range_id in self
            .group_scopes(scope)
            .into_iter()
            .filter_map(|group_scope| self.coordinator_range(group_scope))
        {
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

    /// Whether all coordinator ranges within `scope` have a majority. Lists leave out the groups of the other ranges.
    pub fn can_list_all(&self, scope: Scope) -> bool {
        let group_scopes = self.group_scopes(scope).into_iter();
        let mut ranges = group_scopes.filter_map(|group_scope| self.coordinator_range(group_scope));
        ranges.all(|range| self.has_majority(range))
    }

    /// Whether enough members are live to elect a coordinator for the group scope.
    pub(super) fn can_be_coordinated(&self, group_scope: Scope) -> bool {
        self.coordinator_range(group_scope)
            .is_some_and(|range| self.has_majority(range))
    }

    /// The group scopes whose stored groups this node coordinates.
    pub(super) fn coordinated_scopes(&self) -> BTreeMap<Scope, CoordinatorTerm> {
        let group_scopes = self.group_scopes(Scope::Store).into_iter();
        let led = group_scopes.filter_map(|group_scope| Some((group_scope, self.leadership(group_scope).ok()?)));
        led.filter(|(_, (range, _))| *range != SYSTEM_RANGE).collect()
    }

    /// The term in which this node coordinates the groups of a group scope.
    pub(super) fn term(&self, group_scope: Scope) -> Result<u64, GroupError> {
        self.leadership(group_scope).map(|(_, term)| term)
    }

    /// Like [`Self::term`], but also returns the coordinator range. The term alone is ambiguous: groups whose scope is
    /// the store can move to another range, whose term may have the same number.
    pub(super) fn leadership(&self, group_scope: Scope) -> Result<CoordinatorTerm, GroupError> {
        let table = self.broker.routes().table();
        let range_id = self.coordinator_range(group_scope).ok_or(GroupError::NotCoordinator)?;
        match table.range(range_id) {
            Some(leader) if leader.serves_here => Ok((range_id, leader.epoch)),
            Some(leader) if leader.node != table.node() => Err(GroupError::NotCoordinator),
            Some(_) | None => Err(GroupError::CoordinatorLoading),
        }
    }
}
