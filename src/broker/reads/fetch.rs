//! Serves fetches from the log of a partition's leader.
//!
//! Data that is not in memory is *cold*. It is read on blocking threads, so that async workers don't wait for the disk.
//!
//! ```text
//!   a pass over the partitions of a fetch, DiskAccess::Avoid --> all in memory, or read earlier: respond
//!     ^                  some cold: read them on a blocking thread
//!     +---------------------+
//! ```
//!
//! The next pass checks each partition's leadership and offsets again, but reuses what was read from files. Consumers
//! near the end of the log read from memory, without leaving the async worker.

use crate::reads::local::ServedPartition;
use crate::{AccessError, LocalReader, PartitionOffsets};
use cluster::catalog::Topic;
use partition_log::{DiskAccess, Offset, PlannedRead, ReadError, ReadLimit, Slice};
use std::collections::{BTreeMap, BTreeSet};
use storage::ids::PartitionId;

/// Maximum number of concurrent reads that wait for the disk (cold reads). Further reads are queued, so that other
/// blocking work gets threads, too.
pub(crate) const MAX_COLD_READS: usize = 32;

/// Maximum number of concurrent read-aheads. Further read-aheads are skipped.
pub(crate) const MAX_READ_AHEADS: usize = 4;

/// How many times a fetch may read missing data on a blocking thread and then try again. After the last try, the fetch
/// reads from the disk on its own thread. This happens only if the reads keep failing.
const MAX_PASSES: usize = 4;

/// The parameters of a fetch from one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchFrom {
    /// The first offset wanted.
    pub offset: Offset,
    /// Maximum bytes from this partition.
    pub max_bytes: usize,
    /// The leader epoch that the client knows; -1: unknown (KIP-320).
    pub leader_epoch: i32,
    /// The leader epoch of the record before `offset`, or -1 if it is unknown (KIP-595).
    pub last_fetched_epoch: i32,
}

/// The result of a fetch from one partition.
#[derive(Clone)]
pub struct Fetched {
    /// The partition's offsets. The high watermark is never below `slice.next`, and exceeds it only if a size limit
    /// ended the read.
    pub offsets: PartitionOffsets,
    /// Set if the client's log diverges from this one (KIP-595). Holds the largest leader epoch that both logs have,
    /// and that epoch's end offset. If it is set, no records were read.
    pub diverging: Option<(i32, Offset)>,
    /// Whole stored batches.
    pub slice: Slice,
}

impl Fetched {
    /// The bytes that count towards the fetch's `min_bytes`. `max_bytes` is the fetch's limit for this partition.
    ///
    /// If the partition has more records than were read, the result is at least `max_bytes`, as in Kafka. A read
    /// returns only whole batches, so it may stop short of the limit, and waiting would not bring more bytes.
    pub fn available(&self, max_bytes: usize) -> usize {
        if self.slice.next < self.offsets.high_watermark {
            self.slice.bytes.max(max_bytes)
        } else {
            self.slice.bytes
        }
    }
}

/// The reads of files that earlier passes of a fetch have made, by partition and first offset, each with its limit.
type EarlierReads = BTreeMap<(PartitionId, Offset), (ReadLimit, Slice)>;

/// One attempt to read all partitions of a fetch. The partitions share one byte limit, which only the first batch may
/// exceed.
pub struct ReadPass {
    left: ReadLimit,
    disk: DiskAccess,
    earlier: EarlierReads,
    /// The reads that need the disk, each with its limit.
    cold: Vec<(PlannedRead, ReadLimit)>,
    /// The reads that the client's next fetch is expected to make: one for each partition that has more records than
    /// this pass has read.
    next: Vec<PlannedRead>,
    /// Whether any read in `next` begins with data that is not in memory.
    is_next_cold: bool,
    /// The partitions whose leadership was confirmed for this fetch.
    confirmed: BTreeSet<PartitionId>,
    /// The partitions in which the client is ahead of this node's log. This node may be a deposed leader, so their
    /// reads are refused until its leadership is confirmed.
    unconfirmed: BTreeSet<PartitionId>,
}

impl ReadPass {
    fn new(left: ReadLimit, disk: DiskAccess, confirmed: BTreeSet<PartitionId>, earlier: EarlierReads) -> Self {
        Self {
            left,
            disk,
            earlier,
            cold: Vec::new(),
            next: Vec::new(),
            is_next_cold: false,
            confirmed,
            unconfirmed: BTreeSet::new(),
        }
    }

    /// Reads one partition by calling `fetch`, within the remaining byte limit. Returns `None` if the data must first
    /// be read from the disk. After that, the caller makes another pass over all partitions.
    ///
    /// # Errors
    /// The errors of `fetch`. Also [`AccessError::NotLeader`] if the client is ahead of the log and this node has not
    /// confirmed that it still leads the partition.
    pub fn read(
        &mut self,
        partition: PartitionId,
        from: &FetchFrom,
        fetch: impl FnOnce(ReadLimit, DiskAccess) -> Result<Option<Fetched>, AccessError>,
    ) -> Result<Option<Fetched>, AccessError> {
        let max_bytes = from.max_bytes.min(self.left.max_bytes);
        let limit = ReadLimit { max_bytes, ..self.left };
        let earlier = self.take_earlier(partition, from.offset, limit);
        let fetched = fetch(if earlier.is_some() { ReadLimit::NOTHING } else { limit }, self.disk);
        if is_client_ahead(&fetched) && !self.confirmed.contains(&partition) {
            self.unconfirmed.insert(partition);
            return Err(AccessError::NotLeader);
        }
        let mut fetched = fetched?;
        if let Some(fetched) = fetched.as_mut().filter(|fetched| fetched.diverging.is_none()) {
            if let Some(slice) = earlier {
                fetched.slice = slice;
            }
            if fetched.slice.is_from_files() {
                let read = (limit, fetched.slice.clone());
                self.earlier.insert((partition, from.offset), read);
            }
        }
        let planned = |offset| PlannedRead {
            partition,
            offset,
            max_bytes,
        };
        let bytes = match &fetched {
            Some(Fetched { slice, offsets, .. }) => {
                if slice.bytes > 0 && slice.next < offsets.high_watermark {
                    self.next.push(planned(slice.next));
                }
                self.is_next_cold |= slice.is_next_cold;
                slice.bytes
            }
            // The data must first be read from the disk. Count its maximum size against the byte limit already, so that
            // no more is read than fits into the response.
            None => {
                self.cold.push((planned(from.offset), limit));
                max_bytes
            }
        };
        self.left.max_bytes = self.left.max_bytes.saturating_sub(bytes);
        self.left.first_whole &= bytes == 0;
        Ok(fetched)
    }

    /// Takes the result of an earlier read, if a read within `limit` could have returned it.
    fn take_earlier(&mut self, partition: PartitionId, offset: Offset, limit: ReadLimit) -> Option<Slice> {
        let (earlier, slice) = self.earlier.remove(&(partition, offset))?;
        let fits = (1..=limit.max_bytes).contains(&slice.bytes);
        (fits || earlier == limit).then_some(slice)
    }
}

/// Whether the result of a fetch shows that the client is ahead of the log: its offset is beyond the log end, or it has
/// read records that diverge from the log.
fn is_client_ahead(result: &Result<Option<Fetched>, AccessError>) -> bool {
    match result {
        Ok(Some(fetched)) => fetched.diverging.is_some(),
        Err(AccessError::Read(ReadError::OutOfRange {
            requested, log_start, ..
        })) => requested >= log_start,
        Ok(None) | Err(_) => false,
    }
}

impl LocalReader {
    /// Checks the leader epochs that the client sent, and reads from a partition that this node leads. The read stays
    /// within both `limit` and `from.max_bytes`. Returns `None` if the data must come from the disk, but `disk` is
    /// [`DiskAccess::Avoid`]. [`Self::read_pass`] then reads the data.
    pub fn fetch(
        &self,
        topic: &Topic,
        index: u32,
        from: &FetchFrom,
        limit: ReadLimit,
        disk: DiskAccess,
    ) -> Result<Option<Fetched>, AccessError> {
        let led = self.led_partition(topic, index)?;
        match check_epochs(&led, from)? {
            Some(diverging) => Ok(Some(diverging)),
            None => self.fetch_records(&led, from, limit, disk),
        }
    }

    pub(crate) fn fetch_records(
        &self,
        partition: &ServedPartition,
        from: &FetchFrom,
        mut limit: ReadLimit,
        disk: DiskAccess,
    ) -> Result<Option<Fetched>, AccessError> {
        limit.max_bytes = limit.max_bytes.min(from.max_bytes);
        let read = self.read_within(partition, from.offset, limit, disk)?;
        Ok(read.map(|(offsets, slice)| Fetched {
            offsets,
            diverging: None,
            slice,
        }))
    }

    /// Prefetches what the next fetches will read. Returns at once.
    fn read_ahead(&self, reads: Vec<PlannedRead>) {
        if let Ok(permit) = self.read_aheads.clone().try_acquire_owned() {
            let logs = self.logs.clone();
            storage::threads::blocking(move || {
                logs.prefetch(&reads);
                drop(permit);
            });
        }
    }

    /// Reads several partitions, which together return no more than `limit` allows. The callback `pass` must read each
    /// partition with [`ReadPass::read`]. It is called again if data first had to be read from the disk, or if this
    /// node first had to confirm that it is the leader. Returns the result of the last call.
    pub async fn read_pass<T>(&self, limit: ReadLimit, mut pass: impl FnMut(&mut ReadPass) -> T) -> T {
        let mut confirmed = None;
        let mut earlier = EarlierReads::new();
        for _ in 0..MAX_PASSES {
            let mut reads = ReadPass::new(limit, DiskAccess::Avoid, confirmed.clone().unwrap_or_default(), earlier);
            let result = pass(&mut reads);
            earlier = reads.earlier;
            if confirmed.is_none() && !reads.unconfirmed.is_empty() {
                drop(result);
                // Box this future, because few fetches need to confirm the leadership. Unboxed, it would enlarge the
                // future of every fetch.
                confirmed = Some(Box::pin(self.confirm_leaderships(&reads.unconfirmed)).await);
                continue;
            }
            if reads.is_next_cold || !reads.cold.is_empty() {
                self.read_ahead(reads.cold.iter().map(|(read, _)| *read).chain(reads.next).collect());
            }
            if reads.cold.is_empty() {
                return result;
            }
            drop(result);
            earlier.extend(self.read_cold(reads.cold).await);
        }
        let mut reads = ReadPass::new(limit, DiskAccess::Wait, confirmed.unwrap_or_default(), earlier);
        storage::threads::block_in_place(|| pass(&mut reads))
    }

    /// Makes these reads on a blocking thread. Leaves out those that fail: the next pass repeats them.
    async fn read_cold(&self, reads: Vec<(PlannedRead, ReadLimit)>) -> EarlierReads {
        // Acquiring can't fail, because the semaphore is never closed.
        let _permit = self.cold_reads.acquire().await;
        let logs = self.logs.clone();
        let read = move |(PlannedRead { partition, offset, .. }, limit)| {
            let mut slice = logs.get(partition)?.read_cold(offset, limit)?;
            slice.cover_gap(offset, limit);
            Some(((partition, offset), (limit, slice)))
        };
        // A panic of the thread can be ignored here. The panic hook logs it, and the fetch hits the same fault when it
        // reads the data itself.
        let reading = storage::threads::blocking(move || reads.into_iter().filter_map(read).collect());
        reading.await.unwrap_or_default()
    }
}

/// Checks the client's current leader epoch (KIP-320). Also detects that the client has read records that this log does
/// not have (KIP-595): the epoch that it last fetched is missing here, or ends before its fetch offset. In that case,
/// returns a result with the diverging epoch and its end offset.
pub(crate) fn check_epochs(partition: &ServedPartition, from: &FetchFrom) -> Result<Option<Fetched>, AccessError> {
    if from.leader_epoch < 0 && from.last_fetched_epoch < 0 {
        return Ok(None);
    }
    let offsets = partition.offsets();
    offsets.check_epoch(from.leader_epoch)?;
    // Epoch 0 counts as unset here too.
    if from.last_fetched_epoch <= 0 {
        return Ok(None);
    }
    let end = partition.epoch_end(from.last_fetched_epoch);
    let (epoch, end) = end.ok_or_else(|| offsets.out_of_range(from.offset))?;
    Ok((epoch < from.last_fetched_epoch || end < from.offset).then(|| Fetched {
        offsets,
        diverging: Some((epoch, end)),
        slice: Slice::default(),
    }))
}
