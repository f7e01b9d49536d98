//! Tells a leader whether its followers are far away, by the round trips of its heartbeats.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// A follower is near if a round trip is shorter. That is about the time of one large write.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(2);

/// The distance to the nearest follower of a range. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct FollowerDistance(Arc<AtomicBool>);

impl FollowerDistance {
    /// Whether a follower is known to be near.
    pub fn is_near(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Reports the time from a heartbeat to its answer. Only the shortest counts, because load lengthens the others.
    pub fn note_round_trip(&self, duration: Duration) {
        self.0.fetch_or(duration < NEAR_ROUND_TRIP, Relaxed);
    }

    /// Forgets all round trips. Call it when the followers change.
    pub fn reset(&self) {
        self.0.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_round_trip_of_the_present_followers_decides() {
        let distance = FollowerDistance::default();
        let is_near_after = |millis| {
            distance.note_round_trip(Duration::from_millis(millis));
            distance.is_near()
        };
        assert_eq!([20, 1, 20].map(is_near_after), [false, true, true]);
        distance.reset();
        assert!(!is_near_after(20));
    }
}
