//! Notices when the store's time jumps, by comparing it with the monotonic clock.
//!
//! After a jump of a month ahead, everything looks a month old. So does whatever was stamped while the clock was a
//! month behind, once it is corrected. The detector therefore remembers the time before each jump, and lets it run on
//! with the monotonic clock.

use std::time::{Duration, Instant};

/// Smaller jumps are ignored, because the clocks of members may differ by this much.
const MIN_JUMP_MS: u64 = super::MAX_SKEW_MS as u64;
/// Beyond this many jumps, the two oldest count as one.
const MAX_JUMPS: usize = 64;

#[derive(Debug, Default)]
pub(super) struct JumpDetector {
    /// The first reading since the start or the last jump.
    reference: Option<Reading>,
    /// For each jump, oldest first: when it happened, and what the time would have been without it.
    jumps: Vec<Reading>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Instant,
    /// Milliseconds since the epoch.
    time_ms: i64,
}

impl Reading {
    /// The time at `later`, if there is no jump in between.
    fn continued_ms(self, later: Instant) -> i64 {
        self.time_ms.saturating_add((later - self.at).as_millis() as i64)
    }
}

impl JumpDetector {
    /// Takes a reading of the store's time, in milliseconds since the epoch.
    pub fn observe(&mut self, time_ms: i64, at: Instant) {
        if let Some(reference) = self.reference {
            let expected_ms = reference.continued_ms(at);
            if time_ms.abs_diff(expected_ms) < MIN_JUMP_MS {
                return;
            }
            if self.jumps.len() == MAX_JUMPS {
                let oldest = self.jumps.remove(0);
                let next = &mut self.jumps[0];
                next.time_ms = next.time_ms.min(oldest.continued_ms(next.at));
            }
            self.jumps.push(Reading {
                at,
                time_ms: expected_ms,
            });
            tracing::warn!(
                seconds = time_ms.saturating_sub(expected_ms) / 1000,
                "the time has jumped: until this node restarts, the jump does not count towards the age of its data"
            );
        }
        self.reference = Some(Reading { at, time_ms });
    }

    /// The time since the last jump or, without one, since the first reading.
    pub fn steady_for(&self) -> Duration {
        self.reference.map_or(Duration::ZERO, |reading| reading.at.elapsed())
    }

    /// The earliest time that it would be at `now` without any of the jumps of the last `period`. `None` if there was
    /// no such jump.
    pub fn earliest_ms(&self, period: Duration, now: Instant) -> Option<i64> {
        let recent = self.jumps.iter().filter(|jump| now - jump.at < period);
        recent.map(|jump| jump.continued_ms(now)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const HOUR_MS: i64 = 60 * 60 * 1000;

    proptest! {
        /// Each hour, the clock is off by some days, and stamps a record.
        #[test]
        fn nothing_expires_early_however_the_clock_jumps(
            errors in prop::collection::vec(-30..30i64, 1..2 * MAX_JUMPS),
            age_hours in 1..200i64,
        ) {
            let hours = |count: i64| Duration::from_hours(count as u64);
            let start = Instant::now();
            let mut detector = JumpDetector::default();
            let mut stamps = Vec::new();
            for (hour, days) in (0..).zip(errors) {
                let now = start + hours(hour);
                let time_ms = (hour + 24 * days) * HOUR_MS;
                detector.observe(time_ms, now);
                stamps.push(time_ms);
                let passed_ms = time_ms.min(detector.earliest_ms(hours(age_hours), now).unwrap_or(time_ms));
                let mut young = stamps.iter().rev().take(age_hours as usize);
                prop_assert!(young.all(|stamp_ms| passed_ms - stamp_ms <= age_hours * HOUR_MS));
            }
            let later = start + hours(stamps.len() as i64 + age_hours);
            prop_assert_eq!(detector.earliest_ms(hours(age_hours), later), None, "a jump delays by one age at most");
        }
    }
}
