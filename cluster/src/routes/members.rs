//! The status of the store's members, such as which are alive and in sync. The `membership` module supplies it, and
//! Kafka clients see it in Metadata responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::{NodeId, RangeId};

/// The status of the members as this node knows it. The default value suits a node without peers: it reports no member
/// as unreachable or out of sync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The members that count as unreachable. A member is unreachable if its process has ended, if it is cut off from
    /// the majority, or if neither this node nor any range's leader can reach it.
    pub unreachable: BTreeSet<NodeId>,
    /// The other members that run, but have not opened their client ports.
    pub starting: BTreeSet<NodeId>,
    /// Those of `starting` that report a long wait, such as for the store's first user.
    pub waiting: BTreeSet<NodeId>,
    /// The members that are [down](crate::liveness). The ranges that they led count as having no leader.
    pub down: BTreeSet<NodeId>,
    /// The links between live members on which direct calls fail. A third member relays the calls instead.
    pub broken_links: BTreeSet<BrokenLink>,
    /// The members that send too slowly to lead, each with an upper bound of its bytes per second, if that is known.
    pub slow_links: BTreeMap<NodeId, Option<u64>>,
    /// For each range, the voters that are close to the end of its log, as its leader reports them. `None` if this node
    /// has no peers.
    pub in_sync: Option<BTreeMap<RangeId, BTreeSet<NodeId>>>,
    /// Set while this node can't reach a majority of the catalog's voters.
    pub no_majority: Option<NoMajority>,
    /// Whether this node's disk is full or slow, while the disks of most members are healthy. Clients should then use
    /// other members.
    pub avoids_clients: bool,
    /// The replicas whose state differs from that of the other replicas at the same index.
    pub diverged: BTreeSet<(NodeId, RangeId)>,
    /// The current address of each member that this node has found at a different address than the catalog lists.
    pub moved: BTreeMap<NodeId, String>,
    /// The silent members at whose address a node runs without their data.
    pub missing_data: BTreeMap<NodeId, MissingData>,
    /// Members whose disks are full.
    pub full: BTreeSet<NodeId>,
    /// The members that vote on the catalog.
    pub catalog_voters: Vec<NodeId>,
    /// For each member, the catalog version that it last reported, and the time of the report in milliseconds since the
    /// epoch.
    pub catalog_versions: BTreeMap<NodeId, (u64, i64)>,
    /// The ranges whose replicas are being reassigned to other members.
    pub reassignments: BTreeMap<RangeId, Reassignment>,
    /// How long the remaining reassignments will take at the recent rates. `None` if a member makes no progress.
    pub reassignment_time_left: Option<Duration>,
    /// The operations that have made no progress for five minutes or more, and for how long.
    pub stuck: BTreeMap<Operation, Duration>,
}

/// Why the node at a member's address does not have that member's data. Displayed after the member's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum MissingData {
    #[display("runs with an empty data directory")]
    Empty,
    #[display("runs, but cannot open its data directory")]
    Damaged,
}

/// A member that can't call another one directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BrokenLink {
    /// The member that makes the calls, and can't reach `to` directly.
    pub from: NodeId,
    /// The member that is called.
    pub to: NodeId,
    /// The member that relays the calls. If there is a chain of relays, this is the first one.
    pub relay: NodeId,
}

/// Long-running work of the store that should finish without an operator. The variants identify members by name,
/// because a joining member may have no node id yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// The member with this name is repairing damaged segments, or replacing its damaged data directory.
    Repair(String),
    /// The member with this name was added to the store, and is still receiving its replica of the catalog.
    Join(String),
    /// The member with this name is handing its replicas or its leaderships to other members.
    Drain(String),
    /// The member with this name is fetching data that its replicas lack, as Raft log entries or as snapshots.
    CatchUp(String),
    /// A range gives partitions to its child.
    Split(RangeId),
    /// A range changes its voters.
    Reassignment(RangeId),
}

/// A change of a range's voters that is in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reassignment {
    /// Members that should become voters, and are not voters yet.
    pub adding: Vec<NodeId>,
    /// Members that remain voters until the members in `adding` have replaced them.
    pub removing: Vec<NodeId>,
    /// The total size of all new replicas, in bytes.
    pub bytes: u64,
    /// How many bytes remain to be copied to the new replicas.
    pub bytes_left: u64,
}

/// Too few members are reachable to elect leaders or to store anything.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{} of {voters} members are unreachable: {}", missing.len(), missing.join(", "))]
pub struct NoMajority {
    /// Names of the unreachable voters, or their node ids if they have no name.
    pub missing: Vec<String>,
    /// The number of the catalog's voters, reachable or not.
    pub voters: usize,
}

impl MemberStatus {
    /// Whether enough of these voters are alive to elect a leader.
    pub fn has_majority(&self, voters: &[NodeId]) -> bool {
        let alive = voters.iter().filter(|node| !self.unreachable.contains(node));
        alive.count() * 2 > voters.len()
    }

    /// All members that hold a replica of a range: first `voters`, which the catalog assigns to it, then the outgoing
    /// members of a reassignment in progress.
    pub fn replicas(&self, range: RangeId, voters: &[NodeId]) -> Vec<NodeId> {
        let removing = self
            .reassignments
            .get(&range)
            .into_iter()
            .flat_map(|reassignment| &reassignment.removing);
        let leaving = removing.filter(|node| !voters.contains(node));
        voters.iter().chain(leaving).copied().collect()
    }

    /// The members that vote in a range now. `voters` are the members that the catalog assigns to the range. The two
    /// differ during a reassignment.
    pub fn actual_voters(&self, range: RangeId, voters: &[NodeId]) -> Vec<NodeId> {
        let mut actual = self.replicas(range, voters);
        if let Some(reassignment) = self.reassignments.get(&range) {
            actual.retain(|node| !reassignment.adding.contains(node));
        }
        actual
    }

    /// Whether a range has fewer in-sync replicas than declared `voters`. A reassignment alone does not make a range
    /// under-replicated.
    pub fn is_under_replicated(&self, range: RangeId, voters: &[NodeId]) -> bool {
        let replicas = self.replicas(range, voters).into_iter();
        replicas.filter(|node| self.is_in_sync(range, *node)).count() < voters.len()
    }

    /// Whether the voter `node` has nearly all of the range's log. `false` while no leader reports on the range.
    pub fn is_in_sync(&self, range: RangeId, node: NodeId) -> bool {
        match &self.in_sync {
            Some(ranges) => ranges.get(&range).is_some_and(|nodes| nodes.contains(&node)),
            None => true,
        }
    }
}
