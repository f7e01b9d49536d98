//! Checkpoints and snapshots.

use super::*;
use crate::GroupMetadata;
use partition_log::Offset;
use storage::meta::Change;

#[test]
fn a_checkpoint_waits_while_the_disk_is_full_unless_the_node_stops() {
    let mut node = node();
    let id = partition(1, 0);
    node.append(1, vec![(id, batch(Some((9, 0, 0)), 3))]);
    node.run(&set(1, 0, 2));
    // Write the logs first. Then only the metadata store runs out of space, because of the large marker.
    node.logs.sync_job(vec![id])().unwrap();
    node.files.set_capacity(node.files.used());
    let job = node.machine.checkpoint(vec![0; 8 << 20]);
    let waiting = std::thread::spawn(job);
    node.files.set_capacity(u64::MAX);
    waiting.join().unwrap().unwrap();
    node.run(&set(1, 0, 3));
    node.files.set_capacity(node.files.used());
    node.stop.cancel();
    let full = node.checkpoint(&vec![1; 32 << 20]).unwrap_err();
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    let mut node = node.crash();
    assert_eq!(node.machine.recovered(), Some(vec![0; 8 << 20]));
    assert_eq!(
        stored(node.append(1, vec![(id, batch(Some((9, 0, 0)), 3))])[0]),
        (0, true)
    );
    assert_eq!(
        node.machine.view().committed_offsets.lock().of(SCOPE, "r")[0].1.offset,
        2
    );
}

/// Regression: a snapshot kept the rows of readers that were deleted since the last checkpoint. They reappeared after a
/// restart.
#[test]
fn a_snapshot_removes_readers_deleted_since_the_last_checkpoint() {
    let mut node = node();
    let id = partition(1, 0);
    node.append(1, vec![(id, batch(None, 1))]);
    node.run(&set(1, 0, 1));
    node.checkpoint(b"1").unwrap();
    let forget = || RangeCommand::ChangeOffsets {
        term: None,
        max_bytes: u64::MAX,
        scope: SCOPE,
        reader: "r".into(),
        changes: vec![ReaderChange::DeleteAll],
    };
    let mut node = node.crash();
    node.run(&forget());
    node.run(&RangeCommand::DropTopic(id.topic));
    // Take a checkpoint but never write it, so the changes that it collected are lost.
    drop(node.machine.checkpoint(b"2".to_vec()));
    let mut leader = Node::open(MemoryFs::new(2));
    leader.run(&RangeCommand::DropTopic(id.topic));
    node.install_from(&mut leader, b"3").unwrap();
    let node = node.crash();
    assert_eq!(node.machine.view().committed_offsets.lock().of(SCOPE, "r"), []);
    assert!(node.logs.get(id).is_none(), "the partition's row is gone, too");
}

#[test]
fn a_group_survives_a_restart_and_reaches_other_members() {
    let mut node = node();
    node.run(&change_group(None, with_member()));
    node.checkpoint(b"1").unwrap();
    let before = stored_group(&node).unwrap();
    assert_eq!(
        (before.group.as_ref().unwrap().generation, before.members.len()),
        (7, 1)
    );
    let mut node = node.crash();
    assert_eq!(stored_group(&node), Some(before.clone()));

    let mut other = Node::open(MemoryFs::new(2));
    other.install_from(&mut node, b"1").unwrap();
    assert_eq!(stored_group(&other.crash()), Some(before));
}

#[test]
fn a_coordinator_of_another_term_changes_nothing() {
    let mut node = node();
    node.run(&change_group(Some(999), with_member()));
    assert_eq!(stored_group(&node), None);
}

#[test]
fn a_group_with_members_is_not_deleted() {
    let mut node = node();
    node.run(&change_group(None, with_member()));
    for delete in [ReaderChange::DeleteGroup, ReaderChange::DeleteAll] {
        node.run(&change_group(None, vec![delete]));
        assert!(stored_group(&node).is_some());
    }
    node.run(&change_group(None, vec![ReaderChange::DeleteMembers]));
    node.run(&change_group(None, vec![ReaderChange::DeleteAll]));
    assert_eq!(stored_group(&node), None);
}

fn with_member() -> Vec<ReaderChange> {
    let metadata = GroupMetadata {
        generation: 7,
        ..GroupMetadata::default()
    };
    let member = ReaderChange::SetMember("m".into(), Some("row".into()));
    vec![ReaderChange::SetGroup(metadata), member]
}

fn change_group(term: Option<u64>, changes: Vec<ReaderChange>) -> RangeCommand {
    RangeCommand::ChangeOffsets {
        max_bytes: u64::MAX,
        scope: SCOPE,
        reader: "kafka:g".into(),
        changes,
        term,
    }
}

fn stored_group(node: &Node) -> Option<crate::ConsumerOffsets> {
    node.machine
        .view()
        .committed_offsets
        .lock()
        .reader(SCOPE, "kafka:g")
        .cloned()
}

#[test]
fn a_checkpoint_writes_only_the_producer_tables_that_changed() {
    let mut node = node();
    let id = partition(1, 0);
    let rows = |node: &Node| node.meta.scan("producers", &[]).unwrap();
    node.append(
        1,
        vec![(id, batch(Some((9, 0, 0)), 3)), (partition(1, 1), batch(None, 1))],
    );
    node.checkpoint(b"1").unwrap();
    let written = rows(&node);
    assert_eq!(written.len(), 1, "the other partition has no producers");
    node.meta
        .write(vec![Change::delete("producers", written[0].0.clone())])
        .unwrap();
    node.append(1, vec![(id, batch(None, 1))]);
    node.run(&RangeCommand::TrimLogStart(vec![(id, Offset(1))]));
    node.checkpoint(b"2").unwrap();
    assert!(rows(&node).is_empty(), "not written again");
    node.append(1, vec![(id, batch(Some((9, 0, 3)), 1))]);
    node.checkpoint(b"3").unwrap();
    let mut node = node.crash();
    let repeats = vec![(id, batch(Some((9, 0, 0)), 3)), (id, batch(Some((9, 0, 3)), 1))];
    let responses = node.append(1, repeats).into_iter().map(stored);
    assert_eq!(responses.collect::<Vec<_>>(), [(0, true), (4, true)]);
}

/// Regression: a restart discarded what a member had fetched, so a member that restarted often never caught up.
#[test]
fn an_interrupted_transfer_goes_on_where_it_was() {
    let mut source = node();
    let mut replica = node();
    let id = partition(1, 0);
    let appends: Vec<_> = (0..100)
        .map(|sequence| vec![(id, batch(Some((7, 0, sequence)), 1))])
        .collect();
    appends
        .iter()
        .for_each(|batches| drop(source.append(1, batches.clone())));
    replica.append(1, appends[0].clone());
    replica.checkpoint(b"first").unwrap();
    replica.files.power_off_at_sync(20);
    replica.install_from(&mut source, b"all").unwrap_err();
    let mut replica = replica.crash();
    assert_eq!(replica.machine.recovered().unwrap(), b"first");
    let fetched = replica.logs.partition(id).log_end();
    assert!((2..100).contains(&fetched.0), "{fetched}");

    // Another leader sends the entries instead of a snapshot. Batches that the log already has are not appended again.
    for (offset, batches) in (0..).zip(&appends).skip(1) {
        assert_eq!(stored(replica.append(1, batches.clone())[0]), (offset, false));
        if offset % 7 == 2 {
            replica.checkpoint(b"later").unwrap();
            replica = replica.crash();
        }
    }
    assert!(replica.content(id) == source.content(id));
    assert_eq!(replica.machine.digest(), source.machine.digest());
}
