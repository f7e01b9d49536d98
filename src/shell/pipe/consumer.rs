//! The work of `tessaridb consume`: read batches, write their records, and only then commit their offsets.

use super::client::{Repeat, Response, StatementClient, WAIT, malformed};
use super::decode::Lines;
use super::output::LineOutput;
use super::start::{StartOffset, last_records};
use super::{ConsumeArgs, report};
use crate::admin::statement_name;
use crate::remote::AttemptError;
use bytes::Bytes;
use ql::ast::{self, ConsumeStep, OffsetMove, PointInTime};
use record::{BatchDecodeError, BatchLimits, RecordReader, batch_crc, split_batches};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};
use terminal::shell_word;
use uuid::Uuid;

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How often unchanged offsets are committed. Such a commit fails if the group has got members meanwhile.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The least time that an empty read takes. A node does not wait for records while it stops, or for a large statement.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// The most partitions in a request while records keep coming. A response has only a part of them.
const REQUEST_PARTITIONS: usize = 128;

#[derive(Debug, thiserror::Error)]
pub(super) enum ConsumeError {
    #[error(transparent)]
    Store(#[from] AttemptError),
    #[error("can't write to standard output: {0}")]
    Output(#[from] std::io::Error),
    #[error("can't decode a batch: {0}")]
    Decode(#[from] BatchDecodeError),
    #[error("the batch at offset {offset} of partition {partition} has a wrong checksum")]
    Checksum { partition: u32, offset: i64 },
    #[error("--since is in the future by the store's clock; give an earlier time")]
    FutureStart,
    #[error("the offset {offset} does not exist yet: the highest end offset is {end}")]
    BeyondEnd { offset: i64, end: i64 },
    #[error("--since is later than --until; swap them. A duration such as 2h means that long ago")]
    ReversedTimes,
    #[error("the output is incomplete, because records were deleted before they were read")]
    Overtaken,
    #[error("the group has no offsets, but another one with its id reads this topic; write --group {} to continue that \
             group, or --group {} to begin a new one", shell_word(.existing), shell_word(.new))]
    AmbiguousGroup { existing: String, new: String },
    #[error("can't decode {0}")]
    Schema(String),
    #[error("interrupted")]
    Interrupted,
}

type Result<T> = std::result::Result<T, ConsumeError>;

/// The result of READ OFFSETS.
#[derive(Deserialize)]
struct TopicOffsets {
    id: Uuid,
    each: Vec<OffsetRow>,
}

#[derive(Deserialize)]
struct OffsetRow {
    partition: u32,
    start: i64,
    end: i64,
    committed: Option<i64>,
    since: Option<i64>,
}

/// The result of READ BATCHES.
#[derive(Deserialize)]
struct TopicBatches {
    partitions: u32,
    each: Vec<BatchRow>,
}

#[derive(Deserialize)]
struct BatchRow {
    partition: u32,
    from: i64,
    /// The first offset that the partition has had since its range was last given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first: Option<i64>,
    /// The number of a part of the response.
    batches: usize,
}

/// Reports the partitions that do not have the `offset` of `--offset`. Fails if it is beyond the end of all.
fn check_offset(offset: i64, rows: &[OffsetRow]) -> Result<()> {
    let end = rows.iter().map(|row| row.end).max().unwrap_or(0);
    if offset > end {
        return Err(ConsumeError::BeyondEnd { offset, end });
    }
    for OffsetRow {
        partition, start, end, ..
    } in rows
    {
        if offset < *start {
            report(&format!(
                "partition {partition} begins at offset {start}; its older records were deleted"
            ));
        } else if offset > *end {
            report(&format!(
                "partition {partition} ends at offset {end}, and is read from there"
            ));
        }
    }
    Ok(())
}

/// The progress in one partition.
#[derive(Clone, Copy)]
struct ConsumeCursor {
    /// The offset after the records that were written out.
    next: i64,
    /// The offset at which to stop, or `i64::MAX` for no end.
    end: i64,
    committed: Option<i64>,
}

impl ConsumeCursor {
    const NEW_PARTITION: Self = Self {
        next: 0,
        end: i64::MAX,
        committed: None,
    };

    /// A partition without an end is never done, even if the group has committed the greatest offset.
    fn is_done(&self) -> bool {
        self.next >= self.end && self.end != i64::MAX
    }
}

pub(super) struct Consumer<'c> {
    flags: &'c ConsumeArgs,
    client: &'c mut StatementClient,
    output: LineOutput,
    topic: ast::TopicName,
    topic_id: Option<Uuid>,
    cursors: BTreeMap<u32, ConsumeCursor>,
    /// The partitions that are not done. The one that has waited longest is first.
    queue: VecDeque<u32>,
    /// Whether the last response had no records. The next request then waits in all partitions.
    is_idle: bool,
    /// The time of `--until`, while it is in the future.
    until: Option<PointInTime>,
    /// How many more records may be printed.
    left: u64,
    has_uncommitted: bool,
    was_overtaken: bool,
}

impl<'c> Consumer<'c> {
    /// Finds where to begin and where to stop.
    pub(super) fn start(flags: &'c ConsumeArgs, client: &'c mut StatementClient) -> Result<Self> {
        if flags.has_reversed_times() {
            return Err(ConsumeError::ReversedTimes);
        }
        let topic = client.topic(&flags.topic)?;
        let mut consumer = Self {
            flags,
            output: LineOutput::open(flags, Lines::new(&flags.decode, &topic, client)?)?,
            topic,
            client,
            queue: VecDeque::new(),
            is_idle: false,
            topic_id: None,
            cursors: BTreeMap::new(),
            until: flags.until,
            left: flags.count.unwrap_or(u64::MAX),
            has_uncommitted: true,
            was_overtaken: false,
        };
        let rows = consumer.offsets(flags.since)?;
        if let Some(StartOffset::At(offset)) = flags.offset {
            check_offset(offset, &rows)?;
        }
        for row in rows {
            let next = match (flags.since, flags.offset) {
                (Some(_), _) => row.since.ok_or(ConsumeError::FutureStart)?,
                (_, Some(offset)) => offset.resolve(&(row.start..row.end)),
                _ if flags.begins_at_end() => row.end,
                _ => row.committed.unwrap_or(row.start),
            };
            // An offset beyond the end is read all the same, so that the node reports it.
            let has_end = flags.until_end && (next <= row.end || row.committed.is_none());
            let end = if has_end { row.end } else { i64::MAX };
            consumer.cursors.insert(
                row.partition,
                ConsumeCursor {
                    next,
                    end,
                    committed: row.committed,
                },
            );
        }
        if let Some(count) = flags.last {
            let found = last_records(consumer.client, &consumer.topic, flags.partition, count)?;
            for (partition, cursor) in &mut consumer.cursors {
                let offsets = found.get(partition).cloned().unwrap_or_default();
                (cursor.next, cursor.end) = (offsets.start, offsets.end);
            }
        }
        if flags.from_beginning && consumer.cursors.values().any(|cursor| cursor.committed.is_some()) {
            report("the group continues at its offsets; to begin again, run `tessaridb group reset`");
        }
        consumer.resolve_until()?;
        let unfinished = consumer.cursors.iter().filter(|(_, cursor)| !cursor.is_done());
        consumer.queue = unfinished.map(|(index, _)| *index).collect();
        Ok(consumer)
    }

    pub(super) fn run(mut self) -> Result<()> {
        let mut committed_at = Instant::now();
        while !self.is_done() && !self.client.stop.is_set() {
            match self.read() {
                Err(ConsumeError::Store(_)) if self.client.stop.is_set() => break,
                result => result?,
            }
            self.has_uncommitted |= committed_at.elapsed() >= REFRESH_INTERVAL;
            if self.has_uncommitted && committed_at.elapsed() >= COMMIT_INTERVAL {
                self.commit()?;
                committed_at = Instant::now();
            }
        }
        self.commit()?;
        if self.was_overtaken {
            return Err(ConsumeError::Overtaken);
        }
        if self.flags.is_bounded() && !self.is_done() {
            return Err(ConsumeError::Interrupted);
        }
        Ok(())
    }

    /// The group's name in a statement.
    fn group(&self) -> Option<String> {
        self.flags.group.as_deref().map(statement_name)
    }

    fn is_done(&self) -> bool {
        self.left == 0 || self.queue.is_empty()
    }

    fn send(&mut self, step: ConsumeStep) -> Result<Response> {
        let repeat = match step {
            ConsumeStep::Batches { .. } => Repeat::UntilStopped,
            _ => Repeat::UnlessRefused,
        };
        let statement = ast::Consume {
            topic: self.topic.clone(),
            id: self.topic_id,
            step,
        };
        match self.client.run(&statement.to_string(), &[], repeat) {
            Err(AttemptError::Refused(ref details)) if let [existing, new] = &details.groups[..] => {
                Err(ConsumeError::AmbiguousGroup {
                    existing: existing.clone(),
                    new: new.clone(),
                })
            }
            response => Ok(response?),
        }
    }

    fn offsets(&mut self, since: Option<PointInTime>) -> Result<Vec<OffsetRow>> {
        let partition = self.flags.partition;
        let group = self.group();
        let offsets: TopicOffsets = self
            .send(ConsumeStep::Offsets {
                partition,
                group,
                since,
            })?
            .value()?;
        self.topic_id = Some(offsets.id);
        Ok(offsets.each)
    }

    /// Turns the time of `--until` into offsets, once it has passed.
    fn resolve_until(&mut self) -> Result<()> {
        if self.until.is_none() {
            return Ok(());
        }
        let rows = self.offsets(self.until)?;
        self.add_partitions(rows.len() as u32);
        for row in rows {
            if let Some((cursor, end)) = self.cursors.get_mut(&row.partition).zip(row.since) {
                cursor.end = cursor.end.min(end);
                self.until = None;
            }
        }
        Ok(())
    }

    /// Reads new partitions, too, unless all their records are beyond the end of the command.
    fn add_partitions(&mut self, count: u32) {
        let has_end =
            self.flags.until_end || self.flags.last.is_some() || (self.flags.until.is_some() && self.until.is_none());
        if self.flags.partition.is_none() && !has_end {
            let added = self.cursors.len() as u32..count;
            self.queue.extend(added.clone());
            self.cursors
                .extend(added.map(|partition| (partition, ConsumeCursor::NEW_PARTITION)));
        }
    }

    /// Writes out the records of one response.
    fn read(&mut self) -> Result<()> {
        let count = if self.is_idle { usize::MAX } else { REQUEST_PARTITIONS };
        let requested = self.queue.iter().take(count);
        let offsets = Vec::from_iter(requested.map(|index| (*index, self.cursors[index].next)));
        let count = offsets.len();
        let waits = count == self.queue.len();
        let begun = Instant::now();
        let response = self.send(ConsumeStep::Batches {
            offsets,
            max_bytes: Some(self.client.window),
            wait: waits.then_some(WAIT),
        })?;
        let result: TopicBatches = response.value()?;
        let had_until = self.until.is_some();
        self.add_partitions(result.partitions);
        // The time may have passed during the read.
        self.resolve_until()?;
        for row in &result.each {
            if self.left > 0 {
                self.write(row, response.parts.get(row.batches).ok_or_else(malformed)?)?;
            }
        }
        self.rotate(count, &result.each);
        if had_until {
            self.queue.retain(|index| !self.cursors[index].is_done());
        }
        if self.is_idle && waits {
            std::thread::sleep(IDLE_INTERVAL.saturating_sub(begun.elapsed()));
        }
        self.output.flush(self.client)
    }

    /// Reorders the first `count` partitions of the queue after a response. One that was passed over keeps its place,
    /// unless all were.
    fn rotate(&mut self, count: usize, rows: &[BatchRow]) {
        self.is_idle = rows.is_empty();
        let served = BTreeSet::from_iter(rows.iter().map(|row| row.partition));
        let requested = self.queue.drain(..count);
        let (mut moved, kept): (Vec<_>, Vec<_>) =
            requested.partition(|index| rows.is_empty() || served.contains(index));
        kept.into_iter().rev().for_each(|index| self.queue.push_front(index));
        moved.retain(|index| !self.cursors[index].is_done());
        self.queue.extend(moved);
    }

    fn write(&mut self, row: &BatchRow, batches: &Bytes) -> Result<()> {
        let partition = row.partition;
        let cursor = self.cursors.get_mut(&partition).ok_or_else(malformed)?;
        self.has_uncommitted = true;
        if let Some(first) = row.first.filter(|first| *first <= cursor.end) {
            cursor.next = cursor.next.max(first);
        }
        let from = row.from.min(cursor.end);
        if from > cursor.next {
            report(&format!(
                "offsets {} to {} of partition {partition} were deleted before they were read",
                cursor.next,
                from - 1
            ));
            self.was_overtaken = true;
            cursor.next = from;
        }
        for batch in split_batches(batches.clone()) {
            let (header, batch) = batch.map_err(BatchDecodeError::from)?;
            let offset = header.base_offset.0;
            if header.crc != batch_crc(&batch) {
                return Err(ConsumeError::Checksum { partition, offset });
            }
            let mut records = RecordReader::new(&batch, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES)?;
            while let Some(record) = records.next()? {
                if self.left == 0 || self.client.stop.is_set() {
                    return Ok(());
                }
                if (cursor.next..cursor.end).contains(&record.offset.0) && !header.is_control() {
                    self.output.write(self.client, partition, &record)?;
                    self.left -= 1;
                    cursor.next = record.offset.0 + 1;
                }
            }
            // A batch may end with offsets whose records are gone, for example after compaction.
            cursor.next = cursor.next.max(cursor.end.min(offset + header.offset_count()));
        }
        Ok(())
    }

    /// Commits the cursors. The output must have been flushed.
    fn commit(&mut self) -> Result<()> {
        let Some(group) = self.group().filter(|_| self.has_uncommitted) else {
            return Ok(());
        };
        self.output.sync()?;
        // Include the partitions without new records, so that the next run learns what was deleted there.
        let moves = self
            .cursors
            .iter()
            .map(|(&partition, cursor)| OffsetMove {
                partition,
                from: cursor.committed,
                to: cursor.next,
            })
            .collect();
        match self.send(ConsumeStep::Commit { group, moves }) {
            Ok(_) => {}
            // A repeated commit is refused if its first attempt has succeeded.
            Err(ConsumeError::Store(AttemptError::Refused(_)))
                if self.client.had_unknown_outcome && self.is_committed()? => {}
            Err(error) => return Err(error),
        }
        for cursor in self.cursors.values_mut() {
            cursor.committed = Some(cursor.next);
        }
        self.has_uncommitted = false;
        Ok(())
    }

    fn is_committed(&mut self) -> Result<bool> {
        let rows = self.offsets(None)?;
        Ok(rows
            .iter()
            .all(|row| row.committed == self.cursors.get(&row.partition).map(|cursor| cursor.next)))
    }
}
