//! READ for a message group. It acquires messages, and changes no committed offset.

use super::targets;
use crate::MessagePosition;
use crate::ast::Read;
use crate::error::ErrorKind;
use crate::exec::leader_retry::{LeaderRetry, explain_by_drop};
use crate::exec::outcome::{Cut, Note};
use crate::exec::permissions::StatementPermissions;
use crate::exec::read::DEFAULT_LIMIT;
use crate::exec::{ResultBudget, ResultRecord, check_writable, message};
use auth::Action;
use broker::queues::{AcquireLimits, MAX_RECORDS, QueuePartition, Records, WakePermit, Worker};
use broker::{BatchQuery, Broker};
use cluster::catalog::{CatalogState, Topic};
use connections::{NoMemory, ResponseReservation};
use partition_log::Offset;
use std::cell::RefCell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// A READ from a queue stops acquiring batches once their stored size has reached this many bytes.
const MAX_BYTES: usize = 1 << 20;

/// Whether the name in `FOR CONSUMER` belongs to a message group, either existing or dropped. A worker that still uses
/// a dropped group's name must not be treated as a named reader. Its reads would advance the committed offsets of that
/// name, and a new group with the same name would then skip those messages.
pub(in crate::exec) fn is_of_group(read: &Read, topic: &Topic, state: &CatalogState) -> bool {
    read.consumer.as_ref().is_some_and(|name| {
        state.message_queues(topic.id, name).next().is_some() || state.was_message_group(topic.id, name)
    })
}

/// The memory that a READ reserves before it acquires messages from a queue. Decoding uses this memory first. If
/// decoding needs more, it does not wait for the response pool: it fails if the pool is full or other READs are waiting
/// for it.
#[derive(Clone, Copy)]
struct ReservedMemory {
    /// The reserved bytes that are not yet used for acquired batches or decoded messages.
    spare: usize,
    /// Whether a message could not be decoded because it did not fit into `spare`, and the response pool had no free
    /// memory.
    is_too_small: bool,
}

impl ReservedMemory {
    fn take(&mut self, memory: &ResponseReservation, bytes: usize) -> Result<(), NoMemory> {
        if bytes > self.spare {
            let reserved = memory.try_reserve(bytes - self.spare);
            self.is_too_small |= reserved == Err(NoMemory::Busy);
            reserved?;
        }
        self.spare = self.spare.saturating_sub(bytes);
        Ok(())
    }
}

/// A READ for a message group, whose permissions have been checked.
pub(in crate::exec) struct QueueRead<'r> {
    broker: &'r Broker,
    read: &'r Read,
    topic: &'r Arc<Topic>,
    memory: &'r Arc<ResponseReservation>,
    targets: Vec<QueuePartition>,
}

impl<'r> QueueRead<'r> {
    pub fn new(
        broker: &'r Broker,
        read: &'r Read,
        topic: &'r Arc<Topic>,
        permissions: &StatementPermissions<'r>,
    ) -> Result<Self, ErrorKind> {
        let group = read.consumer.as_deref().unwrap_or_default();
        permissions.may_message_group(Action::Read, topic, group)?;
        if permissions.state.message_queues(topic.id, group).next().is_none() {
            return Err(ErrorKind::InvalidValue(format!(
                "the group {group} was dropped; declare it again with DEFINE GROUP, or read under another name"
            )));
        }
        if read.start.is_some() || read.last.is_some() || read.filter.is_some() {
            return Err(ErrorKind::AfterOnGroup(group.to_owned()));
        }
        check_writable(broker)?;
        let mut targets = targets(permissions.state, topic, group, read.partition)?;
        if targets.is_empty() {
            return Err(ErrorKind::NotAGroup(group.to_owned()));
        }
        // Start at a random partition, so that a busy partition does not starve the other partitions.
        let first = rand::random_range(0..targets.len());
        targets.rotate_left(first);
        Ok(Self {
            broker,
            read,
            topic,
            memory: permissions.memory,
            targets,
        })
    }

    fn limit(&self) -> usize {
        self.read
            .limit
            .unwrap_or(DEFAULT_LIMIT)
            .try_into()
            .unwrap_or(usize::MAX)
    }

    /// Resolves when there may be messages to acquire, or after `wait`.
    pub async fn wait(&self, wait: Duration) -> WakePermit {
        let worker = Worker::unnamed();
        self.broker
            .queues
            .wait(&worker, &self.targets, self.limit(), wait)
            .await
    }

    /// Acquires messages. If some partitions fail but others yield messages, returns those messages and no error: they
    /// are now locked for the caller, so the caller must receive them. `max_batch_bytes` is the size of the largest
    /// batch that the topic accepts. Also returns notes about lapsed messages, and if the result may be partial.
    pub async fn take(
        &self,
        budget: &mut ResultBudget,
        max_batch_bytes: usize,
    ) -> Result<(Vec<ResultRecord>, Vec<Note>), ErrorKind> {
        let limit = self.limit();
        let max_bytes = budget.left.min(MAX_BYTES);
        let mut retry = LeaderRetry::new(self.broker);
        let mut records = Vec::new();
        let mut notes = Vec::new();
        let mut reserved = BatchQuery::memory(MAX_BYTES, max_batch_bytes);
        loop {
            self.memory.reserve(reserved).await?;
            let results = self
                .broker
                .queues
                .acquire(&Worker::unnamed(), &self.targets, AcquireLimits::new(limit, max_bytes))
                .await;
            let batch_bytes: usize = results.iter().flatten().map(|acquired| acquired.records.bytes()).sum();
            let taken: usize = results
                .iter()
                .flatten()
                .map(|acquired| acquired.records.count() as usize)
                .sum();
            let mut headroom = ReservedMemory {
                spare: reserved.saturating_sub(batch_bytes),
                is_too_small: false,
            };
            let mut failure = None;
            let earlier_notes = notes.len();
            for (target, result) in self.targets.iter().zip(results) {
                let lapsed = result.as_ref().ok().and_then(|acquired| acquired.lapsed);
                notes.extend(lapsed.map(|count| Note::Lapsed {
                    consumer: self.read.consumer.clone().unwrap_or_default(),
                    partition: target.index,
                    passed_over: count.unsigned_abs(),
                }));
                match async { self.decode(*target, result?.records, budget, &mut headroom).await }.await {
                    Ok(more) => records.extend(more),
                    Err(error) => failure = Some(error),
                }
            }
            self.memory.release(batch_bytes.min(reserved) + headroom.spare);
            let is_full = batch_bytes >= max_bytes || taken > records.len() || taken >= MAX_RECORDS;
            let cut = is_full
                .then_some(Cut::Size)
                .or_else(|| failure.as_ref().map(|_| Cut::Failure));
            match failure.map(|why| explain_by_drop(self.broker, self.topic.id, why)) {
                Some(_) if !records.is_empty() => {}
                // The acquired messages did not fit into the reserved memory, and were given back to the queue. Retry
                // with twice the memory. The doubling can't go on forever, because reserving fails above the limit for
                // one response.
                Some(_) if headroom.is_too_small => {
                    reserved *= 2;
                    continue;
                }
                Some(error) if retry.wait_for_retry(&error).await => continue,
                Some(error) => return Err(error),
                // The acquisition has only passed deleted messages, and others may wait behind them.
                None if records.is_empty() && notes.len() > earlier_notes => continue,
                None => {}
            }
            notes.extend(self.note(records.len(), cut));
            return Ok((records, notes));
        }
    }

    /// The note for a result with `count` messages, if it may be partial.
    fn note(&self, count: usize, cut: Option<Cut>) -> Option<Note> {
        if count >= self.limit() {
            return self.read.limit.is_none().then_some(Note::Limited);
        }
        cut.map(|cut| Note::Unfinished {
            cut,
            rest: None,
            newest: false,
        })
    }

    /// Decodes the acquired messages that fit into the response, and gives the rest back to the queue.
    async fn decode(
        &self,
        target: QueuePartition,
        acquired: Records,
        budget: &mut ResultBudget,
        headroom: &mut ReservedMemory,
    ) -> Result<Vec<ResultRecord>, ErrorKind> {
        if acquired.is_empty() {
            return Ok(Vec::new());
        }
        let partition = (self.read.partition.is_none() && self.topic.partitions.len() > 1).then_some(target.index);
        let topic = self.topic.clone();
        let memory = self.memory.clone();
        let is_first = budget.left == budget.size;
        let mut left = *budget;
        let unused = RefCell::new(*headroom);
        let decoded = storage::threads::blocking(move || {
            let mut records = Vec::new();
            let mut fits = Ok(());
            let mut scratch = memory.scratch();
            let mut borrowed = 0;
            let mut is_refused = false;
            // Decompression borrows the spare memory first, so that a retry with a larger reservation can succeed.
            let reserve_scratch = |bytes: usize| {
                let spare = &mut unused.borrow_mut().spare;
                let more = bytes.saturating_sub(borrowed).min(*spare);
                *spare -= more;
                borrowed += more;
                is_refused = !scratch.try_grow_to(bytes.saturating_sub(borrowed));
                !is_refused
            };
            let rest = acquired.visit_within(reserve_scratch, |found| {
                let mut after = left;
                let reserve = |()| {
                    Ok(unused
                        .borrow_mut()
                        .take(&memory, message::memory(&found.record, &found.header))?)
                };
                fits = after.take(message::size(&found.record)).and_then(reserve);
                if fits.is_err() {
                    return ControlFlow::Break(());
                }
                left = after;
                let value = message::record_value(&found.record, &found.header);
                let mut record = ResultRecord::message(&topic, partition, found.record.offset, found.append_ms, value);
                record
                    .fields
                    .insert("deliveries".to_owned(), found.span.deliveries.into());
                record.is_kafka = !found.header.is_documents();
                records.push(record);
                ControlFlow::Continue(())
            });
            let mut unused = unused.into_inner();
            unused.spare += borrowed;
            if is_refused {
                unused.is_too_small = true;
                fits = Err(NoMemory::Busy.into());
            }
            let records = if records.is_empty() {
                fits.map(|()| records)
            } else {
                Ok(records)
            };
            (records, rest, left, unused)
        });
        let (mut records, rest, left, unused) =
            decoded.await.map_err(|error| ErrorKind::Internal(error.to_string()))?;
        *budget = left;
        *headroom = unused;
        let mut rest = rest?;
        // If the first message is too large for any response, do not give it back to the queue with the other
        // undelivered messages. This attempt then counts towards the message's delivery limit, so the message can't
        // block the group forever.
        if is_first && let (Err(ErrorKind::InvalidValue(_)), [first, ..]) = (&records, &mut rest[..]) {
            let note = Note::TooLarge {
                partition: target.index,
                position: MessagePosition::of(Offset(first.start)),
            };
            records = Err(ErrorKind::InvalidValue(format!("{note}, and pass it with ACK")));
            first.start += 1;
        }
        self.broker.queues.give_back(&Worker::unnamed(), target, rest).await;
        records
    }
}
