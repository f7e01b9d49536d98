//! Keeps consumers in their group while the store can't write, as when all volumes are frozen for a snapshot.
//!
//! A connection runs one request at a time. A consumer's heartbeats therefore queue behind its request that waits for a
//! write, such as a commit. Two rules keep that from ending the session:
//!
//! - The group's deadlines wait for such requests. Only those that began before the deadline count, so that the commits
//!   of other consumers can't keep a dead one in the group.
//! - A commit fails after half of the session. librdkafka leaves the group by itself if no heartbeat gets a response
//!   for a whole session.

use super::member::Millis;
use super::timers::MonotonicClock;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// After a wait, a consumer has as long again for its next heartbeat, but at most this many milliseconds.
const MAX_GRACE: Millis = 10_000;
/// However short the session, a commit may take this many milliseconds. It is Kafka's `offsets.commit.timeout.ms`.
const MIN_COMMIT_TIMEOUT: Millis = 5_000;

/// How long the commit of a member with this session timeout may wait for its write.
pub(super) fn commit_timeout(session_timeout: u32) -> Millis {
    MIN_COMMIT_TIMEOUT.max(Millis::from(session_timeout) / 2)
}

/// The requests of one group that wait for a write. Clones share their state.
#[derive(Clone)]
pub(super) struct StorageWaits {
    clock: MonotonicClock,
    state: Arc<Mutex<WaitState>>,
}

#[derive(Default)]
struct WaitState {
    /// The start and the number of each wait in progress.
    open: BTreeSet<(Millis, u64)>,
    last_number: u64,
    /// The group's next deadline.
    deadline: Millis,
    /// When the grace after the finished waits ends.
    grace_end: Millis,
}

/// A wait in progress. Dropping this guard ends it.
pub(super) struct StorageWait(StorageWaits, (Millis, u64));

impl StorageWaits {
    pub(super) fn new(clock: MonotonicClock) -> Self {
        let state = Arc::default();
        Self { clock, state }
    }

    pub(super) fn begin(&self) -> StorageWait {
        let mut state = self.state.lock();
        state.last_number += 1;
        let wait = (self.clock.now(), state.last_number);
        state.open.insert(wait);
        StorageWait(self.clone(), wait)
    }

    /// For how many milliseconds the oldest wait in progress has lasted.
    pub(super) fn longest(&self) -> Millis {
        let state = self.state.lock();
        state.open.first().map_or(0, |(start, _)| self.clock.now() - start)
    }

    /// Records the group's next deadline.
    pub(super) fn set_deadline(&self, deadline: Millis) {
        self.state.lock().deadline = deadline;
    }

    /// Whether `deadline` has passed, but a consumer may have missed it because of a wait.
    pub(super) fn postpones(&self, deadline: Millis, now: Millis) -> bool {
        let state = self.state.lock();
        let is_waiting = state.open.first().is_some_and(|(start, _)| *start < deadline);
        deadline <= now && (is_waiting || now < state.grace_end)
    }
}

impl Drop for StorageWait {
    fn drop(&mut self) {
        let Self(waits, wait @ (start, _)) = &*self;
        let mut state = waits.state.lock();
        state.open.remove(wait);
        if *start < state.deadline {
            let now = waits.clock.now();
            state.grace_end = state.grace_end.max(now + MAX_GRACE.min(now - start));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Duration, advance};

    /// The second at which a deadline at 10 s takes effect, if a wait of `length` seconds begins in each of `starts`.
    async fn expiry(starts: std::ops::Range<u64>, length: u64) -> u64 {
        let clock = MonotonicClock::start();
        let waits = StorageWaits::new(clock);
        waits.set_deadline(10_000);
        let mut open = Vec::new();
        loop {
            let second = clock.now() / 1000;
            open.extend(starts.contains(&second).then(|| (second, waits.begin())));
            open.retain(|(start, _)| second < start + length);
            if second >= 10 && !waits.postpones(10_000, clock.now()) {
                return second;
            }
            advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_waits_for_an_earlier_request_and_the_next_heartbeat() {
        assert_eq!(expiry(1..2, 2).await, 10);
        assert_eq!(expiry(1..2, 15).await, 26);
    }

    #[tokio::test(start_paused = true)]
    async fn later_requests_do_not_keep_a_dead_consumer() {
        assert_eq!(expiry(0..1000, 3).await, 15);
    }
}
