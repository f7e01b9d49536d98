//! Reading records from the partitions that have room, and committing what is finished.

use super::driver::{Committed, Driver, Signal};
use super::item::Item;
use super::monitor::TopicStatus;
use super::partition::Partition;
use super::{EngineError, group};
use crate::ledger::Ledger;
use crate::record::Record;
use crate::scheduler::Assignment;
use rdkafka::consumer::Consumer;
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{Offset, TopicPartitionList};
use std::time::{Duration, Instant};

/// Time that librdkafka may take to confirm a seek.
const SEEK_TIMEOUT: Duration = Duration::from_secs(1);
/// Records that are read from one partition before the next has its turn.
const AT_ONCE: usize = 500;
/// Time between two commits.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);
/// Time until a commit is repeated that met a rebalance. None is stored while one lasts, so much can be at stake after
/// it.
const COMMIT_RETRY: Duration = Duration::from_millis(50);

impl Driver {
    /// Reads from each partition that has records and room.
    pub fn read(&mut self) {
        if self.stopping {
            return;
        }
        let readable: Vec<Assignment> = self.readable.iter().copied().collect();
        for assignment in readable {
            self.read_partition(assignment);
        }
    }

    fn read_partition(&mut self, assignment: Assignment) {
        for _ in 0..AT_ONCE {
            let Some(partition) = self.partitions.get(&assignment) else {
                self.readable.remove(&assignment);
                return;
            };
            if partition.leaving || !self.has_room(partition) {
                return;
            }
            let Some(partition) = self.partitions.get_mut(&assignment) else {
                return;
            };
            let record = match partition.queue.poll(Duration::ZERO) {
                Some(Ok(message)) => Record::copy(&partition.topic, &message),
                Some(Err(e)) if e.rdkafka_error_code() == Some(RDKafkaErrorCode::BadMessage) => {
                    let (topic, number, next) = (partition.topic.clone(), partition.number, partition.ledger.next());
                    self.observer
                        .cluster_trouble(&format!("{topic} {number}: the records at offset {next} are damaged"));
                    // librdkafka would go on within the damaged batch, and take what it finds there for offsets.
                    self.seek(&topic, number, next);
                    self.readable.remove(&assignment);
                    return;
                }
                Some(Err(e)) => {
                    tracing::debug!("{} {}: {e}", partition.topic, partition.number);
                    continue;
                }
                None => {
                    self.readable.remove(&assignment);
                    return;
                }
            };
            partition.absent = false;
            if let Some(from) = partition.ledger.rewound(record.offset) {
                self.read_again(assignment, from);
                return;
            }
            let (key, time) = (record.key.as_deref(), record.timestamp.unwrap_or(0));
            if let Some(ordering_key) = partition.ledger.take(record.offset, key, time) {
                partition.bytes += record.size();
                let attempts = partition.ledger.attempts(record.offset);
                self.scheduler
                    .push(assignment, ordering_key, Item::new(record, attempts));
            } else {
                self.observer.metrics.skipped.inc();
            }
        }
        // More records may be there. If these were all skipped, no delivery wakes the driver.
        let _ = self.sender.send(Signal::Readable(assignment));
    }

    /// Whether another record of the partition may be read. Each partition has an equal share of the buffer.
    pub fn has_room(&self, partition: &Partition) -> bool {
        let share = self.settings.buffer / self.partitions.len().max(1);
        partition.bytes < share && !partition.ledger.is_full()
    }

    /// Binds the ledgers of a topic to its id. Progress in a deleted topic of the same name is discarded.
    pub fn take_topic(&mut self, name: String, status: TopicStatus) {
        if let Some(starts) = self.starts.as_mut().filter(|_| status.recreated) {
            starts.forget(&name);
        }
        let mut void = Vec::new();
        for (assignment, partition) in self.partitions.iter_mut().filter(|(_, p)| *p.topic == *name) {
            partition.absent = status.recreated && partition.number as usize >= status.partitions;
            // The next owner of a leaving partition finds the former topic's tag in the commit.
            if !partition.ledger.bind(status.tag) && !partition.leaving {
                void.push((*assignment, partition.number));
            }
        }
        for (assignment, number) in void {
            // A seek fails until the partition's fetches have begun. The next poll then tries again.
            if self.group.seek(&name, number, Offset::Offset(0), SEEK_TIMEOUT).is_ok() {
                self.read_again(assignment, 0);
            }
        }
        // The new ledgers must name the topic from their first commit on.
        for partition in self.partitions.values_mut().filter(|p| *p.topic == *name) {
            partition.ledger.bind(status.tag);
        }
        self.topics.insert(name, status);
    }

    /// Reads on from an earlier offset, where the log gives records again: the topic was made anew, its end was cut
    /// off, or the committed offset is beyond its end. What was delivered beyond `from` is delivered again, since those
    /// may be other records.
    fn read_again(&mut self, assignment: Assignment, from: i64) {
        let Some(old) = self.forget(assignment) else { return };
        tracing::warn!(
            "{} {}: the log does not go on at offset {}; going on from {from}",
            old.topic,
            old.number,
            old.ledger.next(),
        );
        self.seek(&old.topic, old.number, from);
        self.own(Partition {
            ledger: old.ledger.restarted_at(from),
            bytes: 0,
            committed: None,
            ..old
        });
    }

    /// Has the next record come from `offset`.
    fn seek(&mut self, topic: &str, number: i32, offset: i64) {
        if let Err(e) = self.group.seek(topic, number, Offset::Offset(offset), Duration::ZERO) {
            self.fatal = Some(EngineError::Client(format!("{topic} {number}: offset {offset}: {e}")));
        }
    }

    /// Commits the progress of all partitions, unless an earlier commit is on its way.
    pub fn commit_if_due(&mut self) {
        let now = Instant::now();
        if now < self.commit_due || self.commits > 0 {
            return;
        }
        self.commit_due = now + COMMIT_INTERVAL;
        let all: Vec<Assignment> = self.partitions.keys().copied().collect();
        self.commit(&all);
    }

    /// Whether the cluster has stored all progress of these partitions.
    pub fn is_committed(&self, assignments: &[Assignment]) -> bool {
        let mut partitions = assignments.iter().filter_map(|a| self.partitions.get(a));
        self.commits == 0 && partitions.all(|p| p.absent || p.committed.as_ref() == Some(&progress(&p.ledger)))
    }

    /// Commits what has changed of these partitions.
    pub fn commit(&mut self, assignments: &[Assignment]) {
        let mut offsets = TopicPartitionList::new();
        for assignment in assignments {
            let Some(partition) = self.partitions.get_mut(assignment) else {
                continue;
            };
            let progress = progress(&partition.ledger);
            if partition.absent || partition.committed.as_ref() == Some(&progress) {
                continue;
            }
            let mut entry = offsets.add_partition(&partition.topic, partition.number);
            entry.set_metadata(&progress.1);
            if let Err(e) = entry.set_offset(Offset::Offset(progress.0)) {
                tracing::error!("{} {}: offset {}: {e}", partition.topic, partition.number, progress.0);
            }
            partition.committed = Some(progress);
        }
        if offsets.count() == 0 {
            return;
        }
        self.commits += 1;
        if let Err(e) = group::commit(&self.group, &offsets) {
            self.committed(Committed::Failed(e.to_string()));
        }
    }

    /// Takes the answer to a commit. What was not stored is committed again, as long as the partitions are here.
    pub fn committed(&mut self, answer: Committed) {
        self.commits = self.commits.saturating_sub(1);
        let reason = match answer {
            Committed::Stored => return,
            Committed::Rebalancing => {
                self.commit_due = self.commit_due.min(Instant::now() + COMMIT_RETRY);
                "the group was rebalancing".to_owned()
            }
            Committed::Failed(reason) => {
                self.observer.metrics.commit_failures.inc();
                self.observer.cluster_trouble(&format!("commit: {reason}"));
                reason
            }
        };
        self.partitions.values_mut().for_each(|p| p.committed = None);
        if self.stopping && self.partitions.is_empty() {
            self.fatal = Some(EngineError::Uncommitted(reason));
        }
    }
}

/// What is committed of a partition: the offset and its metadata.
fn progress(ledger: &Ledger) -> (i64, String) {
    (ledger.frontier(), ledger.metadata())
}
