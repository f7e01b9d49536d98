//! Observability of a connector: metrics, readiness, state, the trace, and progress on a terminal.

mod metrics;
mod obstacles;
mod progress;
mod server;
mod state;
mod trace;

pub use metrics::Metrics;
pub use progress::Terminal;
pub use server::serve;
pub use state::{PartitionState, RunState, Snapshot, Waiting};
pub use trace::Trace;

use crate::deliver::Verdict;
use crate::engine::{Item, StepOutcome};
use obstacles::Obstacles;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// What has happened to records, for the metrics and the trace.
#[derive(Debug, Clone, Copy)]
pub enum Outcome<'a> {
    /// They were sent to the handler, or to the dead-letter topic.
    Step(&'a StepOutcome),
    /// The record cannot be decoded, and a retry would not help.
    Undecodable(&'a str),
    /// The Schema Registry could not supply a usable schema for the record. It is asked again.
    RegistryTrouble(&'a str),
}

impl Outcome<'_> {
    /// The outcome in one word.
    fn word(self) -> &'static str {
        match self {
            Self::Step(StepOutcome::Delivered(Verdict::Accepted { .. })) => "accepted",
            Self::Step(StepOutcome::Delivered(Verdict::Refused(_))) => "refused",
            Self::Step(StepOutcome::Delivered(_)) => "retry",
            Self::Step(StepOutcome::DeadLettered) => "dead",
            Self::Step(StepOutcome::DeadLetterFailed(_)) => "dead_letter_failed",
            Self::Undecodable(_) => "undecodable",
            Self::RegistryTrouble(_) => "registry",
        }
    }
}

/// Collects what the engine reports, and passes it to the log, the trace, the HTTP endpoints and the metrics.
#[derive(Debug, Default)]
pub struct Observer {
    /// The metrics, some of which the engine updates directly.
    pub metrics: Metrics,
    group: String,
    snapshot: Mutex<Snapshot>,
    trace: Option<Trace>,
    /// The last cluster error that was logged, and when.
    last_logged: Mutex<Option<(String, Instant)>>,
    obstacles: Mutex<Obstacles>,
}

impl Observer {
    pub fn new(group: &str, trace: Option<Trace>) -> Self {
        Self {
            group: group.to_owned(),
            trace,
            ..Self::default()
        }
    }

    /// Records a delivery attempt or dead-letter write in the metrics, and in the trace if one is configured.
    pub fn attempt(&self, items: &[Item], outcome: Outcome<'_>, took: Duration) {
        self.metrics.count(items.len(), outcome, took);
        if let Some(trace) = &self.trace {
            for item in items {
                trace.write(item, items.len(), outcome, took);
            }
        }
    }

    /// Publishes a new snapshot of the engine's state, and updates the gauges from it.
    pub fn show(&self, snapshot: Snapshot) {
        self.metrics.set(&snapshot);
        *self.snapshot.lock() = snapshot;
        self.obstacles.lock().forget_ended(Instant::now());
    }

    /// The engine's state, a quarter of a second old at most.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot.lock().clone()
    }

    /// The reasons why the connector is not ready, followed by a recent error of the cluster, which may be their cause.
    /// Empty if the connector is ready.
    pub fn why_not_ready(&self) -> Vec<String> {
        const RECENT: Duration = Duration::from_secs(120);
        let mut reasons = self.snapshot().obstacles();
        reasons.extend(self.obstacles.lock().lasting());
        if let Some((error, at)) = &*self.last_logged.lock()
            && !reasons.is_empty()
            && at.elapsed() < RECENT
        {
            reasons.push(format!(
                "the last Kafka error, {} s ago: {error}",
                at.elapsed().as_secs()
            ));
        }
        reasons
    }

    /// Notes a problem that keeps the connector from reading or committing. Repeat the call with the same text every
    /// second or two while the problem exists. If it lasts, it is logged, and the connector is not ready.
    pub fn obstacle(&self, reason: &str) {
        if self.obstacles.lock().report(reason, Instant::now()) {
            tracing::warn!("kafka: {reason}");
        }
    }

    /// Logs a transient cluster error. Consecutive repeats of one error are logged at most every 30 seconds.
    pub fn cluster_trouble(&self, reason: &str) {
        const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
        let mut last_logged = self.last_logged.lock();
        if !last_logged
            .as_ref()
            .is_some_and(|(last, at)| last == reason && at.elapsed() < REPEAT_INTERVAL)
        {
            tracing::warn!("kafka: {reason}");
            *last_logged = Some((reason.to_owned(), Instant::now()));
        }
    }
}
