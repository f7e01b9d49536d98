//! The workers that wait for records on this node. A new record wakes only one worker.
//!
//! Workers that wait for the same partitions share a wait queue. The task of each wait queue repeats these steps:
//!
//! 1. Wait until a partition's leader reports that n records are ready.
//! 2. Wake workers until their requests add up to n records.
//! 3. Wait until those workers have tried to acquire the records, or have disconnected.
//!
//! If a woken worker disconnects, the leader reports its records again, and another worker is woken. A wait queue has
//! an entry for each waiting request, and ends when its last entry is dropped.

use super::generated::WaitRequest;
use super::{MAX_RECORDS, MAX_WAIT, QueuePartition, Queues, Worker};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// How long woken workers have to acquire their records, before other workers may be woken for the same records. A
/// woken worker can be slow because it waits for memory.
const MAX_PERMIT_TIME: Duration = Duration::from_millis(100);

/// The minimum time between two reports that tell the partition leaders which Redis consumers are waiting for records.
const REPORT_PAUSE: Duration = Duration::from_millis(100);

/// Pass this as the number of available records to wake every waiting worker.
const ALL_RECORDS: i64 = i64::MAX;

/// Given to a worker that was woken because records are ready. While the permit exists, other workers are not woken for
/// the same records. Drop it after the next [`Queues::acquire`].
#[derive(Default)]
pub struct WakePermit {
    _receiver: Option<watch::Receiver<()>>,
}

/// This node's wait queues. Workers that wait for records in the same partitions share one wait queue, whose key is the
/// sorted list of those partitions.
#[derive(Default)]
pub(super) struct WaitQueues(Mutex<BTreeMap<Vec<QueuePartition>, Arc<WaitQueue>>>);

struct WaitQueue {
    targets: Vec<QueuePartition>,
    /// Cancelled when the last worker has left.
    ended: CancellationToken,
    /// Each [`WakePermit`] holds a receiver of this channel, so the channel closes when all permits are dropped.
    permits: watch::Sender<()>,
    state: Mutex<WaitQueueState>,
}

#[derive(Default)]
struct WaitQueueState {
    /// The workers that have not been woken yet, in order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    arrivals: u64,
    departures: u64,
    reported: Option<Instant>,
}

struct Waiter {
    /// For a Redis consumer, the hash of its name. It is sent to the partition leaders, so that the consumer does not
    /// look idle while it waits. `None` for other workers.
    key: Option<u64>,
    /// How many records the worker will request.
    records: i64,
    wake: oneshot::Sender<WakePermit>,
}

/// A worker's entry in a wait queue. Dropping the entry removes the worker from the queue.
struct WaitEntry<'l> {
    wait_queues: &'l WaitQueues,
    wait_queue: Arc<WaitQueue>,
    number: u64,
}

impl Queues {
    /// Resolves when [`Self::acquire`] may return records or an error, and at the latest after `wait`. Acquires
    /// nothing. `records` is the number of records that the worker will request.
    pub async fn wait(
        self: &Arc<Self>,
        worker: &Worker,
        targets: &[QueuePartition],
        records: usize,
        wait: Duration,
    ) -> WakePermit {
        let (wake, woken) = oneshot::channel();
        let waiter = Waiter {
            key: worker.is_listed.then(|| worker.key()),
            records: records.clamp(1, MAX_RECORDS) as i64,
            wake,
        };
        let entry = self.waiting.join(targets, waiter);
        if entry.number == 0 && !targets.is_empty() {
            // Wake the workers from a separate task, and not from the first worker's request. That request is not
            // polled while its client is slow to read, which would stall the other workers.
            storage::tasks::spawn("queue-waiters", self.clone().serve_wait_queue(entry.wait_queue.clone()));
        }
        match timeout(wait.min(MAX_WAIT), woken).await {
            Ok(Ok(permit)) => permit,
            _ => WakePermit::default(),
        }
    }

    /// Wakes the workers of a wait queue whenever records are ready, until the last worker has left.
    async fn serve_wait_queue(self: Arc<Self>, wait_queue: Arc<WaitQueue>) {
        let mut routes = self.routes.changed();
        loop {
            let records = tokio::select! {
                biased;
                () = wait_queue.ended.cancelled() => return,
                Ok(()) = routes.changed() => ALL_RECORDS,
                records = self.wait_at_leaders(&wait_queue) => records,
            };
            wait_queue.wake(records);
            // Wait until the woken workers have tried to acquire their records. If they take too long, go on, so that
            // other workers can be woken for those records.
            let _ = wait_queue
                .ended
                .run_until_cancelled(timeout(MAX_PERMIT_TIME, wait_queue.permits.closed()))
                .await;
        }
    }

    /// Waits for records at the leaders of the queue's partitions. Returns the number of records that are ready at the
    /// first leader that responds. After an error, returns at least `ALL_RECORDS`, so that every worker wakes and sees
    /// the error.
    async fn wait_at_leaders(&self, wait_queue: &WaitQueue) -> i64 {
        let request = WaitRequest {
            wait_ms: MAX_WAIT.as_millis() as u64,
            workers: wait_queue.workers_to_report(),
        };
        let parts = self.by_leader(&wait_queue.targets).into_iter();
        let mut waits: FuturesUnordered<_> = parts.map(|part| self.send(part, request.clone())).collect();
        let results = waits.next().await.unwrap_or_default();
        results
            .into_iter()
            .map(|(_, result)| result.map_or(ALL_RECORDS, |ready| ready.records))
            .fold(0, i64::saturating_add)
    }
}

impl WaitQueues {
    fn join(&self, targets: &[QueuePartition], waiter: Waiter) -> WaitEntry<'_> {
        let mut targets = targets.to_vec();
        targets.sort_unstable();
        let mut wait_queues = self.0.lock();
        let wait_queue = wait_queues.entry(targets).or_insert_with_key(|targets| {
            Arc::new(WaitQueue {
                targets: targets.clone(),
                ended: CancellationToken::new(),
                permits: watch::Sender::new(()),
                state: Mutex::default(),
            })
        });
        let mut state = wait_queue.state.lock();
        let number = state.arrivals;
        state.arrivals += 1;
        state.waiters.insert(number, waiter);
        WaitEntry {
            wait_queues: self,
            wait_queue: wait_queue.clone(),
            number,
        }
    }
}

impl WaitQueue {
    /// Wakes workers, longest waiting first, until they have together asked for at least `records` records.
    fn wake(&self, mut records: i64) {
        let mut state = self.state.lock();
        while records > 0
            && let Some((_, waiter)) = state.waiters.pop_first()
        {
            let permit = WakePermit {
                _receiver: Some(self.permits.subscribe()),
            };
            if waiter.wake.send(permit).is_ok() {
                records -= waiter.records;
            }
        }
    }

    /// Returns the keys that identify the waiting Redis consumers, for a report to the partition leaders. Returns none
    /// if the last report was less than `REPORT_PAUSE` ago. Without these reports, a waiting consumer would look idle
    /// while other consumers get the records.
    fn workers_to_report(&self) -> Vec<u64> {
        let mut state = self.state.lock();
        if state.reported.is_some_and(|at| at.elapsed() < REPORT_PAUSE) {
            return Vec::new();
        }
        state.reported = Some(Instant::now());
        state.waiters.values().filter_map(|waiter| waiter.key).collect()
    }
}

impl Drop for WaitEntry<'_> {
    fn drop(&mut self) {
        let mut wait_queues = self.wait_queues.0.lock();
        let mut state = self.wait_queue.state.lock();
        state.waiters.remove(&self.number);
        state.departures += 1;
        if state.departures == state.arrivals {
            wait_queues.remove(&self.wait_queue.targets);
            self.wait_queue.ended.cancel();
        }
    }
}
