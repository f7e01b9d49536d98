//! Tells lasting problems with the cluster from brief ones, such as a change of leader.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A problem lasts if it has been reported for this long. It has ended if it was not reported for this long.
const PATIENCE: Duration = Duration::from_secs(5);

/// The problems that currently keep the connector from reading or committing, by their description.
#[derive(Debug, Default)]
pub(super) struct Obstacles(BTreeMap<String, Reports>);

#[derive(Debug)]
struct Reports {
    first: Instant,
    last: Instant,
}

impl Reports {
    fn is_lasting(&self) -> bool {
        self.last - self.first >= PATIENCE
    }
}

impl Obstacles {
    /// Notes that a problem exists at `now`. Returns true once, when the problem begins to count as lasting.
    pub fn report(&mut self, reason: &str, now: Instant) -> bool {
        let reports = (self.0.entry(reason.to_owned())).or_insert(Reports { first: now, last: now });
        let was_lasting = reports.is_lasting();
        reports.last = now;
        reports.is_lasting() && !was_lasting
    }

    /// Forgets the problems that have ended. Must be called regularly.
    pub fn forget_ended(&mut self, now: Instant) {
        self.0.retain(|_, reports| now - reports.last < PATIENCE);
    }

    pub fn lasting(&self) -> Vec<String> {
        let lasting = self.0.iter().filter(|(_, reports)| reports.is_lasting());
        lasting.map(|(reason, _)| reason.clone()).collect()
    }
}
