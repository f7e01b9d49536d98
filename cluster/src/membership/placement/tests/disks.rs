//! Disks of different sizes, and disks that are nearly full.

use super::model::{GB, Store};
use super::*;
use crate::membership::redundancy::{Loss, check_range};
use storage::ids::RangeId;

/// Members with disks of 100 GB, which a topic fills to `percent`.
fn filled(members: u128, percent: u64) -> Store {
    let mut store = Store::with_members(members);
    store
        .set_disks(1..=9, 100 * GB)
        .add_topic(&vec![percent * GB / 72; 24 * members as usize])
        .settle();
    store
}

fn shortfall(store: &Store) -> u64 {
    space_shortfall(&store.state, store.seen()).bytes
}

/// Reassigns a range of the members 1 to 3 from member 1 to member 4.
fn move_first_range(store: &mut Store) -> RangeId {
    let range = store.state.ranges().next().unwrap().id;
    store.apply(MemberCommand::Place {
        range,
        voters: Vec::from_iter(nodes(2..=4)),
        leader: None,
    });
    range
}

/// The voters of a range after one plan that is based on `seen`.
fn next_voters(store: &mut Store, seen: &ClusterView, range: RangeId) -> BTreeSet<NodeId> {
    for command in placement(&store.state, seen, &DiskHistory::default()) {
        store.apply(command);
    }
    store.state.range(range).unwrap().voters.iter().copied().collect()
}

#[test]
fn disks_of_different_sizes_end_at_similar_fractions() {
    for percent in [60, 100] {
        let mut store = filled(3, percent);
        store.add(4..=6).set_disks(4..=6, 360 * GB).settle();
        let fractions = store.fractions();
        assert!(
            fractions.iter().all(|own| (own - percent as f64 / 460.0).abs() < 0.05),
            "{fractions:?}"
        );
    }
}

#[test]
fn healing_stops_at_ninety_percent_and_reports_the_rest() {
    let mut store = filled(4, 73);
    assert_eq!(shortfall(&store), 0);
    store.live = nodes(1..=3);
    store.absent = nodes([4]);
    store.settle();
    assert!((0.8..=0.9).contains(&store.fullest_after_copy));
    assert_eq!(shortfall(&store), store.bytes()[3]);
    store.add([5]).settle();
    assert_eq!((shortfall(&store), store.bytes()[3]), (0, 0));
    assert!(store.fractions().iter().all(|own| *own <= 0.8));
}

#[test]
fn a_removed_member_keeps_the_replicas_that_do_not_fit() {
    let mut store = filled(4, 73);
    store.apply(MemberCommand::Drop { name: name(4) });
    store.settle();
    assert!((0.8..=0.9).contains(&store.fullest_after_copy));
    assert!(store.state.ranges().all(|row| row.voters.len() == 3));
    assert_eq!(shortfall(&store), store.used()[&NodeId(4)]);
}

#[test]
fn a_replaced_disk_gets_its_ranges_back_if_they_fit_at_all() {
    for percent in [30, 95] {
        let mut store = filled(4, percent);
        let before = store.bytes();
        let broker = store.state.member(NodeId(4)).unwrap().broker;
        store.copied = 0;
        store.live = nodes(1..=3);
        store.apply(MemberCommand::Unbind {
            broker,
            node: NodeId(4),
        });
        store.settle();
        let node = NodeId(5);
        store.apply(MemberCommand::Bind { broker, node });
        store.apply(MemberCommand::Joined { node });
        store.live.insert(node);
        store.settle();
        assert_eq!((store.copied, store.bytes()), (before[3], before));
    }
}

#[test]
fn a_member_sheds_ranges_once_other_files_have_stayed_on_its_disk() {
    let mut store = filled(6, 60);
    let mut history = DiskHistory::default();
    (0..20).for_each(|_| history.record(&store.state, &store.seen()));
    store.other_files.insert(NodeId(1), 25 * GB);
    for has_lasted in [false, true] {
        (0..10).for_each(|_| history.record(&store.state, &store.seen()));
        assert_eq!(placement(&store.state, &store.seen(), &history).is_empty(), !has_lasted);
    }
    store.settle();
    assert!(store.fractions().iter().all(|own| *own <= 0.8));
}

#[test]
fn a_copy_is_cancelled_before_it_fills_a_disk() {
    let mut store = filled(3, 60);
    store.add([4]).other_files.insert(NodeId(4), 95 * GB);
    let copy_not_begun = store.seen();
    let range = move_first_range(&mut store);
    assert_eq!(next_voters(&mut store, &copy_not_begun, range), nodes(1..=3));
}

#[test]
fn a_small_store_forms_on_disks_that_other_files_have_filled() {
    let mut store = Store::with_members(1);
    store.other_files = nodes(1..=6).into_iter().map(|node| (node, 97 * GB)).collect();
    store
        .set_disks(1..=6, 100 * GB)
        .add_topic(&[1000; 24])
        .add(2..=6)
        .settle();
    store.assert_even();
}

#[test]
fn noise_in_the_reports_moves_no_range_that_cannot_be_balanced() {
    let mut store = Store::with_members(4);
    store.set_disks(1..=4, 100 * GB).add_topic(&[30 * GB]).settle();
    store.copied = 0;
    for node in 1..=4 {
        store.set_disks(1..=4, 100 * GB).set_disks([node], 101 * GB).settle();
    }
    assert_eq!(store.copied, 0);
}

#[test]
fn a_small_volume_for_the_write_ahead_log_does_not_limit_healing() {
    let mut store = filled(4, 50);
    store.live = nodes(1..=3);
    let mut seen = store.seen();
    for report in seen.reports.values_mut() {
        let load = Arc::make_mut(report).load.as_mut().unwrap();
        load.topics_disk_size = std::mem::replace(&mut load.disk_size, 2 * GB);
        load.topics_disk_free = std::mem::replace(&mut load.disk_free, GB);
    }
    assert_eq!(space_shortfall(&store.state, seen).bytes, 0);
}

#[test]
fn a_full_member_may_delete_a_range_that_has_left_it_for_a_new_member() {
    let mut store = filled(3, 100);
    let range = move_first_range(store.add([4]));
    store.other_files.insert(NodeId(1), 100 * GB);
    assert_eq!(
        check_range(&store.state, &store.seen(), range, NodeId(1), Loss::Files),
        Ok(())
    );
}

#[test]
fn the_source_of_a_move_keeps_its_replica_if_the_target_loses_its_disk() {
    let mut store = filled(3, 60);
    let copy_not_begun = store.add([4]).seen();
    let range = move_first_range(&mut store);
    let node = NodeId(4);
    let broker = store.state.member(node).unwrap().broker;
    store.apply(MemberCommand::Unbind { broker, node });
    assert_eq!(next_voters(&mut store, &copy_not_begun, range), nodes(1..=3));
}

#[test]
fn a_new_controller_does_not_return_a_healing_range_to_the_dead_member() {
    let mut store = filled(3, 60);
    store.add([4]).set_racks("abcc").live = nodes(2..=4);
    let copy_not_begun = store.seen();
    let range = move_first_range(&mut store);
    assert_eq!(next_voters(&mut store, &copy_not_begun, range), nodes(2..=4));
}

#[test]
fn a_dead_partner_does_not_keep_a_member_from_shedding() {
    let mut store = filled(3, 85);
    store.add(4..=5).live.remove(&NodeId(3));
    store.settle();
    assert!(store.fractions().iter().all(|own| *own <= 0.8));
}

#[test]
fn a_range_without_a_leader_does_not_count_as_other_files() {
    let store = filled(6, 65);
    let mut reports = store.seen().reports;
    Arc::make_mut(reports.get_mut(&NodeId(1)).unwrap()).led.clear();
    let mut history = DiskHistory::default();
    history.record(&store.state, &ClusterView::new(reports, store.live.clone()));
    assert!(placement(&store.state, &store.seen(), &history).is_empty());
}
