//! Finds the messages of a response in the partitions of a topic.
//!
//! Messages are ranked by the time of their append: the oldest first or, with LAST, the newest first. Partitions are
//! read in rounds, with one request to each leader, until no unread message can rank before the last one found.
//!
//! ```text
//!   time of each partition's next message --> read the best partitions --> decode, filter, rank --> result
//!                                               ^                                      |
//!                                               +-- an unread message may rank better -+
//! ```

mod partial;

use super::super::error::ErrorKind;
use super::super::value::Value;
use super::message::memory;
use super::message::{MAX_MESSAGE_MEMORY, MessageFilter, record_value, size};
use super::quotas::Throttle;
use super::{OBJECT_BYTES, ResultBudget};
use broker::{AccessError, BatchQuery, BatchRun, OffsetQuery, OffsetQueryResult, PartitionQuery, Queries};
use cluster::catalog::Topic;
use connections::{NoMemory, ResponseReservation};
use partition_log::Offset;
use record::{BatchDecodeError, BatchLimits, RecordReader};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// How many bytes a scan reads from each partition in its first round of reads. Each further round reads four times as
/// much as the one before.
const FIRST_ROUND_BYTES: usize = 32 << 10;
/// A scan reads in rounds. One round reads at most this many bytes from all partitions together, unless single batches
/// are larger.
const ROUND_BYTES: usize = 4 << 20;
/// A scan reads in rounds. This is the maximum number of partitions that it reads in one round.
const ROUND_PARTITIONS: usize = 64;

/// The approximate memory that a scan needs to track one partition, in bytes.
const PARTITION_BYTES: usize = 256;
/// A search (a READ with WHERE) stops once it has read this many bytes of batches.
const SEARCH_BYTES: usize = 64 * 1024 * 1024;

/// A search (a READ with WHERE) stops after this time, and returns what it has found.
const SEARCH_TIME: Duration = Duration::from_secs(2);

/// Maximum number of searches (READs with WHERE) that read and decode batches at the same time, which takes threads and
/// memory. Further searches wait for a permit before each round of reads.
pub(super) const MAX_SEARCHES: usize = 8;

/// How many scans may load batches at the same time from topics that accept larger batches than the default.
const MAX_LARGE_LOADS: usize = 8;

/// The sort key of a message: its append time, partition and offset. To sort the newest first, the bits of all three
/// are inverted.
type Rank = [i64; 3];

/// The parameters and the progress of one scan for messages.
pub(super) struct Scan {
    pub(super) topic: Arc<Topic>,
    pub(super) filter: Option<MessageFilter>,
    /// Find the newest messages instead of the oldest ones.
    pub(super) newest: bool,
    /// Maximum number of messages.
    pub(super) limit: usize,
    pub(super) budget: ResultBudget,
    /// The memory reservation that pays for the batches that were read and for the messages that were found.
    pub(super) memory: Arc<ResponseReservation>,
    /// The partitions to read.
    pub(super) partitions: Vec<PartitionScan>,
    found: BTreeMap<Rank, FoundMessage>,
    /// The total size of the found messages in the response, in bytes.
    bytes: usize,
    /// The lowest sort key among the messages that were dropped because the response was full. Messages that sort after
    /// this key are dropped too, so that the result has no holes.
    cut: Option<Rank>,
    /// The deadline of a scan with a filter. The scan continues past the deadline until it has read something, so that
    /// it always makes progress.
    until: Option<Instant>,
    /// Whether a scan with a filter reached its limit of time or bytes before it had checked all messages.
    is_unfinished: bool,
}

/// The progress of a scan in one partition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PartitionScan {
    pub(super) partition: u32,
    /// The offset at which the caller wants the scan to begin.
    pub(super) start: Offset,
    /// The offset before which the caller wants the scan to end.
    pub(super) ceiling: Offset,
    /// The partition's high watermark when the scan began, or `ceiling` if that is lower.
    pub(super) end: Offset,
    /// Number of messages that retention removed before they were read.
    pub(super) removed: i64,
    /// Whether the caller wants the oldest message, whichever that is, and so can't miss one before it.
    wants_oldest: bool,
    /// The scan's cursor. A forward scan examines offset `at` next. A backward scan (newest first) examines `at - 1`
    /// next.
    at: Offset,
    /// The lowest offset to read: the offset at which the caller wants to begin, clamped to the offsets that are
    /// stored.
    floor: Offset,
    /// The offset of the first message, in the direction of the scan, that was examined but left to the next read.
    dropped: Option<Offset>,
    /// The highest sort key among the messages that were found.
    last_found: Option<Rank>,
    /// A lower bound on the append time in the sort keys of this partition's unread messages. The scan uses it to skip
    /// partitions that can't contribute to the response. As in `Rank`, the bits are inverted if the scan returns the
    /// newest messages first.
    edge: i64,
    is_done: bool,
}

/// A message that was found.
pub(super) struct FoundMessage {
    pub(super) partition: u32,
    pub(super) offset: Offset,
    pub(super) appended_ms: i64,
    /// `None` if the message is too large for any response.
    pub(super) value: Option<Value>,
    pub(super) is_kafka: bool,
    size: usize,
    memory: usize,
    /// The index of the message's partition in `Scan::partitions`.
    partition_index: usize,
}

impl Scan {
    /// Creates a scan that returns the oldest messages first. `starts` has each partition to read, with its first
    /// offset. `None` stands for the oldest message.
    pub(super) fn new(
        topic: Arc<Topic>,
        starts: impl Iterator<Item = (u32, Option<Offset>)>,
        budget: ResultBudget,
    ) -> Self {
        let partition = |(partition, start): (u32, Option<Offset>)| PartitionScan {
            partition,
            start: start.unwrap_or_default(),
            wants_oldest: start.is_none(),
            ceiling: Offset::MAX,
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

    /// Returns the found messages, oldest first, and how many more bytes the script's response may take.
    pub(super) fn into_messages(self) -> (Vec<FoundMessage>, ResultBudget) {
        let mut messages: Vec<FoundMessage> = self.found.into_values().collect();
        if self.newest {
            messages.reverse();
        }
        let left = self.budget.left.saturating_sub(self.bytes);
        (messages, ResultBudget { left, ..self.budget })
    }

    /// The offset in this partition at which a later READ should continue, once the client has received this scan's
    /// messages.
    pub(super) fn next(&self, part: &PartitionScan) -> Offset {
        if self.newest { part.end } else { self.unread(part).start }
    }

    fn is_over(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() >= until)
    }

    /// Converts a time, partition or offset for use in a sort key (`Rank`). Inverts the bits if the scan returns the
    /// newest messages first, which reverses the order.
    fn ranked(&self, value: i64) -> i64 {
        if self.newest { !value } else { value }
    }

    /// Whether a message with the sort key `rank` belongs in the response, given the messages found so far.
    fn admits(&self, rank: Rank) -> bool {
        let last = self.found.last_key_value().map(|(last, _)| *last);
        let has_capacity = self.found.len() < self.limit || last.is_some_and(|last| rank < last);
        has_capacity && self.cut.is_none_or(|cut| rank < cut)
    }

    /// Sets where the scan begins and ends in each partition. For each partition, `edges` has its log start, its high
    /// watermark, and the append time of the message at which the scan begins.
    fn begin(&mut self, edges: Vec<Result<OffsetQueryResult, AccessError>>) -> Result<(), ErrorKind> {
        for (index, edge) in edges.into_iter().enumerate() {
            let OffsetQueryResult { offsets, found } = edge?;
            let first = offsets.log_start;
            let end = offsets.high_watermark.min(self.partitions[index].ceiling);
            let edge = found
                .and_then(|found| found.timestamp)
                .map_or(i64::MIN, |append_ms| self.ranked(append_ms));
            let part = &mut self.partitions[index];
            if offsets.behind_gap(part.start) <= part.ceiling {
                part.start = offsets.behind_gap(part.start);
            }
            if !part.wants_oldest {
                part.removed = (first.min(end) - part.start).max(0);
            }
            part.end = end;
            part.edge = edge;
            part.floor = part.start.max(first).min(end);
            part.at = if self.newest { end } else { part.floor };
            part.is_done = part.floor >= end;
        }
        Ok(())
    }

    /// A lower bound on the sort keys of the partition's unread messages.
    fn next_rank(&self, part: &PartitionScan) -> Rank {
        let next = if self.newest { part.at - 1 } else { part.at };
        [part.edge, self.ranked(part.partition.into()), self.ranked(next.0)]
    }

    /// Whether the partition's next unread message may sort early enough to be included in the response.
    fn may_rank(&self, part: &PartitionScan) -> bool {
        let is_in_range = if self.newest {
            part.at > part.floor
        } else {
            part.at < part.ceiling
        };
        !part.is_done && is_in_range && self.admits(self.next_rank(part))
    }

    /// Selects the partitions to read next: those whose next message may belong in the response. Returns their indexes
    /// in `partitions`, in the sort order of those messages.
    fn wanted(&self) -> Vec<usize> {
        let may_rank = |index: &usize| self.may_rank(&self.partitions[*index]);
        let mut wanted: Vec<usize> = (0..self.partitions.len()).filter(may_rank).collect();
        wanted.sort_by_key(|index| self.next_rank(&self.partitions[*index]));
        // Without a filter, every partition that is read yields at least one message. So reading `limit` partitions is
        // enough to fill the response.
        let needed = if self.filter.is_some() { usize::MAX } else { self.limit };
        wanted.truncate(needed.min(ROUND_PARTITIONS));
        wanted
    }

    /// Adds the messages of the batches in `run` to the result. They were read from the partition at `index` in
    /// `partitions`.
    fn take(&mut self, index: usize, mut run: BatchRun) -> Result<(), ErrorKind> {
        let newest = self.newest;
        let part = &mut self.partitions[index];
        if !newest && run.from > part.at {
            let from = run.from.min(part.ceiling);
            if !part.wants_oldest || part.last_found.is_some() {
                part.removed += from - part.at;
            }
            part.at = from;
        } else if newest && !part.wants_oldest {
            let floor = run.offsets.log_start.min(part.at).max(part.floor);
            part.removed += floor - part.floor;
            part.floor = floor;
        }
        let begun = part.at;
        let wanted = if newest {
            part.floor..part.at
        } else {
            part.at..part.ceiling
        };
        if wanted.is_empty() {
            return Ok(());
        }
        if newest {
            run.batches.reverse();
        }
        for (n, batch) in run.batches.iter().enumerate() {
            // Check the deadline after each batch, because a small batch can be large once it is decompressed.
            if (n > 0 && self.is_over()) || !self.take_batch(index, batch.append_ms, &batch.bytes, &wanted)? {
                return Ok(());
            }
        }
        let part = &mut self.partitions[index];
        if newest {
            part.at = part.at.min(run.from);
            part.is_done = part.at <= part.floor.max(run.offsets.log_start);
        } else {
            part.is_done = part.at >= run.offsets.high_watermark;
        }
        if part.at == begun && !run.batches.is_empty() {
            // The read returned batches, but the partition's cursor has not moved. Fail, because the scan would
            // otherwise read the same batches forever.
            return Err(ErrorKind::Internal(format!(
                "{} holds nothing readable at position {begun}",
                self.topic.name
            )));
        }
        Ok(())
    }

    /// Adds those messages of `batch` to the scan's result whose offsets lie in `wanted`. Returns `false` if no further
    /// message of the partition can belong in the response.
    fn take_batch(
        &mut self,
        index: usize,
        append_ms: i64,
        batch: &[u8],
        wanted: &Range<Offset>,
    ) -> Result<bool, ErrorKind> {
        let unreadable = |error: BatchDecodeError| match error.refused_memory() {
            Some(_) => NoMemory::Busy.into(),
            None => ErrorKind::Internal(format!("can't read a stored batch: {error}")),
        };
        let reservation = self.memory.clone();
        let mut scratch = reservation.scratch();
        let mut filter_scratch = reservation.scratch();
        let mut records = RecordReader::new(batch, BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES).map_err(unreadable)?;
        let header = *records.header();
        // Never let the time in the sort key decrease within a partition, so that its messages stay in offset order
        // even if a clock was set back.
        let mut edge = self.partitions[index].edge;
        // Ignore the append time of a filler (a batch without records), because that time may be missing.
        if header.record_count > 0 {
            edge = edge.max(self.ranked(append_ms));
        }
        self.partitions[index].edge = edge;
        let partition = self.partitions[index].partition;
        if self.newest && self.filter.is_none() {
            if !self.may_rank(&self.partitions[index]) {
                return Ok(false);
            }
            // The scan wants only the newest `limit` records before `wanted.end`, so skip the batch's older records.
            // Compute how many to skip from the record count, because offsets may have gaps.
            let beyond = (header.base_offset + header.offset_count() - wanted.end).max(0);
            let surplus = (i64::from(header.record_count) - beyond).saturating_sub_unsigned(self.limit as u64);
            for _ in 0..surplus {
                records
                    .next_within(|bytes| scratch.try_grow_to(bytes))
                    .map_err(unreadable)?;
            }
        }
        while let Some(record) = records
            .next_within(|bytes| scratch.try_grow_to(bytes))
            .map_err(unreadable)?
        {
            if !wanted.contains(&record.offset) {
                continue;
            }
            let rank = [edge, self.ranked(partition.into()), self.ranked(record.offset.0)];
            if !self.admits(rank) {
                if self.newest {
                    self.leave_unread(index, record.offset);
                    continue;
                }
                // The response is full of messages that sort before this record, so stop reading this partition. Set
                // its cursor to this record. If the cursor stayed at a lower offset, the partition could seem to have a
                // message that sorts earlier, and the scan would read it again.
                self.partitions[index].at = record.offset;
                return Ok(false);
            }
            let filter = self.filter.as_ref();
            if filter.is_some_and(|filter| !filter_scratch.try_grow_to(filter.memory(&record, &header))) {
                return Err(NoMemory::Busy.into());
            }
            if filter.is_none_or(|filter| filter.matches(&record, &header)) {
                let needed = memory(&record, &header);
                let fits = needed + batch.len() <= MAX_MESSAGE_MEMORY;
                let memory = if fits { needed } else { OBJECT_BYTES };
                if self.reserve_message(rank, memory)? {
                    let message = FoundMessage {
                        memory,
                        partition,
                        offset: record.offset,
                        appended_ms: append_ms,
                        size: if fits { size(&record) } else { OBJECT_BYTES },
                        value: fits.then(|| record_value(&record, &header)),
                        is_kafka: !header.is_documents(),
                        partition_index: index,
                    };
                    self.add(rank, message);
                } else {
                    self.cut_at(rank, index, record.offset);
                }
            }
            if !self.newest {
                self.partitions[index].at = record.offset + 1;
            }
        }
        let part = &mut self.partitions[index];
        part.at = if self.newest {
            part.at.min(header.base_offset)
        } else {
            part.at
                .max(header.base_offset + header.offset_count())
                .min(part.ceiling)
        };
        Ok(true)
    }

    /// Adds a message, and then drops the messages that sort last until the rest fit the limits on count and bytes. The
    /// first message of a script's response is kept whatever its size.
    fn add(&mut self, rank: Rank, message: FoundMessage) {
        let part = &mut self.partitions[message.partition_index];
        part.last_found = part.last_found.max(Some(rank));
        self.bytes += message.size;
        self.found.insert(rank, message);
        let is_first = self.budget.left == self.budget.size;
        while self.found.len() > self.limit || (self.bytes > self.budget.left && !(is_first && self.found.len() == 1)) {
            self.drop_last();
        }
    }

    /// Reserves `memory` for the message with the sort key `rank`. If the response would take too much memory, drops
    /// messages that sort later. Returns false if the messages that sort earlier leave no room.
    fn reserve_message(&mut self, rank: Rank, memory: usize) -> Result<bool, NoMemory> {
        loop {
            match (self.memory.try_reserve(memory), self.found.last_key_value()) {
                (Err(NoMemory::TooLarge), Some((last, _))) if *last > rank => self.drop_last(),
                (Err(NoMemory::TooLarge), Some(_)) => return Ok(false),
                (reserved, _) => return reserved.map(|()| true),
            }
        }
    }

    fn drop_last(&mut self) {
        if let Some((rank, message)) = self.found.pop_last() {
            self.bytes -= message.size;
            self.memory.release(message.memory);
            self.cut_at(rank, message.partition_index, message.offset);
        }
    }

    /// Ends the response before the message with the sort key `rank`, and leaves that message to the next read.
    fn cut_at(&mut self, rank: Rank, partition_index: usize, offset: Offset) {
        self.cut = Some(rank);
        self.leave_unread(partition_index, offset);
    }
}

/// Runs scans, and limits the time, the bytes and the concurrency of scans with a filter.
pub(super) struct Scanner {
    queries: Queries,
    /// The limit on a batch's size in topics without their own.
    max_message_bytes: u32,
    pub(super) search_bytes: usize,
    pub(super) search_time: Duration,
    /// Limits how many scans with a filter read and decode batches at the same time.
    pub(super) searches: Semaphore,
    /// Limits the loads that may far exceed their reservation. Reserving the largest possible batch instead would fill
    /// the pool with a few reads of small messages, and a scan that has found messages can't wait for memory.
    large_loads: Semaphore,
}

impl Scanner {
    pub(super) fn new(queries: Queries, max_message_bytes: u32) -> Self {
        Self {
            queries,
            max_message_bytes,
            search_bytes: SEARCH_BYTES,
            search_time: SEARCH_TIME,
            searches: Semaphore::new(MAX_SEARCHES),
            large_loads: Semaphore::new(MAX_LARGE_LOADS),
        }
    }

    /// Reads the partitions, in several rounds if needed, until `scan` has found the requested messages or reached a
    /// limit. Returns the scan with its results.
    pub(super) async fn scan(&self, mut scan: Scan, throttle: Throttle<'_>) -> Result<Scan, ErrorKind> {
        let partition_memory = scan.partitions.len() * PARTITION_BYTES;
        scan.memory.reserve(partition_memory).await?;
        scan.until = scan.filter.as_ref().map(|_| Instant::now() + self.search_time);
        let edge = |part: &PartitionScan| {
            let offset = if scan.newest {
                (part.ceiling - 1).max(Offset(0))
            } else {
                part.start
            };
            PartitionQuery::new(&scan.topic, part.partition, OffsetQuery::AppendTime(offset))
        };
        let edges = scan.partitions.iter().map(edge).collect();
        let edges = self.queries.query_offsets(edges).await;
        scan.begin(edges)?;
        let mut part_bytes = FIRST_ROUND_BYTES;
        let mut bytes = 0;
        let search_bytes = throttle.limit_load(self.search_bytes);
        loop {
            throttle.check_connected()?;
            let mut wanted = scan.wanted();
            if wanted.is_empty() {
                break;
            }
            // A scan with a filter stops at its limits only after it has read something. So a client that keeps
            // continuing the scan always makes progress.
            if scan.filter.is_some() && bytes > 0 && (bytes >= search_bytes || scan.is_over()) {
                scan.is_unfinished = true;
                break;
            }
            let max_bytes = part_bytes.min(ROUND_BYTES / wanted.len());
            scan.postpone_partitions_ahead(&mut wanted);
            let reserved = scan.memory.bytes();
            let max_batch_bytes = scan.topic.max_bytes.unwrap_or(self.max_message_bytes) as usize;
            scan.memory.reserve(wanted.len() * max_bytes).await?;
            // `ok()` hides no error: acquiring fails only if the semaphore is closed, which never happens.
            let _permit = match scan.filter {
                Some(_) => self.searches.acquire().await.ok(),
                None => None,
            };
            let load_permit = if max_batch_bytes > BatchLimits::DEFAULT_MAX_BATCH_BYTES {
                self.large_loads.acquire().await.ok()
            } else {
                None
            };
            let query = |part_index: &usize| BatchQuery {
                topic: scan.topic.clone(),
                index: scan.partitions[*part_index].partition,
                offset: scan.partitions[*part_index].at,
                max_bytes,
                backwards: scan.newest,
            };
            let queries = wanted.iter().map(query).collect();
            let runs = self.queries.read_batch_runs(queries).await;
            let batches = runs.iter().flatten().flat_map(|run| &run.batches);
            let read: usize = batches.map(|batch| batch.bytes.len()).sum();
            scan.memory.try_resize(reserved + read)?;
            drop(load_permit);
            // The first round loads a whole batch of each partition. It must not use up the limit of a search, which
            // needs further rounds to settle the order of its matches.
            bytes += if bytes == 0 { read.min(ROUND_BYTES) } else { read };
            part_bytes = ROUND_BYTES.min(part_bytes * 4);
            // Use a blocking thread, because decompressing and decoding take long.
            let work = move || {
                for (n, (part_index, run)) in wanted.into_iter().zip(runs).enumerate() {
                    if n > 0 && scan.is_over() {
                        break;
                    }
                    scan.take(part_index, run?)?;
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
        scan.hold_back_early_matches();
        Ok(scan)
    }
}
