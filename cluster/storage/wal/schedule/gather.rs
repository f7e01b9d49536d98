//! Keeps a minimum interval between small WAL writes, so that each write gathers more appends. This saves work, because
//! even the smallest write costs a whole page and several requests to the device.
//!
//! The delay is useless if all producers wait for a response before they send more: their records arrive right after a
//! write, and nothing arrives later. To detect this, the writer checks whether any jobs arrive in the second half of
//! each delay. If they repeatedly don't, it stops delaying writes.

use std::time::{Duration, Instant};

/// The minimum time between the starts of two WAL writes, while small writes are delayed to gather more appends.
const INTERVAL: Duration = Duration::from_micros(1500);
/// The writer delays small writes to gather more jobs. A delay is useless if no job arrives in its second half. Once
/// this many delays were useless, the writer stops delaying for a while. Each useful delay lowers that count by two.
const MAX_USELESS_WAITS: u32 = 8;
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Gather {
    /// The writer delays small writes to gather more jobs, as long as this credit is above 0. A delay earns 2 if a job
    /// arrives in its second half, and otherwise costs 1.
    credit: u32,
    paused_until: Option<Instant>,
    last_begun: Option<Instant>,
}

impl Gather {
    fn is_on(&self) -> bool {
        self.credit > 0
    }

    pub fn stop(&mut self) {
        self.credit = 0;
    }

    /// Records that a small write began at `begun`. If such writes are frequent and have several entries, later writes
    /// are delayed, so that each gathers more appends. A lone producer that waits for each response causes writes of
    /// only one entry, so it is never delayed.
    pub fn note_small_write(&mut self, entries: usize, begun: Instant) {
        let is_frequent = self
            .last_begun
            .replace(begun)
            .is_some_and(|last| begun < last + INTERVAL);
        if !self.is_on() && entries > 1 && is_frequent && self.paused_until.is_none_or(|end| begun >= end) {
            self.credit = MAX_USELESS_WAITS;
        }
    }

    /// How long to delay the next write, so that more jobs can join it.
    pub fn delay(&self, now: Instant) -> Duration {
        match self.last_begun {
            Some(last) if self.is_on() => (last + INTERVAL).saturating_duration_since(now),
            _ => Duration::ZERO,
        }
    }

    /// Records whether delaying a write has gathered more jobs. `late_jobs` is the number of jobs that arrived in the
    /// second half of the delay. After too many delays without such jobs, writes are not delayed for a while.
    pub fn note_wait(&mut self, late_jobs: usize, now: Instant) {
        self.credit = if late_jobs > 0 {
            MAX_USELESS_WAITS.min(self.credit + 2)
        } else {
            self.credit.saturating_sub(1)
        };
        if !self.is_on() {
            self.paused_until = Some(now + PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of a hundred quick writes are delayed.
    fn delayed(entries: usize, late_jobs: usize) -> u32 {
        let mut gather = Gather::default();
        let mut now = Instant::now();
        let mut count = 0;
        for _ in 0..100 {
            let delay = gather.delay(now);
            now += delay;
            if !delay.is_zero() {
                gather.note_wait(late_jobs, now);
                count += 1;
            }
            gather.note_small_write(entries, now);
            now += INTERVAL / 5;
        }
        count
    }

    #[test]
    fn a_lone_producer_is_never_delayed() {
        assert_eq!(delayed(1, 0), 0);
    }

    #[test]
    fn only_appends_that_arrive_independently_keep_the_gathering_on() {
        assert_eq!([delayed(4, 0), delayed(4, 1)], [MAX_USELESS_WAITS, 98]);
    }
}
