//! Readers: the offset of each reader of a namespace in each partition, and the state of consumer groups.
//!
//! Part of the applied state of the namespace's coordinator range. Only the range's state machine changes it.

pub(super) mod quota;
pub(super) mod store;

use super::command::PositionVerdict;
use super::{GroupMetadata, Position, ReaderChange};
use crate::positions::quota::{Account, Charges};
use bytes::Bytes;
use cluster::peer::proto::{PositionRow, ReaderRow};
use partition_log::Offset;
use prost::{DecodeError, Message};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::{NamespaceId, PartitionId, TopicId};
use storage::planted::{self, Bug};

/// A stored position in some topic: namespace, reader, partition number, position.
pub type StoredPosition = (NamespaceId, String, u32, Position);

/// The members of a group: an encoded `MemberRow` for each member id.
pub type MemberRows = BTreeMap<String, Bytes>;

/// What is stored about a reader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredReader {
    /// Its committed offsets.
    pub positions: BTreeMap<PartitionId, Position>,
    /// Only consumer groups with members, now or earlier, have it.
    pub group: Option<GroupMetadata>,
    /// The members of its group. Their memory is not charged: the coordinator limits it.
    pub members: MemberRows,
    /// Who is charged for its memory.
    pub account: Account,
}

impl StoredReader {
    pub(super) fn encode(&self) -> Vec<u8> {
        let position = |(id, position): (&PartitionId, &Position)| PositionRow {
            topic: id.topic.0,
            index: id.index,
            position: Some(position.clone()),
            ..PositionRow::default()
        };
        let row = ReaderRow {
            positions: self.positions.iter().map(position).collect(),
            account: Some(self.account.into()),
            group: self.group.clone(),
            members: self.members.clone(),
        };
        row.encode_to_vec()
    }

    pub(super) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let row = ReaderRow::decode(row)?;
        let position = |at: PositionRow| (PartitionId::new(at.topic, at.index), at.position.unwrap_or_default());
        Ok(Self {
            positions: row.positions.into_iter().map(position).collect(),
            account: row.account.unwrap_or_default().into(),
            group: row.group,
            members: row.members,
        })
    }

    /// A reader without positions and metadata is not stored.
    pub fn is_empty(&self) -> bool {
        self.positions.is_empty() && self.group.is_none()
    }

    /// Sets a position. All positions in a topic have one form of its name: the last that a change has given.
    fn set(&mut self, partition: PartitionId, mut position: Position) {
        let topic = partition.topic;
        let in_topic = PartitionId { topic, index: 0 }..=PartitionId { topic, index: u32::MAX };
        let mut others = self.positions.range_mut(in_topic).map(|(_, other)| other).peekable();
        let before = others.peek().and_then(|other| other.has_short_name);
        position.has_short_name = position.has_short_name.or(before);
        if position.has_short_name != before {
            others.for_each(|other| other.has_short_name = position.has_short_name);
        }
        self.positions.insert(partition, position);
    }

    /// The time of its last commit or, if later, [`GroupMetadata::active_ms`].
    pub fn active_ms(&self) -> i64 {
        let commits = self.positions.values().map(|position| position.commit_ms);
        let group = self.group.iter().map(|group| group.active_ms);
        commits.chain(group).max().unwrap_or(i64::MIN)
    }
}

/// Approximate memory of a position, a group's metadata or a reader, without its strings.
const ENTRY_BYTES: usize = 100;

/// Memory charged for a reader without its positions.
fn reader_bytes(name: &str) -> usize {
    ENTRY_BYTES + name.len()
}

/// Memory charged for a position.
fn position_bytes(position: &Position) -> usize {
    ENTRY_BYTES + position.metadata.len()
}

/// The account of a reader, and the memory charged to it.
fn charge(name: &str, reader: &StoredReader) -> (Account, u64) {
    if reader.is_empty() {
        return (reader.account, 0);
    }
    let group = reader
        .group
        .as_ref()
        .map_or(0, |group| ENTRY_BYTES + group.protocol_type.len());
    let positions: usize = reader.positions.values().map(position_bytes).sum();
    (reader.account, (reader_bytes(name) + group + positions) as u64)
}

/// The reader's account after the changes, and how much more memory its positions need then. A group's metadata is
/// always stored: the number of groups without positions has a limit of its own.
fn growth(name: &str, reader: Option<&StoredReader>, changes: &[ReaderChange]) -> (Account, u64) {
    let mut account = reader.map(|reader| reader.account).unwrap_or_default();
    // The memory charged for each changed partition afterwards.
    let mut after: BTreeMap<PartitionId, usize> = BTreeMap::new();
    for change in changes {
        match change {
            ReaderChange::Set(partition, position) | ReaderChange::SetIf(partition, _, position) => {
                after.insert(*partition, position_bytes(position));
            }
            ReaderChange::Delete(partition) => drop(after.insert(*partition, 0)),
            ReaderChange::ChargeTo(new) if reader.is_none_or(|reader| reader.positions.is_empty()) => account = *new,
            _ => {}
        }
    }
    let before = after.keys().filter_map(|id| reader?.positions.get(id));
    let before: usize = before.map(position_bytes).sum();
    let mut after: usize = after.values().sum();
    if reader.is_none() && after > 0 {
        after += reader_bytes(name);
    }
    (account, after.saturating_sub(before) as u64)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Positions {
    namespaces: BTreeMap<NamespaceId, BTreeMap<String, StoredReader>>,
    /// The sum of [`charge`] over all readers.
    charges: Charges,
    /// Readers changed since the last [`Self::take_changed`].
    changed: BTreeSet<(NamespaceId, String)>,
}

impl Positions {
    /// Applies all changes or none. Conditions are checked against the state before the command. Positions in `dropped`
    /// topics are not stored. `max_bytes`: the limit on the memory of all readers.
    pub(super) fn change(
        &mut self,
        namespace: NamespaceId,
        name: &str,
        changes: Vec<ReaderChange>,
        max_bytes: u64,
        dropped: impl Fn(TopicId) -> bool,
    ) -> PositionVerdict {
        let reader = self.reader(namespace, name);
        let holds = |change: &ReaderChange| match change {
            ReaderChange::SetIf(partition, seen, _) => {
                reader
                    .and_then(|r| r.positions.get(partition))
                    .map(|p| Offset(p.offset))
                    == *seen
            }
            ReaderChange::SetGroupIf(seen, _) => {
                let group = reader.and_then(|r| r.group.as_ref());
                group.is_some_and(|group| group.generation == *seen)
            }
            ReaderChange::DeleteGroup | ReaderChange::DeleteAll => reader.is_none_or(|r| r.members.is_empty()),
            _ => true,
        };
        if !changes.iter().all(holds) {
            return PositionVerdict::Moved;
        }
        let (account, more) = growth(name, reader, &changes);
        if !self.charges.admits(account, more, max_bytes) {
            return PositionVerdict::NoRoom;
        }
        let readers = self.namespaces.entry(namespace).or_default();
        let mut reader = readers.remove(name).unwrap_or_default();
        self.charges.remove(charge(name, &reader));
        reader.account = account;
        for change in changes {
            match change {
                ReaderChange::Set(partition, position) | ReaderChange::SetIf(partition, _, position) => {
                    if !dropped(partition.topic) {
                        reader.set(partition, position);
                    }
                }
                ReaderChange::Delete(partition) => drop(reader.positions.remove(&partition)),
                ReaderChange::SetGroup(group) | ReaderChange::SetGroupIf(_, group) => reader.group = Some(group),
                ReaderChange::SetMember(id, Some(row)) => drop(reader.members.insert(id, row)),
                ReaderChange::SetMember(id, None) => drop(reader.members.remove(&id)),
                ReaderChange::DeleteMembers => reader.members.clear(),
                ReaderChange::DeleteGroup => reader.group = None,
                ReaderChange::DeleteAll => reader = StoredReader::default(),
                ReaderChange::ChargeTo(_) => {}
            }
        }
        self.charges.add(charge(name, &reader));
        if !reader.is_empty() {
            readers.insert(name.to_owned(), reader);
        } else if readers.is_empty() {
            self.namespaces.remove(&namespace);
        }
        self.changed.insert((namespace, name.to_owned()));
        PositionVerdict::Changed
    }

    /// Whether the changes add a reader, or memory to its positions. Members do not count, so that groups can rebalance.
    pub(super) fn would_grow(&self, namespace: NamespaceId, name: &str, changes: &[ReaderChange]) -> bool {
        let reader = self.reader(namespace, name);
        reader.is_none() || growth(name, reader, changes).1 > 0
    }

    /// About how many stored bytes any change of a reader adds to the next checkpoint, which writes whole readers.
    pub(super) fn rewritten_bytes(&self, namespace: NamespaceId, name: &str) -> u64 {
        if self.changed.contains(&(namespace, name.to_owned())) {
            return 0;
        }
        self.reader(namespace, name).map_or(0, |reader| {
            let members = reader.members.iter().map(|(id, row)| id.len() + row.len());
            charge(name, reader).1 + members.sum::<usize>() as u64
        })
    }

    pub(super) fn drop_topic(&mut self, topic: TopicId) {
        for (namespace, readers) in &mut self.namespaces {
            readers.retain(|name, reader| {
                let (before, positions) = (charge(name, reader), reader.positions.len());
                reader.positions.retain(|partition, _| partition.topic != topic);
                if reader.positions.len() != positions {
                    self.changed.insert((*namespace, name.clone()));
                    self.charges.remove(before);
                    self.charges.add(charge(name, reader));
                }
                !reader.is_empty()
            });
        }
        self.namespaces.retain(|_, readers| !readers.is_empty());
    }

    pub(super) fn reader(&self, namespace: NamespaceId, name: &str) -> Option<&StoredReader> {
        self.namespaces.get(&namespace)?.get(name)
    }

    pub(super) fn of(&self, namespace: NamespaceId, name: &str) -> Vec<(PartitionId, Position)> {
        let positions = self.reader(namespace, name).into_iter().flat_map(|r| &r.positions);
        positions.map(|(id, position)| (*id, position.clone())).collect()
    }

    /// The readers of a namespace, by name.
    pub(super) fn readers(&self, namespace: NamespaceId) -> impl Iterator<Item = (&String, &StoredReader)> {
        self.namespaces.get(&namespace).into_iter().flatten()
    }

    /// All readers' positions in a topic: (reader, partition number, position).
    pub(super) fn in_topic(&self, namespace: NamespaceId, topic: TopicId) -> Vec<(String, u32, Position)> {
        self.readers(namespace)
            .flat_map(|(name, reader)| {
                reader
                    .positions
                    .range(PartitionId { topic, index: 0 }..=PartitionId { topic, index: u32::MAX })
                    .map(|(id, position)| (name.clone(), id.index, position.clone()))
            })
            .collect()
    }

    /// All readers' positions in a topic, over all namespaces.
    pub(super) fn in_topic_of_all(&self, topic: TopicId) -> Vec<StoredPosition> {
        let namespaces = self.namespaces.keys();
        namespaces
            .flat_map(|namespace| {
                let kept = self.in_topic(*namespace, topic).into_iter();
                kept.map(|(reader, index, position)| (*namespace, reader, index, position))
            })
            .collect()
    }

    pub(super) fn topics(&self) -> BTreeSet<TopicId> {
        let readers = self.namespaces.values().flat_map(BTreeMap::values);
        readers.flat_map(|r| r.positions.keys()).map(|id| id.topic).collect()
    }

    pub(super) fn all(&self) -> Vec<(NamespaceId, String)> {
        let namespaces = self.namespaces.iter();
        namespaces
            .flat_map(|(namespace, readers)| readers.keys().map(|name| (*namespace, name.clone())))
            .collect()
    }

    /// A hash of all readers.
    pub(super) fn digest(&self) -> u64 {
        let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        for (namespace, readers) in &self.namespaces {
            for (name, reader) in readers {
                digest.update(&namespace.0.to_be_bytes());
                digest.update(name.as_bytes());
                digest.update(&reader.encode());
            }
        }
        digest.finalize()
    }

    /// Takes the readers that changed since the last call.
    pub(super) fn take_changed(&mut self) -> Vec<(NamespaceId, String)> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.filter(|_| !planted::has(Bug::UnsavedPositions)).collect()
    }

    /// Adds a reader of a checkpoint.
    pub(super) fn restore(&mut self, namespace: NamespaceId, name: String, reader: StoredReader) {
        self.charges.add(charge(&name, &reader));
        self.namespaces.entry(namespace).or_default().insert(name, reader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMESPACE: NamespaceId = NamespaceId(1);

    fn partition(topic: u64, index: u32) -> PartitionId {
        PartitionId {
            topic: TopicId(topic),
            index,
        }
    }

    fn set(topic: u64, index: u32, metadata: &str) -> ReaderChange {
        let position = Position {
            offset: 5,
            leader_epoch: 3,
            metadata: metadata.to_owned(),
            commit_ms: 1,
            has_short_name: None,
        };
        ReaderChange::Set(partition(topic, index), position)
    }

    #[test]
    fn memory_count_equals_stored_positions_after_any_change() {
        let mut positions = Positions::default();
        let mut change = |name: &str, changes: Vec<ReaderChange>| {
            let verdict = positions.change(NAMESPACE, name, changes, u64::MAX, |topic| topic == TopicId(9));
            assert_eq!(verdict, PositionVerdict::Changed);
        };
        change("a", vec![set(1, 0, "first"), set(2, 0, "x"), set(9, 0, "dropped")]);
        change("a", vec![set(1, 0, "longer than the first")]);
        change(
            "b",
            vec![set(1, 0, ""), set(1, 1, "y"), ReaderChange::Delete(partition(1, 1))],
        );
        change("c", vec![set(1, 3, "z"), ReaderChange::DeleteAll]);
        change("d", vec![set(9, 0, "dropped")]);
        let text = "longer than the first".len() + "x".len();
        assert_eq!(
            positions.charges.total() as usize,
            reader_bytes("a") + reader_bytes("b") + 3 * ENTRY_BYTES + text
        );
        positions.drop_topic(TopicId(1));
        assert_eq!(positions.charges.total() as usize, reader_bytes("a") + ENTRY_BYTES + 1);
        let reader = positions.reader(NAMESPACE, "a").unwrap().clone();
        let mut restored = Positions::default();
        restored.restore(NAMESPACE, "a".into(), reader);
        assert_eq!(restored.charges, positions.charges);
        positions.change(NAMESPACE, "a", vec![ReaderChange::DeleteAll], 0, |_| false);
        assert_eq!(positions.charges, Charges::default());
    }

    #[test]
    fn a_small_change_costs_the_whole_reader_once_for_each_checkpoint() {
        let mut positions = Positions::default();
        positions.change(NAMESPACE, "a", vec![set(1, 0, &"x".repeat(4000))], u64::MAX, |_| false);
        assert_eq!(positions.rewritten_bytes(NAMESPACE, "a"), 0);
        positions.take_changed();
        assert!(positions.rewritten_bytes(NAMESPACE, "a") > 4000);
    }

    #[test]
    fn a_full_account_refuses_only_growth() {
        let mut positions = Positions::default();
        positions.change(NAMESPACE, "a", vec![set(1, 0, "abc"), set(1, 1, "")], u64::MAX, |_| {
            false
        });
        let full = positions.charges.total() as usize;
        let fit = |name: &str, changes: &[ReaderChange], share: usize| {
            let verdict = positions
                .clone()
                .change(NAMESPACE, name, changes.to_vec(), 2 * share as u64, |_| false);
            verdict == PositionVerdict::Changed
        };
        assert!(fit("a", &[set(1, 0, "xyz"), set(1, 1, "")], full));
        assert!(fit("a", &[set(1, 0, "")], full - 1), "an earlier bound was higher");
        assert!(!fit("a", &[set(1, 0, "abcd")], full));
        assert!(fit("a", &[set(1, 0, "ab"), set(1, 1, "c")], full));
        assert!(!fit("a", &[set(1, 2, "")], full));
        assert!(fit("a", &[set(1, 2, "")], full + ENTRY_BYTES));
        let more = reader_bytes("b") + ENTRY_BYTES;
        assert!(!fit("b", &[set(1, 0, "")], full + more - 1));
        assert!(fit("b", &[set(1, 0, "")], full + more));
        assert!(
            fit("b", &[ReaderChange::Delete(partition(1, 0))], full),
            "nothing comes of it"
        );
    }
}
