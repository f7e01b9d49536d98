//! Limits the rate at which a node fetches records from other replicas. All ranges of the node share the limit.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// In the recent fetch rate, the weight of fetched bytes decays exponentially with their age. This is the time constant
/// of that decay, in seconds.
const RECENT_SECONDS: f64 = 3.0;
/// A throttled fetch checks the limits again after at most this time, because the settings may have changed.
const LONGEST_WAIT: Duration = Duration::from_millis(250);

/// Limits and measures the rate at which this node fetches the records of snapshots from other members.
pub(in crate::raft) struct FetchThrottle(Mutex<Fetches>);

struct Fetches {
    /// The rate limit for all records that this node fetches from other members, in bytes per second.
    rate: Option<u64>,
    /// The limit on the fetches for new replicas, in bytes per second. It is 0 while reassignments are paused.
    reassignment_rate: Option<u64>,
    /// Bytes that were fetched in excess of `rate`. Fetches wait until this debt is paid off.
    debt: f64,
    /// Bytes that were fetched in excess of `reassignment_rate`.
    reassignment_debt: f64,
    /// The recent fetch rate in bytes per second, as an exponentially weighted average.
    recent: f64,
    updated: Instant,
}

impl Fetches {
    fn update(&mut self) -> &mut Self {
        let seconds = std::mem::replace(&mut self.updated, Instant::now())
            .elapsed()
            .as_secs_f64();
        let repaid = |debt: f64, rate: Option<u64>| rate.map_or(0.0, |rate| (debt - seconds * rate as f64).max(0.0));
        self.debt = repaid(self.debt, self.rate);
        self.reassignment_debt = repaid(self.reassignment_debt, self.reassignment_rate);
        self.recent *= (-seconds / RECENT_SECONDS).exp();
        self
    }
}

impl FetchThrottle {
    pub fn new(rate: Option<u64>) -> Self {
        Self(Mutex::new(Fetches {
            rate: rate.map(|rate| rate.max(1)),
            reassignment_rate: None,
            debt: 0.0,
            reassignment_debt: 0.0,
            recent: 0.0,
            updated: Instant::now(),
        }))
    }

    pub fn set_reassignment_rate(&self, rate: Option<u64>) {
        self.0.lock().update().reassignment_rate = rate;
    }

    /// Charges fetched bytes to the limits. `is_reassignment` says whether the bytes are for a new replica.
    pub fn count(&self, bytes: usize, is_reassignment: bool) {
        let mut fetches = self.0.lock();
        let fetches = fetches.update();
        let bytes = bytes as f64;
        fetches.debt += bytes;
        fetches.reassignment_debt += if is_reassignment { bytes } else { 0.0 };
        fetches.recent += bytes / RECENT_SECONDS;
    }

    /// How long to wait because of the rate limits before calling `delay` again. `None` if the fetch may begin now.
    pub fn delay(&self, is_reassignment: bool) -> Option<Duration> {
        let mut fetches = self.0.lock();
        let fetches = fetches.update();
        let seconds = |debt: f64, rate: Option<u64>| match rate {
            None => 0.0,
            Some(0) => f64::MAX,
            Some(rate) => debt / rate as f64,
        };
        let for_reassignment = seconds(
            fetches.reassignment_debt,
            fetches.reassignment_rate.filter(|_| is_reassignment),
        );
        let longest = seconds(fetches.debt, fetches.rate).max(for_reassignment);
        let seconds = longest.min(LONGEST_WAIT.as_secs_f64());
        (seconds > 0.0).then(|| Duration::from_secs_f64(seconds))
    }

    /// The average fetch rate of the last few seconds, in bytes per second.
    pub fn recent_rate(&self) -> u64 {
        self.0.lock().update().recent as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seconds that it takes to fetch 100 MB.
    async fn seconds(throttle: &FetchThrottle, is_reassignment: bool) -> u64 {
        let start = Instant::now();
        for _ in 0..100 {
            throttle.count(1_000_000, is_reassignment);
            while let Some(delay) = throttle.delay(is_reassignment) {
                tokio::time::sleep(delay).await;
            }
        }
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn the_reassignment_rate_limits_only_new_replicas() {
        let throttle = FetchThrottle::new(Some(20_000_000));
        throttle.set_reassignment_rate(Some(5_000_000));
        assert_eq!(seconds(&throttle, false).await, 5);
        assert_eq!(seconds(&throttle, true).await, 20);
        assert!((4_500_000..5_500_000).contains(&throttle.recent_rate()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_stops_only_new_replicas() {
        let throttle = FetchThrottle::new(None);
        throttle.set_reassignment_rate(Some(0));
        assert_eq!(
            (throttle.delay(false), throttle.delay(true)),
            (None, Some(LONGEST_WAIT))
        );
        throttle.set_reassignment_rate(None);
        assert_eq!(throttle.delay(true), None);
    }
}
