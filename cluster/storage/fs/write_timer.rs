//! Detects a slow or hung disk from the time that writes take.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// A write is slow if it takes longer than this, plus the time for its bytes at [`MIN_BYTES_PER_SECOND`].
const SLOW_WRITE: Duration = Duration::from_millis(250);
const MIN_BYTES_PER_SECOND: f64 = 16e6;

/// The disk counts as slow once an unbroken series of slow writes, or a single write, has taken this long.
const SLOW_RUN: Duration = Duration::from_secs(4);

/// A disk that was found slow counts as slow for this long, so that leaderships don't move back and forth.
const SLOW_PERIOD: Duration = Duration::from_secs(15);

/// Measures the writes of one writer. The writes must not overlap.
#[derive(Debug, Default)]
pub struct WriteTimer(Mutex<Timing>);

#[derive(Debug, Default)]
struct Timing {
    /// When the write in progress began.
    begun: Option<Instant>,
    /// The total duration of the consecutive slow writes. A write that is not slow resets it to zero.
    run: Duration,
    /// When consecutive slow writes last added up to [`SLOW_RUN`], which marks the disk as slow.
    slow_at: Option<Instant>,
}

impl WriteTimer {
    /// Starts to time a write. A second call restarts the time of the write in progress.
    pub fn begin(&self) {
        self.0.lock().begun = Some(Instant::now());
    }

    /// Ends the timing of the write in progress, which wrote about `bytes` bytes.
    pub fn end(&self, bytes: u64) {
        self.0.lock().end(Instant::now(), bytes);
    }

    /// Whether the disk hangs, or was slow a moment ago. Never waits for the disk.
    pub fn is_slow(&self) -> bool {
        self.0.lock().is_slow(Instant::now())
    }
}

impl Timing {
    fn end(&mut self, now: Instant, bytes: u64) {
        let Some(begun) = self.begun.take() else { return };
        let took = now.saturating_duration_since(begun);
        let allowed = SLOW_WRITE + Duration::from_secs_f64(bytes as f64 / MIN_BYTES_PER_SECOND);
        self.run = if took > allowed {
            self.run + took
        } else {
            Duration::ZERO
        };
        if self.run >= SLOW_RUN {
            self.slow_at = Some(now);
        }
    }

    fn is_slow(&self, now: Instant) -> bool {
        let since = |then| now.saturating_duration_since(then);
        self.begun.is_some_and(|begun| since(begun) >= SLOW_RUN)
            || self.slow_at.is_some_and(|at| since(at) < SLOW_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates writes, each given as (milliseconds, bytes). Returns the timer's state and the time after the last
    /// write.
    fn after(writes: &[(u64, u64)]) -> (Timing, Instant) {
        let mut timing = Timing::default();
        let mut now = Instant::now();
        for (millis, bytes) in writes {
            timing.begun = Some(now);
            now += Duration::from_millis(*millis);
            timing.end(now, *bytes);
        }
        (timing, now)
    }

    #[test]
    fn only_an_unbroken_run_of_slow_writes_makes_a_disk_slow() {
        let is_slow = |writes: &[(u64, u64)]| {
            let (timing, now) = after(writes);
            timing.is_slow(now)
        };
        assert!(is_slow(&[(500, 100); 8]));
        assert!(!is_slow(&[(3000, 100), (1, 100), (3000, 100)]));
        assert!(!is_slow(&[(500, 16 << 20); 8]), "it is busy");
    }

    #[test]
    fn a_hung_disk_is_slow_until_some_time_after_it_responds() {
        let (mut timing, now) = after(&[(1, 100)]);
        timing.begun = Some(now);
        assert!(!timing.is_slow(now + SLOW_RUN / 2) && timing.is_slow(now + SLOW_RUN));
        timing.end(now + SLOW_RUN, 100);
        assert!(timing.is_slow(now + SLOW_PERIOD) && !timing.is_slow(now + SLOW_RUN + SLOW_PERIOD));
    }
}
