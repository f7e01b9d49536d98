//! Limits how often failed batches are halved. Halving finds the record that the handler can't take.
//!
//! A broken handler fails on every batch. Halving them all would turn the whole buffer into single records, which take
//! very long to deliver once the handler works again. So unless the handler shows that it works, only one batch is
//! halved in each pause.

use std::time::{Duration, Instant};

/// Limits the rate of splits. It reads no clock: the caller passes the time.
#[derive(Debug)]
pub struct Splits {
    pause: Duration,
    /// When the next batch may be halved, unless the handler accepts a delivery before. `None` means at once.
    next: Option<Instant>,
}

impl Splits {
    /// `pause` is the time between two splits while the handler may be broken.
    pub fn new(pause: Duration) -> Self {
        Self { pause, next: None }
    }

    /// Notes that the handler has accepted a delivery.
    pub fn accept(&mut self) {
        self.next = None;
    }

    /// Asks to halve a batch that keeps failing. If that is allowed now, returns the pause before the halves are
    /// delivered.
    pub fn admit(&mut self, now: Instant) -> Option<Duration> {
        if self.next.is_some_and(|next| now < next) {
            return None;
        }
        self.next = Some(now + self.pause);
        Some(self.pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_that_accepts_nothing_gets_one_split_in_each_pause() {
        let pause = Duration::from_secs(1);
        let start = Instant::now();
        let mut splits = Splits::new(pause);
        assert_eq!(splits.admit(start), Some(pause));
        assert_eq!(splits.admit(start + pause / 2), None);
        assert_eq!(splits.admit(start + pause), Some(pause));
        splits.accept();
        assert_eq!(splits.admit(start + pause), Some(pause));
    }
}
