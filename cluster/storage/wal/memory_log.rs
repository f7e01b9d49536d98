//! The log of one Raft group in memory: where each entry is on disk, and the most recent entries themselves.

use super::format::EncodedEntry;
use super::read::StoredEntry;
use super::segment::Segments;
use super::{Body, Entry, GroupLogState, LogId, WalError};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// A Raft group's in-memory log, shared by the group's `GroupLog` handles and the writer thread.
pub(super) type SharedLog = Arc<Mutex<MemoryLog>>;

/// Where an entry is stored in the write-ahead log. The entry is identified by its log id (term and index), which Raft
/// never gives to two different entries.
#[derive(Clone, Copy)]
pub(super) struct EntryRecord {
    pub id: LogId,
    /// The sequence number of the write-ahead log segment that holds the entry. 0 until the entry is written.
    pub seq: u64,
    /// The WAL record's byte position in its segment.
    pub offset: u32,
    /// The length of the record's body, in bytes.
    pub len: u32,
}

impl EntryRecord {
    pub fn is_written(&self) -> bool {
        self.seq > 0
    }
}

#[derive(Default)]
pub(super) struct MemoryLog {
    pub state: GroupLogState,
    /// The location of each entry, from index `state.first` on.
    records: VecDeque<EntryRecord>,
    /// The bodies of the most recent entries: a contiguous run that ends with the log's last entry.
    cache: VecDeque<Body>,
    cached_bytes: usize,
    /// Entries before this index have been applied.
    pub applied: u64,
    /// Whether the commit index has advanced since the last call of
    /// [`Wal::write_commit_indexes`](super::Wal::write_commit_indexes).
    pub has_new_commit: bool,
}

impl MemoryLog {
    pub fn recovered(state: GroupLogState, records: VecDeque<EntryRecord>) -> Self {
        Self {
            state,
            records,
            ..Self::default()
        }
    }

    /// Appends an entry whose index continues the log.
    pub fn append(&mut self, entry: &EncodedEntry) {
        self.state.append(entry.id);
        self.records.push_back(EntryRecord {
            id: entry.id,
            seq: 0,
            offset: 0,
            len: entry.len,
        });
        self.cached_bytes += entry.body.size();
        self.cache.push_back(entry.body.clone());
        self.assert_consistent();
    }

    /// Drops entries from index `from` on.
    pub fn truncate(&mut self, from: u64) {
        while self.records.back().is_some_and(|record| record.id.index >= from) {
            self.records.pop_back();
            if let Some(body) = self.cache.pop_back() {
                self.cached_bytes -= body.size();
            }
        }
        self.state.last = self.records.back().map(|record| record.id).or(self.state.purged);
        self.assert_consistent();
    }

    /// Drops entries up to `upto`, inclusive. `upto` may lie beyond the end of the log.
    pub fn purge(&mut self, upto: LogId) {
        self.state.purged = self.state.purged.max(Some(upto));
        self.state.first = self.state.first.max(upto.index + 1);
        while self.records.front().is_some_and(|record| record.id.index <= upto.index) {
            self.records.pop_front();
        }
        if self.records.is_empty() {
            self.state.last = self.state.purged;
        }
        while self.cache.len() > self.records.len() {
            self.drop_first_cached();
        }
        self.assert_consistent();
    }

    /// Asserts that each index from the first to the last has exactly one `EntryRecord`, and that the cached entries
    /// are the last ones of the log.
    fn assert_consistent(&self) {
        let ends = self.records.front().zip(self.records.back());
        let are_all = ends.is_none_or(|(first, last)| {
            let count = last.id.index + 1 - first.id.index;
            (first.id.index, Some(last.id), count) == (self.state.first, self.state.last, self.records.len() as u64)
        });
        assert!(
            are_all && self.cache.len() <= self.records.len(),
            "the entries contradict {:?}",
            self.state
        );
    }

    /// Reports that entries before index `next` were applied, so that they can leave the cache.
    pub fn applied(&mut self, next: u64, cache_bytes: usize) {
        self.applied = self.applied.max(next);
        self.shrink_cache(cache_bytes);
    }

    /// Records where an entry is on disk, after it was written or was copied to a newer segment. Has no effect if the
    /// entry was dropped meanwhile.
    pub fn written(&mut self, record: EntryRecord, cache_bytes: usize) {
        if let Some(at) = record.id.index.checked_sub(self.state.first)
            && let Some(known) = self.records.get_mut(at as usize)
            && known.id == record.id
        {
            *known = record;
        }
        self.shrink_cache(cache_bytes);
    }

    /// Index of the first cached entry, or of the next one if the cache is empty.
    pub fn first_cached(&self) -> u64 {
        self.state.next() - self.cache.len() as u64
    }

    /// Evicts applied entries from the cache, and further entries while the cache exceeds `limit` bytes. An entry is
    /// evicted only once it can be read from disk.
    fn shrink_cache(&mut self, limit: usize) {
        while !self.cache.is_empty()
            && (self.first_cached() < self.applied || self.cached_bytes > limit)
            && self.records[self.records.len() - self.cache.len()].is_written()
        {
            self.drop_first_cached();
        }
    }

    fn drop_first_cached(&mut self) {
        if let Some(body) = self.cache.pop_front() {
            self.cached_bytes -= body.size();
        }
    }

    /// The locations on disk of the entries from index `from` on.
    pub fn records_from(&self, from: u64) -> impl DoubleEndedIterator<Item = &EntryRecord> {
        let skipped = from.saturating_sub(self.state.first).min(self.records.len() as u64);
        self.records.range(skipped as usize..)
    }

    /// Finds the entries from `from` to `to` (exclusive), until `limit` bytes are reached. Returns the entries that
    /// must be read from disk, and the cached entries that follow them.
    pub fn find(
        &self,
        from: u64,
        to: u64,
        limit: usize,
        segments: &Segments,
    ) -> Result<(Vec<StoredEntry>, Vec<Entry>), WalError> {
        let mut stored = Vec::new();
        let mut cached = Vec::new();
        let mut bytes = 0;
        for record in self.records_from(from).take_while(|record| record.id.index < to) {
            // An entry that is not cached can be read from disk, because entries stay cached until they are written.
            match record.id.index.checked_sub(self.first_cached()) {
                Some(at) => cached.push(Entry {
                    id: record.id,
                    body: self.cache[at as usize].clone(),
                }),
                None => stored.push(StoredEntry::new(record, segments)?),
            }
            bytes += record.len as usize;
            if bytes >= limit {
                break;
            }
        }
        Ok((stored, cached))
    }
}
