//! Tracks which records of a partition are finished, and which offset may therefore be committed.
//!
//! Kafka stores one offset per partition, so the ledger commits the lowest unfinished one. The commit's metadata says
//! what is finished beyond it. Records of one key finish in order, so it is enough to store how far the partition was
//! read, and the first unfinished record of each key. After a restart or a rebalance, finished records are not
//! delivered again, and failed records keep their count of attempts.
//!
//! ```text
//!   offset  10  11  12  13  14  15        committed: 11
//!   key      a   b   a   b   c   a        metadata:  read up to 16; b waits from 11, c from 14
//!   done     x       x           x
//! ```
//!
//! A batch can leave thousands of keys unfinished. The metadata then lists ranges of offsets instead of most keys.
//!
//! The ledger is pure: no clock, no I/O. Offsets have gaps (compaction, transaction markers), so it never assumes that
//! the next record has the next offset.

mod marks;
mod metadata;
mod offset_set;
mod topic_tag;

pub use marks::{Marks, Pause};
pub use metadata::{MAX_METADATA_BYTES, MetadataError};
pub use offset_set::OffsetSet;
pub use topic_tag::TopicTag;

use crate::config::Order;
use crate::scheduler::OrderingKey;
use metadata::{Head, Progress};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

/// How many keys with unfinished records fit into the metadata of an offset commit, wherever their records are.
pub const MAX_KEYS: usize = 400;
/// A range of this many records takes so little space that it is no reason to list their keys.
const LONG_RANGE: usize = 64;

/// A record that was read and is not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OpenRecord {
    key: OrderingKey,
    time: i64,
    /// The offset after the previous record. The offsets from there up to this record have none.
    from: i64,
}

/// Progress of one partition, from its assignment to its revocation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger {
    pub marks: Marks,
    order: Order,
    /// A tag derived from the topic's id; `None` until the id is known. It is used to detect committed offsets that
    /// belong to a deleted topic of the same name.
    topic: Option<TopicTag>,
    /// The records that were read and are not finished, by offset.
    open: BTreeMap<i64, OpenRecord>,
    /// The offsets of the unfinished records, grouped by key.
    by_key: HashMap<OrderingKey, BTreeSet<i64>>,
    /// How far the partition's former owner had read. It finished all records below this offset, except those that
    /// `inherited` and `inherited_offsets` mark as unfinished.
    inherited_end: i64,
    /// For each record key with records that the partition's former owner left unfinished, the offset of the first such
    /// record.
    inherited: HashMap<OrderingKey, i64>,
    inherited_offsets: OffsetSet,
    /// The number of failed deliveries of each unfinished record, by offset. It includes the counts that the
    /// partition's previous consumer saved in its offset commit.
    attempts: BTreeMap<i64, u32>,
    /// The next offset to read. All records below it have been registered with `take`.
    next: i64,
    /// Offset, time and size of the record that was read last.
    last_read: Option<(i64, i64, usize)>,
}

impl Ledger {
    /// A ledger in which all records below `offset` are finished, and no later record has been read.
    pub fn new(offset: i64, order: Order) -> Self {
        Self {
            order,
            next: offset,
            ..Self::default()
        }
    }

    /// Restores a ledger from a committed offset and its metadata. Fails if the metadata is damaged, comes from another
    /// program, or was written for a different offset or `source.order`.
    pub fn restore(offset: i64, order: Order, metadata: &str) -> Result<Self, MetadataError> {
        let rest = TopicTag::split(metadata).map_or(metadata, |(rest, _)| rest);
        let progress = metadata::decode(offset, order, rest.split(',').next().unwrap_or(rest))?;
        let mut ledger = Self {
            inherited_end: progress.end,
            inherited_offsets: progress.offsets,
            ..Self::without_progress(offset, order, metadata)
        };
        for Head { offset, key, attempts } in progress.heads {
            match key {
                // This record is in the queue of those without a key now, but later ones may be finished.
                OrderingKey::Single(_) if order == Order::Key => {
                    ledger.inherited_offsets.insert(offset..offset.saturating_add(1));
                }
                key => drop(ledger.inherited.insert(key, offset)),
            }
            ledger.attempts.extend((attempts > 0).then_some((offset, attempts)));
        }
        Ok(ledger)
    }

    /// Like [`Ledger::new`], but with the topic and the marks in `metadata`, which do not depend on the offset.
    pub fn without_progress(offset: i64, order: Order, metadata: &str) -> Self {
        let (rest, topic) = TopicTag::split(metadata).unzip();
        Self {
            marks: Marks::inherited(rest.unwrap_or(metadata)),
            topic,
            ..Self::new(offset, order)
        }
    }

    /// Records that the ledger's offsets belong to `topic`. Returns false, and changes nothing, if they already belong
    /// to a deleted topic of the same name.
    pub fn bind(&mut self, topic: TopicTag) -> bool {
        let valid = !self.topic.is_some_and(|former| topic.replaces(former));
        if valid {
            self.topic = Some(topic);
        }
        valid
    }

    /// Returns an empty ledger that starts at `offset`. The new ledger inherits the topic id, which is needed to detect
    /// that `offset` belongs to a deleted topic. If `offset` is 0, the id is cleared, because 0 is valid in any topic.
    pub fn restarted_at(&self, offset: i64) -> Self {
        Self {
            marks: self.marks,
            topic: self.topic.filter(|_| offset > 0),
            ..Self::new(offset, self.order)
        }
    }

    /// Registers the record at `offset` as read and unfinished, and returns the key by which its delivery is ordered.
    /// `time` is its timestamp, in milliseconds since 1970. Returns `None` if the record is already finished or
    /// registered. Records must come in offset order.
    pub fn take(&mut self, offset: i64, key: Option<&[u8]>, time: i64) -> Option<OrderingKey> {
        if offset < self.next {
            return None;
        }
        let key = OrderingKey::of(self.order, offset, key.map(crc_fast::crc32_iscsi));
        let is_new = offset >= self.inherited_end
            || self.inherited.get(&key).is_some_and(|from| offset >= *from)
            || self.inherited_offsets.contains(offset);
        if is_new {
            let from = self.next;
            self.open.insert(offset, OpenRecord { key, time, from });
            self.by_key.entry(key).or_default().insert(offset);
        }
        self.advance(offset + 1);
        is_new.then_some(key)
    }

    /// Moves the read position forward to `offset`. This skips offsets without a deliverable record, such as those of
    /// aborted records and transaction markers.
    pub fn advance(&mut self, offset: i64) {
        self.next = self.next.max(offset);
        if self.next >= self.inherited_end && self.inherited_end > 0 {
            self.inherited_end = 0;
            self.inherited.clear();
            self.inherited_offsets = OffsetSet::default();
            // The counts of failed attempts were restored from an offset commit, and may include records that
            // compaction or retention has deleted since. Keep only the counts of records that this process has read and
            // not finished.
            self.attempts.retain(|offset, _| self.open.contains_key(offset));
        }
    }

    /// Notes that a record was read, and returns whether it equals the previous record. librdkafka repeats a record if
    /// a rebalance pauses the partition while the record is being returned. Such a repeat must not be mistaken for a
    /// truncated log.
    pub fn repeats(&mut self, offset: i64, time: i64, size: usize) -> bool {
        self.last_read.replace((offset, time, size)) == self.last_read
    }

    /// Checks the `offset` of a fetched record for log truncation. If the ledger has already read past `offset`, the
    /// log was truncated, and the result is the offset from which to read again. Otherwise returns `None`.
    pub fn rewound(&self, offset: i64) -> Option<i64> {
        (offset < self.next).then(|| offset.min(self.frontier()))
    }

    /// Marks the record at `offset` as finished. Does nothing if it was not read, or is already finished.
    pub fn finish(&mut self, offset: i64) {
        let Some(OpenRecord { key, .. }) = self.open.remove(&offset) else {
            return;
        };
        self.attempts.remove(&offset);
        if let Some(offsets) = self.by_key.get_mut(&key)
            && offsets.remove(&offset)
            && offsets.is_empty()
        {
            self.by_key.remove(&key);
        }
    }

    /// Counts a failed attempt to deliver the record at `offset`, and returns the record's total of failed attempts.
    /// The total includes the attempts of consumers that owned the partition earlier.
    pub fn fail(&mut self, offset: i64) -> u32 {
        if !self.open.contains_key(&offset) {
            return 0;
        }
        let attempts = self.attempts.entry(offset).or_default();
        *attempts = attempts.saturating_add(1);
        *attempts
    }

    /// Failed attempts of the record at `offset`.
    pub fn attempts(&self, offset: i64) -> u32 {
        self.attempts.get(&offset).copied().unwrap_or(0)
    }

    /// The offset to commit: every record below it is finished.
    pub fn frontier(&self) -> i64 {
        self.open.first_key_value().map_or(self.next, |(offset, _)| *offset)
    }

    /// The next offset to read. All records below it have been registered with `take`.
    pub fn next(&self) -> i64 {
        self.next
    }

    /// The metadata to commit with [`Ledger::frontier`]: at most [`MAX_METADATA_BYTES`] ASCII characters. It may be
    /// empty.
    pub fn metadata(&self) -> String {
        let frontier = self.frontier();
        let end = self.next.max(self.inherited_end);
        // Try to list all keys, then only those with scattered records, then none.
        let choices: [&dyn Fn() -> Option<Progress>; 3] = [
            &|| (self.keys() <= MAX_KEYS).then(|| self.progress(self.by_key.keys().copied().collect())),
            &|| Some(self.progress(self.scattered_keys())),
            &|| Some(self.progress(BTreeSet::new())),
        ];
        let mut best = (frontier, String::new());
        for progress in choices.iter().filter_map(|choice| choice()) {
            let encoded = metadata::encode(frontier, self.order, &progress);
            if encoded.0 > best.0 {
                best = encoded;
            }
            if best.0 == end {
                break;
            }
        }
        let text = format!("{}{}", best.1, self.marks);
        let prefix = if text.is_empty() { "" } else { metadata::PREFIX };
        let tag = self.topic.map(|tag| tag.to_string()).unwrap_or_default();
        format!("{prefix}{text}{tag}")
    }

    /// The progress, with the keys in `listed` as heads, and the other unfinished records as offsets.
    fn progress(&self, listed: BTreeSet<OrderingKey>) -> Progress {
        let open = (listed.iter()).filter_map(|key| Some((*self.by_key.get(key)?.first()?, *key)));
        // Keep what the partition's previous consumer left unfinished, because this process may not have read it yet.
        let unread = self.inherited.iter().filter_map(|(key, from)| match key {
            _ if listed.contains(key) => None,
            OrderingKey::Single(offset) if *offset < self.next => None,
            _ => Some((self.next.max(*from), *key)),
        });
        let head = |(offset, key)| Head {
            offset,
            key,
            attempts: self.attempts(offset),
        };
        let mut offsets = OffsetSet::default();
        (self.inherited_offsets.ranges(self.next)).for_each(|range| offsets.insert(range));
        if listed.len() < self.keys() {
            let is_needed = |range: &Range<i64>| self.open.range(range.clone()).any(|(_, r)| !listed.contains(&r.key));
            (self.open_ranges().into_iter().filter(is_needed)).for_each(|range| offsets.insert(range));
        }
        Progress {
            end: self.next.max(self.inherited_end),
            heads: open.chain(unread).map(head).collect(),
            offsets,
        }
    }

    /// The ranges of offsets that have unfinished records, and no finished one.
    fn open_ranges(&self) -> Vec<Range<i64>> {
        let mut ranges: Vec<Range<i64>> = Vec::new();
        for (offset, record) in &self.open {
            match ranges.last_mut() {
                Some(last) if last.end == record.from => last.end = offset + 1,
                _ => ranges.push(*offset..offset + 1),
            }
        }
        ranges
    }

    /// The keys that are worth listing: those with failed attempts, and those whose records take more space as offsets.
    fn scattered_keys(&self) -> BTreeSet<OrderingKey> {
        // The cost of a range is shared by its records. A listed key takes the space of about two ranges.
        let mut costs: HashMap<OrderingKey, usize> = HashMap::new();
        for range in self.open_ranges() {
            let records = self.open.range(range).take(LONG_RANGE + 1);
            let cost = LONG_RANGE / records.clone().count();
            records.for_each(|(_, record)| *costs.entry(record.key).or_default() += cost);
        }
        let scattered = costs.into_iter().filter(|(_, cost)| *cost > 2 * LONG_RANGE);
        let failed = self.attempts.keys().filter_map(|offset| self.open.get(offset));
        (scattered.map(|(key, _)| key).chain(failed.map(|record| record.key))).collect()
    }

    /// How many keys have unfinished records.
    pub fn keys(&self) -> usize {
        self.by_key.len()
    }

    /// The timestamp of the first unfinished record, in milliseconds since 1970.
    pub fn oldest(&self) -> Option<i64> {
        self.open.first_key_value().map(|(_, record)| record.time)
    }

    /// How many records were read and are not finished.
    pub fn open(&self) -> usize {
        self.open.len()
    }

    /// The number of offsets from the first unfinished record to the next offset to read.
    pub fn gap(&self) -> i64 {
        self.next - self.frontier()
    }
}

#[cfg(test)]
mod tests;
