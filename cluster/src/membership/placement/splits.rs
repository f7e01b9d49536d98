//! Chooses a range to split, if the ranges are too large for a balanced placement.

use super::layout::{Layout, Placed};
use super::leaders::{PARTITIONS, TRAFFIC};
use super::replicas::{BYTES, CEILING};
use super::spread::Spread;
use crate::raft::DiskState;
use std::collections::BTreeSet;
use storage::ids::NodeId;
use storage::machine::RangeUsage;

/// No range is split once the members have this many replicas on average. Each replica costs heartbeats and memory.
pub(super) const MAX_REPLICAS_PER_MEMBER: usize = 32;
/// The number of ranges whose split is tried on the model, for each kind of load.
const SPLITS_TRIED: usize = 4;

/// A range, and the number of partitions that its child gets.
pub(super) type Cut = (usize, u64);

/// Finds the split that improves the balance most. `best` is the most balanced placement without a split, and
/// `required` the placement before balancing.
pub(super) fn best_split(best: &Layout, required: &Layout) -> Option<Cut> {
    let replicas = best.replicas();
    let leaders = best.leaders();
    if replicas.members.iter().flatten().count() >= MAX_REPLICAS_PER_MEMBER * best.state.data_members().count() {
        return None;
    }
    let may_split = |range: usize, weight: u64, largest_partition: u64| {
        let placed = &required.ranges[range];
        let is_divisible = placed.partitions > 1 && largest_partition <= weight - weight.div_ceil(3);
        let is_healthy = |node: &NodeId| best.seen.live.contains(node) && best.seen.disk(*node) == DiskState::Healthy;
        placed.may_reassign && is_divisible && required.nodes(placed).0.iter().all(is_healthy)
    };
    // A range that is smaller than the member's tolerance can be placed without a split.
    let helps_disk = |member: usize, range: usize| {
        let RangeUsage {
            bytes, largest_bytes, ..
        } = best.ranges[range].usage;
        bytes > 2 * replicas.shares[member][BYTES].margin && may_split(range, bytes, largest_bytes)
    };
    let helps_leader = |member: usize, range: usize| {
        let Placed { partitions, voters, .. } = &best.ranges[range];
        let is_large = *partitions > 2 * leaders.shares[member][PARTITIONS].margin;
        is_large && voters.contains(&member) && may_split(range, *partitions, 1)
    };
    let helps_traffic = |member: usize, range: usize| {
        let traffic = leaders.weights[range][TRAFFIC];
        6 * traffic > leaders.loads[member][TRAFFIC]
            && may_split(range, traffic, best.ranges[range].usage.largest_traffic)
    };
    let candidates = [
        candidates(&replicas, CEILING, helps_disk),
        candidates(&replicas, BYTES, helps_disk),
        candidates(&leaders, PARTITIONS, helps_leader),
        candidates(&leaders, TRAFFIC, helps_traffic),
    ];
    let imbalance = best.imbalance();
    candidates.into_iter().enumerate().find_map(|(kind, ranges)| {
        let cut = |range: usize| [2, 3, 6].map(|parts| (range, (best.ranges[range].partitions / parts).max(1)));
        let cuts: BTreeSet<Cut> = ranges.into_iter().flat_map(cut).collect();
        let outcomes = cuts.into_iter().rev().map(|(range, partitions)| {
            let mut layout = best.clone();
            layout.split(range, partitions);
            layout.balance_replicas();
            // Leaders take the most time to balance, and don't matter to the disks.
            if kind > BYTES {
                layout.balance_leaders();
            }
            (layout.imbalance(), (range, partitions))
        });
        let (after, cut) = outcomes.min_by_key(|(after, _)| *after)?;
        (after < imbalance).then_some(cut)
    })
}

/// The largest ranges that the members outside the tolerance could give away or take. `helps` says whether the split
/// of a range (its second argument) could help a member (its first).
fn candidates<const D: usize>(
    spread: &Spread<D>,
    dimension: usize,
    helps: impl Fn(usize, usize) -> bool,
) -> BTreeSet<usize> {
    let outliers = spread.outliers(dimension);
    let mut chosen = BTreeSet::new();
    for outlier in outliers.iter().cycle().take(outliers.len().max(SPLITS_TRIED)) {
        let is_possible = |range: &usize| {
            let is_own = spread.members[*range].contains(&outlier.member);
            is_own == outlier.is_overloaded && !chosen.contains(range) && helps(outlier.member, *range)
        };
        let possible = (0..spread.weights.len()).filter(is_possible);
        let largest = possible.max_by_key(|range| spread.weights[*range][dimension]);
        chosen.extend(largest);
        if chosen.len() == SPLITS_TRIED {
            break;
        }
    }
    chosen
}

impl Layout<'_> {
    /// How unevenly the members carry the kinds of load that a split can divide, in order of priority.
    fn imbalance(&self) -> [i128; 4] {
        let replicas = self.replicas();
        let leaders = self.leaders();
        [
            replicas.imbalance(CEILING),
            replicas.imbalance(BYTES),
            leaders.imbalance(PARTITIONS),
            leaders.imbalance(TRAFFIC),
        ]
    }

    /// Simulates a split that moves `partitions` partitions of a range to a new child. Each partition is assumed to
    /// have an equal part of the range's bytes and traffic.
    fn split(&mut self, range: usize, partitions: u64) {
        let parent = &mut self.ranges[range];
        let share = |weight: u64| (u128::from(weight) * u128::from(partitions) / u128::from(parent.partitions)) as u64;
        let bytes = share(parent.usage.bytes);
        let traffic = share(parent.usage.traffic.unwrap_or(0));
        let usage = RangeUsage {
            bytes,
            traffic: Some(traffic),
            ..parent.usage
        };
        let child = Placed {
            partitions,
            namespaces: 0,
            usage,
            ..parent.clone()
        };
        parent.partitions -= partitions;
        parent.usage.bytes -= bytes;
        parent.usage.traffic = Some(parent.usage.traffic.unwrap_or(0) - traffic);
        self.ranges.push(child);
    }
}
