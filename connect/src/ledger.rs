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

/// How many keys with unfinished records fit into a commit's metadata. With more keys, finished records may be
/// delivered again.
pub const MAX_KEYS: usize = 400;

/// Progress of one partition, from its assignment to its revocation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger {
    order: Order,
    /// The topic that the offsets belong to, once it is known.
    topic: Option<TopicTag>,
    /// Offsets that were taken and are not finished, with the keys and times of their records.
    open: BTreeMap<i64, (OrderingKey, i64)>,
    /// The offsets in `open`, grouped by key.
    by_key: HashMap<OrderingKey, BTreeSet<i64>>,
    /// A former owner has finished the records below this offset, except the `inherited` ones.
    inherited_end: i64,
    /// The offset from which the former owner left each key unfinished.
    inherited: HashMap<OrderingKey, i64>,
    /// The number of failed attempts for each open offset, and for offsets that a former owner tried.
    attempts: BTreeMap<i64, u32>,
    /// All records below this offset were taken.
    next: i64,
    /// Offset, time and size of the record that was read last.
    last_read: Option<(i64, i64, usize)>,
}

impl Ledger {
    /// A ledger that begins at `offset`, with nothing known beyond it.
    pub fn new(offset: i64, order: Order) -> Self {
        Self {
            order,
            next: offset,
            ..Self::default()
        }
    }

    /// Restores a ledger from a committed offset and its metadata. Fails unless a ledger wrote the metadata for this
    /// offset and order.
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

    /// Binds the ledger to `topic`. Returns false, and changes nothing, if its offsets belong to a deleted topic of the
    /// same name.
    pub fn bind(&mut self, topic: TopicTag) -> bool {
        let valid = !self.topic.is_some_and(|former| topic.replaces(former));
        if valid {
            self.topic = Some(topic);
        }
        valid
    }

    /// A ledger that begins again at `offset`. It stays bound to its topic, except at 0, which is valid in any topic.
    pub fn restarted_at(&self, offset: i64) -> Self {
        Self {
            topic: self.topic.filter(|_| offset > 0),
            ..Self::new(offset, self.order)
        }
    }

    /// Takes the record at `offset`, written at `time` (milliseconds since 1970), and returns its ordering key. Returns
    /// `None` if it is finished already, or was taken before. Records must come in the order of their offsets.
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

    /// Notes that no record below `offset` is left to take. Aborted records and transaction markers have offsets, too.
    pub fn advance(&mut self, offset: i64) {
        self.next = self.next.max(offset);
        if self.next >= self.inherited_end && !self.inherited.is_empty() {
            self.inherited.clear();
            // Records that the former owner tried may be gone from the log.
            self.attempts.retain(|offset, _| self.open.contains_key(offset));
        }
    }

    /// Notes that a record was read, and returns whether it equals the previous record. librdkafka repeats a record if
    /// a rebalance pauses the partition while the record is being returned. Such a repeat must not be mistaken for a
    /// truncated log.
    pub fn repeats(&mut self, offset: i64, time: i64, size: usize) -> bool {
        self.last_read.replace((offset, time, size)) == self.last_read
    }

    /// Detects a truncated log: if `offset` was already passed, returns the offset from which to read again. `None` if
    /// `offset` is new.
    pub fn rewound(&self, offset: i64) -> Option<i64> {
        (offset < self.next).then(|| offset.min(self.frontier()))
    }

    /// Finishes the record at `offset`. An offset that is not open is ignored.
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

    /// Counts a failed attempt, and returns how many there were. Former owners' attempts count, too.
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

    /// All records below this offset were taken.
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
        // An inherited key may have more records among those that were not read again yet.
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

    /// When the record at the frontier was written, in milliseconds since 1970.
    pub fn oldest(&self) -> Option<i64> {
        self.open.first_key_value().map(|(_, (_, time))| *time)
    }

    /// How many records were taken and are not finished.
    pub fn open(&self) -> usize {
        self.open.len()
    }

    /// How far taken records reach beyond the frontier, in offsets.
    pub fn gap(&self) -> i64 {
        self.next - self.frontier()
    }
}

#[cfg(test)]
mod tests;
