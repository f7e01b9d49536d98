//! Compaction: removes the records whose key has a newer record. A record without a key always stays.
//!
//! A log has three consecutive parts:
//!
//! 1. The compacted part, which has one record for each key.
//! 2. The dirty part, which is ready to be compacted.
//! 3. The segments that can't be compacted yet, because they are active, too young, or not covered by a checkpoint.
//!
//! A pass records the newest offset of each key in the dirty part. Then it rewrites the segments up to the end of that
//! part, oldest first, and merges small segments. If the table of keys fills up, the pass ends early, and a later pass
//! continues. Offsets never change.

use super::format::{CompactionMarks, SegmentId};
use super::partition::{PartitionLog, PartitionLogState, is_older};
use super::rewrite::{OnRead, RewriteError, RewriteResult, SegmentDraft};
use super::scan::check_crc;
use super::times::AppendTimes;
use super::{Offset, ReadError, StampedBatch};
use bytes::Bytes;
use record::{BatchHeader, BatchLimits, RecordReader, RecordView, filter_batch, split_batches, without_delete_horizon};
use std::borrow::Cow;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use storage::planted::{self, Bug};

/// Bytes per read.
const READ_BYTES: usize = 1 << 20;

/// Returns the key that the named field of a record's value stands for, if the record has such a field.
pub type FieldKey = fn(&RecordView<'_>, &BatchHeader, &str) -> Option<Vec<u8>>;

/// The settings of one compaction pass over a partition. Times are in milliseconds, and ages count from the append
/// time.
#[derive(Clone, Debug)]
pub struct Compaction {
    /// The current time, in milliseconds since the epoch.
    pub now_ms: i64,
    /// Segments that end after this offset are not compacted.
    pub up_to: Offset,
    /// Kafka's `min.cleanable.dirty.ratio`, 0 to 1: compaction is due once this share of the bytes is not yet
    /// compacted.
    pub min_dirty_ratio: f64,
    /// Segments that have a record younger than this are not compacted.
    pub min_lag_ms: u64,
    /// Compaction is due, whatever `min_dirty_ratio` says, if a record that is not yet compacted is older than this.
    pub max_lag_ms: Option<u64>,
    /// The delete horizon for tombstones that this pass compacts for the first time: the time from which they may be
    /// removed.
    pub delete_horizon_ms: i64,
    /// Only tombstones below this offset may be removed. Up to here, every replica is compacted, and the tombstones of
    /// the other replicas have expired ([`PartitionLog::expired_end`]). A later tombstone must stay, because another
    /// replica may still need it to learn of the deletion.
    pub compacted_everywhere: Offset,
    /// Segments are merged up to this size in bytes, and never beyond the maximum size of a segment.
    pub merge_bytes: Option<u64>,
    /// Time is divided into periods of this many milliseconds. Segments are merged only if their newest records fall
    /// into the same period. Otherwise old records could be merged with new ones again and again, and retention would
    /// never delete them.
    pub merge_ms: Option<u64>,
    /// Maximum number of distinct record keys that one compaction pass tracks in memory, at least 1.
    pub max_keys: usize,
    /// The field that is the key of a record without one, and the function that reads this field.
    pub key_field: Option<(String, FieldKey)>,
}

impl Compaction {
    fn key<'r>(&self, record: &RecordView<'r>, batch: &BatchHeader) -> Option<Cow<'r, [u8]>> {
        let field = || {
            let (name, read) = self.key_field.as_ref()?;
            read(record, batch, name).map(Cow::Owned)
        };
        record.key.map(Cow::Borrowed).or_else(field)
    }

    /// Whether the tombstone with this delete horizon and offset may be removed. The last record of a log always stays,
    /// so that consumers can reach the log end.
    fn removes(&self, (horizon_ms, offset): (i64, Offset), log_end: Offset) -> bool {
        horizon_ms <= self.now_ms && offset < self.compacted_everywhere.min(log_end - 1)
    }
}

/// A segment that may be rewritten.
struct Candidate {
    id: SegmentId,
    end: Offset,
    bytes: u64,
    has_removable_tombstone: bool,
}

/// The newest offset of each key. The table stores a 128-bit hash of each key, so that the size of keys does not
/// matter. The hash has a secret seed, so that no producer can make two keys collide.
#[derive(Default)]
struct KeyTable {
    seeds: [RandomState; 2],
    newest: HashMap<[u64; 2], Offset>,
}

impl KeyTable {
    fn hash(&self, key: &[u8]) -> [u64; 2] {
        self.seeds.each_ref().map(|seed| seed.hash_one(key))
    }

    /// Records the newest offset of a key. Returns `false` if the key is new and the table is full.
    fn insert(&mut self, key: &[u8], offset: Offset, max_keys: usize) -> bool {
        let hash = self.hash(key);
        let has_capacity = self.newest.len() < max_keys || self.newest.contains_key(&hash);
        if has_capacity && !(planted::has(Bug::KeepsOldest) && self.newest.contains_key(&hash)) {
            self.newest.insert(hash, offset);
        }
        has_capacity
    }

    fn is_newest(&self, key: &[u8], offset: Offset) -> bool {
        self.newest.get(&self.hash(key)).is_none_or(|newest| *newest == offset)
    }
}

impl PartitionLogState {
    pub(super) fn compacted_end(&self) -> Offset {
        let mut end = Offset(0);
        for (number, segment) in self.segments.iter().enumerate().skip(self.held_segments()) {
            end = segment.marks.compacted_end.max(end);
            // The compacted part of the log ends in the first segment that is not fully compacted. Ignore any compacted
            // segments after it. They can exist if a repair has brought obsolete records back into an earlier segment.
            if end < self.segment_end(number) {
                break;
            }
        }
        end
    }

    fn candidates(&self, rules: &Compaction) -> Vec<Candidate> {
        let closed = self.segments.iter().take_while(|segment| segment.closed);
        let candidates = closed
            .enumerate()
            .skip(self.held_segments())
            .map(|(n, segment)| Candidate {
                id: segment.id(),
                end: self.segment_end(n),
                bytes: segment.data_len(),
                has_removable_tombstone: segment
                    .marks
                    .tombstone
                    .is_some_and(|first| rules.removes(first, self.log_end)),
            });
        candidates
            .take_while(|segment| segment.end <= self.checkpoint_end.min(rules.up_to))
            .collect()
    }
}

/// Whether the segments that end after `compacted_end` make up at least `min_ratio` of the bytes in `segments`. False
/// if those segments have no bytes.
fn is_dirty_enough(segments: &[Candidate], compacted_end: Offset, min_ratio: f64) -> bool {
    let bytes = |from| segments.iter().filter(|s| s.end > from).map(|s| s.bytes).sum::<u64>() as f64;
    let dirty = bytes(compacted_end);
    dirty > 0.0 && dirty >= bytes(Offset(0)) * min_ratio
}

impl PartitionLog {
    /// Below this offset, the log has at most one record of each key, even after a crash.
    pub fn compacted_end(&self) -> Offset {
        self.state.lock().compacted_end()
    }

    /// Whether the log has a tombstone that is old enough to be removed at `now_ms`. A tombstone that is the log's last
    /// record does not count.
    pub fn has_expired_tombstones(&self, now_ms: i64) -> bool {
        let state = self.state.lock();
        let mut tombstones = state.segments.iter().filter_map(|segment| segment.marks.tombstone);
        tombstones.any(|(horizon_ms, offset)| horizon_ms <= now_ms && offset < state.log_end - 1)
    }

    /// Whether [`Self::compact`] may have work. Reads no file.
    pub fn may_compact(&self, rules: &Compaction) -> bool {
        let state = self.state.lock();
        let segments = state.candidates(rules);
        let min_ratio = rules.max_lag_ms.map_or(rules.min_dirty_ratio, |_| 0.0);
        is_dirty_enough(&segments, state.compacted_end(), min_ratio)
            || segments.iter().any(|s| s.has_removable_tombstone)
    }

    /// Whether [`Self::compact`] has work to do. Blocks while it reads index files.
    pub fn is_compaction_due(self: &Arc<Self>, rules: &Compaction) -> bool {
        !CompactionPass::new(self, rules, &|_| Ok(())).plan().0.is_empty()
    }

    /// Runs a compaction pass if one is due, and returns the bytes saved. Blocks; calls must not overlap.
    ///
    /// # Errors
    /// `Interrupted` if the log was trimmed or closed meanwhile; otherwise damage or I/O errors. A batch that can't be
    /// decoded is an error, too. If it were skipped, its records would remain after the tombstones that delete them are
    /// gone. Segments that were rewritten before the error stay rewritten.
    pub fn compact(self: &Arc<Self>, rules: &Compaction, throttle: OnRead<'_>) -> RewriteResult<u64> {
        let mut pass = CompactionPass::new(self, rules, throttle);
        let (mut segments, dirty_end) = pass.plan();
        if let Some(dirty_end) = dirty_end {
            pass.read_keys(dirty_end)?;
            // Handle a pass that ends before segments that are already marked as compacted. This happens after a repair
            // has brought obsolete records back into an earlier segment. The pass has not read the keys of the later
            // segments, so it may leave obsolete records, and another pass must follow.
            //
            // The log counts as compacted only up to the first partly compacted segment. So end this pass inside a
            // segment, not at a segment's end. Rewrite that segment first, or a crash could leave all segments marked
            // as compacted.
            let is_overtaken = self
                .state
                .lock()
                .segments
                .iter()
                .any(|s| s.marks.compacted_end > pass.end);
            if is_overtaken && segments.iter().any(|segment| segment.end == pass.end) {
                pass.end -= 1;
                segments.retain(|segment| segment.id.base <= pass.end);
            } else {
                segments.retain(|segment| segment.id.base < pass.end);
            }
            if is_overtaken && let Some(last) = segments.pop() {
                return Ok(pass.rewrite(&[last])? + pass.rewrite_all(&segments)?);
            }
        }
        pass.rewrite_all(&segments)
    }

    /// Rewrites closed segments without removing any record. Begins with the segment that contains `from`, and ends at
    /// `rules.up_to`. Blocks, and returns the same errors as [`Self::compact`].
    pub(super) fn copy_segments(
        self: &Arc<Self>,
        from: Offset,
        rules: &Compaction,
        throttle: OnRead<'_>,
    ) -> RewriteResult<()> {
        let mut segments = self.state.lock().candidates(rules);
        segments.retain(|segment| segment.end > from);
        let pass = CompactionPass {
            end: Offset(0),
            ..CompactionPass::new(self, rules, throttle)
        };
        pass.rewrite_all(&segments).map(drop)
    }
}

struct CompactionPass<'a> {
    log: &'a Arc<PartitionLog>,
    rules: &'a Compaction,
    throttle: OnRead<'a>,
    keys: KeyTable,
    /// The offset up to which the log was already compacted before this pass.
    dirty_start: Offset,
    /// The offset up to which this pass compacts the log. Records from this offset on are all kept.
    end: Offset,
    log_end: Offset,
}

impl<'a> CompactionPass<'a> {
    fn new(log: &'a Arc<PartitionLog>, rules: &'a Compaction, throttle: OnRead<'a>) -> Self {
        let dirty_start = log.compacted_end().max(log.log_start());
        Self {
            log,
            rules,
            throttle,
            keys: KeyTable::default(),
            dirty_start,
            end: dirty_start,
            log_end: log.log_end(),
        }
    }

    /// Returns the segments to rewrite, and the offset up to which to compact. The offset is `None` if the pass only
    /// removes expired tombstones.
    fn plan(&self) -> (Vec<Candidate>, Option<Offset>) {
        let log = self.log;
        let rules = self.rules;
        let mut segments = log.state.lock().candidates(rules);
        if let Some(young) = segments.iter().position(|segment| self.is_young(segment)) {
            segments.truncate(young);
        }
        let is_overdue = |lag| {
            log.append_ms(self.end)
                .is_some_and(|oldest| is_older(oldest, rules.now_ms, lag))
        };
        let min_ratio = if rules.max_lag_ms.is_some_and(is_overdue) {
            0.0
        } else {
            rules.min_dirty_ratio
        };
        let dirty_end = segments.last().map(|last| last.end);
        if is_dirty_enough(&segments, self.end, min_ratio) {
            return (segments, dirty_end);
        }
        segments.retain(|segment| segment.has_removable_tombstone);
        (segments, None)
    }

    fn is_young(&self, segment: &Candidate) -> bool {
        let Compaction { now_ms, min_lag_ms, .. } = *self.rules;
        min_lag_ms > 0 && segment.end > self.end && !self.log.is_segment_older(segment.id, now_ms, min_lag_ms)
    }

    /// Records the newest offset of each key among the records that are not yet compacted, up to the offset `to`. Stops
    /// early at `max_keys` distinct keys.
    fn read_keys(&mut self, to: Offset) -> RewriteResult<()> {
        let mut keys = KeyTable::default();
        let mut end = to;
        self.each_batch(self.end..to, |header, batch| {
            let reader = RecordReader::new(batch, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES);
            let mut reader = reader.map_err(io::Error::other)?;
            while let Some(record) = reader.next().map_err(io::Error::other)? {
                if record.offset >= self.end
                    && let Some(key) = self.rules.key(&record, header)
                    && !keys.insert(&key, record.offset, self.rules.max_keys)
                {
                    end = record.offset;
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        self.keys = keys;
        self.end = end;
        Ok(())
    }

    /// How many segments at the start of `segments` can be merged into one. At least 1.
    fn mergeable(&self, segments: &[Candidate]) -> usize {
        let log = self.log;
        let first = &segments[0];
        let limit = self.rules.merge_bytes.unwrap_or(u64::MAX);
        let is_near = |segment: &Candidate, ms: u64| {
            let period = ms.clamp(1, i64::MAX as u64) as i64;
            let times = log.last_append_ms(first.id).zip(log.last_append_ms(segment.id));
            times.is_some_and(|(first, last)| first / period == last / period)
        };
        let mut bytes = first.bytes;
        let more = segments.windows(2).take_while(|pair| {
            bytes += pair[1].bytes;
            pair[0].end == pair[1].id.base
                && bytes <= limit
                && log.fits_into_segment(bytes)
                && self.rules.merge_ms.is_none_or(|ms| is_near(&pair[1], ms))
        });
        1 + more.count()
    }

    /// Rewrites segments in order, and merges small ones. Returns the bytes saved.
    fn rewrite_all(&self, mut segments: &[Candidate]) -> RewriteResult<u64> {
        let mut saved = 0;
        while !segments.is_empty() {
            let (group, later) = segments.split_at(self.mergeable(segments));
            saved += self.rewrite(group)?;
            segments = later;
        }
        Ok(saved)
    }

    /// Replaces consecutive segments by one segment with the records that are kept. Returns the bytes saved.
    fn rewrite(&self, segments: &[Candidate]) -> RewriteResult<u64> {
        let ids: Vec<SegmentId> = segments.iter().map(|segment| segment.id).collect();
        let end = segments[segments.len() - 1].end;
        // Check the old segments' indexes before replacing them. A damaged index has lost append times, and a valid new
        // index would hide that loss from repairs. Here the damage is only recorded. The caller can then interrupt the
        // compaction through its `throttle` callback, and repair the segment first.
        for id in &ids {
            if let Err(damage) = self.log.verify_files(*id) {
                if matches!(damage, ReadError::Shortage { .. }) {
                    return Err(io::Error::other(damage).into());
                }
                self.log.note_damage(id.base.max(self.log.log_start()), &damage);
            }
        }
        let mut draft = SegmentDraft::new(self.log, &ids, end)?;
        let mut times = AppendTimes::new(self.log);
        let mut marks = CompactionMarks {
            compacted_end: self.end.min(end),
            tombstone: None,
        };
        self.each_batch(ids[0].base.max(self.log.log_start())..end, |header, batch| {
            if let Some(kept) = self.filter(header, batch, &mut marks)? {
                let header = BatchHeader::parse(&kept).map_err(io::Error::other)?;
                draft.push(&StampedBatch::stored(&header, &kept, times.at(header.base_offset)?))?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        draft.commit(times.at(end - 1)?, marks)
    }

    /// Returns the batch with only the records that are kept, or `None` if there are none. Notes in `marks` if the
    /// batch still has a tombstone.
    fn filter(&self, header: &BatchHeader, batch: &Bytes, marks: &mut CompactionMarks) -> io::Result<Option<Bytes>> {
        if header.base_offset >= self.end {
            return Ok(Some(batch.clone()));
        }
        // When this replica compacts a batch for the first time, the batch's tombstones must get their full retention
        // time. Consumers could read the deleted values here until now, and need time to see the tombstones. So clear
        // any expiry time (delete horizon) that the batch already has because it was copied from another replica.
        let is_dirty = self.dirty_start < self.end.min(header.base_offset + header.offset_count());
        let batch = if is_dirty {
            without_delete_horizon(*header, batch)
        } else {
            batch.clone()
        };
        let mut tombstone = None;
        let kept = filter_batch(&batch, self.rules.delete_horizon_ms, |record| {
            let stays = self.stays(record, header);
            if stays && record.key.is_some() && record.value.is_none() {
                tombstone.get_or_insert(record.offset);
            }
            stays
        })?;
        let horizon_ms = kept
            .as_ref()
            .and_then(|kept| BatchHeader::parse(kept).ok()?.delete_horizon());
        marks.tombstone = marks.tombstone.into_iter().chain(horizon_ms.zip(tombstone)).min();
        Ok(kept)
    }

    fn stays(&self, record: &RecordView<'_>, batch: &BatchHeader) -> bool {
        if record.offset >= self.end.min(self.log_end - 1) {
            return true;
        }
        let Some(key) = self.rules.key(record, batch) else {
            return true;
        };
        let horizon_ms = batch.delete_horizon().filter(|_| record.value.is_none());
        let has_expired =
            horizon_ms.is_some_and(|horizon_ms| self.rules.removes((horizon_ms, record.offset), self.log_end));
        if has_expired {
            self.log.note_purge(record.offset + 1);
        }
        !has_expired && self.keys.is_newest(&key, record.offset)
    }

    /// Calls `visit` for each batch within `offsets`, until `visit` returns `Break`.
    fn each_batch(
        &self,
        mut offsets: Range<Offset>,
        mut visit: impl FnMut(&BatchHeader, &Bytes) -> RewriteResult<ControlFlow<()>>,
    ) -> RewriteResult<()> {
        while !offsets.is_empty() {
            let slice = match self.log.read(offsets.start, READ_BYTES) {
                Ok(slice) if slice.next > offsets.start => slice,
                Ok(_) | Err(ReadError::OutOfRange { .. }) => return Err(RewriteError::Interrupted),
                Err(damage) => return Err(io::Error::other(damage).into()),
            };
            (self.throttle)(slice.bytes)?;
            for batch in split_batches(slice.load()?) {
                let (header, batch) = batch.map_err(io::Error::other)?;
                if header.base_offset >= offsets.end {
                    return Ok(());
                }
                // Check the checksum first: a rewritten batch gets a new checksum, which would hide damage.
                check_crc(&batch).map_err(io::Error::other)?;
                if visit(&header, &batch)?.is_break() {
                    return Ok(());
                }
            }
            offsets.start = slice.next;
        }
        Ok(())
    }
}
