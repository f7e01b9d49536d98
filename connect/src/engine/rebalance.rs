//! Beginning with partitions, and giving them up without leaving work half done.

use super::EngineError;
use super::driver::{Driver, Signal};
use super::group::{self, Rebalance};
use super::partition::Partition;
use super::starts::Starts;
use crate::ledger::Ledger;
use crate::scheduler::Assignment;
use rdkafka::consumer::Consumer;
use rdkafka::{Offset, TopicPartitionList};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause after a query of offsets has failed.
const QUERY_PAUSE: Duration = Duration::from_secs(1);

/// Partitions that are given up as soon as their deliveries have ended.
pub(super) struct Leaving {
    assignments: Vec<Assignment>,
    /// The revocation to answer, which may be empty. `None` if the connector stops: the consumer then leaves by itself.
    partitions: Option<TopicPartitionList>,
    /// All deliveries have ended.
    drained: bool,
    /// Deliveries that run longer are cut off.
    until: Instant,
}

impl Driver {
    /// Joins the group, once it is known where partitions without a commit begin.
    pub fn subscribe(&mut self) {
        if self.starts.is_some() || self.stopping || Instant::now() < self.assign_again {
            return;
        }
        match Starts::query(&self.group, &self.settings.topics, self.settings.from).map_err(EngineError::from) {
            Ok(starts) => {
                self.starts = Some(starts);
                let topics: Vec<&str> = self.settings.topics.iter().map(String::as_str).collect();
                if let Err(e) = self.group.subscribe(&topics) {
                    self.fatal = Some(e.into());
                }
            }
            Err(denied @ EngineError::Denied(_)) => self.fatal = Some(denied),
            Err(e) => {
                tracing::warn!("cannot find the offsets for source.from: {e}; trying again");
                self.assign_again = Instant::now() + QUERY_PAUSE;
            }
        }
    }

    /// Takes the next step of the oldest rebalance that is not answered.
    pub fn advance_rebalance(&mut self) {
        if let Some(leaving) = self.leaving.take() {
            let now = Instant::now();
            let busy = self.is_busy(&leaving.assignments);
            // The next owner begins where the cluster says, so it must know first.
            if now < leaving.until && (busy || !self.is_committed(&leaving.assignments)) {
                if !busy && !leaving.drained {
                    self.commit_due = now;
                }
                self.leaving = Some(Leaving {
                    drained: !busy,
                    ..leaving
                });
                return;
            }
            if busy {
                self.observer.metrics.drain_timeouts.inc();
                let drain = self.settings.drain;
                tracing::warn!("deliveries were cut off after {drain:?}; their records are delivered again");
            } else if !self.is_committed(&leaving.assignments) {
                self.observer.metrics.drain_timeouts.inc();
                tracing::warn!(
                    "the last offsets of partitions that moved were not committed in time; their records are delivered again"
                );
            }
            self.leave(&leaving);
        }
        while self.leaving.is_none()
            && (self.stopping || Instant::now() >= self.assign_again)
            && let Some(rebalance) = self.rebalances.pop_front()
        {
            self.observer.metrics.rebalances.inc();
            match rebalance {
                // librdkafka waits for an answer before it closes.
                Rebalance::Assign(_) if self.stopping => self.accept(&TopicPartitionList::new()),
                Rebalance::Assign(partitions) => self.begin(partitions),
                Rebalance::Revoke { partitions, lost } => self.begin_leaving(partitions, lost),
            }
        }
        if self.stopping && self.leaving.is_none() && !self.partitions.is_empty() {
            self.leave_later(self.partitions.keys().copied().collect(), None);
        }
    }

    /// Whether deliveries of these partitions are running.
    fn is_busy(&self, assignments: &[Assignment]) -> bool {
        let mut partitions = assignments.iter().filter_map(|a| self.partitions.get(a));
        partitions.any(|p| !p.in_flight.is_empty())
    }

    fn begin(&mut self, mut partitions: TopicPartitionList) {
        // An unknown position must never become a reset: that would repeat or skip records.
        let committed = match group::committed(&self.group, partitions.clone()) {
            Ok(found) => found,
            Err(e) => {
                tracing::warn!("cannot read the group's offsets: {e}; trying again");
                self.assign_again = Instant::now() + QUERY_PAUSE;
                self.rebalances.push_front(Rebalance::Assign(partitions));
                return;
            }
        };
        let order = self.settings.order;
        for found in committed.elements() {
            let (topic, number) = (found.topic(), found.partition());
            let mut ledger = match group::offset(found.offset()) {
                Some(offset) => Ledger::restore(offset, order, found.metadata()).unwrap_or_else(|e| {
                    tracing::warn!("{topic} {number}: the metadata of the committed offset is not used: {e}");
                    Ledger::new(offset, order)
                }),
                None => Ledger::new(self.starts.as_ref().map_or(0, |starts| starts.of(topic, number)), order),
            };
            if let Some(status) = self.topics.get(topic)
                && !ledger.bind(status.tag)
            {
                tracing::warn!("{topic} {number}: the committed offset belongs to a deleted topic; going on from 0");
                ledger = Ledger::new(0, order);
                ledger.bind(status.tag);
            }
            let start = Offset::Offset(ledger.frontier());
            let set = partitions.set_partition_offset(topic, number, start);
            let queue = self.group.split_partition_queue(topic, number);
            let (Ok(()), Some(queue)) = (set, queue) else {
                self.fatal = Some(EngineError::Client(format!(
                    "{topic} {number} cannot be read on its own"
                )));
                return;
            };
            self.own(Partition {
                topic: Arc::from(topic),
                number,
                ledger,
                queue,
                bytes: 0,
                in_flight: HashMap::new(),
                end: None,
                at_end: false,
                committed: None,
                leaving: false,
                absent: false,
                progress: Instant::now(),
            });
        }
        self.accept(&partitions);
        // Until its first commit, a restart would apply `source.from` again.
        self.commit_due = Instant::now();
    }

    fn accept(&mut self, partitions: &TopicPartitionList) {
        if let Err(e) = group::accept(&self.group, partitions) {
            self.fatal = Some(EngineError::Client(format!("the assignment was refused: {e}")));
        }
        self.assigned = true;
    }

    /// Adds a partition under a new assignment, and begins to read it.
    pub fn own(&mut self, mut partition: Partition) -> Assignment {
        let assignment = Assignment(self.next_assignment);
        self.next_assignment += 1;
        let sender = self.sender.clone();
        partition
            .queue
            .set_nonempty_callback(move || drop(sender.send(Signal::Readable(assignment))));
        self.partitions.insert(assignment, partition);
        self.scheduler.assign(assignment);
        self.readable.insert(assignment);
        assignment
    }

    /// Removes a partition and ends its deliveries, so that none arrives after those of the next owner.
    pub fn forget(&mut self, assignment: Assignment) -> Option<Partition> {
        self.scheduler.revoke(assignment);
        self.undecided.retain(|job| job.assignment != assignment);
        self.readable.remove(&assignment);
        let mut partition = self.partitions.remove(&assignment)?;
        if !partition.in_flight.is_empty() {
            self.in_flight -= partition.in_flight.len();
            partition.in_flight.drain().for_each(|(_, delivery)| delivery.abort());
            self.breaker.abandoned();
        }
        Some(partition)
    }

    fn begin_leaving(&mut self, partitions: TopicPartitionList, lost: bool) {
        let given: Vec<(String, i32)> = partitions
            .elements()
            .iter()
            .map(|p| (p.topic().to_owned(), p.partition()))
            .collect();
        let mine = self
            .partitions
            .iter()
            .filter(|(_, p)| given.iter().any(|(t, n)| **t == *p.topic && *n == p.number));
        let assignments: Vec<Assignment> = mine.map(|(a, _)| *a).collect();
        if lost {
            tracing::warn!("partitions were lost: the group's session timed out, or their topic was deleted");
            if self.is_busy(&assignments) || !self.is_committed(&assignments) {
                self.observer.metrics.drain_timeouts.inc();
                tracing::warn!("work on the lost partitions was cut off; its records are delivered again");
            }
            assignments.iter().for_each(|a| drop(self.forget(*a)));
        }
        self.leave_later(assignments, Some(partitions));
    }

    /// Stops reading these partitions, and gives them up once their deliveries have ended.
    fn leave_later(&mut self, assignments: Vec<Assignment>, partitions: Option<TopicPartitionList>) {
        for assignment in &assignments {
            // Records that wait are delivered by the next owner.
            self.scheduler.revoke(*assignment);
            self.undecided.retain(|job| job.assignment != *assignment);
            if let Some(partition) = self.partitions.get_mut(assignment) {
                partition.leaving = true;
            }
        }
        self.leaving = Some(Leaving {
            assignments,
            partitions,
            drained: false,
            until: Instant::now() + self.settings.drain,
        });
    }

    fn leave(&mut self, leaving: &Leaving) {
        self.commit(&leaving.assignments);
        for assignment in &leaving.assignments {
            self.forget(*assignment);
        }
        if let Some(partitions) = &leaving.partitions
            && let Err(e) = group::give_up(&self.group, partitions)
        {
            tracing::warn!("partitions could not be given up: {e}");
        }
    }

    /// Answers the rebalances that are left, with no partitions: librdkafka waits for that before it closes.
    pub fn answer_all(&mut self) {
        let given = self.leaving.take().and_then(|leaving| leaving.partitions);
        let answers = given
            .into_iter()
            .map(|partitions| group::give_up(&self.group, &partitions));
        let rest = self.rebalances.drain(..).map(|rebalance| match rebalance {
            Rebalance::Assign(_) => group::accept(&self.group, &TopicPartitionList::new()),
            Rebalance::Revoke { partitions, .. } => group::give_up(&self.group, &partitions),
        });
        for failed in answers.chain(rest).filter_map(Result::err) {
            tracing::warn!("a rebalance could not be answered: {failed}");
        }
    }
}
