//! Observability of a connector: metrics, readiness, state, the trace, and progress on a terminal.

mod metrics;
mod progress;
mod server;
mod state;
mod trace;

pub use metrics::Metrics;
pub use progress::{Progress, Terminal};
pub use server::serve;
pub use state::{PartitionState, RunState, Snapshot, Waiting};
pub use trace::Trace;

use crate::deliver::Verdict;
use crate::engine::StepOutcome;
use crate::record::Record;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use std::time::{Duration, Instant};

/// One step of a record that has ended.
#[derive(Debug)]
pub struct Attempt<'a> {
    /// The record.
    pub record: &'a Record,
    /// Its key as the event shows it, if that was decoded.
    pub key: Option<&'a RawValue>,
    /// What became of it.
    pub outcome: &'a StepOutcome,
    /// Counts from 1.
    pub attempt: u32,
    /// How long the step took.
    pub took: Duration,
}

impl Attempt<'_> {
    /// The outcome in one word, for metrics and the trace.
    pub fn word(&self) -> &'static str {
        match self.outcome {
            StepOutcome::Delivered(Verdict::Accepted { .. }, _) => "accepted",
            StepOutcome::Delivered(Verdict::Refused(_), _) => "refused",
            StepOutcome::Delivered(..) => "retry",
            StepOutcome::Undecodable(_) => "undecodable",
            StepOutcome::RegistryTrouble(_) => "registry",
            StepOutcome::Buried => "dead",
            StepOutcome::NotBuried(_) => "dead_letter_failed",
        }
    }
}

/// Collects what the engine reports, and serves it to the log, the page and the metrics.
#[derive(Debug, Default)]
pub struct Observer {
    /// Counters, for the engine to raise.
    pub metrics: Metrics,
    snapshot: Mutex<Snapshot>,
    trace: Option<Trace>,
    /// When each trouble with the cluster was last logged.
    said: Mutex<Option<(String, Instant)>>,
}

impl Observer {
    /// An observer that has nothing to show yet.
    pub fn new(trace: Option<Trace>) -> Self {
        Self {
            trace,
            ..Self::default()
        }
    }

    /// Counts and traces a step.
    pub fn attempt(&self, attempt: &Attempt<'_>) {
        self.metrics.count(attempt);
        if let Some(trace) = &self.trace {
            trace.write(attempt);
        }
    }

    /// Replaces what is shown of the engine.
    pub fn show(&self, snapshot: Snapshot) {
        self.metrics.set(&snapshot);
        *self.snapshot.lock() = snapshot;
    }

    /// The engine's state, a quarter of a second old at most.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot.lock().clone()
    }

    /// Logs trouble with the cluster that passes by itself. The same trouble is logged every 30 seconds at most.
    pub fn cluster_trouble(&self, reason: &str) {
        const AGAIN: Duration = Duration::from_secs(30);
        let mut said = self.said.lock();
        if !said
            .as_ref()
            .is_some_and(|(last, at)| last == reason && at.elapsed() < AGAIN)
        {
            tracing::warn!("kafka: {reason}");
            *said = Some((reason.to_owned(), Instant::now()));
        }
    }
}
