//! The committed offsets of each reader in each partition, and the stored state of consumer groups.
//!
//! Readers are stored in the coordinator range of their namespace, as part of its replicated state. Only that range's
//! state machine changes them.

pub(super) mod store;

use super::command::OffsetChangeResult;
use super::command::{decode_account, encode_account};
use super::{CommittedOffset, GroupMetadata, ReaderChange};
use bytes::Bytes;
use cluster::catalog::{Account, Charge, Charges, ScopeKey};
use partition_log::Offset;
use prost::{DecodeError, Message};
use proto::{CommittedOffsetRow, ReaderRow};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use storage::ids::{PartitionId, TopicId};
use storage::planted::{self, Bug};

/// The store version from which a commit is stored as the client has sent it: with a negative offset, and with its
/// retention time.
///
/// A negative offset is no position. Only Kafka clients give it a meaning, such as "earliest" for -2. The store's own
/// readers and its lag treat it like a missing offset, and so begin at the oldest record.
pub const VERBATIM_COMMITS_VERSION: u32 = 3;

/// A committed offset, as (reader's scope, reader's name, partition index, offset). The topic is left out, because the
/// caller already knows it.
pub type StoredOffset = (ScopeKey, String, u32, CommittedOffset);

/// The members of a group: an encoded `MemberRow` for each member id.
pub type MemberRows = BTreeMap<String, Bytes>;

/// The stored state of a reader, such as a consumer group, including its committed offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerOffsets {
    pub committed_offsets: BTreeMap<PartitionId, CommittedOffset>,
    /// Set only for a consumer group that has or once had members.
    pub group: Option<GroupMetadata>,
    /// The members of the reader's consumer group. While there are any, neither they nor `group` are charged to
    /// `account`, because the group coordinator has its own memory limit.
    pub members: MemberRows,
    /// The account that is charged for the reader's memory.
    pub account: Account,
}

impl ConsumerOffsets {
    /// Encodes the reader as a Protobuf `ReaderRow`.
    pub fn encode(&self) -> Vec<u8> {
        let committed = |(id, committed): (&PartitionId, &CommittedOffset)| CommittedOffsetRow {
            topic: id.topic.0,
            index: id.index,
            committed: Some(committed.clone()),
            ..CommittedOffsetRow::default()
        };
        let row = ReaderRow {
            committed_offsets: self.committed_offsets.iter().map(committed).collect(),
            account: Some(encode_account(self.account)),
            group: self.group.clone(),
            members: self.members.clone(),
        };
        row.encode_to_vec()
    }

    /// Reads the result of [`Self::encode`].
    pub fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let row = ReaderRow::decode(row)?;
        let committed =
            |at: CommittedOffsetRow| (PartitionId::new(at.topic, at.index), at.committed.unwrap_or_default());
        Ok(Self {
            committed_offsets: row.committed_offsets.into_iter().map(committed).collect(),
            account: decode_account(row.account.unwrap_or_default()),
            group: row.group,
            members: row.members,
        })
    }

    /// Whether the reader has neither committed offsets nor group metadata. An empty reader is not stored.
    pub fn is_empty(&self) -> bool {
        self.committed_offsets.is_empty() && self.group.is_none()
    }

    /// Approximate memory of the reader's committed offsets, in bytes.
    pub fn offset_bytes(&self) -> usize {
        self.committed_offsets.values().map(offset_bytes).sum()
    }

    /// The reader's committed offsets in one topic.
    pub fn in_topic(&self, topic: TopicId) -> impl Iterator<Item = (&PartitionId, &CommittedOffset)> {
        self.committed_offsets
            .range(PartitionId { topic, index: 0 }..=PartitionId { topic, index: u32::MAX })
    }

    /// Sets the committed offset of one partition.
    ///
    /// `committed.has_short_name` says whether the client named the topic without its database. All of the reader's
    /// offsets in a topic share this flag. If it is `Some`, it is copied to the topic's other offsets. If it is `None`,
    /// it is taken from them.
    fn set(&mut self, partition: PartitionId, mut committed: CommittedOffset) {
        let topic = partition.topic;
        let in_topic = PartitionId { topic, index: 0 }..=PartitionId { topic, index: u32::MAX };
        let mut others = self
            .committed_offsets
            .range_mut(in_topic)
            .map(|(_, other)| other)
            .peekable();
        let before = others.peek().and_then(|other| other.has_short_name);
        committed.has_short_name = committed.has_short_name.or(before);
        if committed.has_short_name != before {
            others.for_each(|other| other.has_short_name = committed.has_short_name);
        }
        self.committed_offsets.insert(partition, committed);
    }

    /// The time of the reader's last commit or, if later, [`GroupMetadata::active_ms`].
    pub fn active_ms(&self) -> i64 {
        let commits = self.committed_offsets.values().map(|committed| committed.commit_ms);
        let group = self.group.iter().map(|group| group.active_ms);
        commits.chain(group).max().unwrap_or(i64::MIN)
    }
}

/// Approximate memory of a committed offset without its metadata, in bytes. The stored encoding is shorter.
const ENTRY_BYTES: usize = 100;
/// The approximate memory of a reader in bytes, not counting its name. It includes the space for several offsets, which
/// the reader's map allocates as soon as it holds one offset.
const READER_BYTES: usize = 800;

/// The bytes of memory that are charged for a reader itself, not counting its committed offsets.
fn reader_bytes(name: &str) -> usize {
    READER_BYTES + name.len()
}

/// Memory charged for a committed offset.
fn offset_bytes(committed: &CommittedOffset) -> usize {
    ENTRY_BYTES + committed.metadata.len()
}

/// The account of a reader, and the memory charged to it.
fn charge(name: &str, reader: &ConsumerOffsets) -> Charge {
    if reader.is_empty() {
        return (reader.account, 0);
    }
    let group = reader
        .group
        .as_ref()
        .filter(|_| reader.members.is_empty())
        .map_or(0, Message::encoded_len);
    (
        reader.account,
        (reader_bytes(name) + group + reader.offset_bytes()) as u64,
    )
}

/// How much more memory a reader's committed offsets need after the changes.
fn growth(name: &str, reader: Option<&ConsumerOffsets>, changes: &[ReaderChange]) -> u64 {
    // For each changed partition, the memory that is charged for it after the changes.
    let mut after: BTreeMap<PartitionId, usize> = BTreeMap::new();
    for change in changes {
        match change {
            ReaderChange::Set(partition, committed) | ReaderChange::SetIf(partition, _, committed) => {
                after.insert(*partition, offset_bytes(committed));
            }
            ReaderChange::Delete(partition) => drop(after.insert(*partition, 0)),
            _ => {}
        }
    }
    let before = after.keys().filter_map(|id| reader?.committed_offsets.get(id));
    let before: usize = before.map(offset_bytes).sum();
    let mut after: usize = after.values().sum();
    if reader.is_none() && after > 0 {
        after += reader_bytes(name);
    }
    after.saturating_sub(before) as u64
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OffsetTable {
    scopes: BTreeMap<ScopeKey, BTreeMap<String, ConsumerOffsets>>,
    /// The memory of all readers, summed by the account that is charged for it.
    charges: Charges,
    /// Readers changed since the last [`Self::take_changed`].
    changed: BTreeSet<(ScopeKey, String)>,
}

impl OffsetTable {
    /// Applies all `changes` to the reader `name`, or none. The conditions of conditional changes are checked against
    /// the state before the first change. Committed offsets in `dropped` topics are not stored. `max_bytes` is the
    /// limit on the memory of all readers.
    pub(super) fn change(
        &mut self,
        scope: ScopeKey,
        name: &str,
        changes: Vec<ReaderChange>,
        max_bytes: u64,
        dropped: impl Fn(TopicId) -> bool,
    ) -> OffsetChangeResult {
        let reader = self.reader(scope, name);
        let holds = |change: &ReaderChange| match change {
            ReaderChange::SetIf(partition, seen, _) => {
                reader
                    .and_then(|r| r.committed_offsets.get(partition))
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
            return OffsetChangeResult::Conflict;
        }
        let more = growth(name, reader, &changes);
        let before = reader.map(|reader| charge(name, reader)).unwrap_or_default();
        // The reader's memory is charged to one account. Switch to the committing user's account if the reader grows or
        // has no offsets yet. Otherwise a user could fill another user's account by adding offsets to that user's
        // reader.
        let may_change_account = more > 0 || reader.is_none_or(|reader| reader.committed_offsets.is_empty());
        let account = changes.iter().find_map(|change| match change {
            ReaderChange::ChargeTo(account) if may_change_account => Some(*account),
            _ => None,
        });
        let account = account.unwrap_or(before.0);
        self.charges.remove(before);
        let capacity = self.charges.remaining_capacity(account, max_bytes);
        if more > 0 && before.1 + more > capacity {
            self.charges.add(before);
            return OffsetChangeResult::NoCapacity;
        }
        let readers = self.scopes.entry(scope).or_default();
        let mut reader = readers.remove(name).unwrap_or_default();
        reader.account = account;
        for change in changes {
            match change {
                ReaderChange::Set(partition, committed) | ReaderChange::SetIf(partition, _, committed) => {
                    if !dropped(partition.topic) {
                        reader.set(partition, committed);
                    }
                }
                ReaderChange::Delete(partition) => drop(reader.committed_offsets.remove(&partition)),
                ReaderChange::SetGroup(group) | ReaderChange::SetGroupIf(_, group) => reader.group = Some(group),
                ReaderChange::SetMember(id, Some(row)) => drop(reader.members.insert(id, row)),
                ReaderChange::SetMember(id, None) => drop(reader.members.remove(&id)),
                ReaderChange::DeleteMembers => reader.members.clear(),
                ReaderChange::DeleteGroup => reader.group = None,
                ReaderChange::DeleteAll => reader = ConsumerOffsets::default(),
                ReaderChange::ChargeTo(_) => {}
            }
        }
        // A group's metadata is charged to its account only once the last member has left, which may push the account
        // over its limit. Leaving a group must never be refused, so shrink the metadata instead by clearing the
        // protocol type.
        if reader.members.is_empty()
            && charge(name, &reader).1 > capacity.max(before.1)
            && let Some(group) = &mut reader.group
        {
            group.protocol_type = String::new();
        }
        self.charges.add(charge(name, &reader));
        if !reader.is_empty() {
            readers.insert(name.to_owned(), reader);
        } else if readers.is_empty() {
            self.scopes.remove(&scope);
        }
        self.changed.insert((scope, name.to_owned()));
        OffsetChangeResult::Changed
    }

    /// Whether the changes create a reader, or make its committed offsets take more memory. New group members do not
    /// count as growth, so that groups can rebalance even when growth is refused.
    pub(super) fn would_grow(&self, scope: ScopeKey, name: &str, changes: &[ReaderChange]) -> bool {
        let reader = self.reader(scope, name);
        reader.is_none() || growth(name, reader, changes) > 0
    }

    /// Estimates how many bytes a change to the reader `name` would add to the next checkpoint. A checkpoint rewrites
    /// each changed reader in full, so this is the reader's size. Returns 0 if the reader is already marked as changed.
    pub(super) fn rewritten_bytes(&self, scope: ScopeKey, name: &str) -> u64 {
        if self.changed.contains(&(scope, name.to_owned())) {
            return 0;
        }
        self.reader(scope, name).map_or(0, |reader| {
            let members = reader.members.iter().map(|(id, row)| id.len() + row.len());
            charge(name, reader).1 + members.sum::<usize>() as u64
        })
    }

    pub(super) fn drop_topic(&mut self, topic: TopicId) {
        for (scope, readers) in &mut self.scopes {
            readers.retain(|name, reader| {
                let before = charge(name, reader);
                let committed_offsets = reader.committed_offsets.len();
                reader.committed_offsets.retain(|partition, _| partition.topic != topic);
                if reader.committed_offsets.len() != committed_offsets {
                    self.changed.insert((*scope, name.clone()));
                    self.charges.remove(before);
                    self.charges.add(charge(name, reader));
                }
                !reader.is_empty()
            });
        }
        self.scopes.retain(|_, readers| !readers.is_empty());
    }

    pub(super) fn reader(&self, scope: ScopeKey, name: &str) -> Option<&ConsumerOffsets> {
        self.scopes.get(&scope)?.get(name)
    }

    pub(super) fn of(&self, scope: ScopeKey, name: &str) -> Vec<(PartitionId, CommittedOffset)> {
        let committed_offsets = self.reader(scope, name).into_iter().flat_map(|r| &r.committed_offsets);
        committed_offsets
            .map(|(id, committed)| (*id, committed.clone()))
            .collect()
    }

    /// The readers of a group scope, sorted by name.
    pub(super) fn readers(&self, scope: ScopeKey) -> impl Iterator<Item = (&String, &ConsumerOffsets)> {
        self.scopes.get(&scope).into_iter().flatten()
    }

    /// The readers of a group scope in name order, starting at the name `from`.
    pub(super) fn readers_from(
        &self,
        scope: ScopeKey,
        from: &str,
    ) -> impl Iterator<Item = (&String, &ConsumerOffsets)> {
        let readers = self.scopes.get(&scope).into_iter();
        readers.flat_map(move |readers| readers.range::<str, _>((Bound::Included(from), Bound::Unbounded)))
    }

    /// The scopes that have readers.
    pub(super) fn scopes(&self) -> impl Iterator<Item = ScopeKey> {
        self.scopes.keys().copied()
    }

    pub(super) fn topics(&self) -> BTreeSet<TopicId> {
        let readers = self.scopes.values().flat_map(BTreeMap::values);
        readers
            .flat_map(|r| r.committed_offsets.keys())
            .map(|id| id.topic)
            .collect()
    }

    pub(super) fn all(&self) -> Vec<(ScopeKey, String)> {
        let scopes = self.scopes.iter();
        scopes
            .flat_map(|(scope, readers)| readers.keys().map(|name| (*scope, name.clone())))
            .collect()
    }

    /// A hash of all readers.
    pub(super) fn digest(&self) -> u64 {
        let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        for (scope, readers) in &self.scopes {
            for (name, reader) in readers {
                digest.update(&scope.0.to_be_bytes());
                digest.update(name.as_bytes());
                digest.update(&reader.encode());
            }
        }
        digest.finalize()
    }

    /// Returns the readers whose stored state has changed since the last call.
    pub(super) fn take_changed(&mut self) -> Vec<(ScopeKey, String)> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.filter(|_| !planted::has(Bug::UnsavedOffsets)).collect()
    }

    /// Adds a reader that was loaded from a checkpoint.
    pub(super) fn restore(&mut self, scope: ScopeKey, name: String, reader: ConsumerOffsets) {
        self.charges.add(charge(&name, &reader));
        self.scopes.entry(scope).or_default().insert(name, reader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPE: ScopeKey = ScopeKey(1);

    fn partition(topic: u64, index: u32) -> PartitionId {
        PartitionId {
            topic: TopicId(topic),
            index,
        }
    }

    fn set(topic: u64, index: u32, metadata: &str) -> ReaderChange {
        let committed = CommittedOffset {
            offset: 5,
            leader_epoch: 3,
            metadata: metadata.to_owned(),
            commit_ms: 1,
            has_short_name: None,
            retention_seconds: None,
        };
        ReaderChange::Set(partition(topic, index), committed)
    }

    #[test]
    fn memory_count_equals_stored_committed_offsets_after_any_change() {
        let mut committed_offsets = OffsetTable::default();
        let mut change = |name: &str, changes: Vec<ReaderChange>| {
            let verdict = committed_offsets.change(SCOPE, name, changes, u64::MAX, |topic| topic == TopicId(9));
            assert_eq!(verdict, OffsetChangeResult::Changed);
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
            committed_offsets.charges.total() as usize,
            reader_bytes("a") + reader_bytes("b") + 3 * ENTRY_BYTES + text
        );
        committed_offsets.drop_topic(TopicId(1));
        assert_eq!(
            committed_offsets.charges.total() as usize,
            reader_bytes("a") + ENTRY_BYTES + 1
        );
        let reader = committed_offsets.reader(SCOPE, "a").unwrap().clone();
        let mut restored = OffsetTable::default();
        restored.restore(SCOPE, "a".into(), reader);
        assert_eq!(restored.charges, committed_offsets.charges);
        committed_offsets.change(SCOPE, "a", vec![ReaderChange::DeleteAll], 0, |_| false);
        assert_eq!(committed_offsets.charges, Charges::default());
    }

    #[test]
    fn a_small_change_costs_the_whole_reader_once_for_each_checkpoint() {
        let mut committed_offsets = OffsetTable::default();
        committed_offsets.change(SCOPE, "a", vec![set(1, 0, &"x".repeat(4000))], u64::MAX, |_| false);
        assert_eq!(committed_offsets.rewritten_bytes(SCOPE, "a"), 0);
        committed_offsets.take_changed();
        assert!(committed_offsets.rewritten_bytes(SCOPE, "a") > 4000);
    }

    #[test]
    fn the_user_who_makes_a_reader_grow_pays_for_it() {
        let mut committed_offsets = OffsetTable::default();
        let first = Account::default();
        let mut payer_after = |change, account| {
            committed_offsets.change(
                SCOPE,
                "a",
                vec![change, ReaderChange::ChargeTo(account)],
                u64::MAX,
                |_| false,
            );
            committed_offsets.reader(SCOPE, "a").unwrap().account
        };
        assert_eq!(payer_after(set(1, 0, ""), first), first);
        assert_eq!(payer_after(set(1, 0, ""), first.for_readers()), first);
        assert_eq!(payer_after(set(1, 0, "more"), first.for_readers()), first.for_readers());
    }

    #[test]
    fn an_empty_group_keeps_no_protocol_type_beyond_its_account() {
        let mut committed_offsets = OffsetTable::default();
        let group = GroupMetadata {
            protocol_type: "x".repeat(30_000),
            ..GroupMetadata::default()
        };
        for name in ["a", "b", "c"] {
            committed_offsets.change(
                SCOPE,
                name,
                vec![ReaderChange::SetGroup(group.clone())],
                100_000,
                |_| false,
            );
        }
        assert!((30_000..50_000).contains(&committed_offsets.charges.total()));
    }

    #[test]
    fn a_full_account_refuses_only_growth() {
        let mut committed_offsets = OffsetTable::default();
        committed_offsets.change(SCOPE, "a", vec![set(1, 0, "abc"), set(1, 1, "")], u64::MAX, |_| false);
        let full = committed_offsets.charges.total() as usize;
        let fit = |name: &str, changes: &[ReaderChange], share: usize| {
            let verdict = committed_offsets
                .clone()
                .change(SCOPE, name, changes.to_vec(), 2 * share as u64, |_| false);
            verdict == OffsetChangeResult::Changed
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
