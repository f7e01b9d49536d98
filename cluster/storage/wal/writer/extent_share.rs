//! Decides whether large batches stay in the log as extents.
//!
//! A file with an extent is never reused, so its successor must be filled with zeros. If most of the file holds small
//! batches, these are then written three times: as zeros, to the log, and as copies. Extents pay only if large batches
//! are most of the bytes. Under bulk load there are no zeros, so a smaller share is enough.
//!
//! The share depends on the producers alone, so the decision does not change its own input.

use std::time::{Duration, Instant};

/// Bulk load divides the needed share by this.
const BULK_DIVISOR: f64 = 3.0;
/// Extents shorten the writes, which may end bulk load. It still counts for this long.
const BULK_MEMORY: Duration = Duration::from_secs(60);
/// Once extents are used, this part of the needed share keeps them in use.
const HYSTERESIS: f64 = 2.0 / 3.0;

/// The share of large batches in the recent bytes of the log.
pub(super) struct ExtentShare {
    needed: f64,
    /// Both sums are halved whenever `all_bytes` exceeds this.
    window_bytes: u64,
    large_bytes: u64,
    all_bytes: u64,
    last_bulk: Option<Instant>,
    is_on: bool,
}

impl ExtentShare {
    /// `needed` is [`WalConfig::extent_share`](crate::wal::WalConfig::extent_share).
    pub fn new(needed: f64, window_bytes: u64) -> Self {
        Self {
            needed,
            window_bytes,
            large_bytes: 0,
            all_bytes: 0,
            last_bulk: None,
            is_on: false,
        }
    }

    /// Counts an entry of `all_bytes`, of which `large_bytes` are in batches that could become extents.
    pub fn note_entry(&mut self, large_bytes: u64, all_bytes: u64) {
        self.large_bytes += large_bytes;
        self.all_bytes += all_bytes;
        if self.all_bytes > self.window_bytes {
            self.large_bytes /= 2;
            self.all_bytes /= 2;
        }
        let needed = self.needed / self.last_bulk.map_or(1.0, |_| BULK_DIVISOR);
        let needed = if self.is_on { needed * HYSTERESIS } else { needed };
        self.is_on = self.large_bytes as f64 >= needed * self.all_bytes as f64;
    }

    /// Notes a write that has ended `now`.
    pub fn note_write(&mut self, is_bulk: bool, now: Instant) {
        let recent = self.last_bulk.filter(|at| now < *at + BULK_MEMORY);
        self.last_bulk = is_bulk.then_some(now).or(recent);
    }

    /// Whether the large batches of the last entry should become extents.
    pub fn is_on(&self) -> bool {
        self.is_on
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes rounds of one large batch and some small ones. Returns the decisions for the last large batches.
    fn decisions(share: &mut ExtentShare, small_batches: usize) -> Vec<bool> {
        let round = |_| {
            share.note_entry(70_000, 70_000);
            let is_extent = share.is_on();
            (0..small_batches).for_each(|_| share.note_entry(0, 16_000));
            is_extent
        };
        let mut last = Vec::from_iter((0..2000).map(round)).split_off(1000);
        last.dedup();
        last
    }

    #[test]
    fn a_few_large_batches_are_copied_and_a_steady_load_gets_one_decision() {
        let share = &mut ExtentShare::new(0.75, 16 << 20);
        for (small_batches, is_extent) in [(100, false), (2, false), (1, true), (2, true), (5, false), (0, true)] {
            assert_eq!(decisions(share, small_batches), [is_extent], "{small_batches}");
        }
    }

    #[test]
    fn a_pause_of_bulk_load_does_not_end_its_extents() {
        let share = &mut ExtentShare::new(0.75, 16 << 20);
        let now = Instant::now();
        share.note_write(true, now);
        assert_eq!(decisions(share, 100), [false]);
        share.note_write(false, now + BULK_MEMORY / 2);
        assert_eq!(decisions(share, 10), [true]);
        share.note_write(false, now + BULK_MEMORY);
        assert_eq!(decisions(share, 10), [false]);
    }
}
