//! StoredReader positions and groups' metadata.

use crate::command::PositionVerdict::Changed;
use crate::positions::Positions;
use crate::{GroupMetadata, Position, ReaderChange, StoredReader};
use partition_log::Offset;
use storage::ids::{DatabaseId, PartitionId, TopicId};

const DATABASE: DatabaseId = DatabaseId(1);

fn partition(topic: u64, index: u32) -> PartitionId {
    PartitionId {
        topic: TopicId(topic),
        index,
    }
}

fn position(offset: i64) -> Position {
    Position {
        offset,
        leader_epoch: 3,
        metadata: "m".into(),
        commit_ms: 1,
        has_short_name: None,
    }
}

fn set(topic: u64, index: u32, offset: i64) -> ReaderChange {
    ReaderChange::Set(partition(topic, index), position(offset))
}

fn set_if(topic: u64, index: u32, seen: Option<i64>, offset: i64) -> ReaderChange {
    ReaderChange::SetIf(partition(topic, index), seen.map(Offset), position(offset))
}

fn group(generation: i32) -> GroupMetadata {
    GroupMetadata {
        generation,
        active_ms: 9,
        protocol_type: "consumer".into(),
        ..GroupMetadata::default()
    }
}

fn offsets(positions: &Positions, reader: &str) -> Vec<(u64, u32, i64)> {
    let of = positions.of(DATABASE, reader).into_iter();
    of.map(|(id, p)| (id.topic.0, id.index, p.offset)).collect()
}

#[test]
fn a_condition_that_fails_leaves_everything_as_it_was() {
    let mut positions = Positions::default();
    let mut change = |changes| positions.change(DATABASE, "r", changes, u64::MAX, |_| false) == Changed;
    assert!(change(vec![set_if(1, 0, None, 5)]));
    assert!(!change(vec![set_if(1, 0, None, 6)]), "somebody was there");
    assert!(!change(vec![set(1, 1, 9), set_if(1, 0, Some(4), 6)]));
    assert!(change(vec![set(1, 1, 9), set_if(1, 0, Some(5), 6)]));
    assert!(!change(vec![ReaderChange::DeleteAll, set_if(1, 2, Some(0), 6)]));
    assert_eq!(offsets(&positions, "r"), [(1, 0, 6), (1, 1, 9)]);
}

#[test]
fn changes_are_applied_in_order() {
    let mut positions = Positions::default();
    let changes = vec![set(1, 0, 5), ReaderChange::DeleteAll, set(1, 1, 6), set(1, 1, 7)];
    assert_eq!(positions.change(DATABASE, "r", changes, u64::MAX, |_| false), Changed);
    assert_eq!(offsets(&positions, "r"), [(1, 1, 7)]);
    let delete = vec![ReaderChange::Delete(partition(1, 1))];
    assert_eq!(positions.change(DATABASE, "r", delete, u64::MAX, |_| false), Changed);
    assert!(
        positions.readers(DATABASE).next().is_none(),
        "a reader without positions is none"
    );
}

#[test]
fn a_groups_metadata_changes_only_from_the_expected_generation() {
    let mut positions = Positions::default();
    let mut change = |changes| positions.change(DATABASE, "g", changes, u64::MAX, |_| false) == Changed;
    assert!(!change(vec![ReaderChange::SetGroupIf(0, group(1))]), "there is none");
    assert!(change(vec![ReaderChange::SetGroup(group(4)), set(1, 0, 5)]));
    assert!(!change(vec![
        ReaderChange::SetGroupIf(3, group(5)),
        ReaderChange::DeleteAll
    ]));
    assert!(change(vec![ReaderChange::SetGroupIf(4, group(5))]));
    let stored = positions.reader(DATABASE, "g").unwrap();
    assert_eq!(stored.group, Some(group(5)));
    assert_eq!((stored.positions.len(), stored.active_ms()), (1, 9));
    let mut change = |changes| positions.change(DATABASE, "g", changes, u64::MAX, |_| false) == Changed;
    assert!(change(vec![ReaderChange::Delete(partition(1, 0))]));
    assert!(change(vec![ReaderChange::DeleteGroup]));
    assert!(positions.reader(DATABASE, "g").is_none());
}

#[test]
fn dropping_a_topic_removes_its_positions_for_good() {
    let mut positions = Positions::default();
    positions.change(DATABASE, "both", vec![set(1, 0, 5), set(2, 0, 6)], u64::MAX, |_| false);
    positions.change(DATABASE, "one", vec![set(1, 0, 5)], u64::MAX, |_| false);
    positions.take_changed();
    positions.drop_topic(TopicId(1));
    assert_eq!(offsets(&positions, "both"), [(2, 0, 6)]);
    let readers: Vec<_> = positions.readers(DATABASE).map(|(name, _)| name).collect();
    assert_eq!(readers, ["both"]);
    assert_eq!(positions.topics(), [TopicId(2)].into());
    let changed = positions.take_changed();
    assert_eq!(changed, [(DATABASE, "both".to_owned()), (DATABASE, "one".to_owned())]);
    assert_eq!(
        positions.change(DATABASE, "late", vec![set(1, 0, 5)], u64::MAX, |t| t == TopicId(1)),
        Changed
    );
    assert_eq!(offsets(&positions, "late"), []);
}

#[test]
fn readers_are_separate_by_database_and_found_by_topic() {
    let mut positions = Positions::default();
    positions.change(
        DATABASE,
        "a",
        vec![set(1, 0, 5), set(1, 7, 6), set(2, 0, 7)],
        u64::MAX,
        |_| false,
    );
    positions.change(DATABASE, "b", vec![set(1, 0, 8)], u64::MAX, |_| false);
    positions.change(DatabaseId(2), "a", vec![set(1, 0, 9)], u64::MAX, |_| false);
    let readers = positions.readers(DATABASE);
    let found: Vec<_> = readers
        .flat_map(|(name, reader)| {
            reader
                .in_topic(TopicId(1))
                .map(|(id, at)| (name.as_str(), id.index, at.offset))
        })
        .collect();
    assert_eq!(found, [("a", 0, 5), ("a", 7, 6), ("b", 0, 8)]);
}

fn encoded(positions: &Positions, database: DatabaseId, reader: &str) -> Option<Vec<u8>> {
    positions.reader(database, reader).map(StoredReader::encode)
}

#[test]
fn changed_readers_are_reported_once_and_can_be_restored() {
    let mut positions = Positions::default();
    positions.change(DATABASE, "a", vec![set(1, 0, 5), set(2, 3, 6)], u64::MAX, |_| false);
    positions.change(DATABASE, "b", vec![set(1, 0, 5)], u64::MAX, |_| false);
    positions.change(DATABASE, "b", vec![ReaderChange::DeleteAll], u64::MAX, |_| false);
    positions.change(DATABASE, "g", vec![ReaderChange::SetGroup(group(4))], u64::MAX, |_| {
        false
    });
    let mut restored = Positions::default();
    for (database, reader) in positions.take_changed() {
        if let Some(encoded) = encoded(&positions, database, &reader) {
            restored.restore(database, reader, StoredReader::decode(&encoded).unwrap());
        }
    }
    assert_eq!(restored, positions);
    assert!(positions.take_changed().is_empty());
    let encoded = encoded(&positions, DATABASE, "a").unwrap();
    assert!(StoredReader::decode(&encoded[..encoded.len() - 1]).is_err());
}
