//! Keeps the log's queue short while small writes share it with large ones.
//!
//! A range's entries are written in order, so a small entry can't overtake large ones in the queue. Large commands
//! therefore wait before they become entries: only a window of them may be on the way to the disk. Small commands
//! don't wait.
//!
//! The window costs throughput, because each sync covers fewer bytes. So it applies only while small records arrive,
//! and it is wider on a disk with slow syncs. A command leaves it once it is on this node's disk. A replicated one stays
//! a little longer, which keeps the followers' queues short, too: see [`hold_for_replication`].

use crate::machine::{Payload, WindowShare};
use crate::threads;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Commands from this size on are large.
const LARGE_BYTES: usize = 64 << 10;
/// The window applies for this long after a small command with records.
const APPLIES_FOR: Duration = Duration::from_secs(1);
/// The least size of the window. It holds one request of 1 MiB.
const MIN_BYTES: usize = 1_100_000;
/// The window has this size for each microsecond of the quickest write: 4 MB for a millisecond.
const BYTES_PER_MICROSECOND: usize = 4000;
/// The window has this many permits, whatever its size.
const PERMITS: u32 = 1024;
/// After this time a command goes on without its share. The disk may hang.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// A durable command keeps its share for at most this many times as long as it took to become durable.
const HOLD_FACTOR: u32 = 2;

/// Keeps a command's share of the window, until it is dropped or its time is over.
pub type ReplicationHold = AbortOnDropHandle<()>;

/// Keeps the share of a command that is about to be appended, if it has one. Drop the result once that is committed.
///
/// The time is limited by that of this node's own write. So slow or stalled followers can't stop the window.
pub fn hold_for_replication(command: &mut Payload) -> Option<ReplicationHold> {
    let permit = command.share.permit.clone()?;
    let ((on_drop, durable), begin) = (oneshot::channel(), Instant::now());
    command.share.on_drop = Some(Arc::new(on_drop));
    Some(AbortOnDropHandle::new(tokio::spawn(async move {
        // Nothing is ever sent on the channel; it only closes.
        let _ = durable.await;
        sleep(begin.elapsed() * HOLD_FACTOR).await;
        drop(permit);
    })))
}

/// Limits the large commands of this node's leaders that are not yet durable.
pub(super) struct WriteWindow {
    free: Arc<Semaphore>,
    last_small: Mutex<Option<Instant>>,
    /// The duration of the quickest write with its sync. Every write costs that much.
    quickest_write: Mutex<Option<Duration>>,
}

impl WriteWindow {
    pub fn new() -> Self {
        Self {
            free: Arc::new(Semaphore::new(PERMITS as usize)),
            last_small: Mutex::default(),
            quickest_write: Mutex::default(),
        }
    }

    /// Waits until a command may become an entry, and gives it its share of the window. Cancel-safe.
    pub async fn enter(&self, command: &mut Payload) {
        let size = command.size();
        if size < LARGE_BYTES || self.last_small.lock().is_none_or(|at| at.elapsed() >= APPLIES_FOR) {
            return;
        }
        let permits = size.div_ceil(self.bytes() / PERMITS as usize).min(PERMITS as usize);
        if let Ok(Ok(permit)) = timeout(MAX_WAIT, self.free.clone().acquire_many_owned(permits as u32)).await {
            command.share.permit = Some(Arc::new(permit));
        }
    }

    /// Reports a command that is appended, by a leader or a follower. Returns its share: drop it once that is durable.
    pub fn note_append(&self, command: &mut Payload) -> WindowShare {
        if command.has_records() && command.size() < LARGE_BYTES {
            *self.last_small.lock() = Some(Instant::now());
        }
        std::mem::take(&mut command.share)
    }

    /// Reports how long a write and its sync took.
    pub fn note_write(&self, duration: Duration) {
        let mut quickest = self.quickest_write.lock();
        *quickest = Some(quickest.map_or(duration, |quickest| quickest.min(duration)));
    }

    /// A write of this many bytes takes longer than a further sync, even on a fast disk.
    pub fn bytes_worth_a_sync(&self) -> usize {
        let quickest = threads::spin_time(self.quickest_write.lock().unwrap_or_default());
        (quickest.as_micros() as usize).saturating_mul(BYTES_PER_MICROSECOND)
    }

    fn bytes(&self) -> usize {
        MIN_BYTES.max(self.bytes_worth_a_sync())
    }

    #[cfg(test)]
    pub fn set_quickest_write(&self, duration: Duration) {
        *self.quickest_write.lock() = Some(duration);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::MemoryFs;
    use crate::ids::RangeId;
    use crate::wal::{Body, Entry, LogId, Wal, WalConfig};
    use futures::FutureExt;
    use std::path::Path;

    const REQUEST: usize = 500_000;

    fn command(size: usize) -> Payload {
        Payload::new("", [vec![0; size].into()])
    }

    fn beside_small_records() -> WriteWindow {
        let window = WriteWindow::new();
        window.note_append(&mut command(100));
        window
    }

    /// The commands of this size that enter without a wait, of at most 50.
    fn fill(window: &WriteWindow, size: usize) -> Vec<Payload> {
        let enter = |mut command| window.enter(&mut command).now_or_never().map(|()| command);
        std::iter::repeat_n(command(size), 50).map_while(enter).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn large_commands_wait_until_earlier_ones_are_durable_or_refused() {
        let window = beside_small_records();
        let mut entered = fill(&window, REQUEST);
        assert_eq!((entered.len(), fill(&window, 100).len()), (2, 50));
        let share = window.note_append(&mut entered[0]);
        assert_eq!(fill(&window, REQUEST).len(), 0);
        drop(share);
        assert_eq!(fill(&window, REQUEST).len(), 1);
        drop(entered);
        assert_eq!(fill(&window, REQUEST).len(), 2);
        assert_eq!(fill(&window, 9 * REQUEST).len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_durable_command_has_left_the_window_although_the_log_keeps_it() {
        let wal = Wal::open(Arc::new(MemoryFs::new(1)), Path::new("/wal"), WalConfig::default()).unwrap();
        let (log, free) = (wal.group(RangeId(1)), || wal.shared.window.free.available_permits());
        for (index, size) in (0..).zip([100, REQUEST]) {
            let (mut command, (done, durable)) = (command(size), tokio::sync::oneshot::channel());
            wal.enter_window(&mut command).await;
            assert_eq!(free() < PERMITS as usize, size == REQUEST);
            let (id, body) = (LogId { term: 1, index }, Body::Normal(command));
            log.append(vec![Entry { id, body }], Box::new(|result| drop(done.send(result))))
                .unwrap();
            durable.await.unwrap().unwrap();
            assert_eq!(free(), PERMITS as usize);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_applies_only_beside_small_records() {
        let window = beside_small_records();
        tokio::time::sleep(APPLIES_FOR).await;
        window.note_append(&mut Payload::head("a command without records"));
        window.note_append(&mut command(REQUEST));
        assert_eq!(fill(&window, REQUEST).len(), 50);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_syncs_widen_the_window() {
        let window = beside_small_records();
        for millis in [20, 5, 30] {
            window.note_write(Duration::from_millis(millis));
        }
        assert_eq!(fill(&window, REQUEST).len(), 39);
    }

    #[tokio::test(start_paused = true)]
    async fn a_replicated_command_leaves_when_it_is_committed_or_its_followers_are_slow() {
        let (window, write_time) = (beside_small_records(), Duration::from_millis(10));
        let mut entered = fill(&window, REQUEST);
        let mut holds: Vec<_> = entered.iter_mut().map(hold_for_replication).collect();
        sleep(write_time).await;
        drop(entered);
        sleep(write_time).await;
        assert_eq!(fill(&window, REQUEST).len(), 0);
        holds.pop();
        sleep(write_time / 2).await;
        assert_eq!(fill(&window, REQUEST).len(), 1);
        sleep(write_time).await;
        assert_eq!(fill(&window, REQUEST).len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_holds_no_command_for_ever() {
        let window = beside_small_records();
        let _never_durable = fill(&window, REQUEST);
        assert!(timeout(2 * MAX_WAIT, window.enter(&mut command(REQUEST))).await.is_ok());
    }
}
