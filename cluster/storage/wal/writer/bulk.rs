//! Detects bulk load, under which segments are not filled with zeros.
//!
//! Zeros save each sync a commit of the file system's journal, but take bandwidth. They don't pay if the log spends
//! much of its time on writes that are so large that the commit hardly matters. A rate in bytes can't show that,
//! because it depends on the device, and on whether the segment was filled.

use std::time::{Duration, Instant};

/// A write of more bytes than this needs several requests to a cloud's volume anyway.
const LARGE_WRITE: u64 = 256 << 10;
/// Large writes may take one part in this many of the time without counting as bulk load.
const TIME_SHARE: u32 = 5;
/// Bulk load begins once large writes have taken this much more than their share of the time.
const BEGINS_AT: Duration = Duration::from_millis(100);
/// Limits the excess, so that bulk load ends at most two seconds after the last large write.
const MAX_EXCESS: Duration = Duration::from_millis(400);

/// A leaky bucket of the time that large writes take.
pub(super) struct BulkLoad {
    excess: Duration,
    updated: Instant,
    is_on: bool,
}

impl BulkLoad {
    pub fn new(now: Instant) -> Self {
        Self {
            excess: Duration::ZERO,
            updated: now,
            is_on: false,
        }
    }

    /// Whether the log was under bulk load at its last write.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Notes a write that has ended `now`, and took `duration` with its sync.
    pub fn note_write(&mut self, bytes: u64, duration: Duration, now: Instant) {
        if bytes > LARGE_WRITE {
            self.excess += duration;
        }
        let share = (now - self.updated) / TIME_SHARE;
        self.excess = self.excess.saturating_sub(share).min(MAX_EXCESS);
        self.updated = now;
        self.is_on = self.excess >= BEGINS_AT || self.is_on && !self.excess.is_zero();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes for five seconds. Returns whether that counts as bulk load.
    fn is_bulk(load: &mut BulkLoad, bytes: u64, write_ms: u64, interval_ms: u64) -> bool {
        for _ in 0..5000 / interval_ms {
            let now = load.updated + Duration::from_millis(interval_ms);
            load.note_write(bytes, Duration::from_millis(write_ms), now);
        }
        load.is_on()
    }

    /// Regression test: zeros made the log fast, so it lost them, became slow, and got them again.
    #[test]
    fn small_writes_are_no_bulk_load_at_any_speed() {
        let load = &mut BulkLoad::new(Instant::now());
        assert!(!is_bulk(load, 80_000, 1, 1));
        assert!(!is_bulk(load, 80_000, 4, 4));
    }

    #[test]
    fn large_writes_are_bulk_load_only_while_they_keep_the_log_busy() {
        let load = &mut BulkLoad::new(Instant::now());
        assert!(!is_bulk(load, 1_000_000, 12, 200));
        assert!(is_bulk(load, 1_000_000, 8, 10));
        assert!(!is_bulk(load, 1_000_000, 12, 200));
    }
}
