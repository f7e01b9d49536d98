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

/// Healthy disks have outliers, too. A single long write counts towards the write latency only beyond this time.
const OUTLIER: Duration = Duration::from_secs(1);
/// The write latency halves in this time once the writes are fast again.
const HALF_LIFE: Duration = Duration::from_secs(5);
/// The upper limit of the write latency, so that a long hang is soon forgotten.
const MAX_LATENCY: Duration = Duration::from_secs(30);

/// Measures the writes of one writer. The writes must not overlap.
#[derive(Debug, Default)]
pub struct WriteTimer(Mutex<WriteHistory>);

#[derive(Debug, Default)]
struct WriteHistory {
    /// When the write in progress began.
    begun: Option<Instant>,
    /// The total duration of the consecutive slow writes. A write that is not slow resets it to zero.
    run: Duration,
    /// When consecutive slow writes last added up to [`SLOW_RUN`], which marks the disk as slow.
    slow_at: Option<Instant>,
    /// The duration of the last write, without the time for its bytes.
    previous: Duration,
    /// When the last write ended, and the write latency at that time.
    latency: Option<(Instant, Duration)>,
    /// From this time on, the process counts as paused. See [`WriteTimer::note_running`].
    paused_from: Option<Instant>,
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

    /// Ends the timing without a sample. This is for work that shows a hung disk, but whose speed says nothing about
    /// that of the other writes.
    pub fn cancel(&self) {
        self.0.lock().begun = None;
    }

    /// Notes that the process runs, and that the next call follows within `next`. If that call is late, the whole
    /// process has paused, and the delay does not count against the disk. With `None`, all time counts.
    pub fn note_running(&self, next: Option<Duration>) {
        self.0.lock().note_running(Instant::now(), next);
    }

    /// Whether the disk hangs, or was slow a moment ago. Never waits for the disk.
    pub fn is_slow(&self) -> bool {
        self.0.lock().is_slow(Instant::now())
    }

    /// How long the slowest recent writes took, including the write in progress. Never waits for the disk.
    ///
    /// The value rises before the disk counts as slow, and falls gradually. Two equally slow disks therefore have
    /// similar values, even if they are sampled a second apart.
    pub fn latency(&self) -> Duration {
        self.0.lock().latency(Instant::now())
    }
}

impl WriteHistory {
    fn note_running(&mut self, now: Instant, next: Option<Duration>) {
        self.begun = self.elapsed(now).and_then(|elapsed| now.checked_sub(elapsed));
        self.paused_from = next.map(|next| now + next);
    }

    /// How long the write in progress has taken, without the pauses of the process.
    fn elapsed(&self, now: Instant) -> Option<Duration> {
        let until = self.paused_from.map_or(now, |paused| paused.min(now));
        Some(until.saturating_duration_since(self.begun?))
    }

    fn end(&mut self, now: Instant, bytes: u64) {
        let Some(took) = self.elapsed(now) else { return };
        self.begun = None;
        let delay = took.saturating_sub(Duration::from_secs_f64(bytes as f64 / MIN_BYTES_PER_SECOND));
        self.latency = Some((now, self.latency_with(now, delay)));
        self.previous = delay;
        self.run = if delay > SLOW_WRITE {
            self.run + took
        } else {
            Duration::ZERO
        };
        if self.run >= SLOW_RUN {
            self.slow_at = Some(now);
        }
    }

    fn latency(&self, now: Instant) -> Duration {
        self.latency_with(now, self.elapsed(now).unwrap_or_default())
    }

    /// The write latency if the latest write has taken `delay`.
    fn latency_with(&self, now: Instant, delay: Duration) -> Duration {
        let earlier = self.latency.map_or(Duration::ZERO, |(at, latency)| {
            latency.mul_f64((-now.saturating_duration_since(at).div_duration_f64(HALF_LIFE)).exp2())
        });
        let latest = delay.min(self.previous).max(delay.saturating_sub(OUTLIER));
        earlier.max(latest).min(MAX_LATENCY)
    }

    fn is_slow(&self, now: Instant) -> bool {
        let since = |then| now.saturating_duration_since(then);
        self.elapsed(now) >= Some(SLOW_RUN) || self.slow_at.is_some_and(|at| since(at) < SLOW_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates writes, each given as (milliseconds, bytes). Returns the timer's state and the time after the last
    /// write.
    fn after(writes: &[(u64, u64)]) -> (WriteHistory, Instant) {
        let mut history = WriteHistory::default();
        let mut now = Instant::now();
        for (millis, bytes) in writes {
            history.begun = Some(now);
            now += Duration::from_millis(*millis);
            history.end(now, *bytes);
        }
        (history, now)
    }

    #[test]
    fn only_an_unbroken_run_of_slow_writes_makes_a_disk_slow() {
        let is_slow = |writes: &[(u64, u64)]| {
            let (history, now) = after(writes);
            history.is_slow(now)
        };
        assert!(is_slow(&[(500, 100); 8]));
        assert!(!is_slow(&[(3000, 100), (1, 100), (3000, 100)]));
        assert!(!is_slow(&[(500, 16 << 20); 8]), "it is busy");
    }

    #[test]
    fn the_latency_ignores_an_outlier_falls_gradually_and_rises_during_a_hang() {
        let (mut history, now) = after(&[(500, 0), (1400, 0), (500, 0)]);
        assert_eq!(history.latency(now).as_millis(), 500);
        assert_eq!(history.latency(now + HALF_LIFE).as_millis(), 250);
        history.begun = Some(now);
        assert_eq!(history.latency(now + SLOW_RUN).as_secs(), 3);
    }

    #[test]
    fn a_pause_of_the_process_makes_no_disk_slow() {
        let second = Duration::from_secs(1);
        let (mut history, now) = after(&[(1, 100)]);
        history.note_running(now, Some(second));
        history.begun = Some(now);
        for seconds in 12..15 {
            assert!(!history.is_slow(now + seconds * second));
            history.note_running(now + seconds * second, Some(second));
        }
        assert!(history.is_slow(now + 15 * second), "the write still hangs");
    }

    #[test]
    fn a_hung_disk_is_slow_until_some_time_after_it_responds() {
        let (mut history, now) = after(&[(1, 100)]);
        history.begun = Some(now);
        assert!(!history.is_slow(now + SLOW_RUN / 2) && history.is_slow(now + SLOW_RUN));
        history.end(now + SLOW_RUN, 100);
        assert!(history.is_slow(now + SLOW_PERIOD) && !history.is_slow(now + SLOW_RUN + SLOW_PERIOD));
    }
}
