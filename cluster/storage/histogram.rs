//! A histogram of durations. A measurement costs two atomic additions and no lock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The upper bounds of the histogram's buckets, in microseconds. One more bucket counts all longer durations.
const BOUNDS: [u64; 12] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 500_000, 1_000_000, 5_000_000,
];

/// Counts measured durations in fixed buckets.
#[derive(Debug, Default)]
pub struct DurationHistogram {
    counts: [AtomicU64; BOUNDS.len() + 1],
    /// The sum of all durations, in microseconds. A sum in nanoseconds would overflow within weeks on a node where many
    /// clients wait.
    micros: AtomicU64,
}

impl DurationHistogram {
    /// Counts a duration, rounded up to microseconds.
    pub fn observe(&self, duration: Duration) {
        let micros = duration.as_nanos().div_ceil(1000) as u64;
        let bucket = BOUNDS.partition_point(|bound| *bound < micros);
        self.counts[bucket].fetch_add(1, Relaxed);
        self.micros.fetch_add(micros, Relaxed);
    }

    /// The number of measurements.
    pub fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// The sum of all durations, in seconds.
    pub fn seconds(&self) -> f64 {
        self.micros.load(Relaxed) as f64 / 1e6
    }

    /// The upper bound of each bucket in seconds, and the number of its measurements. The last bound is infinite.
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        let bounds = BOUNDS.iter().map(|micros| *micros as f64 / 1e6);
        let counts = self.counts.iter().map(|count| count.load(Relaxed));
        bounds.chain([f64::INFINITY]).zip(counts).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_first_bucket_that_is_long_enough() {
        let histogram = DurationHistogram::default();
        for micros in [0, 250, 251, 5_000_000, 5_000_001] {
            histogram.observe(Duration::from_micros(micros));
        }
        histogram.observe(Duration::from_nanos(250_001));
        let filled: Vec<_> = histogram
            .buckets()
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .collect();
        assert_eq!(filled, [(0.000_25, 2), (0.000_5, 2), (5.0, 1), (f64::INFINITY, 1)]);
        assert_eq!((histogram.count(), histogram.seconds()), (6, 10.000_753));
    }
}
