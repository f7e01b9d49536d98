//! Partners, leaders and topics in stores of twelve members and more.

use super::model::{GB, Store, mean};
use super::*;

/// Stores that were formed at once, that grew from three in one step, and that grew by one member at a time.
fn stores_of(members: u128) -> [Store; 3] {
    [(members, 1), (3, members), (3, 1)].map(|(first, step)| {
        let mut store = Store::with_members(first);
        store.add_topic(&vec![GB; 12 * members as usize]).settle();
        for next in (first + 1..=members).step_by(step as usize) {
            store.add(next..=members.min(next + step - 1)).settle();
        }
        store
    })
}

#[test]
fn a_member_shares_ranges_with_at_least_six_others() {
    let fewest = stores_of(12).map(|store| store.fewest_partners());
    assert!(fewest.iter().all(|partners| *partners >= 6), "{fewest:?}");
}

#[test]
fn after_a_death_no_member_leads_much_more_than_the_mean() {
    let mut large = Store::with_members(30);
    large.add_topic(&[GB; 360]).settle();
    for mut store in stores_of(12).into_iter().chain([large]) {
        store.copied = 0;
        for node in store.live.clone() {
            store.live.remove(&node);
            store.settle();
            let led = store.led_partitions();
            assert!(led.iter().all(|own| *own as f64 <= 1.4 * mean(&led)), "{led:?}");
            store.live.insert(node);
            store.settle();
            store.assert_even();
        }
        assert_eq!(store.copied, 0);
    }
}

#[test]
fn a_new_topic_is_spread_over_old_and_new_members() {
    for old_partitions in [1, 12, 24, 48, 240] {
        let mut store = Store::with_members(12);
        store.add_topic(&vec![GB; old_partitions]).settle();
        store.add([13]).settle();
        store.add_topic(&[0; 26]);
        assert_eq!(store.of_newest_topic(true), [2; 13]);
        store.settle();
        let led = store.of_newest_topic(true);
        assert!(
            led.iter().all(|count| (1..=3).contains(count)),
            "{old_partitions}: {led:?}"
        );
        let held = store.of_newest_topic(false);
        assert!(
            held.iter().all(|count| (3..=9).contains(count)),
            "{old_partitions}: {held:?}"
        );
    }
}

#[test]
fn a_store_of_three_moves_nothing_whatever_its_disks() {
    let mut store = Store::with_members(3);
    store.set_disks([1], 28 * GB).add_topic(&[GB; 24]);
    assert_eq!(store.settle(), 0);
    store.live.remove(&NodeId(2));
    assert_eq!(store.settle(), 0);
}

#[test]
fn commands_keep_their_old_effect_until_the_store_version_rises() {
    let mut store = Store::default();
    store.state.apply(CatalogCommand::JoinNode { node: NodeId(1) }).unwrap();
    store.apply(store.state.version_to_raise(|_| Some(1)).unwrap());
    store.add(1..=15).add_topic(&[0; 60]).add([16]).add_topic(&[0; 4]);
    for (row, first) in store.state.ranges().zip([1, 4, 7, 10, 13].repeat(6)) {
        assert_eq!(
            (&row.voters[..], row.leader),
            (&[first, first + 1, first + 2].map(NodeId)[..], None)
        );
    }
    let newest = store.state.topics_by_age().last().unwrap();
    assert_eq!(newest.partitions, [31, 32, 31, 32].map(storage::ids::RangeId));
}
