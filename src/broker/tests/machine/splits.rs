//! Tests of a split, as applied by each replica of the parent range.

use super::*;
use partition_log::Offset;
use std::assert_matches;

const CHILD: RangeId = RangeId(7);
const STAYS: PartitionId = PartitionId {
    topic: TopicId(1),
    index: 0,
};
const LEAVES: PartitionId = PartitionId {
    topic: TopicId(1),
    index: 1,
};
const EMPTY: PartitionId = PartitionId {
    topic: TopicId(1),
    index: 2,
};

fn split_off(child: RangeId, partitions: &[PartitionId]) -> RangeCommand {
    RangeCommand::SplitOff {
        child,
        voters: [ME].into(),
        partitions: partitions.to_vec(),
    }
}

/// A replica with three records of producer 9 in two partitions.
fn filled() -> Node {
    let mut node = node();
    node.append(1, [STAYS, LEAVES].map(|id| (id, batch(Some((9, 0, 0)), 3))).into());
    node
}

fn split() -> Node {
    let mut node = filled();
    node.run(&split_off(CHILD, &[LEAVES, EMPTY]));
    node
}

/// Simulates a power failure, and checks that the child range then has the partition and its producer state.
fn assert_child_continues(node: Node, content: &[u8]) {
    let files = node.files.clone();
    files.crash();
    drop(node);
    let mut child = Node::open_range(files, CHILD);
    assert!(child.machine.recovered().is_some());
    assert_eq!(child.content(LEAVES), content);
    let verdicts = child.append(
        200,
        [0, 3].map(|sequence| (LEAVES, batch(Some((9, 0, sequence)), 3))).into(),
    );
    assert_eq!(
        verdicts.into_iter().map(stored).collect::<Vec<_>>(),
        [(0, true), (3, false)]
    );
}

#[test]
fn the_parent_refuses_the_partitions_that_it_gave_away() {
    let mut node = split();
    for _ in 0..2 {
        let verdicts = node.append(1, [LEAVES, EMPTY, STAYS].map(|id| (id, batch(None, 1))).into());
        assert_matches!(
            verdicts[..],
            [BatchVerdict::Moved, BatchVerdict::Moved, BatchVerdict::Stored { .. }]
        );
        let response = node.run(&RangeCommand::TrimLogStart(vec![(LEAVES, Offset(3))]));
        assert_eq!(RangeResponse::decode(&response).log_starts, [None]);
        assert_eq!(node.logs.partition(LEAVES).bounds(), (Offset(0), Offset(3)));
        node.checkpoint(b"split").unwrap();
        node = node.crash();
    }
}

#[test]
fn one_checkpoint_gives_the_partitions_to_the_child() {
    let mut node = split();
    assert_eq!(crate::range_marker(&node.meta, CHILD).unwrap(), None);
    // Before the next checkpoint, a replay may apply the release of the child and then a duplicate of the split.
    node.run(&RangeCommand::ReleaseChild(CHILD));
    node.run(&split_off(CHILD, &[STAYS]));
    node.checkpoint(b"split").unwrap();
    assert_eq!(crate::forget_range(&node.meta, RANGE).unwrap(), [STAYS]);
    let content = node.content(LEAVES);
    assert_child_continues(node, &content);
}

#[test]
fn a_snapshot_before_the_release_brings_the_child() {
    let mut leader = split();
    let mut behind = node();
    behind.install_from(&mut leader, b"snapshot").unwrap();
    assert_child_continues(behind, &leader.content(LEAVES));
}

#[test]
fn a_snapshot_after_the_release_deletes_the_partitions() {
    let mut leader = split();
    let mut behind = filled();
    behind.checkpoint(b"before").unwrap();
    leader.run(&RangeCommand::ReleaseChild(CHILD));
    behind.install_from(&mut leader, b"snapshot").unwrap();
    assert!(behind.logs.get(LEAVES).is_none());
    assert_eq!(crate::range_marker(&behind.meta, CHILD).unwrap(), None);
    assert_eq!(behind.append(1, vec![(LEAVES, batch(None, 1))]), [BatchVerdict::Moved]);
}

#[test]
fn a_snapshot_that_overtakes_the_checkpoint_keeps_the_child() {
    let mut leader = split();
    let mut behind = split();
    leader.run(&RangeCommand::ReleaseChild(CHILD));
    drop(behind.machine.checkpoint(b"never written".to_vec()));
    behind.install_from(&mut leader, b"snapshot").unwrap();
    assert_child_continues(behind, &leader.content(LEAVES));
}

#[test]
fn a_new_replica_can_tell_a_snapshot_of_a_parent_that_has_missed_the_split() {
    let mut parent = split();
    let index = parent.machine.split_index();
    let mut forced = filled();
    for _ in 0..3 {
        forced.append(1, vec![(STAYS, batch(None, 1))]);
    }
    let lacks_split = |leader: &mut Node| node().machine.lacks_split(&leader.machine.snapshot().unwrap(), index);
    assert!(lacks_split(&mut forced));
    assert!(!lacks_split(&mut parent));
}
