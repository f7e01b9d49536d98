//! Conversions between the broker's types and the messages of `proto/`.

use super::RemoteFetchRequest;
use crate::reads::batch_run::BatchRun;
use crate::reads::fetch::{FetchFrom, Fetched};
use crate::reads::offset_query::{OffsetMatch, OffsetQuery, OffsetQueryResult};
use crate::{AccessError, PartitionOffsets};
use partition_log::Offset;
use partition_log::{ReadError, Slice};
use proto::offset_query::Find;
use proto::read_failure::Reason;
use proto::{FoundOffset, PartitionResponse, ReadFailure, RecordFetch};
use std::time::Duration;
use storage::ids::PartitionId;

pub(super) fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

pub(super) fn encode_part((partition, from): (PartitionId, FetchFrom)) -> proto::FetchFrom {
    proto::FetchFrom {
        topic: partition.topic.0,
        index: partition.index,
        offset: from.offset.0,
        max_bytes: from.max_bytes as u64,
        leader_epoch: from.leader_epoch,
        last_fetched_epoch: from.last_fetched_epoch,
    }
}

pub(super) fn decode_part(from: proto::FetchFrom) -> (PartitionId, FetchFrom) {
    let read = FetchFrom {
        offset: Offset(from.offset),
        max_bytes: size(from.max_bytes),
        leader_epoch: from.leader_epoch,
        last_fetched_epoch: from.last_fetched_epoch,
    };
    (PartitionId::new(from.topic, from.index), read)
}

impl From<RemoteFetchRequest> for RecordFetch {
    fn from(fetch: RemoteFetchRequest) -> Self {
        Self {
            wait_ms: u32::try_from(fetch.wait.as_millis()).unwrap_or(u32::MAX),
            min_bytes: fetch.min_bytes as u64,
            max_bytes: fetch.max_bytes as u64,
            first_whole: fetch.first_whole,
            partitions: fetch.parts.into_iter().map(encode_part).collect(),
            session: None,
        }
    }
}

impl From<RecordFetch> for RemoteFetchRequest {
    fn from(fetch: RecordFetch) -> Self {
        Self {
            wait: Duration::from_millis(fetch.wait_ms.into()),
            min_bytes: size(fetch.min_bytes),
            max_bytes: size(fetch.max_bytes),
            first_whole: fetch.first_whole,
            parts: fetch.partitions.into_iter().map(decode_part).collect(),
        }
    }
}

impl From<OffsetQuery> for Find {
    fn from(query: OffsetQuery) -> Self {
        match query {
            OffsetQuery::Offsets => Self::Offsets(true),
            OffsetQuery::Unconfirmed => Self::Unconfirmed(true),
            OffsetQuery::Earliest => Self::Earliest(true),
            OffsetQuery::ByTimestamp(timestamp) => Self::ByTimestamp(timestamp),
            OffsetQuery::MaxTimestamp => Self::MaxTimestamp(true),
            OffsetQuery::EpochEnd(epoch) => Self::EpochEnd(epoch),
            OffsetQuery::AppendTime(offset) => Self::AppendTime(offset.0),
            OffsetQuery::Since(append_ms) => Self::Since(append_ms),
            OffsetQuery::FromId(id) => Self::FromId(id),
            OffsetQuery::UnconfirmedFromId(id) => Self::UnconfirmedFromId(id),
            OffsetQuery::IdBefore(end) => Self::IdBefore(end.0),
        }
    }
}

impl From<Find> for OffsetQuery {
    fn from(find: Find) -> Self {
        match find {
            Find::Offsets(_) => Self::Offsets,
            Find::Unconfirmed(_) => Self::Unconfirmed,
            Find::Earliest(_) => Self::Earliest,
            Find::ByTimestamp(timestamp) => Self::ByTimestamp(timestamp),
            Find::MaxTimestamp(_) => Self::MaxTimestamp,
            Find::EpochEnd(epoch) => Self::EpochEnd(epoch),
            Find::AppendTime(offset) => Self::AppendTime(Offset(offset)),
            Find::Since(append_ms) => Self::Since(append_ms),
            Find::FromId(id) => Self::FromId(id),
            Find::UnconfirmedFromId(id) => Self::UnconfirmedFromId(id),
            Find::IdBefore(end) => Self::IdBefore(Offset(end)),
        }
    }
}

impl From<&AccessError> for ReadFailure {
    fn from(error: &AccessError) -> Self {
        let mut failure = Self::default();
        let reason = match error {
            AccessError::NotLeader => Reason::NotLeader,
            AccessError::FencedEpoch => Reason::FencedEpoch,
            AccessError::UnknownEpoch => Reason::UnknownEpoch,
            AccessError::Read(ReadError::OutOfRange {
                requested,
                log_start,
                log_end,
            }) => {
                failure.requested = requested.0;
                failure.log_start = log_start.0;
                failure.log_end = log_end.0;
                Reason::OutOfRange
            }
            AccessError::Read(ReadError::Storage { file, position, why }) => {
                failure.file = file.clone();
                failure.position = *position;
                failure.why = why.clone();
                Reason::Storage
            }
            // The receiver only passes this reason on to its client, and never counts it as damage.
            AccessError::Read(ReadError::Shortage { file, why }) => {
                failure.file = file.clone();
                failure.why = why.clone();
                Reason::Storage
            }
        };
        failure.set_reason(reason);
        failure
    }
}

impl From<ReadFailure> for AccessError {
    fn from(failure: ReadFailure) -> Self {
        match failure.reason() {
            Reason::NotLeader => Self::NotLeader,
            Reason::FencedEpoch => Self::FencedEpoch,
            Reason::UnknownEpoch => Self::UnknownEpoch,
            Reason::OutOfRange => Self::Read(ReadError::OutOfRange {
                requested: Offset(failure.requested),
                log_start: Offset(failure.log_start),
                log_end: Offset(failure.log_end),
            }),
            Reason::Storage => Self::Read(ReadError::Storage {
                file: failure.file,
                position: failure.position,
                why: failure.why,
            }),
        }
    }
}

/// A result of a read in one partition, as sent to another member.
pub(super) trait PartitionResult: Sized {
    /// Converts the result to a response whose offset fields are not yet set. The partition's offsets are returned
    /// separately.
    fn encode(&self) -> (&PartitionOffsets, PartitionResponse);
    fn decode(offsets: PartitionOffsets, response: PartitionResponse) -> Self;
}

/// The encoding omits the records, which are sent separately.
impl PartitionResult for Fetched {
    fn encode(&self) -> (&PartitionOffsets, PartitionResponse) {
        let diverging = self.diverging.map(|(leader_epoch, offset)| FoundOffset {
            offset: offset.0,
            timestamp: None,
            leader_epoch: Some(leader_epoch),
        });
        let response = PartitionResponse {
            found: diverging,
            offset: self.slice.next.0,
            bytes: self.slice.bytes as u64,
            ..PartitionResponse::default()
        };
        (&self.offsets, response)
    }

    fn decode(offsets: PartitionOffsets, response: PartitionResponse) -> Self {
        Self {
            offsets,
            diverging: response
                .found
                .and_then(|found| Some((found.leader_epoch?, Offset(found.offset)))),
            slice: Slice {
                bytes: size(response.bytes),
                next: Offset(response.offset),
                ..Slice::default()
            },
        }
    }
}

impl PartitionResult for OffsetQueryResult {
    fn encode(&self) -> (&PartitionOffsets, PartitionResponse) {
        let found = self.found.map(|found| FoundOffset {
            offset: found.offset.0,
            timestamp: found.timestamp,
            leader_epoch: found.leader_epoch,
        });
        let response = PartitionResponse {
            found,
            ..PartitionResponse::default()
        };
        (&self.offsets, response)
    }

    fn decode(offsets: PartitionOffsets, response: PartitionResponse) -> Self {
        let found = response.found;
        Self {
            offsets,
            found: found.map(|found| OffsetMatch {
                offset: Offset(found.offset),
                timestamp: found.timestamp,
                leader_epoch: found.leader_epoch,
            }),
        }
    }
}

impl PartitionResult for BatchRun {
    fn encode(&self) -> (&PartitionOffsets, PartitionResponse) {
        let response = PartitionResponse {
            offset: self.from.0,
            batches: self.batches.clone(),
            ..PartitionResponse::default()
        };
        (&self.offsets, response)
    }

    fn decode(offsets: PartitionOffsets, response: PartitionResponse) -> Self {
        Self {
            offsets,
            from: Offset(response.offset),
            batches: response.batches,
        }
    }
}

pub(super) fn encode<T: PartitionResult>(result: &Result<T, AccessError>) -> PartitionResponse {
    match result.as_ref().map(T::encode) {
        Ok((offsets, response)) => PartitionResponse {
            log_start: offsets.log_start.0,
            high_watermark: offsets.high_watermark.0,
            log_end: offsets.log_end.0,
            leader_epoch: offsets.leader_epoch,
            size: offsets.size,
            ..response
        },
        Err(error) => PartitionResponse {
            failure: Some(error.into()),
            ..PartitionResponse::default()
        },
    }
}

pub(super) fn decode<T: PartitionResult>(response: PartitionResponse) -> Result<T, AccessError> {
    if let Some(failure) = response.failure {
        return Err(failure.into());
    }
    let offsets = PartitionOffsets {
        log_start: Offset(response.log_start),
        high_watermark: Offset(response.high_watermark),
        log_end: Offset(response.log_end),
        leader_epoch: response.leader_epoch,
        size: response.size,
    };
    Ok(T::decode(offsets, response))
}
