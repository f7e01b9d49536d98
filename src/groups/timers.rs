//! Timers of all groups. One task sleeps until the earliest deadline.

use super::member::Millis;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::sync::Notify;
use tokio::time::{Duration, Instant, sleep_until};

/// A monotonic clock that counts milliseconds from its creation.
#[derive(Clone, Copy, Debug)]
pub(super) struct MonotonicClock(Instant);

impl MonotonicClock {
    pub(super) fn start() -> Self {
        Self(Instant::now())
    }

    pub(super) fn now(&self) -> Millis {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(Millis::MAX)
    }

    /// Converts a time of this clock to an `Instant`. `None` if the time is too far in the future.
    fn at(&self, millis: Millis) -> Option<Instant> {
        self.0.checked_add(Duration::from_millis(millis))
    }
}

/// A set of timers. Each is a deadline with a `T` that says what the timer is for.
#[derive(Default)]
pub(super) struct Timers<T> {
    due: Mutex<BTreeSet<(Millis, T)>>,
    earlier: Notify,
}

impl<T: Ord> Timers<T> {
    pub(super) fn add(&self, at: Millis, target: T) {
        let mut due = self.due.lock();
        let is_first = due.first().is_none_or(|(first, _)| at < *first);
        due.insert((at, target));
        if is_first {
            self.earlier.notify_one();
        }
    }

    /// Waits for the next deadline, then removes and returns all timers that are due. Cancel safe.
    pub(super) async fn due(&self, clock: MonotonicClock) -> Vec<(Millis, T)> {
        loop {
            let first = self.due.lock().first().map(|(at, _)| *at);
            match first.and_then(|at| clock.at(at)) {
                Some(at) => tokio::select! {
                    () = self.earlier.notified() => continue,
                    () = sleep_until(at) => {}
                },
                None => {
                    self.earlier.notified().await;
                    continue;
                }
            }
            let now = clock.now();
            let mut due = self.due.lock();
            let mut taken = Vec::new();
            while due.first().is_some_and(|(at, _)| *at <= now) {
                taken.extend(due.pop_first());
            }
            if !taken.is_empty() {
                return taken;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[tokio::test(start_paused = true)]
    async fn due_in_order_and_woken_by_an_earlier_one() {
        let clock = MonotonicClock::start();
        let timers = Arc::new(Timers::<u32>::default());
        timers.add(5_000, 1);
        let waiting = tokio::spawn({
            let timers = timers.clone();
            async move {
                let first = timers.due(clock).await;
                (clock.now(), first[0])
            }
        });
        tokio::task::yield_now().await;
        timers.add(1_000, 2);
        let (now, first) = waiting.await.unwrap();
        assert_eq!(first, (1_000, 2));
        assert!((1_000..5_000).contains(&now));
        let second = timers.due(clock).await;
        assert_eq!(second[0].0, 5_000);
    }
}
