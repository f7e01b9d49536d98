//! Commits the offsets of finished records.

use super::group::{Committed, ConnectorConsumer};
use super::partition::Partition;
use super::partitions::Partitions;
use crate::observe::Observer;
use crate::scheduler::Assignment;
use rdkafka::consumer::Consumer;
use rdkafka::{Offset, TopicPartitionList};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time between two commits.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before retrying a commit that failed because of a rebalance. No commit succeeds during a rebalance, so
/// much progress may be waiting to be committed. The pause is therefore short.
const REBALANCE_PAUSE: Duration = Duration::from_millis(50);

/// Sends offset commits, and handles their responses.
pub(super) struct Committer {
    consumer: Arc<ConnectorConsumer>,
    observer: Arc<Observer>,
    /// The number of commits that await a response.
    in_flight: usize,
    due: Instant,
    /// The error of a commit that failed after this process had given up all its partitions. Such a commit cannot be
    /// retried.
    lost: Option<String>,
}

impl Committer {
    pub fn new(consumer: Arc<ConnectorConsumer>, observer: Arc<Observer>) -> Self {
        Self {
            consumer,
            observer,
            in_flight: 0,
            due: Instant::now(),
            lost: None,
        }
    }

    /// Whether no commit is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Takes the error of a commit that failed after this process had given up all its partitions. Such a commit can't
    /// be retried.
    pub fn take_lost(&mut self) -> Option<String> {
        self.lost.take()
    }

    /// Makes the next commit due now.
    pub fn commit_soon(&mut self) {
        self.due = Instant::now();
    }

    /// Commits the progress of all partitions if a commit is due and no earlier commit is in flight.
    pub fn commit_if_due(&mut self, partitions: &mut Partitions) {
        let now = Instant::now();
        if now >= self.due && self.is_idle() {
            self.due = now + COMMIT_INTERVAL;
            self.commit(&partitions.assignments(), partitions);
        }
    }

    /// Whether the cluster has stored all progress of these partitions.
    pub fn is_committed(&self, assignments: &[Assignment], partitions: &Partitions) -> bool {
        let mut partitions = assignments.iter().filter_map(|assignment| partitions.get(*assignment));
        self.is_idle() && partitions.all(|partition| uncommitted(partition).is_none())
    }

    /// Commits the progress of each of these partitions that has changed since its last commit.
    pub fn commit(&mut self, assignments: &[Assignment], partitions: &mut Partitions) {
        let mut offsets = TopicPartitionList::new();
        for assignment in assignments {
            if let Some(partition) = partitions.get_mut(*assignment)
                && let Some((offset, metadata)) = uncommitted(partition)
            {
                let mut entry = offsets.add_partition(&partition.topic, partition.number);
                entry.set_metadata(&metadata);
                if let Err(e) = entry.set_offset(Offset::Offset(offset)) {
                    tracing::error!("{} {}: offset {offset}: {e}", partition.topic, partition.number);
                }
                partition.committed = Some((offset, metadata));
            }
        }
        if offsets.count() == 0 {
            return;
        }
        self.in_flight += 1;
        if let Err(e) = librdkafka::commit_in_background(self.consumer.client(), &offsets) {
            self.on_response(Committed::Failed(e.to_string()), partitions);
        }
    }

    /// Handles the response to a commit. After a failure, the partitions that this process still owns are committed
    /// again.
    pub fn on_response(&mut self, response: Committed, partitions: &mut Partitions) {
        self.in_flight = self.in_flight.saturating_sub(1);
        let reason = match response {
            Committed::Stored => return,
            Committed::Rebalancing => {
                self.due = self.due.min(Instant::now() + REBALANCE_PAUSE);
                "the group was rebalancing".to_owned()
            }
            Committed::Failed(reason) => {
                self.observer.metrics.commit_failures.inc();
                self.observer.cluster_trouble(&format!("commit: {reason}"));
                self.observer
                    .obstacle(&format!("offsets cannot be committed: {reason}"));
                reason
            }
        };
        partitions.forget_commits();
        if partitions.is_empty() {
            self.lost = Some(reason);
        }
    }
}

/// The offset and metadata to commit for `partition`. `None` if they equal its last commit, if the partition no
/// longer exists, or if its start offset is not known yet.
fn uncommitted(partition: &Partition) -> Option<(i64, String)> {
    let progress = (partition.ledger.frontier(), partition.ledger.metadata());
    let has_offset = progress.0 > 0 || partition.log_start.is_zero();
    (has_offset && !partition.absent && partition.committed.as_ref() != Some(&progress)).then_some(progress)
}
