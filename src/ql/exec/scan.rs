//! Finds the messages of a response in the partitions of a topic.
//!
//! Messages are ranked by the time of their append: the oldest first or, with LAST, the newest first. Partitions are
//! read in rounds, with one request to each leader, until no unread message can rank before the last one found.
//!
//! ```text
//!   time of each partition's next message --> read the best partitions --> decode, filter, rank --> answer
//!                                               ^                                      |
//!                                               +-- an unread message may rank better -+
//! ```

use super::super::error::ErrorKind;
use super::super::value::Value;
use super::ResultBudget;
use super::message::memory;
use super::message::{MessageFilter, record_value, size};
use broker::{AccessError, BatchQuery, BatchRun, OffsetQuery, OffsetQueryResult, PartitionQuery, Queries};
use cluster::catalog::Topic;
use connections::ResponseReservation;
use partition_log::Offset;
use record::{BatchDecodeError, BatchLimits, RecordReader};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Bytes to read of each partition in the first round. Each further round reads four times as much.
const FIRST_ROUND_BYTES: usize = 32 << 10;
/// Maximum bytes of a round, unless the batches are larger.
const ROUND_BYTES: usize = 4 << 20;
/// Maximum number of partitions of a round.
const ROUND_PARTITIONS: usize = 64;

/// Approximate memory of a partition during a scan.
const PARTITION_BYTES: usize = 256;
/// Maximum size of the batches that a search looks at.
const SEARCH_BYTES: usize = 64 * 1024 * 1024;

/// Maximum duration of a search.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// Maximum number of searches that read and decode batches at the same time, which takes threads and memory. Further
/// ones take turns with them.
pub(super) const MAX_SEARCHES: usize = 8;

/// Append time, partition and offset of a message. To rank the newest first, the bits of all three are inverted.
type Rank = [i64; 3];

/// The messages to find.
pub(super) struct Scan {
    pub(super) topic: Arc<Topic>,
    pub(super) filter: Option<MessageFilter>,
    /// Find the newest messages instead of the oldest ones.
    pub(super) newest: bool,
    /// Maximum number of messages.
    pub(super) limit: usize,
    pub(super) budget: ResultBudget,
    /// Holds the memory of the batches that were read, and of the messages found.
    pub(super) memory: Arc<ResponseReservation>,
    /// The partitions to read.
    pub(super) partitions: Vec<PartitionScan>,
    found: BTreeMap<Rank, FoundMessage>,
    /// Size of the found messages.
    bytes: usize,
    /// The best rank for which there was no room.
    cut: Option<Rank>,
    /// When a search ends, unless it has not read anything yet.
    until: Option<Instant>,
    /// The search took too long.
    pub(super) is_unfinished: bool,
}

/// The read of one partition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartitionScan {
    pub(super) partition: u32,
    /// The first message wanted.
    pub(super) start: Offset,
    /// The end of the partition.
    pub(super) end: Offset,
    /// Number of messages that retention removed before they were read.
    pub(super) removed: u64,
    /// The next message to look at. For the newest messages, the one before it.
    at: Offset,
    /// The first stored message that is wanted.
    floor: Offset,
    /// The first message that was found, but had no room.
    dropped: Option<Offset>,
    /// No unread message has a lower first part of its rank.
    edge: i64,
    is_done: bool,
}

/// A message that was found.
pub(super) struct FoundMessage {
    pub(super) partition: u32,
    pub(super) offset: Offset,
    pub(super) appended_ms: i64,
    pub(super) value: Value,
    size: usize,
    memory: usize,
    /// The index of its partition.
    place: usize,
}

impl Scan {
    /// A scan of partitions from these offsets on, for the oldest messages.
    pub(super) fn new(topic: Arc<Topic>, starts: impl Iterator<Item = (u32, Offset)>, budget: ResultBudget) -> Self {
        let partition = |(partition, start)| PartitionScan {
            partition,
            start,
            ..PartitionScan::default()
        };
        Self {
            topic,
            filter: None,
            newest: false,
            limit: usize::MAX,
            budget,
            memory: Arc::default(),
            partitions: starts.map(partition).collect(),
            found: BTreeMap::new(),
            bytes: 0,
            cut: None,
            until: None,
            is_unfinished: false,
        }
    }

    /// The messages in the order of their appends, and the remaining budget.
    pub(super) fn into_messages(self) -> (Vec<FoundMessage>, ResultBudget) {
        let mut messages: Vec<FoundMessage> = self.found.into_values().collect();
        if self.newest {
            messages.reverse();
        }
        let left = self.budget.left.saturating_sub(self.bytes);
        (messages, ResultBudget { left, ..self.budget })
    }

    /// Where a read of a partition continues after this one.
    pub(super) fn next(&self, part: &PartitionScan) -> Offset {
        if self.newest {
            part.end
        } else {
            part.dropped.map_or(part.at, |dropped| dropped.min(part.at))
        }
    }

    fn is_over(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() >= until)
    }

    /// A part of a rank.
    fn ranked(&self, value: i64) -> i64 {
        if self.newest { !value } else { value }
    }

    /// Whether a message of this rank belongs to the response, as far as known.
    fn admits(&self, rank: Rank) -> bool {
        let last = self.found.last_key_value().map(|(last, _)| *last);
        let has_capacity = self.found.len() < self.limit || last.is_some_and(|last| rank < last);
        has_capacity && self.cut.is_none_or(|cut| rank < cut)
    }

    /// Begins with the partitions' offsets, and the append times of their first or last messages.
    fn begin(&mut self, edges: Vec<Result<OffsetQueryResult, AccessError>>) -> Result<(), ErrorKind> {
        for (place, edge) in edges.into_iter().enumerate() {
            let OffsetQueryResult { offsets, found } = edge?;
            let first = offsets.log_start;
            let end = offsets.high_watermark;
            let edge = found
                .and_then(|found| found.timestamp)
                .map_or(i64::MIN, |append_ms| self.ranked(append_ms));
            let part = &mut self.partitions[place];
            part.removed = (first - part.start).max(0).unsigned_abs();
            part.end = end;
            part.edge = edge;
            part.floor = part.start.max(first).min(end);
            part.at = if self.newest { end } else { part.floor };
            part.is_done = part.floor >= end;
        }
        Ok(())
    }

    /// Whether the partition's next message may belong to the response.
    fn may_rank(&self, part: &PartitionScan) -> bool {
        let next = if self.newest { part.at - 1 } else { part.at };
        let rank = [part.edge, self.ranked(part.partition.into()), self.ranked(next.0)];
        !part.is_done && self.admits(rank)
    }

    /// The partitions whose next message may belong to the response, the best first.
    fn wanted(&self) -> Vec<usize> {
        let may_rank = |place: &usize| self.may_rank(&self.partitions[*place]);
        let mut wanted: Vec<usize> = (0..self.partitions.len()).filter(may_rank).collect();
        wanted.sort_by_key(|place| self.partitions[*place].edge);
        // Without conditions, each partition contributes a message, so no more are needed.
        let needed = if self.filter.is_some() { usize::MAX } else { self.limit };
        wanted.truncate(needed.min(ROUND_PARTITIONS));
        wanted
    }

    /// Takes the messages of a read.
    fn take(&mut self, place: usize, mut run: BatchRun) -> Result<(), ErrorKind> {
        let newest = self.newest;
        let part = &mut self.partitions[place];
        if !newest && run.from > part.at {
            part.removed += (run.from - part.at).unsigned_abs();
            part.at = run.from;
        }
        let begun = part.at;
        let wanted = if newest {
            part.floor..part.at
        } else {
            part.at..Offset::MAX
        };
        if newest {
            run.batches.reverse();
        }
        for (n, batch) in run.batches.iter().enumerate() {
            // Decompressed, small batches can be large.
            if (n > 0 && self.is_over()) || !self.take_batch(place, batch.append_ms, &batch.bytes, &wanted)? {
                return Ok(());
            }
        }
        let part = &mut self.partitions[place];
        if newest {
            part.at = part.at.min(run.from);
            part.is_done = part.at <= part.floor.max(run.offsets.log_start);
        } else {
            part.is_done = part.at >= run.offsets.high_watermark;
        }
        if part.at == begun && !run.batches.is_empty() {
            // Reading on from here would never end.
            return Err(ErrorKind::Internal(format!(
                "{} holds nothing readable at position {begun}",
                self.topic.name
            )));
        }
        Ok(())
    }

    /// Takes the messages of a batch that lie in `wanted`. False if none behind it belongs to the response.
    fn take_batch(
        &mut self,
        place: usize,
        append_ms: i64,
        batch: &[u8],
        wanted: &Range<Offset>,
    ) -> Result<bool, ErrorKind> {
        let unreadable = |error: BatchDecodeError| ErrorKind::Internal(format!("can't read a stored batch: {error}"));
        let mut records = RecordReader::new(batch, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES).map_err(unreadable)?;
        let header = *records.header();
        // A partition keeps its order, even if a clock was set back.
        let mut edge = self.partitions[place].edge;
        // An empty batch stands for a gap, and may have no time.
        if header.record_count > 0 {
            edge = edge.max(self.ranked(append_ms));
        }
        self.partitions[place].edge = edge;
        let partition = self.partitions[place].partition;
        if self.newest && self.filter.is_none() {
            if !self.may_rank(&self.partitions[place]) {
                return Ok(false);
            }
            // Only the last `limit` wanted records can belong to the response. Count records: offsets may have gaps.
            let beyond = (header.base_offset + header.offset_count() - wanted.end).max(0);
            let surplus = (i64::from(header.record_count) - beyond).saturating_sub_unsigned(self.limit as u64);
            for _ in 0..surplus {
                records.next().map_err(unreadable)?;
            }
        }
        while let Some(record) = records.next().map_err(unreadable)? {
            if !wanted.contains(&record.offset) {
                continue;
            }
            let rank = [edge, self.ranked(partition.into()), self.ranked(record.offset.0)];
            if !self.admits(rank) {
                if self.newest {
                    continue;
                }
                // Skip a gap before the record, so that `may_rank` sees the same rank.
                self.partitions[place].at = record.offset;
                return Ok(false);
            }
            if self
                .filter
                .as_ref()
                .is_none_or(|filter| filter.matches(&record, &header))
            {
                let memory = memory(&record, &header);
                self.memory.try_reserve(memory)?;
                let message = FoundMessage {
                    memory,
                    partition,
                    offset: record.offset,
                    appended_ms: append_ms,
                    size: size(&record),
                    value: record_value(&record, &header),
                    place,
                };
                self.add(rank, message);
            }
            if !self.newest {
                self.partitions[place].at = record.offset + 1;
            }
        }
        let part = &mut self.partitions[place];
        part.at = if self.newest {
            part.at.min(header.base_offset)
        } else {
            part.at.max(header.base_offset + header.offset_count())
        };
        Ok(true)
    }

    /// Adds a message. Those with the worst ranks make room for it. The best message of a script's response is returned
    /// whatever its size.
    fn add(&mut self, rank: Rank, message: FoundMessage) {
        self.bytes += message.size;
        self.found.insert(rank, message);
        let is_first = self.budget.left == self.budget.size;
        while self.found.len() > self.limit || (self.bytes > self.budget.left && !(is_first && self.found.len() == 1)) {
            let Some((rank, message)) = self.found.pop_last() else {
                return;
            };
            self.bytes -= message.size;
            self.memory.release(message.memory);
            self.cut = Some(rank);
            let part = &mut self.partitions[message.place];
            part.dropped = Some(part.dropped.map_or(message.offset, |first| first.min(message.offset)));
        }
    }
}

/// Runs scans, and limits those with a filter.
pub(super) struct Scanner {
    queries: Queries,
    pub(super) search_bytes: usize,
    pub(super) search_time: Duration,
    /// Turns of searches.
    pub(super) searches: Semaphore,
}

impl Scanner {
    pub(super) fn new(queries: Queries) -> Self {
        Self {
            queries,
            search_bytes: SEARCH_BYTES,
            search_time: SEARCH_TIME,
            searches: Semaphore::new(MAX_SEARCHES),
        }
    }

    /// Runs a scan.
    pub(super) async fn scan(&self, mut scan: Scan) -> Result<Scan, ErrorKind> {
        let partition_memory = scan.partitions.len() * PARTITION_BYTES;
        scan.memory.reserve(partition_memory).await?;
        scan.until = scan.filter.as_ref().map(|_| Instant::now() + self.search_time);
        let edge = |part: &PartitionScan| {
            let offset = if scan.newest { Offset::MAX } else { part.start };
            PartitionQuery::new(&scan.topic, part.partition, OffsetQuery::AppendTime(offset))
        };
        let edges = scan.partitions.iter().map(edge).collect();
        let edges = self.queries.query_offsets(edges).await;
        scan.begin(edges)?;
        let mut part_bytes = FIRST_ROUND_BYTES;
        let mut bytes = 0;
        loop {
            let wanted = scan.wanted();
            if wanted.is_empty() {
                break;
            }
            // Each search reads something, so that repeated ones reach the end.
            if scan.filter.is_some() && bytes > 0 && (bytes >= self.search_bytes || scan.is_over()) {
                scan.is_unfinished = true;
                break;
            }
            let reserved = scan.memory.bytes();
            scan.memory.reserve(ROUND_BYTES.min(wanted.len() * part_bytes)).await?;
            // The semaphore is never closed.
            let _permit = match scan.filter {
                Some(_) => self.searches.acquire().await.ok(),
                None => None,
            };
            let query = |place: &usize| BatchQuery {
                topic: scan.topic.clone(),
                index: scan.partitions[*place].partition,
                offset: scan.partitions[*place].at,
                max_bytes: part_bytes.min(ROUND_BYTES / wanted.len()),
                backwards: scan.newest,
            };
            let queries = wanted.iter().map(query).collect();
            let runs = self.queries.read_batch_runs(queries).await;
            let batches = runs.iter().flatten().flat_map(|run| &run.batches);
            let read: usize = batches.map(|batch| batch.bytes.len()).sum();
            scan.memory.try_resize(reserved + read)?;
            bytes += read;
            part_bytes = ROUND_BYTES.min(part_bytes * 4);
            // Decompressing and decoding take long.
            let work = move || {
                for (n, (place, run)) in wanted.into_iter().zip(runs).enumerate() {
                    if n > 0 && scan.is_over() {
                        break;
                    }
                    scan.take(place, run?)?;
                }
                Ok::<_, ErrorKind>(scan)
            };
            let done = storage::threads::blocking(work).await;
            scan = done.map_err(|error| ErrorKind::Internal(format!("the read failed: {error}")))??;
            scan.memory.release(read);
        }
        scan.memory.release(partition_memory);
        if scan.found.is_empty() && scan.cut.is_some() {
            return Err(ErrorKind::ResponseTooLarge(scan.budget.size));
        }
        Ok(scan)
    }
}
