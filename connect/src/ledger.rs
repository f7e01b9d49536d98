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
//! The ledger is pure: no clock, no I/O. Offsets have gaps (compaction, transaction markers), so it never assumes that
//! the next record has the next offset.

mod metadata;
mod topic_tag;

pub use metadata::{MAX_METADATA_BYTES, MetadataError};
pub use topic_tag::TopicTag;

use crate::config::Order;
use crate::scheduler::OrderingKey;
use metadata::{Head, Progress};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// How many keys with unfinished records fit into the metadata of an offset commit. If there are more such keys, the
/// partition's next owner may deliver finished records again.
pub const MAX_KEYS: usize = 400;

/// Progress of one partition, from its assignment to its revocation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger {
    order: Order,
    /// A tag derived from the topic's id; `None` until the id is known. It is used to detect committed offsets that
    /// belong to a deleted topic of the same name.
    topic: Option<TopicTag>,
    /// The records that were read and are not finished: for each offset, the record's key and timestamp.
    open: BTreeMap<i64, (OrderingKey, i64)>,
    /// The offsets of the unfinished records, grouped by key.
    by_key: HashMap<OrderingKey, BTreeSet<i64>>,
    /// How far the partition's former owner had read. It finished all records below this offset, except those that
    /// `inherited` marks as unfinished.
    inherited_end: i64,
    /// For each record key with records that the partition's former owner left unfinished, the offset of the first such
    /// record.
    inherited: HashMap<OrderingKey, i64>,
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
        let (rest, topic) = TopicTag::split(metadata).unzip();
        let Progress { end, heads } = metadata::decode(offset, order, rest.unwrap_or(metadata))?;
        let failed = heads.iter().filter(|head| head.attempts > 0);
        Ok(Self {
            topic,
            inherited_end: end,
            inherited: heads.iter().map(|head| (head.key, head.offset)).collect(),
            attempts: failed.map(|head| (head.offset, head.attempts)).collect(),
            ..Self::new(offset, order)
        })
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
        let is_new = offset >= self.inherited_end || self.inherited.get(&key).is_some_and(|from| offset >= *from);
        if is_new {
            self.open.insert(offset, (key, time));
            self.by_key.entry(key).or_default().insert(offset);
        }
        self.advance(offset + 1);
        is_new.then_some(key)
    }

    /// Moves the read position forward to `offset`. This skips offsets without a deliverable record, such as those of
    /// aborted records and transaction markers.
    pub fn advance(&mut self, offset: i64) {
        self.next = self.next.max(offset);
        if self.next >= self.inherited_end && !self.inherited.is_empty() {
            self.inherited.clear();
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
        let Some((key, _)) = self.open.remove(&offset) else {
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
        let open = self
            .by_key
            .iter()
            .filter_map(|(key, offsets)| Some((*offsets.first()?, *key)));
        // Keep listing the keys that the partition's previous consumer left unfinished, because this process may not
        // have read their records yet.
        let unread = self.inherited.iter().filter_map(|(key, from)| match key {
            _ if self.by_key.contains_key(key) => None,
            OrderingKey::Single(offset) if *offset < self.next => None,
            _ => Some((self.next.max(*from), *key)),
        });
        let head = |(offset, key)| Head {
            offset,
            key,
            attempts: self.attempts(offset),
        };
        let progress = Progress {
            end: self.next.max(self.inherited_end),
            heads: open.chain(unread).map(head).collect(),
        };
        let tag = self.topic.map(|tag| tag.to_string()).unwrap_or_default();
        metadata::encode(self.frontier(), self.order, &progress) + &tag
    }

    /// How many keys have unfinished records.
    pub fn keys(&self) -> usize {
        self.by_key.len()
    }

    /// The timestamp of the first unfinished record, in milliseconds since 1970.
    pub fn oldest(&self) -> Option<i64> {
        self.open.first_key_value().map(|(_, (_, time))| *time)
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
