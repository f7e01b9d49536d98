//! Fetch: what a partition's leader answers to clients that follow its log.
//!
//! Cold data is loaded on blocking threads, so that async workers don't wait for it. See [`MAX_WARM_PASSES`].
//!
//! ```text
//!   a pass over the partitions of a fetch, DiskAccess::Avoid --> all in memory: answer
//!     ^                  some cold: warm() reads them on a blocking thread
//!     +---------------------+
//! ```
//!
//! Consumers near the end of the log read from memory and stay on their worker. For one that meets cold data, the disk
//! reads ahead while the response is sent.

use crate::reads::local::ServedPartition;
use crate::{AccessError, LocalReader, PartitionOffsets};
use cluster::catalog::Topic;
use partition_log::{DiskAccess, Offset, PlannedRead, ReadError, ReadLimit, Slice};
use std::collections::BTreeSet;
use storage::ids::PartitionId;

/// Maximal number of concurrent cold reads. Further ones queue, so that other blocking work gets threads, too.
pub(crate) const MAX_COLD_READS: usize = 32;

/// Maximal number of partitions that are read ahead at once. Others go without.
pub(crate) const MAX_READ_AHEADS: usize = 4;

/// Maximal number of passes that find cold data. More are needed only if the system evicts pages as fast as they are
/// read. The last pass then waits for the disk on its worker.
const MAX_WARM_PASSES: usize = 4;

/// The parameters of a fetch from one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchFrom {
    /// The first offset wanted.
    pub offset: Offset,
    /// Maximal bytes from this partition.
    pub max_bytes: usize,
    /// The leader epoch that the client knows; -1: unknown (KIP-320).
    pub leader_epoch: i32,
    /// The epoch of the record before `offset`; -1: unknown (KIP-595).
    pub last_fetched_epoch: i32,
}

/// The response for one partition.
#[derive(Clone)]
pub struct Fetched {
    /// The high watermark is never below `slice.next`. It is above it only if a size limit ended the read.
    pub offsets: PartitionOffsets,
    /// The largest common epoch and its end offset, if the client's log diverges. Nothing is read then.
    pub diverging: Option<(i32, Offset)>,
    /// Whole stored batches.
    pub slice: Slice,
}

impl Fetched {
    /// Bytes that count towards the fetch's `min_bytes`, given that it requested `max_bytes` of this partition. If the
    /// read stopped before the high watermark, `max_bytes` count in full, as in Kafka: whole batches may fill them only
    /// in part.
    pub fn available(&self, max_bytes: usize) -> usize {
        if self.slice.next < self.offsets.high_watermark {
            self.slice.bytes.max(max_bytes)
        } else {
            self.slice.bytes
        }
    }
}

/// One pass over the partitions of a fetch. They share a limit, which only the first batch may exceed.
pub struct ReadPass {
    left: ReadLimit,
    disk: DiskAccess,
    cold: Vec<PlannedRead>,
    /// The reads that the next fetch will make, in partitions that have more.
    next: Vec<PlannedRead>,
    /// Whether any of those begins on the disk.
    is_next_cold: bool,
    /// The partitions whose lead was confirmed for this fetch.
    confirmed: BTreeSet<PartitionId>,
    /// The others that were refused, because the client is ahead of their logs.
    doubted: BTreeSet<PartitionId>,
}

impl ReadPass {
    fn new(left: ReadLimit, disk: DiskAccess, confirmed: BTreeSet<PartitionId>) -> Self {
        Self {
            left,
            disk,
            cold: Vec::new(),
            next: Vec::new(),
            is_next_cold: false,
            confirmed,
            doubted: BTreeSet::new(),
        }
    }

    /// Reads one partition with `fetch`, within what is left of the limit. `None`: its data is on the disk, and the
    /// pass will run again.
    ///
    /// # Errors
    /// Those of `fetch`, and [`AccessError::NotLeader`] for a client that is ahead of a leader whose lead is not
    /// confirmed.
    pub fn read(
        &mut self,
        partition: PartitionId,
        from: &FetchFrom,
        fetch: impl FnOnce(ReadLimit, DiskAccess) -> Result<Option<Fetched>, AccessError>,
    ) -> Result<Option<Fetched>, AccessError> {
        let fetched = fetch(self.left, self.disk);
        if is_client_ahead(&fetched) && !self.confirmed.contains(&partition) {
            self.doubted.insert(partition);
            return Err(AccessError::NotLeader);
        }
        let fetched = fetched?;
        let max_bytes = from.max_bytes.min(self.left.max_bytes);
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
            // A skipped read counts, so that no more is loaded than fits into the response.
            None => {
                self.cold.push(planned(from.offset));
                max_bytes
            }
        };
        self.left.max_bytes = self.left.max_bytes.saturating_sub(bytes);
        self.left.first_whole &= bytes == 0;
        Ok(fetched)
    }
}

/// Whether a result says that the client has read more than the log has.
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
    /// Checks the client's epochs and reads from a partition that this node leads. Both `limit` and `from`
    /// limit the read. `None`, only with [`DiskAccess::Avoid`]: the data is cold, and [`Self::read_pass`] loads it.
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

    /// Reads several partitions within one limit. `pass` reads each with [`ReadPass::read`]. It runs again if data had
    /// to be loaded from the disk, or a leadership had to be confirmed. Its last result counts.
    pub async fn read_pass<T>(&self, limit: ReadLimit, mut pass: impl FnMut(&mut ReadPass) -> T) -> T {
        let mut confirmed = None;
        for _ in 0..MAX_WARM_PASSES {
            let mut reads = ReadPass::new(limit, DiskAccess::Avoid, confirmed.clone().unwrap_or_default());
            let result = pass(&mut reads);
            if confirmed.is_none() && !reads.doubted.is_empty() {
                drop(result);
                // Boxed, because it is rare, and every fetch would have its size.
                confirmed = Some(Box::pin(self.confirm_leaderships(&reads.doubted)).await);
                continue;
            }
            if reads.is_next_cold || !reads.cold.is_empty() {
                self.read_ahead([&reads.cold[..], &reads.next].concat());
            }
            if reads.cold.is_empty() {
                return result;
            }
            drop(result);
            self.warm(reads.cold).await;
        }
        pass(&mut ReadPass::new(
            limit,
            DiskAccess::Wait,
            confirmed.unwrap_or_default(),
        ))
    }

    /// Loads the data of these reads into the page cache, on a blocking thread.
    async fn warm(&self, reads: Vec<PlannedRead>) {
        // The semaphore is never closed.
        let Ok(_turn) = self.cold_reads.acquire().await else {
            return;
        };
        let logs = self.logs.clone();
        // The panic hook has logged a panic; the next read runs into the same fault.
        let _ = storage::threads::blocking(move || logs.warm(&reads)).await;
    }
}

/// Checks the client's leader epoch (KIP-320). Returns the end of its last epoch if that ended before its offset
/// (KIP-595).
pub(crate) fn check_epochs(partition: &ServedPartition, from: &FetchFrom) -> Result<Option<Fetched>, AccessError> {
    if from.leader_epoch < 0 && from.last_fetched_epoch < 0 {
        return Ok(None);
    }
    let offsets = partition.offsets();
    offsets.check_epoch(from.leader_epoch)?;
    if from.last_fetched_epoch < 0 {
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
