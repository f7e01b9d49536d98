//! Reads all partitions of a fetch within one byte limit.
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

use crate::{AccessError, FetchFrom, Fetched, LocalReader};
use partition_log::{DiskAccess, Logs, Offset, PlannedRead, ReadError, ReadLimit, Slice};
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

/// A response is full once the next batch of so many partitions has not fitted into it. Each such try reads a page.
const MAX_MISFITS: usize = 8;

/// A response with so many bytes is full if the node's read buffers are used up. More bytes would be read twice.
const SCARCE_BUFFERS_LIMIT: usize = 1 << 20;

/// The reads of files that earlier passes of a fetch have made, by partition and first offset. They hold read buffers,
/// so a fetch drops them before it waits for records.
#[derive(Default)]
pub struct EarlierReads(BTreeMap<(PartitionId, Offset), EarlierRead>);

struct EarlierRead {
    limit: ReadLimit,
    slice: Slice,
    /// Whether the partition had more records than were read, so that an append does not change the result.
    is_backlog: bool,
}

impl EarlierReads {
    /// Takes the result of an earlier read, if a read within `limit` could have returned it.
    fn take(&mut self, partition: PartitionId, offset: Offset, limit: ReadLimit) -> Option<Slice> {
        let read = self.0.remove(&(partition, offset))?;
        let fits = (1..=limit.max_bytes).contains(&read.slice.bytes);
        (fits || read.limit == limit).then_some(read.slice)
    }

    /// Keeps only the reads that stay valid after appends, and that need no reservation of response memory.
    fn keep_backlog(mut self) -> Self {
        let is_counted = |read: &EarlierRead| read.slice.pieces.iter().all(|piece| piece.memory() == 0);
        self.0.retain(|_, read| read.is_backlog && is_counted(read));
        self
    }
}

/// A read for the blocking thread.
struct ColdRead {
    /// Its `max_bytes` are set aside in the response. They are 0 if earlier cold reads have taken all.
    planned: PlannedRead,
    /// The partition's own limit. Up to it, the read may also use the bytes that earlier cold reads leave.
    limit: ReadLimit,
}

/// One attempt to read all partitions of a fetch. The partitions share one byte limit, which only the first batch may
/// exceed.
pub struct ReadPass {
    left: ReadLimit,
    disk: DiskAccess,
    earlier: EarlierReads,
    /// Whether the fetch has already waited for the disk.
    has_waited: bool,
    /// The bytes of records that this pass has returned.
    bytes: usize,
    /// The number of partitions whose next batch did not fit into the rest of the response.
    misfits: usize,
    /// Whether this pass makes no further reads. It still returns the earlier ones.
    is_full: bool,
    cold: Vec<ColdRead>,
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
            has_waited: false,
            bytes: 0,
            misfits: 0,
            is_full: false,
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
        fetch: impl Fn(ReadLimit, DiskAccess) -> Result<Option<Fetched>, AccessError>,
    ) -> Result<Option<Fetched>, AccessError> {
        let max_bytes = from.max_bytes.min(self.left.max_bytes);
        let limit = ReadLimit { max_bytes, ..self.left };
        let earlier = self.earlier.take(partition, from.offset, limit);
        let must_read = earlier.is_none() && !self.is_full;
        let mut fetched = fetch(if must_read { limit } else { ReadLimit::NOTHING }, self.disk);
        // Do not wait for the disk again, only to use up the rest of the response.
        if matches!(fetched, Ok(None)) && self.has_waited && self.bytes > 0 {
            fetched = fetch(ReadLimit::NOTHING, self.disk);
        }
        if is_client_ahead(&fetched) && !self.confirmed.contains(&partition) {
            self.unconfirmed.insert(partition);
            return Err(AccessError::NotLeader);
        }
        let mut fetched = fetched?;
        if let Some(fetched) = fetched.as_mut().filter(|fetched| fetched.diverging.is_none()) {
            let must_keep = earlier.is_some() || fetched.slice.is_from_files();
            if let Some(slice) = earlier {
                fetched.slice = slice;
            }
            if must_keep {
                let read = EarlierRead {
                    limit,
                    slice: fetched.slice.clone(),
                    is_backlog: fetched.slice.next < fetched.offsets.high_watermark,
                };
                self.earlier.0.insert((partition, from.offset), read);
            }
        }
        let planned = |offset| PlannedRead {
            partition,
            offset,
            max_bytes,
        };
        let cold_read = ColdRead {
            planned: planned(from.offset),
            limit: ReadLimit {
                max_bytes: from.max_bytes,
                ..limit
            },
        };
        let bytes = match &fetched {
            Some(Fetched { slice, offsets, .. }) => {
                let has_more = slice.next < offsets.high_watermark;
                if has_more && slice.bytes > 0 {
                    self.next.push(planned(slice.next));
                } else if has_more && max_bytes == 0 && !self.cold.is_empty() {
                    self.cold.push(cold_read);
                } else if has_more && self.bytes > 0 && max_bytes < from.max_bytes {
                    self.misfits += 1;
                }
                self.is_next_cold |= slice.is_next_cold;
                self.bytes += slice.bytes;
                self.is_full |= self.misfits >= MAX_MISFITS || lacks_buffers(slice, self.bytes);
                slice.bytes
            }
            // The data must first be read from the disk. Count its maximum size against the byte limit already, so that
            // no more is read than fits into the response.
            None => {
                self.cold.push(cold_read);
                max_bytes
            }
        };
        self.left.max_bytes = self.left.max_bytes.saturating_sub(bytes);
        self.left.first_whole &= bytes == 0;
        Ok(fetched)
    }
}

/// Whether a response of `bytes` should end with `slice`, because the slice has had to give its buffers back.
fn lacks_buffers(slice: &Slice, bytes: usize) -> bool {
    bytes >= SCARCE_BUFFERS_LIMIT && slice.pieces.last().is_some_and(|piece| piece.buffered().is_none())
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
    /// node first had to confirm that it is the leader. Returns the result of the last call, and the reads that
    /// the same fetch can reuse by passing them as `earlier` next time.
    pub async fn read_pass<T>(
        &self,
        limit: ReadLimit,
        mut earlier: EarlierReads,
        mut pass: impl FnMut(&mut ReadPass) -> T,
    ) -> (T, EarlierReads) {
        let mut confirmed = None;
        let mut has_waited = false;
        for _ in 0..MAX_PASSES {
            let mut reads = ReadPass::new(limit, DiskAccess::Avoid, confirmed.clone().unwrap_or_default(), earlier);
            reads.has_waited = has_waited;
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
                let planned = reads.cold.iter().map(|read| read.planned).chain(reads.next);
                self.read_ahead(planned.filter(|read| read.max_bytes > 0).collect());
            }
            if reads.cold.is_empty() {
                return (result, earlier.keep_backlog());
            }
            drop(result);
            earlier.0.extend(self.read_cold(reads.cold).await.0);
            has_waited = true;
        }
        let mut reads = ReadPass::new(limit, DiskAccess::Wait, confirmed.unwrap_or_default(), earlier);
        let result = storage::threads::block_in_place(|| pass(&mut reads));
        (result, reads.earlier.keep_backlog())
    }

    /// Calls [`read_from_disk`] on a blocking thread.
    async fn read_cold(&self, reads: Vec<ColdRead>) -> EarlierReads {
        // Acquiring can't fail, because the semaphore is never closed.
        let _permit = self.cold_reads.acquire().await;
        let logs = self.logs.clone();
        // A panic of the thread can be ignored here. The panic hook logs it, and the fetch hits the same fault when it
        // reads the data itself.
        let reading = storage::threads::blocking(move || read_from_disk(&logs, reads));
        reading.await.unwrap_or_default()
    }
}

/// Makes these reads, until the response is full or the read buffers are used up. Leaves out those that fail: the next
/// pass repeats them.
fn read_from_disk(logs: &Logs, reads: Vec<ColdRead>) -> EarlierReads {
    let mut done = EarlierReads::default();
    let mut bytes = 0;
    let mut set_aside = 0;
    for ColdRead { planned, mut limit } in reads {
        let PlannedRead { partition, offset, .. } = planned;
        set_aside += planned.max_bytes;
        limit.max_bytes = limit.max_bytes.min(set_aside.saturating_sub(bytes));
        if limit == ReadLimit::NOTHING {
            continue;
        }
        let Some(mut slice) = logs.get(partition).and_then(|log| log.read_cold(offset, limit)) else {
            continue;
        };
        slice.cover_gap(offset, limit);
        bytes += slice.bytes;
        let is_full = planned.max_bytes == 0 && slice.bytes == 0;
        let is_last = is_full || lacks_buffers(&slice, bytes);
        let read = EarlierRead {
            limit,
            slice,
            is_backlog: false,
        };
        done.0.insert((partition, offset), read);
        if is_last {
            break;
        }
    }
    done
}
