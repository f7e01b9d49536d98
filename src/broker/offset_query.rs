//! Offset queries (ListOffsets, OffsetForLeaderEpoch), answered by the partition's leader.

use super::{AccessError, LocalReader, PartitionOffsets};
use cluster::catalog::Topic;
use partition_log::Offset;
use std::sync::Arc;

/// What to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// Only the partition's own offsets.
    Marks,
    /// The log start, and the epoch of its record.
    Earliest,
    /// The first record at or after a timestamp.
    ByTimestamp(i64),
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// The largest epoch not above this one, and the first offset after it (KIP-320).
    EpochEnd(i32),
    /// The record at this offset or, if it is not stored, the nearest one. Its timestamp is the append time. Nothing is
    /// found if the index has lost that.
    AppendTime(Offset),
    /// The first record appended at this time or later, in milliseconds since the epoch.
    Since(i64),
}

impl OffsetQuery {
    /// Whether it may read from disk and decompress a batch.
    pub(super) fn is_slow(self) -> bool {
        match self {
            Self::Marks | Self::Earliest | Self::EpochEnd(_) => false,
            Self::ByTimestamp(_) | Self::MaxTimestamp | Self::AppendTime(_) | Self::Since(_) => true,
        }
    }
}

/// The result of an [`OffsetQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetQueryResult {
    /// The partition's own offsets, taken before the search.
    pub marks: PartitionOffsets,
    /// (offset, timestamp or -1, leader epoch), if found.
    pub found: Option<(Offset, i64, i32)>,
}

/// An [`OffsetQuery`] for one partition.
#[derive(Clone, Debug)]
pub struct PartitionQuery {
    /// The partition's topic.
    pub topic: Arc<Topic>,
    /// The partition's number.
    pub index: u32,
    /// What to find.
    pub query: OffsetQuery,
}

impl LocalReader {
    /// Runs a query on a partition that this node leads.
    pub(super) fn query_offset(&self, partition: &PartitionQuery) -> Result<OffsetQueryResult, AccessError> {
        let PartitionQuery { topic, index, query } = partition;
        let marks = self.marks(topic, *index)?;
        let found = match *query {
            OffsetQuery::Marks => None,
            OffsetQuery::Earliest => Some((marks.log_start, -1, self.epoch_of_start(topic, *index)?)),
            OffsetQuery::ByTimestamp(timestamp) => self.offset_by_timestamp(topic, *index, timestamp)?,
            OffsetQuery::MaxTimestamp => self.offset_of_max_timestamp(topic, *index)?,
            OffsetQuery::EpochEnd(epoch) => {
                let end = self.epoch_end(topic, *index, epoch)?;
                end.map(|(epoch, offset)| (offset, -1, epoch))
            }
            OffsetQuery::AppendTime(offset) => {
                let offset = offset.min(marks.high_watermark - 1).max(marks.log_start);
                let append_ms = self.append_ms(topic, *index, offset)?;
                append_ms.map(|append_ms| (offset, append_ms, -1))
            }
            OffsetQuery::Since(append_ms) => {
                let found = self.offset_since(topic, *index, append_ms)?;
                found.map(|offset| (offset, append_ms, -1))
            }
        };
        Ok(OffsetQueryResult { marks, found })
    }
}
