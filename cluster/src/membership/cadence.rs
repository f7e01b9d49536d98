//! Runs the membership control loop only half as often while nothing changes. This saves CPU, because the loop is much
//! of an idle member's work.

use std::time::Duration;
use tokio::time::Instant;

/// The control loop slows down once nothing has changed for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// Decides which timer ticks run the membership control loop, and which are skipped because nothing has changed.
pub(super) struct Cadence {
    last_change: Instant,
    has_skipped: bool,
}

impl Cadence {
    pub fn new() -> Self {
        Self {
            last_change: Instant::now(),
            has_skipped: false,
        }
    }

    /// Reports that the cluster has changed, is changing, or has a fault. The control loop then runs at its full rate
    /// again.
    pub fn note_change(&mut self) {
        self.last_change = Instant::now();
    }

    /// Whether the control loop should skip this timer tick. When nothing has changed for `SETTLED_AFTER`, it skips
    /// every second tick.
    pub fn skips_tick(&mut self) -> bool {
        self.has_skipped = !self.has_skipped && self.last_change.elapsed() >= SETTLED_AFTER;
        self.has_skipped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn every_second_tick_is_skipped_until_something_changes() {
        let mut cadence = Cadence::new();
        let skips = |cadence: &mut Cadence| [(); 4].map(|()| cadence.skips_tick());
        assert_eq!(skips(&mut cadence), [false; 4]);
        tokio::time::sleep(SETTLED_AFTER).await;
        assert_eq!(skips(&mut cadence), [true, false, true, false]);
        cadence.note_change();
        assert_eq!(skips(&mut cadence), [false; 4]);
    }
}
