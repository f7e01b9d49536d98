//! ListOffsets (2) and OffsetForLeaderEpoch (23): offsets by time and by epoch.

use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors;
use crate::partitions::{self, NO_EPOCH};
use auth::Action;
use broker::{AccessError, OffsetQuery, OffsetQueryResult, PartitionQuery};
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, TopicName,
};
use partition_log::ReadError;
use std::collections::HashSet;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The special timestamp that asks for the record with the largest timestamp (KIP-734, from version 7).
const MAX_TIMESTAMP: i64 = -3;
/// KIP-405, from version 8: the first local offset. There is no tiered storage, so it is the log start.
const EARLIEST_LOCAL: i64 = -4;
/// KIP-1005, from version 9: the last offset in tiered storage.
const LATEST_TIERED: i64 = -5;

/// The offset, timestamp and leader epoch that a lookup found. Each is -1 if there is none.
type FoundOffset = (i64, i64, i32);
const NOTHING: FoundOffset = (-1, -1, NO_EPOCH);

/// The result for each partition of a request, in the order of the request.
type Results<P> = Vec<(TopicName, Vec<(P, Result<OffsetQueryResult, ResponseError>)>)>;

/// Looks up an offset for each partition of a request. The closure `query` converts a partition's entry in the request
/// into the partition index, the leader epoch that the client knows, and the offset to look for.
async fn query_partitions<P>(
    call: &KafkaCall,
    topics: Vec<(TopicName, Vec<P>)>,
    query: impl Fn(&TopicName, &P) -> Result<(i32, i32, OffsetQuery), ResponseError>,
) -> Results<P> {
    let state = call.view();
    let access = Access::new(call, &state);
    let mut queries = Vec::new();
    let mut requested = Vec::with_capacity(topics.len());
    for (name, partitions) in topics {
        let topic = access.topic(Action::Describe, &name);
        let partitions = partitions.into_iter().map(|partition| {
            let query = topic.and_then(|topic| {
                let (index, epoch, query) = query(&name, &partition)?;
                let index = partitions::index(topic, index)?;
                queries.push(PartitionQuery::new(topic, index, query));
                Ok(epoch)
            });
            (partition, query)
        });
        let partitions: Vec<_> = partitions.collect();
        requested.push((name, partitions));
    }
    let mut results = call.shared.broker.queries.query_offsets(queries).await.into_iter();
    let mut next = |epoch| -> Result<OffsetQueryResult, AccessError> {
        let result = results.next().unwrap_or(Err(AccessError::NotLeader))?;
        result.offsets.check_epoch(epoch)?;
        Ok(result)
    };
    let topics = requested.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(partition, queried)| {
            let result = queried.and_then(|epoch| next(epoch).map_err(|error| lookup_error(&error)));
            (partition, result)
        });
        let partitions = partitions.collect();
        (name, partitions)
    });
    topics.collect()
}

pub(crate) async fn list_offsets(call: &KafkaCall, request: ListOffsetsRequest) -> ListOffsetsResponse {
    // A repeated partition appears once in the response, with INVALID_REQUEST.
    let duplicates = duplicates(&request.topics);
    let is_repeated = |name: &TopicName, partition: &ListOffsetsPartition| {
        !duplicates.is_empty() && duplicates.contains(&(name.0.clone(), partition.partition_index))
    };
    let mut seen = HashSet::new();
    let topics = request.topics.into_iter().filter_map(|topic| {
        let name = topic.name;
        let mut partitions = topic.partitions;
        partitions.retain(|p| !is_repeated(&name, p) || seen.insert((name.0.clone(), p.partition_index)));
        (!partitions.is_empty()).then_some((name, partitions))
    });
    let query = |name: &TopicName, partition: &ListOffsetsPartition| {
        if is_repeated(name, partition) {
            return Err(ResponseError::InvalidRequest);
        }
        let query = query_for(call.version, partition.timestamp);
        Ok((partition.partition_index, partition.current_leader_epoch, query))
    };
    let results = query_partitions(call, topics.collect(), query).await;
    let topics = results.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(requested, result)| {
            let response = ListOffsetsPartitionResponse::default().with_partition_index(requested.partition_index);
            match result.and_then(|result| found(call.version, &requested, &result)) {
                Ok((offset, timestamp, epoch)) => response
                    .with_offset(offset)
                    .with_timestamp(timestamp)
                    .with_leader_epoch(if call.version >= 4 { epoch } else { NO_EPOCH }),
                Err(error) => response.with_error_code(error.code()),
            }
        });
        ListOffsetsTopicResponse::default()
            .with_partitions(partitions.collect())
            .with_name(name)
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

fn duplicates(topics: &[ListOffsetsTopic]) -> HashSet<(kafka_protocol::protocol::StrBytes, i32)> {
    topics
        .iter()
        .flat_map(|t| t.partitions.iter().map(|p| (t.name.0.clone(), p.partition_index)))
        .duplicates()
        .collect()
}

/// The first version of ListOffsets that supports this timestamp. Negative timestamps have special meanings.
fn first_version(timestamp: i64) -> i16 {
    match timestamp {
        0.. | LATEST | EARLIEST => 0,
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        _ => i16::MAX,
    }
}

fn query_for(version: i16, timestamp: i64) -> OffsetQuery {
    match timestamp {
        _ if version < first_version(timestamp) => OffsetQuery::Offsets,
        EARLIEST | EARLIEST_LOCAL => OffsetQuery::Earliest,
        MAX_TIMESTAMP => OffsetQuery::MaxTimestamp,
        0.. => OffsetQuery::ByTimestamp(timestamp),
        _ => OffsetQuery::Offsets,
    }
}

fn found(
    version: i16,
    requested: &ListOffsetsPartition,
    result: &OffsetQueryResult,
) -> Result<FoundOffset, ResponseError> {
    let offsets = &result.offsets;
    if version < first_version(requested.timestamp) {
        return Err(ResponseError::UnsupportedVersion);
    }
    match requested.timestamp {
        LATEST => Ok((offsets.high_watermark.0, -1, offsets.leader_epoch)),
        LATEST_TIERED => Ok(NOTHING),
        _ => Ok(result.found.map_or(NOTHING, |found| {
            (
                found.offset.0,
                found.timestamp.unwrap_or(-1),
                found.leader_epoch.unwrap_or(NO_EPOCH),
            )
        })),
    }
}

fn lookup_error(error: &AccessError) -> ResponseError {
    if let AccessError::Read(error @ ReadError::Storage { .. }) = error {
        tracing::debug!(%error, "can't read a partition");
    }
    errors::access(error)
}

pub(crate) async fn offset_for_leader_epoch(
    call: &KafkaCall,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.into_iter().map(|t| (t.topic, t.partitions));
    let query = |_: &TopicName, partition: &OffsetForLeaderPartition| {
        let query = match partition.leader_epoch {
            epoch @ 0.. => OffsetQuery::EpochEnd(epoch),
            _ => OffsetQuery::Offsets,
        };
        Ok((partition.partition, partition.current_leader_epoch, query))
    };
    let results = query_partitions(call, topics.collect(), query).await;
    let topics = results.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(requested, result)| {
            let response = EpochEndOffset::default().with_partition(requested.partition);
            match result.map(|result| epoch_end(&requested, &result)) {
                Ok((epoch, end)) => response.with_leader_epoch(epoch).with_end_offset(end),
                Err(error) => response.with_error_code(error.code()),
            }
        });
        OffsetForLeaderTopicResult::default()
            .with_partitions(partitions.collect())
            .with_topic(name)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

/// Returns the newest leader epoch that is not above the requested one, and the offset at which that epoch ends. The
/// current epoch ends at the log end. A future epoch gives (-1, -1). An epoch older than all known epochs ends at the
/// log start.
///
/// The exception is epoch 0 in a log without migrated batches. No leader has had that epoch, so a client has committed
/// it instead of -1. It ends at the log end, as in a new topic of Kafka. Otherwise the group's next consumer would
/// assume a truncation, and read the partition again.
fn epoch_end(requested: &OffsetForLeaderPartition, result: &OffsetQueryResult) -> (i32, i64) {
    let offsets = &result.offsets;
    let epoch = requested.leader_epoch;
    if epoch == offsets.leader_epoch {
        return (epoch, offsets.log_end.0);
    }
    if epoch == NO_EPOCH || epoch > offsets.leader_epoch {
        return (NO_EPOCH, -1);
    }
    let end = result.found.and_then(|end| Some((end.leader_epoch?, end.offset.0)));
    match end.unwrap_or((epoch, offsets.log_start.0)) {
        (0, end) if end <= offsets.log_start.0 => (0, offsets.log_end.0),
        end => end,
    }
}

#[cfg(test)]
mod tests;
