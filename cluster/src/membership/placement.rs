//! Computes the desired voters and leader of each range, and the range to split, from the catalog and the reports.
//!
//! The goals, in order of priority:
//!
//! 1. A range has as many voters as [`CatalogState::replicas_wanted`] says, in different racks if possible
//!    (`healing`). A silent member keeps its ranges for `replace_after_ms`, because it may return.
//! 2. No disk is more than 80 % full, and all disks are about equally full (`replicas`, `capacity`).
//! 3. Members lead even shares of the partitions (`leaders`). Traffic only decides among such placements. Preferred
//!    leaders are stable, so a member that comes back gets its leaderships again.
//! 4. Members have varied partners. No replica moves for this goal alone.
//!
//! A range is split if that allows a better balance (`splits`). Splits are done before reassignments, so that records
//! move only once.

mod capacity;
mod healing;
mod layout;
mod leaders;
mod replicas;
mod splits;
mod spread;

pub use capacity::DiskHistory;
pub use healing::SpaceShortfall;

use super::gossip::ClusterView;
use crate::catalog::{CatalogState, MemberCommand, MemberPhase, RangeRow};
use layout::Layout;
use splits::best_split;

/// Plans the next changes to the placement of replicas and leaders, including splits. Returns no commands if the store
/// is balanced.
pub fn placement(state: &CatalogState, seen: &ClusterView, history: &DiskHistory) -> Vec<MemberCommand> {
    let mut required = Layout::new(state, seen, history);
    required.heal();
    let mut layout = required.clone();
    let mut split = None;
    if may_balance(&required) {
        layout.balance_replicas();
        layout.balance_leaders();
        if let Some((range, partitions)) = best_split(&layout, &required) {
            // A range that is being reassigned is split only after the reassignment is complete.
            let row = required.ranges[range].row;
            let is_ready = required.nodes(&required.ranges[range]).0 == row.voters && is_settled(seen, row);
            split = is_ready.then(|| MemberCommand::BeginSplit {
                range: row.id,
                voters: row.voters.clone(),
                partitions: partitions as u32,
            });
            // A disk that is filling up can't wait for that.
            if is_ready || required.replicas().imbalance(replicas::CEILING) == 0 {
                layout = required;
            }
        }
    }
    layout.balance_leaders();
    // Don't move leaderships during a split. The split changes the loads, so they would soon have to move again.
    let keeps_leaders = split.is_some() || is_splitting(state, seen);
    let place = |range| {
        let (voters, leader) = layout.nodes(range);
        let row: &RangeRow = range.row;
        // Skip a range without a leader: it can't be reassigned until it has elected one.
        // A range is no longer marked as lost once it has a leader again, as after a cancelled drop.
        let has_changed = voters != row.voters || leader != row.leader && !keeps_leaders || row.lost;
        let is_due = has_changed && seen.range(row.id).is_some();
        is_due.then_some(MemberCommand::Place {
            range: row.id,
            voters,
            leader,
        })
    };
    layout.ranges.iter().filter_map(place).chain(split).collect()
}

/// The replicas that no member has the space for, if the members that are down now stay away.
pub fn space_shortfall(state: &CatalogState, mut seen: ClusterView) -> SpaceShortfall {
    let heard = seen.heard();
    seen.absent = state.data_members().filter(|node| !heard.contains(node)).collect();
    let mut layout = Layout::new(state, &seen, &DiskHistory::default());
    layout.heal();
    layout.shortfall()
}

/// Whether a range that has a leader is being split.
fn is_splitting(state: &CatalogState, seen: &ClusterView) -> bool {
    state
        .ranges()
        .any(|row| row.split.is_some() && seen.range(row.id).is_some())
}

/// Whether replicas may be reassigned only to improve the balance. That is not allowed while reassignments are paused,
/// a member is joining, a range is being split, or the size of a range or a disk is about to be reported.
fn may_balance(layout: &Layout) -> bool {
    let Layout { state, seen, .. } = layout;
    let mut live = layout
        .members
        .iter()
        .filter(|member| member.is_live && !member.is_absent);
    let one_starts = live.any(|member| member.row.phase == MemberPhase::Declared || member.disk.is_none());
    let is_steady = !one_starts && layout.returning().next().is_none() && !is_splitting(state, seen);
    is_steady && layout.knows_bytes && !state.reassignments().is_paused
}

fn is_settled(seen: &ClusterView, row: &RangeRow) -> bool {
    let report = seen.range(row.id);
    report.is_some_and(|report| report.settled_on(&row.voters) && report.in_sync().len() == row.voters.len())
}

#[cfg(test)]
mod tests;
