//! Damage together with a second fault.

use super::store::{Store, check, files, flip};
use super::{REJOINS, flip_in_log};
use crate::support::scripts::{until_advises, until_stuck};
use harness::process::Process;
use harness::wait::until;
use std::fs;

/// Flips a bit in the Raft entry of the second record. The record is small, so the partition's log has its own copy of
/// the bytes.
fn flip_applied_entry(node: &Process) {
    flip_in_log(node, &1_usize.to_be_bytes().repeat(100));
}

/// Waits until a member has repaired its write-ahead log, without giving up its data directory.
fn until_log_is_repaired(node: &Process) {
    until("the log is repaired", || {
        assert!(!node.log().contains(REJOINS));
        node.log().contains("a damaged log segment is out of use")
    });
}

/// Damages the first batch on the first two members, and waits until both report it.
fn damage_batch_twice(store: &Store) {
    (0..2).for_each(|member| flip(&store.segment(member), 64 + 61 + 9));
    (0..2).for_each(|member| store.until_says("INFO FOR HEALTH", &format!("m{member} has damaged segments")));
}

/// Starts a stopped member on a copy of its data directory, on a separate disk with `free` bytes free.
fn begin_on_full_disk(node: &mut Process, free: u64) {
    node.set_script(&format!(
        r#"exec unshare --mount --map-root-user sh -c 'cd "$1" && mount -t tmpfs -o size=400m tmpfs "$1" && cp -a . "$1" \
        && ! cat /dev/zero >"$1/ballast" && truncate -s -{free} "$1/ballast" && exec "$0" "$@"' "$0" "$@""#
    ));
    node.begin();
}

fn free_disk(node: &Process) {
    fs::remove_file(format!("/proc/{}/root{}/ballast", node.pid(), node.data().display())).expect("the ballast");
}

#[test]
#[ignore = "slow"]
fn two_running_members_purge_their_damaged_entries() {
    let mut store = Store::with_records(3).stopped(1);
    store.restart(1);
    store.until_in_sync();
    store.nodes()[..2].iter().for_each(flip_applied_entry);
    store.nodes()[..2].iter().for_each(until_log_is_repaired);
    (0..2).for_each(|member| store.assert_whole(member));
    assert!(!store.nodes().iter().any(|node| node.log().contains(REJOINS)));
}

#[test]
#[ignore = "slow"]
fn a_stuck_repair_finishes_once_all_members_run() {
    let mut store = Store::with_records(3).stopped(2);
    damage_batch_twice(&store);
    until_stuck(&store.nodes()[0]);
    until_advises(&store.nodes()[0], "the repair of member m1", "Start all members");
    store.restart(2);
    store.assert_whole(1);
}

#[test]
#[ignore = "slow"]
fn a_leader_that_reads_a_damaged_entry_sends_a_snapshot() {
    let mut store = Store::with_records(3).stopped(2);
    let marker = "only in the logs of two members";
    store.script(&format!("CREATE shop.orders.events = {{ marker: '{marker}' }}"));
    for member in 0..2 {
        store.until_checkpoint(member);
        store = store.stopped(member);
        store.nodes_mut()[member].set_argument("--scrub-pause-seconds", "3600");
        store.restart(member);
    }
    for node in &store.nodes()[..2] {
        flip_in_log(node, marker.as_bytes());
    }
    store.restart(2);
    store.assert_whole(2);
    store.nodes()[2].until_logged("received a snapshot");
}

#[test]
#[ignore = "needs user namespaces"]
fn a_damaged_data_dir_stays_while_another_disk_is_full() {
    let mut store = Store::with_records(3).stopped(2);
    begin_on_full_disk(&mut store.nodes_mut()[2], 150 << 20);
    store.until_says("INFO FOR HEALTH", "its disk is full");
    store.append(1);
    flip_applied_entry(&store.nodes()[1]);
    until_log_is_repaired(&store.nodes()[1]);
    store.append(1);

    store.kill(1);
    fs::remove_file(store.nodes()[1].data().join("wal.anchor")).expect("the anchor");
    store.nodes_mut()[1].begin();
    store.until_says("INFO FOR NODE", "replace it: range");
    assert!(!store.nodes()[1].log().contains(REJOINS));
    free_disk(&store.nodes()[2]);
    store.nodes_mut()[1].until_ready();
    store.assert_records(1);
}

#[test]
#[ignore = "slow"]
fn a_damaged_data_dir_stays_while_reassignments_are_paused() {
    let mut store = Store::with_records(3).stopped(1);
    store.script("ALTER STORE PAUSE MOVES");
    fs::remove_file(store.nodes()[1].data().join("wal.anchor")).expect("the anchor");
    store.nodes_mut()[1].begin();
    store.until_says("INFO FOR NODE", "reassignments are paused");
    assert!(!store.nodes()[1].log().contains(REJOINS));
    store.script("ALTER STORE RESUME MOVES");
    store.assert_whole(1);
}

#[test]
#[ignore = "slow"]
fn a_drained_member_keeps_the_last_intact_replica_until_the_others_have_it() {
    let mut store = Store::with_records(3).stopped(2);
    store.nodes_mut()[2].set_argument("--checkpoint-seconds", "3600");
    store.restart(2);
    let marker = "in no checkpoint of the drained member";
    store.script(&format!("CREATE shop.orders.events = {{ marker: '{marker}' }}"));
    (0..2).for_each(|member| store.until_checkpoint(member));
    store.until_scrubbed(2);
    store.kill(2);
    store.script("ALTER REPLICA m2 ROLES NONE");
    store.until_says("INFO FOR NODE", "replicas: 0");
    for node in &store.nodes()[..2] {
        let last = files(&node.data().join("topics"), ".log").pop().expect("a segment");
        let bytes = fs::read(&last).expect("the segment");
        let at = bytes
            .windows(marker.len())
            .position(|window| window == marker.as_bytes());
        flip(&last, at.expect("the marker") as u64);
    }
    damage_batch_twice(&store);
    store.restart(2);
    store.assert_records(0);
    let topics = store.nodes()[2].data().join("topics");
    until("the drained copy is deleted", || files(&topics, ".log").is_empty());
    for member in 0..2 {
        store.kill(member);
        assert_eq!(check(&store.nodes()[member].data()).0, Some(0));
    }
}

#[test]
#[ignore = "slow"]
fn an_empty_node_replaces_its_member_although_the_others_have_damage() {
    let mut store = Store::with_records(3);
    store.kill(2);
    damage_batch_twice(&store);
    store.replace_disk(2);
    store.nodes_mut()[2].until_ready();
    store.append(1);
}

#[test]
#[ignore = "slow"]
fn health_explains_a_repair_that_keeps_failing() {
    let mut store = Store::with_records(3);
    store.kill(2);
    damage_batch_twice(&store);
    store.until_says("INFO FOR HEALTH", "m1 has failed 3 times to repair offset 0");
    store.until_says("INFO FOR HEALTH", "no other replica has offset 0: node m0");
    store.restart(2);
    store.script("DROP TOPIC shop.orders.events");
    store.until_says("INFO FOR HEALTH", "state: 'ok'");
}

#[test]
#[ignore = "needs user namespaces"]
fn a_damaged_member_without_a_free_byte_empties_its_data_dir() {
    let mut store = Store::with_records(3).stopped(2);
    let node = &mut store.nodes_mut()[2];
    flip_applied_entry(node);
    begin_on_full_disk(node, 0);
    until("it has joined again", || {
        assert!(!node.log().contains("tessaridb: "), "it has ended");
        node.try_metric("tessaridb_disk_full").is_some()
    });
    free_disk(node);
    node.until_ready();
    until("all vote", || {
        store.nodes()[0].node_info().is_some_and(|info| info.voting() == 3)
    });
    store.assert_records(2);
}
