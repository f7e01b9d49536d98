//! Tracks which members may have a replica of each range, and finds the ranges that have lost too many of them.
//!
//! The desired voters don't show who has a range's data: during a move, its only replica may be on another member. So
//! the catalog also records the former voters, until the range's leader reports that they have left. If the range then
//! loses its leader, only these members wait for it.

use super::gossip::ClusterView;
use crate::catalog::{CatalogState, MemberCommand, MemberPhase, RangeRow};
use std::collections::BTreeSet;
use storage::ids::NodeId;

/// Whether `node` is assigned to a range, or may still have a replica of it.
pub(super) fn may_hold(seen: &ClusterView, row: &RangeRow, node: NodeId) -> bool {
    match seen.range(row.id) {
        Some(report) => row.voters.contains(&node) || report.members.contains_key(&node),
        None => row.may_have_replica(node),
    }
}

/// The command that brings a range's row up to date with the reports in `seen`, if any. None of them gives up data.
pub(super) fn range_command(state: &CatalogState, seen: &ClusterView, row: &RangeRow) -> Option<MemberCommand> {
    let range = row.id;
    let is_stranded = is_stranded(state, seen, row);
    if is_stranded && row.is_empty() && !state.awaits_split(row) {
        return Some(MemberCommand::RemoveRange { range });
    }
    if !state.has_recovery_commands() {
        return None;
    }
    let Some(report) = seen.range(range) else {
        // A member that has not reported yet might be the range's leader.
        let mut joined = state.members().filter(|member| member.phase == MemberPhase::Joined);
        let has_reported = |node| seen.reports.contains_key(&node) || state.is_banned(node);
        let all_reported = joined.all(|member| member.node.is_some_and(has_reported));
        return (is_stranded && all_reported && !row.lost).then_some(MemberCommand::MarkLost { range });
    };
    // A leader with an older catalog may still add a replica for an earlier placement.
    let knows_placement = seen.recent(seen.leading(range)?)?.catalog.version >= row.placed_at;
    let others = report.members.keys().filter(|node| !row.voters.contains(node));
    let former_voters = BTreeSet::from_iter(others.copied());
    let is_recorded = match &row.former_voters {
        Some(recorded) => *recorded == former_voters,
        None => !row.moved && former_voters.is_empty(),
    };
    (knows_placement && !is_recorded).then_some(MemberCommand::RecordReplicas {
        range,
        placed_at: row.placed_at,
        former_voters,
    })
}

/// Whether a range seems to have no majority without nodes that were dropped or lost their disks, and don't respond.
fn is_stranded(state: &CatalogState, seen: &ClusterView, row: &RangeRow) -> bool {
    let may_return = |node| !state.is_banned(node) || seen.live.contains(&node);
    // A leader keeps reporting for a while after it has lost its majority, so a report does not prove that the range
    // works.
    if let Some(report) = seen.range(row.id) {
        let (back, gone): (Vec<_>, Vec<_>) = report.voters().partition(|node| may_return(*node));
        return !gone.is_empty() && back.len() <= gone.len();
    }
    let members = state.members().filter_map(|member| member.node);
    let mut others = members.chain(row.holders()).filter(|node| !row.voters.contains(node));
    !row.has_majority(may_return) || others.any(|node| row.may_have_replica(node) && !may_return(node))
}
