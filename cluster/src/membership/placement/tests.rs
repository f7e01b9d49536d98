mod balance;
mod disks;
mod histories;
mod many_members;
mod model;

use super::super::gossip::{RangeReport, ReplicaReport, StatusReport};
use super::*;
use crate::catalog::{Acknowledge, CatalogCommand, MemberChange, MemberSpec, Roles};
use proptest::prelude::*;
use proto::MemberLoad;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use storage::ids::NodeId;
use storage::version::SUPPORTED_STORE_VERSION;

fn name(node: u128) -> String {
    format!("m{node}")
}

fn member(command: MemberCommand) -> CatalogCommand {
    CatalogCommand::Member(command)
}

/// A store with the members 1 to `count`, which have all joined.
fn store(count: u128) -> CatalogState {
    let mut state = CatalogState::default();
    state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
    let raise = state.version_to_raise(|_| Some(SUPPORTED_STORE_VERSION));
    state.apply(member(raise.unwrap())).unwrap();
    (1..=count).for_each(|node| join(&mut state, node));
    state
}

fn join(state: &mut CatalogState, node: u128) {
    let spec = MemberSpec {
        name: name(node),
        at: format!("m{node}:1"),
        node: Some(NodeId(node)),
        ..MemberSpec::default()
    };
    let define = MemberCommand::Define {
        spec,
        if_not_exists: true,
    };
    state.apply(member(define)).unwrap();
    let joined = MemberCommand::Joined { node: NodeId(node) };
    state.apply(member(joined)).unwrap();
}

fn alter(state: &mut CatalogState, node: u128, change: MemberChange) {
    let name = name(node);
    state.apply(member(MemberCommand::Alter { name, change })).unwrap();
}

fn namespace(state: &mut CatalogState, name: &str, replication: Option<u8>) {
    let define = CatalogCommand::DefineNamespace {
        name: name.into(),
        if_not_exists: false,
        replication,
        acknowledge: Acknowledge::Majority,
    };
    state.apply(define).unwrap();
}

fn nodes(nodes: impl IntoIterator<Item = u128>) -> BTreeSet<NodeId> {
    nodes.into_iter().map(NodeId).collect()
}

/// The reports of the live members, as if every range had settled on its voters. A range whose preferred leader
/// is down is led by its first live voter. The first member reports on a range without any.
fn reports(state: &CatalogState, live: &BTreeSet<NodeId>) -> BTreeMap<NodeId, StatusReport> {
    let report = |row: &Arc<RangeRow>| {
        let replica = |node: &NodeId| {
            (
                *node,
                ReplicaReport {
                    voter: true,
                    heard: live.contains(node),
                    ..ReplicaReport::default()
                },
            )
        };
        let members = row.voters.iter().map(replica).collect();
        (
            row.id,
            RangeReport {
                members,
                ..RangeReport::default()
            },
        )
    };
    let running = StatusReport {
        load: Some(MemberLoad::default()),
        ..StatusReport::default()
    };
    let mut reports: BTreeMap<_, _> = live.iter().map(|node| (*node, running.clone())).collect();
    for row in state.ranges() {
        if let Some(leader) = row
            .leader
            .iter()
            .chain(&row.voters)
            .chain(live)
            .find(|node| live.contains(node))
        {
            reports.get_mut(leader).unwrap().led.extend([report(row)]);
        }
    }
    reports
}

fn view(reports: BTreeMap<NodeId, StatusReport>) -> ClusterView {
    let live = reports.keys().copied().collect();
    ClusterView::new(
        reports
            .into_iter()
            .map(|(node, report)| (node, Arc::new(report)))
            .collect(),
        live,
    )
}

/// Applies the placement. Returns how many replicas and leaders moved.
fn place(state: &mut CatalogState, live: &BTreeSet<NodeId>) -> (usize, usize) {
    let mut replicas = 0;
    let mut leaders = 0;
    for command in placement(state, &view(reports(state, live)), &DiskHistory::default()) {
        let MemberCommand::Place { range, voters, leader } = &command else {
            panic!("not a placement: {command:?}")
        };
        let row = state.range(*range).unwrap();
        replicas += voters.iter().filter(|n| !row.voters.contains(n)).count();
        leaders += usize::from(row.leader != *leader);
        state.apply(member(command)).unwrap();
    }
    (replicas, leaders)
}

fn held(state: &CatalogState) -> BTreeMap<u128, usize> {
    let mut held = BTreeMap::new();
    let voters = state.ranges().flat_map(|row| row.voters.clone());
    voters.for_each(|node| *held.entry(node.0).or_default() += 1);
    held
}

fn led(state: &CatalogState) -> BTreeMap<u128, usize> {
    let mut led = BTreeMap::new();
    let leaders = state.ranges().filter_map(|row| row.leader);
    leaders.for_each(|node| *led.entry(node.0).or_default() += 1);
    led
}

#[test]
fn a_store_of_one_leads_all_itself() {
    let mut state = store(1);
    namespace(&mut state, "n", None);
    place(&mut state, &nodes([1]));
    assert_eq!((held(&state), led(&state)), ([(1, 2)].into(), [(1, 2)].into()));
}

#[test]
fn ranges_spread_as_members_join() {
    let mut state = store(1);
    namespace(&mut state, "n", None);
    place(&mut state, &nodes([1]));
    join(&mut state, 2);
    join(&mut state, 3);
    assert_eq!(place(&mut state, &nodes([1, 2, 3])), (4, 1));
    assert_eq!(held(&state), [(1, 2), (2, 2), (3, 2)].into());
    assert_eq!(led(&state).values().max(), Some(&1));
}

#[test]
fn a_silent_member_keeps_what_it_has() {
    let mut state = store(3);
    namespace(&mut state, "n", Some(2));
    place(&mut state, &nodes([1, 2, 3]));
    let before = state.clone();
    place(&mut state, &nodes([1, 2]));
    let rows = |state: &CatalogState| state.ranges().cloned().collect::<Vec<_>>();
    assert_eq!(rows(&state), rows(&before));
}

#[test]
fn a_dropped_member_is_replaced_by_a_living_one() {
    let mut state = store(4);
    namespace(&mut state, "n", Some(3));
    place(&mut state, &nodes([1, 2, 3, 4]));
    state.apply(member(MemberCommand::Drop { name: name(2) })).unwrap();
    place(&mut state, &nodes([1, 3, 4]));
    assert!(
        state
            .ranges()
            .all(|row| row.voters == [NodeId(1), NodeId(3), NodeId(4)])
    );
    assert!(led(&state).keys().all(|node| *node != 2));
}

#[test]
fn a_dropped_member_keeps_its_replicas_while_its_successor_is_down() {
    let mut state = store(4);
    namespace(&mut state, "n", None);
    state.apply(member(MemberCommand::Drop { name: name(2) })).unwrap();
    place(&mut state, &nodes([1, 2, 3]));
    assert!(state.ranges().all(|row| row.voters.len() == 3));
    place(&mut state, &nodes([1, 2, 3, 4]));
    assert!(state.ranges().all(|row| !row.voters.contains(&NodeId(2))));
}

#[test]
fn a_member_without_the_coordinating_role_keeps_replicas_only() {
    let mut state = store(3);
    namespace(&mut state, "n", None);
    place(&mut state, &nodes([1, 2, 3]));
    let roles = Roles {
        coordinating: false,
        ..Roles::ALL
    };
    alter(&mut state, 3, MemberChange::Roles(roles));
    assert_eq!(place(&mut state, &nodes([1, 2, 3])), (0, 2));
    assert_eq!(led(&state), [(1, 3), (2, 3)].into());
    assert_eq!(held(&state)[&3], 6);
}

#[test]
fn leads_says_how_many_a_member_leads() {
    let mut state = store(3);
    namespace(&mut state, "n", None);
    alter(&mut state, 1, MemberChange::Leads(Some(0)));
    alter(&mut state, 2, MemberChange::Leads(Some(5)));
    place(&mut state, &nodes([1, 2, 3]));
    assert_eq!(led(&state), [(2, 5), (3, 1)].into());
    alter(&mut state, 2, MemberChange::Leads(None));
    place(&mut state, &nodes([1, 2, 3]));
    assert_eq!(led(&state), [(2, 3), (3, 3)].into());
}

#[test]
fn a_range_keeps_its_voters_if_no_other_member_can_hold_it() {
    let mut state = store(2);
    namespace(&mut state, "n", Some(1));
    place(&mut state, &nodes([1, 2]));
    state.apply(member(MemberCommand::Drop { name: name(2) })).unwrap();
    let before = held(&state);
    place(&mut state, &nodes([]));
    assert_eq!(held(&state), before);
    place(&mut state, &nodes([1]));
    assert_eq!(held(&state), [(1, state.ranges().count())].into());
}

#[derive(Clone, Debug)]
enum Step {
    Join,
    Drop(u128),
    Roles(u128, bool, bool),
    Leads(u128, Option<u32>),
    Silent(u128),
    Heard(u128),
    Factor(usize, Option<u8>),
}

fn step() -> impl Strategy<Value = Step> {
    let node = 1..9u128;
    prop_oneof![
        2 => Just(Step::Join),
        1 => node.clone().prop_map(Step::Drop),
        1 => (node.clone(), any::<bool>(), any::<bool>()).prop_map(|(n, s, c)| Step::Roles(n, s, c)),
        1 => (node.clone(), proptest::option::of(0..4u32)).prop_map(|(n, l)| Step::Leads(n, l)),
        1 => node.clone().prop_map(Step::Silent),
        2 => node.prop_map(Step::Heard),
        1 => (0..3usize, proptest::option::of(1..6u8)).prop_map(|(n, f)| Step::Factor(n, f)),
    ]
}

fn take(state: &mut CatalogState, live: &mut BTreeSet<NodeId>, joined: &mut u128, step: Step) {
    // An impossible step is refused and changes nothing.
    match step {
        Step::Join if *joined < 8 => {
            *joined += 1;
            join(state, *joined);
            live.insert(NodeId(*joined));
        }
        Step::Join => {}
        Step::Drop(node) => drop(state.apply(member(MemberCommand::Drop { name: name(node) }))),
        Step::Roles(node, serving, coordinating) => {
            let roles = Roles {
                serving,
                writable: true,
                coordinating,
            };
            drop(state.apply(member(MemberCommand::NodeRoles {
                node: NodeId(node),
                roles,
            })));
        }
        Step::Leads(node, leads) => drop(state.apply(member(MemberCommand::Alter {
            name: name(node),
            change: MemberChange::Leads(leads),
        }))),
        Step::Silent(node) => drop(live.remove(&NodeId(node))),
        Step::Heard(node) => drop(live.insert(NodeId(node))),
        Step::Factor(number, replication) => drop(state.apply(CatalogCommand::AlterNamespace {
            name: format!("n{number}"),
            replication: Some(replication),
            acknowledge: None,
        })),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn placement_rules_hold_after_any_change(steps in proptest::collection::vec(step(), 1..30)) {
        let mut state = store(1);
        let mut live = nodes([1]);
        let mut joined = 1;
        for (number, replication) in [None, Some(3), Some(1)].into_iter().enumerate() {
            namespace(&mut state, &format!("n{number}"), replication);
        }
        for step in steps {
            take(&mut state, &mut live, &mut joined, step);
            let before = state.clone();
            place(&mut state, &live);
            // A move can change who stands in for a silent leader.
            if state.data_members().any(|node| !live.contains(&node)) {
                for _ in 0..3 {
                    prop_assert_eq!(place(&mut state, &live).0, 0);
                }
            }
            let again = state.clone();
            prop_assert_eq!(place(&mut state, &live), (0, 0), "a second look moves nothing");
            prop_assert_eq!(state.ranges().collect::<Vec<_>>(), again.ranges().collect::<Vec<_>>());
            check(&before, &state, &live)?;
        }
    }
}

fn check(before: &CatalogState, after: &CatalogState, live: &BTreeSet<NodeId>) -> Result<(), TestCaseError> {
    let wanted = after.replicas_wanted();
    let holders: BTreeSet<NodeId> = after
        .members()
        .filter(|m| m.holds_data())
        .filter_map(|m| m.node)
        .collect();
    let takers = holders.intersection(live).count();
    for row in after.ranges().filter(|_| !live.is_empty()) {
        let old = before.range(row.id).unwrap();
        let voters: BTreeSet<NodeId> = row.voters.iter().copied().collect();
        prop_assert!(!voters.is_empty());
        for new in voters.iter().filter(|n| !old.voters.contains(n)) {
            prop_assert!(live.contains(new) && holders.contains(new), "a new voter lives");
        }
        if voters.iter().any(|n| holders.contains(n)) {
            if !voters.is_subset(&holders) {
                prop_assert!((&holders & live).is_subset(&voters), "a leaving voter has no successor");
                prop_assert!((&voters - &holders).is_subset(live));
            }
            prop_assert!(voters.len() <= wanted[&row.id]);
            prop_assert!(voters.len() >= wanted[&row.id].min(takers), "as many as can be had");
        }
        let may_lead = |n: &NodeId| after.member(*n).is_some_and(|m| m.coordinates());
        match row.leader {
            Some(leader) => prop_assert!(voters.contains(&leader) && may_lead(&leader)),
            None => prop_assert!(!voters.iter().any(may_lead)),
        }
    }
    Ok(())
}
