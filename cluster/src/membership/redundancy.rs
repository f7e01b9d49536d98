//! Decides whether a replica of a range may be given up. Rejoins, drains, moves and replacements all ask
//! [`may_give_up`].

use super::gossip::{ClusterView, RangeReport, ReplicaReport};
use crate::catalog::CatalogState;
use crate::raft::DiskState;
use std::collections::BTreeMap;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};
use storage::planted::{self, Bug};

/// A member of a range, as the range's leader and the member's own reports show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replica {
    /// Whether it votes.
    pub voter: bool,
    /// Whether it is close to the end of the log.
    pub near: bool,
    /// Whether it answered recently.
    pub heard: bool,
    /// Whether it is stopping or half cut off, or its disk is full or slow. It then must not get leadership or a vote.
    pub declines: bool,
    /// Whether it has lost a leadership recently, or is restarting. It then gets one only if the leader must go and no
    /// other voter is ready.
    pub is_held_down: bool,
    /// Whether it is banned and silent. It will never vote again.
    pub gone: bool,
    /// Whether it knows of damaged records in this range.
    pub has_damaged_records: bool,
    /// Whether it could not start from its files as they are now.
    pub has_damaged_data_dir: bool,
}

impl Replica {
    /// Whether it may become a voter, or lead.
    pub fn ready(&self) -> bool {
        self.heard && self.near && !self.declines
    }
}

/// What a member gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Its id, because an empty node is at its address. Its data is gone already.
    Id,
    /// Its vote, in a reassignment or a drain.
    Vote,
    /// The files of a range that has moved away.
    Files,
    /// Its damaged data directory, in order to copy everything again.
    DataDir {
        /// Whether the member still runs on it.
        is_serving: bool,
        /// Whether new replicas can be made now.
        can_replicate: bool,
    },
}

/// Why a replica must stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Too few of the other replicas answer and are complete.
    Incomplete,
    /// This member is needed, but takes no writes.
    NotWritable(NodeId),
    /// This member's replica is damaged.
    Damaged(NodeId),
    /// The replica could not be made again now.
    CannotReplicate,
}

/// Whether `node` may give up its replica of a range with these members.
///
/// A majority must remain that is complete, writable and not known to be damaged. A replica that can't be reached helps
/// no other, so a complete majority is enough to go on without it.
pub fn may_give_up(node: NodeId, loss: Loss, members: &BTreeMap<NodeId, Replica>) -> Result<(), Obstacle> {
    if planted::has(Bug::IgnoresRemainingReplicas) {
        return Ok(());
    }
    let own = members.get(&node).copied().unwrap_or_default();
    let others: Vec<_> = members
        .iter()
        .filter(|(other, replica)| **other != node && replica.voter)
        .collect();
    let needed = match loss {
        Loss::Vote => others.len() / 2 + 1,
        // Its vote counts until the others have removed it.
        Loss::Id | Loss::DataDir { .. } => (others.len() + usize::from(own.voter)) / 2 + 1,
        // Keeping the files costs only space.
        Loss::Files => others.len().max(1),
    };
    let complete: Vec<_> = others
        .iter()
        .filter(|(_, replica)| replica.heard && replica.near)
        .collect();
    let spare = complete.len().checked_sub(needed).ok_or(Obstacle::Incomplete)?;
    if loss == Loss::Id || loss == Loss::Vote && !own.heard {
        return Ok(());
    }
    // Any damage counts. Only its repair shows that one of the others has the batch.
    if let Some((other, _)) = others.iter().find(|(_, replica)| replica.has_damaged_records) {
        return Err(Obstacle::Damaged(**other));
    }
    // A data directory that does not open could not stand in for another one that fails. Waiting would keep both
    // damaged.
    let can_stand_in = !matches!(loss, Loss::DataDir { is_serving: false, .. });
    let mut unhealthy = complete.iter().filter_map(|(other, replica)| {
        if replica.declines {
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

/// The members of a range, from its leader's report.
pub fn replicas(
    state: &CatalogState,
    seen: &ClusterView,
    range: RangeId,
    report: &RangeReport,
) -> BTreeMap<NodeId, Replica> {
    let replica = |(&node, report): (&NodeId, &ReplicaReport)| {
        let own = seen.recent(node);
        let replica = Replica {
            voter: report.voter,
            near: report.is_caught_up() && !report.lacks_committed,
            heard: report.heard,
            declines: seen.stopping(node) || seen.disk(node) != DiskState::Healthy,
            is_held_down: false,
            gone: !report.heard && state.is_banned(node),
            has_damaged_records: own.is_some_and(|own| own.damaged_ranges.contains(&range)),
            has_damaged_data_dir: own.is_some_and(|own| own.has_damaged_data_dir),
        };
        (node, replica)
    };
    report.members.iter().map(replica).collect()
}

/// Applies [`may_give_up`] to the reports about a range. The error is for operators.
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
    // Without a member's own report, nothing is known of its disk.
    members
        .iter_mut()
        .for_each(|(member, replica)| replica.heard &= seen.live.contains(member));
    let name = |node| state.member_name(node);
    may_give_up(node, loss, &members).map_err(|obstacle| match obstacle {
        Obstacle::Incomplete if matches!(loss, Loss::Files | Loss::DataDir { is_serving: true, .. }) => {
            format!("too few other replicas of range {range} respond and are complete")
        }
        Obstacle::Incomplete => {
            let otherwise = match state.range(range).map(|row| row.voters.len()) {
                Some(1) => "drop the member and give up the data that only it had",
                _ => "run `tessaridb unsafe-recover` on the members that have a replica",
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
            "moves are paused; run ALTER STORE RESUME MOVES".to_owned()
        }
        Obstacle::CannotReplicate => format!("the disk of node {node} is full or slow"),
    })
}

/// The same for every range that a node may hold. A range that was moved may still have its only replica there.
pub fn check_node(state: &CatalogState, seen: &ClusterView, node: NodeId, loss: Loss) -> Result<(), String> {
    let in_use = state.ranges().filter(|row| !row.lost && !row.is_empty());
    let held = in_use.filter(|row| row.moved || row.voters.contains(&node));
    let mut ranges = held.map(|row| row.id).chain([SYSTEM_RANGE]);
    ranges.try_for_each(|range| check_range(state, seen, range, node, loss))
}

#[cfg(test)]
mod tests;
