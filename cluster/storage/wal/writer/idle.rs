//! Copies the entries of idle Raft groups from the oldest segment of the write-ahead log to the current one. Otherwise
//! a group that rarely writes would keep old segments from being reused.

use super::Writer;
use crate::wal::format::RecordKind;
use crate::wal::memory_log::{EntryRecord, MemoryLog};
use crate::wal::read::{StoredEntry, read_bodies};
use std::io;

/// Idle Raft groups' entries are not copied out of the oldest segment if they total more bytes than this. Groups with
/// that much data were busy recently, so their next checkpoints will purge these entries anyway.
const MAX_COPY_BYTES: u64 = 1 << 20;
/// Once the write-ahead log has more than `OVERLONG * live_segments` segments, the entries of idle Raft groups are
/// copied out of the oldest segment even if they exceed `MAX_COPY_BYTES`. Such groups may lack a quorum, and so be
/// unable to purge their entries.
const OVERLONG: usize = 4;

impl Writer {
    /// If more than `live_segments` segments are in use, copies the entries of idle Raft groups out of the oldest
    /// segment, so that it can be released. Runs at most once for each new segment.
    pub(super) fn copy_idle_groups(&mut self) -> io::Result<()> {
        let before = std::mem::replace(&mut self.last_copy, self.tail.seq);
        if before == self.tail.seq || self.shared.segments.live_count() <= self.shared.config.live_segments {
            return Ok(());
        }
        let is_overlong = self.shared.segments.live_count() > OVERLONG * self.shared.config.live_segments;
        let oldest = self.oldest_needed();
        let busy_from = self.tail.seq - (self.tail.seq - oldest) / 2;
        let idle = self.groups.iter().filter(|(_, group)| group.last_append < busy_from);
        let holders = idle.filter(|(_, group)| group.segments.contains_key(&oldest));
        let holders: Vec<_> = holders
            .map(|(id, group)| (*id, group.log.clone(), group.state))
            .collect();
        let bytes_to_copy: u64 = holders.iter().map(|(_, log, _)| bytes_in(&log.lock(), oldest)).sum();
        if bytes_to_copy > MAX_COPY_BYTES && !is_overlong {
            return Ok(());
        }
        for (id, log, on_disk) in holders {
            let entries: Vec<StoredEntry> = {
                let log = log.lock();
                let is_same = (log.state.first, log.state.last) == (on_disk.first, on_disk.last);
                if !is_same || log.records_from(0).any(|record| !record.is_written()) {
                    // Skip this Raft group, because some changes of its log are not written yet. The entries to copy
                    // are chosen from the log in memory, which may already have dropped entries that recovery would
                    // still need.
                    continue;
                }
                let records = log.records_from(0).filter(|record| record.seq == oldest);
                let entries = records.map(|record| StoredEntry::new(record, &self.shared.segments));
                entries.collect::<Result<_, _>>()?
            };
            // Skip this Raft group if its entries can't be read. They need no copy: the failed read marks the
            // write-ahead log segment as damaged, which makes every Raft group purge its entries in that segment.
            let Ok(bodies) = read_bodies(&self.shared.segments, id, &entries) else {
                continue;
            };
            for (entry, body) in entries.iter().zip(bodies) {
                let offset = self.add_record(id, RecordKind::Moved, &body)?;
                let copy = EntryRecord {
                    seq: self.tail.seq,
                    offset,
                    ..entry.record
                };
                self.group(id, &log).add_entry(&copy);
                self.written.push((log.clone(), copy));
            }
            self.group(id, &log).segments.remove(&oldest);
            self.may_release = true;
            self.flush()?;
        }
        self.last_copy = self.tail.seq;
        Ok(())
    }
}

fn bytes_in(log: &MemoryLog, segment: u64) -> u64 {
    let records = log.records_from(0).filter(|record| record.seq == segment);
    records.map(|record| u64::from(record.len)).sum()
}
