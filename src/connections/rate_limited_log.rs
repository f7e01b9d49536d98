//! Rate-limited logging for events that clients can cause. Counts suppressed lines.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The default minimum time between two log lines.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);

/// A rate-limited source of log lines. Each protocol server has its own.
pub struct RateLimitedLog {
    pause: Duration,
    state: Mutex<State>,
}

impl Default for RateLimitedLog {
    fn default() -> Self {
        Self::every(DEFAULT_INTERVAL)
    }
}

#[derive(Default)]
struct State {
    last: Option<Instant>,
    suppressed: u64,
}

impl RateLimitedLog {
    /// Logs at most one line per `pause`. Use a long pause for conditions that last until an operator changes the
    /// configuration.
    pub fn every(pause: Duration) -> Self {
        Self {
            pause,
            state: Mutex::default(),
        }
    }

    /// Calls `log`, and passes it the number of calls that were suppressed since it last ran. If it last ran less than
    /// `pause` ago, suppresses this call instead.
    pub fn log_limited(&self, log: impl FnOnce(u64)) {
        let mut state = self.state.lock();
        let now = Instant::now();
        if state.last.is_some_and(|last| now - last < self.pause) {
            state.suppressed += 1;
            return;
        }
        state.last = Some(now);
        let more = std::mem::take(&mut state.suppressed);
        drop(state);
        log(more);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_line_per_second_with_the_number_of_suppressed_ones() {
        let rate_limited = RateLimitedLog::default();
        let mut logged = Vec::new();
        for _ in 0..3 {
            rate_limited.log_limited(|more| logged.push(more));
        }
        tokio::time::advance(DEFAULT_INTERVAL).await;
        rate_limited.log_limited(|more| logged.push(more));
        assert_eq!(logged, [0, 2]);
    }
}
