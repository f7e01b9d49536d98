//! The state machine of one queue in one partition. It has no clock and no I/O, and never looks at the log.
//!
//! ```text
//!   new --acquire--> Held --accept--------------------------------------> finished
//!                    ^  | \--reject, or the last delivery ends--> Rejected, Exhausted --archive--> finished
//!            acquire |  | release, or the lock ends
//!                    |  v
//!                  Available <-- Delayed
//! ```
//!
//! The drawing shows the states of a record. Records from the window's offset `next` on are new. Below `next`, the
//! window keeps the unfinished records as spans of offsets, and all other records are finished.

use super::generated::{Acquisition, Changed, WindowRow};
use super::spans::{ALL, RECORD_BYTES, Spans, worker_bytes};
use super::{
    Acknowledgement, Acknowledgements, Claim, GroupCursor, KnownWorker, QueueError, RecordState, Reset, Span,
    WindowChange, WindowCommand, Worker,
};
use crate::command::{decode_account, encode_account};
use crate::entry_ids::offset_of;
use cluster::catalog::{Account, Charge};
use prost::{DecodeError, Message};
use std::ops::Range;
use storage::planted::{self, Bug};

/// Approximate memory of an empty window.
const WINDOW_BYTES: u64 = 1500;

/// If a command's timestamp is more than this far behind the latest one that the window has seen, the window assumes
/// that the clock was set back. Normal delays in submitting a command are at most half of this limit.
const SET_BACK_MS: i64 = 20_000;

/// The progress of a queue in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    pub(super) next: i64,
    pub(super) spans: Spans,
    pub(super) cursor: GroupCursor,
    /// The number of archived records: those that are finished because they were rejected or used up their deliveries.
    pub(super) archived: i64,
    /// The number of unfinished records that acquisitions have passed, because retention or a trim had deleted them.
    pub(super) lapsed: i64,
    /// The Raft term in which Kafka share consumers acquired the records that they hold. Their locks end when the term
    /// changes. `None` if no share consumer holds records.
    session_term: Option<u64>,
    /// The highest timestamp of the commands applied so far. If a command shows that the clock was set back, this goes
    /// back to that command's timestamp.
    latest_ms: i64,
    account: Account,
}

fn is_at_limit(span: &Span, command: &WindowCommand) -> bool {
    command.max_deliveries.is_some_and(|max| span.deliveries >= max)
}

fn lock_end(command: &WindowCommand) -> Option<i64> {
    Some(command.now_ms.saturating_add_unsigned(command.lock_ms?))
}

impl Window {
    /// Creates the window as it is before `command`, its first command, is applied.
    pub(super) fn new(command: &WindowCommand) -> Self {
        Self {
            next: command.start,
            cursor: command.cursor.unwrap_or_default(),
            account: decode_account(command.account),
            ..Self::default()
        }
    }

    pub(super) fn charge(&self) -> Charge {
        (self.account, WINDOW_BYTES + self.spans.bytes())
    }

    /// The offset of the first unfinished record that is still stored. If there is none, the offset of the next new
    /// record.
    pub(crate) fn first_unfinished(&self, log_start: i64) -> i64 {
        let first_new = self.next.max(log_start);
        self.spans
            .within(log_start..first_new)
            .next()
            .map_or(first_new, |span| span.start)
    }

    /// An upper bound on the bytes by which `command` grows the window.
    pub(super) fn growth(&self, command: &WindowCommand) -> u64 {
        let records = match &command.change.kind {
            Some(WindowChange::Acquire(acquisition)) => {
                let present = acquisition.runs.iter().filter(|run| !run.is_gone);
                present
                    .map(|run| (run.end - run.start.max(self.next)).max(0) as u64)
                    .sum()
            }
            Some(WindowChange::Claim(claim)) if claim.is_forced => claim.ids.len() as u64,
            Some(WindowChange::Claim(_) | WindowChange::AddWorker(())) => 0,
            _ => return 0,
        };
        // Charge for a new worker only if it is a Redis consumer (`is_listed`), because the window remembers those even
        // when they hold no records. Other workers are forgotten along with their records, and must be able to finish
        // records even if the tenant has no memory left.
        let adds_worker = command.worker.is_listed && self.known(&command.worker).is_none();
        records * RECORD_BYTES + if adds_worker { worker_bytes(&command.worker) } else { 0 }
    }

    /// Looks up the window's entry for the worker with the same name as `worker`. The entry may belong to a different
    /// session of that worker.
    pub(super) fn known(&self, worker: &Worker) -> Option<&Worker> {
        self.spans.workers().get(&worker.key()).map(|known| &known.worker)
    }

    /// Whether the window is outdated: a record's lock or redelivery delay has ended, share consumers hold records from
    /// a Raft term other than `term`, or the clock was set back. Applying any command would then update the window.
    pub(super) fn has_expired(&self, term: u64, now_ms: i64) -> bool {
        self.session_term.is_some_and(|own| own != term)
            || self.spans.next_due_ms().is_some_and(|due| due <= now_ms)
            || self.is_set_back(now_ms)
    }

    fn is_set_back(&self, now_ms: i64) -> bool {
        self.latest_ms - now_ms > SET_BACK_MS
    }

    /// Whether an earlier session of the worker still holds records.
    pub(super) fn has_other_session(&self, worker: &Worker) -> bool {
        self.known(worker).is_some_and(|known| known.session != worker.session)
    }

    /// Whether `all` names a record that is held, or that waits for its dead letter.
    pub(super) fn awaits_any(&self, all: &Acknowledgements) -> bool {
        all.runs.iter().any(|run| {
            let is_held = |span: &Span| span.holder.is_some() && run.id_ms.is_none_or(|ms| ms == span.id_ms);
            let mut spans = self.spans.within(run.start..run.end);
            spans.any(|span| is_held(&span) || span.is_dead())
        })
    }

    /// Applies a command. Expired locks and redelivery delays are ended first, even if the command's own change is then
    /// refused.
    pub(super) fn apply(&mut self, command: &WindowCommand) -> Result<Changed, QueueError> {
        self.follow_clock(command.now_ms);
        self.add_deadlines(command);
        self.expire(command);
        let worker = &command.worker;
        let mut changed = Changed::default();
        match &command.change.kind {
            Some(WindowChange::Acquire(acquisition)) => changed = self.acquire(acquisition, command),
            Some(WindowChange::Acknowledge(all)) => changed.count = self.acknowledge(all, command)?,
            Some(WindowChange::Claim(claim)) => changed.spans = self.claim(claim, command),
            Some(WindowChange::Reset(reset)) => self.reset(*reset),
            Some(WindowChange::EndSession(())) if self.known(worker) == Some(worker) => self.release_all(command),
            Some(WindowChange::AddWorker(())) if self.known(worker).is_none() => {
                self.spans.add_worker(worker, None);
                changed.count = 1;
            }
            Some(WindowChange::RemoveWorker(())) => {
                for span in self.held_by(worker, ALL) {
                    self.spans.remove(span.offsets());
                    changed.count += span.records();
                }
                self.spans.remove_worker(worker.key());
            }
            Some(WindowChange::EndSession(()) | WindowChange::AddWorker(()) | WindowChange::Delete(())) | None => {}
        }
        if self.spans.count(RecordState::Held) == 0 {
            self.session_term = None;
        }
        if storage::CHECKS_INVARIANTS {
            self.spans.assert_invariants();
        }
        changed.count += changed.spans.iter().map(Span::records).sum::<i64>();
        Ok(changed)
    }

    fn select(&self, offsets: Range<i64>, matches: impl Fn(&Span) -> bool) -> Vec<Span> {
        self.spans.within(offsets).filter(matches).collect()
    }

    fn held_by(&self, worker: &Worker, offsets: Range<i64>) -> Vec<Span> {
        let key = worker.key();
        if self.spans.workers().get(&key).is_none_or(|known| known.held == 0) {
            return Vec::new();
        }
        self.select(offsets, |span| span.holder == Some(key))
    }

    /// If the clock was set back, moves the window's timestamps back too. Otherwise, correcting a clock that was a
    /// month ahead would leave records locked or delayed for a month.
    fn follow_clock(&mut self, now_ms: i64) {
        if self.is_set_back(now_ms) {
            self.spans.move_back_to(now_ms);
            self.latest_ms = now_ms;
        } else {
            self.latest_ms = self.latest_ms.max(now_ms);
        }
    }

    /// Whether the queue now has a lock timeout, but some records were acquired without one and so have no deadline.
    pub(super) fn lacks_deadlines(&self, command: &WindowCommand) -> bool {
        command.lock_ms.is_some() && self.spans.has_endless_locks()
    }

    fn add_deadlines(&mut self, command: &WindowCommand) {
        if self.lacks_deadlines(command) {
            for span in self.select(ALL, |span| span.holder.is_some() && span.due_ms.is_none()) {
                self.spans.put(Span {
                    due_ms: lock_end(command),
                    timed_ms: command.now_ms,
                    ..span
                });
            }
        }
    }

    fn expire(&mut self, command: &WindowCommand) {
        if !self.has_expired(command.term, command.now_ms) {
            return;
        }
        // The leader has changed, so the workers' share sessions have probably ended. Make their records available
        // again, and do not count the delivery, because the records were not at fault.
        if self.session_term.take_if(|term| *term != command.term).is_some() {
            for span in self.select(ALL, |span| span.holder.is_some()) {
                self.undo(span);
            }
        }
        for span in self.select(ALL, |span| span.due_ms.is_some_and(|due| due <= command.now_ms)) {
            if span.has_delivery_left {
                // The lock has expired, but this record may not be at fault: the worker may have crashed on another
                // record of the same delivery. So make this record available again. If it has reached the delivery
                // limit, it is delivered one last time, alone.
                self.spans.put(span.with_state(RecordState::Available));
            } else {
                self.release(span, 0, command);
            }
            if planted::has(Bug::SkipsExpired) {
                self.spans.remove(span.offsets());
            }
        }
    }

    /// Locks records for the worker of `command`, and returns them. `acquisition` lists the records, as chosen by the
    /// leader. Those that are no longer available are skipped.
    fn acquire(&mut self, acquisition: &Acquisition, command: &WindowCommand) -> Changed {
        if self.has_other_session(&command.worker) {
            self.release_all(command);
        }
        let mut acquired = Vec::new();
        let mut lapsed = 0;
        for run in &acquisition.runs {
            let earlier = run.start..run.end.min(self.next);
            let mut spans = self.select(earlier, |span| span.state() == RecordState::Available);
            // Deliver new records only if the chosen offsets include the queue's first undelivered offset. They can
            // start later if an earlier acquire command has failed. Advancing the queue's position would then skip the
            // records of that command.
            if run.offsets().contains(&self.next) {
                let new = Span {
                    id_ms: run.id_ms,
                    ..Span::new(self.next..run.end)
                };
                if !run.is_gone {
                    self.advance_cursor(new, acquisition);
                }
                spans.push(new);
                self.next = run.end;
            }
            for mut span in spans {
                if run.is_gone {
                    lapsed += (span.end.min(acquisition.log_start) - span.start).max(0);
                    // These offsets have no records to deliver, for example after compaction, so mark them as finished.
                    // As in Redis, a record stays pending if a worker still holds it from before a reset of the queue's
                    // position.
                    for unheld in self.select(span.offsets(), |span| span.holder.is_none()) {
                        self.spans.remove(unheld.offsets());
                    }
                } else {
                    // Set the time part of the records' Redis ids. Only some acquire commands carry it, and the others
                    // pass 0. Taking the maximum keeps a value that an earlier delivery has stored.
                    span.id_ms = span.id_ms.max(run.id_ms);
                    span.deliveries = span.deliveries.saturating_add(1);
                    // Decide now whether the record will be delivered again if its lock times out. The decision is
                    // stored, so that lowering the delivery limit while the record is held does not change it.
                    span.has_delivery_left = command.worker.session.is_none() && !is_at_limit(&span, command);
                    acquired.push(self.hold(span, command.now_ms, command));
                }
            }
        }
        if acquisition.counts_lapsed() {
            self.lapsed += lapsed;
        }
        Changed {
            count: 0,
            spans: acquired,
            lapsed: (lapsed > 0).then_some(lapsed),
        }
    }

    /// Updates what Redis reports about the group once the records in `delivered` were delivered: the last delivered id
    /// and `entries-read`. As in Redis, an unknown `entries-read` becomes known when a delivery includes the first or
    /// the last record of the log.
    fn advance_cursor(&mut self, delivered: Span, acquisition: &Acquisition) {
        let entries_read = match self.cursor.entries_read {
            _ if delivered.start <= acquisition.log_start => Some(delivered.end),
            Some(count) => Some(count.saturating_add(delivered.records())),
            None => (delivered.end >= acquisition.log_end).then_some(delivered.end),
        };
        self.cursor = GroupCursor {
            last_id: delivered.ids().next_back(),
            is_requested: false,
            entries_read,
        };
    }

    /// Locks records for the command's worker.
    fn hold(&mut self, span: Span, delivered_ms: i64, command: &WindowCommand) -> Span {
        let held = Span {
            holder: Some(command.worker.key()),
            delivered_ms,
            due_ms: lock_end(command),
            timed_ms: command.now_ms,
            ..span.with_state(RecordState::Held)
        };
        self.session_term = command.worker.session.map(|_| command.term);
        self.spans.add_worker(&command.worker, Some(command.now_ms));
        self.spans.put(held);
        held
    }

    fn acknowledge(&mut self, all: &Acknowledgements, command: &WindowCommand) -> Result<i64, QueueError> {
        let worker = &command.worker;
        let holds = |offsets: Range<i64>| {
            let held: i64 = self.held_by(worker, offsets.clone()).iter().map(Span::records).sum();
            self.known(worker) == Some(worker) && offsets.start.checked_add(held) == Some(offsets.end)
        };
        if worker.session.is_some() && !all.runs.iter().all(|run| holds(run.start..run.end)) {
            return Err(QueueError::NotHeld);
        }
        let mut count = 0;
        for run in &all.runs {
            let offsets = run.start..run.end;
            let spans = match run.outcome() {
                Acknowledgement::Archive => self.select(offsets, Span::is_dead),
                Acknowledgement::Undo => self.held_by(worker, offsets),
                _ => self.select(offsets, |span| {
                    span.holder.is_some() && run.id_ms.is_none_or(|ms| ms == span.id_ms)
                }),
            };
            for span in spans {
                count += span.records();
                match run.outcome() {
                    Acknowledgement::Accept => self.spans.remove(span.offsets()),
                    Acknowledgement::Release => self.release(span, all.delay_ms, command),
                    Acknowledgement::Reject => self.give_up(span.with_state(RecordState::Rejected), command),
                    Acknowledgement::Renew => {
                        self.hold(span, span.delivered_ms, command);
                    }
                    Acknowledgement::Undo => self.undo(span),
                    Acknowledgement::Archive => self.archive(span),
                }
            }
        }
        Ok(count)
    }

    fn release(&mut self, span: Span, delay_ms: u64, command: &WindowCommand) {
        if is_at_limit(&span, command) {
            self.give_up(span.with_state(RecordState::Exhausted), command);
        } else if delay_ms > 0 {
            let due_ms = Some(command.now_ms.saturating_add_unsigned(delay_ms));
            self.spans.put(Span {
                due_ms,
                timed_ms: command.now_ms,
                ..span.with_state(RecordState::Delayed)
            });
        } else {
            self.spans.put(span.with_state(RecordState::Available));
        }
    }

    fn release_all(&mut self, command: &WindowCommand) {
        for span in self.held_by(&command.worker, ALL) {
            self.release(span, 0, command);
        }
    }

    fn undo(&mut self, mut span: Span) {
        span.deliveries = span.deliveries.saturating_sub(1);
        self.spans.put(span.with_state(RecordState::Available));
    }

    fn give_up(&mut self, span: Span, command: &WindowCommand) {
        if command.has_dead_letters {
            self.spans.put(span);
        } else {
            self.archive(span);
        }
    }

    fn archive(&mut self, span: Span) {
        self.spans.remove(span.offsets());
        self.archived += span.records();
    }

    fn claim(&mut self, claim: &Claim, command: &WindowCommand) -> Vec<Span> {
        let key = command.worker.key();
        if self.known(&command.worker).is_none() && command.worker.is_listed {
            self.spans.add_worker(&command.worker, None);
        }
        let may_take = |span: &Span| {
            let is_idle = (command.now_ms - span.delivered_ms).max(0) >= claim.min_idle_ms;
            // A record at its delivery limit can't be claimed for another delivery. Its lock must time out instead,
            // after which the record is delivered alone one last time or becomes a dead letter.
            let is_spent = claim.is_delivery && span.due_ms.is_some() && is_at_limit(span, command);
            span.holder.is_some_and(|holder| holder == key || !claim.only_own) && is_idle && !is_spent
        };
        let mut claimed = Vec::new();
        for id in &claim.ids {
            let Some((offset, id_ms)) = offset_of(*id).zip(i64::try_from(id.ms).ok()) else {
                continue;
            };
            let offsets = offset.0..offset.0 + 1;
            let mut span = match self.spans.within(offsets.clone()).next() {
                Some(span) if span.id_ms == id_ms && may_take(&span) => span,
                None if claim.is_forced => Span {
                    deliveries: 1,
                    id_ms,
                    ..Span::new(offsets)
                },
                _ => continue,
            };
            let counted = span.deliveries.saturating_add(claim.is_delivery.into());
            span.deliveries = claim.deliveries.unwrap_or(counted);
            if claim.is_delivery {
                span.has_delivery_left = claim.ids.len() > 1 || !is_at_limit(&span, command);
            }
            claimed.push(self.hold(span, command.now_ms.saturating_sub(claim.idle_ms).max(0), command));
        }
        claimed
    }

    fn reset(&mut self, reset: Reset) {
        for span in self.select(ALL, |span| span.holder.is_none() || reset.cursor.is_none()) {
            self.spans.remove(span.offsets());
        }
        self.next = reset.to;
        self.cursor = reset.cursor.unwrap_or_default();
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let replicated = |known: &KnownWorker| KnownWorker {
            seen_ms: 0,
            ..known.clone()
        };
        let row = WindowRow {
            cursor: self.cursor,
            next: self.next,
            spans: self.spans.within(ALL).collect(),
            workers: self.spans.workers().values().map(replicated).collect(),
            archived: self.archived,
            lapsed: (self.lapsed > 0).then_some(self.lapsed),
            session_term: self.session_term,
            latest_ms: self.latest_ms,
            account: encode_account(self.account),
        };
        row.encode_to_vec()
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let row = WindowRow::decode(row)?;
        let mut spans = Spans::default();
        for known in &row.workers {
            spans.add_worker(&known.worker, known.active_ms);
        }
        row.spans.into_iter().for_each(|span| spans.put(span));
        Ok(Self {
            next: row.next,
            cursor: row.cursor,
            spans,
            archived: row.archived,
            lapsed: row.lapsed.unwrap_or(0),
            session_term: row.session_term,
            latest_ms: row.latest_ms,
            account: decode_account(row.account),
        })
    }
}
