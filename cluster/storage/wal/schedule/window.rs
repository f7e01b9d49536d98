//! Limits the large commands of this node's leaders that are on their way to the disks.
//!
//! A range's entries are written in order, so a small entry can't overtake large ones in a queue. Large commands
//! therefore wait before they become entries. That costs throughput, because each sync covers fewer bytes.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

/// After this time a command goes on without a turn. The disk may hang.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// The latest end of a turn, and its number.
type TurnKey = (Instant, u64);

pub(super) struct Window {
    /// Commands enter in the order of their arrival.
    first_in_line: Semaphore,
    /// The bytes of each turn.
    turns: Mutex<BTreeMap<TurnKey, usize>>,
    next_number: AtomicU64,
    ended: Notify,
}

/// A large command's place in the window. It ends when this is dropped, or when its time is over.
pub struct Turn {
    window: Arc<Window>,
    key: TurnKey,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.window.turns.lock().remove(&self.key);
        self.window.ended.notify_one();
    }
}

impl Default for Window {
    fn default() -> Self {
        Self {
            first_in_line: Semaphore::new(1),
            turns: Mutex::default(),
            next_number: AtomicU64::new(0),
            ended: Notify::new(),
        }
    }
}

impl Window {
    /// Waits until the window is empty, or has at most `limit` bytes with these. Cancel-safe.
    pub async fn enter(self: &Arc<Self>, bytes: usize, limit: usize, lasts: Duration) -> Option<Turn> {
        let entered = async {
            let _first = self.first_in_line.acquire().await;
            while let Some(next_end) = self.next_end_if_above(limit.saturating_sub(bytes)) {
                // Either way, a turn has ended.
                let _ = timeout_at(next_end, self.ended.notified()).await;
            }
            let key = (Instant::now() + lasts, self.next_number.fetch_add(1, Relaxed));
            self.turns.lock().insert(key, bytes);
            Turn {
                window: self.clone(),
                key,
            }
        };
        timeout(MAX_WAIT, entered).await.ok()
    }

    fn next_end_if_above(&self, bytes: usize) -> Option<Instant> {
        let now = Instant::now();
        let mut turns = self.turns.lock();
        turns.retain(|(end, _), _| *end > now);
        let (next_end, _) = turns.keys().next()?;
        (turns.values().sum::<usize>() > bytes).then_some(*next_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const LASTS: Duration = Duration::from_millis(10);

    /// The commands that enter a window of 100 bytes without a wait.
    fn fill(window: &Arc<Window>, bytes: usize, lasts: Duration) -> Vec<Turn> {
        std::iter::from_fn(|| window.enter(bytes, 100, lasts).now_or_never()?).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_ends_with_its_command_or_with_its_time() {
        let window = Arc::default();
        assert_eq!(fill(&window, 900, LASTS).len(), 1);
        let mut turns = fill(&window, 40, LASTS);
        assert_eq!(turns.len(), 2);
        turns.pop();
        assert_eq!(fill(&window, 40, LASTS).len(), 1);
        assert!(window.enter(100, 100, LASTS).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_holds_no_command_for_ever() {
        let window = Arc::default();
        let _turns = fill(&window, 40, 100 * MAX_WAIT);
        assert!(window.enter(40, 100, LASTS).await.is_none());
    }
}
