//! Decides whether a replica of a range may be given up. Rejoins, drains, reassignments and replacements all call
//! [`may_give_up`].

use super::departures::awaited_handover;
use super::disks;
use super::gossip::{ClusterView, RangeReport, ReplicaReport};
use super::holders::may_hold;
use crate::catalog::CatalogState;
use crate::raft::DiskState;
use std::collections::BTreeMap;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use storage::planted::{self, Bug};

/// The state of one replica of a range, combined from the reports of the range's leader and of the member that holds
/// the replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replica {
    pub voter: bool,
    /// Whether the replica is close enough to the end of the leader's Raft log to become a voter or the leader. False
    /// if it lacks entries that were already committed at the leader's previous report.
    pub is_caught_up: bool,
    /// Whether the replica has responded to the leader recently.
    pub heard: bool,
    /// Whether the member must not get a leadership or a vote: it is stopping, its link to the leader is broken in
    /// either direction, or its disk is full, hung, or clearly slower than those of most voters.
    pub is_ineligible: bool,
    /// Whether the member is running with a full disk. Such a member is also ineligible.
    pub is_full: bool,
    /// Whether leaderships are kept away from the member, because it has recently lost one unexpectedly, or because its
    /// election would wait for a slow disk.
    pub is_held_down: bool,
    /// Whether the member is restarting, lags in any range, or has a slow link. It leads only as the last resort.
    pub is_behind: bool,
    /// Whether the member lacks the role `coordinating`. It may win an election, because it may have the longest log,
    /// but it leads only until another voter is ready.
    pub is_drained: bool,
    /// Whether the node was dropped from the store or lost its disk, and does not respond. It will never vote again.
    pub gone: bool,
    /// Whether the member has found damaged records in this range.
    pub has_damaged_records: bool,
    /// Whether the member's files are so damaged that it could not restart from them.
    pub has_damaged_data_dir: bool,
}

impl Replica {
    /// Whether the replica may become a voter or the leader.
    pub fn ready(&self) -> bool {
        self.heard && self.is_caught_up && !self.is_ineligible
    }
}

/// The members whose replicas vote.
pub(super) fn voters(replicas: &BTreeMap<NodeId, Replica>) -> impl Iterator<Item = NodeId> {
    replicas
        .iter()
        .filter(|(_, replica)| replica.voter)
        .map(|(node, _)| *node)
}

/// The way in which a member is about to give up its replica of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// An empty node has appeared at the member's address, so the member's old node id is retired. The old node's data
    /// is already gone.
    Id,
    /// The member gives up its vote, in a reassignment or a drain.
    Vote,
    /// The member deletes its files of a range that was reassigned to other members.
    Files,
    /// The member discards its damaged data directory, in order to copy everything again.
    DataDir {
        /// Whether the member is still serving from the damaged data directory.
        is_serving: bool,
        /// Whether the store can create new replicas now, to replace those in the discarded data directory.
        can_replicate: bool,
    },
}

/// Why a member may not give up its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Too few of the other replicas respond and have all of the range's data.
    Incomplete,
    /// Without this replica, the range would need the given member for its majority, but that member accepts no writes.
    NotWritable(NodeId),
    /// The replica on the given member is damaged.
    Damaged(NodeId),
    /// A replacement for the replica can't be created now.
    CannotReplicate,
}

/// Checks whether `node` may give up its replica of a range. `members` describes the range's replicas.
///
/// Normally the remaining replicas must form a majority that has all the data, accepts writes, and is not known to be
/// damaged. It is enough that this majority has all the data in two cases, in which keeping the replica would not help:
///
/// - The data of `node` is already gone.
/// - `node` is unreachable, and gives up only its vote.
///
/// A member with a full disk does not wait for other full disks to move a range away. They would wait for each other.
pub fn may_give_up(node: NodeId, loss: Loss, members: &BTreeMap<NodeId, Replica>) -> Result<(), Obstacle> {
    if planted::has(Bug::IgnoresRemainingReplicas) {
        return Ok(());
    }
    let own = members.get(&node).copied().unwrap_or_default();
    let others: Vec<_> = members
        .iter()
        .filter(|(other, replica)| **other != node && replica.voter)
        .collect();
    let frees_space = own.is_full && matches!(loss, Loss::Vote | Loss::Files);
    let needed = match loss {
        Loss::Vote => others.len() / 2 + 1,
        // Include `node` in the number of voters from which the size of the majority is computed. It remains a voter
        // until the other voters have removed it.
        Loss::Id | Loss::DataDir { .. } => (others.len() + usize::from(own.voter)) / 2 + 1,
        // Before this replica's files are deleted, all remaining voters must have all the data. A majority would be
        // enough, but the only cost of waiting for all is that the disk space is freed later.
        Loss::Files if frees_space => others.len() / 2 + 1,
        Loss::Files => others.len().max(1),
    };
    let complete: Vec<_> = others
        .iter()
        .filter(|(_, replica)| replica.heard && replica.is_caught_up)
        .collect();
    let spare = complete.len().checked_sub(needed).ok_or(Obstacle::Incomplete)?;
    if loss == Loss::Id || loss == Loss::Vote && !own.heard {
        return Ok(());
    }
    // Keep this replica while another voter has damaged records. Until they are repaired, this replica may have the
    // only intact copy.
    if let Some((other, _)) = others.iter().find(|(_, replica)| replica.has_damaged_records) {
        return Err(Obstacle::Damaged(**other));
    }
    // Whether the replica of `node` is worth keeping while the remaining majority depends on members with damaged data
    // directories. It is not if `node` can't open its own data directory: waiting would then only delay its repair.
    let can_stand_in = !matches!(loss, Loss::DataDir { is_serving: false, .. });
    let mut unhealthy = complete.iter().filter_map(|(other, replica)| {
        if replica.is_ineligible && !(frees_space && replica.is_full) {
            Some(Obstacle::NotWritable(**other))
        } else {
            (replica.has_damaged_data_dir && can_stand_in).then_some(Obstacle::Damaged(**other))
        }
    });
    match (unhealthy.nth(spare), loss) {
        (Some(obstacle), _) => Err(obstacle),
        (
            None,
            Loss::DataDir {
                can_replicate: false, ..
            },
        ) => Err(Obstacle::CannotReplicate),
        (None, _) => Ok(()),
    }
}

/// The state of each replica of a range, based on the `report` of its leader.
pub fn replicas(
    state: &CatalogState,
    seen: &ClusterView,
    range: RangeId,
    report: &RangeReport,
) -> BTreeMap<NodeId, Replica> {
    let has_unfit_disk = |node| disks::is_unfit(seen, node, report.voters());
    let replica = |(&node, report): (&NodeId, &ReplicaReport)| {
        let own = seen.recent(node);
        // A member that was dropped while it ran may only be restarting.
        let may_return = state
            .member(node)
            .is_some_and(|member| awaited_handover(member, seen).is_some());
        let replica = Replica {
            voter: report.voter,
            is_caught_up: report.is_caught_up() && !report.lacks_committed,
            heard: report.heard,
            is_ineligible: seen.stopping(node) || has_unfit_disk(node),
            is_full: seen.disk(node) == DiskState::Full && !seen.stopping(node),
            is_held_down: false,
            is_behind: false,
            is_drained: state.member(node).is_some_and(|member| !member.coordinates()),
            gone: !report.heard && state.is_banned(node) && !may_return,
            has_damaged_records: own.is_some_and(|own| own.damaged_ranges.contains(&range)),
            has_damaged_data_dir: own.is_some_and(|own| own.has_damaged_data_dir),
        };
        (node, replica)
    };
    report.members.iter().map(replica).collect()
}

/// Checks with [`may_give_up`] whether `node` may give up its replica of `range`, based on the members' status reports.
/// The error is a message for operators.
pub fn check_range(
    state: &CatalogState,
    seen: &ClusterView,
    range: RangeId,
    node: NodeId,
    loss: Loss,
) -> Result<(), String> {
    let report = seen.range(range);
    let mut members = report
        .map(|report| replicas(state, seen, range, report))
        .unwrap_or_default();
    // Count a member as responsive only if its own status reports arrive, too. Without them, the state of its disk is
    // unknown.
    members
        .iter_mut()
        .for_each(|(member, replica)| replica.heard &= seen.live.contains(member));
    // A member that deletes its files is no longer in the leader's report.
    members.entry(node).or_default().is_full = seen.disk(node) == DiskState::Full;
    let name = |node| state.member_name(node);
    may_give_up(node, loss, &members).map_err(|obstacle| match obstacle {
        Obstacle::Incomplete if matches!(loss, Loss::Files | Loss::DataDir { is_serving: true, .. }) => {
            format!("too few other replicas of range {range} respond and are complete")
        }
        Obstacle::Incomplete => {
            let otherwise = match state.range(range).map(|row| row.voters.len()) {
                Some(1) => format!("accept the loss with ALTER STORE GIVE UP RANGE {range}"),
                _ => "run `tessaridb unsafe-recover` on the members that have a replica".to_owned(),
            };
            let first = if state.is_excluded(node) {
                ""
            } else {
                "start that node on its old data directory, or "
            };
            format!("range {range} has no majority without node {node}. If this persists, {first}{otherwise}")
        }
        Obstacle::NotWritable(other) => {
            format!(
                "range {range} needs {}, which is stopping or has a full or slow disk",
                name(other)
            )
        }
        Obstacle::Damaged(other) => format!(
            "the replica of range {range} on {} is damaged, and node {node} may have the last intact one. Waiting \
             for the repair",
            name(other)
        ),
        Obstacle::CannotReplicate if state.reassignments().is_paused => {
            "reassignments are paused; run ALTER STORE RESUME MOVES".to_owned()
        }
        Obstacle::CannotReplicate => format!("the disk of node {node} is full or slow"),
    })
}

/// Applies [`check_range`] to every range of which `node` may have a replica.
pub fn check_node(state: &CatalogState, seen: &ClusterView, node: NodeId, loss: Loss) -> Result<(), String> {
    let in_use = state.ranges().filter(|row| !state.is_lost(row) && !row.is_empty());
    let ranges_at_risk = in_use.filter(|row| may_hold(seen, row, node));
    let mut ranges = ranges_at_risk.map(|row| row.id).chain([SYSTEM_RANGE]);
    ranges.try_for_each(|range| check_range(state, seen, range, node, loss))
}

#[cfg(test)]
mod tests;
