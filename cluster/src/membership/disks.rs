//! Draws conclusions from the members' reports about their disks and replicas, such as whether a range would work
//! better without its leader's disk.
//!
//! Disks often become slow together, and avoiding one of them then gains nothing. But they cross the threshold of
//! [`DiskState::Slow`] at different moments. So slow disks are compared by their write latencies.

use super::gossip::{ClusterView, StatusReport};
use crate::catalog::CatalogState;
use crate::raft::DiskState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::{NodeId, RangeId};

/// A disk is healthier than a slow one only if it is this many times faster.
const CLEARLY_FASTER: u32 = 4;
/// A disk with this write latency counts as hung. A single write reaches it after 4 s.
const HUNG_LATENCY: Duration = Duration::from_secs(3);

/// A member's write latency. A slow disk whose latency is not reported may be hung.
fn latency(report: &StatusReport) -> Duration {
    report.write_latency.unwrap_or(match report.disk {
        DiskState::Slow => HUNG_LATENCY,
        DiskState::Healthy | DiskState::Full => Duration::ZERO,
    })
}

/// Whether a member's disk is neither full nor hung.
pub(super) fn is_writable(report: &StatusReport) -> bool {
    report.disk != DiskState::Full && latency(report) < HUNG_LATENCY
}

/// Whether `node` has an unhealthy disk, and `other` is a running member with a clearly healthier one.
pub(super) fn is_healthier(seen: &ClusterView, other: NodeId, node: NodeId) -> bool {
    let other = seen.recent(other).filter(|other| !other.stopping && is_writable(other));
    other.zip(seen.recent(node)).is_some_and(|(other, own)| match own.disk {
        DiskState::Healthy => false,
        DiskState::Slow => latency(other) < latency(own) / CLEARLY_FASTER,
        DiskState::Full => true,
    })
}

/// Whether `holds` is true for a majority of `nodes`.
pub(super) fn is_majority(nodes: impl Iterator<Item = NodeId>, holds: impl Fn(NodeId) -> bool) -> bool {
    nodes.map(|node| if holds(node) { 1 } else { -1 }).sum::<i32>() > 0
}

/// Whether a majority of `group` has clearly healthier disks than `node`, and so works better without it.
pub(super) fn has_healthier_majority(seen: &ClusterView, node: NodeId, group: impl Iterator<Item = NodeId>) -> bool {
    seen.disk(node) != DiskState::Healthy && is_majority(group, |other| is_healthier(seen, other, node))
}

/// Whether `node` must get no new work, because its disk is full, hung, or clearly slower than most disks of `group`.
pub(super) fn is_unfit(seen: &ClusterView, node: NodeId, group: impl Iterator<Item = NodeId>) -> bool {
    seen.recent(node).is_some_and(|own| !is_writable(own)) || has_healthier_majority(seen, node, group)
}

/// Whether the election of `node` would have to wait for a slow disk.
pub(super) fn slows_election(seen: &ClusterView, node: NodeId, voters: impl Iterator<Item = NodeId>) -> bool {
    let is_fast = |voter: NodeId| seen.recent(voter).is_some_and(|report| report.disk != DiskState::Slow);
    !is_fast(node) || !is_majority(voters, is_fast)
}

/// Whether full disks leave a range without a majority that can store records.
pub(super) fn lacks_space(seen: &ClusterView, range: RangeId) -> bool {
    let Some(report) = seen.range(range) else { return false };
    let is_full = |node: &NodeId| seen.disk(*node) == DiskState::Full;
    let writable = report
        .voters()
        .filter(|node| report.members[node].heard && !is_full(node));
    report.voters().any(|node| is_full(&node)) && writable.count() * 2 <= report.voters().count()
}

/// The largest number of bytes that a majority of the range's voters each have free on disk. With three voters, this is
/// the second largest free space.
///
/// Returns `None` unless full disks leave the range without a writable majority ([`lacks_space`]).
pub(super) fn shortage(seen: &ClusterView, range: RangeId) -> Option<u64> {
    if !lacks_space(seen, range) {
        return None;
    }
    let report = seen.range(range)?;
    let heard = report.voters().filter(|node| report.members[node].heard);
    // Treat a voter that has not reported its free disk space yet as having unlimited space, so that a missing report
    // does not block writes.
    let mut free: Vec<u64> = heard
        .map(|node| seen.load(node).map_or(u64::MAX, |load| load.disk_free))
        .collect();
    free.sort_unstable();
    let majority = report.voters().count() / 2 + 1;
    Some(free.into_iter().rev().take(majority).min().unwrap_or(0))
}

/// Like [`shortage`], but for a range without a status report from a leader. Returns the fewest free bytes among the
/// live `voters` whose disks are full. `None` if there is no such voter, if a leader reports, or if a majority can
/// write.
///
/// This prevents a deadlock. A new leader reports only after its first commit, which may need a follower with a full
/// disk. But that follower accepts more entries only once it knows that the range lacks a writable majority, and it
/// normally learns that from the leader's report.
pub(super) fn shortage_without_leader(seen: &ClusterView, range: RangeId, voters: &[NodeId]) -> Option<u64> {
    let live = voters.iter().filter(|node| seen.live.contains(node));
    let (full, writable): (Vec<NodeId>, _) = live.partition(|node| seen.disk(**node) == DiskState::Full);
    if seen.range(range).is_some() || writable.len() * 2 > voters.len() {
        return None;
    }
    full.into_iter()
        .map(|node| seen.load(node).map_or(u64::MAX, |load| load.disk_free))
        .min()
}

/// Whether clients should avoid the member `me`. True if most members have clearly healthier disks.
pub(super) fn avoids_clients(state: &CatalogState, seen: &ClusterView, me: NodeId) -> bool {
    has_healthier_majority(seen, me, state.members().filter_map(|member| member.node))
}

/// The replicas whose state has diverged. Each replica reports a hash of its range's state at some log index. It has
/// diverged unless a majority of the replicas that report for that index have the same hash.
pub(super) fn diverged(seen: &ClusterView) -> BTreeSet<(NodeId, RangeId)> {
    let mut hashes: BTreeMap<_, Vec<(NodeId, u64)>> = BTreeMap::new();
    for (node, report) in seen.live.iter().filter_map(|node| Some((*node, seen.recent(*node)?))) {
        for (range, digest) in &report.digests {
            // Compare only hashes from members that support the same store version, because other releases may hash
            // different fields.
            let key = (*range, digest.index, report.supported_store_version);
            hashes.entry(key).or_default().push((node, digest.hash));
        }
    }
    let mut diverged = BTreeSet::new();
    for ((range, ..), replicas) in &hashes {
        let is_rare = |hash: &u64| replicas.iter().filter(|(_, other)| other == hash).count() * 2 <= replicas.len();
        let rare = replicas.iter().filter(|(_, hash)| is_rare(hash));
        diverged.extend(rare.map(|(node, _)| (*node, *range)));
    }
    diverged
}

#[cfg(test)]
mod tests {
    use super::super::gossip::{Gossip, RangeReport, ReplicaReport};
    use super::*;
    use crate::raft::StateDigest;

    const RANGE: RangeId = RangeId(1);

    /// A view of nodes 1 to 3 with these reports. Node 1 leads the range.
    fn seen(mut reports: [StatusReport; 3]) -> ClusterView {
        let voter = ReplicaReport {
            voter: true,
            heard: true,
            ..ReplicaReport::default()
        };
        let members = (1..=3).map(|node| (NodeId(node), voter)).collect();
        reports[0].led.insert(
            RANGE,
            RangeReport {
                term: 1,
                members,
                ..RangeReport::default()
            },
        );
        let gossip = Gossip::default();
        (1..)
            .zip(reports)
            .for_each(|(node, report)| gossip.put(NodeId(node), report));
        gossip.seen()
    }

    #[test]
    fn a_disk_is_avoided_only_if_a_majority_is_clearly_healthier() {
        use DiskState::{Full, Healthy, Slow};
        for (disks, is_avoided, gets_no_work) in [
            ([(Slow, 350), (Healthy, 5), (Healthy, 5)], true, true),
            ([(Slow, 350), (Healthy, 240), (Healthy, 350)], false, false),
            ([(Slow, 800), (Healthy, 5), (Full, 5)], false, false),
            ([(Slow, 9000), (Slow, 2000), (Slow, 2000)], true, true),
            ([(Slow, 9000), (Slow, 8000), (Healthy, 5)], false, true),
            ([(Full, 5), (Slow, 350), (Slow, 350)], true, true),
            ([(Full, 5), (Full, 5), (Healthy, 5)], false, true),
        ] {
            let seen = seen(disks.map(|(disk, millis)| StatusReport {
                disk,
                write_latency: Some(Duration::from_millis(millis)),
                ..StatusReport::default()
            }));
            let all = || (1..=3).map(NodeId);
            assert_eq!(has_healthier_majority(&seen, NodeId(1), all()), is_avoided, "{disks:?}");
            assert_eq!(is_unfit(&seen, NodeId(1), all()), gets_no_work, "{disks:?}");
        }
    }

    #[test]
    fn a_range_without_a_leader_needs_its_full_members() {
        let voters = [1, 2, 3].map(NodeId);
        for (full, is_short) in [(1, false), (2, true)] {
            let report = |node: NodeId| {
                let disk = if node.0 <= full {
                    DiskState::Full
                } else {
                    DiskState::Healthy
                };
                (
                    node,
                    StatusReport {
                        disk,
                        ..StatusReport::default()
                    }
                    .into(),
                )
            };
            let seen = ClusterView::new(voters.map(report).into(), voters.into());
            assert_eq!(shortage_without_leader(&seen, RangeId(1), &voters).is_some(), is_short);
        }
    }

    #[test]
    fn a_range_refuses_records_only_without_a_majority_that_has_space() {
        use DiskState::{Full, Healthy, Slow};
        let lacks = |disks: [DiskState; 3]| {
            lacks_space(
                &seen(disks.map(|disk| StatusReport {
                    disk,
                    ..StatusReport::default()
                })),
                RANGE,
            )
        };
        assert!(!lacks([Healthy, Healthy, Full]) && !lacks([Slow, Slow, Full]));
        assert!(lacks([Healthy, Full, Full]));
    }

    #[test]
    fn a_replica_diverges_if_its_digest_at_an_index_is_not_the_usual_one() {
        let found = |digests: [(u64, u64); 3]| {
            let report = |(index, hash)| StatusReport {
                digests: vec![(RANGE, StateDigest { index, hash })],
                ..StatusReport::default()
            };
            Vec::from_iter(diverged(&seen(digests.map(report))).into_iter().map(|(node, _)| node.0))
        };
        assert!(found([(5, 7), (5, 7), (6, 8)]).is_empty());
        assert_eq!(found([(5, 7), (5, 8), (5, 7)]), [2]);
        assert_eq!(found([(5, 7), (5, 8), (6, 7)]), [1, 2], "either may be wrong");
    }
}
