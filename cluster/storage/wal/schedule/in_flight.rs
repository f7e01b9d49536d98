//! Limits the bytes of large commands that this node's leaders have proposed, but not yet committed.
//!
//! The limit keeps the latency of small commands low. A range's entries are written in order, so a small entry can't
//! overtake large ones that are already in the Raft log. Large commands therefore wait before they are proposed. That
//! costs throughput, because each sync covers fewer bytes.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

/// The longest time that a large command waits for a `WritePermit`. It is then proposed without one, so that a hung
/// disk can't keep it waiting indefinitely.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// Identifies a permit: its expiry time, so that permits sort by expiry, and a unique number that breaks ties.
type PermitKey = (Instant, u64);

pub(super) struct InFlightLimit {
    /// The wait queue. It lets commands get their permits in the order of their arrival.
    wait_queue: Semaphore,
    /// The size in bytes of each permit that is currently held.
    permits: Mutex<BTreeMap<PermitKey, usize>>,
    next_number: AtomicU64,
    ended: Notify,
}

/// A large command's share of the limit on writes in flight. The share is freed when the permit is dropped or expires.
pub struct WritePermit {
    in_flight: Arc<InFlightLimit>,
    key: PermitKey,
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.in_flight.permits.lock().remove(&self.key);
        self.in_flight.ended.notify_one();
    }
}

impl Default for InFlightLimit {
    fn default() -> Self {
        Self {
            wait_queue: Semaphore::new(1),
            permits: Mutex::default(),
            next_number: AtomicU64::new(0),
            ended: Notify::new(),
        }
    }
}

impl InFlightLimit {
    /// Waits until `bytes` more fit within `limit`, or until nothing is in flight. Returns a permit that expires after
    /// `lasts`, or `None` if the wait timed out. Cancel-safe.
    pub async fn enter(self: &Arc<Self>, bytes: usize, limit: usize, lasts: Duration) -> Option<WritePermit> {
        let entered = async {
            let _first = self.wait_queue.acquire().await;
            while let Some(next_end) = self.next_end_if_above(limit.saturating_sub(bytes)) {
                // Wait until another command's permit is dropped (the notification) or expires (the timeout). Either
                // frees capacity, so the result does not matter.
                let _ = timeout_at(next_end, self.ended.notified()).await;
            }
            let key = (Instant::now() + lasts, self.next_number.fetch_add(1, Relaxed));
            self.permits.lock().insert(key, bytes);
            WritePermit {
                in_flight: self.clone(),
                key,
            }
        };
        timeout(MAX_WAIT, entered).await.ok()
    }

    fn next_end_if_above(&self, bytes: usize) -> Option<Instant> {
        let now = Instant::now();
        let mut permits = self.permits.lock();
        permits.retain(|(end, _), _| *end > now);
        let (next_end, _) = permits.keys().next()?;
        (permits.values().sum::<usize>() > bytes).then_some(*next_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const LASTS: Duration = Duration::from_millis(10);

    /// Takes permits of `bytes` each, as many as a limit of 100 bytes grants without a wait.
    fn fill(in_flight: &Arc<InFlightLimit>, bytes: usize, lasts: Duration) -> Vec<WritePermit> {
        std::iter::from_fn(|| in_flight.enter(bytes, 100, lasts).now_or_never()?).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_permit_ends_with_its_command_or_with_its_time() {
        let in_flight = Arc::default();
        assert_eq!(fill(&in_flight, 900, LASTS).len(), 1);
        let mut permits = fill(&in_flight, 40, LASTS);
        assert_eq!(permits.len(), 2);
        permits.pop();
        assert_eq!(fill(&in_flight, 40, LASTS).len(), 1);
        assert!(in_flight.enter(100, 100, LASTS).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_holds_no_command_for_ever() {
        let in_flight = Arc::default();
        let _permits = fill(&in_flight, 40, 100 * MAX_WAIT);
        assert!(in_flight.enter(40, 100, LASTS).await.is_none());
    }
}
