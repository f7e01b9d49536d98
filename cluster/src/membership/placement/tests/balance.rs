//! How topics spread over members and racks.

use super::super::splits::MAX_REPLICAS_PER_MEMBER;
use super::model::{GB, Store};
use super::*;
use crate::catalog::ReassignmentChange;

#[test]
fn an_old_topic_spreads_as_members_join_and_gathers_as_they_leave() {
    let mut store = Store::new(24);
    store.add(2..=3).settle();
    store.assert_even();
    store.copied = 0;
    store.add(4..=6).settle();
    store.assert_even();
    assert!(
        store.copied <= 40 * GB,
        "the new members need 36 GB, and {} were copied",
        store.copied
    );
    (4..=6).for_each(|node| store.apply(MemberCommand::Drop { name: name(node) }));
    store.settle();
    store.assert_even();
}

#[test]
fn a_store_that_grows_by_one_member_at_a_time_stays_even() {
    let mut store = Store::new(240);
    store.add([2]);
    for node in 3..=12 {
        store.add([node]).settle();
        store.assert_even();
    }
    assert!(store.state.ranges().count() <= 4 * 12);
}

#[test]
fn replicas_that_are_nearly_even_move_if_the_leaders_need_it() {
    for (partitions, sizes) in [(12, &[3, 6][..]), (24, &[3, 4, 6])] {
        let mut store = Store::new(partitions);
        for &size in sizes {
            store.add(store.live.len() as u128 + 1..=size).settle();
        }
        let led = store.loads(true, |row| row.partitions.into());
        assert_eq!(led, [u64::from(partitions) / 6; 6]);
    }
}

#[test]
#[ignore = "slow"]
fn thirty_members_share_a_topic_of_one() {
    let mut store = Store::new(300);
    store.add(2..=30).settle();
    store.assert_even();
    assert!(
        store
            .loads(false, |_| 1)
            .into_iter()
            .all(|replicas| replicas <= MAX_REPLICAS_PER_MEMBER as u64)
    );
}

#[test]
fn a_restart_and_a_little_growth_move_no_replica() {
    let mut store = Store::new(24);
    store.add(2..=6).settle();
    store.usage[0].0 += GB;
    assert_eq!(store.settle(), 0);
    store.copied = 0;
    for node in nodes(1..=6) {
        store.live.remove(&node);
        store.settle();
        store.live.insert(node);
        store.settle();
    }
    assert_eq!(store.copied, 0);
}

#[test]
fn large_partitions_are_spread_by_their_bytes() {
    let mut store = Store::new(48);
    store.usage[..12].fill((20 * GB, 0));
    store.add(2..=6).settle();
    store.assert_even();
}

#[test]
fn one_huge_partition_causes_few_splits() {
    let mut store = Store::new(600);
    store.usage[0].0 = 10_000 * GB;
    store.add(2..=6).settle();
    assert!(store.state.ranges().count() <= 24);
}

#[test]
fn a_member_with_much_more_traffic_is_relieved() {
    let mut store = Store::new(24);
    store.add(2..=3).settle();
    let partitions = store.state.topics().next().unwrap().partitions.clone();
    for (usage, range) in store.usage.iter_mut().zip(partitions) {
        usage.1 = if store.state.range(range).unwrap().leader == Some(NodeId(1)) {
            10_000_000
        } else {
            0
        };
    }
    store.settle();
    store.assert_even();
    let traffic = store.loads(true, |row| store.range_usage()[&row.id].traffic.unwrap_or(0));
    assert!(traffic.iter().all(|own| own * 2 <= traffic.iter().sum()), "{traffic:?}");
}

#[test]
fn nothing_is_placed_on_a_member_that_is_down_or_full() {
    let mut store = Store::new(24);
    store.add(2..=3).settle();
    store.add(4..=7).live.remove(&NodeId(4));
    store.set_disks([5, 6], GB / 2).other_files.insert(NodeId(5), GB / 2);
    store.settle();
    let bytes = store.bytes();
    assert_eq!(bytes[3..6], [0, 0, 0]);
    assert!(bytes[6] > 0);
}

#[test]
fn the_replicas_of_an_absent_member_are_made_again_if_there_is_capacity() {
    let mut store = Store::new(24);
    store.add(2..=4).settle();
    store.live = nodes(1..=3);
    store.absent = nodes([4]);
    store.set_disks(1..=3, 19 * GB);
    let before = store.bytes();
    store.settle();
    assert_eq!(store.bytes(), before);
    store.disk_sizes.clear();
    store.settle();
    assert_eq!(store.bytes(), [24 * GB, 24 * GB, 24 * GB, 0]);
    store.live = nodes(1..=4);
    store.absent = nodes([]);
    store.settle();
    store.assert_even();
}

#[test]
fn replicas_lie_in_different_racks() {
    let mut store = Store::new(24);
    store.add(2..=6).settle();
    for racks in ["aabbcc", "abcabc", "aaaabc"] {
        store.set_racks(racks).settle();
        assert!(
            store
                .state
                .ranges()
                .all(|row| store.state.crowded_rack(&row.voters).is_none()),
            "{racks}"
        );
        if racks != "aaaabc" {
            store.assert_even();
        }
    }
}

#[test]
fn a_pause_holds_back_reassignments_and_splits() {
    let mut store = Store::new(24);
    store.add(2..=3).settle();
    store.apply(MemberCommand::AlterReassignments(ReassignmentChange::IsPaused(true)));
    let ranges = store.state.ranges().count();
    store.copied = 0;
    store.add(4..=6).settle();
    assert_eq!((store.copied, store.state.ranges().count()), (0, ranges));
    store.apply(MemberCommand::AlterReassignments(ReassignmentChange::IsPaused(false)));
    store.settle();
    store.assert_even();
}

#[test]
fn at_most_five_members_vote_on_the_catalog_and_no_rack_has_half_of_them() {
    for (racks, voters) in [("aabbccddee", 5), ("aabbcc", 5), ("aabc", 3), ("aaabc", 3), ("aabb", 4)] {
        let mut store = Store::new(1);
        store.add(2..=racks.len() as u128).set_racks(racks);
        let goal = super::super::super::controller::system_goal(&store.state, &store.live, &store.seen());
        assert_eq!(
            (goal.voters.len(), goal.learners.len()),
            (voters, racks.len() - voters),
            "{racks}"
        );
        let is_crowded = store.state.crowded_rack(&Vec::from_iter(goal.voters)).is_some();
        assert_eq!(is_crowded, racks == "aabb");
    }
}
