//! The unfinished records of a window, and the workers that hold them. Totals are kept up to date with each change, so
//! that requests need not scan the records.

use super::{KnownWorker, RecordState, Span, Worker};
use crate::entry_ids::{EntryId, entry_id, offset_of};
use partition_log::Offset;
use std::collections::BTreeMap;
use std::ops::Range;

/// All possible offsets.
pub(super) const ALL: Range<i64> = 0..i64::MAX;

/// Approximate memory of a `Span` (consecutive records in the same state), in bytes. Acknowledgements can split a span
/// into single records, and must never be refused for lack of memory. So each record is charged for a whole span in
/// advance.
pub(super) const RECORD_BYTES: u64 = 100;

/// Approximate memory of a worker, not counting its name.
const WORKER_BYTES: u64 = 150;

/// Invariants are checked only in windows with at most this many spans and workers. The check scans them all after each
/// command, which is too slow for larger windows.
const MAX_CHECKED: usize = 128;

impl Span {
    /// Creates a span for the records at these offsets. They are available, and have never been delivered.
    pub fn new(Range { start, end }: Range<i64>) -> Self {
        Self {
            start,
            end,
            ..Self::default()
        }
    }

    pub fn offsets(&self) -> Range<i64> {
        self.start..self.end
    }

    /// The Redis ids of the span's records.
    pub fn ids(self) -> impl DoubleEndedIterator<Item = EntryId> {
        self.offsets().map(move |offset| entry_id(self.id_ms, Offset(offset)))
    }

    /// The number of records in the span.
    pub fn records(&self) -> i64 {
        self.end - self.start
    }

    /// Returns a copy of this span in `state`, without a worker that holds it and without a lock or delay deadline.
    pub(super) fn with_state(self, state: RecordState) -> Self {
        Self {
            state: state.into(),
            holder: None,
            due_ms: None,
            ..self
        }
    }

    pub(super) fn is_dead(&self) -> bool {
        matches!(self.state(), RecordState::Rejected | RecordState::Exhausted)
    }
}

pub(super) fn worker_bytes(worker: &Worker) -> u64 {
    WORKER_BYTES + worker.name.len() as u64
}

/// The unfinished records of one window, as spans (consecutive records in the same state) that never overlap. Also has
/// the window's workers and running totals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Spans {
    by_start: BTreeMap<i64, Span>,
    /// The workers, by `Worker::key`. A Redis consumer (`is_listed`) stays until it is removed. Any other worker is
    /// forgotten as soon as it holds no record.
    workers: BTreeMap<u64, KnownWorker>,
    worker_bytes: u64,
    /// The number of records in each state, indexed by `RecordState`.
    by_state: [i64; 5],
    /// Maps a time to the number of records whose lock or redelivery delay ends at that time.
    by_due_time: BTreeMap<i64, i64>,
    /// The number of records that workers hold with a lock that never times out.
    endless_locks: i64,
}

impl Spans {
    /// The spans that overlap `offsets`, each clipped to that range.
    pub fn within(&self, offsets: Range<i64>) -> impl DoubleEndedIterator<Item = Span> {
        let Range { start, end } = offsets;
        let first = self
            .by_start
            .range(..=start)
            .next_back()
            .map_or(start, |(first, _)| *first);
        let spans = self.by_start.range(first..end.max(first));
        let cut = spans.map(move |(_, span)| Span {
            start: span.start.max(start),
            end: span.end.min(end),
            ..*span
        });
        cut.filter(|span| span.start < span.end)
    }

    /// Like [`Self::within`], but only the spans in `state`.
    pub fn in_state(&self, state: RecordState, offsets: Range<i64>) -> impl DoubleEndedIterator<Item = Span> {
        let offsets = if self.count(state) > 0 { offsets } else { 0..0 };
        self.within(offsets).filter(move |span| span.state() == state)
    }

    /// The records that workers hold and whose Redis id is at least `from`.
    pub fn held_from(&self, from: EntryId) -> impl Iterator<Item = Span> {
        // A Redis id encodes its record's offset, so the search can usually start at that offset instead of at the
        // first span.
        let before = self.within(0..offset_of(from).map_or(0, |offset| offset.0)).next_back();
        let start = before
            .filter(|span| span.id_ms as u64 <= from.ms)
            .map_or(0, |span| span.end);
        self.in_state(RecordState::Held, start..ALL.end)
            .filter_map(move |span| {
                let start = offset_of(span.ids().find(|id| *id >= from)?)?.0;
                Some(Span { start, ..span })
            })
    }

    /// The number of records whose state is `state`.
    pub fn count(&self, state: RecordState) -> i64 {
        self.by_state[state as usize]
    }

    /// The number of records that were rejected or have used up their deliveries, and whose dead letters are not
    /// written yet.
    pub fn dead(&self) -> i64 {
        self.count(RecordState::Rejected) + self.count(RecordState::Exhausted)
    }

    /// The number of unfinished records, in any state.
    pub fn total(&self) -> i64 {
        self.by_state.iter().sum()
    }

    /// Whether a worker holds a record with a lock that never times out.
    pub fn has_endless_locks(&self) -> bool {
        self.endless_locks > 0
    }

    /// The earliest time at which a record's lock or redelivery delay ends, in milliseconds since the epoch.
    pub fn next_due_ms(&self) -> Option<i64> {
        self.by_due_time.keys().next().copied()
    }

    /// The bytes of memory that the records and workers are charged for.
    pub fn bytes(&self) -> u64 {
        self.total() as u64 * RECORD_BYTES + self.worker_bytes
    }

    /// Stores `span`, replacing the previous state of its records. If a worker holds the span, `add_worker` must have
    /// been called for that worker.
    pub fn put(&mut self, span: Span) {
        // Add the new span to the totals before removing the old state of its records. Otherwise, if the same worker
        // held these records before, its count could briefly drop to zero, and the worker would be forgotten.
        self.add_to_totals(span, span.records());
        self.remove(span.offsets());
        self.by_start.insert(span.start, span);
    }

    /// Removes the records at `offsets`, which marks them as finished.
    pub fn remove(&mut self, offsets: Range<i64>) {
        self.split_at(offsets.start);
        self.split_at(offsets.end);
        while let Some((_, &span)) = self.by_start.range(offsets.clone()).next() {
            self.by_start.remove(&span.start);
            self.add_to_totals(span, -span.records());
        }
    }

    fn split_at(&mut self, offset: i64) {
        if let Some((_, span)) = self.by_start.range_mut(..offset).next_back()
            && span.end > offset
        {
            let rest = Span { start: offset, ..*span };
            span.end = offset;
            self.by_start.insert(offset, rest);
        }
    }

    fn add_to_totals(&mut self, span: Span, records: i64) {
        self.by_state[span.state() as usize] += records;
        if span.holder.is_some() && span.due_ms.is_none() {
            self.endless_locks += records;
        }
        if let Some(due_ms) = span.due_ms {
            let due = self.by_due_time.entry(due_ms).or_default();
            *due += records;
            if *due == 0 {
                self.by_due_time.remove(&due_ms);
            }
        }
        if let Some(key) = span.holder
            && let Some(known) = self.workers.get_mut(&key)
        {
            known.held += records;
            if known.held == 0 && !known.worker.is_listed {
                self.remove_worker(key);
            }
        }
    }

    pub fn workers(&self) -> &BTreeMap<u64, KnownWorker> {
        &self.workers
    }

    /// Adds a worker unless it is known. In both cases, sets the time of its last activity to `active_ms`.
    pub fn add_worker(&mut self, worker: &Worker, active_ms: Option<i64>) {
        let known = self.workers.entry(worker.key()).or_insert_with(|| {
            self.worker_bytes += worker_bytes(worker);
            KnownWorker {
                worker: worker.clone(),
                ..KnownWorker::default()
            }
        });
        known.active_ms = active_ms;
    }

    /// Records when the worker with this key last asked for records. Does nothing for an unknown worker.
    pub fn note_seen(&mut self, key: u64, seen_ms: i64) {
        if let Some(known) = self.workers.get_mut(&key) {
            known.seen_ms = seen_ms;
        }
    }

    /// Moves every timestamp that is later than `now_ms` back to `now_ms`. Locks and delays keep their length.
    pub fn move_back_to(&mut self, now_ms: i64) {
        for mut span in self.within(ALL).collect::<Vec<_>>() {
            let ahead_ms = (span.timed_ms - now_ms).max(0);
            span.timed_ms -= ahead_ms;
            span.due_ms = span.due_ms.map(|due_ms| due_ms - ahead_ms);
            span.delivered_ms = span.delivered_ms.min(now_ms);
            self.put(span);
        }
        for known in self.workers.values_mut() {
            known.active_ms = known.active_ms.min(Some(now_ms));
            known.seen_ms = known.seen_ms.min(now_ms);
        }
    }

    /// Panics if spans overlap, or if the totals differ from the spans. See [`storage::CHECKS_INVARIANTS`].
    pub fn assert_invariants(&self) {
        if self.by_start.len() + self.workers.len() > MAX_CHECKED {
            return;
        }
        let mut recounted = Self::default();
        for known in self.workers.values() {
            recounted.add_worker(&known.worker, known.active_ms);
            recounted.note_seen(known.worker.key(), known.seen_ms);
        }
        let mut end = i64::MIN;
        for span in self.by_start.values() {
            assert!(end <= span.start && span.start < span.end, "{span:?} follows {end}");
            let has_holder = span.holder.is_some_and(|key| self.workers.contains_key(&key));
            assert_eq!(has_holder, span.state() == RecordState::Held, "the holder of {span:?}");
            end = span.end;
            recounted.add_to_totals(*span, span.records());
            recounted.by_start.insert(span.start, *span);
        }
        assert_eq!(*self, recounted, "the totals match the spans");
    }

    /// Forgets a worker. The worker must not hold any records.
    pub fn remove_worker(&mut self, key: u64) {
        if let Some(known) = self.workers.remove(&key) {
            self.worker_bytes -= worker_bytes(&known.worker);
        }
    }
}
