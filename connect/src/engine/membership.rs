//! Joins the consumer group, and handles rebalances. Before the connector gives up a partition, it waits for the
//! partition's deliveries in flight, and commits the offset.

use super::committer::Committer;
use super::dispatcher::Dispatcher;
use super::group::{self, ConnectorConsumer, Rebalance};
use super::partitions::Partitions;
use super::starts::Starts;
use super::{EngineError, Environment};
use crate::scheduler::Assignment;
use rdkafka::consumer::Consumer;
use rdkafka::{Offset, Statistics, TopicPartitionList};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause after a query of offsets has failed.
const QUERY_PAUSE: Duration = Duration::from_secs(1);
/// How long a hand-over may go on after `source.drain`, to commit the deliveries that ended last.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// This process as a member of its consumer group.
pub(super) struct Membership {
    environment: Environment,
    consumer: Arc<ConnectorConsumer>,
    subscribed: bool,
    /// Whether this process has received its assignment, which may be empty. Losing all partitions resets the flag.
    assigned: bool,
    /// When the stop was requested, if it was.
    stopped_at: Option<Instant>,
    /// Rebalances that wait to be handled, oldest first.
    rebalances: VecDeque<Rebalance>,
    leaving: Option<Leaving>,
    /// The earliest time to retry a failed query for start offsets or committed offsets.
    query_due: Instant,
}

/// Partitions that this consumer will release as soon as the running deliveries of their records have ended.
struct Leaving {
    assignments: Vec<Assignment>,
    /// The partitions that the rebalance revokes, possibly none. They are unassigned in librdkafka once their
    /// deliveries have ended. `None` if the connector is stopping: the consumer then leaves the group by itself.
    revoked: Option<TopicPartitionList>,
    /// Whether all deliveries from these partitions have ended, so that only their offsets remain to be committed.
    drained: bool,
    /// The deadline after which deliveries that still run are aborted.
    until: Instant,
}

/// The parts of the engine that a rebalance changes.
pub(super) struct Pipeline {
    pub partitions: Partitions,
    pub dispatcher: Dispatcher,
    pub committer: Committer,
}

impl Pipeline {
    fn is_committed(&self, assignments: &[Assignment]) -> bool {
        self.committer.is_committed(assignments, &self.partitions)
    }

    /// Stops reading these partitions, and drops the records whose delivery has not begun. The next owner delivers
    /// them.
    fn revoke(&mut self, assignments: &[Assignment]) {
        for assignment in assignments {
            self.dispatcher.revoke(*assignment);
            if let Some(partition) = self.partitions.get_mut(*assignment) {
                partition.leaving = true;
            }
        }
        self.dispatcher.abort_waiting(assignments);
    }

    fn forget(&mut self, assignments: &[Assignment]) {
        for assignment in assignments {
            self.partitions.forget(*assignment, &mut self.dispatcher);
        }
    }
}

impl Membership {
    pub fn new(environment: Environment, consumer: Arc<ConnectorConsumer>) -> Self {
        Self {
            environment,
            consumer,
            subscribed: false,
            assigned: false,
            stopped_at: None,
            rebalances: VecDeque::new(),
            leaving: None,
            query_due: Instant::now(),
        }
    }

    pub fn is_assigned(&self) -> bool {
        self.assigned
    }

    pub fn is_stopping(&self) -> bool {
        self.stopped_at.is_some()
    }

    /// Whether no rebalance is queued or in progress.
    pub fn is_settled(&self) -> bool {
        self.leaving.is_none() && self.rebalances.is_empty()
    }

    /// Starts the shutdown: all partitions are drained and given up, and no new ones are accepted.
    pub fn stop(&mut self, pipeline: &mut Pipeline) {
        self.stopped_at = Some(Instant::now());
        // Do not leave this until a rebalance in progress has ended. Deliveries that began meanwhile would have less
        // than `source.drain` to finish.
        pipeline.revoke(&pipeline.partitions.assignments());
    }

    pub fn enqueue(&mut self, rebalance: Rebalance) {
        self.rebalances.push_back(rebalance);
    }

    /// Detects that this consumer has joined the group, but got no partitions. With KIP-848, librdkafka does not report
    /// an empty assignment. The assignment is therefore assumed to be empty if the consumer has no partitions, and
    /// `statistics` shows that it is connected to the group coordinator.
    pub fn on_statistics(&mut self, statistics: &Statistics, partitions: &Partitions) {
        let is_idle = self.subscribed && self.is_settled() && partitions.is_empty();
        if self.environment.uses_consumer_protocol
            && is_idle
            && let Some(group) = &statistics.cgrp
        {
            self.assigned = group.state == "up";
        }
    }

    /// Joins the group, or takes the next step of the oldest pending rebalance.
    pub fn advance(&mut self, pipeline: &mut Pipeline) -> Result<(), EngineError> {
        if !self.subscribed && !self.is_stopping() && Instant::now() >= self.query_due {
            self.subscribe(&mut pipeline.partitions)?;
        }
        self.leave_if_drained(pipeline);
        while self.leaving.is_none()
            && (self.is_stopping() || Instant::now() >= self.query_due)
            && let Some(rebalance) = self.rebalances.pop_front()
        {
            self.environment.observer.metrics.rebalances.inc();
            match rebalance {
                // While stopping, accept no partitions. The assignment must still be completed, because librdkafka does
                // not close while a rebalance is pending.
                Rebalance::Assign(_) if self.is_stopping() => self.accept(&TopicPartitionList::new())?,
                Rebalance::Assign(assigned) => self.begin(assigned, pipeline)?,
                Rebalance::Revoke(revoked) => self.drain(owned(&revoked, pipeline), Some(revoked), pipeline),
                Rebalance::Lost(lost) => self.lose(lost, pipeline),
            }
        }
        if self.is_stopping() && self.leaving.is_none() && !pipeline.partitions.is_empty() {
            self.drain(pipeline.partitions.assignments(), None, pipeline);
        }
        Ok(())
    }

    /// Resolves `source.from` to start offsets for partitions without a committed offset, and then subscribes to the
    /// topics.
    fn subscribe(&mut self, partitions: &mut Partitions) -> Result<(), EngineError> {
        let source = &self.environment.source;
        match Starts::query(&self.consumer, &source.topics, source.from).map_err(EngineError::from) {
            Ok(starts) => {
                partitions.set_starts(starts);
                self.subscribed = true;
                (self.consumer).subscribe(&source.topics.iter().map(String::as_str).collect::<Vec<_>>())?;
            }
            Err(denied @ EngineError::Denied(_)) => return Err(denied),
            Err(e) => {
                tracing::warn!("cannot find the offsets for source.from: {e}; trying again");
                self.query_due = Instant::now() + QUERY_PAUSE;
            }
        }
        Ok(())
    }

    fn begin(&mut self, mut assigned: TopicPartitionList, pipeline: &mut Pipeline) -> Result<(), EngineError> {
        // Retry if the committed offsets cannot be read. Resetting them instead would repeat or skip records.
        let commits = match group::committed(&self.consumer, assigned.clone()) {
            Ok(commits) => commits,
            Err(e) => {
                tracing::warn!("cannot read the group's offsets: {e}; trying again");
                self.query_due = Instant::now() + QUERY_PAUSE;
                self.rebalances.push_front(Rebalance::Assign(assigned));
                return Ok(());
            }
        };
        for commit in commits.elements() {
            let start = pipeline.partitions.begin(&commit, &mut pipeline.dispatcher)?;
            assigned.set_partition_offset(commit.topic(), commit.partition(), Offset::Offset(start))?;
        }
        // Commit the start offsets at once. Otherwise a restart would evaluate `source.from` again, and could skip
        // records.
        pipeline.committer.commit_soon();
        self.accept(&assigned)
    }

    fn accept(&mut self, assigned: &TopicPartitionList) -> Result<(), EngineError> {
        self.assigned = true;
        group::accept(&self.consumer, assigned)
            .map_err(|e| EngineError::Client(format!("the assignment was refused: {e}")))
    }

    fn lose(&mut self, lost: TopicPartitionList, pipeline: &mut Pipeline) {
        tracing::warn!("partitions were lost: the group's session timed out, or their topic was deleted");
        let assignments = owned(&lost, pipeline);
        if pipeline.dispatcher.is_busy(&assignments) || !pipeline.is_committed(&assignments) {
            self.warn_of_repeats("work on the lost partitions was interrupted");
        }
        pipeline.forget(&assignments);
        if pipeline.partitions.is_empty() {
            self.assigned = false;
        }
        self.drain(assignments, Some(lost), pipeline);
    }

    /// Stops reading these partitions, and gives them up once their deliveries have ended.
    fn drain(&mut self, assignments: Vec<Assignment>, revoked: Option<TopicPartitionList>, pipeline: &mut Pipeline) {
        pipeline.revoke(&assignments);
        self.leaving = Some(Leaving {
            assignments,
            revoked,
            drained: false,
            until: self.stopped_at.unwrap_or_else(Instant::now) + self.environment.source.drain,
        });
    }

    fn leave_if_drained(&mut self, pipeline: &mut Pipeline) {
        let Some(mut leaving) = self.leaving.take() else { return };
        pipeline.dispatcher.abort_waiting(&leaving.assignments);
        // Lost partitions may have another owner already, so waiting protects nothing.
        let is_lost = self.rebalances.iter().any(|next| matches!(next, Rebalance::Lost(_)));
        let now = Instant::now();
        if pipeline.dispatcher.is_busy(&leaving.assignments) {
            if now < leaving.until && !is_lost {
                self.leaving = Some(leaving);
                return;
            }
            self.warn_of_repeats("deliveries were interrupted after source.drain, or because the session ended");
            for assignment in &leaving.assignments {
                pipeline.dispatcher.abort(*assignment);
            }
        }
        // The next owner starts at the committed offset.
        if !pipeline.is_committed(&leaving.assignments) {
            if now < leaving.until + COMMIT_TIMEOUT && !is_lost {
                if !leaving.drained {
                    pipeline.committer.commit_soon();
                }
                leaving.drained = true;
                self.leaving = Some(leaving);
                return;
            }
            self.warn_of_repeats("the last offsets of partitions that moved were not committed in time");
        }
        pipeline
            .committer
            .commit(&leaving.assignments, &mut pipeline.partitions);
        pipeline.forget(&leaving.assignments);
        if let Some(revoked) = leaving.revoked {
            Rebalance::Revoke(revoked).dismiss(&self.consumer);
        }
    }

    fn warn_of_repeats(&self, cause: &str) {
        self.environment.observer.metrics.drain_timeouts.inc();
        tracing::warn!("{cause}; their records are delivered again");
    }

    /// Completes all pending rebalances at once. librdkafka does not close while a rebalance is pending.
    pub fn dismiss_all(&mut self) {
        let revoked = self
            .leaving
            .take()
            .and_then(|leaving| leaving.revoked)
            .map(Rebalance::Revoke);
        for rebalance in revoked.into_iter().chain(self.rebalances.drain(..)) {
            rebalance.dismiss(&self.consumer);
        }
    }
}

/// The local ids (`Assignment`) of the partitions in `list` that this process owns.
fn owned(list: &TopicPartitionList, pipeline: &Pipeline) -> Vec<Assignment> {
    let listed = (pipeline.partitions.iter()).filter(|(_, p)| list.find_partition(&p.topic, p.number).is_some());
    listed.map(|(assignment, _)| assignment).collect()
}
