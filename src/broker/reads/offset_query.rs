//! Offset queries (ListOffsets, OffsetForLeaderEpoch). The partition's leader serves them after a read barrier.

use crate::entry_ids::{EntryId, first_from, first_from_cache, id_ms_before};
use crate::reads::local::storage;
use crate::{AccessError, LocalReader, PartitionOffsets};
use bytes::Bytes;
use cluster::catalog::Topic;
use partition_log::{Offset, PartitionLog, ReadError};
use record::{BatchHeader, BatchLimits, find_by_timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::PartitionId;

/// What an offset query searches for in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// No search: returns only the partition's offsets, such as its log start and high watermark.
    Offsets,
    /// Like `Offsets`, but without a read barrier, so the offsets may be too low. Never return them to a client as a
    /// final result.
    Unconfirmed,
    /// The log start offset, and the leader epoch of the record at that offset.
    Earliest,
    /// The first record at or after a timestamp.
    ByTimestamp(i64),
    /// The record with the largest timestamp. As in Kafka, the result may lie below the log start, if the log starts in
    /// the middle of that record's batch.
    MaxTimestamp,
    /// The largest epoch not above the given epoch, and the first offset after that epoch (KIP-320).
    EpochEnd(i32),
    /// Finds the record at this offset or, if that record is not stored, the nearest record. The result's timestamp is
    /// the record's append time. Finds nothing if that time was lost from the segment's index.
    AppendTime(Offset),
    /// The first record appended at this time or later, in milliseconds since the epoch.
    Since(i64),
    /// The first offset whose [Redis id](crate::entry_ids) is at least the given id, or the log end if there is none.
    FromId(EntryId),
    /// Like `FromId`, but without a read barrier, so the log end may be too low.
    UnconfirmedFromId(EntryId),
    /// Finds the Redis id of the record just before this offset. The result's timestamp is the time part of that id.
    /// Finds nothing if the record was deleted or its append time was lost. The exception is the last record ever
    /// appended to the partition, whose id is always found.
    IdBefore(Offset),
}

impl OffsetQuery {
    /// Whether this query may read from disk and decompress a batch.
    pub(crate) fn is_slow(self) -> bool {
        match self {
            Self::Offsets | Self::Unconfirmed | Self::Earliest | Self::EpochEnd(_) => false,
            Self::ByTimestamp(_) | Self::MaxTimestamp | Self::AppendTime(_) | Self::Since(_) => true,
            Self::FromId(_) | Self::UnconfirmedFromId(_) | Self::IdBefore(_) => true,
        }
    }
}

/// The result of an [`OffsetQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetQueryResult {
    /// The partition's offsets, such as its log start and end, as they were before the search.
    pub offsets: PartitionOffsets,
    /// The match of the search. `None` if nothing matched or the query has no search.
    pub found: Option<OffsetMatch>,
}

/// An offset that a search has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetMatch {
    pub offset: Offset,
    /// Milliseconds since the epoch. Set only by searches by time.
    pub timestamp: Option<i64>,
    /// The leader epoch at the offset. Not set by searches by append time or by id.
    pub leader_epoch: Option<i32>,
}

impl OffsetMatch {
    pub(super) fn at(offset: Offset) -> Self {
        Self {
            offset,
            timestamp: None,
            leader_epoch: None,
        }
    }

    fn in_epoch(offset: Offset, epoch: i32) -> Self {
        Self {
            offset,
            timestamp: None,
            leader_epoch: Some(epoch),
        }
    }

    fn at_time(offset: Offset, timestamp: i64) -> Self {
        Self {
            offset,
            timestamp: Some(timestamp),
            leader_epoch: None,
        }
    }
}

/// An [`OffsetQuery`] for one partition.
#[derive(Clone, Debug)]
pub struct PartitionQuery {
    pub topic: Arc<Topic>,
    /// The partition's index within its topic.
    pub index: u32,
    pub query: OffsetQuery,
}

impl PartitionQuery {
    pub fn new(topic: &Arc<Topic>, index: u32, query: OffsetQuery) -> Self {
        let topic = topic.clone();
        Self { topic, index, query }
    }

    pub(crate) fn id(&self) -> PartitionId {
        PartitionId::new(self.topic.id.0, self.index)
    }
}

impl LocalReader {
    /// Like [`Self::query_offset`], but returns `None` instead of blocking.
    pub(crate) fn query_offset_at_once(
        &self,
        partition: &PartitionQuery,
        unconfirmed: &BTreeSet<PartitionId>,
    ) -> Option<Result<OffsetQueryResult, AccessError>> {
        let searches = partition.query.is_slow() && !unconfirmed.contains(&partition.id());
        let Some(Ok(led)) = searches.then(|| self.led_partition(&partition.topic, partition.index)) else {
            return Some(self.query_offset(partition, unconfirmed));
        };
        let (OffsetQuery::FromId(id) | OffsetQuery::UnconfirmedFromId(id)) = partition.query else {
            return None;
        };
        let offsets = led.offsets();
        let found = Some(OffsetMatch::at(first_from_cache(led.log.as_ref()?, id)?));
        Some(Ok(OffsetQueryResult { offsets, found }))
    }

    /// Runs a query on a partition that this node leads. Fails with `NotLeader` if the partition is in `unconfirmed`,
    /// the partitions for which this node's leadership could not be confirmed.
    pub(crate) fn query_offset(
        &self,
        partition: &PartitionQuery,
        unconfirmed: &BTreeSet<PartitionId>,
    ) -> Result<OffsetQueryResult, AccessError> {
        if unconfirmed.contains(&partition.id()) {
            return Err(AccessError::NotLeader);
        }
        let PartitionQuery { topic, index, query } = partition;
        let led = self.led_partition(topic, *index)?;
        let offsets = led.offsets();
        let found = match (*query, &led.log) {
            (OffsetQuery::Earliest, log) => {
                let epoch = log.as_ref().and_then(|log| log.first_epoch());
                Some(OffsetMatch::in_epoch(
                    offsets.log_start,
                    epoch.unwrap_or(offsets.leader_epoch),
                ))
            }
            (OffsetQuery::EpochEnd(epoch), _) => {
                let end = self.epoch_end(topic, *index, epoch)?;
                end.map(|(epoch, offset)| OffsetMatch::in_epoch(offset, epoch))
            }
            (OffsetQuery::Offsets | OffsetQuery::Unconfirmed, _) | (_, None) => None,
            (OffsetQuery::ByTimestamp(timestamp), Some(log)) => match log.batch_by_timestamp(timestamp)? {
                Some(offset) => find(log, offset, timestamp)?,
                None => None,
            },
            (OffsetQuery::MaxTimestamp, Some(log)) => find_max_timestamp(log)?,
            (OffsetQuery::AppendTime(offset), Some(_)) => {
                let offset = offset.min(offsets.high_watermark - 1).max(offsets.log_start);
                let append_ms = self.append_ms(topic, *index, offset)?;
                append_ms.map(|append_ms| OffsetMatch::at_time(offset, append_ms))
            }
            (OffsetQuery::FromId(id) | OffsetQuery::UnconfirmedFromId(id), Some(log)) => {
                Some(OffsetMatch::at(first_from(log, id)?))
            }
            (OffsetQuery::IdBefore(end), Some(log)) => {
                let end = end.min(offsets.high_watermark);
                id_ms_before(log, end).map(|id_ms| OffsetMatch::at_time(end - 1, id_ms))
            }
            (OffsetQuery::Since(append_ms), Some(log)) => log
                .offset_since(append_ms)?
                .map(|at| OffsetMatch::at_time(at, append_ms)),
        };
        Ok(OffsetQueryResult { offsets, found })
    }
}

/// Finds the record with the largest timestamp. If several records of one batch have that timestamp, prefers a record
/// at or after the log start.
fn find_max_timestamp(log: &PartitionLog) -> Result<Option<OffsetMatch>, ReadError> {
    let Some(offset) = log.batch_with_max_timestamp()? else {
        return Ok(None);
    };
    let Some((header, batch)) = read_batch(log, offset)? else {
        return Ok(None);
    };
    let limit = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;
    for from in [log.log_start(), header.base_offset] {
        let found = find_by_timestamp(&batch, from, header.max_timestamp, limit);
        if let Some((offset, timestamp)) = found.map_err(|why| storage(header.base_offset, why))? {
            return Ok(Some(OffsetMatch {
                offset,
                timestamp: Some(timestamp),
                leader_epoch: Some(header.leader_epoch),
            }));
        }
    }
    // The batch's header names a maximum timestamp, but no record in the batch has it: the batch is a filler. Search
    // the following batches for that timestamp.
    find(log, offset, header.max_timestamp)
}

/// Finds the first record at or after `timestamp` in the batches from `offset` on. Decompresses at most
/// `BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES` of each batch.
fn find(log: &PartitionLog, mut offset: Offset, timestamp: i64) -> Result<Option<OffsetMatch>, ReadError> {
    let limit = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;
    // The first batch usually has the record. The search goes on if it does not, for example because its matching
    // records lie below the log start.
    while let Some((header, batch)) = read_batch(log, offset)? {
        let found = find_by_timestamp(&batch, log.log_start(), timestamp, limit);
        if let Some((offset, timestamp)) = found.map_err(|why| storage(header.base_offset, why))? {
            return Ok(Some(OffsetMatch {
                offset,
                timestamp: Some(timestamp),
                leader_epoch: Some(header.leader_epoch),
            }));
        }
        offset = header.base_offset + header.offset_count();
    }
    Ok(None)
}

/// The batch that contains `offset`, or the first stored batch if `offset` was deleted. `None` at the end of the log.
fn read_batch(log: &PartitionLog, mut offset: Offset) -> Result<Option<(BatchHeader, Bytes)>, ReadError> {
    offset = offset.max(log.log_start());
    let slice = loop {
        match log.read(offset, 0) {
            Err(ReadError::OutOfRange { log_start, .. }) if offset < log_start => offset = log_start,
            Err(ReadError::OutOfRange { .. }) => return Ok(None),
            slice => break slice?,
        }
    };
    let batch = slice.load().map_err(|e| storage(offset, e))?;
    if batch.is_empty() {
        return Ok(None);
    }
    let header = BatchHeader::parse(&batch).map_err(|e| storage(offset, e))?;
    Ok(Some((header, batch)))
}
