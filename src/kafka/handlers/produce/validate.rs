//! Checks the batches of a produce request: their records, and the topic's rules for timestamps.

use super::ReceivedBatch;
use super::results::BatchError;
use crate::call::KafkaCall;
use broker::{AppendBatch, MAX_AHEAD_MS};
use bytes::Bytes;
use kafka_protocol::ResponseError;
use record::{BatchHeader, BatchLimits, Compression, RecordBatchError, RecordFault, TimestampType, restamp_time};
use storage::threads::{blocking, finished};

/// Maximum decompressed size of a batch, as a protection against decompression bombs.
const MAX_DECOMPRESSED: u64 = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;
/// The limit on a batch's decompressed size, in bytes, for the first attempt to validate it. Any number of these
/// attempts may run in parallel. A batch that exceeds the limit is validated again with the limit `MAX_DECOMPRESSED`.
/// Only one request at a time may make that second attempt, because decompression may need as much memory as its
/// output.
const USUAL_DECOMPRESSED: u64 = 8 << 20;
/// Maximum decompressed size of a batch that is validated directly on the async worker thread. Without this limit, a
/// small but highly compressed batch could delay other connections.
const INLINE_DECOMPRESSED: u64 = 1 << 20;
/// Requests with more uncompressed bytes than this are validated on a blocking thread.
const INLINE_BYTES: usize = 256 << 10;
/// Requests with more compressed bytes than this are validated on a blocking thread. The limit is low because
/// decompression can expand data a thousandfold.
const INLINE_COMPRESSED: usize = 1 << 10;
/// Validates the batches, on a blocking thread if that takes long.
pub(super) async fn validate(
    call: &KafkaCall,
    items: Vec<ReceivedBatch>,
) -> Vec<(ReceivedBatch, Result<AppendBatch, BatchError>)> {
    let version = call.version;
    // Check timestamps against the store's clock, which the other members confirm. Otherwise a member with a wrong
    // clock would refuse valid records.
    let now_ms = call.broker().confirmed_now_ms().await;
    let work = move |items: Vec<ReceivedBatch>, cap: u64| -> Vec<_> {
        items
            .into_iter()
            .map(|mut item| {
                let outcome = check(&mut item, version, now_ms, cap);
                (item, outcome)
            })
            .collect()
    };
    let mut outcomes = if is_light(&items) {
        work(items, INLINE_DECOMPRESSED)
    } else {
        let _permit = call.shared.validators.acquire().await;
        finished(blocking(move || work(items, USUAL_DECOMPRESSED))).await
    };
    if outcomes.iter().any(|(_, outcome)| exceeds_cap(outcome)) {
        let _permit = call.shared.large_validations.acquire().await;
        outcomes = finished(blocking(move || {
            for (item, outcome) in &mut outcomes {
                if exceeds_cap(outcome) {
                    *outcome = check(item, version, now_ms, MAX_DECOMPRESSED);
                }
            }
            outcomes
        }))
        .await;
    }
    outcomes
}

/// True if validation stopped because the decompressed batch exceeds the size limit that this validation was given.
fn exceeds_cap(outcome: &Result<AppendBatch, BatchError>) -> bool {
    let fault = match outcome.as_ref().map_err(|error| &error.invalid) {
        Err(Some(RecordBatchError::Record { fault, .. })) => Some(fault),
        _ => None,
    };
    matches!(fault, Some(RecordFault::Expansion(_)))
}

fn is_light(items: &[ReceivedBatch]) -> bool {
    // The codec is in the low bits of the attributes, which are bytes 21 and 22.
    let is_compressed = |sent: &[u8]| sent.get(22).is_some_and(|b| b & 7 != 0);
    let mut plain = 0;
    let mut compressed = 0;
    for item in items {
        if is_compressed(&item.sent) {
            compressed += item.sent.len()
        } else {
            plain += item.sent.len()
        }
    }
    plain <= INLINE_BYTES && compressed <= INLINE_COMPRESSED
}

/// Validates one batch, and prepares it for the append. `cap` is the maximum decompressed size in bytes. Sets
/// `item.records_bytes`.
fn check(item: &mut ReceivedBatch, version: i16, now_ms: i64, cap: u64) -> Result<AppendBatch, BatchError> {
    let limits = BatchLimits {
        max_batch_bytes: item.limit,
        max_decompressed_bytes: cap,
        needs_keys: item.target.topic.cleanup.policy.compacts(),
    };
    let (mut bytes, valid) = record::validate_or_repair(&item.sent, &limits)?;
    if valid.header.is_transactional() {
        return Err(ResponseError::TransactionalIdAuthorizationFailed.into());
    }
    if valid.compression == Compression::Zstd && version < 7 {
        return Err(ResponseError::UnsupportedCompressionType.into());
    }
    item.records_bytes = valid.records_bytes;
    let topic = &item.target.topic;
    let mut header = valid.header;
    let mut max_timestamp = valid.max_timestamp;
    if header.timestamp_type() == TimestampType::LogAppendTime {
        if topic.log_append_time {
            let why = "producers can't use the timestamp type LogAppendTime";
            return Err(BatchError::new(ResponseError::InvalidTimestamp, why));
        }
        // The batch says LogAppendTime, but the topic uses CreateTime. As in Kafka, the topic's type wins. The records'
        // own timestamps then count, so validate the batch again.
        (bytes, header) = create_time(&bytes, max_timestamp)?;
        max_timestamp = record::validate(&bytes, &limits)?.max_timestamp;
    }
    let max_ahead_ms = topic.max_ahead_ms.unwrap_or(MAX_AHEAD_MS);
    if !topic.log_append_time && max_timestamp > now_ms.saturating_add_unsigned(max_ahead_ms) {
        let why = format!(
            "a timestamp more than {max_ahead_ms} ms ahead of the store's clock (message.timestamp.after.max.ms)"
        );
        return Err(BatchError::new(ResponseError::InvalidTimestamp, why));
    }
    if let Some(max_behind_ms) = topic.max_behind_ms.filter(|_| !topic.log_append_time)
        && valid.min_timestamp < now_ms.saturating_sub_unsigned(max_behind_ms)
    {
        let why = format!(
            "a timestamp more than {max_behind_ms} ms behind the store's clock (message.timestamp.before.max.ms)"
        );
        return Err(BatchError::new(ResponseError::InvalidTimestamp, why));
    }
    if max_timestamp != header.max_timestamp && !topic.log_append_time {
        // The header's maximum timestamp does not match the records. Correct it, as Kafka does, because lookups by time
        // rely on it.
        (bytes, header) = create_time(&bytes, max_timestamp)?;
    }
    Ok(AppendBatch {
        partition: item.target.partition,
        range: item.target.range(),
        header,
        bytes,
        log_append_time: topic.log_append_time,
        resumes: false,
    })
}

fn create_time(bytes: &Bytes, max_timestamp: i64) -> Result<(Bytes, BatchHeader), BatchError> {
    let invalid = |_| BatchError::from(ResponseError::InvalidRecord);
    let bytes = restamp_time(bytes, TimestampType::CreateTime, max_timestamp)
        .map_err(invalid)?
        .to_bytes();
    let header = BatchHeader::parse(&bytes).map_err(invalid)?;
    Ok((bytes, header))
}
