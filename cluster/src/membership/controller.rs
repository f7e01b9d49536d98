//! The controller on the catalog's leader: derives catalog commands from the members' status reports.

use super::departures::awaited_handover;
use super::gossip::{ClusterView, Gossip, RangeReport, ReplicaReport};
use super::holders::{may_hold, range_command};
use super::placement::{DiskHistory, placement};
use super::steps::Goal;
use crate::catalog::{Candidate, CatalogState, MemberCommand, MemberPhase};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use tokio::time::Instant;

/// The maximum number of voters of the catalog. Further members are learners, which keeps the quorum for catalog
/// changes small.
const MAX_CATALOG_VOTERS: usize = 5;
/// The interval at which the controller recomputes the placement of ranges when neither the catalog nor the live
/// members have changed. This picks up changes in the sizes of the ranges.
pub(super) const PLACEMENT_INTERVAL: Duration = Duration::from_secs(3);

/// The state of the controller, for as long as this node leads the catalog.
pub struct Controller {
    since: Instant,
    /// The time and the inputs of the last planning of range placement. While the inputs stay the same, the controller
    /// does not plan again for `PLACEMENT_INTERVAL`.
    planned: Option<(Instant, PlacementInputs)>,
    /// Since when each member that has not joined yet has been trying to.
    joining: BTreeMap<NodeId, Instant>,
}

/// The values whose change makes the controller recompute the placement at once: the catalog's version, the live
/// members that have reported their disks, and the number of ranges with a leader.
type PlacementInputs = (u64, BTreeSet<NodeId>, usize);

impl Controller {
    pub fn new() -> Self {
        Self {
            since: Instant::now(),
            planned: None,
            joining: BTreeMap::new(),
        }
    }

    /// The members that have been silent or joining for so long (the setting `replace_after_ms`) that their replicas
    /// should be rebuilt elsewhere. `started` is when this node began to receive status reports.
    pub fn absent(
        &mut self,
        state: &CatalogState,
        gossip: &Gossip,
        seen: &ClusterView,
        started: Instant,
    ) -> BTreeSet<NodeId> {
        let declared = state.members().filter(|member| member.phase == MemberPhase::Declared);
        let since = |node: NodeId| (node, self.joining.get(&node).copied().unwrap_or_else(Instant::now));
        self.joining = declared.filter_map(|member| member.node).map(since).collect();
        let limit = state.reassignments().replace_after_ms.map(Duration::from_millis);
        // Declare no member absent just after this node has started or become the controller. Reports from other
        // members may be missing only because this node itself was down or cut off.
        let Some(limit) =
            limit.filter(|limit| started.elapsed() >= *limit && self.since.elapsed() >= gossip.timing.response())
        else {
            return BTreeSet::new();
        };
        let present = &gossip.reporting_within(limit) | &seen.heard();
        state
            .members()
            .filter_map(|member| member.node)
            .filter(|node| {
                !present.contains(node) || self.joining.get(node).is_some_and(|since| since.elapsed() >= limit)
            })
            .collect()
    }

    /// Returns a job that computes the commands to propose next, unless there is nothing to do. In a large store, the
    /// job may take most of a second.
    pub fn plan(
        &mut self,
        state: &CatalogState,
        seen: ClusterView,
        disks: &DiskHistory,
    ) -> Option<impl FnOnce() -> Vec<MemberCommand> + use<>> {
        let commands = commands(state, &seen);
        let led = state.ranges().filter(|row| seen.range(row.id).is_some()).count();
        let live = seen.live.iter().copied().filter(|node| seen.load(*node).is_some());
        let inputs = (state.version(), live.collect(), led);
        let is_current = |(at, known): &(Instant, _)| at.elapsed() < PLACEMENT_INTERVAL && *known == inputs;
        if commands.is_empty() && self.planned.as_ref().is_some_and(is_current) {
            return None;
        }
        self.planned = Some((Instant::now(), inputs));
        let state = state.clone();
        let disks = disks.clone();
        // The placement commands come first, because a later command may remove a range that they refer to.
        Some(move || [placement(&state, &seen, &disks), commands].concat())
    }
}

/// The desired voters and learners of the system range. Every member gets a replica, and up to five vote. A drained
/// member votes only if the catalog would otherwise survive fewer failures. A member that has not joined yet counts
/// only if it is in `known`: the nodes that were contacted and belong to this store.
pub fn system_goal(state: &CatalogState, known: &BTreeSet<NodeId>, seen: &ClusterView) -> Goal {
    let mut goal = Goal::default();
    let mut candidates = Vec::new();
    for member in state.members() {
        let Some(node) = member.node else { continue };
        // A leaving member keeps its replica of the catalog until it holds no data range. It may still lead a data
        // range, and needs the catalog to learn to which member it should hand that range over.
        let has = match member.phase {
            MemberPhase::Declared => known.contains(&node),
            MemberPhase::Joined => true,
            MemberPhase::Leaving => !holds_no_range(state, seen, node),
        };
        if has {
            goal.learners.insert(node);
        }
        if has && member.phase != MemberPhase::Leaving {
            let is_new = seen.replica(SYSTEM_RANGE, node).is_none_or(|replica| !replica.voter);
            let is_silent = !seen.live.contains(&node);
            candidates.push(Candidate {
                node,
                is_last_resort: seen.absent.contains(&node) || is_new && is_silent,
                rank: (!member.coordinates(), is_new, is_silent),
            });
        }
    }
    let mut chosen = state.choose(candidates, MAX_CATALOG_VOTERS);
    // Use fewer voters if that lets the catalog survive the failure of any one rack. Leave out the worst candidates
    // until no rack has half of the voters, but keep at least three. If that does not succeed, keep all candidates.
    let mut counts = (3..=chosen.len()).rev();
    let count = counts.find(|count| state.crowded_rack(&chosen[..*count]).is_none());
    chosen.truncate(count.unwrap_or(chosen.len()));
    // A dropped member keeps its vote until enough other members can vote.
    let mut promised = 0;
    for member in state.members() {
        let Some((node, departure)) = member.node.zip(awaited_handover(member, seen)) else {
            continue;
        };
        let report = seen.range(SYSTEM_RANGE);
        if report.is_none_or(|report| report.voters().any(|voter| voter == node)) {
            promised = departure.catalog_voters.max(promised);
            chosen.extend((chosen.len() < departure.catalog_voters).then_some(node));
        }
    }
    // An even number of voters survives no more failures than one voter fewer.
    if chosen.len().is_multiple_of(2) && chosen.len() > promised {
        chosen.pop_if(|node| state.member(*node).is_some_and(|member| !member.coordinates()));
    }
    goal.voters = chosen.into_iter().collect();
    goal.learners = &goal.learners - &goal.voters;
    goal
}

/// Whether `node`, which has a replica of the catalog, should be a voter of the system range.
pub fn is_due_to_vote(state: &CatalogState, seen: &ClusterView, node: NodeId) -> bool {
    let known = seen
        .range(SYSTEM_RANGE)
        .into_iter()
        .flat_map(|report| report.members.keys());
    system_goal(state, &known.copied().collect(), seen)
        .voters
        .contains(&node)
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

/// The catalog commands that are due, judging by the status reports in `seen`. They update members, remove ranges, or
/// raise the store version.
fn commands(state: &CatalogState, seen: &ClusterView) -> Vec<MemberCommand> {
    let mut commands = Vec::new();
    for member in state.members() {
        let Some(node) = member.node else { continue };
        if let Some(report) = seen.recent(node) {
            let addresses = report.client_addresses.clone();
            if member.reported != addresses {
                commands.push(MemberCommand::ReportAddresses { node, addresses });
            }
            // Mark a member as joined only once its replica of the catalog has caught up, and votes if it is meant to.
            // Only joined members get data ranges, so the catalog is always replicated before the data.
            let holds_catalog = |replica: &ReplicaReport| {
                replica.is_caught_up() && (replica.voter || !is_due_to_vote(state, seen, node))
            };
            if member.phase == MemberPhase::Declared && seen.replica(SYSTEM_RANGE, node).is_some_and(holds_catalog) {
                commands.push(MemberCommand::Joined { node });
            }
        }
        // Remove a leaving member once it holds no replica. It waits for a range without a leader that it may hold.
        let is_without = |report: &RangeReport| !report.members.contains_key(&node);
        let is_empty = || holds_no_range(state, seen, node) && seen.range(SYSTEM_RANGE).is_some_and(is_without);
        if member.phase == MemberPhase::Leaving && is_empty() {
            commands.push(MemberCommand::Left { node });
        }
    }
    commands.extend(state.ranges().filter_map(|row| range_command(state, seen, row)));
    let spare = state.spare_ranges().into_iter();
    let terms = spare.filter_map(|range| Some((range, seen.range(range)?.term)));
    commands.extend(terms.map(|(range, term)| MemberCommand::RetireRange { range, term }));
    // Raise the store version only on the basis of recent reports, because a silent member may return with an older
    // release.
    commands.extend(state.version_to_raise(|node| Some(seen.recent(node)?.supported_store_version)));
    commands
}

/// Whether `node` holds no data range, and is assigned to none. The system range does not count.
fn holds_no_range(state: &CatalogState, seen: &ClusterView, node: NodeId) -> bool {
    !state.ranges().any(|row| may_hold(seen, row, node))
}

#[cfg(test)]
mod tests;
