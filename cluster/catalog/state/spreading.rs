//! How new ranges and new partitions are spread over the members, from store version 2 on.
//!
//! Every member makes these choices for itself, while it applies a command. A released rule must therefore never
//! change: two builds would put one partition into different ranges. A new rule needs a new store version.

use super::{Candidate, CatalogState};
use std::collections::BTreeMap;
use storage::ids::{NodeId, RangeId};

const PLACEMENT_VERSION: u32 = 2;

impl CatalogState {
    /// Whether the store version allows the current rules of placement. Otherwise those of release 0.1.0 apply.
    pub fn has_current_placement(&self) -> bool {
        self.store_version >= PLACEMENT_VERSION
    }

    /// Chooses the voters of a new range, and its preferred leader. Each member leads and follows an equal number of
    /// the pool's ranges. Among equals, members are put together that share the fewest ranges so far, so that many
    /// members share the work of one that fails.
    pub(super) fn choose_varied_voters(
        &self,
        candidates: Vec<Candidate<usize>>,
        replication: Option<u8>,
    ) -> (Vec<NodeId>, Option<NodeId>) {
        let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut followed: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut partners: BTreeMap<NodeId, Vec<NodeId>> = BTreeMap::new();
        for row in self.pool(replication) {
            for voter in &row.voters {
                let counts = if row.leader == Some(*voter) {
                    &mut led
                } else {
                    &mut followed
                };
                *counts.entry(*voter).or_default() += 1;
                partners.entry(*voter).or_default().extend(&row.voters);
            }
        }
        let may_lead = |node: &NodeId| {
            self.member(*node)
                .is_some_and(|member| member.coordinates() && member.leads != Some(0))
        };
        let voters = self.choose_by(candidates, self.replicas(replication), |candidate, chosen| {
            let node = &candidate.node;
            let shared = partners
                .get(node)
                .into_iter()
                .flatten()
                .filter(|partner| chosen.contains(partner));
            match chosen {
                [] => (!may_lead(node), led.get(node), 0, candidate.rank),
                _ => (false, followed.get(node), shared.count(), candidate.rank),
            }
        });
        let leader = voters.first().copied().filter(may_lead);
        (voters, leader)
    }
}

/// Counts where the partitions of one topic are, while they are placed. Without these counts, a new topic would go
/// entirely to the emptiest ranges, and so to a few members.
pub(super) struct TopicSpread {
    /// In the order of the pool.
    ranges: Vec<RangeCounts>,
    members: Vec<MemberCounts>,
}

/// `leader` and `voters` are indexes into [`TopicSpread::members`].
struct RangeCounts {
    leader: Option<usize>,
    voters: Vec<usize>,
    of_topic: u64,
}

/// Numbers of partitions. `led_total` counts all topics, before the placement began.
#[derive(Clone, Copy, Default)]
struct MemberCounts {
    led_of_topic: u64,
    held_of_topic: u64,
    led_total: u64,
}

impl TopicSpread {
    /// `placed` has the range of each partition that the topic has already.
    pub fn new(state: &CatalogState, replication: Option<u8>, placed: &[RangeId]) -> Self {
        let indexes: BTreeMap<NodeId, usize> = state.data_members().zip(0..).collect();
        let index = |node: &NodeId| indexes.get(node).copied();
        let mut members = vec![MemberCounts::default(); indexes.len()];
        for row in state.ranges() {
            if let Some(leader) = row.leader.as_ref().and_then(index) {
                members[leader].led_total += u64::from(row.partitions);
            }
        }
        let ranges = state.pool(replication).map(|row| RangeCounts {
            leader: row.leader.as_ref().and_then(index),
            voters: row.voters.iter().filter_map(index).collect(),
            of_topic: 0,
        });
        let mut spread = Self {
            ranges: ranges.collect(),
            members,
        };
        let positions: BTreeMap<RangeId, usize> = state.pool(replication).map(|row| row.id).zip(0..).collect();
        for at in placed.iter().filter_map(|range| positions.get(range)) {
            spread.add(*at);
        }
        spread
    }

    /// How well the range at this position of the pool suits the next partition. Less is better.
    pub fn rank(&self, at: usize) -> [u64; 4] {
        let range = &self.ranges[at];
        let leader = range.leader.map(|leader| &self.members[leader]);
        [
            leader.map_or(range.of_topic, |leader| leader.led_of_topic),
            range.of_topic,
            leader.map_or(0, |leader| leader.led_total),
            range
                .voters
                .iter()
                .map(|voter| self.members[*voter].held_of_topic)
                .sum(),
        ]
    }

    /// Counts a partition in the range at this position of the pool.
    pub fn add(&mut self, at: usize) {
        let range = &mut self.ranges[at];
        range.of_topic += 1;
        if let Some(leader) = range.leader {
            self.members[leader].led_of_topic += 1;
        }
        for voter in &range.voters {
            self.members[*voter].held_of_topic += 1;
        }
    }
}
