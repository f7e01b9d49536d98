//! Derives which members are alive and in sync from their status reports.

use super::disks;
use super::gossip::ClusterView;
use crate::catalog::{CatalogState, MemberPhase};
use crate::ids::{NodeId, SYSTEM_RANGE};
use crate::raft::DiskState;
use crate::routes::{MemberStatus, NoMajority};

/// The status of all members as `me` knows it. During the start (`starting`), members without a report count as alive.
pub(super) fn status(state: &CatalogState, me: NodeId, seen: &ClusterView, starting: bool) -> MemberStatus {
    let heard = seen.heard();
    let alive = |node: &NodeId| {
        let unknown = starting && !seen.reports.contains_key(node);
        *node == me || heard.contains(node) || unknown
    };
    let ranges = state.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
    let in_sync = ranges.filter_map(|range| {
        let mut in_sync = seen.range(range)?.in_sync();
        let leads = |node: NodeId| seen.recent(node).is_some_and(|report| report.led.contains_key(&range));
        in_sync.retain(|node| seen.disk(*node) == DiskState::Sound || leads(*node));
        Some((range, in_sync))
    });
    MemberStatus {
        unreachable: state.members().filter_map(|m| m.node).filter(|n| !alive(n)).collect(),
        in_sync: Some(in_sync.collect()),
        no_majority: no_majority(state, seen, alive),
        steps_back: disks::steps_back(state, seen, me),
        diverged: disks::diverged(seen),
        moved: Default::default(),
    }
}

/// Uses the voters that the catalog's leader reports. The rows may name members without a vote (after
/// `unsafe-recover`).
fn no_majority(state: &CatalogState, seen: &ClusterView, alive: impl Fn(&NodeId) -> bool) -> Option<NoMajority> {
    let voters: Vec<NodeId> = match seen.range(SYSTEM_RANGE) {
        Some(report) => report.voters().collect(),
        None => {
            let joined = state.members().filter(|member| member.phase != MemberPhase::Declared);
            let voters = joined.filter(|member| member.coordinates());
            voters.filter_map(|member| member.node).collect()
        }
    };
    let name = |node: &NodeId| state.member_name(*node);
    let missing: Vec<String> = voters.iter().filter(|node| !alive(node)).map(name).collect();
    let voters = voters.len();
    (missing.len() * 2 >= voters && !missing.is_empty()).then_some(NoMajority { missing, voters })
}

#[cfg(test)]
mod tests {
    use super::super::gossip::{RangeReport, ReplicaReport, StatusReport};
    use super::*;
    use crate::catalog::{CatalogCommand, MemberCommand, ReplicaSpec};
    use std::sync::Arc;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);
    const THREE: NodeId = NodeId(3);

    fn three() -> CatalogState {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: ONE }).unwrap();
        for (node, name) in [(ONE, "one"), (TWO, "two"), (THREE, "three")] {
            let spec = ReplicaSpec {
                name: name.into(),
                at: format!("{name}:1"),
                clients_at: None,
                http_at: None,
                kafka_at: None,
                hidden: false,
                node: Some(node),
                roles: None,
            };
            let define = MemberCommand::Define {
                spec,
                if_not_exists: false,
            };
            for command in [define, MemberCommand::Joined { node }] {
                state.apply(CatalogCommand::Member(command)).unwrap();
            }
        }
        state
    }

    /// Reports of `live`. The first of them leads the catalog and reaches the members in `hears`.
    fn seen(live: &[NodeId], hears: &[NodeId]) -> ClusterView {
        let report = |node: &NodeId| ReplicaReport {
            voter: true,
            heard: hears.contains(node),
            ..ReplicaReport::default()
        };
        let mut seen = ClusterView::default();
        for (place, node) in live.iter().enumerate() {
            let mut status_report = StatusReport::default();
            if place == 0 {
                let members = [ONE, TWO, THREE].iter().map(|node| (*node, report(node)));
                let range = RangeReport {
                    term: 1,
                    members: members.collect(),
                };
                status_report.led.insert(SYSTEM_RANGE, range);
            }
            seen.reports.insert(*node, Arc::new(status_report));
            seen.live.insert(*node);
        }
        seen
    }

    #[test]
    fn a_silent_member_is_unreachable_and_out_of_sync() {
        let status = status(&three(), ONE, &seen(&[ONE, TWO], &[ONE, TWO]), false);
        assert_eq!(status.unreachable, [THREE].into());
        assert!(status.is_in_sync(SYSTEM_RANGE, TWO));
        assert!(!status.is_in_sync(SYSTEM_RANGE, THREE));
        assert_eq!(status.no_majority, None);
    }

    #[test]
    fn a_member_that_a_leader_hears_is_alive_for_everybody() {
        let status = status(&three(), TWO, &seen(&[ONE, TWO], &[ONE, TWO, THREE]), false);
        assert_eq!(status.unreachable, [].into());
    }

    /// After `unsafe-recover`, the rows of the lost members stay until they are dropped.
    #[test]
    fn members_that_lost_their_vote_are_not_missed() {
        let mut seen = seen(&[ONE], &[ONE]);
        let status_report = seen.reports.get_mut(&ONE).map(Arc::make_mut).unwrap();
        let report = status_report.led.get_mut(&SYSTEM_RANGE).unwrap();
        report.members.retain(|node, _| *node == ONE);
        let status = status(&three(), ONE, &seen, false);
        assert_eq!(status.no_majority, None);
        assert_eq!(status.unreachable, [TWO, THREE].into());
    }

    #[test]
    fn a_member_without_a_majority_names_those_it_misses() {
        let alone = seen(&[ONE], &[ONE]);
        let lost = status(&three(), ONE, &alone, false).no_majority.unwrap();
        assert_eq!(lost.to_string(), "2 of 3 members are unreachable: two, three");
        let starting = status(&three(), ONE, &alone, true);
        assert_eq!(starting.no_majority, None);
        assert_eq!(starting.unreachable, [].into());
        assert!(!starting.is_in_sync(SYSTEM_RANGE, TWO), "no member has reported it yet");
    }
}
