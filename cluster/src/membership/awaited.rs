//! Finds the replicas that a quorum waits for, so that they catch up without a throttle.
//!
//! The replica's own member decides this. A new leader can't, because it reports only after its first commit.

use super::disks::is_writable;
use super::gossip::ClusterView;
use std::collections::BTreeSet;
use storage::ids::{NodeId, RangeId};

/// Whether `me` votes in `range`, and the other voters can't commit without it. `voters` are those that this node's
/// replica knows. A member of which nothing is known counts as able to commit, unless it is `down`.
pub(super) fn is_awaited(
    seen: &ClusterView,
    down: &BTreeSet<NodeId>,
    me: NodeId,
    range: RangeId,
    voters: &[NodeId],
) -> bool {
    // The last report of a dead leader still knows more than a replica that lags.
    let reports = seen.reports.values().filter_map(|report| report.led.get(&range));
    let led = reports.max_by_key(|report| report.term);
    let can_commit = |node: &&NodeId| {
        let own = seen.recent(**node);
        let is_able = own.is_none_or(|own| is_writable(own) && !own.copied.contains_key(&range));
        let replica = led.and_then(|report| report.members.get(node));
        let keeps_up = replica.is_none_or(|replica| replica.heard && replica.is_caught_up());
        **node != me && !down.contains(node) && is_able && keeps_up
    };
    let needs_me =
        |voters: &[NodeId]| voters.contains(&me) && voters.iter().filter(can_commit).count() * 2 <= voters.len();
    // The two sets differ during a change of voters, or if this replica has missed one.
    needs_me(voters) || led.is_some_and(|report| needs_me(&Vec::from_iter(report.voters())))
}

#[cfg(test)]
mod tests {
    use super::super::gossip::{RangeReport, ReplicaReport, StatusReport};
    use super::*;
    use crate::raft::DiskState;
    use std::sync::Arc;

    const RANGE: RangeId = RangeId(1);
    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
    const NONE_DOWN: &BTreeSet<NodeId> = &BTreeSet::new();

    /// Member 1 leads. `change` alters the report of member 2, and what the leader reports about its replica.
    fn seen(change: impl Fn(&mut StatusReport, &mut ReplicaReport)) -> ClusterView {
        let healthy = ReplicaReport {
            voter: true,
            heard: true,
            ..ReplicaReport::default()
        };
        let mut led = RangeReport {
            members: VOTERS.map(|node| (node, healthy)).into(),
            ..RangeReport::default()
        };
        let [mut leader, mut other] = [(); 2].map(|()| StatusReport::default());
        change(&mut other, led.members.get_mut(&NodeId(2)).unwrap());
        leader.led.insert(RANGE, led);
        let reports = [(NodeId(1), Arc::new(leader)), (NodeId(2), Arc::new(other))];
        ClusterView::new(reports.into(), VOTERS.into())
    }

    #[test]
    fn a_voter_is_awaited_if_the_other_follower_cannot_commit() {
        let awaits = |seen: ClusterView| is_awaited(&seen, NONE_DOWN, NodeId(3), RANGE, &VOTERS);
        assert!(!awaits(seen(|_, _| ())));
        assert!(!awaits(ClusterView::default()));
        assert!(awaits(seen(|own, _| own.disk = DiskState::Full)));
        assert!(awaits(seen(|own, _| own.copied = [(RANGE, 0)].into())));
        assert!(awaits(seen(|_, replica| replica.heard = false)));
        assert!(awaits(seen(|_, replica| replica.lag_bytes = u64::MAX)));
    }

    #[test]
    fn only_voters_are_awaited_after_the_death_of_the_leader() {
        let down = [NodeId(1)].into();
        assert!(is_awaited(&ClusterView::default(), &down, NodeId(3), RANGE, &VOTERS));
        let seen = seen(|_, _| ());
        assert!(
            is_awaited(&seen, &down, NodeId(3), RANGE, &[]),
            "it has missed its promotion"
        );
        assert!(!is_awaited(&seen, &down, NodeId(4), RANGE, &VOTERS));
    }
}
