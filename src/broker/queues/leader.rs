//! Serves queue requests for the partitions that this node leads, and ends the expired locks on their records.

use super::generated::queue_request::Operation;
use super::generated::{QueuePartitionResponse, QueueRequest, Ready, WaitRequest};
use super::led::{LedWindow, submit};
use super::planner::Planner;
use super::spans::ALL;
use super::window::Window;
use super::{
    AcquireLimits, Acquired, InspectedWindow, Inspection, QueueError, QueuePartition, QueueResult, Span, WindowChange,
    WindowCommand, Worker,
};
use crate::LocalReader;
use futures::future::{BoxFuture, join_all};
use metrics::BrokerMetrics;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::clock::Clock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// The minimum time between two scans of all windows for expired locks and delays.
const SWEEP_PAUSE: Duration = Duration::from_millis(250);

/// The maximum number of commands that one scan for expired locks and delays submits.
const MAX_SWEPT: usize = 1000;

/// The queues in the partitions that this node leads.
pub(super) struct QueueLeader {
    pub local: Arc<LocalReader>,
    pub clock: Arc<Clock>,
    pub planner: Planner,
    pub metrics: Arc<BrokerMetrics>,
    /// Signals that a queue's window, or the leadership of a range, has changed.
    pub changes: watch::Sender<()>,
}

async fn until<T>(deadline: Instant, work: impl Future<Output = Result<T, QueueError>>) -> Result<T, QueueError> {
    timeout_at(deadline, work).await.unwrap_or(Err(QueueError::Unknown))
}

fn responses(results: Vec<impl Into<QueuePartitionResponse>>) -> Vec<QueuePartitionResponse> {
    results.into_iter().map(Into::into).collect()
}

impl QueueLeader {
    fn find(&self, target: QueuePartition, worker: Option<&Worker>) -> Result<LedWindow, QueueError> {
        LedWindow::find(&self.local.ranges, target, worker, self.clock.now_ms())
    }

    /// Executes the request, and returns one response for each queue partition in it.
    pub fn serve(&self, request: QueueRequest) -> BoxFuture<'_, Vec<QueuePartitionResponse>> {
        Box::pin(async move {
            let targets = request.targets.clone();
            let has_replica = request.has_replica.clone();
            let mut responses = self.execute(request).await;
            for (index, (target, response)) in targets.iter().zip(&mut responses).enumerate() {
                if has_replica.get(index) == Some(&true) {
                    response.omit_batches();
                } else if let Some(records) = response.records() {
                    self.local.count_sent(target.partition(), records.bytes());
                }
            }
            responses
        })
    }

    async fn execute(&self, request: QueueRequest) -> Vec<QueuePartitionResponse> {
        let deadline = Instant::now() + self.local.ranges.commit_limit();
        let targets = request.targets;
        match request.operation {
            Some(Operation::Acquire(request)) => {
                responses(self.acquire(&request.worker, &targets, request.limits, deadline).await)
            }
            Some(Operation::Change(request)) => {
                let worker = request.worker.as_ref();
                let changes = targets
                    .into_iter()
                    .zip(request.changes)
                    .map(|(target, change)| async move { self.find(target, worker)?.change(change.kind).await });
                responses(join_all(changes.map(|change| until(deadline, change))).await)
            }
            Some(Operation::Read(ref request)) => {
                let reads = targets
                    .into_iter()
                    .map(|target| async move { self.find(target, None)?.read(request.clone(), |_| ()).await });
                responses(join_all(reads).await)
            }
            Some(Operation::Inspect(inspection)) => responses(self.inspect(&targets, inspection, deadline).await),
            Some(Operation::Wait(request)) => responses(self.wait(&targets, request).await),
            None => Vec::new(),
        }
    }

    async fn acquire(
        &self,
        worker: &Worker,
        targets: &[QueuePartition],
        mut limits: AcquireLimits,
        deadline: Instant,
    ) -> Vec<QueueResult<Acquired>> {
        self.metrics.queue_acquisitions.inc();
        let mut submitted = Vec::new();
        for target in targets {
            if limits.is_reached() {
                break;
            }
            let planned = async {
                self.planner
                    .acquire(&self.find(*target, Some(worker))?, &mut limits)
                    .await
            };
            submitted.push(until(deadline, planned).await);
        }
        let mut responses = join_all(
            submitted
                .into_iter()
                .map(|applied| async move { until(deadline, applied?).await }),
        )
        .await;
        responses.resize_with(targets.len(), || Ok(Default::default()));
        responses
    }

    /// Inspects windows after a read barrier, so the results contain all changes that were confirmed before the call.
    async fn inspect(
        &self,
        targets: &[QueuePartition],
        inspection: Inspection,
        deadline: Instant,
    ) -> Vec<QueueResult<InspectedWindow>> {
        let mut barriers = BTreeMap::new();
        let mut responses = Vec::with_capacity(targets.len());
        for target in targets {
            let response = async {
                let led = self.find(*target, None)?;
                if led.has_expired() {
                    // Wake the background task that releases expired record locks. Its own timer may fire too late if
                    // the clock was set back.
                    self.changes.send_replace(());
                }
                let range = &led.replica.range;
                let passed = match barriers.get(&range.id()) {
                    Some(passed) => *passed,
                    None => matches!(timeout_at(deadline, range.read_barrier()).await, Ok(Ok(()))),
                };
                barriers.insert(range.id(), passed);
                if passed {
                    led.inspect(inspection)
                } else {
                    Err(QueueError::NotLeader)
                }
            };
            responses.push(response.await);
            tokio::task::consume_budget().await;
        }
        responses
    }

    /// Waits until a worker's attempt to acquire records may yield records or an error, or until the request's timeout.
    /// A lock that expires makes its records available again, and so also ends the wait.
    async fn wait(&self, targets: &[QueuePartition], request: WaitRequest) -> Vec<QueueResult<Ready>> {
        let deadline = Instant::now() + Duration::from_millis(request.wait_ms);
        if !request.workers.is_empty() {
            self.note_seen(targets, &request.workers).await;
        }
        let partitions: Vec<_> = targets.iter().map(|target| target.partition()).collect();
        let mut subscription = self.local.subscribe(&partitions);
        let mut catalog = self.local.ranges.catalog.changed();
        loop {
            let results: Vec<_> = targets.iter().map(|target| self.ready(*target)).collect();
            if results.iter().any(|result| *result != Ok(Ready { records: 0 })) {
                return results;
            }
            tokio::select! {
                () = subscription.changed() => {}
                Ok(()) = catalog.changed() => {}
                () = sleep_until(deadline) => return results,
            }
        }
    }

    fn ready(&self, target: QueuePartition) -> QueueResult<Ready> {
        let records = self.planner.ready_records(&self.find(target, None)?);
        Ok(Ready { records })
    }

    async fn note_seen(&self, targets: &[QueuePartition], workers: &[u64]) {
        for target in targets {
            if let Ok(led) = self.find(*target, None) {
                led.replica
                    .view
                    .windows
                    .lock()
                    .note_seen(*target, workers, led.command.now_ms);
            }
            tokio::task::consume_budget().await;
        }
    }

    /// The windows that this node leads and for which `matches` is true.
    pub fn windows(&self, matches: impl Fn(&Window) -> bool) -> Vec<QueuePartition> {
        let mut targets = Vec::new();
        for (_, replica) in self.local.ranges.led_here() {
            targets.extend(
                replica
                    .view
                    .windows
                    .lock()
                    .iter()
                    .filter(|(target, window)| matches(window) && !replica.view.is_closed(target.partition().topic))
                    .map(|(target, _)| target),
            );
        }
        targets
    }

    /// Returns up to `most` spans of rejected or exhausted records whose dead letters have yet to be written. This node
    /// must lead the partition of `target`.
    pub fn dead_spans(&self, target: QueuePartition, most: usize) -> Result<Vec<Span>, QueueError> {
        let led = self.find(target, None)?;
        Ok(led.with_window(|window, _| window.spans.within(ALL).filter(Span::is_dead).take(most).collect()))
    }

    /// Releases records whose lock or redelivery delay has expired, and deletes the windows of dropped queues. Runs
    /// until the future is dropped. No timer is set while no record is locked or delayed.
    pub async fn run(&self) {
        let mut changes = self.changes.subscribe();
        let mut catalog = self.local.ranges.catalog.changed();
        loop {
            let next_due_ms = self.sweep().await;
            sleep(SWEEP_PAUSE).await;
            let wait_ms = next_due_ms.map(|due_ms| (due_ms - self.clock.now_ms()).max(0) as u64);
            tokio::select! {
                () = sleep(Duration::from_millis(wait_ms.unwrap_or(0))), if wait_ms.is_some() => {}
                _ = changes.changed() => {}
                Ok(()) = catalog.changed() => {}
            }
        }
    }

    /// Scans the windows that this node leads, and submits commands that end expired locks and delete the windows of
    /// dropped queues. Returns the time of the next scan, if one is needed.
    async fn sweep(&self) -> Option<i64> {
        let catalog = self.local.ranges.catalog.view();
        let now_ms = self.clock.now_ms();
        let mut commands = Vec::new();
        let mut next_due_ms = None;
        for (_, replica) in self.local.ranges.led_here() {
            let term = replica.leadership().term;
            replica.view.windows.lock().note_leadership(term);
            for (target, window) in replica.view.windows.lock().iter() {
                let topic = target.partition().topic;
                // Skip the windows of a dropped topic that the backup still reads. They are deleted together with the
                // topic.
                if catalog.kept_topic(topic).is_some() || replica.view.is_closed(topic) {
                    continue;
                }
                next_due_ms = next_due_ms.into_iter().chain(window.spans.next_due_ms()).min();
                if catalog.was_queue_dropped(topic, target.queue()) {
                    let change = WindowChange::Delete(()).into();
                    commands.push((
                        replica.clone(),
                        WindowCommand {
                            target,
                            term,
                            change,
                            ..WindowCommand::default()
                        },
                    ));
                } else if window.has_expired(term, now_ms)
                    && let Ok(led) = self.find(target, None)
                {
                    commands.push((led.replica, led.command));
                }
            }
        }
        if commands.is_empty() {
            return next_due_ms;
        }
        // Limit the wait, so that a range without a majority does not delay the other ranges for long. Failed commands
        // are repeated by the next call of `sweep`.
        let deadline = Instant::now() + 4 * SWEEP_PAUSE;
        let commands = commands.into_iter().take(MAX_SWEPT);
        join_all(
            commands.map(|(replica, command)| until(deadline, async move { submit(&replica, command).await?.await })),
        )
        .await;
        Some(now_ms)
    }
}
