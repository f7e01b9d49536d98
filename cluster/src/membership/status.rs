//! Derives which members are alive and in sync from their status reports.

use super::connectivity::{are_connected, broken_links, is_isolated};
use super::disks;
use super::gossip::ClusterView;
use super::slow_link::link;
use crate::catalog::{CatalogState, RangeRow};
use crate::raft::DiskState;
use crate::routes::{MemberStatus, NoMajority, Reassignment};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::ids::{NodeId, RangeId, SYSTEM_RANGE};

/// The status of all members as `me` knows it. While this node is `starting`, members without a report count as alive.
/// `voters` are the catalog's voters according to this node's replica.
pub(super) fn status(
    state: &CatalogState,
    me: NodeId,
    seen: &ClusterView,
    voters: Vec<NodeId>,
    starting: bool,
) -> MemberStatus {
    let catalog_voters = seen
        .range(SYSTEM_RANGE)
        .map_or(voters, |report| report.voters().collect());
    let reassignments: BTreeMap<RangeId, Reassignment> = state
        .ranges()
        .filter_map(|row| Some((row.id, reassignment_of(seen, row)?)))
        .collect();
    let heard = seen.heard();
    let alive = |node: &NodeId| {
        let unknown = starting && !seen.reports.contains_key(node);
        *node == me || heard.contains(node) || unknown
    };
    let ranges = state.ranges().map(|row| row.id).chain([SYSTEM_RANGE]);
    let in_sync = ranges.filter_map(|range| {
        let report = seen.range(range)?;
        let mut in_sync = report.in_sync();
        let is_left_behind = |node: NodeId| {
            seen.disk(node) == DiskState::Full || disks::has_healthier_majority(seen, node, report.voters())
        };
        let leads = |node: NodeId| seen.recent(node).is_some_and(|report| report.led.contains_key(&range));
        in_sync.retain(|node| !is_left_behind(*node) || leads(*node));
        Some((range, in_sync))
    });
    // While this node is starting, ignore reports that other members can't reach it. They may date from before its
    // restart.
    let is_connected = |node: &NodeId| alive(node) && (starting || are_connected(seen, me, *node));
    // A member that is cut off from the catalog's majority counts as unreachable. Its status reports may still arrive,
    // but it can serve no client.
    let is_unreachable = |node: &NodeId| !alive(node) || *node != me && is_isolated(seen, *node, &catalog_voters);
    let versions = seen
        .reports
        .iter()
        .map(|(node, report)| (*node, (report.catalog.version, report.clock_ms)));
    let is_starting = |node: &NodeId| *node != me && seen.load(*node).is_some_and(|load| load.starting.is_some());
    let is_full = |node: &NodeId| seen.disk(*node) == DiskState::Full;
    let slow_link = |node: &NodeId| link(seen, *node).is_slow.then(|| (*node, link(seen, *node).send_rate));
    MemberStatus {
        unreachable: state.members().filter_map(|m| m.node).filter(is_unreachable).collect(),
        starting: seen.live.iter().copied().filter(is_starting).collect(),
        waiting: Default::default(),
        in_sync: Some(in_sync.collect()),
        no_majority: no_majority(state, &catalog_voters, is_connected),
        down: Default::default(),
        broken_links: broken_links(seen),
        slow_links: seen.live.iter().filter_map(slow_link).collect(),
        catalog_voters,
        catalog_versions: versions.collect(),
        full: seen.live.iter().copied().filter(is_full).collect(),
        reassignment_time_left: time_left(seen, &reassignments),
        reassignments,
        avoids_clients: disks::avoids_clients(state, seen, me),
        diverged: disks::diverged(seen),
        moved: Default::default(),
        missing_data: Default::default(),
        stuck: Default::default(),
    }
}

/// Adds to `status` that the members in `down` are down. Their last reports may still be recent.
pub(super) fn note_down(status: &mut MemberStatus, state: &CatalogState, down: BTreeSet<NodeId>) {
    for in_sync in status.in_sync.iter_mut().flat_map(BTreeMap::values_mut) {
        in_sync.retain(|node| !down.contains(node));
    }
    let is_up = |node: &NodeId| !status.unreachable.contains(node) && !down.contains(node);
    match no_majority(state, &status.catalog_voters, is_up) {
        // If such a member stayed in the metadata, consumers in its rack would be told to fetch from it, and Java's
        // share consumer would not switch to the new leader.
        None => status.unreachable.extend(&down),
        // Hide no member yet. Otherwise, during a shutdown of the whole store, clients would forget all members except
        // the one that stops last.
        missing => status.no_majority = missing,
    }
    status.down = down;
}

/// The running reassignment of a range. There is one if the voters that the leader reports differ from those in the
/// range's catalog row.
pub(super) fn reassignment_of(seen: &ClusterView, row: &RangeRow) -> Option<Reassignment> {
    let report = seen
        .range(row.id)
        .filter(|report| !report.voters().eq(row.voters.iter().copied()))?;
    let mut adding = row.voters.clone();
    adding.retain(|node| report.voters().all(|voter| voter != *node));
    Some(Reassignment {
        removing: report.voters().filter(|node| !row.voters.contains(node)).collect(),
        bytes: report.usage.bytes * adding.len() as u64,
        bytes_left: adding.iter().map(|node| seen.bytes_left(row.id, *node)).sum(),
        adding,
    })
}

/// The time until all reassignments are complete, if each member keeps fetching at its recent rate. `None` if a member
/// has bytes left but fetches nothing.
fn time_left(seen: &ClusterView, reassignments: &BTreeMap<RangeId, Reassignment>) -> Option<Duration> {
    let mut left: BTreeMap<NodeId, u64> = BTreeMap::new();
    for (range, reassignment) in reassignments {
        for node in &reassignment.adding {
            *left.entry(*node).or_default() += seen.bytes_left(*range, *node);
        }
    }
    let mut longest = 0;
    for (node, bytes) in left.into_iter().filter(|(_, bytes)| *bytes > 0) {
        let rate = Some(seen.recent(node)?.fetch_rate).filter(|rate| *rate > 0)?;
        longest = bytes.div_ceil(rate).max(longest);
    }
    Some(Duration::from_secs(longest))
}

fn no_majority(state: &CatalogState, voters: &[NodeId], alive: impl Fn(&NodeId) -> bool) -> Option<NoMajority> {
    let name = |node: &NodeId| state.member_name(*node);
    let missing: Vec<String> = voters.iter().filter(|node| !alive(node)).map(name).collect();
    let voters = voters.len();
    (missing.len() * 2 >= voters && !missing.is_empty()).then_some(NoMajority { missing, voters })
}

#[cfg(test)]
mod tests {
    use super::super::gossip::{RangeReport, ReplicaReport, StatusReport};
    use super::*;
    use crate::catalog::{CatalogCommand, MemberCommand, MemberSpec};
    use std::sync::Arc;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);
    const THREE: NodeId = NodeId(3);

    fn three() -> CatalogState {
        let mut state = CatalogState::default();
        state.apply(CatalogCommand::JoinNode { node: ONE }).unwrap();
        for (node, name) in [(ONE, "one"), (TWO, "two"), (THREE, "three")] {
            let spec = MemberSpec {
                name: name.into(),
                at: format!("{name}:1"),
                node: Some(node),
                ..MemberSpec::default()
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

    /// A view with the reports of the members in `live`. The first of these members leads the catalog, and reaches the
    /// members in `hears`.
    fn seen(live: &[NodeId], hears: &[NodeId]) -> ClusterView {
        let report = |node: &NodeId| ReplicaReport {
            voter: true,
            heard: hears.contains(node),
            ..ReplicaReport::default()
        };
        let mut reports = BTreeMap::new();
        for (place, node) in live.iter().enumerate() {
            let mut status_report = StatusReport::default();
            if place == 0 {
                let members = [ONE, TWO, THREE].iter().map(|node| (*node, report(node)));
                let range = RangeReport {
                    usage: Default::default(),
                    term: 1,
                    members: members.collect(),
                };
                status_report.led.insert(SYSTEM_RANGE, range);
            }
            reports.insert(*node, Arc::new(status_report));
        }
        ClusterView::new(reports, live.iter().copied().collect())
    }

    #[test]
    fn a_silent_member_is_unreachable_and_out_of_sync() {
        let status = status(
            &three(),
            ONE,
            &seen(&[ONE, TWO], &[ONE, TWO]),
            vec![ONE, TWO, THREE],
            false,
        );
        assert_eq!(status.unreachable, [THREE].into());
        assert!(status.is_in_sync(SYSTEM_RANGE, TWO));
        assert!(!status.is_in_sync(SYSTEM_RANGE, THREE));
        assert_eq!(status.no_majority, None);
    }

    #[test]
    fn a_member_that_a_leader_hears_is_alive_for_everybody() {
        let status = status(
            &three(),
            TWO,
            &seen(&[ONE, TWO], &[ONE, TWO, THREE]),
            vec![ONE, TWO, THREE],
            false,
        );
        assert_eq!(status.unreachable, [].into());
    }

    #[test]
    fn a_member_whose_process_has_ended_is_hidden_at_once_if_a_majority_remains() {
        let all = [ONE, TWO, THREE];
        let mut status = status(&three(), ONE, &seen(&all, &all), all.to_vec(), false);
        note_down(&mut status, &three(), [TWO, THREE].into());
        assert_eq!(status.unreachable, [].into());
        note_down(&mut status, &three(), [TWO].into());
        assert_eq!(status.unreachable, [TWO].into());
    }

    #[test]
    fn members_without_a_vote_do_not_count_against_that_majority() {
        let mut status = MemberStatus {
            catalog_voters: vec![ONE],
            ..MemberStatus::default()
        };
        note_down(&mut status, &three(), [TWO, THREE].into());
        assert_eq!(status.unreachable, [TWO, THREE].into());
    }

    /// After `unsafe-recover`, the rows of the lost members stay until they are dropped.
    #[test]
    fn members_that_lost_their_vote_are_not_missed() {
        let mut seen = seen(&[ONE], &[ONE]);
        let status_report = seen.reports.get_mut(&ONE).map(Arc::make_mut).unwrap();
        let report = status_report.led.get_mut(&SYSTEM_RANGE).unwrap();
        report.members.retain(|node, _| *node == ONE);
        let status = status(&three(), ONE, &seen, vec![ONE, TWO, THREE], false);
        assert_eq!(status.no_majority, None);
        assert_eq!(status.unreachable, [TWO, THREE].into());
    }

    #[test]
    fn a_member_without_a_majority_names_those_it_misses() {
        let alone = seen(&[ONE], &[ONE]);
        let lost = status(&three(), ONE, &alone, vec![ONE, TWO, THREE], false)
            .no_majority
            .unwrap();
        assert_eq!(lost.to_string(), "2 of 3 members are unreachable: two, three");
        let starting = status(&three(), ONE, &alone, vec![ONE, TWO, THREE], true);
        assert_eq!(starting.no_majority, None);
        assert_eq!(starting.unreachable, [].into());
        assert!(!starting.is_in_sync(SYSTEM_RANGE, TWO), "no member has reported it yet");
    }
}
