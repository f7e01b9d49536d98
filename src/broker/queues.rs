//! Queues: workers take single records of a partition, and acknowledge each one. Kafka's share groups, TessariQL's
//! message groups and Redis's consumer groups all use this module.
//!
//! ```text
//!   protocol server --> Queues --(to the partition's leader)--> QueueLeader --> Planner: window + log --> offsets
//!                                                                   |
//!                                            the range's log: WindowCommand --> Window::apply, on every replica
//! ```
//!
//! The catalog declares a queue. Its *window* in a partition has the next new offset and the unfinished records.
//! Windows are part of the range's state, so they follow their partitions through checkpoints, snapshots and splits.

mod candidates;
mod command;
mod from_replica;
mod generated;
mod leader;
mod led;
mod messages;
mod planner;
mod routing;
mod selection;
mod spans;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod waiting;
mod window;

pub(crate) use generated::change::Kind as WindowChange;
pub use generated::{
    Acknowledgement, Acknowledgements, AcquireLimits, Acquired, Claim, FoundRecords, InspectedWindow, Inspection,
    KnownWorker, OffsetRun, QueuePartition, RecordState, Records, Reset, Span, WindowSummary, Worker,
};
pub(crate) use generated::{QueuePartitionResponse, WindowCommand};
pub use led::led_window_charges;
pub use messages::QueueRecord;
pub use proto::GroupCursor;
pub use status::QueueStatus;
pub(crate) use table::WindowTable;
pub use waiting::WakePermit;
pub(crate) use window::Window;

use crate::machine::MachineParts;
use crate::{BrokerParts, FollowerReads, LocalReader};
use cluster::forward::{Forward, ForwardEndpoint, HandlerError};
use cluster::raft::ProposeError;
use cluster::routes::Routes;
use generated::{AcquireRequest, Change, ChangeRequest, Changed, ReadRequest};
use leader::QueueLeader;
use planner::Planner;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use waiting::WaitQueues;

/// Maximum number of records that one request acquires, reads or lists.
pub const MAX_RECORDS: usize = 10_000;

/// Maximum length of a worker's name, in bytes.
pub const MAX_WORKER_NAME: usize = 255;

/// The longest wait for records. A request for a longer wait returns after this time.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The result of a queue request for one of its partitions.
pub type QueueResult<T> = Result<T, QueueError>;

/// Why a request failed in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, prost::Enumeration)]
pub enum QueueError {
    /// Unknown: the change may still be applied.
    #[error("the partition's leader did not respond in time")]
    Unknown = 0,
    /// Rejected: the partition has no leader, or its leader does not know the queue.
    #[error("the partition has no leader")]
    NotLeader = 1,
    /// Invalid: the queue or its topic was dropped.
    #[error("the group was dropped")]
    Dropped = 2,
    /// Invalid: the worker's session acknowledged a record on which it does not hold the lock. No record was changed.
    #[error("the member does not hold these records; their locks may have expired")]
    NotHeld = 3,
    /// Rejected: the tenant that is charged for the queue has reached its memory limit.
    #[error("the database's groups have too many unfinished records or consumers; acknowledge or delete some")]
    NoCapacity = 4,
    /// Rejected: a disk is full.
    #[error("the disk is full")]
    NoSpace = 5,
    /// Rejected: the next record is damaged. A damaged record is never skipped.
    #[error("the stored records can't be read")]
    Unreadable = 6,
}

impl From<ProposeError> for QueueError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } | ProposeError::Late | ProposeError::Stalled(_) => Self::NotLeader,
            ProposeError::NoSpace => Self::NoSpace,
            ProposeError::TooLarge(_) => Self::NoCapacity,
            ProposeError::Unknown(_) | ProposeError::Fatal(_) => Self::Unknown,
        }
    }
}

/// The operations on queues. They work on any partition, whichever member leads it. No method waits for an election.
/// Results are in the order of the partitions, and each partition succeeds or fails by itself. A change is durable
/// before its method returns.
pub struct Queues {
    leader: QueueLeader,
    follower_reads: Arc<FollowerReads>,
    forward: Forward,
    routes: Routes,
    waiting: WaitQueues,
}

impl Queues {
    /// Creates the service, and starts to serve the requests of other members.
    pub(crate) fn open(
        parts: &BrokerParts,
        machines: &MachineParts,
        local: Arc<LocalReader>,
        follower_reads: Arc<FollowerReads>,
    ) -> Arc<Self> {
        let leader = QueueLeader {
            local,
            clock: parts.clock.clone(),
            planner: Planner::new(machines.wakeups.clone()),
            metrics: machines.metrics.clone(),
            changes: machines.window_changes.clone(),
        };
        let queues = Arc::new(Self {
            leader,
            follower_reads,
            forward: parts.forward.clone(),
            routes: parts.routes.clone(),
            waiting: WaitQueues::default(),
        });
        let weak = Arc::downgrade(&queues);
        let stop = machines.stop.clone();
        parts.forward.open(ForwardEndpoint::Queues, move |request, sender| {
            let queues = weak.upgrade();
            let response = stop
                .clone()
                .run_until_cancelled_owned(async move { queues?.serve_member(request).await });
            async move {
                let refusal = || HandlerError("this node is stopping, or can't read the request".into());
                sender.send(response.await.flatten().ok_or_else(refusal)?).await;
                Ok(())
            }
        });
        queues
    }

    /// See [`QueueLeader::run`].
    pub(crate) async fn run(self: Arc<Self>) {
        self.leader.run().await;
    }

    /// Gives records to a worker and locks them for it: first records that await redelivery, then new records. Does not
    /// wait for records to arrive. The locks are durable before this returns, and remain even if the caller drops the
    /// result.
    pub async fn acquire(
        &self,
        worker: &Worker,
        targets: &[QueuePartition],
        mut limits: AcquireLimits,
    ) -> Vec<QueueResult<Acquired>> {
        let mut responses = vec![Ok(Acquired::default()); targets.len()];
        for part in self.by_leader(targets) {
            if limits.is_reached() {
                break;
            }
            let request = AcquireRequest {
                worker: worker.clone(),
                limits,
            };
            for (index, response) in self.send(part, request).await {
                response.iter().for_each(|response| limits.subtract(response));
                responses[index] = response;
            }
        }
        responses
    }

    /// Acknowledges records, whichever worker holds them. Returns the number of changed records.
    pub async fn acknowledge(&self, target: QueuePartition, all: Acknowledgements) -> QueueResult<i64> {
        Ok(self.change(None, target, WindowChange::Acknowledge(all)).await?.count)
    }

    /// Like [`Self::acknowledge`], but on behalf of `worker`, and for several partitions. For a Kafka share consumer, a
    /// partition's acknowledgements succeed only if that consumer holds all of the acknowledged records.
    pub async fn acknowledge_as(
        &self,
        worker: &Worker,
        all: Vec<(QueuePartition, Acknowledgements)>,
    ) -> Vec<QueueResult<i64>> {
        let results = self.change_all(Some(worker), all, WindowChange::Acknowledge).await;
        results.into_iter().map(|result| Ok(result?.count)).collect()
    }

    /// Undoes the acquisition of records that did not fit into the worker's response, so that they can be delivered
    /// again. If this fails, they stay locked for the worker.
    pub async fn give_back(&self, worker: &Worker, target: QueuePartition, offsets: Vec<Range<i64>>) {
        if offsets.is_empty() {
            return;
        }
        let undo = WindowChange::Acknowledge(Acknowledgements::of(Acknowledgement::Undo, offsets));
        if let Err(error) = self.change(Some(worker), target, undo).await {
            tracing::info!(partition = %target.partition(), %error, "records that were not delivered stay held");
        }
    }

    /// Transfers records that workers have acquired to `worker`, as Redis's `XCLAIM` does. They may include records
    /// that `worker` already holds. Returns one `Span` for each transferred record, in the order in which `claim`
    /// selects them.
    pub async fn claim(&self, worker: &Worker, target: QueuePartition, claim: Claim) -> QueueResult<Vec<Span>> {
        Ok(self
            .change(Some(worker), target, WindowChange::Claim(claim))
            .await?
            .spans)
    }

    /// Moves a queue's position in each given partition: the offset from which it delivers new records. An offset
    /// outside the log becomes its start or its end.
    pub async fn reset(&self, resets: Vec<(QueuePartition, Reset)>) -> Vec<QueueResult<()>> {
        let results = self.change_all(None, resets, WindowChange::Reset).await;
        results.into_iter().map(|result| result.map(drop)).collect()
    }

    /// Releases all records of a worker's session. In a partition where that fails, the records stay held until their
    /// locks expire.
    pub async fn end_session(&self, worker: &Worker, targets: Vec<QueuePartition>) {
        let targets = targets.into_iter().map(|target| (target, ())).collect();
        self.change_all(Some(worker), targets, WindowChange::EndSession).await;
    }

    /// Adds a worker to a window's list of workers. Returns whether the worker is new.
    pub async fn add_worker(&self, worker: &Worker, target: QueuePartition) -> QueueResult<bool> {
        let changed = self.change(Some(worker), target, WindowChange::AddWorker(())).await?;
        Ok(changed.count > 0)
    }

    /// Removes a worker, and acknowledges all records that it holds as processed. Returns the number of these records.
    pub async fn remove_worker(&self, worker: &Worker, target: QueuePartition) -> QueueResult<i64> {
        Ok(self
            .change(Some(worker), target, WindowChange::RemoveWorker(()))
            .await?
            .count)
    }

    /// Reads the records at the offsets in `spans`, which must be in ascending order, until about `max_bytes` are read.
    /// It does not matter whether the queue has delivered or finished them.
    pub async fn read(&self, target: QueuePartition, spans: Vec<Span>, max_bytes: usize) -> QueueResult<FoundRecords> {
        let request = ReadRequest {
            spans,
            limits: AcquireLimits::new(MAX_RECORDS, max_bytes),
        };
        self.send_all(&[target], |_| request.clone()).await.remove(0)
    }

    /// Returns the state of windows, including all changes that were confirmed before the call.
    pub async fn inspect(
        &self,
        targets: &[QueuePartition],
        inspection: Inspection,
    ) -> Vec<QueueResult<InspectedWindow>> {
        self.send_all(targets, |_| inspection).await
    }

    /// Returns a channel that signals when the result of [`Self::with_dead_records`] may have changed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.leader.changes.subscribe()
    }

    /// The partitions that this node leads, and in which a queue has failed records that still have to be written to
    /// its dead-letter topic.
    pub fn with_dead_records(&self) -> Vec<QueuePartition> {
        self.leader.windows(|window| window.spans.dead() > 0)
    }

    /// The failed records of `target` that still have to be written to the dead-letter topic, in ascending order. This
    /// node must lead the partition.
    pub fn dead_records(&self, target: QueuePartition) -> Result<Vec<Span>, QueueError> {
        self.leader.dead_spans(target, MAX_RECORDS)
    }

    async fn change(
        &self,
        worker: Option<&Worker>,
        target: QueuePartition,
        change: WindowChange,
    ) -> QueueResult<Changed> {
        self.change_all(worker, vec![(target, change)], |change| change)
            .await
            .remove(0)
    }

    async fn change_all<T>(
        &self,
        worker: Option<&Worker>,
        arguments: Vec<(QueuePartition, T)>,
        kind: fn(T) -> WindowChange,
    ) -> Vec<QueueResult<Changed>> {
        let (targets, mut changes): (Vec<_>, Vec<_>) = arguments
            .into_iter()
            .map(|(target, argument)| (target, Change::from(kind(argument))))
            .unzip();
        let request = |indexes: &[usize]| ChangeRequest {
            worker: worker.cloned(),
            changes: indexes
                .iter()
                .map(|index| std::mem::take(&mut changes[*index]))
                .collect(),
        };
        self.send_all(&targets, request).await
    }
}
