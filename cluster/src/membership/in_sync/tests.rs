use super::super::gossip::StatusReport;
use super::*;
use crate::catalog::{Acknowledge, CatalogCommand, MemberCommand};
use std::sync::Arc;

const ME: NodeId = NodeId(1);

/// Four members, and the one range that is in use.
fn store(voters: &[NodeId]) -> (CatalogState, RangeId) {
    let mut state = CatalogState::default();
    for node in (1..=4).map(NodeId) {
        state.apply(CatalogCommand::JoinNode { node }).unwrap();
    }
    let define = CatalogCommand::DefineNamespace {
        name: "n".into(),
        if_not_exists: false,
        replication: None,
        acknowledge: Acknowledge::Majority,
    };
    state.apply(define).unwrap();
    let ranges: Vec<RangeId> = state.ranges().map(|row| row.id).collect();
    for range in ranges {
        let place = MemberCommand::Place {
            range,
            voters: voters.to_vec(),
            leader: None,
        };
        state.apply(CatalogCommand::Member(place)).unwrap();
    }
    let range = state.ranges().find(|row| !row.is_empty()).unwrap().id;
    (state, range)
}

/// A view in which member 4 reports that the nodes in `running` respond. A range without `voters` has no leader.
fn seen(running: &[NodeId], range: RangeId, voters: &[NodeId]) -> ClusterView {
    let replica = |node: &NodeId| ReplicaReport {
        voter: true,
        heard: running.contains(node),
        ..ReplicaReport::default()
    };
    let report = |nodes: &[NodeId]| RangeReport {
        members: nodes.iter().map(|node| (*node, replica(node))).collect(),
        ..RangeReport::default()
    };
    let mut status = StatusReport::default();
    status.led.insert(SYSTEM_RANGE, report(running));
    status.led.extend((!voters.is_empty()).then(|| (range, report(voters))));
    ClusterView::new([(NodeId(4), Arc::new(status))].into(), [NodeId(4)].into())
}

fn after_start(state: &CatalogState, seen: &ClusterView) -> SyncWatch {
    let mut watch = SyncWatch::new();
    watch.update(state, ME, seen);
    watch
}

#[test]
fn a_member_waits_only_for_its_own_replicas_that_a_range_needs() {
    let all @ [me, two, three, four] = [1, 2, 3, 4].map(NodeId);
    let (state, range) = store(&[me, two, three]);
    let verdict = |running: &[_], voters: &[_]| after_start(&state, &seen(running, range, voters)).verdict;
    assert_eq!(verdict(&all, &[two, three]), Err(NotInSync::Behind(range)));
    assert_eq!(verdict(&all, &[]), Err(NotInSync::NoReport(range)));
    assert_eq!(verdict(&all, &[two, three, four]), Ok(()), "a move");
    assert_eq!(verdict(&[me, two], &[me, two, three]), Ok(()), "a member is down");
    assert_eq!(verdict(&[me], &[]), Ok(()), "the range has no majority");
}

#[test]
fn elections_and_new_replicas_leave_a_member_in_sync() {
    let all = [1, 2, 3].map(NodeId);
    let (state, range) = store(&all);
    let mut watch = after_start(&state, &seen(&all, range, &all));
    for voters in [&[], &all[1..]] {
        watch.update(&state, ME, &seen(&all, range, voters));
        assert_eq!(watch.verdict, Ok(()));
    }
}

#[test]
fn a_member_with_a_new_disk_also_waits_for_replicas_that_others_make() {
    let all = [1, 2, 3, 4].map(NodeId);
    let (state, range) = store(&all[1..]);
    let mut watch = after_start(&state, &seen(&all, range, &all[2..]));
    assert_eq!(watch.verdict, Err(NotInSync::Behind(range)));
    watch.update(&state, ME, &seen(&all, range, &all[1..]));
    assert_eq!(watch.verdict, Ok(()));
}

#[test]
fn a_stalled_replica_counts_unless_other_members_have_one_too() {
    let all = [1, 2, 3].map(NodeId);
    let (state, range) = store(&all);
    let mut seen = seen(&all, range, &all);
    let mut watch = after_start(&state, &seen);
    for (stalled, verdict) in [(ME, Err(NotInSync::Behind(range))), (all[1], Ok(()))] {
        let status = Arc::make_mut(seen.reports.get_mut(&NodeId(4)).unwrap());
        let replicas = &mut status.led.get_mut(&range).unwrap().members;
        replicas.get_mut(&stalled).unwrap().is_stalled = true;
        watch.update(&state, ME, &seen);
        assert_eq!(watch.verdict, verdict);
    }
}
