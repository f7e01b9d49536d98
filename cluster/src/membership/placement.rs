//! Computes the desired voters and leader of each range, and the range to split, from the catalog and the reports.
//!
//! Rules, in order of priority:
//!
//! 1. A range has as many voters as [`CatalogState::replicas_wanted`] says, in different racks if possible.
//! 2. A new voter must be a live member with disk space for the range. A range is never left without voters. A
//!    live member that is leaving keeps its replica while the members that could replace it are down or full.
//! 3. A silent member keeps its ranges until it has been silent for `replace_after_ms`, because it may return.
//! 4. Members store even shares of the bytes, then of the partitions, then of the ranges.
//! 5. A member with a `LEADS` setting leads that many ranges. The others lead even shares of the partitions, and
//!    coordinate the groups of equally many namespaces. Then leaderships are moved off a member that has much more
//!    traffic than the others. Preferred leaders are stable, so a member that comes back gets its leaderships again.
//! 6. A range is split if that allows a better balance. Splits are done before reassignments, so that records move
//!    only once.

mod layout;
mod spread;

use super::gossip::ClusterView;
use crate::catalog::{CatalogState, MemberCommand, MemberPhase, RangeRow};
use crate::raft::DiskState;
use layout::{Layout, Measure};
use std::collections::BTreeSet;
use storage::ids::NodeId;

/// No range is split once the members have this many replicas on average. Each replica costs heartbeats and memory.
const MAX_REPLICAS_PER_MEMBER: usize = 32;
/// A range is split only if its load is more than this percentage of the average member's load. Smaller ranges can be
/// balanced without a split.
const MIN_SPLIT_PERCENT: u64 = 25;
/// To choose a range to split, the planner simulates the split of a few candidates. It takes this many from the busiest
/// members, and as many from the least busy members.
const SPLITS_TRIED: usize = 2;

/// Plans the next changes to the placement of replicas and leaders, including splits. Returns no commands if the store
/// is balanced.
pub fn placement(state: &CatalogState, seen: &ClusterView) -> Vec<MemberCommand> {
    let mut required = Layout::new(state, seen);
    required.fill_replicas(seen);
    let mut layout = required.clone();
    let mut split = None;
    if may_balance(state, seen) && required.knows_bytes {
        layout = balanced(required.clone());
        if let Some((range, partitions)) = best_split(seen, &layout, &required) {
            // A range that is being reassigned is split only after the reassignment is complete.
            let row = required.ranges[range].row;
            let is_ready = required.nodes(&required.ranges[range]).0 == row.voters && is_settled(seen, row);
            split = is_ready.then(|| MemberCommand::BeginSplit {
                range: row.id,
                voters: row.voters.clone(),
                partitions: partitions as u32,
            });
            layout = required;
        }
    }
    layout.balance_leaders();
    // Don't move leaderships during a split. The split changes the loads, so they would soon have to move again.
    let keeps_leaders = split.is_some() || is_splitting(state, seen);
    let place = |range| {
        let (voters, leader) = layout.nodes(range);
        let row: &RangeRow = range.row;
        // Skip a range without a leader: it can't be reassigned until it has elected one.
        let is_due = (voters != row.voters || leader != row.leader && !keeps_leaders) && seen.range(row.id).is_some();
        is_due.then_some(MemberCommand::Place {
            range: row.id,
            voters,
            leader,
        })
    };
    layout.ranges.iter().filter_map(place).chain(split).collect()
}

/// Whether a range that has a leader is being split.
fn is_splitting(state: &CatalogState, seen: &ClusterView) -> bool {
    state
        .ranges()
        .any(|row| row.split.is_some() && seen.range(row.id).is_some())
}

/// Whether replicas may be reassigned only to improve the balance. That is not allowed while reassignments are paused,
/// a member is joining, or a range is being split.
fn may_balance(state: &CatalogState, seen: &ClusterView) -> bool {
    let mut joining = state.members().filter(|member| member.phase == MemberPhase::Declared);
    let one_joins = joining.any(|member| member.node.is_some_and(|node| seen.live.contains(&node)));
    !state.reassignments().is_paused && !one_joins && !is_splitting(state, seen)
}

fn is_settled(seen: &ClusterView, row: &RangeRow) -> bool {
    let report = seen.range(row.id);
    report.is_some_and(|report| report.settled_on(&row.voters) && report.in_sync().len() == row.voters.len())
}

fn balanced(mut layout: Layout<'_>) -> Layout<'_> {
    layout.balance_replicas();
    layout.balance_leaders();
    // If the members still lead uneven numbers of partitions, plan again with the replicas spread exactly evenly. A
    // member can lead only ranges of which it has a replica, so a small imbalance of replicas can prevent balanced
    // leaderships.
    let imbalance @ [_, leaders, _] = layout.imbalance();
    if leaders > 0 {
        let mut level = layout.clone();
        level.level_partitions();
        level.balance_leaders();
        if level.imbalance() < imbalance {
            return level;
        }
    }
    layout
}

/// Finds the split that improves the balance most. Returns the index of the range to split, and the number of
/// partitions for its child. Returns `None` if no split improves on `best`, the most balanced placement without a
/// split.
fn best_split(seen: &ClusterView, best: &Layout, required: &Layout) -> Option<(usize, u64)> {
    if best.replicas_per_member() >= MAX_REPLICAS_PER_MEMBER {
        return None;
    }
    let imbalance = best.imbalance();
    let uneven = [Measure::Bytes, Measure::Partitions, Measure::Traffic]
        .into_iter()
        .zip(imbalance);
    uneven.filter(|(_, cost)| *cost > 0).find_map(|(measure, _)| {
        let may_split = |range: usize| {
            let placed = &required.ranges[range];
            let (weight, largest) = placed.weight(measure);
            let is_divisible = placed.partitions > 1 && largest <= weight - weight.div_ceil(3);
            let is_healthy = |node: &NodeId| seen.live.contains(node) && seen.disk(*node) == DiskState::Healthy;
            placed.may_reassign && is_divisible && required.nodes(placed).0.iter().all(is_healthy)
        };
        let ranges = best.split_candidates(measure, MIN_SPLIT_PERCENT, SPLITS_TRIED, may_split);
        let cut = |range: usize| [2, 3, 6].map(|parts| (range, (best.ranges[range].partitions / parts).max(1)));
        let cuts: BTreeSet<(usize, u64)> = ranges.into_iter().flat_map(cut).collect();
        let outcomes = cuts.into_iter().rev().map(|(range, partitions)| {
            let mut layout = best.clone();
            layout.split(range, partitions);
            (balanced(layout).imbalance(), (range, partitions))
        });
        let (after, cut) = outcomes.min_by_key(|(after, _)| *after)?;
        (after < imbalance).then_some(cut)
    })
}

#[cfg(test)]
mod tests;
