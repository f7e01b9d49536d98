//! READ FROM: reads messages in order and advances the committed offsets of named readers.
//!
//! The messages of several partitions are merged by the append time of their batches. Each partition keeps its own
//! order.

use super::super::ast::{Read, ReadStart, Statement, TopicName};
use super::super::error::ErrorKind;
use super::ResultBudget;
use super::check_writable;
use super::groups::{GroupDirectory, group_name};
use super::leader_retry::{retry_in_topic, wait_for_leaders, with_commit_timeout};
use super::message::MessageFilter;
use super::outcome::{Cut, Note, Outcome, ResultRecord};
use super::permissions::StatementPermissions;
use super::readers::{Expiry, committed_offset_at, find_reader};
use super::scan::{PartitionScan, Scan, Scanner};
use super::start::{partitions, start_offsets};
use crate::MessagePosition;
use crate::value::Value;
use auth::Action;
use broker::{Broker, OffsetStoreError, ReaderChange};
use cluster::catalog::{ScopeKey, Topic};
use consumer_groups::group_of_reader;
use futures::FutureExt;
use partition_log::Offset;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use storage::ids::PartitionId;

/// The maximum number of messages of a READ without LIMIT or LAST.
pub const DEFAULT_LIMIT: u64 = 100;
/// The approximate size of a note in a response.
const NOTE_BYTES: usize = 256;
/// The maximum number of attempts at a read. A read is retried if another client with the same reader name has changed
/// the committed offsets during it.
const MAX_MOVE_RETRIES: usize = 16;

/// The result of a READ, and how many more bytes the script's response may take after it.
type ReadResult = (Outcome, ResultBudget);

/// A READ FROM statement on a topic that the caller may read.
struct TopicRead<'r> {
    read: &'r Read,
    topic: &'r Arc<Topic>,
    /// The partitions to read.
    partitions: Range<u32>,
    budget: ResultBudget,
    permissions: &'r StatementPermissions<'r>,
}

impl Read {
    /// Whether this READ needs the permission to change a reader's position. It does in two cases:
    ///
    /// - It gives a named reader an explicit start, as with AFTER or LAST.
    /// - It reads under the name of a Kafka group, which makes the group's own consumers miss these messages.
    pub(super) fn moves_reader(&self) -> bool {
        let sets_position = self.start.is_some() || self.last.is_some();
        self.consumer
            .as_deref()
            .is_some_and(|name| sets_position || group_of_reader(name).is_some())
    }

    /// The result of a READ that does not run, because its user is too far above a quota.
    pub(super) fn postponed(self) -> Outcome {
        let next = match &self.start {
            Some(ReadStart::AfterEach(positions)) => positions.clone(),
            _ => Vec::new(),
        };
        let topic_id = self.topic_id;
        let note = Note::Unfinished {
            cut: Cut::Quota,
            rest: Some(Statement::Read(self).to_string()),
            newest: false,
        };
        Outcome::Records {
            records: Vec::new(),
            next,
            topic_id,
            notes: vec![note],
        }
    }

    /// The maximum number of messages, if the statement has one.
    pub(super) fn max_messages(&self) -> Option<u64> {
        self.last.into_iter().chain(self.limit).min()
    }
}

/// Runs READ statements. A read returns the messages that exist now, and does not wait for new ones.
pub(super) struct MessageReader {
    broker: Arc<Broker>,
    groups: GroupDirectory,
    pub(super) scanner: Scanner,
}

impl MessageReader {
    pub(super) fn new(broker: Arc<Broker>, groups: GroupDirectory, max_message_bytes: u32) -> Self {
        let scanner = Scanner::new(broker.queries.clone(), max_message_bytes);
        Self {
            broker,
            groups,
            scanner,
        }
    }

    pub(super) async fn read(
        &self,
        read: &Read,
        permissions: &StatementPermissions<'_>,
        budget: &mut ResultBudget,
    ) -> Result<Outcome, ErrorKind> {
        let topic = permissions.topic(&read.topic, Action::Read)?;
        if let Some(consumer) = &read.consumer {
            if group_of_reader(consumer).is_none() {
                // A queue's read checks this first too, so the error does not reveal whether the name is a queue's.
                permissions.may_message_group(Action::Read, topic, consumer)?;
                if read.moves_reader() {
                    permissions.may_message_group(Action::Move, topic, consumer)?;
                }
            }
            check_writable(&self.broker)?;
        }
        let work = TopicRead {
            permissions,
            read,
            topic,
            partitions: partitions(topic, read.partition)?,
            budget: *budget,
        };
        let (outcome, left) = retry_in_topic(&self.broker, topic.id, || self.read_once(&work)).await?;
        *budget = left;
        Ok(outcome)
    }

    async fn read_once(&self, work: &TopicRead<'_>) -> Result<ReadResult, ErrorKind> {
        let topic = work.topic;
        let partitions = work.partitions.clone();
        wait_for_leaders(&self.broker, topic, partitions.clone()).await?;
        let start = match &work.read.start {
            Some(start) => Some(start_offsets(&self.broker, topic, partitions.clone(), start).await?),
            None => None,
        };
        let Some(consumer) = &work.read.consumer else {
            let start = (0..partitions.len()).map(|at| start.as_ref().map(|start| start[at]));
            let scan = work.scan(start.collect());
            let scan = self.scanner.scan(scan, work.permissions.throttle).await?;
            return Ok(work.finish(scan, "this READ"));
        };
        let (group_scope, reader) = find_reader(consumer, topic, work.permissions)?;
        if let Some(group) = group_of_reader(&reader) {
            work.permissions.may_move(group_scope, group, consumer)?;
            work.permissions
                .check_readable_in(group_scope, topic, group_name(consumer))?;
            self.groups
                .check_unambiguous(group_name(consumer), topic, work.permissions)
                .boxed()
                .await?;
            let name = group_name(consumer);
            self.groups.check_continues(name, work.permissions).boxed().await?;
        }
        self.groups.check_movable(&reader, group_scope).await?;
        for _ in 0..MAX_MOVE_RETRIES {
            if let Some(result) = self.advance(work, start.as_deref(), group_scope.key(), &reader).await? {
                return Ok(result);
            }
        }
        Err(ErrorKind::Retry(format!(
            "other readers named {consumer} keep moving its committed offsets"
        )))
    }

    /// Reads from `start`, or from the reader's committed offsets if `start` is `None`. Then commits the offsets after
    /// the messages that were read. Returns `None` if another client with the same reader name has changed the
    /// committed offsets meanwhile.
    async fn advance(
        &self,
        work: &TopicRead<'_>,
        start: Option<&[Offset]>,
        scope: ScopeKey,
        consumer: &str,
    ) -> Result<Option<ReadResult>, ErrorKind> {
        let positions = self.broker.committed_offsets.of_reader(scope, consumer).await?;
        let positions = positions.into_iter().filter(|(id, _)| id.topic == work.topic.id);
        let seen: BTreeMap<u32, Offset> = positions
            .map(|(id, position)| (id.index, Offset(position.offset)))
            .collect();
        // A new reader begins with the oldest message. So does a reader with a negative offset.
        let from = (0..).zip(work.partitions.clone()).map(|(at, index)| match start {
            Some(start) => Some(start[at]),
            None => seen.get(&index).copied().filter(|offset| *offset >= Offset(0)),
        });
        let scan = work.scan(from.collect());
        let scan = self.scanner.scan(scan, work.permissions.throttle).await?;

        let mut changes = Vec::new();
        for part in &scan.partitions {
            let was = seen.get(&part.partition).copied();
            if start.is_some() && part.start > part.end {
                let message = format!(
                    "the position {} does not exist yet; the last is {}",
                    part.start, part.end
                );
                return Err(ErrorKind::InvalidPosition(message));
            }
            let id = PartitionId::new(work.topic.id.0, part.partition);
            let committed = committed_offset_at(&self.broker, scan.next(part), Expiry::of_reader(consumer));
            // A named reader stores its position in an empty partition too, or it would not learn what lapses there. In
            // a Kafka group, that offset would override `auto.offset.reset`.
            let is_first_read = was.is_none() && group_of_reader(consumer).is_none();
            if start.is_some() {
                changes.push(ReaderChange::Set(id, committed));
            } else if scan.next(part) != part.start || is_first_read {
                changes.push(ReaderChange::SetIf(id, was, committed));
            }
        }
        changes.extend(
            (!changes.is_empty()).then_some(ReaderChange::ChargeTo(work.permissions.access.account().for_readers())),
        );
        match with_commit_timeout(
            &self.broker,
            self.broker.committed_offsets.change(scope, consumer, changes),
        )
        .await?
        {
            Ok(()) => Ok(Some(work.finish(scan, consumer))),
            Err(OffsetStoreError::Conflict) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

impl TopicRead<'_> {
    /// Creates the scan for this READ. `start` has the first offset in each partition, or `None` for the oldest.
    fn scan(&self, start: Vec<Option<Offset>>) -> Scan {
        let limit = self.read.max_messages().unwrap_or(DEFAULT_LIMIT);
        let filter = self.read.filter.as_ref();
        let mut scan = Scan::new(self.topic.clone(), self.partitions.clone().zip(start), self.budget);
        scan.filter = filter.map(|filter| MessageFilter::new(filter, self.topic));
        scan.memory = self.permissions.memory.clone();
        if let Some(until) = &self.read.until {
            for part in &mut scan.partitions {
                part.ceiling = until
                    .get(part.partition as usize)
                    .copied()
                    .unwrap_or_default()
                    .next_offset();
            }
        }
        scan.newest = self.read.last.is_some();
        scan.limit = usize::try_from(limit).unwrap_or(usize::MAX);
        scan
    }

    /// The statement that reads what a partial scan has left out. It ends where the partitions ended for this scan, so
    /// a series of such statements ends even if the topic grows.
    fn rest(&self, scan: &Scan) -> Statement {
        let mut after = vec![MessagePosition(0); self.partitions.end as usize];
        let mut until = after.clone();
        for part in &scan.partitions {
            let mut unread = scan.unread(part);
            if scan.newest {
                // Only the page that reaches the removed messages reports them.
                unread.start -= part.removed;
            }
            after[part.partition as usize] = MessagePosition::before(unread.start);
            until[part.partition as usize] = MessagePosition::before(unread.end);
        }
        let missing = scan.missing() as u64;
        Statement::Read(Read {
            topic: TopicName {
                database: Some((self.topic.namespace_name.clone(), self.topic.database_name.clone())),
                name: self.topic.name.clone(),
            },
            partition: self.read.partition,
            consumer: None,
            start: Some(ReadStart::AfterEach(after)),
            until: Some(until),
            topic_id: Some(self.topic.id.0),
            last: scan.newest.then_some(missing),
            filter: self.read.filter.clone(),
            wait: None,
            limit: (!scan.newest).then_some(missing),
        })
    }

    /// The notes about positions of `reader` that the topic does not have.
    fn position_notes(&self, scan: &Scan, reader: &str) -> Vec<Note> {
        // With LAST, the removed messages matter only if the stored ones were too few.
        let needs_oldest = !scan.newest || scan.missing() > 0 && scan.why_partial().is_none();
        let note = |part: &PartitionScan| {
            if part.start > part.end && self.read.until.is_none() {
                return Some(Note::BeyondEnd {
                    consumer: reader.to_owned(),
                    partition: part.partition,
                    position: MessagePosition::before(part.start),
                    last: MessagePosition::before(part.end),
                });
            }
            (part.removed > 0 && needs_oldest).then(|| Note::Lapsed {
                consumer: reader.to_owned(),
                partition: part.partition,
                passed_over: part.removed.unsigned_abs(),
            })
        };
        scan.partitions.iter().filter_map(note).collect()
    }

    fn finish(&self, scan: Scan, reader: &str) -> ReadResult {
        let mut notes = self.position_notes(&scan, reader);
        let mut next = match &self.read.start {
            Some(ReadStart::AfterEach(positions)) => positions.clone(),
            _ => Vec::new(),
        };
        next.resize(self.topic.partitions.len(), MessagePosition(0));
        for part in &scan.partitions {
            next[part.partition as usize] = MessagePosition::before(scan.next(part));
        }
        let mut note_bytes = notes.len() * NOTE_BYTES;
        if let Some(cut) = scan.why_partial() {
            let rest = self.read.consumer.is_none().then(|| self.rest(&scan).to_string());
            note_bytes += rest.as_ref().map_or(0, String::len);
            notes.push(Note::Unfinished {
                cut,
                rest,
                newest: scan.newest,
            });
        } else if self.read.max_messages().is_none() && scan.missing() == 0 && scan.has_unread() {
            notes.push(Note::Limited);
        }
        let several = self.read.partition.is_none() && self.topic.partitions.len() > 1;
        let (messages, mut budget) = scan.into_messages();
        budget.left = budget.left.saturating_sub(note_bytes);
        let too_large = messages.iter().filter(|message| message.value.is_none());
        notes.extend(too_large.map(|message| Note::TooLarge {
            partition: message.partition,
            position: MessagePosition::of(message.offset),
        }));
        let records = messages.into_iter().map(|message| {
            let partition = several.then_some(message.partition);
            let value = message.value.unwrap_or(Value::None);
            let mut record = ResultRecord::message(self.topic, partition, message.offset, message.appended_ms, value);
            record.is_kafka = message.is_kafka;
            record
        });
        let records = records.collect();
        let topic_id = Some(self.topic.id.0);
        (
            Outcome::Records {
                records,
                next,
                topic_id,
                notes,
            },
            budget,
        )
    }
}
