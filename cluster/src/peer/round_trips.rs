//! The durations of the latest probes of each link. They are only shown to operators, and decide nothing.

use super::Class;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// The number of probes that are kept for each connection.
const PROBES: usize = 5;
/// A connection is left out if none of its probes has completed for this long.
const MAX_AGE: Duration = Duration::from_secs(15);

/// The recent round-trip time of the slowest connection to a member. It includes the wait behind other traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundTrip {
    /// The median of the latest probes.
    pub median: Duration,
    /// The fastest of these probes.
    pub shortest: Duration,
}

/// The end and the duration of the latest probes on each connection of one link.
#[derive(Default)]
pub(super) struct ProbeTimes(BTreeMap<Class, VecDeque<(Instant, Duration)>>);

impl ProbeTimes {
    pub fn record(&mut self, class: Class, duration: Duration) {
        // A catch-up fills the bulk connection on purpose, and no client waits there.
        if class != Class::Bulk {
            let probes = self.0.entry(class).or_default();
            probes.truncate(PROBES - 1);
            probes.push_front((Instant::now(), duration));
        }
    }

    /// `None` without enough recent probes.
    pub fn round_trip(&self) -> Option<RoundTrip> {
        let connections = self.0.values();
        let current = connections.filter(|probes| probes.len() == PROBES && probes[0].0.elapsed() < MAX_AGE);
        let round_trips = current.map(|probes| {
            let mut durations = Vec::from_iter(probes.iter().map(|(_, duration)| *duration));
            durations.sort();
            RoundTrip {
                median: durations[PROBES / 2],
                shortest: durations[0],
            }
        });
        round_trips.max()
    }
}
