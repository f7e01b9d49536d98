//! Keeps the times of a partition's batches in the order of their offsets.
//!
//! The member that receives a batch reads its own clock, so a later batch may bring an earlier time. Searches by time and
//! the ids of Redis entries need times that never fall. But retention must not stop because a clock was once a year ahead.
//! So each batch has two times, which are equal unless a clock was set back:
//!
//! ```text
//!   clock          100  99  101  900000  102     103
//!   append time    100  100 101  900000  102     103       stored with the batch
//!   id time        100  100 101  900000  900000  900000    follows from it, and from the list of setbacks
//! ```

use super::Offset;
use super::partition::PartitionLog;

/// A time that falls by more milliseconds shows that a clock was set back. Clocks that agree differ by two minutes at most.
const SET_BACK_MS: i64 = 180_000;

/// A partition records at most so many setbacks. Afterwards its append times never fall, so retention may be late.
const MAX_SETBACKS: usize = 256;

/// The time of one partition. It is replicated state, and ends with the partition. Times are milliseconds since the epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendClock {
    /// The append time of the last batch, even if that is deleted.
    pub last_ms: i64,
    /// The first offset after each setback, with the lowest id time from there on. Both ascend.
    pub setbacks: Vec<(Offset, i64)>,
}

impl AppendClock {
    fn advance(&mut self, offset: Offset, now_ms: i64) -> i64 {
        if self.last_ms.saturating_sub(now_ms) > SET_BACK_MS && self.setbacks.len() < MAX_SETBACKS {
            self.setbacks.push((offset, self.id_ms(offset, self.last_ms)));
            self.last_ms = now_ms;
        }
        self.last_ms = self.last_ms.max(now_ms);
        self.last_ms
    }

    /// The id time of the record with this offset and append time.
    pub fn id_ms(&self, offset: Offset, append_ms: i64) -> i64 {
        let setback = self.setbacks.iter().rfind(|(first, _)| *first <= offset);
        setback.map_or(append_ms, |(_, floor_ms)| append_ms.max(*floor_ms))
    }

    /// The clock for a copy of the partition that ends earlier.
    pub fn truncated(mut self, end: Offset) -> Self {
        for (first, _) in &mut self.setbacks {
            *first = end.min(*first);
        }
        self
    }
}

impl PartitionLog {
    /// Returns the append time for the batch at `offset`, which a member has received at `now_ms`. The state machine calls
    /// it once for each batch, even if the log has that batch already.
    pub fn advance_clock(&self, offset: Offset, now_ms: i64) -> i64 {
        self.state.lock().clock.advance(offset, now_ms)
    }

    /// See [`AppendClock::id_ms`].
    pub fn id_ms(&self, offset: Offset, append_ms: i64) -> i64 {
        self.state.lock().clock.id_ms(offset, append_ms)
    }

    /// The clock as the state machine has left it.
    pub fn clock(&self) -> AppendClock {
        self.state.lock().clock.clone()
    }

    /// Takes the clock of a checkpoint, a snapshot or a backup.
    pub fn set_clock(&self, clock: AppendClock) {
        self.state.lock().clock = clock;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn id_times_never_fall_or_change_and_append_times_follow_the_clock(
            times in prop::collection::vec(0..4 * SET_BACK_MS, 1..100),
        ) {
            let mut clock = AppendClock::default();
            let mut batches = Vec::new();
            let mut latest_ms = 0;
            for (offset, now_ms) in (0..).map(Offset).zip(times) {
                let append_ms = clock.advance(offset, now_ms);
                prop_assert!((now_ms..=now_ms + SET_BACK_MS).contains(&append_ms));
                latest_ms = now_ms.max(latest_ms);
                batches.push((offset, append_ms, latest_ms));
            }
            for (offset, append_ms, id_ms) in batches {
                prop_assert_eq!(clock.id_ms(offset, append_ms), id_ms);
            }
        }
    }
}
