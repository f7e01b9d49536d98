//! Finds members that can't keep up with the load, usually because their link is too slow. Such a member still renews
//! its leases, so it never counts as down.
//!
//! A leader can't tell from its own ranges whether its link is slow or those of all members are. The evidence comes
//! from the other ranges: there, a majority commits entries that the member still lacks many seconds later. A link that
//! is slow only for sending gives no such evidence: see [`super::slow_link`].

use super::commits::CommitHistory;
use super::disks::is_majority;
use super::gossip::ClusterView;
use super::redundancy::{Replica, voters};
use super::slow_link::link;
use crate::raft::{DiskState, RangeProgress};
use std::collections::BTreeMap;
use std::time::Duration;
use storage::ids::{NodeId, RangeId};

/// A commit is overdue after this time.
const SLOW_COMMIT: Duration = Duration::from_secs(1);

/// Whether the member has a slow link, or a voting replica that lacks entries that were committed many seconds ago.
pub(super) fn is_congested(seen: &ClusterView, node: NodeId) -> bool {
    link(seen, node).is_slow || leaders_ahead_of(seen, node).next().is_some()
}

/// The leader of each range in which `node` falls behind.
fn leaders_ahead_of(seen: &ClusterView, node: NodeId) -> impl Iterator<Item = NodeId> {
    let ranges = seen.reports.values().flat_map(|report| report.led.keys().copied());
    ranges
        .filter(move |range| {
            seen.replica(*range, node)
                .is_some_and(|own| own.voter && own.is_stalled)
        })
        .filter_map(|range| seen.leading(range))
}

/// Whether `me` falls behind or has a slow link although its disk is healthy, while a majority of a range's voters
/// keeps up.
pub(super) fn is_bottleneck(seen: &ClusterView, me: NodeId, replicas: &BTreeMap<NodeId, Replica>) -> bool {
    let is_healthy = |node: NodeId| {
        seen.recent(node)
            .is_some_and(|report| report.disk == DiskState::Healthy)
    };
    let keeps_up = |node: NodeId| {
        let replica = replicas[&node];
        // The slow link of `me` delays its followers, too.
        let lags_elsewhere = leaders_ahead_of(seen, node).any(|leader| leader != me);
        replica.heard && !replica.is_ineligible && is_healthy(node) && !lags_elsewhere && !link(seen, node).is_slow
    };
    is_healthy(me) && is_congested(seen, me) && is_majority(voters(replicas), keeps_up)
}

/// The recent ends of the logs of the ranges that this node leads.
#[derive(Default)]
pub(super) struct SlowCommits(CommitHistory);

impl SlowCommits {
    /// Returns the ranges with an entry that has waited too long for its commit. Call this in each round of the control
    /// loop.
    pub fn observe(&mut self, led: &BTreeMap<RangeId, RangeProgress>) -> Vec<RangeId> {
        self.0.retain(|range| led.contains_key(range));
        let slow = led.iter().filter(|(range, progress)| {
            progress.committed < self.0.record(**range, progress.last, SLOW_COMMIT).overdue
        });
        slow.map(|(range, _)| *range).collect()
    }
}
