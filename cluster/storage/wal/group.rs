//! A handle to one Raft group's part of the write-ahead log.

use super::format::{self, EncodedEntry, RECORD_HEADER_LEN};
use super::memory_log::{MemoryLog, SharedLog};
use super::queue::{Job, LogOperation};
use super::read::read_bodies;
use super::{Entry, GroupLogState, LogId, OnDurable, Vote, WalError, WalShared};
use crate::ids::RangeId;
use crate::machine::{Payload, StoredParts};
use std::io;
use std::sync::Arc;

/// A handle to one range's part of the write-ahead log. Cheap to clone.
#[derive(Clone)]
pub struct GroupLog {
    id: RangeId,
    log: SharedLog,
    shared: Arc<WalShared>,
}

impl GroupLog {
    pub(super) fn new(id: RangeId, log: SharedLog, shared: Arc<WalShared>) -> Self {
        Self { id, log, shared }
    }

    pub fn id(&self) -> RangeId {
        self.id
    }

    pub fn state(&self) -> GroupLogState {
        self.log.lock().state
    }

    /// Appends entries. They can be read when this returns, and `done` is called when they are durable. Their indexes
    /// must continue the log, but an empty log may begin at any index. Entries are written in the order of the calls.
    pub fn append(&self, entries: Vec<Entry>, done: OnDurable) -> Result<(), WalError> {
        self.queue_entries(entries, done)?;
        self.shared.wake.notify_one();
        Ok(())
    }

    fn queue_entries(&self, entries: Vec<Entry>, done: OnDurable) -> Result<(), WalError> {
        let encoded: Option<Vec<_>> = entries.into_iter().map(EncodedEntry::new).collect();
        let Some(encoded) = encoded else {
            return Err(WalError::Invalid("an entry is too long"));
        };
        let mut log = self.log.lock();
        let next = match (log.state.last, encoded.first()) {
            (None, Some(first)) => first.id.index,
            _ => log.state.next(),
        };
        if !encoded
            .iter()
            .map(|entry| entry.id.index)
            .eq(next..next + encoded.len() as u64)
        {
            return Err(WalError::Invalid("entries must be consecutive"));
        }
        encoded.iter().for_each(|entry| log.append(entry));
        self.queue(&log, LogOperation::Append(encoded), Some(done));
        Ok(())
    }

    /// Queues an operation that has already taken effect in `log`. The caller holds the lock of `log`, so that
    /// operations enter the queue in the order in which they took effect.
    fn queue(&self, log: &MemoryLog, operation: LogOperation, done: Option<OnDurable>) {
        self.shared.push(Job {
            group: self.id,
            log: self.log.clone(),
            state: log.state,
            operation,
            done,
        });
    }

    /// Saves a vote. `done` is called when it is durable.
    pub fn save_vote(&self, vote: Vote, done: OnDurable) {
        let mut log = self.log.lock();
        log.state.vote = Some(vote);
        self.queue(&log, LogOperation::SaveState, Some(done));
        self.shared.wake.notify_one();
    }

    /// Notes the last committed entry. The commit index never moves backwards. It reaches the disk only with the next
    /// write of the Raft group's state, so a restart may bring back an older value.
    pub fn save_committed(&self, committed: Option<LogId>) {
        let mut log = self.log.lock();
        if log.state.committed.map(|known| known.index) < committed.map(|new| new.index) {
            log.has_new_commit = true;
            log.state.committed = committed;
        }
    }

    /// Queues a write of the group's state if the commit index has advanced since the last call.
    pub(super) fn write_new_commit(&self) {
        let mut log = self.log.lock();
        if std::mem::take(&mut log.has_new_commit) {
            self.queue(&log, LogOperation::SaveState, None);
            self.shared.wake.notify_one();
        }
    }

    /// Writes the commit index to disk. `done` is called when the commit index and all appended entries are durable.
    pub fn sync_committed(&self, done: OnDurable) {
        self.queue(&self.log.lock(), LogOperation::SaveState, Some(done));
        self.shared.wake.notify_one();
    }

    /// Drops entries from index `from` on. `done` is called when that is durable.
    pub fn truncate(&self, from: u64, done: OnDurable) {
        let mut log = self.log.lock();
        log.truncate(from);
        self.queue(&log, LogOperation::Truncate(from), Some(done));
        self.shared.wake.notify_one();
    }

    /// Purges entries up to `upto`, inclusive. Also writes the commit index to disk.
    pub fn purge(&self, upto: LogId) {
        let mut log = self.log.lock();
        log.purge(upto);
        self.queue(&log, LogOperation::SaveState, None);
        self.shared.wake.notify_one();
    }

    /// Reports that entries before index `next` were applied, so that they can leave the cache.
    pub fn applied(&self, next: u64) {
        self.log.lock().applied(next, self.shared.config.cache_bytes);
    }

    /// Deletes the group with its entries and votes. `done` is called when that is durable.
    pub fn remove(&self, done: OnDurable) {
        let mut log = self.log.lock();
        *log = MemoryLog::default();
        self.shared.groups.write().remove(&self.id);
        self.queue(&log, LogOperation::DeleteGroup, Some(done));
        self.shared.wake.notify_one();
    }

    /// Term of the entry at `index`, if the log has it.
    pub fn term(&self, index: u64) -> Option<u64> {
        let log = self.log.lock();
        let record = log.records_from(index).next()?;
        (record.id.index == index).then_some(record.id.term)
    }

    /// Whether a command contains a record batch that is large enough to become an extent.
    pub fn has_large_parts(&self, command: &Payload) -> bool {
        let min = self.shared.config.extent_bytes;
        command.parts.iter().any(|part| part.len() >= min)
    }

    /// Where in the WAL the payload parts (record batches) of `command` are stored. `command` must be the entry at
    /// `index`. Waits until that entry is durable. `None` if the log does not have the entry, or if its file takes no
    /// extents.
    pub async fn locate(&self, index: u64, command: &Payload) -> Option<StoredParts> {
        loop {
            let synced = self.shared.synced.notified();
            let record = self.log.lock().records_from(index).next().copied();
            let record = record.filter(|record| record.id.index == index)?;
            if record.is_written() {
                if !self.shared.segments.get(record.seq).ok()?.takes_extents() {
                    return None;
                }
                // The command's record batches come last in the WAL record's body. Subtracting their total size from
                // the body's length thus gives the position of the first batch.
                let before = record.len.checked_sub((command.size() - command.head.len()) as u32)?;
                return Some(StoredParts {
                    segment: record.seq,
                    position: record.offset + RECORD_HEADER_LEN as u32 + before,
                });
            }
            synced.await;
        }
    }

    /// The index of the oldest entry that a purge should keep, given two limits. The kept entries total at most `bytes`
    /// bytes, and all lie within the newest `span` bytes of the node's WAL. `span` is rounded up to whole segments.
    pub fn first_index_to_keep(&self, bytes: u64, span: u64) -> u64 {
        let segments = span.div_ceil(self.shared.config.segment_bytes);
        let oldest = self.shared.segments.newest().saturating_sub(segments);
        let log = self.log.lock();
        let mut sum = 0;
        let last = log.records_from(0).rev().take_while(|record| {
            sum += u64::from(record.len);
            sum <= bytes && (!record.is_written() || record.seq >= oldest)
        });
        log.state.next() - last.count() as u64
    }

    /// The index of the last entry that is stored in segment `seq` or in an earlier segment.
    pub fn last_up_to_segment(&self, seq: u64) -> Option<u64> {
        let log = self.log.lock();
        let last = log
            .records_from(0)
            .rfind(|record| record.is_written() && record.seq <= seq);
        last.map(|record| record.id.index)
    }

    /// Whether the entry at `index` has been applied, according to the calls of [`Self::applied`].
    pub fn is_applied(&self, index: u64) -> bool {
        index < self.log.lock().applied
    }

    /// Total bytes of the entries from index `from` on.
    pub fn bytes_from(&self, from: u64) -> u64 {
        let log = self.log.lock();
        log.records_from(from).map(|record| u64::from(record.len)).sum()
    }

    /// The last entry of each term between `from` and `to`, both inclusive.
    pub fn term_ends(&self, from: u64, to: u64) -> Vec<LogId> {
        let log = self.log.lock();
        let mut ends: Vec<LogId> = Vec::new();
        for record in log.records_from(from).take_while(|record| record.id.index <= to) {
            match ends.last_mut() {
                Some(last) if last.term == record.id.term => *last = record.id,
                _ => ends.push(record.id),
            }
        }
        ends
    }

    /// Reads entries from `from` to `to` (exclusive), as far as the log has them. Stops once `limit` bytes are reached,
    /// but returns at least one entry. Cached entries need no disk access.
    pub fn read(&self, from: u64, to: u64, limit: usize) -> io::Result<Vec<Entry>> {
        let (stored, cached) = self.log.lock().find(from, to, limit, &self.shared.segments)?;
        if stored.is_empty() {
            return Ok(cached);
        }
        let mut entries = Vec::with_capacity(stored.len() + cached.len());
        for (entry, body) in stored.iter().zip(read_bodies(&self.shared.segments, self.id, &stored)?) {
            let decoded = format::decode_entry(&body).filter(|decoded| decoded.id == entry.record.id);
            entries.push(decoded.ok_or_else(|| entry.damaged())?);
        }
        entries.extend(cached);
        Ok(entries)
    }

    /// Whether `read` from this index needs no disk access.
    pub fn is_cached(&self, from: u64) -> bool {
        from >= self.log.lock().first_cached()
    }
}
