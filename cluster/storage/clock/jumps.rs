//! Notices when the store's time jumps, by comparing it with the monotonic clock.
//!
//! State that was stamped while all clocks were a month behind looks a month old once they are corrected. Producers,
//! committed offsets and tombstones are cheap to keep and harmful to lose, so their expiry waits after a jump.

use std::time::{Duration, Instant};

/// Smaller jumps are ignored. They matter little for state that is kept for a day or longer.
const MIN_JUMP_MS: u64 = 60 * 60 * 1000;

#[derive(Debug, Default)]
pub(super) struct JumpDetector {
    /// The first reading since the start or the last jump: when it was taken, and its milliseconds since the epoch.
    reference: Option<(Instant, i64)>,
    /// Whether the time has jumped since the process started.
    pub has_jumped: bool,
}

impl JumpDetector {
    /// Takes a reading of the store's time, in milliseconds since the epoch.
    pub fn observe(&mut self, now_ms: i64) {
        let is_steady = |(at, then_ms): (Instant, i64)| {
            now_ms.abs_diff(then_ms.saturating_add(at.elapsed().as_millis() as i64)) < MIN_JUMP_MS
        };
        if !self.reference.is_some_and(is_steady) {
            self.has_jumped = self.reference.is_some();
            self.reference = Some((Instant::now(), now_ms));
        }
    }

    /// The time since the last jump or, without one, since the first reading.
    pub fn steady_for(&self) -> Duration {
        self.reference.map_or(Duration::ZERO, |(at, _)| at.elapsed())
    }
}
