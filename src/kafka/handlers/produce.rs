//! Produce (0): appends batches and returns their offsets.
//!
//! ```text
//!   submit:   decode -> resolve names -> validate each batch -> Broker::append (order fixed here)
//!   respond:  durable and applied -> offsets, in request order
//! ```
//!
//! An error affects a single partition. The others are stored.

use crate::access::Access;
use crate::call::{KafkaCall, now_ms};
use crate::endpoints::Endpoint;
use crate::errors;
use crate::partitions::{self, LeaderLookup};
use crate::refused_batches::Sequenced;
use crate::response::{KafkaResponse, RequestError};
use crate::topic_configs::MAX_AHEAD_MS;
use auth::Action;
use broker::{AppendBatch, AppendError, Appended};
use bytes::Bytes;
use cluster::catalog::{CatalogState, PreviousTopic, Topic};
use cluster::ids::{PartitionId, RangeId, TopicId};
use futures::FutureExt;
use futures::future::BoxFuture;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{BrokerId, ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use record::{BatchHeader, BatchLimits, Compression, TimestampType, restamp_time};
use record::{RecordBatchError, RecordFault};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Maximum decompressed size of a batch, as a protection against decompression bombs.
const MAX_DECOMPRESSED: u64 = BatchLimits::DEFAULT_MAX_DECOMPRESSED_BYTES;
/// Decompressed size up to which batches are validated in parallel. Larger ones are validated again, one request at a
/// time, because a decoder may need as much memory as its output.
const USUAL_DECOMPRESSED: u64 = 8 << 20;
/// Maximum decompressed size on the async worker, where a small bomb would delay other connections.
const INLINE_DECOMPRESSED: u64 = 1 << 20;
/// Requests with more bytes are validated on a blocking thread.
const INLINE: usize = 256 << 10;
/// The same for compressed batches, where a byte may expand to a thousand.
const INLINE_COMPRESSED: usize = 1 << 10;
/// Minimum wait for the result, as durability takes a sync, whatever `timeout_ms` says.
const LEAST_WAIT: Duration = Duration::from_secs(1);

/// A partition of the request, and the indexes of its entry in the response.
struct Target {
    entry: (usize, usize),
    topic: Arc<Topic>,
    partition: PartitionId,
}

impl Target {
    fn range(&self) -> RangeId {
        self.topic.partitions[self.partition.index as usize]
    }

    fn answer<'r>(&self, response: &'r mut ProduceResponse) -> &'r mut PartitionProduceResponse {
        let (topic, partition) = self.entry;
        &mut response.responses[topic].partition_responses[partition]
    }
}

struct ReceivedBatch {
    target: Target,
    sent: Bytes,
    limit: usize,
}

struct SubmittedBatch {
    target: Target,
    sequenced: Option<Sequenced>,
    /// The producer wrote to an earlier topic of this name or to an earlier store. Preceding batches
    /// may still be on their way to other members.
    waits: bool,
}

/// Why a batch is refused.
struct BatchError {
    code: ResponseError,
    message: Option<String>,
    /// The result of the validation.
    invalid: Option<RecordBatchError>,
}

impl BatchError {
    fn new(code: ResponseError, message: impl Into<String>) -> Self {
        Self {
            message: Some(message.into()),
            ..code.into()
        }
    }

    /// True if Kafka finds this error in the partition. Its log start offset is then part of the response.
    fn is_of_partition(&self) -> bool {
        let no_batch = matches!(
            self.invalid,
            Some(RecordBatchError::NoBatch { .. } | RecordBatchError::SeveralBatches | RecordBatchError::Magic(_))
        );
        !no_batch
            && matches!(
                self.code,
                ResponseError::InvalidRecord
                    | ResponseError::InvalidTimestamp
                    | ResponseError::OutOfOrderSequenceNumber
                    | ResponseError::InvalidProducerEpoch
                    | ResponseError::UnknownProducerId
            )
    }
}

impl From<ResponseError> for BatchError {
    fn from(code: ResponseError) -> Self {
        Self {
            code,
            message: None,
            invalid: None,
        }
    }
}

impl From<RecordBatchError> for BatchError {
    fn from(invalid: RecordBatchError) -> Self {
        Self {
            code: ResponseError::try_from_code(invalid.error_code()).unwrap_or(ResponseError::InvalidRecord),
            message: Some(invalid.to_string()),
            invalid: Some(invalid),
        }
    }
}

/// Validates and submits the batches. On return, their order is fixed.
pub(crate) async fn submit(call: KafkaCall, request: ProduceRequest) -> BoxFuture<'static, KafkaResponse> {
    let acks = request.acks;
    let wait = Duration::from_millis(request.timeout_ms.max(0) as u64).max(LEAST_WAIT);
    let state = call.view();
    let mut response = ProduceResponse::default();
    let received = received(&call, &state, request, &mut response);
    let outcomes = validate(&call, received).await;
    let producers = outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().ok());
    let next_producer_id = match producers.map(|batch| batch.header.producer_id).max() {
        Some(highest) if highest >= state.next_producer_id() => call.broker().producer_ids.next(highest).await,
        _ => state.next_producer_id(),
    };
    // Topic ids begin at 1, so 0 stands for the earlier store.
    let earlier_store = PreviousTopic {
        topic: TopicId(0),
        producers: state.first_producer_id(),
    };
    let others = call.broker().forward().reaches_others();
    let mut batches = Vec::with_capacity(outcomes.len());
    let mut submitted = Vec::with_capacity(outcomes.len());
    let mut redirected = Vec::new();
    for (ReceivedBatch { target, .. }, outcome) in outcomes {
        let mut batch = match outcome {
            Ok(batch) if batch.header.producer_id < next_producer_id => batch,
            Ok(batch) => {
                refuse(&call, &mut response, &target, unknown_producer(&batch.header));
                continue;
            }
            Err(error) => {
                refuse(&call, &mut response, &target, error);
                continue;
            }
        };
        let sequenced = Sequenced::new(batch.partition, &batch.header);
        let earlier = [target.topic.previous, Some(earlier_store)]
            .into_iter()
            .flatten()
            .find(|earlier| batch.header.producer_id < earlier.producers);
        let known = &call.peer.refused_batches;
        let leader = call
            .broker()
            .ranges
            .remote_leader(&target.topic, target.partition.index);
        if leader.is_some_and(|leader| call.must_redirect(leader)) {
            sequenced.into_iter().for_each(|batch| known.refused(batch));
            refuse(&call, &mut response, &target, ResponseError::NotLeaderOrFollower.into());
            redirected.push(target);
            continue;
        }
        batch.resumes = sequenced
            .zip(earlier)
            .is_some_and(|(batch, earlier)| known.may_begin(batch, earlier.topic, others));
        submitted.push(SubmittedBatch {
            target,
            sequenced,
            waits: others
                && earlier.is_some()
                && !batch.resumes
                && sequenced.is_some_and(|batch| known.may_be_in_flight(batch)),
        });
        batches.push(batch);
    }
    name_leaders(&call, &mut response, &redirected);
    let deadline = Instant::now() + wait;
    // `None` if there was no room for the batches in time.
    let answers = match batches.is_empty() {
        true => None,
        false => timeout_at(deadline, call.broker().appender.append(batches)).await.ok(),
    };
    let answer = async move {
        if !submitted.is_empty() {
            let answers = match answers {
                Some(answers) => timeout_at(deadline, answers).await.ok(),
                None => None,
            };
            fill(&call, &mut response, submitted, answers);
        }
        if acks == 0 {
            return without_answer(&response);
        }
        match call.encode(&response) {
            Ok(bytes) => KafkaResponse::Whole(bytes),
            Err(refusal) => KafkaResponse::Close(refusal),
        }
    };
    answer.boxed()
}

/// Unknown ids would fill the producer tables and collide with ids issued later.
fn unknown_producer(header: &BatchHeader) -> BatchError {
    let why = format!(
        "producer id {} was never issued by this store: restart the producer",
        header.producer_id
    );
    BatchError::new(ResponseError::UnknownProducerId, why)
}

/// With acks=0 there is no response. Kafka closes the connection after an error, so that the client refreshes its
/// metadata.
fn without_answer(response: &ProduceResponse) -> KafkaResponse {
    let failed = response
        .responses
        .iter()
        .flat_map(|t| &t.partition_responses)
        .any(|p| p.error_code != 0);
    match failed {
        true => KafkaResponse::Close(RequestError::Unacknowledged),
        false => KafkaResponse::Nothing,
    }
}

/// Prepares the response and lists the batches of existing partitions.
fn received(
    call: &KafkaCall,
    state: &CatalogState,
    request: ProduceRequest,
    response: &mut ProduceResponse,
) -> Vec<ReceivedBatch> {
    let access = Access::new(call, state);
    let whole = if !(-1..=1).contains(&request.acks) {
        Err(ResponseError::InvalidRequiredAcks)
    } else if request.transactional_id.is_some() {
        Err(ResponseError::TransactionalIdAuthorizationFailed)
    } else {
        Ok(())
    };
    let mut received = Vec::new();
    response.responses.reserve(request.topic_data.len());
    for data in request
        .topic_data
        .into_iter()
        .filter(|data| !data.partition_data.is_empty())
    {
        let topic = whole.and_then(|()| access.topic_of(Action::Write, &data.name, data.topic_id));
        let mut partitions = Vec::with_capacity(data.partition_data.len());
        for partition in data.partition_data {
            let mut answer = PartitionProduceResponse::default()
                .with_index(partition.index)
                .with_base_offset(-1);
            match topic.and_then(|topic| Ok((topic, partitions::index(topic, partition.index)?))) {
                Ok((topic, index)) => {
                    let sent = partition.records.unwrap_or_default();
                    let target = Target {
                        entry: (response.responses.len(), partitions.len()),
                        topic: topic.clone(),
                        partition: PartitionId { topic: topic.id, index },
                    };
                    received.push(ReceivedBatch {
                        limit: topic.max_bytes.unwrap_or(call.shared.config.max_message_bytes) as usize,
                        sent,
                        target,
                    });
                }
                Err(error) => answer.error_code = error.code(),
            }
            partitions.push(answer);
        }
        response.responses.push(
            TopicProduceResponse::default()
                .with_name(data.name)
                .with_topic_id(data.topic_id)
                .with_partition_responses(partitions),
        );
    }
    received
}

/// Validates the batches, on a blocking thread if that takes long.
async fn validate(
    call: &KafkaCall,
    items: Vec<ReceivedBatch>,
) -> Vec<(ReceivedBatch, Result<AppendBatch, BatchError>)> {
    let (version, walk) = (call.version, call.shared.config.walk_records);
    let work = move |items: Vec<ReceivedBatch>, cap: u64| -> Vec<_> {
        items
            .into_iter()
            .map(|item| {
                let outcome = check(&item, version, walk, cap);
                (item, outcome)
            })
            .collect()
    };
    let mut outcomes = match is_light(&items) {
        true => work(items, INLINE_DECOMPRESSED),
        false => {
            let _turn = call.shared.validators.acquire().await;
            off_reactor(move || work(items, USUAL_DECOMPRESSED)).await
        }
    };
    if outcomes.iter().any(|(_, outcome)| exceeds_cap(outcome)) {
        let _turn = call.shared.large_validations.acquire().await;
        outcomes = off_reactor(move || {
            for (item, outcome) in &mut outcomes {
                if exceeds_cap(outcome) {
                    *outcome = check(item, version, walk, MAX_DECOMPRESSED);
                }
            }
            outcomes
        })
        .await;
    }
    outcomes
}

/// True if the decompressed size exceeds the limit of this validation.
fn exceeds_cap(outcome: &Result<AppendBatch, BatchError>) -> bool {
    let fault = match outcome.as_ref().map_err(|error| &error.invalid) {
        Err(Some(RecordBatchError::Record { fault, .. })) => Some(fault),
        _ => None,
    };
    matches!(fault, Some(RecordFault::Expansion(_)))
}

async fn off_reactor<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        // The runtime is stopping, or the validation panicked: the connection ends with it.
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}

fn is_light(items: &[ReceivedBatch]) -> bool {
    // The codec is in the low bits of the attributes, at byte 21.
    let is_compressed = |sent: &[u8]| sent.get(22).is_some_and(|b| b & 7 != 0);
    let (mut plain, mut compressed) = (0, 0);
    for item in items {
        match is_compressed(&item.sent) {
            true => compressed += item.sent.len(),
            false => plain += item.sent.len(),
        }
    }
    plain <= INLINE && compressed <= INLINE_COMPRESSED
}

/// `cap` is the maximum decompressed size.
fn check(item: &ReceivedBatch, version: i16, walk: bool, cap: u64) -> Result<AppendBatch, BatchError> {
    let limits = BatchLimits {
        max_batch_bytes: item.limit,
        max_decompressed_bytes: cap,
        walk,
        needs_keys: item.target.topic.cleanup.policy.compacts(),
    };
    let valid = record::validate(&item.sent, &limits)?;
    if valid.header.is_transactional() {
        return Err(ResponseError::TransactionalIdAuthorizationFailed.into());
    }
    if valid.compression == Compression::Zstd && version < 7 {
        return Err(ResponseError::UnsupportedCompressionType.into());
    }
    let topic = &item.target.topic;
    let mut header = valid.header;
    let mut bytes = item.sent.slice(..valid.len);
    let mut max_timestamp = valid.max_timestamp;
    if header.timestamp_type() == TimestampType::LogAppendTime {
        if topic.log_append_time {
            let why = "producers can't use the timestamp type LogAppendTime";
            return Err(BatchError::new(ResponseError::InvalidTimestamp, why));
        }
        // As in Kafka, the topic's timestamp type applies. The actual record times become visible.
        (bytes, header) = create_time(&bytes, max_timestamp)?;
        max_timestamp = record::validate(&bytes, &limits)?.max_timestamp;
    }
    let max_ahead_ms = topic.max_ahead_ms.unwrap_or(MAX_AHEAD_MS);
    if !topic.log_append_time && max_timestamp > now_ms().saturating_add_unsigned(max_ahead_ms) {
        let why = format!(
            "a timestamp more than {max_ahead_ms} ms ahead of this node's clock (message.timestamp.after.max.ms)"
        );
        return Err(BatchError::new(ResponseError::InvalidTimestamp, why));
    }
    if let Some(max_behind_ms) = topic.max_behind_ms.filter(|_| !topic.log_append_time)
        && valid.min_timestamp < now_ms().saturating_sub_unsigned(max_behind_ms)
    {
        let why = format!(
            "a timestamp more than {max_behind_ms} ms behind this node's clock (message.timestamp.before.max.ms)"
        );
        return Err(BatchError::new(ResponseError::InvalidTimestamp, why));
    }
    if max_timestamp != header.max_timestamp && !topic.log_append_time {
        // As in Kafka, the header is corrected, because lookups by time rely on it.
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

fn refuse(call: &KafkaCall, response: &mut ProduceResponse, target: &Target, error: BatchError) {
    let answer = target.answer(response);
    answer.error_code = error.code.code();
    if error.is_of_partition()
        && let Ok(marks) = call.broker().local.marks(&target.topic, target.partition.index)
    {
        answer.log_start_offset = marks.log_start;
    }
    answer.error_message = error.message.map(StrBytes::from_string);
    let indexes = match error.invalid {
        Some(RecordBatchError::Record { index, .. }) => vec![index],
        Some(RecordBatchError::NoKey(indexes)) => indexes,
        _ => Vec::new(),
    };
    let named = indexes.into_iter().map(|index| {
        BatchIndexAndErrorMessage::default()
            .with_batch_index(index)
            .with_batch_index_error_message(answer.error_message.clone())
    });
    answer.record_errors = named.collect();
}

/// Writes the results into the response; `None`: they were not ready in time.
fn fill(
    call: &KafkaCall,
    response: &mut ProduceResponse,
    submitted: Vec<SubmittedBatch>,
    answers: Option<Vec<Result<Appended, AppendError>>>,
) {
    let mut answers = answers.into_iter().flatten();
    let mut moved = Vec::new();
    let known = &call.peer.refused_batches;
    for batch in submitted {
        let (target, sequenced) = (batch.target, batch.sequenced);
        match answers.next() {
            Some(Ok(appended)) => {
                let answer = target.answer(response);
                answer.base_offset = appended.base_offset;
                answer.log_append_time_ms = appended.log_append_time;
                answer.log_start_offset = appended.log_start;
                sequenced.into_iter().for_each(|batch| known.stored(batch));
            }
            Some(Err(error)) => {
                let code = match (&error, sequenced) {
                    (AppendError::OutOfOrderSequence { expected, .. }, Some(sequenced))
                        if known.is_gap_after_refusal(sequenced, *expected)
                            // Use the decision at arrival: the waiting time may have passed by now.
                            || batch.waits
                            || call.broker().forward().reaches_others() && known.may_be_in_flight(sequenced) =>
                    {
                        ResponseError::NotLeaderOrFollower
                    }
                    _ => errors::append(&error),
                };
                if let (AppendError::Propose(_), Some(sequenced)) = (&error, sequenced) {
                    known.refused(sequenced);
                }
                refuse(call, response, &target, BatchError::new(code, error.to_string()));
                if code == ResponseError::NotLeaderOrFollower {
                    moved.push(target);
                }
            }
            // The batch may still be stored. Only the producer may repeat it; an idempotent producer uses the same
            // sequence.
            None => {
                sequenced.into_iter().for_each(|batch| known.refused(batch));
                refuse(call, response, &target, ResponseError::RequestTimedOut.into());
            }
        }
    }
    name_leaders(call, response, &moved);
}

/// KIP-951: names the current leaders, which saves the client a metadata request. Earlier versions have no field for
/// them.
fn name_leaders(call: &KafkaCall, response: &mut ProduceResponse, moved: &[Target]) {
    if call.version < 10 || moved.is_empty() {
        return;
    }
    let state = call.view();
    let mut leaders = LeaderLookup::new(call, &state);
    for target in moved {
        if let Some((broker, epoch)) = leaders.of(target.range()) {
            target.answer(response).current_leader = LeaderIdAndEpoch::default()
                .with_leader_id(BrokerId(broker))
                .with_leader_epoch(epoch);
            if response.node_endpoints.is_empty() {
                response.node_endpoints = leaders.brokers().listed().iter().map(endpoint).collect();
            }
        }
    }
}

fn endpoint(broker: &Endpoint) -> NodeEndpoint {
    NodeEndpoint::default()
        .with_node_id(BrokerId(broker.broker))
        .with_host(StrBytes::from_string(broker.host.clone()))
        .with_port(i32::from(broker.port))
}
