//! Racks: sets of members that may fail together. A member without a rack counts as a rack of its own.

use super::CatalogState;
use std::collections::BTreeMap;
use storage::ids::NodeId;

/// A member that may be chosen to hold a replica or to be a voter. Members in the racks with the fewest chosen members
/// are preferred, and the lowest `rank` breaks ties.
pub struct Candidate<Rank> {
    pub node: NodeId,
    /// Whether to choose this member only if no other candidate is left, regardless of racks.
    pub is_last_resort: bool,
    pub rank: Rank,
}

impl CatalogState {
    /// The rack of a member, if it has one.
    pub fn rack(&self, node: NodeId) -> Option<&str> {
        self.member(node)?.rack()
    }

    /// How many of `nodes` are in the same rack as `node`.
    pub fn in_rack_of(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        let rack = self.rack(node);
        let is_near = |other: &&NodeId| **other == node || rack.is_some() && self.rack(**other) == rack;
        nodes.iter().filter(is_near).count()
    }

    /// Finds a rack that holds at least half of a range's `voters`, so that its failure would cost the range its
    /// quorum. A rack with only one voter is ignored.
    pub fn crowded_rack(&self, voters: &[NodeId]) -> Option<&str> {
        let is_crowded = |count: usize| count > 1 && count * 2 >= voters.len();
        self.rack(*voters.iter().find(|node| is_crowded(self.in_rack_of(**node, voters)))?)
    }

    /// Chooses up to `count` candidates, spread as evenly over the racks as possible. The best candidate comes first.
    pub fn choose<Rank: Ord + Copy>(&self, candidates: Vec<Candidate<Rank>>, count: usize) -> Vec<NodeId> {
        self.choose_by(candidates, count, |candidate, _| candidate.rank)
    }

    /// Like [`Self::choose`], but `rank` can also consider the members that are chosen so far.
    pub(super) fn choose_by<Rank, Key: Ord>(
        &self,
        mut candidates: Vec<Candidate<Rank>>,
        count: usize,
        rank: impl Fn(&Candidate<Rank>, &[NodeId]) -> Key,
    ) -> Vec<NodeId> {
        let racks = self.members().filter_map(|member| member.node.zip(member.rack()));
        let racks: BTreeMap<NodeId, &str> = racks.collect();
        let mut chosen = Vec::new();
        while chosen.len() < count {
            let key = |one: &Candidate<Rank>| {
                let rack = racks.get(&one.node);
                let in_rack = chosen
                    .iter()
                    .filter(|other| rack.is_some() && racks.get(other) == rack)
                    .count();
                (one.is_last_resort, in_rack, rank(one, &chosen), one.node)
            };
            let Some(best) = (0..candidates.len()).min_by_key(|at| key(&candidates[*at])) else {
                break;
            };
            chosen.push(candidates.swap_remove(best).node);
        }
        chosen
    }
}
