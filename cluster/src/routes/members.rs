//! The members that are alive and in sync. Membership reports them; clients see them in Metadata.

use crate::ids::{NodeId, RangeId};
use std::collections::{BTreeMap, BTreeSet};

/// The status of the members as this node knows it. The default is for a node without peers: all are alive and in sync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// Members that neither this node nor the leader of any range can reach.
    pub unreachable: BTreeSet<NodeId>,
    /// By range: the voters close to the end of its log, as its leader reports them. `None`: this node has no peers.
    pub in_sync: Option<BTreeMap<RangeId, BTreeSet<NodeId>>>,
    /// Set while this node can't reach a majority of the catalog's voters.
    pub no_majority: Option<NoMajority>,
    /// Whether this node's disk is full or slow, while those of most members are sound.
    pub steps_back: bool,
    /// The copies whose state differs from that of the other copies at the same index.
    pub diverged: BTreeSet<(NodeId, RangeId)>,
    /// The members that this node has found at another address than the declared one.
    pub moved: BTreeMap<NodeId, String>,
}

/// Too few members are reachable to elect leaders or to store anything.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{} of {voters} members are unreachable: {}", missing.len(), missing.join(", "))]
pub struct NoMajority {
    /// Names of the unreachable voters, or their node ids if they have no name.
    pub missing: Vec<String>,
    /// Number of voters.
    pub voters: usize,
}

impl MemberStatus {
    /// Whether enough of these voters are alive to elect a leader.
    pub fn has_majority(&self, voters: &[NodeId]) -> bool {
        let alive = voters.iter().filter(|node| !self.unreachable.contains(node));
        alive.count() * 2 > voters.len()
    }

    /// Whether a voter of a range is close to the end of its log. `false` while no leader reports on the range.
    pub fn is_in_sync(&self, range: RangeId, node: NodeId) -> bool {
        match &self.in_sync {
            Some(ranges) => ranges.get(&range).is_some_and(|nodes| nodes.contains(&node)),
            None => true,
        }
    }
}
