//! What follows from the end of a step: the record is finished, is tried again, or becomes a dead letter.

use super::driver::{Driver, Finished};
use super::item::{Item, ItemStep, Job, StepOutcome};
use crate::dead_letter::Stage;
use crate::deliver::{Blame, Failure, Outage, Verdict};
use crate::observe::Attempt;
use crate::record::Failures;
use jiff::Timestamp;
use std::time::{Duration, Instant};

impl Driver {
    /// Takes the end of a step.
    pub fn finished(&mut self, Finished { mut job, outcome, took }: Finished) {
        let partition = self.partitions.get_mut(&job.assignment);
        if partition.and_then(|p| p.in_flight.remove(&job.ordering_key)).is_none() {
            return;
        }
        self.in_flight -= 1;
        self.observer.attempt(&Attempt {
            record: &job.item.record,
            key: job.item.key.as_deref(),
            outcome: &outcome,
            attempt: job.item.attempts,
            took,
        });
        job.item.waits_for_registry = matches!(outcome, StepOutcome::RegistryTrouble(_));
        if !matches!(outcome, StepOutcome::Delivered(..)) {
            // It may have taken the place of a probe.
            self.breaker.abandoned();
        }
        match outcome {
            StepOutcome::Delivered(verdict, _) => self.delivered(job, verdict),
            StepOutcome::Undecodable(reason) => {
                note(&mut job.item, &Failure::because(reason));
                self.give_up(job, Stage::Decode);
            }
            StepOutcome::RegistryTrouble(reason) => {
                note(&mut job.item, &Failure::because(reason));
                self.retry(job, None);
            }
            StepOutcome::Buried => {
                if let ItemStep::DeadLetter(stage) = job.item.step {
                    self.observer.metrics.dead_letter(stage.name());
                }
                self.finish(&job);
            }
            StepOutcome::NotBuried(reason) => {
                self.observer.cluster_trouble(&reason);
                self.retry(job, None);
            }
        }
    }

    fn delivered(&mut self, mut job: Job, verdict: Verdict) {
        let has_answered = matches!(
            verdict,
            Verdict::Accepted { .. } | Verdict::Refused(_) | Verdict::Busy(_)
        );
        if has_answered && self.breaker.answered() {
            tracing::info!("the run answers again");
        }
        if let Some(failure) = verdict.failure() {
            note(&mut job.item, failure);
        }
        match &verdict {
            Verdict::Accepted { .. } => {
                self.refusals.accept();
                self.finish(&job);
                self.blame_undecided();
            }
            Verdict::Refused(failure) => self.refused(job, failure),
            Verdict::Busy(failure) => self.retry_or_give_up(job, failure),
            Verdict::Failed(failure) => {
                // A record that fails again says nothing new about the run, so it does not open the breaker.
                if job.item.failed_at.is_none() || self.breaker.open().is_some() {
                    self.run_failed(failure, Outage::Passing);
                }
                self.retry_or_give_up(job, failure);
            }
            Verdict::Unavailable(failure) => {
                self.run_failed(failure, Outage::Passing);
                self.retry(job, failure.retry_after);
            }
            Verdict::Misconfigured(failure) => {
                self.run_failed(failure, Outage::Misconfigured);
                self.retry(job, failure.retry_after);
            }
        }
    }

    fn run_failed(&mut self, failure: &Failure, outage: Outage) {
        let reason = &failure.reason;
        if self.breaker.failed(Instant::now(), reason, outage, failure.retry_after) {
            let advice = if outage == Outage::Misconfigured {
                ": check [deliver]"
            } else {
                ""
            };
            tracing::warn!("the run takes no records ({reason}); they wait, and one at a time probes it{advice}");
        }
    }

    fn refused(&mut self, mut job: Job, failure: &Failure) {
        let was_broken = self.refusals.fault().is_some();
        match self
            .refusals
            .refuse(&mut job.item.refused_at, &failure.reason, Instant::now())
        {
            Blame::Record => self.give_up(job, Stage::Deliver),
            Blame::Undecided => self.undecided.push(job),
            Blame::Run => {
                if !was_broken {
                    tracing::warn!(
                        "the run refuses every record ({}); they wait until it accepts one",
                        failure.reason
                    );
                }
                for job in std::mem::take(&mut self.undecided).into_iter().chain([job]) {
                    self.retry(job, None);
                }
            }
        }
    }

    /// Decides that the undecided refusals are their records' fault.
    pub fn blame_undecided(&mut self) {
        for job in std::mem::take(&mut self.undecided) {
            self.give_up(job, Stage::Deliver);
        }
    }

    /// The record needs nothing more: its offset may be committed, and its queue continues.
    fn finish(&mut self, job: &Job) {
        if let Some(partition) = self.partitions.get_mut(&job.assignment) {
            partition.ledger.finish(job.item.record.offset);
            partition.bytes = partition.bytes.saturating_sub(job.item.record.size());
            partition.progress = Instant::now();
            self.readable.insert(job.assignment);
        }
        self.scheduler.release(job.assignment, job.ordering_key);
    }

    /// The record is at fault: it becomes a dead letter, or waits for a person where there is no topic for that.
    fn give_up(&mut self, mut job: Job, stage: Stage) {
        let is_first = self.count(&job) == 1;
        if self.work.dead_letters.is_some() {
            job.item.step = ItemStep::DeadLetter(stage);
            return self.start(job);
        }
        if let Some(failures) = job.item.failures.as_ref().filter(|_| is_first) {
            tracing::warn!(
                "{} waits, and its key with it: {} (deliver.dead_letter would let them go on)",
                crate::event::id(&job.item.record),
                failures.reason
            );
        }
        self.hold(job, self.settings.retry.max);
    }

    /// The record may be the cause of the failure. The attempt counts only if the run has accepted others since the
    /// record's last failure.
    fn retry_or_give_up(&mut self, mut job: Job, failure: &Failure) {
        let accepted = self.refusals.accepted();
        let counts = accepted > job.item.failed_at.replace(accepted).unwrap_or(0);
        if counts && self.count(&job) >= self.settings.retry.attempts && self.work.dead_letters.is_some() {
            return self.give_up(job, Stage::Deliver);
        }
        self.retry(job, failure.retry_after);
    }

    /// Tries the step again after `deliver.retry.base`, doubled for each failure, up to `max`. A fifth of the pause is
    /// random, so that records that failed together do not return together.
    fn retry(&mut self, mut job: Job, requested: Option<Duration>) {
        let retry = &self.settings.retry;
        let doubled = retry.base.saturating_mul(1 << job.item.retries);
        job.item.retries = (job.item.retries + 1).min(20);
        let pause = doubled.min(retry.max).mul_f64(rand::random_range(0.8..1.0));
        self.hold(job, pause.max(requested.unwrap_or_default()));
    }

    fn hold(&mut self, job: Job, pause: Duration) {
        (self.scheduler).hold(job.assignment, job.ordering_key, job.item, Instant::now() + pause);
    }

    /// Counts an attempt towards `deliver.retry.attempts`, and returns how many have counted.
    fn count(&mut self, job: &Job) -> u32 {
        let partition = self.partitions.get_mut(&job.assignment);
        partition.map_or(0, |p| p.ledger.fail(job.item.record.offset))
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
