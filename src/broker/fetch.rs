//! Fetch: what a partition's leader answers to clients that follow its log.

use super::{AccessError, Broker, DiskAccess, PartitionOffsets};
use cluster::catalog::Topic;
use partition_log::{Offset, Slice};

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

/// The answer for one partition.
#[derive(Clone)]
pub struct Fetched {
    /// The high watermark is never below `slice.next`. It is above it only if a size limit ended the read.
    pub marks: PartitionOffsets,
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
        match self.slice.next < self.marks.high_watermark {
            true => self.slice.bytes.max(max_bytes),
            false => self.slice.bytes,
        }
    }
}

impl Broker {
    /// Checks the client's epochs and reads from a partition that this node leads. The read is limited by `max_bytes`
    /// and by `from`; with `first_whole`, the first batch is returned whatever its size. `None`, only with
    /// [`DiskAccess::Avoid`]: the data is cold, and the caller must [`Broker::warm`] it first.
    pub fn fetch(
        &self,
        topic: &Topic,
        index: u32,
        from: &FetchFrom,
        max_bytes: usize,
        first_whole: bool,
        disk: DiskAccess,
    ) -> Result<Option<Fetched>, AccessError> {
        if from.leader_epoch >= 0 {
            self.marks(topic, index)?.check_epoch(from.leader_epoch)?;
        }
        if from.last_fetched_epoch >= 0
            && let Some(diverging) = self.diverging(topic, index, from)?
        {
            return Ok(Some(diverging));
        }
        let max_bytes = from.max_bytes.min(max_bytes);
        let read = self.read_if_warm(topic, index, from.offset, max_bytes, first_whole, disk)?;
        Ok(read.map(|(marks, slice)| Fetched {
            marks,
            diverging: None,
            slice,
        }))
    }

    /// KIP-595: returns the end of the client's last epoch if it ended before the client's offset.
    fn diverging(&self, topic: &Topic, index: u32, from: &FetchFrom) -> Result<Option<Fetched>, AccessError> {
        let marks = self.marks(topic, index)?;
        let end = match from.last_fetched_epoch {
            epoch if epoch == marks.leader_epoch => Some((epoch, marks.log_end)),
            epoch => self.epoch_end(topic, index, epoch)?,
        };
        let (epoch, end) = end.ok_or_else(|| marks.out_of_range(from.offset))?;
        if epoch >= from.last_fetched_epoch && end >= from.offset {
            return Ok(None);
        }
        Ok(Some(Fetched {
            marks,
            diverging: Some((epoch, end)),
            slice: Slice::default(),
        }))
    }
}
