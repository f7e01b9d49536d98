//! Chooses the records that a worker gets. Only the leader chooses, because compaction leaves different gaps in each
//! replica.
//!
//! For each window, one request chooses at a time:
//!
//! 1. It takes the window's semaphore permit.
//! 2. It finds the offsets that are available, and reads their records from the log.
//! 3. It reserves those offsets in memory, and submits the command that locks them for the worker.
//! 4. It releases the permit, and responds once the command is applied.
//!
//! The next request skips the reserved offsets. It thus need not wait for the previous command, and several commands
//! can share one disk sync. Reservations are only an optimization: the window checks each offset again when it applies
//! the command.

use super::candidates::{Candidates, Reserved};
use super::generated::{Acquisition, ReadRequest};
use super::led::LedWindow;
use super::{
    AcquireLimits, Acquired, FoundRecords, OffsetRun, QueueError, QueuePartition, QueueResult, Span, WindowChange,
};
use crate::reads::wakeups::Wakeups;
use futures::FutureExt;
use futures::future::{BoxFuture, ok};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Bounds the cost of counting deliverable records for waiting workers. One count visits at most this many spans
/// (sequences of consecutive records) that await redelivery. A later count finds the rest.
const COUNTED_SPANS: i64 = 100;

/// Chooses which records each worker acquires, for all queue partitions that this node leads.
pub(super) struct Planner {
    /// For each window, the acquire requests that are waiting or in flight. A window without such requests has no
    /// entry.
    queues: Mutex<BTreeMap<QueuePartition, ReservationQueue>>,
    wakeups: Arc<Wakeups>,
}

/// The pending requests by workers to acquire records from one queue partition. A request is pending while it waits or
/// is in flight.
struct ReservationQueue {
    permit: Arc<Semaphore>,
    reserved: Vec<Reserved>,
}

/// Registers a worker's request to acquire records from a queue partition. The offsets chosen for the request are not
/// given to other workers until this value is dropped.
struct Reservation<'p> {
    planner: &'p Planner,
    target: QueuePartition,
    permit: Option<Arc<Semaphore>>,
    reserved: Option<Reserved>,
}

impl Planner {
    pub fn new(wakeups: Arc<Wakeups>) -> Self {
        Self {
            queues: Mutex::default(),
            wakeups,
        }
    }

    /// The approximate number of records that workers could get now.
    pub fn ready_records(&self, led: &LedWindow) -> i64 {
        let candidates = self.candidates(led, COUNTED_SPANS);
        let available: i64 = candidates.available.iter().map(Span::records).sum();
        (available + candidates.capacity.max(0)).max(led.has_expired().into())
    }

    /// Chooses records for a worker, submits the command that locks them, and subtracts them from `limits`. The
    /// returned future yields the acquired records once the command is applied.
    pub async fn acquire(
        &self,
        led: &LedWindow,
        limits: &mut AcquireLimits,
    ) -> Result<BoxFuture<'_, QueueResult<Acquired>>, QueueError> {
        let target = led.command.target;
        let mut reservation = Reservation {
            planner: self,
            target,
            permit: None,
            reserved: None,
        };
        let permit = reservation
            .permit
            .insert(self.queues.lock().entry(target).or_default().permit.clone())
            .clone();
        // The result needs no check: acquiring fails only if the semaphore is closed, which never happens.
        let _planning_permit = permit.acquire_owned().await;
        if has_ended_locks(led) {
            led.change(Some(WindowChange::Acquire(Acquisition::default()))).await?;
        }
        let worker = &led.command.worker;
        if worker.is_listed && led.with_window(|window, _| window.known(worker).is_none()) {
            led.change(Some(WindowChange::AddWorker(()))).await?;
        }
        led.note_seen();
        let candidates = self.candidates(led, limits.records);
        if candidates.is_empty() && candidates.lacks_memory {
            return Err(QueueError::NoCapacity);
        }
        let next = candidates.next;
        let (mut acquired, runs) = select(led, candidates, *limits).await?;
        if runs.is_empty() {
            return Ok(ok(acquired).boxed());
        }
        // A Redis consumer (`is_listed`) needs an entry id for each record. An id begins with a timestamp, so fail if
        // that timestamp was lost.
        if worker.is_listed && acquired.records.batches.iter().any(|batch| batch.id_ms.is_none()) {
            return Err(QueueError::Unreadable);
        }
        reservation.reserve(&runs, next);
        let stored = led.stored();
        let has_lapsed = runs.iter().any(|run| run.is_gone && run.start < stored.start);
        let acquisition = Acquisition {
            counts_lapsed: (has_lapsed && led.counts_lapsed).then_some(true),
            runs,
            log_start: stored.start,
            log_end: stored.end,
        };
        let applied = led.submit(Some(WindowChange::Acquire(acquisition))).await?;
        limits.subtract(&acquired);
        Ok(Box::pin(async move {
            let changed = applied.await?;
            acquired.records.spans = changed.spans;
            acquired.lapsed = changed.lapsed;
            drop(reservation);
            if acquired.records.is_empty() {
                acquired.records.batches.clear();
            }
            Ok(acquired)
        }))
    }

    /// Finds the records that a worker could get now, skipping those reserved for other workers. `records` is the
    /// number that the worker wants; it bounds only the search for records that await redelivery.
    fn candidates(&self, led: &LedWindow, records: i64) -> Candidates {
        // Copy the reserved offsets before reading the window. Once an acquire command is applied, its records are no
        // longer reserved, but locked in the window. In the opposite order, both reads could miss these records, and
        // they would look available.
        let reserved = self
            .queues
            .lock()
            .get(&led.command.target)
            .map(|queue| queue.reserved.clone())
            .unwrap_or_default();
        Candidates::find(led, &reserved, records)
    }
}

/// Whether the window has records whose lock or redelivery delay has ended, but that are not yet available again. A
/// lock counts as ended if it belongs to an earlier session of the requesting worker.
fn has_ended_locks(led: &LedWindow) -> bool {
    led.has_expired() || led.with_window(|window, _| window.has_other_session(&led.command.worker))
}

/// Reads records from the log for a worker, within `limits`: first the `candidates` for redelivery, then new records.
/// Also returns the offsets that were examined, including those that no longer have a record.
async fn select(
    led: &LedWindow,
    mut candidates: Candidates,
    mut limits: AcquireLimits,
) -> QueueResult<(Acquired, Vec<OffsetRun>)> {
    let suspects = candidates.isolate_suspects(&led.command, limits.has_records);
    if let Some(most) = suspects {
        limits.records = limits.records.min(most);
        limits.completes_batch = false;
    }
    if candidates.is_empty() {
        return Ok(Default::default());
    }
    let query = ReadRequest {
        spans: candidates.available,
        limits,
    };
    let cursor = led.with_window(|window, _| window.cursor);
    let found = led.read(query, move |selection| {
        selection.limits.records = selection.limits.records.min(candidates.capacity);
        match cursor.last_id {
            Some(id) if cursor.is_requested => selection.take_after(candidates.next, id),
            _ => selection.take(Span::new(candidates.next..i64::MAX)),
        }
    });
    let FoundRecords { records, runs } = found.await?;
    let is_isolated = suspects.is_some();
    Ok((
        Acquired {
            records,
            is_isolated,
            lapsed: None,
        },
        runs,
    ))
}

impl Default for ReservationQueue {
    fn default() -> Self {
        Self {
            permit: Arc::new(Semaphore::new(1)),
            reserved: Vec::new(),
        }
    }
}

impl Reservation<'_> {
    /// Keeps the offsets in `runs` from being chosen for other workers. Offsets below `next` are redeliveries, and the
    /// rest are new records.
    fn reserve(&mut self, runs: &[OffsetRun], next: i64) {
        let mut reserved = Reserved::default();
        for run in runs {
            if run.start < next {
                reserved.available_end = run.end.min(next);
            }
            if run.end > next {
                reserved.new_end = run.end;
                reserved.new_records += if run.is_gone { 0 } else { run.end - run.start.max(next) };
            }
        }
        self.planner
            .queues
            .lock()
            .entry(self.target)
            .or_default()
            .reserved
            .push(reserved);
        self.reserved = Some(reserved);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut queues = self.planner.queues.lock();
        self.permit = None;
        let queue = queues.entry(self.target).or_default();
        queue.reserved.retain(|other| Some(*other) != self.reserved);
        if Arc::strong_count(&queue.permit) == 1 {
            queues.remove(&self.target);
        }
        drop(queues);
        // Wake the waiting workers, because they may have skipped the records that were reserved until now.
        if self.reserved.is_some() {
            self.planner.wakeups.wake(&[self.target.partition()]);
        }
    }
}
