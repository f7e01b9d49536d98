//! Starts the next step of each record: a delivery, or a write to the dead-letter topic. From the outcome, it decides
//! whether the record is finished, is retried, or becomes a dead letter.

use super::Environment;
use super::driver::Signal;
use super::item::{Attempt, Item, ItemStep, StepOutcome, Work};
use super::partition::Partition;
use super::probes;
use crate::dead_letter::Stage;
use crate::deliver::{Blame, Breaker, Evidence, Failure, Gate, Outage, Refusals, Verdict};
use crate::record::Failures;
use crate::scheduler::{Assignment, QueueId, Scheduler};
use futures::FutureExt;
use jiff::Timestamp;
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// Holds the records that were read and are not finished, and tracks the health of the handler.
pub(super) struct Dispatcher {
    environment: Environment,
    work: Arc<Work>,
    runtime: Handle,
    scheduler: Scheduler<Item>,
    in_flight: HashMap<QueueId, (AbortHandle, Gate)>,
    breaker: Breaker,
    evidence: Evidence,
    /// Since when the handler seems misconfigured (wrong URL or credentials, say), and why. The circuit breaker does
    /// not cover this: it opens only after several records have failed, and there may be only one record to deliver.
    misconfigured: Option<(Instant, String)>,
    refusals: Refusals,
    /// Records that the handler has refused. They wait here until it is known whether the record or the handler is at
    /// fault.
    undecided: Vec<Item>,
}

impl Dispatcher {
    pub fn new(environment: Environment, work: Arc<Work>) -> Self {
        let retry = &environment.retry;
        Self {
            work,
            runtime: Handle::current(),
            scheduler: Scheduler::default(),
            in_flight: HashMap::new(),
            breaker: Breaker::new(retry.base),
            evidence: Evidence::default(),
            misconfigured: None,
            refusals: Refusals::new(retry.refusals),
            undecided: Vec::new(),
            environment,
        }
    }

    /// The per-key queues of the records that wait to be delivered or written as dead letters.
    pub fn scheduler(&self) -> &Scheduler<Item> {
        &self.scheduler
    }

    /// Yields, for each delivery or dead-letter write in flight, the partition of its record.
    pub fn in_flight(&self) -> impl ExactSizeIterator<Item = Assignment> {
        self.in_flight.keys().map(|(assignment, _)| *assignment)
    }

    /// Whether any of these partitions has a delivery or dead-letter write in flight.
    pub fn is_busy(&self, assignments: &[Assignment]) -> bool {
        self.in_flight().any(|assignment| assignments.contains(&assignment))
    }

    /// If the handler currently accepts no records, returns since when, and why.
    pub fn outage(&self) -> Option<(Instant, &str)> {
        let misconfigured = self.misconfigured.as_ref().map(|(since, why)| (*since, why.as_str()));
        self.breaker.open().or_else(|| self.refusals.fault()).or(misconfigured)
    }

    /// How many additional keys may have unfinished records in each partition, beyond the usual limit `MAX_KEYS`. The
    /// number grows while the circuit breaker is open and it is unclear whether the handler or the records are at
    /// fault. The connector then reads further ahead, to find a good record for a trial delivery.
    pub fn read_ahead(&self) -> usize {
        probes::read_ahead(&self.breaker)
    }

    pub fn assign(&mut self, assignment: Assignment) {
        self.scheduler.assign(assignment);
    }

    pub fn push(&mut self, item: Item) {
        self.scheduler.push(item.queue, item);
    }

    /// Drops a partition's records that wait for delivery. Its deliveries and dead-letter writes in flight continue.
    pub fn revoke(&mut self, assignment: Assignment) {
        self.scheduler.revoke(assignment);
        self.undecided.retain(|item| item.queue.0 != assignment);
    }

    /// Drops a partition's records that wait for delivery, and aborts its deliveries and dead-letter writes in flight.
    pub fn abort(&mut self, assignment: Assignment) {
        self.revoke(assignment);
        for (_, (step, _)) in self.in_flight.extract_if(|(of, _), _| *of == assignment) {
            step.abort();
            self.breaker.abandoned();
        }
    }

    /// Aborts the deliveries from these partitions that have not reached the handler.
    pub fn abort_waiting(&mut self, assignments: &[Assignment]) {
        let waiting = (self.in_flight).extract_if(|(of, _), (_, gate)| assignments.contains(of) && gate.close());
        for (_, (step, _)) in waiting {
            step.abort();
            self.breaker.abandoned();
        }
    }

    /// Starts deliveries and dead-letter writes while records are ready, fewer than `source.concurrency` are in flight,
    /// and the circuit breaker allows it.
    pub fn dispatch(&mut self) {
        let now = Instant::now();
        let concurrency = self.environment.source.concurrency;
        self.scheduler.wake(now);
        while self.in_flight.len() < concurrency && self.scheduler.is_ready() && self.breaker.admit(now) {
            let Some(item) = probes::take(&mut self.scheduler, &self.breaker) else {
                return self.breaker.abandoned();
            };
            self.start(item);
        }
        if self.in_flight.is_empty() && !self.scheduler.is_ready() {
            self.blame_undecided();
        }
    }

    /// The time until the next retry of a record, or the circuit breaker's next trial delivery, is due. `None` if
    /// neither is pending.
    pub fn pause(&self) -> Option<Duration> {
        let probe = self.breaker.next_probe().filter(|_| self.scheduler.is_ready());
        let due = [self.scheduler.next_wake(), probe].into_iter().flatten().min()?;
        Some(due.saturating_duration_since(Instant::now()))
    }

    /// Spawns a task that delivers the record or writes its dead letter. Later records in the same per-key queue wait
    /// meanwhile.
    fn start(&mut self, mut item: Item) {
        if item.step == ItemStep::Deliver {
            item.attempts = item.attempts.saturating_add(1);
        }
        item.started = Instant::now();
        if let Some(mark) = &item.failed_at {
            item.was_overtaken = self.evidence.has_accepted_since(mark);
            item.is_suspect = self.evidence.has_worked_since(mark);
        }
        let work = self.work.clone();
        let signals = self.environment.signals.clone();
        let queue = item.queue;
        let gate = match item.step {
            ItemStep::Deliver => Gate::default(),
            ItemStep::DeadLetter(_) => Gate::passed(),
        };
        let task_gate = gate.clone();
        let task = self.runtime.spawn(async move {
            // Catch panics: a bug that one record triggers must not stop the other records.
            let step = AssertUnwindSafe(work.step(&mut item, &task_gate)).catch_unwind().await;
            let outcome =
                step.unwrap_or_else(|_| StepOutcome::Undecodable("the connector failed on this record".into()));
            let took = item.started.elapsed();
            let _ = signals.send(Signal::Finished(Box::new(Attempt { item, outcome, took })));
        });
        self.in_flight.insert(queue, (task.abort_handle(), gate));
    }

    /// Handles the outcome of a delivery or dead-letter write for a record of `partition`.
    pub fn finished(&mut self, attempt: Attempt, partition: &mut Partition) {
        self.environment.observer.attempt(&attempt);
        let Attempt { mut item, outcome, .. } = attempt;
        self.in_flight.remove(&item.queue);
        item.waits_for_registry = matches!(outcome, StepOutcome::RegistryTrouble(_));
        if !matches!(outcome, StepOutcome::Delivered(..)) {
            // This attempt never reached the handler, so it does not show whether the handler works. If it was the open
            // circuit breaker's trial delivery, let the breaker start another trial.
            self.breaker.abandoned();
        }
        match outcome {
            StepOutcome::Delivered(verdict, _) => self.delivered(item, verdict, partition),
            StepOutcome::Undecodable(reason) => {
                note(&mut item, &Failure::because(reason));
                self.give_up(item, Stage::Decode);
            }
            StepOutcome::RegistryTrouble(reason) => {
                note(&mut item, &Failure::because(reason));
                self.retry(item, None);
            }
            StepOutcome::DeadLettered => {
                if let ItemStep::DeadLetter(stage) = item.step {
                    self.environment.observer.metrics.dead_letter(stage.into());
                }
                self.finish(&item, partition);
            }
            StepOutcome::DeadLetterFailed(reason) => {
                self.environment.observer.cluster_trouble(&reason);
                self.retry(item, None);
            }
        }
    }

    fn delivered(&mut self, mut item: Item, verdict: Verdict, partition: &mut Partition) {
        let has_responded = matches!(
            verdict,
            Verdict::Accepted { .. } | Verdict::Refused(_) | Verdict::Busy(_)
        );
        if has_responded {
            self.misconfigured = None;
            if self.breaker.on_response() {
                self.evidence.end_outage();
                tracing::info!("the run responds again");
            }
        }
        if let Some(failure) = verdict.failure() {
            note(&mut item, failure);
            partition.failed_keys.insert(item.queue);
            let may_count = !matches!(verdict, Verdict::Unavailable(_)) && failure.retry_after.is_none();
            partition.needs_other_key = self.work.dead_letters.is_some() && may_count;
        }
        match &verdict {
            Verdict::Accepted { .. } => {
                self.refusals.accept();
                self.evidence.accept(item.started, item.failed_at.as_ref());
                self.finish(&item, partition);
                self.blame_undecided();
            }
            Verdict::Refused(failure) => self.refused(item, failure),
            Verdict::Busy(failure) => self.retry_or_give_up(item, failure, partition),
            Verdict::Failed(failure) | Verdict::Misconfigured(failure) => {
                if matches!(verdict, Verdict::Misconfigured(_)) && partition.ledger.attempts(item.record.offset) == 0 {
                    self.report_misconfigured(&item, failure);
                }
                // Only a record's first failure counts towards opening the circuit breaker, because its repeated
                // failures say nothing new about the handler. An open breaker is told of every failure, because it
                // waits for the outcome of its trial delivery.
                if item.failed_at.is_none() || self.breaker.open().is_some() {
                    self.run_failed(failure, Outage::Unclear);
                }
                self.retry_or_give_up(item, failure, partition);
            }
            Verdict::Unavailable(failure) => {
                self.run_failed(failure, Outage::Unavailable);
                self.retry(item, failure.retry_after);
            }
        }
    }

    fn run_failed(&mut self, failure: &Failure, outage: Outage) {
        let reason = &failure.reason;
        if self.breaker.failed(Instant::now(), reason, outage, failure.retry_after) {
            tracing::warn!(
                "the run accepts no records ({reason}); delivery is paused, and is retried with one record at a time"
            );
        }
    }

    /// Warns that the handler seems misconfigured. It warns only if the handler has rejected a record twice, and has
    /// accepted no other record in between.
    fn report_misconfigured(&mut self, item: &Item, failure: &Failure) {
        let Some(mark) = &item.failed_at else { return };
        if self.misconfigured.is_none() && !self.evidence.has_accepted_since(mark) {
            tracing::warn!("the run accepts no records ({}): check [deliver]", failure.reason);
            self.misconfigured = Some((Instant::now(), failure.reason.clone()));
        }
    }

    fn refused(&mut self, mut item: Item, failure: &Failure) {
        let was_broken = self.refusals.fault().is_some();
        match self
            .refusals
            .refuse(&mut item.refused_at, &failure.reason, Instant::now())
        {
            Blame::Record => self.give_up(item, Stage::Deliver),
            Blame::Undecided => self.undecided.push(item),
            Blame::Run => {
                if !was_broken {
                    tracing::warn!(
                        "the run refuses every record ({}); they wait until it accepts one",
                        failure.reason
                    );
                }
                for item in std::mem::take(&mut self.undecided).into_iter().chain([item]) {
                    self.retry(item, None);
                }
            }
        }
    }

    /// Treats all refused records in `self.undecided` as bad records, and gives up on them. They were waiting for
    /// evidence of whether they or the handler are at fault. Call this when the handler has accepted another record, or
    /// when no other record is left to try.
    fn blame_undecided(&mut self) {
        for item in std::mem::take(&mut self.undecided) {
            self.give_up(item, Stage::Deliver);
        }
    }

    fn finish(&mut self, item: &Item, partition: &mut Partition) {
        partition.finish(item);
        self.scheduler.release(item.queue);
    }

    /// Handles a record that was found to be the cause of its own failure. It becomes a dead letter. If there is no
    /// dead-letter topic, it is retried every `retry.max`, and later records with its key must wait.
    fn give_up(&mut self, mut item: Item, stage: Stage) {
        if self.work.dead_letters.is_some() {
            item.step = ItemStep::DeadLetter(stage);
            return self.start(item);
        }
        if let Some(failures) = item.failures.as_ref().filter(|_| !item.is_reported) {
            item.is_reported = true;
            tracing::warn!(
                "{} is blocking its key: {} (set deliver.dead_letter to move such records to a dead-letter topic)",
                crate::event::id(&item.record),
                failures.reason
            );
        }
        self.hold(item, self.environment.retry.max);
    }

    /// Handles a failed delivery for which the record itself may be at fault. Retries the record, or gives it up after
    /// `retry.attempts` attempts if there is a dead-letter topic. An attempt counts only if other records have shown
    /// that the handler works since this record's last failure (see `Evidence::has_worked_since`). A response with
    /// `Retry-After` never counts.
    fn retry_or_give_up(&mut self, mut item: Item, failure: &Failure, partition: &mut Partition) {
        let is_outage = self.breaker.open().is_some();
        // Do not update the record's failure time (`failed_at`) on every retry. The record can be blamed only once the
        // handler has accepted another record since that time, and a slow handler may never do so between two retries.
        // So update the time only after such a success, or during an outage of the handler.
        if item.failed_at.is_none() || item.was_overtaken || is_outage {
            item.failed_at = Some(self.evidence.fail(Instant::now()));
        }
        if item.is_suspect && !is_outage && failure.retry_after.is_none() {
            let ledger = &mut partition.ledger;
            let offset = item.record.offset;
            // The record's first failure was not counted, because the handler might have been at fault. This failure
            // shows that the record is at fault, so count both.
            if ledger.attempts(offset) == 0 {
                ledger.fail(offset);
            }
            if ledger.fail(offset) >= self.environment.retry.attempts && self.work.dead_letters.is_some() {
                return self.give_up(item, Stage::Deliver);
            }
        }
        self.retry(item, failure.retry_after);
    }

    /// Schedules a retry of the record. The pause starts at `deliver.retry.base`, and doubles with each failure up to
    /// `deliver.retry.max`. Up to 20% jitter spreads out the retries. The pause is at least `requested`, the handler's
    /// `Retry-After`.
    fn retry(&mut self, mut item: Item, requested: Option<Duration>) {
        let retry = &self.environment.retry;
        let doubled = retry.base.saturating_mul(1 << item.retries);
        item.retries = (item.retries + 1).min(20);
        let pause = doubled.min(retry.max).mul_f64(rand::random_range(0.8..1.0));
        self.hold(item, pause.max(requested.unwrap_or_default()));
    }

    fn hold(&mut self, item: Item, pause: Duration) {
        self.scheduler.hold(item.queue, item, Instant::now() + pause);
    }
}

fn note(item: &mut Item, failure: &Failure) {
    item.failures = Some(Failures {
        since: item.failures.as_ref().map_or_else(Timestamp::now, |f| f.since),
        attempts: item.attempts,
        status: failure.status,
        reason: failure.reason.clone(),
    });
}
