use super::super::gossip::{RangeReport, ReplicaReport, StatusReport};
use super::*;
use crate::catalog::{Acknowledge, CatalogCommand, MemberCommand, MemberSpec, TopicSpec};
use proto::MemberLoad;
use std::sync::Arc;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const REASSIGNED: RangeId = RangeId(1);
const SPLITTING: RangeId = RangeId(2);

/// A store in which member `one` is dropped. One of its ranges is reassigned to member `two`, and the other range is
/// split. Member `three` never starts.
fn busy_store() -> CatalogState {
    let mut state = CatalogState::default();
    let declarations = [
        CatalogCommand::JoinNode { node: ONE },
        CatalogCommand::DefineNamespace {
            name: "n".into(),
            if_not_exists: false,
            replication: None,
            acknowledge: Acknowledge::Majority,
        },
        CatalogCommand::DefineDatabase {
            namespace: "n".into(),
            name: "d".into(),
            if_not_exists: false,
        },
        CatalogCommand::DefineTopic {
            namespace: "n".into(),
            database: "d".into(),
            name: "t".into(),
            if_not_exists: false,
            spec: TopicSpec {
                partitions: 4,
                ..TopicSpec::default()
            },
            uuid: uuid::Uuid::from_u128(1),
            now_ms: 0,
        },
    ];
    let define = |name: &str, node| MemberCommand::Define {
        spec: MemberSpec {
            name: name.into(),
            at: format!("{name}:1"),
            node,
            ..MemberSpec::default()
        },
        if_not_exists: false,
    };
    let changes = [
        define("one", Some(ONE)),
        define("two", Some(TWO)),
        define("three", None),
        MemberCommand::Joined { node: TWO },
        MemberCommand::Drop { name: "one".into() },
        MemberCommand::Place {
            range: REASSIGNED,
            voters: vec![TWO],
            leader: None,
        },
        MemberCommand::BeginSplit {
            range: SPLITTING,
            voters: vec![ONE],
            partitions: 1,
        },
    ];
    for command in declarations.into_iter().chain(changes.map(CatalogCommand::Member)) {
        state.apply(command).unwrap();
    }
    state
}

/// The reports after clients have written `written` entries, and member `two` has completed `done` steps of its
/// snapshot and its repair.
fn reports(written: u64, done: u64) -> ClusterView {
    let leader = ReplicaReport {
        voter: true,
        ..ReplicaReport::default()
    };
    let learner = ReplicaReport {
        is_copying: true,
        lag_entries: written,
        ..ReplicaReport::default()
    };
    let range = RangeReport {
        members: [(ONE, leader), (TWO, learner)].into(),
        ..RangeReport::default()
    };
    let one = StatusReport {
        led: [(REASSIGNED, range)].into(),
        ..StatusReport::default()
    };
    let two = StatusReport {
        copied: [(REASSIGNED, done)].into(),
        load: Some(MemberLoad {
            damaged_segments: 1,
            repaired_segments: done,
            ..MemberLoad::default()
        }),
        ..StatusReport::default()
    };
    ClusterView::new([(ONE, Arc::new(one)), (TWO, Arc::new(two))].into(), [ONE, TWO].into())
}

/// The operations that are stuck after `time`. `seen` returns the reports for each second.
async fn after(watch: &ProgressWatch, time: Duration, seen: impl Fn(u64) -> ClusterView) -> Vec<Operation> {
    let state = busy_store();
    let mut stuck = BTreeMap::new();
    for second in 0..time.as_secs() {
        stuck = watch.stuck(&state, ONE, &seen(second));
        tokio::time::advance(Duration::from_secs(1)).await;
    }
    stuck.into_keys().collect()
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_operation_is_stuck_after_five_minutes_although_clients_write() {
    let watch = ProgressWatch::default();
    assert_eq!(after(&watch, STUCK_AFTER, |second| reports(second, 0)).await, []);
    let all = [
        Operation::Repair("two".into()),
        Operation::Join("three".into()),
        Operation::Drain("one".into()),
        Operation::CatchUp("two".into()),
        Operation::Split(SPLITTING),
        Operation::Reassignment(REASSIGNED),
    ];
    assert_eq!(after(&watch, SAMPLE_INTERVAL, |_| reports(1000, 0)).await, all);
}

#[tokio::test(start_paused = true)]
async fn a_slow_operation_is_not_stuck() {
    let watch = ProgressWatch::default();
    let stuck = after(&watch, 3 * STUCK_AFTER, |second| reports(second, second / 200)).await;
    assert_eq!(stuck, [Operation::Join("three".into()), Operation::Split(SPLITTING)]);
}

#[tokio::test(start_paused = true)]
async fn a_reassignment_keeps_its_time_over_an_election_but_not_over_its_end() {
    let watch = ProgressWatch::default();
    let reassignment = Operation::Reassignment(REASSIGNED);
    after(&watch, STUCK_AFTER, |_| reports(0, 0)).await;
    for (gap, is_stuck) in [(SAMPLE_INTERVAL, true), (FORGET_AFTER, false)] {
        assert!(
            !after(&watch, gap, |_| ClusterView::default())
                .await
                .contains(&reassignment)
        );
        let stuck = after(&watch, SAMPLE_INTERVAL, |_| reports(0, 0)).await;
        assert_eq!(stuck.contains(&reassignment), is_stuck);
    }
}
