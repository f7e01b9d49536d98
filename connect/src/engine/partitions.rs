//! Manages the partitions that are assigned to this process. It finds their start offsets, and reads from those that
//! have room for more records.

use super::dispatcher::Dispatcher;
use super::driver::Signal;
use super::group::{self, ConnectorConsumer};
use super::item::Item;
use super::losses::{self, LogStart, OffsetReset};
use super::monitor::{Backlog, TopicStatus};
use super::partition::{Partition, ReadLimit};
use super::starts::Starts;
use super::{EngineError, Environment};
use crate::ledger::{Ledger, Marks, Pause};
use crate::record::Record;
use crate::scheduler::Assignment;
use rdkafka::Offset;
use rdkafka::consumer::Consumer;
use rdkafka::statistics::Statistics;
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::types::RDKafkaErrorCode;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time that librdkafka may take to confirm a seek.
const SEEK_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of records to read from one partition before moving on to the next.
const RECORDS_PER_TURN: usize = 500;

/// The partitions that the consumer group has assigned to this process.
pub(super) struct Partitions {
    environment: Environment,
    consumer: Arc<ConnectorConsumer>,
    owned: HashMap<Assignment, Partition>,
    next_assignment: u64,
    /// The partitions for which librdkafka may have fetched records that the engine has not read yet.
    readable: BTreeSet<Assignment>,
    topics: HashMap<String, TopicStatus>,
    starts: Starts,
}

impl Partitions {
    pub fn new(environment: Environment, consumer: Arc<ConnectorConsumer>) -> Self {
        Self {
            environment,
            consumer,
            owned: HashMap::new(),
            next_assignment: 0,
            readable: BTreeSet::new(),
            topics: HashMap::new(),
            starts: Starts::default(),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (Assignment, &Partition)> {
        self.owned
            .iter()
            .map(|(assignment, partition)| (*assignment, partition))
    }

    pub fn assignments(&self) -> Vec<Assignment> {
        self.owned.keys().copied().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.owned.is_empty()
    }

    pub fn get(&self, assignment: Assignment) -> Option<&Partition> {
        self.owned.get(&assignment)
    }

    pub fn get_mut(&mut self, assignment: Assignment) -> Option<&mut Partition> {
        self.owned.get_mut(&assignment)
    }

    /// The limits on how much the partitions may read now.
    pub fn read_limit(&self, dispatcher: &Dispatcher) -> ReadLimit {
        let buffer = usize::try_from(self.environment.source.buffer.as_u64()).unwrap_or(usize::MAX);
        let used = self.owned.values().map(|partition| partition.bytes);
        ReadLimit::new(buffer, used, dispatcher.max_keys())
    }

    /// Marks the partition for reading, because it may have new records or free capacity.
    pub fn wake(&mut self, assignment: Assignment) {
        self.readable.insert(assignment);
    }

    pub fn set_starts(&mut self, starts: Starts) {
        self.starts = starts;
    }

    /// Adds an assigned partition, restoring its progress from `commit`. Returns the offset to start reading at.
    pub fn begin(
        &mut self,
        commit: &TopicPartitionListElem<'_>,
        dispatcher: &mut Dispatcher,
    ) -> Result<i64, EngineError> {
        let topic = commit.topic();
        let number = commit.partition();
        let order = self.environment.source.order;
        let first = self.starts.of(topic, number);
        let mut log_start = match commit.offset() {
            Offset::Offset(0..) => LogStart::default(),
            Offset::Beginning => LogStart::pending(),
            _ => first.map_or_else(LogStart::pending, |_| LogStart::default()),
        };
        let mut ledger = match group::offset(commit.offset()) {
            Some(offset) => Ledger::restore(offset, order, commit.metadata()).unwrap_or_else(|e| {
                tracing::warn!("{topic} {number}: the metadata of the committed offset is not used: {e}");
                Ledger::without_progress(offset, order, commit.metadata())
            }),
            None => Ledger::new(first.unwrap_or(0), order),
        };
        if let Some(status) = self.topics.get(topic)
            && !ledger.bind(status.tag)
        {
            tracing::warn!("{topic} {number}: the committed offset belongs to a deleted topic; continuing from 0");
            ledger = Ledger::new(0, order);
            ledger.bind(status.tag);
            log_start = LogStart::pending();
        }
        let queue = self.consumer.split_partition_queue(topic, number);
        let queue = queue.ok_or_else(|| EngineError::Client(format!("{topic} {number} cannot be read on its own")))?;
        let start = ledger.frontier();
        let partition = Partition {
            topic: Arc::from(topic),
            number,
            ledger,
            log_start,
            queue,
            bytes: 0,
            failed_keys: Default::default(),
            needs_other_key: false,
            end: None,
            at_end: false,
            committed: None,
            leaving: false,
            absent: false,
            progress: Instant::now(),
        };
        self.own(partition, dispatcher);
        Ok(start)
    }

    /// Adds a partition under a new `Assignment` id, which distinguishes this period of ownership from earlier ones,
    /// and begins to read it.
    fn own(&mut self, mut partition: Partition, dispatcher: &mut Dispatcher) {
        let assignment = Assignment(self.next_assignment);
        let signals = self.environment.signals.clone();
        self.next_assignment += 1;
        (partition.queue).set_nonempty_callback(move || drop(signals.send(Signal::Readable(assignment))));
        self.owned.insert(assignment, partition);
        self.readable.insert(assignment);
        dispatcher.assign(assignment);
    }

    /// Removes a partition and aborts its deliveries, so that none reaches the handler after the next owner's
    /// deliveries.
    pub fn forget(&mut self, assignment: Assignment, dispatcher: &mut Dispatcher) -> Option<Partition> {
        dispatcher.abort(assignment);
        self.readable.remove(&assignment);
        self.owned.remove(&assignment)
    }

    /// Forgets what was last committed, so that the next commit includes all partitions.
    pub fn forget_commits(&mut self) {
        self.owned.values_mut().for_each(|partition| partition.committed = None);
    }

    pub fn clear(&mut self) {
        self.owned.clear();
    }

    pub fn on_reset(&mut self, reset: &OffsetReset) {
        let mut owned = self.owned.values_mut();
        if let Some(partition) = owned.find(|p| p.number == reset.number && *p.topic == *reset.topic) {
            partition.log_start.on_reset(reset.offset);
        }
    }

    /// Marks the partitions that are paused, so that the next commit tells the store.
    pub fn mark_pauses(&mut self, dispatcher: &Dispatcher) {
        let handler = dispatcher.outage().map(|_| Pause::Handler);
        let waits_for = handler.or_else(|| dispatcher.schemas.trouble().map(|_| Pause::Registry));
        for partition in self.owned.values_mut().filter(|partition| !partition.leaving) {
            let stuck = partition.is_stuck(self.environment.batch.wait).then_some(Pause::Record);
            let cause = waits_for.filter(|_| partition.ledger.open() > 0).or(stuck);
            let paused = &mut partition.ledger.marks.paused;
            let since = paused.map_or_else(Marks::now, |(_, since)| since);
            *paused = cause.map(|cause| (cause, since));
        }
    }

    /// Reports the records that were deleted before they were read.
    pub fn report_losses(&mut self) {
        for partition in self.owned.values_mut() {
            losses::report(partition, &self.consumer, &self.environment.observer);
        }
    }

    /// Reads records into `dispatcher` from each partition that has new records and room in its buffer.
    pub fn read(&mut self, dispatcher: &mut Dispatcher) -> Result<(), EngineError> {
        let mut readable: Vec<Assignment> = self.readable.iter().copied().collect();
        // Memory that becomes free goes to the partition that has least.
        readable.sort_by_cached_key(|assignment| self.owned.get(assignment).map(|partition| partition.bytes));
        let mut limit = self.read_limit(dispatcher);
        readable
            .into_iter()
            .try_for_each(|assignment| self.read_one(assignment, &mut limit, dispatcher))
    }

    /// Reads records from one partition into the dispatcher.
    fn read_one(
        &mut self,
        assignment: Assignment,
        limit: &mut ReadLimit,
        dispatcher: &mut Dispatcher,
    ) -> Result<(), EngineError> {
        let observer = &self.environment.observer;
        let Some(partition) = self.owned.get_mut(&assignment) else {
            self.readable.remove(&assignment);
            return Ok(());
        };
        let tag = self.topics.get(&*partition.topic).map(|status| status.tag);
        let mut first_position = None;
        for turn in 0..RECORDS_PER_TURN {
            if partition.leaving || !limit.admits(partition) {
                return Ok(());
            }
            if turn == 0 {
                first_position = librdkafka::position(self.consumer.client(), &partition.topic, partition.number);
            }
            let record = match partition.queue.poll(Duration::ZERO) {
                Some(Ok(message)) => Record::copy(&partition.topic, &message),
                Some(Err(e)) if e.rdkafka_error_code() == Some(RDKafkaErrorCode::BadMessage) => {
                    let topic = &partition.topic;
                    let number = partition.number;
                    let next = partition.ledger.next();
                    let reason = format!("{topic} {number}: the records at offset {next} are damaged");
                    observer.cluster_trouble(&reason);
                    observer.obstacle(&reason);
                    self.readable.remove(&assignment);
                    // Seek back to the first unread offset, so that the damaged batch is fetched again. Otherwise
                    // librdkafka would continue parsing in the middle of the batch, and report garbage as offsets.
                    return seek(&self.consumer, partition, next);
                }
                Some(Err(e)) => {
                    observer.obstacle(&format!("{} {} cannot be read: {e}", partition.topic, partition.number));
                    continue;
                }
                None => {
                    // All fetched records have been read. Transaction markers may follow the last one, so advance the
                    // ledger to librdkafka's position, which is past them. Trust that position only if it has changed
                    // during this call, because it stays outdated for a while after a seek.
                    if let Some(position) =
                        librdkafka::position(self.consumer.client(), &partition.topic, partition.number)
                        && Some(position) != first_position
                    {
                        partition.ledger.advance(position);
                    }
                    // Pass deleted offsets even if no record follows. Otherwise each restart would report them again.
                    partition.ledger.advance(partition.log_start.resumed_at);
                    self.readable.remove(&assignment);
                    return Ok(());
                }
            };
            partition.absent = false;
            let key = record.key.as_deref();
            let time = record.timestamp.unwrap_or(0);
            if partition.ledger.repeats(record.offset, time, record.size()) {
                continue;
            }
            if let Some(from) = partition.ledger.rewound(record.offset) {
                return self.read_again(assignment, from, dispatcher);
            }
            if let Some(ordering_key) = partition.ledger.take(record.offset, key, time) {
                limit.charge(partition.bytes, record.size());
                partition.bytes += record.size();
                if !partition.failed_keys.contains(&(assignment, ordering_key)) {
                    partition.needs_other_key = false;
                }
                let attempts = partition.ledger.attempts(record.offset);
                dispatcher.push(Item::new(record, tag, (assignment, ordering_key), attempts));
            } else {
                observer.metrics.skipped.inc();
            }
        }
        // The limit of records per call is reached, and more may be waiting. Wake the event loop, so that it reads this
        // partition again. A completed delivery would wake it too, but none starts if all the records were skipped as
        // already finished.
        let _ = self.environment.signals.send(Signal::Readable(assignment));
        Ok(())
    }

    /// Handles the cluster's report of a topic's current id, and stores that id in the ledgers of the topic's
    /// partitions. If a ledger has the id of a deleted topic of the same name, its partition restarts at offset 0.
    pub fn take_topic(
        &mut self,
        name: String,
        status: TopicStatus,
        dispatcher: &mut Dispatcher,
    ) -> Result<(), EngineError> {
        if status.recreated {
            self.starts.forget(&name);
        }
        let mut void = Vec::new();
        for (assignment, partition) in self.owned.iter_mut().filter(|(_, p)| *p.topic == *name) {
            partition.absent = status.recreated && partition.number as usize >= status.partitions;
            // If the topic was deleted and recreated, the partition must restart at offset 0. Leave that to the next
            // owner if this consumer is giving the partition up. That owner will find the old topic id in the commit
            // metadata.
            if !partition.ledger.bind(status.tag) && !partition.leaving {
                void.push((*assignment, partition.number));
            }
        }
        for (assignment, number) in void {
            // The seek fails if librdkafka has not begun to fetch the partition yet. In that case, it is retried when
            // the monitor next reports this topic's id.
            if self
                .consumer
                .seek(&name, number, Offset::Offset(0), SEEK_TIMEOUT)
                .is_ok()
            {
                self.read_again(assignment, 0, dispatcher)?;
            }
        }
        // The partitions that were just restarted have new ledgers without a topic id. Set the id now, so that their
        // first offset commit already includes it.
        for partition in self.owned.values_mut().filter(|p| *p.topic == *name) {
            partition.ledger.bind(status.tag);
        }
        self.topics.insert(name, status);
        Ok(())
    }

    /// Restarts a partition at the earlier offset `from`. This is needed if the topic was recreated, the log was
    /// truncated, or the committed offset is beyond the log's end. Offsets from `from` on are delivered again, since
    /// they may now hold different records.
    fn read_again(
        &mut self,
        assignment: Assignment,
        from: i64,
        dispatcher: &mut Dispatcher,
    ) -> Result<(), EngineError> {
        let Some(mut partition) = self.forget(assignment, dispatcher) else {
            return Ok(());
        };
        let topic = &partition.topic;
        let number = partition.number;
        let next = partition.ledger.next();
        tracing::warn!("{topic} {number}: the log does not continue at offset {next}; continuing from {from}");
        let sought = seek(&self.consumer, &partition, from);
        partition.ledger = partition.ledger.restarted_at(from);
        partition.log_start = LogStart::default();
        partition.bytes = 0;
        partition.committed = None;
        partition.failed_keys.clear();
        self.own(partition, dispatcher);
        sought
    }

    /// Updates the partitions' end offsets from librdkafka's statistics. Returns the partitions for which librdkafka
    /// has fetched records that the connector has not read yet. For these partitions, librdkafka's end offset may be
    /// outdated.
    pub fn on_statistics(&mut self, statistics: &Statistics) -> Vec<Backlog> {
        let mut backlogs = Vec::new();
        for (assignment, partition) in &mut self.owned {
            // Recheck every partition regularly, so that a lost wake-up cannot leave one unread forever.
            self.readable.insert(*assignment);
            let topic = statistics.topics.get(&*partition.topic);
            let Some(seen) = topic.and_then(|t| t.partitions.get(&partition.number)) else {
                continue;
            };
            if seen.leader < 0 && !partition.absent {
                let reason = format!("{} {} has no leader", partition.topic, partition.number);
                self.environment.observer.obstacle(&reason);
            }
            let end = Some(seen.ls_offset).filter(|end| *end >= 0);
            if seen.fetchq_cnt > 0 {
                // Never lower the end offset here: librdkafka's value dates from its last fetch, which may be long ago.
                partition.end = partition.end.max(end);
                backlogs.push(Backlog {
                    assignment: *assignment,
                    topic: partition.topic.clone(),
                    number: partition.number,
                });
            } else {
                partition.end = end.or(partition.end);
            }
            partition.at_end = seen.fetchq_cnt == 0 && end.is_some_and(|end| seen.next_offset >= end);
            if partition.lag() == Some(0) {
                partition.progress = Instant::now();
            }
        }
        backlogs
    }
}

/// Seeks, so that the partition's next record is read from `offset`.
fn seek(consumer: &ConnectorConsumer, partition: &Partition, offset: i64) -> Result<(), EngineError> {
    let topic = &partition.topic;
    let number = partition.number;
    let sought = consumer.seek(topic, number, Offset::Offset(offset), Duration::ZERO);
    sought.map_err(|e| EngineError::Client(format!("{topic} {number}: offset {offset}: {e}")))
}
