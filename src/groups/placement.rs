//! Decides which node coordinates a group: the leader of the coordinator range of the group's namespace.
//!
//! A group's *home* is its database. Until it has one, it is the scope of its users, and the group is not stored. The
//! first of these decides the database: the scope of the user, the catalog's record, the database of short topic names,
//! the first topic that the group uses.

use super::answer::GroupError;
use broker::Broker;
use cluster::catalog::Scope;
use cluster::catalog::{Account, CatalogState, GroupRecord, MAX_GROUP_ID};
use cluster::catalog::{CatalogCommand, CatalogError, CatalogFailure, CatalogReply};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::DatabaseId;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};

/// Prefix of the reader names that stand for groups.
const GROUP_PREFIX: &str = "kafka:";
/// Maximal length of a reader's name in bytes. It is stored with the positions, and any group's name fits.
pub const MAX_READER_NAME: usize = GROUP_PREFIX.len() + MAX_GROUP_ID;

/// The effect of the first topic in a request on a group without a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicEffect {
    /// None.
    Nothing,
    /// The request goes to the topic's database, but the group's database stays open.
    Routed,
    /// The group belongs to the topic's database from now on. The catalog records that.
    Assigned,
}

/// Identifies the group of a request.
#[derive(Clone, Debug, Default)]
pub struct GroupAddress {
    /// The group id.
    pub group: Arc<str>,
    /// The scope of the user.
    pub scope: Scope,
    /// The database of short topic names, if it is within that scope.
    pub default_database: Option<DatabaseId>,
    /// The database of the first topic in the request, if any.
    pub topic_database: Option<DatabaseId>,
    /// Who pays for what the request adds.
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
    /// The address of a request without topics and user.
    pub fn new(group: &str, scope: Scope) -> Self {
        Self {
            group: group.into(),
            scope,
            ..Self::default()
        }
    }

    /// The group's home, whatever the topics of the request.
    pub fn home(&self, state: &CatalogState) -> Scope {
        let database = self
            .scope
            .database()
            .or_else(|| state.group_database(self.scope, &self.group));
        database.or(self.default_database).map_or(self.scope, Scope::Database)
    }

    /// The home that the group has once it uses the topics of the request.
    pub fn home_with_topics(&self, state: &CatalogState) -> Scope {
        self.home(state)
            .database()
            .or(self.topic_database)
            .map_or(self.scope, Scope::Database)
    }

    /// Whether the id exceeds the limit.
    pub(super) fn is_too_long(&self) -> bool {
        self.group.len() > MAX_GROUP_ID
    }
}

/// Finds the homes and the coordinators of groups, from the catalog and the routes.
pub struct GroupPlacement {
    pub(super) broker: Arc<Broker>,
}

impl GroupPlacement {
    pub(super) fn home(&self, address: &GroupAddress) -> Scope {
        address.home(&self.broker.catalog().view())
    }

    /// The group's home. If the request has a topic, the catalog has recorded the home afterwards.
    pub async fn record_home(&self, address: &GroupAddress) -> Result<Scope, GroupError> {
        let view = self.broker.catalog().view();
        let home = address.home_with_topics(&view);
        let known = view.group_record(address.scope, &address.group);
        let is_new = address.topic_database.is_some() && known.is_none_or(|record| record.removal.is_some());
        match home.database().filter(|_| is_new) {
            Some(database) => self.record(address, database).await,
            None => Ok(home),
        }
    }

    /// Records a database for the group, whatever this node's catalog shows, and stops a removal of its record. Returns its
    /// home, which differs if another database was recorded first.
    pub async fn record(&self, address: &GroupAddress, database: DatabaseId) -> Result<Scope, GroupError> {
        if address.is_too_long() {
            return Err(GroupError::InvalidGroupId);
        }
        let record = GroupRecord {
            group: address.group.clone(),
            scope: address.scope,
            database,
            account: address.account,
            removal: None,
        };
        let view = self.broker.catalog().view();
        let recorded = if view.group_record(address.scope, &address.group).is_some() || view.has_room_for_group(&record)
        {
            Box::pin(self.broker.catalog().propose(CatalogCommand::RecordGroup(record))).await
        } else {
            Err(CatalogError::NoRoom.into())
        };
        match recorded {
            Ok(CatalogReply::Database(decided)) => Ok(Scope::Database(decided)),
            // The users of a database need no record. It only lets the tools of other users find the group.
            _ if address.scope == Scope::Database(database) => Ok(address.scope),
            Err(CatalogFailure::Refused(CatalogError::NoRoom)) => Err(GroupError::NoRoomForOffsets),
            Ok(_) | Err(CatalogFailure::Refused(_)) => Err(GroupError::CoordinatorNotAvailable),
            Err(CatalogFailure::Range(error)) => Err(error.into()),
        }
    }

    /// Like [`Self::record_home`], for a join. A group can read without a record, but its commits are refused.
    pub(super) async fn record_home_for_join(&self, address: &GroupAddress) -> Result<Scope, GroupError> {
        match (self.record_home(address).await, self.home(address)) {
            (Err(GroupError::NoRoomForOffsets), home) | (Err(_), home @ Scope::Database(_)) => Ok(home),
            (recorded, _) => recorded,
        }
    }

    /// The range whose leader coordinates the groups of a home.
    pub(super) fn coordinator_range(&self, home: Scope) -> Option<RangeId> {
        let view = self.broker.catalog().view();
        match home {
            Scope::Store => Some(SYSTEM_RANGE),
            Scope::Namespace(id) => Some(view.namespace_by_id(id)?.coordinator),
            Scope::Database(id) => view.coordinator_range(id),
        }
    }

    /// The homes within a scope.
    pub(super) fn homes(&self, scope: Scope) -> BTreeSet<Scope> {
        let view = self.broker.catalog().view();
        let namespaces = view.namespaces().map(|namespace| Scope::Namespace(namespace.id));
        let all = namespaces
            .chain(view.group_databases().map(Scope::Database))
            .chain([Scope::Store]);
        all.filter(|home| view.is_within(*home, scope)).collect()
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
        self.coordinator(self.home(address))
    }

    pub(super) fn coordinator(&self, home: Scope) -> Result<(RangeId, NodeId), GroupError> {
        let table = self.broker.routes().table();
        let range_id = self.coordinator_range(home);
        let leader = range_id.and_then(|range_id| Some((range_id, table.range(range_id)?.node)));
        leader.ok_or(GroupError::CoordinatorNotAvailable)
    }

    /// The other node that must answer a request for the group; `None` if it is this node.
    pub async fn remote_coordinator(
        &self,
        address: &GroupAddress,
        effect: TopicEffect,
    ) -> Result<Option<NodeId>, GroupError> {
        let home = match effect {
            TopicEffect::Nothing => self.home(address),
            TopicEffect::Routed => address.home_with_topics(&self.broker.catalog().view()),
            TopicEffect::Assigned => self.record_home_for_join(address).await?,
        };
        let (_, node) = self.coordinator(home)?;
        Ok((node != self.broker.routes().table().node()).then_some(node))
    }

    /// The other nodes that coordinate groups within a scope. Namespaces that lack the majority for a
    /// coordinator are left out.
    ///
    /// # Errors
    /// This node is cut off from the majority, or a coordinator is being elected. A list of groups would be incomplete.
    pub fn other_coordinators(&self, scope: Scope) -> Result<BTreeSet<NodeId>, GroupError> {
        let table = self.broker.routes().table();
        if table.members().no_majority.is_some() {
            return Err(GroupError::CoordinatorNotAvailable);
        }
        let mut nodes = BTreeSet::new();
        for range_id in self
            .homes(scope)
            .into_iter()
            .filter_map(|home| self.coordinator_range(home))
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

    /// Whether enough members are live to elect a coordinator for the home.
    pub(super) fn can_be_coordinated(&self, home: Scope) -> bool {
        self.coordinator_range(home)
            .is_some_and(|range| self.has_majority(range))
    }

    /// The databases that this node coordinates, each with the term.
    pub(super) fn coordinated_databases(&self) -> BTreeMap<DatabaseId, u64> {
        let (view, table) = (self.broker.catalog().view(), self.broker.routes().table());
        let leaders = view
            .group_databases()
            .filter_map(|id| Some((id, table.range(view.coordinator_range(id)?)?)));
        let own = leaders.filter(|(_, leader)| leader.serves_here);
        own.map(|(database, leader)| (database, leader.epoch)).collect()
    }

    /// The term in which this node coordinates the groups of a home.
    pub(super) fn term(&self, home: Scope) -> Result<u64, GroupError> {
        let table = self.broker.routes().table();
        let range_id = self.coordinator_range(home).ok_or(GroupError::NotCoordinator)?;
        match table.range(range_id) {
            Some(leader) if leader.serves_here => Ok(leader.epoch),
            Some(leader) if leader.node != table.node() => Err(GroupError::NotCoordinator),
            Some(_) | None => Err(GroupError::CoordinatorLoading),
        }
    }
}
