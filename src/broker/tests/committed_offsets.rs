//! Tests of the stored committed offsets and group metadata.

use crate::command::OffsetChangeResult::Changed;
use crate::committed_offsets::OffsetTable;
use crate::{CommittedOffset, ConsumerOffsets, GroupMetadata, ReaderChange};
use cluster::catalog::ScopeKey;
use partition_log::Offset;
use storage::ids::{PartitionId, TopicId};

const SCOPE: ScopeKey = ScopeKey(1);

fn partition(topic: u64, index: u32) -> PartitionId {
    PartitionId {
        topic: TopicId(topic),
        index,
    }
}

fn committed(offset: i64) -> CommittedOffset {
    CommittedOffset {
        offset,
        leader_epoch: 3,
        metadata: "m".into(),
        commit_ms: 1,
        has_short_name: None,
        retention_seconds: None,
    }
}

fn set(topic: u64, index: u32, offset: i64) -> ReaderChange {
    ReaderChange::Set(partition(topic, index), committed(offset))
}

fn set_if(topic: u64, index: u32, seen: Option<i64>, offset: i64) -> ReaderChange {
    ReaderChange::SetIf(partition(topic, index), seen.map(Offset), committed(offset))
}

fn group(generation: i32) -> GroupMetadata {
    GroupMetadata {
        generation,
        active_ms: 9,
        protocol_type: "consumer".into(),
        ..GroupMetadata::default()
    }
}

fn offsets(committed_offsets: &OffsetTable, reader: &str) -> Vec<(u64, u32, i64)> {
    let of = committed_offsets.of(SCOPE, reader).into_iter();
    of.map(|(id, p)| (id.topic.0, id.index, p.offset)).collect()
}

#[test]
fn a_condition_that_fails_leaves_everything_as_it_was() {
    let mut committed_offsets = OffsetTable::default();
    let mut change = |changes| committed_offsets.change(SCOPE, "r", changes, u64::MAX, |_| false) == Changed;
    assert!(change(vec![set_if(1, 0, None, 5)]));
    assert!(!change(vec![set_if(1, 0, None, 6)]), "somebody was there");
    assert!(!change(vec![set(1, 1, 9), set_if(1, 0, Some(4), 6)]));
    assert!(change(vec![set(1, 1, 9), set_if(1, 0, Some(5), 6)]));
    assert!(!change(vec![ReaderChange::DeleteAll, set_if(1, 2, Some(0), 6)]));
    assert_eq!(offsets(&committed_offsets, "r"), [(1, 0, 6), (1, 1, 9)]);
}

#[test]
fn changes_are_applied_in_order() {
    let mut committed_offsets = OffsetTable::default();
    let changes = vec![set(1, 0, 5), ReaderChange::DeleteAll, set(1, 1, 6), set(1, 1, 7)];
    assert_eq!(
        committed_offsets.change(SCOPE, "r", changes, u64::MAX, |_| false),
        Changed
    );
    assert_eq!(offsets(&committed_offsets, "r"), [(1, 1, 7)]);
    let delete = vec![ReaderChange::Delete(partition(1, 1))];
    assert_eq!(
        committed_offsets.change(SCOPE, "r", delete, u64::MAX, |_| false),
        Changed
    );
    assert!(
        committed_offsets.readers(SCOPE).next().is_none(),
        "a reader without positions is none"
    );
}

#[test]
fn a_groups_metadata_changes_only_from_the_expected_generation() {
    let mut committed_offsets = OffsetTable::default();
    let mut change = |changes| committed_offsets.change(SCOPE, "g", changes, u64::MAX, |_| false) == Changed;
    assert!(!change(vec![ReaderChange::SetGroupIf(0, group(1))]), "there is none");
    assert!(change(vec![ReaderChange::SetGroup(group(4)), set(1, 0, 5)]));
    assert!(!change(vec![
        ReaderChange::SetGroupIf(3, group(5)),
        ReaderChange::DeleteAll
    ]));
    assert!(change(vec![ReaderChange::SetGroupIf(4, group(5))]));
    let stored = committed_offsets.reader(SCOPE, "g").unwrap();
    assert_eq!(stored.group, Some(group(5)));
    assert_eq!((stored.committed_offsets.len(), stored.active_ms()), (1, 9));
    let mut change = |changes| committed_offsets.change(SCOPE, "g", changes, u64::MAX, |_| false) == Changed;
    assert!(change(vec![ReaderChange::Delete(partition(1, 0))]));
    assert!(change(vec![ReaderChange::DeleteGroup]));
    assert!(committed_offsets.reader(SCOPE, "g").is_none());
}

#[test]
fn dropping_a_topic_removes_its_committed_offsets_for_good() {
    let mut committed_offsets = OffsetTable::default();
    committed_offsets.change(SCOPE, "both", vec![set(1, 0, 5), set(2, 0, 6)], u64::MAX, |_| false);
    committed_offsets.change(SCOPE, "one", vec![set(1, 0, 5)], u64::MAX, |_| false);
    committed_offsets.take_changed();
    committed_offsets.drop_topic(TopicId(1));
    assert_eq!(offsets(&committed_offsets, "both"), [(2, 0, 6)]);
    let readers: Vec<_> = committed_offsets.readers(SCOPE).map(|(name, _)| name).collect();
    assert_eq!(readers, ["both"]);
    assert_eq!(committed_offsets.topics(), [TopicId(2)].into());
    let changed = committed_offsets.take_changed();
    assert_eq!(changed, [(SCOPE, "both".to_owned()), (SCOPE, "one".to_owned())]);
    assert_eq!(
        committed_offsets.change(SCOPE, "late", vec![set(1, 0, 5)], u64::MAX, |t| t == TopicId(1)),
        Changed
    );
    assert_eq!(offsets(&committed_offsets, "late"), []);
}

#[test]
fn readers_are_separate_by_database_and_found_by_topic() {
    let mut committed_offsets = OffsetTable::default();
    committed_offsets.change(
        SCOPE,
        "a",
        vec![set(1, 0, 5), set(1, 7, 6), set(2, 0, 7)],
        u64::MAX,
        |_| false,
    );
    committed_offsets.change(SCOPE, "b", vec![set(1, 0, 8)], u64::MAX, |_| false);
    committed_offsets.change(ScopeKey(2), "a", vec![set(1, 0, 9)], u64::MAX, |_| false);
    let readers = committed_offsets.readers(SCOPE);
    let found: Vec<_> = readers
        .flat_map(|(name, reader)| {
            reader
                .in_topic(TopicId(1))
                .map(|(id, at)| (name.as_str(), id.index, at.offset))
        })
        .collect();
    assert_eq!(found, [("a", 0, 5), ("a", 7, 6), ("b", 0, 8)]);
}

fn encoded(committed_offsets: &OffsetTable, scope: ScopeKey, reader: &str) -> Option<Vec<u8>> {
    committed_offsets.reader(scope, reader).map(ConsumerOffsets::encode)
}

#[test]
fn changed_readers_are_reported_once_and_can_be_restored() {
    let mut committed_offsets = OffsetTable::default();
    committed_offsets.change(SCOPE, "a", vec![set(1, 0, 5), set(2, 3, 6)], u64::MAX, |_| false);
    committed_offsets.change(SCOPE, "b", vec![set(1, 0, 5)], u64::MAX, |_| false);
    committed_offsets.change(SCOPE, "b", vec![ReaderChange::DeleteAll], u64::MAX, |_| false);
    committed_offsets.change(SCOPE, "g", vec![ReaderChange::SetGroup(group(4))], u64::MAX, |_| false);
    let mut restored = OffsetTable::default();
    for (scope, reader) in committed_offsets.take_changed() {
        if let Some(encoded) = encoded(&committed_offsets, scope, &reader) {
            restored.restore(scope, reader, ConsumerOffsets::decode(&encoded).unwrap());
        }
    }
    assert_eq!(restored, committed_offsets);
    assert!(committed_offsets.take_changed().is_empty());
    let encoded = encoded(&committed_offsets, SCOPE, "a").unwrap();
    assert!(ConsumerOffsets::decode(&encoded[..encoded.len() - 1]).is_err());
}
