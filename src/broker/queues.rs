//! Queues: workers take single records of a partition, and acknowledge each one. Kafka's share groups, TessariQL's message
//! groups and Redis's consumer groups all use this module.
//!
//! ```text
//!   protocol server --> Queues --(to the partition's leader)--> QueueLeader --> Planner: window + log --> offsets
//!                                                                   |
//!                                            the range's log: WindowCommand --> Window::apply, on every copy
//! ```
//!
//! The catalog declares a queue. Its *window* in a partition has the next new offset and the unfinished records. Windows are
//! part of the range's state, so they follow their partitions through checkpoints, snapshots and splits.

mod command;
mod leader;
mod led;
mod messages;
mod planner;
mod selection;
mod spans;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod window;

pub use cluster::peer::proto::GroupCursor;
pub(crate) use command::WindowCommand;
pub use command::{
    Acknowledgement, Acknowledgements, Acquisition, Claim, OffsetRun, QueuePartition, Reset, WindowChange, Worker,
};
pub use messages::{AcquireLimits, Inspection, QueueAnswer, QueueRecord, WindowSummary};
pub use spans::{KnownWorker, RecordState, Span};
pub use status::QueueStatus;
pub(crate) use table::WindowTable;
pub(crate) use window::Window;

use crate::machine::MachineParts;
use crate::{BrokerParts, LocalReader};
use cluster::forward::{Forward, ForwardEndpoint, ForwardError, HandlerError};
use cluster::peer::proto::{peer_answer::Part, peer_request::Request};
use cluster::raft::ProposeError;
use cluster::routes::Routes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use leader::{COMMIT_TIMEOUT, QueueLeader};
use messages::{QueueAnswers, QueueOperation, QueueRequest, QueueTask, RecordQuery};
use planner::Planner;
use prost::Message;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use tokio::sync::watch;

/// Most records that one request acquires, reads or lists.
pub const MAX_RECORDS: usize = 10_000;

/// Most bytes of a worker's name.
pub const MAX_WORKER_NAME: usize = 255;

/// A longer wait ends early.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The answer for one partition.
pub type QueueResult = Result<QueueAnswer, QueueError>;

/// Why a request failed in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, prost::Enumeration)]
pub enum QueueError {
    /// Unknown: the change may still be applied.
    #[error("the partition's leader did not answer in time")]
    Unknown = 0,
    /// Rejected: the partition has no leader that knows the queue.
    #[error("the partition has no leader")]
    NotLeader = 1,
    /// Invalid: the queue or its topic was dropped.
    #[error("the group was dropped")]
    Dropped = 2,
    /// Invalid: the session does not hold all records that it acknowledges. None was changed.
    #[error("the member does not hold these records; their locks may have expired")]
    NotHeld = 3,
    /// Rejected: the queue's account has used up its memory.
    #[error("this user's groups have too many unfinished records or consumers; acknowledge or delete some")]
    NoRoom = 4,
    /// Rejected: a disk is full.
    #[error("the disk is full")]
    NoSpace = 5,
    /// Rejected: the next record is damaged. It is never skipped.
    #[error("the stored records can't be read")]
    Unreadable = 6,
}

impl From<ProposeError> for QueueError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } | ProposeError::Late | ProposeError::Stalled(_) => Self::NotLeader,
            ProposeError::NoSpace => Self::NoSpace,
            ProposeError::TooLarge(_) => Self::NoRoom,
            ProposeError::Unknown(_) | ProposeError::Fatal(_) => Self::Unknown,
        }
    }
}

/// Uses queues, whichever members lead their partitions. No method waits for an election. Answers are in the order of the
/// partitions.
pub struct Queues {
    leader: QueueLeader,
    forward: Forward,
    routes: Routes,
}

/// The tasks for one leader.
struct LeaderTasks {
    /// `None`: this node, which also refuses the partitions without a leader.
    node: Option<NodeId>,
    /// Where their answers go.
    places: Vec<usize>,
    tasks: Vec<QueueTask>,
}

fn tasks(targets: &[QueuePartition]) -> Vec<QueueTask> {
    targets
        .iter()
        .map(|&target| QueueTask { target, change: None })
        .collect()
}

impl Queues {
    /// Starts to answer other members.
    pub(crate) fn open(parts: &BrokerParts, machines: &MachineParts, local: Arc<LocalReader>) -> Arc<Self> {
        let leader = QueueLeader {
            local,
            clock: parts.clock.clone(),
            planner: Planner::new(machines.wakeups.clone()),
            changes: machines.window_changes.clone(),
        };
        let queues = Arc::new(Self {
            leader,
            forward: parts.forward.clone(),
            routes: parts.routes.clone(),
        });
        let weak = Arc::downgrade(&queues);
        let stop = machines.stop.clone();
        parts.forward.open(ForwardEndpoint::Queues, move |request, sender| {
            let queues = weak.upgrade();
            let answer = stop
                .clone()
                .run_until_cancelled_owned(async move { Box::pin(queues?.answer_member(request)).await });
            async move {
                let refusal = || HandlerError("this node is stopping, or can't read the request".into());
                sender.send(answer.await.flatten().ok_or_else(refusal)?).await;
                Ok(())
            }
        });
        queues
    }

    /// See [`QueueLeader::run`].
    pub(crate) async fn run(self: Arc<Self>) {
        self.leader.run().await;
    }

    /// Gives records to a worker: first those that are available again, then new ones. Does not wait for any. The locks are
    /// durable before this returns. If the answer is dropped, the records stay held.
    pub async fn acquire(
        &self,
        worker: &Worker,
        targets: &[QueuePartition],
        mut limits: AcquireLimits,
    ) -> Vec<QueueResult> {
        let mut answers = vec![Ok(QueueAnswer::default()); targets.len()];
        for part in self.by_leader(tasks(targets)) {
            if limits.is_reached() {
                break;
            }
            for (place, answer) in self.send(worker, part, QueueOperation::Acquire(limits)).await {
                answer.iter().for_each(|answer| limits.subtract(answer));
                answers[place] = answer;
            }
        }
        answers
    }

    /// Resolves when [`Self::acquire`] may get records or an error, and at the latest after `wait`. Changes nothing.
    pub async fn wait(&self, worker: &Worker, targets: &[QueuePartition], wait: Duration) {
        let wait = wait.min(MAX_WAIT);
        let mut routes = self.routes.changed();
        let operation = QueueOperation::Wait(wait.as_millis() as u64 + 1);
        let parts = self.by_leader(tasks(targets)).into_iter();
        let mut waits: FuturesUnordered<_> = parts.map(|part| self.send(worker, part, operation.clone())).collect();
        tokio::select! {
            Some(_) = waits.next() => {}
            Ok(()) = routes.changed() => {}
            () = tokio::time::sleep(wait) => {}
        }
    }

    /// Applies changes durably. Each partition succeeds or fails by itself.
    pub async fn change_all(&self, worker: &Worker, changes: Vec<(QueuePartition, WindowChange)>) -> Vec<QueueResult> {
        let tasks = changes.into_iter().map(|(target, change)| QueueTask {
            target,
            change: Some(change),
        });
        self.send_all(worker, tasks.collect(), QueueOperation::Change(())).await
    }

    /// [`Self::change_all`] for one partition.
    pub async fn change(&self, worker: &Worker, target: QueuePartition, change: WindowChange) -> QueueResult {
        self.change_all(worker, vec![(target, change)]).await.remove(0)
    }

    /// Returns records that were acquired, but did not fit into the worker's answer. If this fails, they stay held.
    pub async fn give_back(&self, worker: &Worker, target: QueuePartition, offsets: Vec<Range<i64>>) {
        if !offsets.is_empty()
            && let Err(error) = self
                .change(
                    worker,
                    target,
                    WindowChange::acknowledge(Acknowledgement::Undo, offsets),
                )
                .await
        {
            tracing::info!(partition = %target.partition(), %error, "records that were not delivered stay held");
        }
    }

    /// Reads the records of ascending spans, whatever their state, until about `max_bytes` are read.
    pub async fn read(&self, target: QueuePartition, spans: Vec<Span>, max_bytes: usize) -> QueueResult {
        let query = RecordQuery {
            spans,
            limits: AcquireLimits::new(MAX_RECORDS, max_bytes),
        };
        self.send_all(&Worker::default(), tasks(&[target]), QueueOperation::Read(query))
            .await
            .remove(0)
    }

    /// Shows windows, with all changes that were confirmed before.
    pub async fn inspect(&self, targets: &[QueuePartition], inspection: Inspection) -> Vec<QueueResult> {
        self.send_all(&Worker::default(), tasks(targets), QueueOperation::Inspect(inspection))
            .await
    }

    /// Signals that [`Self::with_dead_records`] may have changed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.leader.changes.subscribe()
    }

    /// The partitions that this node leads, and in which records wait for their dead letters.
    pub fn with_dead_records(&self) -> Vec<QueuePartition> {
        self.leader.windows(|window| window.spans.dead() > 0)
    }

    /// Those records of such a partition, in ascending order.
    pub fn dead_records(&self, target: QueuePartition) -> Result<Vec<Span>, QueueError> {
        self.leader.dead_spans(target, MAX_RECORDS)
    }

    /// The leaders are in the order of their first tasks.
    fn by_leader(&self, tasks: Vec<QueueTask>) -> Vec<LeaderTasks> {
        let ranges = &self.leader.local.ranges;
        let catalog = ranges.catalog.view();
        let mut parts: Vec<LeaderTasks> = Vec::new();
        for (place, task) in tasks.into_iter().enumerate() {
            let id = task.target.partition();
            let node = catalog
                .topic_by_id(id.topic)
                .and_then(|topic| ranges.remote_leader(topic, id.index));
            match parts.iter_mut().find(|part| part.node == node) {
                Some(part) => {
                    part.places.push(place);
                    part.tasks.push(task);
                }
                None => parts.push(LeaderTasks {
                    node,
                    places: vec![place],
                    tasks: vec![task],
                }),
            }
        }
        parts
    }

    async fn send_all(&self, worker: &Worker, tasks: Vec<QueueTask>, operation: QueueOperation) -> Vec<QueueResult> {
        let mut answers = vec![Err(QueueError::Unknown); tasks.len()];
        let calls = self
            .by_leader(tasks)
            .into_iter()
            .map(|part| self.send(worker, part, operation.clone()));
        for (place, answer) in join_all(calls).await.into_iter().flatten() {
            answers[place] = answer;
        }
        answers
    }

    /// Returns the answers with their places.
    async fn send(&self, worker: &Worker, part: LeaderTasks, operation: QueueOperation) -> Vec<(usize, QueueResult)> {
        let request = QueueRequest {
            worker: worker.clone(),
            tasks: part.tasks,
            operation: Some(operation),
        };
        let answers = match part.node {
            None => Box::pin(self.leader.serve(request)).await,
            Some(node) => Box::pin(self.ask_member(node, request))
                .await
                .unwrap_or_else(|error| vec![Err(error); part.places.len()]),
        };
        part.places.into_iter().zip(answers).collect()
    }

    async fn ask_member(&self, node: NodeId, request: QueueRequest) -> Result<Vec<QueueResult>, QueueError> {
        let bytes = request.encode_to_vec().into();
        let (request, within, unanswered) = match request.operation {
            Some(QueueOperation::Acquire(_) | QueueOperation::Change(())) => {
                (Request::QueueChange(bytes), COMMIT_TIMEOUT, QueueError::Unknown)
            }
            Some(QueueOperation::Wait(_)) => (Request::QueueQuery(bytes), MAX_WAIT, QueueError::NotLeader),
            _ => (Request::QueueQuery(bytes), COMMIT_TIMEOUT, QueueError::NotLeader),
        };
        let answers = match self.forward.request(node, request, within).await {
            Ok(Part::Queues(bytes)) => QueueAnswers::decode(bytes).map_err(|_| unanswered)?.answers,
            Err(ForwardError::NotSent(_)) => return Err(QueueError::NotLeader),
            Ok(_) | Err(ForwardError::Unknown(_)) => return Err(unanswered),
        };
        Ok(answers.into_iter().map(QueueAnswer::into_result).collect())
    }

    async fn answer_member(&self, request: Request) -> Option<Part> {
        let (Request::QueueQuery(bytes) | Request::QueueChange(bytes)) = request else {
            return None;
        };
        let results = self.leader.serve(QueueRequest::decode(bytes).ok()?).await;
        let answers = results.into_iter().map(QueueAnswer::from_result).collect();
        Some(Part::Queues(QueueAnswers { answers }.encode_to_vec().into()))
    }
}
