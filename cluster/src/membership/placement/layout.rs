//! A model of the members and the ranges, in which placements are tried out.

use super::super::disks;
use super::super::gossip::ClusterView;
use super::capacity::{DiskHistory, DiskSpace, MoveReason};
use crate::catalog::{CatalogState, Member, RangeRow};
use storage::ids::NodeId;
use storage::machine::RangeUsage;

/// A member counts as balanced while its load differs from its share by at most this fraction.
pub(super) const TOLERANCE: f64 = 0.2;

/// A member in the model. Members that have no node yet are left out.
#[derive(Clone, Copy)]
pub(super) struct PlannedMember<'s> {
    pub node: NodeId,
    pub row: &'s Member,
    pub is_live: bool,
    pub is_absent: bool,
    /// Whether the member holds data, runs, and has a disk that works.
    pub takes_replicas: bool,
    pub disk: Option<DiskSpace>,
}

impl PlannedMember<'_> {
    /// Whether the member may get replicas with this many bytes.
    pub fn takes(&self, bytes: u64, reason: MoveReason) -> bool {
        self.takes_replicas && self.disk.is_some_and(|disk| disk.fits(bytes, reason))
    }

    /// Changes the space that is set aside for copies to this member.
    pub fn reserve(&mut self, bytes: f64) {
        if let Some(disk) = &mut self.disk {
            disk.free -= bytes;
        }
    }
}

/// A range and its planned placement. `voters` and `leader` are indexes into `Layout::members`.
#[derive(Clone)]
pub(super) struct Placed<'s> {
    pub row: &'s RangeRow,
    pub partitions: u64,
    pub namespaces: u64,
    pub usage: RangeUsage,
    pub voters: Vec<usize>,
    pub leader: Option<usize>,
    /// Whether the range's voters may change.
    pub may_reassign: bool,
}

/// A candidate placement of all ranges on the members.
#[derive(Clone)]
pub(super) struct Layout<'s> {
    pub seen: &'s ClusterView,
    pub state: &'s CatalogState,
    pub members: Vec<PlannedMember<'s>>,
    pub ranges: Vec<Placed<'s>>,
    /// Whether the stored bytes of all ranges are known from their leaders' reports. Empty ranges and ranges without a
    /// live majority are ignored.
    pub knows_bytes: bool,
    pub knows_traffic: bool,
}

impl<'s> Layout<'s> {
    /// Builds the layout of the catalog's current placement.
    pub fn new(state: &'s CatalogState, seen: &'s ClusterView, history: &DiskHistory) -> Self {
        let records = state
            .ranges()
            .filter_map(|row| Some(seen.range(row.id)?.usage.bytes))
            .sum();
        let planned = |row: &'s Member| {
            let node = row.node?;
            let runs = seen.load(node).is_some() && !seen.stopping(node);
            Some(PlannedMember {
                node,
                row,
                is_live: seen.live.contains(&node),
                is_absent: seen.absent.contains(&node),
                takes_replicas: row.holds_data() && runs && !disks::is_unfit(seen, node, state.data_members()),
                disk: history.disk(state, seen, node, records),
            })
        };
        let members: Vec<PlannedMember> = state.members().filter_map(|row| planned(row)).collect();
        let index = |node: &NodeId| members.iter().position(|member| member.node == *node);
        let placed = |row: &'s RangeRow| Placed {
            row,
            partitions: row.partitions.into(),
            namespaces: row.coordinated_namespaces.into(),
            usage: seen.range(row.id).map(|report| report.usage).unwrap_or_default(),
            voters: row.voters.iter().filter_map(index).collect(),
            leader: row.leader.as_ref().and_then(index),
            may_reassign: seen.range(row.id).is_some() && !state.is_splitting(row) && !state.reassignments().is_paused,
        };
        let ranges: Vec<Placed> = state.ranges().map(|row| placed(row)).collect();
        // The ranges whose size and traffic must be known before balancing. Only a leader reports these numbers. So
        // leave out empty ranges and ranges without a live majority, which may have no leader for a long time.
        let working = || {
            state
                .ranges()
                .filter(|row| !row.is_empty() && row.has_majority(|node| seen.live.contains(&node)))
        };
        Self {
            knows_bytes: working().all(|row| seen.range(row.id).is_some()),
            knows_traffic: working().all(|row| seen.range(row.id).is_some_and(|report| report.usage.traffic.is_some())),
            seen,
            state,
            members,
            ranges,
        }
    }

    /// The planned voters of a range, sorted by node id, and its planned leader.
    pub fn nodes(&self, range: &Placed) -> (Vec<NodeId>, Option<NodeId>) {
        let mut voters: Vec<NodeId> = range.voters.iter().map(|member| self.members[*member].node).collect();
        voters.sort_unstable();
        let voters = if range.may_reassign && !voters.is_empty() {
            voters
        } else {
            range.row.voters.clone()
        };
        (voters, range.leader.map(|member| self.members[member].node))
    }

    /// The index of a member in [`Self::members`].
    pub fn index_of(&self, node: NodeId) -> Option<usize> {
        self.members.iter().position(|member| member.node == node)
    }

    /// The indexes of the members that meet a condition.
    pub fn members_where(&self, condition: impl Fn(&PlannedMember) -> bool) -> Vec<usize> {
        (0..self.members.len())
            .filter(|member| condition(&self.members[*member]))
            .collect()
    }
}
