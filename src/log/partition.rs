//! One partition's log: appends, trims and rolls, and the state that is kept in memory.

use super::epochs::Epochs;
use super::extent::REFERENCE_LEN;
use super::format::{FileId, FileKind, SegmentId};
use super::prefetch::Prefetched;
use super::segment::Segment;
use super::shared::{LogContext, Removal};
use super::tail::{Tail, TailBatch};
use super::tombstones::TombstoneExpiry;
use super::{AppendClock, COMPACTED_SEGMENT_BYTES, LogCheckpoint, Offset, StampedBatch, UNKNOWN_TIME};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use storage::ids::PartitionId;

/// Number of read positions to remember: this many sequential consumers need no index search.
const MAX_CURSORS: usize = 8;

/// Counts what clients wrote to a partition and read from it while this node led it. The broker updates the counters.
/// They are part of the in-memory `PartitionLog`, which appends and reads already hold, so an update needs no lookup.
#[derive(Debug, Default)]
pub struct ClientTraffic {
    pub appended_records: AtomicU64,
    /// Bytes appended, in the size that the producer sent.
    pub appended_bytes: AtomicU64,
    pub read_bytes: AtomicU64,
}

impl ClientTraffic {
    pub(super) fn add(&self, other: &Self) {
        for (sum, count) in [
            (&self.appended_records, &other.appended_records),
            (&self.appended_bytes, &other.appended_bytes),
            (&self.read_bytes, &other.read_bytes),
        ] {
            sum.fetch_add(count.load(Relaxed), Relaxed);
        }
    }
}

/// One partition's log.
pub struct PartitionLog {
    pub(super) id: PartitionId,
    pub(super) shared: Arc<LogContext>,
    /// Held briefly, never during file access.
    pub(super) state: Mutex<PartitionLogState>,
    /// Held while the partition's files are written.
    pub(super) io: Mutex<()>,
    /// Counts what clients wrote to and read from this partition since the node started.
    pub traffic: ClientTraffic,
}

#[derive(Default)]
pub(super) struct PartitionLogState {
    pub log_start: Offset,
    pub log_end: Offset,
    /// The first offset of each active [hold](super::LogHold), in ascending order.
    pub holds: Vec<Offset>,
    /// The first offset that is still readable through a hold. `None` unless a hold keeps records below the log start
    /// on disk.
    pub held_start: Option<Offset>,
    /// The log end of the last durable checkpoint. Recovery keeps everything below it.
    pub checkpoint_end: Offset,
    /// How often compaction has replaced segments.
    pub rewrites: u32,
    /// An upper bound (exclusive) on the offsets of the tombstones that compaction or repairs have removed since the
    /// log was opened.
    pub purged_end: Offset,
    /// Records below this offset were written before the log was opened, or were copied from another member. This
    /// process can't know whether compaction has removed tombstones among them, and so assumes that it has.
    pub inherited_end: Offset,
    pub expiry: TombstoneExpiry,
    pub epochs: Epochs,
    pub clock: AppendClock,
    /// The segments in offset order, without gaps. All but the last are closed.
    pub segments: VecDeque<Segment>,
    /// Bytes of batches in all segments.
    pub size: u64,
    pub tail: Tail,
    pub cursors: Vec<Cursor>,
    /// Allocated by the first prefetch, which most partitions never need.
    pub prefetched: Option<Box<Prefetched>>,
    /// Whether the partition is queued for the thread that writes appended batches to segment files.
    pub queued: bool,
    /// The partition was dropped. Appends are ignored, and reads return nothing.
    pub dropped: bool,
}

/// Where a read ended: the batch with base offset `offset` begins at byte `position` of `segment`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub offset: Offset,
    pub segment: SegmentId,
    pub position: u64,
}

impl PartitionLogState {
    /// Raises the log start to `to` in memory. The caller must then call [`PartitionLog::remove_below`] to delete the
    /// files.
    fn raise_start(&mut self, to: Offset) {
        self.held_start = Some(self.stored_start());
        self.log_start = to;
        self.epochs.trim(to);
        // If all records are deleted, close the active segment, so that new records go to a new file. The old file may
        // have to stay for a while, because the backup is reading it. If it received new records meanwhile, it could no
        // longer be deleted afterwards.
        if to == self.log_end
            && let Some(last) = self.segments.back_mut()
        {
            last.close(to);
        }
    }

    /// Index of the last segment that begins at or before `offset`; `None` if there is none.
    pub fn segment_of(&self, offset: Offset) -> Option<usize> {
        self.segments.partition_point(|s| s.base <= offset).checked_sub(1)
    }

    /// Returns the segment `id`, or `None` if it was removed or replaced.
    pub fn segment(&mut self, id: SegmentId) -> Option<&mut Segment> {
        let at = self.segments.binary_search_by_key(&id, Segment::id).ok()?;
        Some(&mut self.segments[at])
    }

    /// The offset after the last record of segment `at`.
    pub fn segment_end(&self, at: usize) -> Offset {
        self.segments.get(at + 1).map_or(self.log_end, |next| next.base)
    }

    /// The byte position in `segment` of the batch that begins at `offset`, if a recent read ended there. This saves an
    /// index search.
    pub fn cursor(&self, offset: Offset, segment: SegmentId) -> Option<u64> {
        self.cursors
            .iter()
            .find(|c| c.offset == offset && c.segment == segment)
            .map(|c| c.position)
    }

    /// Caches the position at which a read ended, so that the next sequential read needs no index search. `cursor`
    /// replaces the cached cursor for `began`, the read's first offset. If there is none and the cache is full, the
    /// oldest cursor is evicted.
    pub fn set_cursor(&mut self, began: Offset, cursor: Cursor) {
        if let Some(at) = self.cursors.iter().position(|c| c.offset == began) {
            self.cursors.remove(at);
        } else if self.cursors.len() == MAX_CURSORS {
            self.cursors.remove(0);
        }
        self.cursors.push(cursor);
    }
}

impl PartitionLog {
    pub(super) fn new(id: PartitionId, shared: Arc<LogContext>, state: PartitionLogState) -> Arc<Self> {
        Arc::new(Self {
            id,
            shared,
            state: Mutex::new(state),
            io: Mutex::new(()),
            traffic: ClientTraffic::default(),
        })
    }

    /// Appends a batch at the log end. Only the range's state machine calls this. Blocks while too many appended bytes
    /// are not yet written to files. A multi-thread runtime meanwhile runs this thread's other tasks on another thread.
    ///
    /// # Panics
    ///
    /// If the batch does not begin at the log end: the caller assigned wrong offsets.
    pub fn append(self: &Arc<Self>, mut batch: StampedBatch) {
        self.shared.wait_for_capacity();
        let len = batch.len() as u64;
        let config = &self.shared.config;
        let mut guard = self.state.lock();
        let state = &mut *guard;
        if state.dropped {
            return;
        }
        assert!(
            batch.base_offset == state.log_end && batch.last_offset >= batch.base_offset,
            "batch {}..={} does not follow log end {} of partition {}",
            batch.base_offset,
            batch.last_offset,
            state.log_end,
            self.id,
        );
        batch.extent = batch.extent.filter(|extent| {
            let extents = config.extents.as_ref().filter(|_| len > REFERENCE_LEN as u64);
            extents.is_some_and(|extents| extents.claim(*extent, self.id, batch.last_offset.0))
        });
        state.epochs.note(batch.leader_epoch, batch.base_offset);
        let has_capacity = |s: &Segment| !s.closed && self.fits_into_segment(s.len + s.extent_bytes + len);
        if !state.segments.back().is_some_and(has_capacity) {
            if let Some(last) = state.segments.back_mut() {
                last.close(batch.base_offset);
            }
            state.segments.push_back(Segment::new(batch.base_offset));
        }
        let Some(segment) = state.segments.back_mut() else {
            unreachable!("pushed above")
        };
        let tail = TailBatch {
            segment: segment.base,
            position: segment.push(&batch, config.index_interval),
            batch,
        };
        let cost = tail.cost();
        state.size += len;
        state.log_end = tail.batch.last_offset + 1;
        state.tail.push(tail);
        let queue = !std::mem::replace(&mut state.queued, true);
        // Add the batch to the count of unwritten bytes before releasing the lock. Otherwise the writer thread could
        // write the batch and subtract its bytes first, and the count would underflow.
        self.shared.charge_tail(cost);
        drop(guard);
        self.shared.disk.note_append(len);
        self.shared.appended(queue.then(|| self.clone()));
    }

    /// Whether `bytes` is within the size limit of this partition's segments.
    pub(super) fn fits_into_segment(&self, bytes: u64) -> bool {
        let is_compacted = || self.shared.compacted.load().contains(&self.id.topic);
        bytes <= self.shared.config.segment_bytes && (bytes <= COMPACTED_SEGMENT_BYTES || !is_compacted())
    }

    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// First offset of the log.
    pub fn log_start(&self) -> Offset {
        self.state.lock().log_start
    }

    /// Next offset to be assigned.
    pub fn log_end(&self) -> Offset {
        self.state.lock().log_end
    }

    /// Log start and log end, read atomically.
    pub fn bounds(&self) -> (Offset, Offset) {
        let state = self.state.lock();
        (state.log_start, state.log_end)
    }

    /// Bytes of batches in files and memory.
    pub fn size(&self) -> u64 {
        self.state.lock().size
    }

    /// Raises the log start to `to`, at most to the log end, and never lowers it. Deletes the segments below the new
    /// start in the background; reads that have already returned keep access to their data. The active segment is
    /// deleted too if all its records are below the new start. A [hold](super::LogHold) delays the deletion.
    pub fn trim(self: &Arc<Self>, to: Offset) {
        let mut state = self.state.lock();
        let to = to.min(state.log_end);
        if to > state.log_start {
            state.raise_start(to);
            self.remove_below(state.start_for(state.holds.first().copied()), state);
        }
    }

    /// Deletes all records, and lets the next append begin at `offset`. Does nothing if the log end is already at or
    /// beyond `offset`.
    pub fn skip_to(self: &Arc<Self>, offset: Offset) {
        if offset > self.log_end() {
            self.trim(Offset::MAX);
            self.delete_held();
            let state = &mut *self.state.lock();
            state.log_start = offset;
            state.log_end = offset;
            state.epochs = Epochs::default();
        }
    }

    /// Deletes all records, and marks the log as dropped.
    pub(super) fn drop_all(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.dropped = true;
        let end = state.log_end;
        state.raise_start(end);
        self.remove_below(end, state);
    }

    /// Deletes the segment files that contain only records below `to`. `to` must not be above the log start.
    pub(super) fn remove_below(self: &Arc<Self>, to: Offset, mut guard: MutexGuard<'_, PartitionLogState>) {
        let state = &mut *guard;
        let last = state.dropped;
        let offsets = state.stored_start()..=state.log_start;
        assert!(offsets.contains(&to), "the new stored start {to} is not in {offsets:?}");
        if to > state.stored_start() {
            self.shared.deletions.fetch_add(1, Relaxed);
        }
        state.held_start = (to < state.log_start).then_some(to);
        let mut segments = Vec::new();
        while !state.segments.is_empty() && state.segment_end(0) <= to {
            if let Some(segment) = state.segments.pop_front() {
                state.size -= segment.data_len();
                segments.push(segment.id());
            }
        }
        let first = state.segments.front().map_or(Offset::MAX, |s| s.base);
        let cost = state.tail.drop_while(|batch| batch.segment < first);
        drop(guard);
        self.shared.release_tail(cost);
        self.shared.trimmed(self.id);
        if last || !segments.is_empty() {
            let log = self.clone();
            self.shared.remove(Removal { log, segments, last });
        }
    }

    /// Closes the active segment if its oldest batch was appended more than `max_age_ms` before `now_ms`, or if it has
    /// `max_bytes` or more. This lets retention delete the segment even if no further append comes to close it. The
    /// next append starts a new segment.
    pub fn roll_if(&self, now_ms: i64, max_age_ms: Option<u64>, max_bytes: Option<u64>) {
        let state = &mut *self.state.lock();
        let log_end = state.log_end;
        let Some(last) = state.segments.back_mut() else { return };
        // Also close a segment whose first append time is far in the future, as after a leader's clock was ahead.
        // Otherwise the segment would stay open until that time has come.
        let far = |first, age| is_older(first, now_ms, age) || is_older(now_ms, first, age);
        let old = max_age_ms.is_some_and(|age| last.first_append_ms.is_some_and(|first| far(first, age)));
        let large = max_bytes.is_some_and(|bytes| last.data_len() >= bytes);
        if old || large {
            last.close(log_end);
        }
    }

    /// The log start that would result from applying retention by append time and by size at `now_ms`. Retention
    /// removes only whole segments. The active segment is never removed because of size, but expires once its newest
    /// batch is old enough.
    pub fn retention_start(&self, now_ms: i64, retain_ms: Option<u64>, retain_bytes: Option<u64>) -> Offset {
        let segments = self.segments();
        let mut point = self.log_start();
        let mut size = segments.iter().map(|(.., len)| len).sum::<u64>();
        for (n, &(id, end, len)) in segments.iter().enumerate() {
            let large = n + 1 < segments.len() && retain_bytes.is_some_and(|bytes| size - len >= bytes);
            if !large && !retain_ms.is_some_and(|age| self.is_segment_older(id, now_ms, age)) {
                break;
            }
            size -= len;
            point = point.max(end);
        }
        point
    }

    /// Id, end offset and bytes of each segment.
    pub(super) fn segments(&self) -> Vec<(SegmentId, Offset, u64)> {
        let state = self.state.lock();
        let segments = state.segments.iter().enumerate().skip(state.held_segments());
        segments
            .map(|(n, segment)| (segment.id(), state.segment_end(n), segment.data_len()))
            .collect()
    }

    /// Append time of a segment's last batch; `None` if unknown.
    pub(super) fn last_append_ms(&self, id: SegmentId) -> Option<i64> {
        match self.times(id) {
            Ok(times) => Some(times?.last_append_ms),
            Err(e) => {
                tracing::warn!(partition = %self.id, segment = %id.base, error = %e,
                    "can't read a segment's append time: retention keeps the segment");
                None
            }
        }
    }

    /// KIP-101: the largest epoch not above `epoch`, and its end offset. `None` for a future or unknown epoch.
    pub fn epoch_end(&self, epoch: i32) -> Option<(i32, Offset)> {
        let state = self.state.lock();
        state.epochs.end(epoch, state.log_end)
    }

    /// The leader epoch of the first stored record.
    pub fn first_epoch(&self) -> Option<i32> {
        let state = self.state.lock();
        let first = state.epochs.list.first().filter(|_| state.log_start < state.log_end);
        first.map(|(epoch, _)| *epoch)
    }

    /// The leader epoch of the newest batch.
    pub fn latest_epoch(&self) -> Option<i32> {
        self.state.lock().epochs.latest()
    }

    /// The log's current state, for a checkpoint. Save the checkpoint only after
    /// [`Logs::sync_job`](super::Logs::sync_job) has made these batches durable.
    pub fn checkpoint(&self) -> LogCheckpoint {
        let state = self.state.lock();
        // Leave out the segments below the log start that only a hold keeps. Holds do not survive a restart, so
        // recovery deletes these segments.
        let last = state.segments.range(state.held_segments()..).next_back();
        let with_extents = state.segments.iter().filter(|s| s.extent_bytes > 0);
        LogCheckpoint {
            log_start: state.log_start,
            log_end: state.log_end,
            segment: last.map(|s| s.base),
            segment_len: last.map_or(0, |s| s.len),
            last_append_ms: last
                .and_then(|s| s.times)
                .map_or(UNKNOWN_TIME, |times| times.last_append_ms),
            epochs: state.epochs.list.clone(),
            extent_bytes: with_extents.map(|s| (s.base, s.extent_bytes)).collect(),
            clock: state.clock.clone(),
        }
    }

    /// Reports that a checkpoint with this log end is durable. Compaction may now replace the segments below `log_end`.
    pub fn checkpointed(&self, log_end: Offset) {
        let mut state = self.state.lock();
        assert!(log_end <= state.log_end, "a checkpoint at {log_end} is beyond the log");
        state.checkpoint_end = log_end;
    }

    /// Runs `lookup`, which reads segment files. Runs it again if compaction has replaced segments meanwhile.
    pub fn between_rewrites<T>(&self, lookup: impl Fn() -> T) -> T {
        loop {
            let before = self.state.lock().rewrites;
            let found = lookup();
            if self.state.lock().rewrites == before {
                return found;
            }
        }
    }

    pub(super) fn file(&self, segment: SegmentId, kind: FileKind) -> FileId {
        segment.file(self.id, kind)
    }
}

pub(super) fn is_older(then_ms: i64, now_ms: i64, age_ms: u64) -> bool {
    i64::try_from(age_ms).is_ok_and(|age| now_ms.saturating_sub(age) > then_ms)
}
