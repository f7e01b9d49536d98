//! Serves fetches from the log of a partition's leader.

use crate::reads::local::ServedPartition;
use crate::{AccessError, LocalReader, PartitionOffsets};
use cluster::catalog::Topic;
use partition_log::{DiskAccess, Offset, ReadLimit, Slice};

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
