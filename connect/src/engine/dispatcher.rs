//! Starts the next step of each record: a delivery, or a write to the dead-letter topic. From the outcome, it decides
//! whether the record is finished, is retried, or becomes a dead letter.

mod batches;

use super::Environment;
use super::driver::Signal;
use super::item::{Item, ItemStep};
use super::partition::Partition;
use super::payload_memory::{MemoryShare, PayloadMemory};
use super::probes;
use super::schemas::MissingSchemas;
use super::work::{Attempt, StepOutcome, Work};
use crate::dead_letter::Stage;
use crate::deliver::{Blame, Breaker, Evidence, Failure, Gate, Outage, Refusals, Splits, Verdict};
use crate::ledger::{MAX_KEYS, Marks};
use crate::observe::Outcome;
use crate::record::Failures;
use crate::scheduler::{Assignment, QueueId, Scheduler};
use jiff::Timestamp;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tessaridb_registry::SchemaName;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// Holds the records that were read and are not finished, and tracks the health of the handler.
pub(super) struct Dispatcher {
    environment: Environment,
    work: Arc<Work>,
    runtime: Handle,
    scheduler: Scheduler<Item>,
    in_flight: HashMap<QueueId, (AbortHandle, Gate)>,
    memory: PayloadMemory,
    memory_shares: HashMap<Assignment, Arc<MemoryShare>>,
    breaker: Breaker,
    evidence: Evidence,
    /// Since when the handler seems misconfigured (wrong URL or credentials, say), and why. The circuit breaker does
    /// not cover this: it opens only after several records have failed, and there may be only one record to deliver.
    misconfigured: Option<(Instant, String)>,
    refusals: Refusals,
    /// Records that the handler has refused. They wait here until it is known whether the record or the handler is at
    /// fault.
    undecided: Vec<Item>,
    splits: Splits,
    pub schemas: MissingSchemas,
}

impl Dispatcher {
    pub fn new(environment: Environment, work: Arc<Work>) -> Self {
        let retry = &environment.retry;
        Self {
            schemas: MissingSchemas::new(environment.clone(), work.clone()),
            splits: Splits::new(retry.base),
            work,
            runtime: Handle::current(),
            scheduler: Scheduler::new(environment.batch),
            in_flight: HashMap::new(),
            memory: PayloadMemory::new(environment.source.buffer.as_u64()),
            memory_shares: HashMap::new(),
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

    /// How many keys may have unfinished records in each partition, not counting those that have failed.
    ///
    /// Single events need only as many as a commit can list. The number grows while the circuit breaker is open and it
    /// is unclear whether the handler or the records are at fault. The connector then reads further ahead, to find a
    /// good record for a trial delivery. Batches need more keys, so only the buffer limits them.
    pub fn max_keys(&self) -> usize {
        match self.environment.batch.records {
            1 => MAX_KEYS + probes::read_ahead(&self.breaker),
            _ => usize::MAX,
        }
    }

    pub fn assign(&mut self, assignment: Assignment) {
        self.scheduler.assign(assignment);
    }

    pub fn push(&mut self, item: Item) {
        self.scheduler.push(item);
    }

    /// Drops a partition's records that wait for delivery. Its deliveries and dead-letter writes in flight continue.
    pub fn revoke(&mut self, assignment: Assignment) {
        self.scheduler.revoke(assignment);
        self.schemas.revoke(assignment);
        self.memory_shares.remove(&assignment);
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
        while self.in_flight.len() < concurrency && self.scheduler.is_due(now) && self.breaker.admit(now) {
            let Some(items) = probes::take(&mut self.scheduler, &self.breaker, now) else {
                return self.breaker.abandoned();
            };
            self.start(items);
        }
        if self.in_flight.is_empty() && !self.scheduler.is_ready() {
            self.blame_undecided();
        }
    }

    /// The time until the next retry, batch or trial delivery is due. `None` if none is pending.
    pub fn pause(&self) -> Option<Duration> {
        let now = Instant::now();
        let probe = self.breaker.next_probe().filter(|_| self.scheduler.is_due(now));
        let due = [self.scheduler.next_wake(now), probe].into_iter().flatten().min()?;
        Some(due.saturating_duration_since(now))
    }

    /// Spawns a task that delivers the records, or writes the dead letter of a single one. Later records in their
    /// queues wait meanwhile.
    fn start(&mut self, mut items: Vec<Item>) {
        let now = Instant::now();
        for item in &mut items {
            item.started = now;
            if let Some(mark) = &item.failed_at {
                item.was_overtaken = self.evidence.has_accepted_since(mark);
                item.is_suspect = self.evidence.has_worked_since(mark);
            }
        }
        let work = self.work.clone();
        let signals = self.environment.signals.clone();
        let id = items[0].queue;
        let gate = match items[0].step {
            ItemStep::Deliver => Gate::default(),
            ItemStep::DeadLetter(_) => Gate::passed(),
        };
        let memory = self.memory_shares.entry(id.0);
        let memory = memory.or_insert_with(|| Arc::new(self.memory.share())).clone();
        let task_gate = gate.clone();
        let task = self.runtime.spawn(async move {
            let attempt = work.attempt(id, items, &task_gate, &memory).await;
            let _ = signals.send(Signal::Finished(Box::new(attempt)));
        });
        self.in_flight.insert(id, (task.abort_handle(), gate));
    }

    /// Handles the outcome of a delivery or dead-letter write for records of `partition`.
    pub fn finished(&mut self, attempt: Attempt, partition: &mut Partition) {
        let Attempt { mut items, took, .. } = attempt;
        self.in_flight.remove(&attempt.id);
        self.take_back(attempt.left_out, partition);
        if !matches!(attempt.outcome, Some(StepOutcome::Delivered(_))) {
            // This attempt never reached the handler, so it does not show whether the handler works. If it was the open
            // circuit breaker's trial delivery, let the breaker start another trial.
            self.breaker.abandoned();
        }
        let Some(outcome) = attempt.outcome else { return };
        self.environment.observer.attempt(&items, Outcome::Step(&outcome), took);
        items.iter_mut().for_each(|item| item.traced = None);
        match outcome {
            StepOutcome::Delivered(verdict) => self.delivered(items, &verdict, partition),
            StepOutcome::DeadLettered => {
                if let ItemStep::DeadLetter(stage) = items[0].step {
                    self.environment.observer.metrics.dead_letter(stage.into());
                }
                let reason = items[0].failures.as_ref().map_or("", |failures| &failures.reason);
                let id = crate::event::id(&items[0].record);
                tracing::warn!("{id} is a dead letter: {reason:.300}");
                partition.ledger.marks.dead_letter = Some(Marks::now());
                self.finish(&items, partition);
            }
            StepOutcome::DeadLetterFailed(reason) => {
                self.environment.observer.cluster_trouble(&reason);
                self.retry(items, None);
            }
        }
    }

    /// Handles the end of a request to the Schema Registry.
    pub fn schema_fetched(&mut self, schema: &SchemaName, fetched: Result<(), String>) {
        let Err(error) = fetched else {
            return (self.schemas.arrived(schema).into_iter()).for_each(|queue| self.scheduler.release(queue));
        };
        let queue = self.schemas.failed(schema, &error);
        if let Some(item) = queue.and_then(|queue| self.scheduler.front(queue)) {
            let outcome = Outcome::RegistryTrouble(&error);
            (self.environment.observer).attempt(std::slice::from_ref(item), outcome, Duration::ZERO);
        }
    }

    fn delivered(&mut self, mut items: Vec<Item>, verdict: &Verdict, partition: &mut Partition) {
        let has_responded = matches!(
            verdict,
            Verdict::Accepted { .. } | Verdict::Refused(_) | Verdict::Busy(_)
        );
        if has_responded {
            self.misconfigured = None;
            if self.breaker.on_response(items[0].started) {
                self.evidence.end_outage();
                tracing::info!("the run responds again");
            }
        }
        let Some(failure) = verdict.failure() else {
            self.refusals.accept(Instant::now());
            self.splits.accept();
            let marks = items.iter().map(|item| item.failed_at.as_ref());
            self.evidence.accept(items[0].started, marks);
            self.finish(&items, partition);
            return self.blame_undecided();
        };
        note(&mut items, failure);
        let may_count = !matches!(verdict, Verdict::Unavailable(_)) && failure.retry_after.is_none();
        if let [item] = &mut items[..] {
            partition.failed_keys.insert(item.queue);
            partition.needs_other_key = self.work.dead_letters.is_some() && may_count;
            if may_count {
                // Only the attempts of a single record can count against it.
                item.max_batch = 1;
            }
        }
        if let Verdict::Unavailable(_) = verdict {
            self.run_failed(failure, Outage::Unavailable);
            return self.retry(items, failure.retry_after);
        }
        if matches!(verdict, Verdict::Refused(_)) && self.refusals.is_outdated(items[0].started) {
            return self.hold(items, Duration::ZERO);
        }
        match <[Item; 1]>::try_from(items) {
            Ok([item]) => self.record_failed(item, verdict, failure, partition),
            Err(items) => self.batch_failed(items, verdict, failure),
        }
    }

    /// Handles the failure of a single record, if the handler is available.
    fn record_failed(&mut self, item: Item, verdict: &Verdict, failure: &Failure, partition: &mut Partition) {
        match verdict {
            Verdict::Refused(_) => return self.refused(item, failure),
            Verdict::Misconfigured(_) if partition.ledger.attempts(item.record.offset) == 0 => {
                self.report_misconfigured(&item, failure);
            }
            _ => {}
        }
        // Only a record's first failure counts towards opening the circuit breaker, because its repeated failures say
        // nothing new about the handler. An open breaker is told of every failure, because it waits for the outcome of
        // its trial delivery.
        if !matches!(verdict, Verdict::Busy(_)) && (item.failed_at.is_none() || self.breaker.open().is_some()) {
            self.run_failed(failure, Outage::Unclear);
        }
        self.retry_or_give_up(item, failure, partition);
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
                    self.retry(vec![item], None);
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

    fn finish(&mut self, items: &[Item], partition: &mut Partition) {
        for item in items {
            partition.finish(item);
            self.scheduler.release(item.queue);
        }
    }

    /// Handles a record that was found to be the cause of its own failure. It becomes a dead letter. If there is no
    /// dead-letter topic, it is retried every `retry.max`, and later records with its key must wait.
    fn give_up(&mut self, mut item: Item, stage: Stage) {
        item.max_batch = 1;
        if self.work.dead_letters.is_some() {
            item.step = ItemStep::DeadLetter(stage);
            return self.start(vec![item]);
        }
        if let Some(failures) = item.failures.as_ref().filter(|_| !item.is_reported) {
            item.is_reported = true;
            tracing::warn!(
                "{} is blocking its key: {} (set deliver.dead_letter to move such records to a dead-letter topic)",
                crate::event::id(&item.record),
                failures.reason
            );
        }
        self.hold(vec![item], self.environment.retry.max);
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
        if !is_outage && !item.is_suspect && item.attempts == self.environment.retry.attempts {
            tracing::warn!(
                id = ?crate::event::id(&item.record),
                error = ?failure.reason,
                "a record keeps failing, and those behind it wait: no other record shows whether the handler works"
            );
        }
        self.retry(vec![item], failure.retry_after);
    }

    /// Schedules a retry of the records. The pause grows with each retry, and is at least `requested`, the handler's
    /// `Retry-After`.
    fn retry(&mut self, mut items: Vec<Item>, requested: Option<Duration>) {
        let pause = self.environment.retry.pause(items[0].retries);
        for item in &mut items {
            item.retries = item.retries.saturating_add(1);
        }
        self.hold(items, pause.max(requested.unwrap_or_default()));
    }

    fn hold(&mut self, items: Vec<Item>, pause: Duration) {
        let until = Instant::now() + pause;
        for item in items.into_iter().rev() {
            let queue = item.queue;
            self.scheduler.put_back(item);
            self.scheduler.hold(queue, Some(until));
        }
    }
}

fn note(items: &mut [Item], failure: &Failure) {
    let now = Timestamp::now();
    let reason = Arc::<str>::from(failure.reason.as_str());
    for item in items {
        item.failures = Some(Failures {
            since: item.failures.as_ref().map_or(now, |earlier| earlier.since),
            attempts: item.attempts,
            status: failure.status,
            reason: reason.clone(),
        });
    }
}
