//! Decides which records of a window a worker may get. It applies the queue's limits. Records that have failed often
//! are delivered in small groups or alone.

use super::led::LedWindow;
use super::spans::RECORD_BYTES;
use super::window::Window;
use super::{RecordState, Span, WindowCommand};
use std::ops::Range;

/// The maximum number of records in one delivery, once these records have used half of their allowed delivery attempts.
/// On its last attempt, a record is delivered alone. Without these limits, a record that crashes its worker would also
/// use up the attempts of all records delivered with it (KAFKA-17541).
const SUSPECT_RECORDS: i64 = 16;

/// Up to this many records that wait for a delayed redelivery are exempt from the queue's limit on unfinished records.
/// The exemption is limited because the queue's state in a partition is scanned and checkpointed, and so must not grow
/// without bound.
const MAX_SET_ASIDE: i64 = 100_000;

/// The records that an acquire command will give to a worker, while the command is proposed but not yet applied. Other
/// requests must skip them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Reserved {
    /// The offset after the last record that the acquire command takes for redelivery; 0 if it takes none.
    pub available_end: i64,
    /// The offset after the last never-delivered record that the acquire command takes; 0 if it takes none.
    pub new_end: i64,
    pub new_records: i64,
}

/// The records that a worker could get now.
pub(super) struct Candidates {
    pub available: Vec<Span>,
    /// The first offset that the queue has neither delivered nor reserved for a pending acquire command.
    pub next: i64,
    /// How many records that were never delivered can be delivered now.
    pub capacity: i64,
    /// Whether new records are waiting, but can't be delivered only because the queue's tenant has reached its memory
    /// limit.
    pub lacks_memory: bool,
}

impl Candidates {
    /// Finds the records that a worker could get, skipping those that pending commands have `reserved`. `records` is
    /// the number that the worker wants; it bounds the search for records that await redelivery.
    pub fn find(led: &LedWindow, reserved: &[Reserved], records: i64) -> Self {
        let stored = led.stored();
        led.with_window(|window, table| {
            let from = reserved.iter().map(|one| one.available_end).max().unwrap_or(0);
            let unapplied = reserved.iter().filter(|one| one.new_end > window.next);
            let next = unapplied.clone().map(|one| one.new_end).max().unwrap_or(window.next);
            let limit = led.max_unfinished - unapplied.map(|one| one.new_records).sum::<i64>();
            let capacity = (limit - in_flight(window, led.max_unfinished, stored.start)).min(stored.end - next);
            let affordable = (table.remaining_capacity(window, led.command.max_bytes) / RECORD_BYTES) as i64;
            // Cap redeliveries, so that workers never hold more records than the queue's limit on unfinished records.
            // The records that await redelivery can exceed that limit, for example after it was lowered. Kafka share
            // groups are exempt, because they acquire whole batches.
            let free = if led.is_share_group {
                i64::MAX
            } else {
                limit - count_before_next(window, RecordState::Held) - count(window, RecordState::Available, 0..from)
            };
            let available = window.spans.in_state(RecordState::Available, from..window.next);
            Self {
                available: first_records(available.take(records as usize), free),
                next,
                capacity: capacity.min(affordable),
                lacks_memory: capacity > 0 && affordable == 0,
            }
        })
    }

    pub fn is_empty(&self) -> bool {
        self.available.is_empty() && self.capacity <= 0
    }

    /// Narrows the candidates for delivery, so that *suspects* (records whose delivery has failed often) are not
    /// delivered together with other records. `has_records` says whether the worker already gets other records.
    ///
    /// If the remaining candidates are suspects, returns how many of them may be delivered at once. Otherwise returns
    /// `None`.
    pub fn isolate_suspects(&mut self, command: &WindowCommand, has_records: bool) -> Option<i64> {
        let max_deliveries = command.max_deliveries?;
        // The minimum number of failed deliveries before a record is delivered apart from others. As in Kafka, it is
        // two for share consumers, which are the only workers with a session.
        let least = if command.worker.session.is_some() { 2 } else { 1 };
        let is_suspect = |span: &Span| span.deliveries >= max_deliveries.div_ceil(2).max(least);
        let first = self.available.iter().position(is_suspect)?;
        self.capacity = 0;
        if first > 0 || has_records {
            self.available.truncate(first);
            return None;
        }
        let deliveries = self.available[0].deliveries;
        self.available.retain(|span| span.deliveries == deliveries);
        let is_last = deliveries.saturating_add(1) >= max_deliveries;
        Some(if is_last { 1 } else { SUSPECT_RECORDS })
    }
}

/// The number of the window's records that count towards `limit`, the queue's limit on unfinished records.
fn in_flight(window: &Window, limit: i64, log_start: i64) -> i64 {
    // After the queue was reset to an earlier offset, some unfinished records may lie ahead of its position. Do not
    // count them yet, because they will be delivered again as new records.
    let ahead: i64 = window
        .spans
        .within(window.next..i64::MAX)
        .map(|span| span.records())
        .sum();
    let deleted = count(window, RecordState::Delayed, 0..log_start.min(window.next));
    // Records that wait for a delayed redelivery normally don't count towards the limit on unfinished records. But a
    // limit of 1 promises delivery in order, so there a delayed record must count, and block the later records.
    let most = if limit == 1 { 0 } else { MAX_SET_ASIDE };
    let set_aside = (count_before_next(window, RecordState::Delayed) - deleted).min(most);
    window.spans.total() - ahead - deleted - set_aside
}

fn count(window: &Window, state: RecordState, offsets: Range<i64>) -> i64 {
    window.spans.in_state(state, offsets).map(|span| span.records()).sum()
}

/// The number of records that are in `state` and lie before the offset `window.next`. This is cheap: it scans only the
/// spans after that offset, and usually there are none.
fn count_before_next(window: &Window, state: RecordState) -> i64 {
    window.spans.count(state) - count(window, state, window.next..i64::MAX)
}

/// Truncates `spans` to the first `records` records.
fn first_records(spans: impl Iterator<Item = Span>, mut records: i64) -> Vec<Span> {
    let mut first = Vec::new();
    for mut span in spans {
        if records <= 0 {
            break;
        }
        span.end = span.start + span.records().min(records);
        records -= span.records();
        first.push(span);
    }
    first
}
