//! Lookups by time: finds a batch by its timestamp or append time, and returns the append time of a given batch.

use super::append_clock::is_set_back;
use super::format::{FILE_HEADER, FileKind, IndexEntry, SegmentId};
use super::index;
use super::partition::{PartitionLog, is_older};
use super::scan::{BatchScanner, ScanError};
use super::segment::SegmentTimes;
use super::{Offset, ReadError};
use std::io;
use std::ops::Range;
use std::time::Duration;
use storage::fs::is_shortage;
use storage::planted::{self, Bug};

/// A placeholder for an append time that was lost with a damaged index. It is also stored in indexes and sent to other
/// members. It is later than any real time, so it never makes a record expire.
pub const UNKNOWN_TIME: i64 = i64::MAX;

/// Looks up the append times of batches in ascending offset order. It caches the last result, so batches that share an
/// index entry need only one search.
pub(super) struct AppendTimes<'a> {
    log: &'a PartitionLog,
    /// The result of the last lookup: an append time, and the offset up to which (exclusive) the following batches
    /// share that time.
    known: (i64, Offset),
}

impl<'a> AppendTimes<'a> {
    pub fn new(log: &'a PartitionLog) -> Self {
        let known = (UNKNOWN_TIME, Offset::MIN);
        Self { log, known }
    }

    /// The append time of the batch that contains `offset`. If that batch was deleted, returns the time of the log's
    /// first batch.
    pub fn at(&mut self, offset: Offset) -> io::Result<i64> {
        if offset >= self.known.1 {
            let first = self.log.state.lock().stored_start();
            let found = self.log.append_time(offset.max(first)).map_err(io::Error::other)?;
            self.known = found.unwrap_or((UNKNOWN_TIME, offset));
        }
        Ok(self.known.0)
    }
}

impl PartitionLog {
    /// The base offset of the first batch whose largest timestamp is at least `timestamp`. The caller must search that
    /// batch for the exact record.
    pub fn batch_by_timestamp(&self, timestamp: i64) -> Result<Option<Offset>, ReadError> {
        self.between_rewrites(|| self.find_timestamp(timestamp))
    }

    fn find_timestamp(&self, timestamp: i64) -> Result<Option<Offset>, ReadError> {
        self.check_start()?;
        for (id, end, _) in self.segments() {
            let found = match self.times(id) {
                Ok(Some(times)) if times.max_timestamp >= timestamp => {
                    let from = self.state.lock().view(id.base);
                    let from = from.and_then(|view| self.search(&view, |entry| entry.max_before < timestamp).ok()?.0);
                    self.find(from.map_or(id.base, |entry| entry.offset), end, |max| max >= timestamp)
                }
                times => times.map(|_| None),
            };
            if let Some(found) = self.unless_removed(id, found)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Base offset of the first batch with the largest timestamp (ListOffsets -3, KIP-734).
    pub fn batch_with_max_timestamp(&self) -> Result<Option<Offset>, ReadError> {
        self.between_rewrites(|| self.find_max_timestamp())
    }

    fn find_max_timestamp(&self) -> Result<Option<Offset>, ReadError> {
        self.check_start()?;
        let log_start = self.log_start();
        let mut max = None;
        for (id, end, _) in self.segments() {
            let Some(times) = self.unless_removed(id, self.times(id))? else {
                continue;
            };
            if max.is_some_and(|max| times.max_timestamp <= max) {
                continue;
            }
            if id.base >= log_start {
                max = Some(times.max_timestamp);
                continue;
            }
            // Part of the segment is below the log start. The segment's largest timestamp may belong to a deleted
            // record, so scan the remaining batches.
            let scanned = self.find(log_start, end, |timestamp| {
                max = max.max(Some(timestamp));
                false
            });
            self.unless_removed(id, scanned)?;
        }
        max.map_or(Ok(None), |max| self.find_timestamp(max))
    }

    /// The first offset whose batch was appended at `append_ms` or later; `None` if all are older. Batches whose append
    /// time was lost count as later.
    pub fn offset_since(&self, append_ms: i64) -> Result<Option<Offset>, ReadError> {
        self.between_rewrites(|| self.find_append_time(append_ms))
    }

    fn find_append_time(&self, append_ms: i64) -> Result<Option<Offset>, ReadError> {
        self.check_start()?;
        let clock = self.clock();
        let log_start = self.log_start();
        for (id, end, _) in self.segments() {
            let times = self.unless_removed(id, self.times(id))?;
            let mut from = id.base.max(log_start);
            // Append times ascend only between two setbacks of the clock, so search each such span separately.
            let setbacks = clock.setbacks_within(from..end);
            let ends_late_enough = times.is_some_and(|times| times.last_append_ms >= append_ms);
            let span_ends = setbacks.map(|(first, _)| first).chain(ends_late_enough.then_some(end));
            for to in span_ends {
                if let Some(found) = self.find_in_ascending(from..to, append_ms)? {
                    return Ok(Some(found.max(self.log_start())));
                }
                from = to;
            }
        }
        Ok(None)
    }

    /// Like [`Self::offset_since`], for `offsets` that lie in one segment and have no setback of the clock between
    /// them. Each batch whose append time differs from the previous batch's has an index entry, so only the index is
    /// read.
    fn find_in_ascending(&self, offsets: Range<Offset>, append_ms: i64) -> Result<Option<Offset>, ReadError> {
        let Some(view) = self.state.lock().view(offsets.start).filter(|_| !offsets.is_empty()) else {
            return Ok(None);
        };
        let (first, _) = self.search(&view, |entry| entry.offset <= offsets.start)?;
        let (last, _) = self.search(&view, |entry| entry.offset < offsets.end)?;
        let Some((first, last)) = first.zip(last) else {
            return Ok(Some(offsets.start));
        };
        // Keep the last entry out of the binary search. It may belong to a filler, which has the time of the next
        // record, and so a time from after the setback.
        let is_before = |entry: &IndexEntry| {
            entry.offset < first.offset || entry.offset < last.offset && entry.append_ms < append_ms
        };
        let found = self.search(&view, is_before)?.1.unwrap_or(first);
        let is_late_enough = found.append_ms >= append_ms || self.try_append_ms(offsets.end - 1)? == Some(UNKNOWN_TIME);
        Ok(is_late_enough.then_some(found.offset.max(offsets.start)))
    }

    /// Append time of the batch that contains `offset`; [`UNKNOWN_TIME`] if a damaged index lost it. `None` outside of
    /// the log.
    pub fn try_append_ms(&self, offset: Offset) -> Result<Option<i64>, ReadError> {
        if offset < self.log_start() {
            return Ok(None);
        }
        Ok(self.append_time(offset)?.map(|(append_ms, _)| append_ms))
    }

    /// Like [`Self::try_append_ms`], but a shortage gives [`UNKNOWN_TIME`]. The result must therefore not be stored.
    pub fn append_ms(&self, offset: Offset) -> Option<i64> {
        self.try_append_ms(offset).unwrap_or(Some(UNKNOWN_TIME))
    }

    /// Like [`Self::try_append_ms`], but also works for deleted records that a hold keeps readable. Also returns an
    /// exclusive end offset: all batches from `offset` to that end have the same append time.
    fn append_time(&self, offset: Offset) -> Result<Option<(i64, Offset)>, ReadError> {
        self.between_rewrites(|| self.indexed_time(offset))
    }

    /// Looks up the append time of `offset` in the segment's index. Returns that time, and the offset at which it stops
    /// applying.
    ///
    /// An index entry's time applies to all batches up to the next entry. A closed segment's index ends with an entry
    /// that marks the segment's end. If such an index has no entry after `offset`, it was truncated, and the time is
    /// `UNKNOWN_TIME`. The active segment has no end marker, but its last entry can be trusted: recovery has checked
    /// its index against the checkpoint.
    fn indexed_time(&self, offset: Offset) -> Result<Option<(i64, Offset)>, ReadError> {
        let unknown = (UNKNOWN_TIME, offset + 1);
        let view = {
            let state = self.state.lock();
            if !(state.stored_start()..state.log_end).contains(&offset) {
                return Ok(None);
            }
            state.view(offset)
        };
        let Some(view) = view else { return Ok(Some(unknown)) };
        // Tell a batch's index entry from the end marker of a closed segment, whose time belongs to the preceding
        // batch. The search can find the end marker if `offset` belongs to the next segment, and that segment's file is
        // lost.
        let describes_batch = |entry: IndexEntry| entry.offset == offset && entry.position < view.end.0;
        Ok(Some(match self.search(&view, |entry| entry.offset <= offset)? {
            (Some(entry), Some(next)) => (entry.append_ms, next.offset),
            (Some(last), None) if !view.is_closed || describes_batch(last) => (last.append_ms, offset + 1),
            _ => unknown,
        }))
    }

    /// Whether all records of the segment `id` are certainly older than `age_ms`.
    pub(super) fn is_segment_older(&self, id: SegmentId, now_ms: i64, age_ms: u64) -> bool {
        let Some(latest_ms) = self.latest_append_ms(id) else {
            return false;
        };
        if !is_set_back(latest_ms, now_ms) {
            return is_older(latest_ms, now_ms, age_ms);
        }
        // The segment is from the future. Either the clock was ahead then, or it is behind now, so the time of day says
        // nothing about its age. Use the monotonic clock, or a clock that was once a year ahead would stop retention
        // for a year.
        let closed_at = self.state.lock().segment(id).and_then(|segment| segment.closed_at);
        closed_at.is_some_and(|at| at.elapsed() > Duration::from_millis(age_ms))
    }

    /// The end of the oldest segment, if one of its records is dated in the future. Retention by age then waits until
    /// this process has held the segment for the whole retention time.
    pub fn future_segment_end(&self, now_ms: i64) -> Option<Offset> {
        let (id, end, _) = *self.segments().first()?;
        is_set_back(self.latest_append_ms(id)?, now_ms).then_some(end)
    }

    /// An upper bound on the append times of the undeleted records in a segment; `None` if no bound is known.
    fn latest_append_ms(&self, id: SegmentId) -> Option<i64> {
        // If a damaged index has lost the segment's last time, the first later segment that has one gives the bound.
        let mut dated = id;
        loop {
            let last_ms = self.last_append_ms(dated)?;
            let state = self.state.lock();
            let at = state.segment_of(dated.base)?;
            if last_ms == UNKNOWN_TIME {
                dated = state.segments.get(at + 1)?.id();
                continue;
            }
            let offsets = id.base.max(state.log_start)..state.segment_end(at);
            let setbacks = state
                .clock
                .setbacks_within(offsets)
                .filter(|_| !planted::has(Bug::AgesByLastBatch));
            return Some(setbacks.map(|(_, before_ms)| before_ms).fold(last_ms, i64::max));
        }
    }

    /// Returns `found`, the result of a lookup in segment `id`. An error becomes `Ok(None)` if the segment was removed
    /// meanwhile.
    fn unless_removed<T>(&self, id: SegmentId, found: Result<Option<T>, ReadError>) -> Result<Option<T>, ReadError> {
        match found {
            Err(_) if self.state.lock().segment(id).is_none() => Ok(None),
            found => found,
        }
    }

    /// Fails if the segment file that should contain the log start is missing.
    fn check_start(&self) -> Result<(), ReadError> {
        let state = self.state.lock();
        if state.log_start < state.log_end && state.segment_of(state.log_start).is_none() {
            return Err(self.missing(state.log_start));
        }
        Ok(())
    }

    /// The base offset of the first batch in `at..to` whose largest timestamp satisfies `wanted`.
    fn find(
        &self,
        mut at: Offset,
        to: Offset,
        mut wanted: impl FnMut(i64) -> bool,
    ) -> Result<Option<Offset>, ReadError> {
        loop {
            let view = {
                let state = self.state.lock();
                at = at.max(state.log_start);
                if at >= to.min(state.log_end) {
                    return Ok(None);
                }
                if state.tail.first().is_some_and(|first| first <= at) {
                    let batches = state.tail.from(at).map(|tail| &tail.batch);
                    let mut batches = batches.take_while(|batch| batch.base_offset < to);
                    return Ok(batches
                        .find(|batch| wanted(batch.max_timestamp))
                        .map(|batch| batch.base_offset));
                }
                state.view(at).ok_or_else(|| self.missing(at))?
            };
            let file = self.open_segment(view.id)?;
            let mut scanner = BatchScanner::new(&*file, self.seek(&view), view.end);
            while let Some(batch) = scanner.next().map_err(|damage| self.damaged(view.id, damage))? {
                if batch.last >= at && wanted(batch.max_timestamp) {
                    return Ok(Some(batch.base));
                }
            }
            at = view.end.1;
        }
    }

    /// The append times and timestamps of a segment; `None` if the segment was removed. For a closed segment, the first
    /// call reads its index, and the result is cached.
    pub(super) fn times(&self, id: SegmentId) -> Result<Option<SegmentTimes>, ReadError> {
        let (view, end) = {
            let state = self.state.lock();
            let number = state.segment_of(id.base).filter(|n| state.segments[*n].id() == id);
            let (Some(number), Some(view)) = (number, state.view(id.base)) else {
                return Ok(None);
            };
            if let Some(times) = state.segments[number].times {
                return Ok(Some(times));
            }
            (view, state.segment_end(number))
        };
        let index = self.file(id, FileKind::Index);
        let last = view.indexed.checked_sub(1);
        let last = match last.map(|n| index::entry(&self.shared.files, index, n)) {
            Some(Err(error)) if is_shortage(&error) => return Err(ScanError::io(0, &error).in_file(index.name())),
            last => last.and_then(Result::ok),
        };
        // Take the segment's last append time from the index entry that marks the segment's end. In two cases, use the
        // first append time of the next existing segment instead, as an upper bound:
        //
        // * The index lacks that entry.
        // * The file of the directly following segment is lost. Its offsets then count as part of this segment, but its
        //   records are newer, and retention must not delete them too early.
        let closing = last.filter(|last| (last.position, last.offset) == (view.end.0, end));
        let last_append_ms = closing.map_or_else(|| self.try_append_ms(end), |last| Ok(Some(last.append_ms)))?;
        let last_append_ms = last_append_ms.unwrap_or(UNKNOWN_TIME);
        let last = last.unwrap_or(IndexEntry {
            offset: id.base,
            position: FILE_HEADER,
            append_ms: last_append_ms,
            max_before: i64::MIN,
        });
        let mut max_timestamp = last.max_before;
        if last.position < view.end.0 {
            let file = self.open_segment(id)?;
            let mut scanner = BatchScanner::new(&*file, (last.position, last.offset), view.end);
            while let Some(batch) = scanner.next().map_err(|damage| self.damaged(id, damage))? {
                max_timestamp = max_timestamp.max(batch.max_timestamp);
            }
        }
        let times = SegmentTimes {
            last_append_ms,
            max_timestamp,
        };
        if let Some(segment) = self.state.lock().segment(id) {
            segment.times.get_or_insert(times);
        }
        Ok(Some(times))
    }
}
