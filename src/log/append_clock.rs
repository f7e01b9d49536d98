//! Keeps the times of a partition's batches in the order of their offsets.
//!
//! The member that receives a batch reads its own clock, so a later batch may bring an earlier time. Searches by time
//! and the ids of Redis entries need times that never decrease. But retention must not stop because a clock was once a
//! year ahead. So each batch has two times, which are equal unless a clock was set back:
//!
//! ```text
//!   clock          100  99  101  900000  102     103
//!   append time    100  100 101  900000  102     103       stored with the batch
//!   id time        100  100 101  900000  900000  900000    derived from the append time and the list of setbacks
//! ```

use super::Offset;
use super::partition::PartitionLog;
use std::ops::Range;

/// If a batch's time is more than this many milliseconds before the previous batch's, the partition assumes that a
/// clock was set back. Smaller steps may be normal skew: members' clocks may differ by up to two minutes.
const SET_BACK_MS: i64 = 180_000;

/// How many times a partition's append times may jump back because a clock was set back. Further setbacks are ignored.
/// Append times may then be ahead of the clock, which delays retention.
const MAX_SETBACKS: usize = 256;

/// Assigns append times to the batches of one partition. It is replicated state, and is deleted with the partition.
/// Times are milliseconds since the epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendClock {
    /// The append time of the last batch, even if that batch was deleted.
    pub last_ms: i64,
    /// One pair for each time that a member's clock was set back, oldest first. The pair has the first offset after the
    /// setback, and the highest time in a Redis entry id before it. Later ids use at least that time, so that ids never
    /// decrease.
    pub setbacks: Vec<(Offset, i64)>,
}

/// Whether a clock that showed `earlier_ms`, and now shows `now_ms`, was set back in between.
pub(super) fn is_set_back(earlier_ms: i64, now_ms: i64) -> bool {
    earlier_ms.saturating_sub(now_ms) > SET_BACK_MS
}

impl AppendClock {
    /// The entries of [`Self::setbacks`] that directly follow a record in `offsets`.
    pub(super) fn setbacks_within(&self, offsets: Range<Offset>) -> impl Iterator<Item = (Offset, i64)> {
        let setbacks = self.setbacks.iter().copied();
        setbacks.filter(move |(first, _)| offsets.contains(&(*first - 1)))
    }

    fn advance(&mut self, offset: Offset, now_ms: i64) -> i64 {
        if is_set_back(self.last_ms, now_ms) && self.setbacks.len() < MAX_SETBACKS {
            self.setbacks.push((offset, self.id_ms(offset, self.last_ms)));
            self.last_ms = now_ms;
        }
        self.last_ms = self.last_ms.max(now_ms);
        self.last_ms
    }

    /// The time part of the Redis entry id of the record with this offset and append time. Normally this is
    /// `append_ms`. After a clock was set back it can be later, because a record's id must never be lower than that of
    /// an earlier record.
    pub fn id_ms(&self, offset: Offset, append_ms: i64) -> i64 {
        let setback = self.setbacks.iter().rfind(|(first, _)| *first <= offset);
        setback.map_or(append_ms, |(_, floor_ms)| append_ms.max(*floor_ms))
    }

    /// Returns the clock for a copy of the partition that is truncated at the offset `end`. Clock setbacks that were
    /// recorded at later offsets are kept, but now take effect at `end`.
    pub fn truncated(mut self, end: Offset) -> Self {
        for (first, _) in &mut self.setbacks {
            *first = end.min(*first);
        }
        self
    }
}

impl PartitionLog {
    /// Assigns the append time of the batch at `offset`. `now_ms` is when a member received the batch. The state
    /// machine must call this once for each batch that it applies, even if the batch was already copied from another
    /// replica.
    pub fn advance_clock(&self, offset: Offset, now_ms: i64) -> i64 {
        self.state.lock().clock.advance(offset, now_ms)
    }

    /// The time in the Redis entry id of a record. See [`AppendClock::id_ms`].
    pub fn id_ms(&self, offset: Offset, append_ms: i64) -> i64 {
        self.state.lock().clock.id_ms(offset, append_ms)
    }

    /// A copy of the state that assigns append times to this partition's batches, as of the last batch that the state
    /// machine applied.
    pub fn clock(&self) -> AppendClock {
        self.state.lock().clock.clone()
    }

    /// Replaces the partition's clock with the clock from a checkpoint, a snapshot or a backup.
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
