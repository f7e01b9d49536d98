use super::super::gossip::{RangeReport, ReplicaReport, StatusReport};
use super::*;
use crate::catalog::{Acknowledge, MemberSpec};
use std::assert_matches;

const STORE: Uuid = Uuid::from_u128(1);

fn state(node: Option<u128>) -> CatalogState {
    let mut state = CatalogState::default();
    let spec = MemberSpec {
        name: "two".into(),
        at: "two:1".into(),
        node: node.map(NodeId),
        ..MemberSpec::default()
    };
    let define = MemberCommand::Define {
        spec,
        if_not_exists: false,
    };
    let initialize = CatalogCommand::InitializeStore {
        store: STORE,
        producers_from: None,
    };
    state.apply(initialize).unwrap();
    state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
    state.apply(CatalogCommand::Member(define)).unwrap();
    state
}

fn greeting(node: u128, store: Option<u128>, occupied: bool) -> Greeting {
    Greeting {
        store_version: 1,
        node: NodeId(node),
        store: store.map(Uuid::from_u128),
        build: "test".into(),
        data_dir: if occupied {
            DataDirState::Occupied
        } else {
            DataDirState::Empty
        },
        caller_log_end: 0,
        supported_store_version: 1,
    }
}

/// The finding when node 2 is at the address of a member whose row names the node `row`.
fn finding(row: Option<u128>, store: Option<u128>, occupied: bool) -> Result<Finding, String> {
    let state = state(row);
    let greeting = greeting(2, store, occupied);
    judge(state.member_named("two").unwrap(), false, &greeting, &state, |_, _| {
        Ok(())
    })
}

#[test]
fn a_node_is_met_bound_adopted_or_left_alone() {
    assert_eq!(finding(Some(2), Some(1), true), Ok(Finding::Met(NodeId(2))));
    assert_eq!(finding(None, Some(1), true), Ok(Finding::Bind(NodeId(2))));
    for store in [None, Some(5)] {
        assert_eq!(finding(Some(2), store, false), Ok(Finding::Adopt(NodeId(2))));
        assert_eq!(finding(None, store, false), Ok(Finding::Adopt(NodeId(2))));
    }
    assert!(finding(Some(2), Some(5), true).is_err());
    assert!(finding(Some(3), None, false).is_err());
}

#[test]
fn a_node_that_is_too_old_for_the_store_is_not_adopted() {
    let mut state = state(Some(2));
    let mut judge_at = |to| {
        let members = vec![NodeId(1), NodeId(2)];
        let raise = MemberCommand::RaiseVersion { to, members };
        state.apply(CatalogCommand::Member(raise)).unwrap();
        judge(
            state.member_named("two").unwrap(),
            false,
            &greeting(2, None, false),
            &state,
            |_, _| Ok(()),
        )
    };
    assert_eq!(judge_at(1), Ok(Finding::Adopt(NodeId(2))));
    let why = judge_at(2).unwrap_err();
    assert!(why.contains("version 2") && why.contains("upgrade that node"), "{why}");
}

/// The finding when the node of `greeting` is at the address of member `two`. That member is bound to node 2, and is
/// silent.
fn in_its_place(may: Result<(), String>, greeting: &Greeting) -> Result<Finding, String> {
    let mut state = state(Some(2));
    let joined = MemberCommand::Joined { node: NodeId(2) };
    state.apply(CatalogCommand::Member(joined)).unwrap();
    judge(state.member_named("two").unwrap(), true, greeting, &state, |_, _| {
        may.clone()
    })
}

#[test]
fn a_silent_member_is_replaced_by_an_empty_node_with_another_id_only() {
    for store in [None, Some(5)] {
        let blank = greeting(3, store, false);
        assert_eq!(in_its_place(Ok(()), &blank), Ok(Finding::Unbind(NodeId(2))));
        let refused = in_its_place(Err("range 1 has no leader".into()), &blank);
        assert_matches!(refused, Err(why) if why.contains("range 1"));
    }
    // Node 2 seems silent to this member, but it is alive and responds to Hello.
    assert_eq!(
        in_its_place(Ok(()), &greeting(2, Some(1), true)),
        Ok(Finding::Met(NodeId(2)))
    );
    for other in [
        // An empty node must not use the member's old id, or the id of another member.
        greeting(2, None, false),
        greeting(1, None, false),
        greeting(3, Some(5), true),
        greeting(3, Some(1), true),
    ] {
        assert!(in_its_place(Ok(()), &other).is_err(), "{other:?}");
    }
}

#[test]
fn a_member_with_the_only_replica_of_data_is_not_replaced() {
    let mut state = state(Some(2));
    let joined = MemberCommand::Joined { node: NodeId(2) };
    state.apply(CatalogCommand::Member(joined)).unwrap();
    let define = CatalogCommand::DefineNamespace {
        name: "n".into(),
        if_not_exists: false,
        replication: None,
        acknowledge: Acknowledge::Majority,
    };
    state.apply(define).unwrap();
    let mut status_report = StatusReport::default();
    let mut seen = ClusterView::default();
    let votes = ReplicaReport {
        voter: true,
        heard: true,
        ..ReplicaReport::default()
    };
    let report = RangeReport {
        usage: Default::default(),
        term: 1,
        members: [(NodeId(1), votes)].into(),
    };
    let in_use = state.ranges().filter(|row| !row.is_empty()).map(|row| row.id);
    for range in [SYSTEM_RANGE].into_iter().chain(in_use) {
        assert!(
            redundancy::check_node(&state, &seen, NodeId(2), Loss::Id).is_err(),
            "range {range} has no leader"
        );
        status_report.led.insert(range, report.clone());
        seen = ClusterView::new(
            [(NodeId(1), Arc::new(status_report.clone()))].into(),
            [NodeId(1)].into(),
        );
    }
    assert_eq!(redundancy::check_node(&state, &seen, NodeId(2), Loss::Id), Ok(()));
}

#[test]
fn a_dropped_node_is_not_taken_back() {
    let mut state = state(Some(2));
    state
        .apply(CatalogCommand::Member(MemberCommand::Drop { name: "two".into() }))
        .unwrap();
    let other = self::state(None);
    let found = judge(
        other.member_named("two").unwrap(),
        false,
        &greeting(2, None, false),
        &state,
        |_, _| Ok(()),
    );
    assert!(found.is_err());
}

#[test]
fn a_damaged_data_dir_replaces_only_the_member_that_it_belongs_to() {
    let replaces = |store: Option<u128>, node: Option<u128>| {
        let mut damaged = greeting(3, None, false);
        damaged.data_dir = DataDirState::Damaged(FormerIds {
            store: store.map(Uuid::from_u128),
            node: node.map(NodeId),
        });
        in_its_place(Ok(()), &damaged).is_ok()
    };
    assert!(replaces(Some(1), Some(2)) && replaces(Some(1), None) && replaces(None, Some(2)));
    assert!(!replaces(Some(5), Some(2)), "another store");
    assert!(!replaces(Some(1), Some(1)), "another member");
    assert!(!replaces(None, Some(9)), "an unknown node");
}
