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
        if let Some((at, then_ms)) = self.reference {
            let jump_ms = now_ms.saturating_sub(then_ms.saturating_add(at.elapsed().as_millis() as i64));
            if jump_ms.unsigned_abs() < MIN_JUMP_MS {
                return;
            }
            self.has_jumped = true;
            tracing::warn!(
                seconds = jump_ms / 1000,
                "the time has jumped: committed offsets and tombstones are kept for one more retention time"
            );
        }
        self.reference = Some((Instant::now(), now_ms));
    }

    /// The time since the last jump or, without one, since the first reading.
    pub fn steady_for(&self) -> Duration {
        self.reference.map_or(Duration::ZERO, |(at, _)| at.elapsed())
    }
}
