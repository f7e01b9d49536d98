//! The controller on the catalog's leader: derives catalog commands from the members' status reports.

use super::gossip::ClusterView;
use super::placement::placement;
use super::steps::Goal;
use crate::catalog::{CatalogState, MemberCommand, MemberPhase, RangeRow};
use crate::ids::{NodeId, RangeId, SYSTEM_RANGE};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The desired members of the system range. Every node that may have the catalog holds a copy, and coordinating members
/// vote. `known`: nodes that were contacted and belong to this store.
pub fn system_goal(state: &CatalogState, known: &BTreeSet<NodeId>, seen: &ClusterView) -> Goal {
    let mut goal = Goal::default();
    for member in state.members() {
        let Some(node) = member.node else { continue };
        // A leaving member keeps its copy until it holds no other range: it may lead one, and learns from the catalog
        // who replaces it there.
        let has = match member.phase {
            MemberPhase::Declared => known.contains(&node),
            MemberPhase::Joined => true,
            MemberPhase::Leaving => !holds_no_range(state, seen, node),
        };
        match (has, member.coordinates()) {
            (false, _) => {}
            (true, true) => drop(goal.voters.insert(node)),
            (true, false) => drop(goal.learners.insert(node)),
        }
    }
    goal
}

/// The desired members of a range; `None` if the catalog does not have it.
pub fn range_goal(state: &CatalogState, range: RangeId) -> Option<Goal> {
    let row = state.range(range)?;
    Some(Goal {
        voters: row.voters.iter().copied().collect(),
        learners: BTreeSet::new(),
        leader: row.leader,
    })
}

/// Commands that update the rows of members and ranges, and the store version. Empty once everything is up to date.
pub fn commands(state: &CatalogState, seen: &ClusterView) -> Vec<MemberCommand> {
    let mut commands = Vec::new();
    for member in state.members() {
        let Some(node) = member.node else { continue };
        if let Some(report) = seen.recent(node) {
            let addresses = report.client_addresses.clone();
            if member.reported != addresses {
                commands.push(MemberCommand::ReportAddresses { node, addresses });
            }
            // A coordinating member votes on the catalog before it gets data. Complete ranges then imply a complete
            // catalog.
            let replica = seen
                .replica(SYSTEM_RANGE, node)
                .filter(|replica| replica.is_caught_up());
            let holds_catalog = replica.is_some_and(|replica| replica.voter || !member.coordinates());
            if member.phase == MemberPhase::Declared && holds_catalog {
                commands.push(MemberCommand::Joined { node });
            }
        }
        // The leader of every range that it may have held confirms that it is gone. A lost range has no leader, so it
        // keeps only those members that may hold its remains.
        let is_empty = || holds_no_range(state, seen, node) && is_without(seen, SYSTEM_RANGE, node);
        if member.phase == MemberPhase::Leaving && is_empty() {
            commands.push(MemberCommand::Left { node });
        }
    }
    // Ranges without a leader can't move; they wait until they have one.
    let has_leader =
        |to: &MemberCommand| matches!(to, MemberCommand::Place { range, .. } if seen.range(*range).is_some());
    commands.extend(placement(state, &seen.live).into_iter().filter(has_leader));
    commands.extend(lost(state, seen).map(|range| MemberCommand::MarkLost { range }));
    commands.extend(useless(state, seen).map(|range| MemberCommand::RemoveRange { range }));
    // Only recent reports count: a silent member may return with another build.
    commands.extend(state.version_to_raise(|node| Some(seen.recent(node)?.supported_store_version)));
    commands
}

/// Ranges that were lost with dropped members: they have no leader, and all their voters are silent and leaving. If one
/// of the voters returns, it hands the range over like any leaving member.
fn lost(state: &CatalogState, seen: &ClusterView) -> impl Iterator<Item = RangeId> {
    let is_gone = |node: &NodeId| {
        let row = state.member(*node);
        !seen.live.contains(node) && row.is_none_or(|member| member.phase == MemberPhase::Leaving)
    };
    // Until every member has reported, a range may have a leader that is not known yet.
    let mut stay = state.members().filter(|member| member.phase == MemberPhase::Joined);
    let all_reported = stay.all(|member| member.node.is_some_and(|node| seen.reports.contains_key(&node)));
    let lost = move |row: &&Arc<RangeRow>| {
        all_reported && !row.lost && seen.range(row.id).is_none() && row.voters.iter().all(&is_gone)
    };
    state.ranges().filter(lost).map(|row| row.id)
}

/// Empty ranges that can never have a majority again, because too many of their voters were dropped or lost their disks.
fn useless(state: &CatalogState, seen: &ClusterView) -> impl Iterator<Item = RangeId> {
    let may_return = |node| !state.is_banned(node) || seen.live.contains(&node);
    // A range that was being moved may still be on a member that its row no longer names.
    let mut leaving = state.members().filter(|member| member.phase == MemberPhase::Leaving);
    let one_is_gone = leaving.any(|member| member.node.is_some_and(|node| !may_return(node)));
    let is_stranded = move |row: &RangeRow| match seen.range(row.id) {
        // A leader reports for a while after it has lost its majority.
        Some(report) => {
            let voters = report.members.iter().filter(|(_, member)| member.voter);
            let (back, gone): (Vec<_>, Vec<_>) = voters.partition(|(node, _)| may_return(**node));
            !gone.is_empty() && back.len() <= gone.len()
        }
        None => {
            let may_be_gone = one_is_gone || !row.founders.iter().all(|node| may_return(*node));
            !row.has_majority(may_return) || row.moved && may_be_gone
        }
    };
    let is_useless = move |row: &&Arc<RangeRow>| row.is_empty() && is_stranded(row);
    state.ranges().filter(is_useless).map(|row| row.id)
}

/// Whether no range has `node` as a member, nor is to have it. The catalog's own range does not count.
fn holds_no_range(state: &CatalogState, seen: &ClusterView, node: NodeId) -> bool {
    let never_had = |row: &RangeRow| !row.moved && !row.founders.contains(&node);
    state
        .ranges()
        .all(|row| !row.voters.contains(&node) && (never_had(row) || is_without(seen, row.id, node)))
}

/// Whether the leader of a range reports that `node` is no member of it.
fn is_without(seen: &ClusterView, range: RangeId, node: NodeId) -> bool {
    let report = seen.range(range);
    report.is_some_and(|report| !report.members.contains_key(&node))
}

#[cfg(test)]
mod tests;
