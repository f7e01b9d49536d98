//! What follows from the end of a step: the record is finished, is tried again, or becomes a dead letter.

use super::driver::{Driver, Finished};
use super::item::{Item, ItemStep, StepOutcome};
use crate::dead_letter::Stage;
use crate::deliver::{Failure, Verdict};
use crate::observe::Attempt;
use crate::record::Failures;
use crate::scheduler::{Assignment, OrderingKey};
use jiff::Timestamp;
use std::time::{Duration, Instant};

/// Whether a failed attempt brings the record closer to the dead-letter topic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counts {
    /// The record may be the cause.
    Yes,
    /// The run, the registry or the cluster is the cause.
    No,
}

impl Driver {
    /// Takes the end of a step.
    pub fn finished(&mut self, finished: Finished) {
        let Finished {
            assignment,
            ordering_key,
            item,
            outcome,
            took,
        } = finished;
        let Some(partition) = self.partitions.get_mut(&assignment) else {
            return;
        };
        if partition.in_flight.remove(&ordering_key).is_none() {
            return;
        }
        self.in_flight -= 1;
        let attempt = partition.ledger.attempts(item.record.offset) + 1;
        self.observer.attempt(&Attempt {
            record: &item.record,
            outcome: &outcome,
            attempt,
            took,
        });
        match outcome {
            StepOutcome::Delivered(verdict, _) => self.delivered(assignment, ordering_key, item, verdict),
            StepOutcome::Undecodable(reason) => {
                self.breaker.abandoned();
                self.refused(assignment, ordering_key, item, Stage::Decode, Failure::because(reason));
            }
            StepOutcome::RegistryTrouble(reason) => {
                self.breaker.abandoned();
                self.again(assignment, ordering_key, item, Failure::because(reason), Counts::No);
            }
            StepOutcome::Buried => {
                // It may have taken the place of a probe.
                self.breaker.abandoned();
                if let ItemStep::DeadLetter(stage) = item.step {
                    self.observer.metrics.dead_letter(stage.name());
                }
                self.finish(assignment, ordering_key, &item);
            }
            StepOutcome::NotBuried(reason) => {
                self.breaker.abandoned();
                self.observer.cluster_trouble(&reason);
                // The dead letter must still say why the record was given up.
                let cause = item.failures.as_ref().map(|f| Failure {
                    status: f.status,
                    ..Failure::because(&f.reason)
                });
                self.again(assignment, ordering_key, item, cause.unwrap_or_default(), Counts::No);
            }
        }
    }

    fn delivered(&mut self, assignment: Assignment, ordering_key: OrderingKey, mut item: Item, verdict: Verdict) {
        let now = Instant::now();
        match verdict {
            Verdict::Accepted { .. } => {
                self.answered();
                self.finish(assignment, ordering_key, &item);
            }
            Verdict::Refused(failure) => {
                self.answered();
                self.refused(assignment, ordering_key, item, Stage::Deliver, failure);
            }
            Verdict::Busy(failure) => {
                self.answered();
                self.again(assignment, ordering_key, item, failure, Counts::Yes);
            }
            Verdict::Failed(failure) => {
                let answers = self.breaker.answers();
                let before = item.answers.replace(answers);
                // A record that fails again says nothing new about the run, so it does not open the breaker.
                if before.is_none() || self.breaker.open().is_some() {
                    self.failed(now, &failure, false);
                }
                // The record is to blame only if the run answered others since it last failed.
                let counts = match answers > before.unwrap_or(0) {
                    true => Counts::Yes,
                    false => Counts::No,
                };
                self.again(assignment, ordering_key, item, failure, counts);
            }
            Verdict::Unavailable(failure) => {
                self.failed(now, &failure, false);
                self.again(assignment, ordering_key, item, failure, Counts::No);
            }
            Verdict::Misconfigured(failure) => {
                self.failed(now, &failure, true);
                self.again(assignment, ordering_key, item, failure, Counts::No);
            }
        }
    }

    fn answered(&mut self) {
        if self.breaker.answered() {
            tracing::info!("the run answers again");
        }
    }

    fn failed(&mut self, now: Instant, failure: &Failure, misconfigured: bool) {
        if self
            .breaker
            .failed(now, &failure.reason, misconfigured, failure.retry_after)
        {
            let advice = if misconfigured { ": check [deliver]" } else { "" };
            tracing::warn!(
                "the run takes no records ({}); they wait, and one at a time probes it{advice}",
                failure.reason
            );
        }
    }

    /// The record needs nothing more: its offset may be committed, and its queue continues.
    fn finish(&mut self, assignment: Assignment, ordering_key: OrderingKey, item: &Item) {
        if let Some(partition) = self.partitions.get_mut(&assignment) {
            partition.ledger.finish(item.record.offset);
            partition.bytes = partition.bytes.saturating_sub(item.record.size());
            partition.progress = Instant::now();
            self.readable.insert(assignment);
        }
        self.scheduler.release(assignment, ordering_key);
    }

    /// The record is at fault: it becomes a dead letter, or waits for a person where there is no topic for that.
    fn refused(
        &mut self,
        assignment: Assignment,
        ordering_key: OrderingKey,
        mut item: Item,
        stage: Stage,
        failure: Failure,
    ) {
        let first = item.failures.is_none();
        let attempts = self.count(assignment, &item);
        note(&mut item, &failure, attempts);
        if self.work.dead_letters.is_some() {
            item.step = ItemStep::DeadLetter(stage);
            self.start(assignment, ordering_key, item);
            return;
        }
        if first {
            tracing::warn!(
                "{} waits, and its key with it: {} (deliver.dead_letter would let them go on)",
                crate::event::id(&item.record),
                failure.reason
            );
        }
        let pause = self.settings.retry.max;
        self.scheduler
            .hold(assignment, ordering_key, item, Instant::now() + pause);
    }

    /// The record is tried again after a pause, or was tried too often.
    fn again(
        &mut self,
        assignment: Assignment,
        ordering_key: OrderingKey,
        mut item: Item,
        failure: Failure,
        counts: Counts,
    ) {
        let before = item.failures.as_ref().map_or(0, |f| f.attempts);
        let attempts = if counts == Counts::Yes {
            self.count(assignment, &item)
        } else {
            before
        };
        let spent = counts == Counts::Yes && attempts >= self.settings.retry.attempts;
        note(&mut item, &failure, attempts);
        if spent && self.work.dead_letters.is_some() {
            item.step = ItemStep::DeadLetter(Stage::Deliver);
            self.start(assignment, ordering_key, item);
            return;
        }
        let tries = item.failures.as_ref().map_or(1, |f| f.tries);
        let pause = self.pause_after(tries).max(failure.retry_after.unwrap_or_default());
        self.scheduler
            .hold(assignment, ordering_key, item, Instant::now() + pause);
    }

    fn count(&mut self, assignment: Assignment, item: &Item) -> u32 {
        self.partitions
            .get_mut(&assignment)
            .map_or(0, |p| p.ledger.fail(item.record.offset))
    }

    /// `deliver.retry.base`, doubled for each try, up to `max`; a fifth of it at random, so that records that failed
    /// together do not return together.
    fn pause_after(&self, tries: u32) -> Duration {
        let retry = &self.settings.retry;
        let doubled = retry.base.saturating_mul(1 << tries.saturating_sub(1).min(20));
        doubled.min(retry.max).mul_f64(rand::random_range(0.8..1.0))
    }
}

fn note(item: &mut Item, failure: &Failure, attempts: u32) {
    let since = item.failures.as_ref().map_or_else(Timestamp::now, |f| f.since);
    let before = item.failures.as_ref().map_or(0, |f| f.tries);
    item.failures = Some(Failures {
        since,
        attempts,
        tries: before.saturating_add(1),
        status: failure.status,
        reason: failure.reason.clone(),
    });
}
