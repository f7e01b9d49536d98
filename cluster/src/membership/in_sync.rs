//! Decides whether this member is in sync, so that a rolling restart may stop the next member.
//!
//! The result depends only on this member, not on whether other members are down. Kubernetes uses the same readiness
//! probe for rolling updates and for routing traffic to a Service. If one failed pod made the probes of all pods fail,
//! the Service would have no pods left.

use super::gossip::{ClusterView, RangeReport, ReplicaReport};
use crate::catalog::{CatalogState, MemberPhase, RangeRow};
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};

/// Why this member is not in sync yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotInSync {
    /// The member has no complete replica of the catalog.
    #[error("this member is still joining its store")]
    Joining,
    /// The range's leader has not reported yet, and only the leader knows what this member lacks.
    #[error("this member is waiting for a report from the leader of range {0}")]
    NoReport(RangeId),
    /// The member's replica is incomplete, or has no vote yet.
    #[error("this member is catching up in range {0}; `tessaridb status` shows what is left")]
    Behind(RangeId),
}

/// Tracks whether this member has caught up with the other members. Each round of the membership control loop updates
/// `verdict`.
pub(super) struct SyncWatch {
    pub verdict: Result<(), NotInSync>,
    /// Whether the member has caught up since it started, or since it last lacked a majority. Once this is set, the
    /// member stays in sync during elections, while it copies new replicas, and when other members lag as well. Such
    /// events affect many members, and could otherwise make all of them unready at once.
    has_caught_up: bool,
    /// Whether this member started without replicas, for example after losing its disk. Its lost replicas may then be
    /// rebuilt on other members, and a rolling restart must wait for that. So this member counts as in sync only once
    /// all ranges have enough voters again, even those that it does not hold.
    began_empty: bool,
}

impl SyncWatch {
    pub fn new() -> Self {
        Self {
            verdict: Err(NotInSync::NoReport(SYSTEM_RANGE)),
            has_caught_up: false,
            began_empty: false,
        }
    }

    /// Reports that this member can't reach a majority. The other members may continue without it, so it must catch up
    /// before it counts as in sync again.
    pub fn note_no_majority(&mut self) {
        self.verdict = Err(NotInSync::NoReport(SYSTEM_RANGE));
        self.has_caught_up = false;
    }

    pub fn update(&mut self, state: &CatalogState, me: NodeId, seen: &ClusterView) {
        self.began_empty |= state.ranges().all(|row| !row.voters.contains(&me));
        self.verdict = if self.has_caught_up {
            keeps_up(state, me, seen)
        } else {
            is_caught_up(state, me, seen, self.began_empty)
        };
        self.has_caught_up |= self.verdict.is_ok();
        self.began_empty &= !self.has_caught_up;
    }
}

fn keeps_up(state: &CatalogState, me: NodeId, seen: &ClusterView) -> Result<(), NotInSync> {
    let is_stalled = |replica: &ReplicaReport| replica.voter && replica.heard && replica.is_stalled;
    let mut others = state
        .members()
        .filter_map(|member| member.node)
        .filter(|node| *node != me);
    let others_keep_up = !others.any(|node| seen.replicas(node).any(is_stalled));
    state.ranges().try_for_each(|row| match seen.replica(row.id, me) {
        Some(own) if own.voter && own.heard && own.is_copying => Err(NotInSync::Behind(row.id)),
        Some(own) if is_stalled(own) && others_keep_up => Err(NotInSync::Behind(row.id)),
        _ => Ok(()),
    })
}

fn is_caught_up(state: &CatalogState, me: NodeId, seen: &ClusterView, began_empty: bool) -> Result<(), NotInSync> {
    let member = state.member(me).filter(|member| member.phase != MemberPhase::Declared);
    let member = member.ok_or(NotInSync::Joining)?;
    let catalog = seen
        .replica(SYSTEM_RANGE, me)
        .ok_or(NotInSync::NoReport(SYSTEM_RANGE))?;
    if !catalog.is_caught_up() {
        return Err(NotInSync::Behind(SYSTEM_RANGE));
    }
    let wanted = state.replicas_wanted();
    let heard = seen.heard();
    let has_disk = |node: &NodeId| !state.is_excluded(*node);
    let is_in_use = |row: &RangeRow| !row.is_empty() && !state.awaits_split(row);
    for row in state.ranges().filter(|row| is_in_use(row)) {
        let wanted = wanted[&row.id];
        let has_vacancy = row.voters.iter().copied().filter(has_disk).count() < wanted;
        let is_awaited = began_empty || row.voters.contains(&me) || (member.holds_data() && has_vacancy);
        // If this member does not vote in a range yet, it counts as behind only if the range has too few voters. If a
        // replica is merely moving to this member, the old replica still votes, so the range is not at risk.
        let lacks_voters = |report: &RangeReport| report.voters().filter(has_disk).count() < wanted;
        let is_behind = match seen.range(row.id) {
            Some(report) if report.voters().any(|voter| voter == me) => !report.in_sync().contains(&me),
            Some(report) => is_awaited && lacks_voters(report),
            None if is_awaited && row.may_elect(|node| heard.contains(&node)) => {
                return Err(NotInSync::NoReport(row.id));
            }
            // No leader reports on this range, but that does not make this member out of sync. Either the member is not
            // needed for the range, or the range lacks a majority because other members are down. If members are down,
            // their own failing readiness probes already hold up a rolling restart.
            None => false,
        };
        if is_behind {
            return Err(NotInSync::Behind(row.id));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
