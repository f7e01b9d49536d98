//! A request that its client has given up takes no effect behind the client's later requests.
//!
//! In most tests a member is frozen or unplugged, and gets a request. The client repeats it at another member, and goes
//! on. Then the first member returns.

mod balanced;
pub mod client;
mod store;

use crate::resp::wire::Wire as RespWire;
use client::{TOPIC, value};
use harness::process::Process;
use harness::wait::until;
use store::{LateRequest, Outage, Store};

/// Makes two tests of each function: one for each [`Outage`].
macro_rules! in_both_outages {
    ($($case:ident),* $(,)?) => {$(
        mod $case {
            #[test]
            #[ignore = "slow"]
            fn frozen() {
                super::$case(super::Store::form(super::Outage::Frozen));
            }

            #[test]
            #[ignore = "needs nftables"]
            fn unplugged() {
                super::$case(super::Store::form(super::Outage::Unplugged));
            }
        }
    )*};
}

in_both_outages!(
    a_late_purge_deletes_no_later_records,
    a_late_produce_is_not_stored,
    a_late_unacknowledged_produce_is_not_stored,
    a_late_commit_moves_no_offset_back,
    a_late_change_restores_no_old_setting,
    a_late_redis_command_is_not_executed,
    a_late_script_is_not_executed,
    a_late_drop_deletes_no_later_offsets,
);

fn a_late_purge_deletes_no_later_records(mut store: Store) {
    let leader = store.leader();
    client::append(&store.cluster.nodes[leader], 0);
    let node = store.deliver_late(leader, &LateRequest::kafka(&client::purge_request()), |other| {
        client::purge(other);
        (1..=100).for_each(|number| client::append(other, number));
    });
    assert_eq!(client::append_and_read(node, 101), Vec::from_iter(1..=101));
}

/// `late` appends record 1. `append` appends any record through the same port.
fn records_stay_in_order(mut store: Store, late: &LateRequest, append: impl Fn(&Process, u64)) {
    store.cluster.nodes.iter().for_each(|node| append(node, 0));
    let node = store.deliver_late(store.leader(), late, |other| {
        append(other, 1);
        append(other, 2);
    });
    assert_eq!(client::append_and_read(node, 3), [0, 1, 2, 3]);
}

fn a_late_produce_is_not_stored(store: Store) {
    records_stay_in_order(store, &LateRequest::kafka(&client::append_request(1)), client::append);
}

fn a_late_unacknowledged_produce_is_not_stored(store: Store) {
    let late = LateRequest::kafka(&client::append_request(1).with_acks(0));
    records_stay_in_order(store, &late, client::append);
}

fn a_late_commit_moves_no_offset_back(mut store: Store) {
    client::commit(&store.cluster.nodes[0], 5);
    let late = LateRequest::kafka(&client::commit_request(10));
    let node = store.deliver_late(store.coordinator(), &late, |other| {
        client::commit(other, 10);
        client::commit(other, 20);
    });
    assert_eq!(client::committed(node), 20);
}

fn a_late_drop_deletes_no_later_offsets(mut store: Store) {
    const DROP: &str = "DROP GROUP 'billing'";
    client::commit(&store.cluster.nodes[0], 5);
    let node = store.deliver_late(store.coordinator(), &LateRequest::script(DROP), |other| {
        until("the group is deleted", || {
            other.ask(DROP).is_some_and(|(_, text)| text.contains("does not exist"))
        });
        client::commit(other, 20);
    });
    assert_eq!(client::committed(node), 20);
}

fn a_late_change_restores_no_old_setting(mut store: Store) {
    let hour = "3600000";
    let week = "604800000";
    let late = LateRequest::kafka(&client::alter_request("retention.ms", hour));
    let node = store.deliver_late(store.leader(), &late, |other| {
        client::alter(other, "retention.ms", hour);
        client::alter(other, "retention.ms", week);
    });
    // The member has applied all earlier changes once it shows this one.
    client::alter(node, "retention.bytes", "123456789");
    until("the member has caught up", || {
        client::setting(node, "retention.bytes") == "123456789"
    });
    assert_eq!(client::setting(node, "retention.ms"), week);
}

fn a_late_redis_command_is_not_executed(store: Store) {
    let late = LateRequest::redis(&["XADD", TOPIC, "*", "id", &value(1)]);
    records_stay_in_order(store, &late, |node, number| {
        until("the entry is added", || {
            let mut wire = RespWire::connect(node.resp);
            let sent = wire.send(&["XADD", TOPIC, "*", "id", &value(number)]);
            sent.is_ok() && wire.next().is_some_and(|id| !id.starts_with('-'))
        });
    });
}

fn a_late_script_is_not_executed(store: Store) {
    let script = |number| {
        format!(
            "USE NAMESPACE shop DATABASE orders; CREATE late = {{ id: '{}' }}",
            value(number)
        )
    };
    records_stay_in_order(store, &LateRequest::script(&script(1)), |node, number| {
        until("the message is created", || {
            matches!(node.ask(&script(number)), Some((200, _)))
        });
    });
}

/// No client is late here. The batch waits in the connection between two members.
#[test]
#[ignore = "needs nftables"]
fn a_forwarded_batch_is_not_stored_after_its_timeout() {
    assert_fences_forwarded_batch(Store::form(Outage::Unplugged));
}

/// A rolling upgrade has such members. In one store the leader has the longer lease, and in the other the follower.
#[test]
#[ignore = "needs nftables"]
fn members_with_different_leases_fence_forwarded_batches() {
    for leases_ms in [[1200, 5000, 1200], [5000, 1200, 5000]] {
        let run = move || assert_fences_forwarded_batch(Store::with_leases(Outage::Unplugged, leases_ms));
        // Each firewall needs its own thread.
        std::thread::spawn(run).join().expect("the batch is fenced");
    }
}

#[test]
#[ignore = "slow"]
fn members_with_different_leases_store_no_late_produce() {
    for leases_ms in [[1200, 5000, 1200], [5000, 1200, 5000]] {
        a_late_produce_is_not_stored(Store::with_leases(Outage::Frozen, leases_ms));
    }
}

fn assert_fences_forwarded_batch(mut store: Store) {
    let leader = store.leader();
    let follower = store::other_than(leader);
    client::append(&store.cluster.nodes[follower], 10);
    store.cut_off(follower);
    let [leader, follower] = [leader, follower].map(|member| &store.cluster.nodes[member]);
    assert!(client::try_append(follower, &client::append_request(11).with_timeout_ms(1000)).is_err());
    client::append(leader, 11);
    client::append(leader, 12);
    store.firewall().heal();
    store.cluster.until_whole();
    assert_eq!(client::append_and_read(follower, 13), [10, 11, 12, 13]);
}
