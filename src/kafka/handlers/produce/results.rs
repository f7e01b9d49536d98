//! Writes the outcome of each batch into the produce response.

use super::Target;
use super::admit::SubmittedBatch;
use crate::call::KafkaCall;
use crate::client_library::ClientLibrary;
use crate::endpoints::Endpoint;
use crate::errors;
use crate::partitions::LeaderLookup;
use auth::Subject;
use broker::{AppendError, Appended};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::{BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint};
use kafka_protocol::messages::{BrokerId, ProduceResponse};
use kafka_protocol::protocol::StrBytes;
use record::RecordBatchError;

/// The approximate maximum number of invalid records that a response lists. The limit is divided equally among the
/// batches, but each batch may list at least one record.
const MAX_RECORD_ERRORS: usize = 1000;

/// Why a batch is refused.
pub(super) struct BatchError {
    code: ResponseError,
    message: Option<String>,
    /// The validation error, if the batch is refused because it is invalid.
    pub invalid: Option<RecordBatchError>,
}

impl BatchError {
    pub fn new(code: ResponseError, message: impl Into<String>) -> Self {
        Self {
            message: Some(message.into()),
            ..code.into()
        }
    }

    /// Whether the response for this error includes the partition's log start offset. This follows Apache Kafka, which
    /// includes the offset for errors that it detects during the append.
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

pub(super) fn refuse(call: &KafkaCall, response: &mut ProduceResponse, target: &Target, error: BatchError) {
    // A wrong checksum counts as retriable, although a retry rarely helps.
    if !error.code.is_retriable() || error.invalid.is_some() {
        call.shared.refused_batches_log.log_limited(|more| {
            let user = match &call.subject {
                Subject::User(user) => &*user.name,
                Subject::Anonymous | Subject::LocalShell => "",
            };
            let topic = target.topic.full_name();
            let partition = target.partition.index;
            let reason = error.message.clone().unwrap_or_else(|| error.code.to_string());
            tracing::warn!(user, topic, partition, reason, more, "a batch is refused");
        });
    }
    let batches = response.responses.len() * response.responses[target.entry.0].partition_responses.len();
    let partition = target.partition_response(response);
    partition.error_code = error.code.code();
    if error.is_of_partition()
        && let Ok(offsets) = call.broker().local.offsets(&target.topic, target.partition.index)
    {
        partition.log_start_offset = offsets.log_start.0;
    }
    partition.error_message = error.message.map(StrBytes::from_string);
    let indexes = match error.invalid {
        Some(RecordBatchError::Record { index, .. }) => vec![index],
        Some(RecordBatchError::NoKey(indexes)) => indexes,
        _ => Vec::new(),
    };
    let named = indexes
        .into_iter()
        .take(MAX_RECORD_ERRORS.div_ceil(batches))
        .map(|index| {
            BatchIndexAndErrorMessage::default()
                .with_batch_index(index)
                .with_batch_index_error_message(partition.error_message.clone())
        });
    partition.record_errors = named.collect();
}

/// Writes the results of the appends into the response. `results` is `None` if they were not ready in time.
pub(super) fn fill(
    call: &KafkaCall,
    response: &mut ProduceResponse,
    submitted: Vec<SubmittedBatch>,
    results: Option<Vec<Result<Appended, AppendError>>>,
) {
    let mut results = results.into_iter().flatten();
    let mut moved = Vec::new();
    let refused_batches = &call.peer.refused_batches;
    for batch in submitted {
        let target = &batch.target;
        let sequenced = batch.sequenced;
        match results.next() {
            Some(Ok(appended)) => {
                let partition = target.partition_response(response);
                partition.base_offset = appended.base_offset.0;
                partition.log_append_time_ms = appended.log_append_time;
                partition.log_start_offset = appended.log_start.0;
                sequenced.into_iter().for_each(|batch| refused_batches.stored(batch));
                if sequenced.is_none() && has_moved(call, target) {
                    moved.push(batch.target);
                }
            }
            Some(Err(error)) => {
                let code = error_code(call, &batch, &error);
                if let AppendError::Propose(_) | AppendError::NotEnoughReplicas | AppendError::StorageQuota = &error
                    && let Some(sequenced) = sequenced
                {
                    refused_batches.refused(sequenced);
                }
                refuse(call, response, target, BatchError::new(code, error.to_string()));
                if code == ResponseError::NotLeaderOrFollower {
                    moved.push(batch.target);
                }
            }
            // The append timed out, but the batch may still be stored. This member does not retry it. That is left to
            // the producer, whose retry has the same sequence number if it is idempotent.
            None => {
                sequenced.into_iter().for_each(|batch| refused_batches.refused(batch));
                refuse(call, response, target, ResponseError::RequestTimedOut.into());
            }
        }
    }
    name_leaders(call, response, &moved);
}

fn has_moved(call: &KafkaCall, target: &Target) -> bool {
    let leader = call
        .broker()
        .ranges
        .remote_leader(&target.topic, target.partition.index);
    leader.is_some_and(|leader| call.hints_at(leader))
}

/// The error code for a failed append. A gap in a producer's sequence numbers gets a retriable error code if the
/// missing batches were refused or may still arrive.
fn error_code(call: &KafkaCall, batch: &SubmittedBatch, error: &AppendError) -> ResponseError {
    if let (AppendError::OutOfOrderSequence { expected, .. }, Some(sequenced)) = (error, batch.sequenced) {
        let known = &call.peer.refused_batches;
        // Unlike other clients, Java's producer gets OUT_OF_ORDER_SEQUENCE_NUMBER even if the missing batch may still
        // arrive. It retries by itself if that batch is in flight, and otherwise needs this error to start a new epoch.
        // It gets a retriable error only while the partition still waits for the producer's first batch.
        let is_java = call.peer.library.get() == Some(&ClientLibrary::Java);
        let may_close = || known.may_gap_close(sequenced, *expected, call.broker().forward().has_peers());
        // A sequence gap gets a retriable error only for a limited time. `is_gap_retriable` was set when the batch
        // arrived, so it holds even if that time has run out during the append.
        let awaits_first = batch.is_gap_retriable && (!is_java || *expected == 0);
        if awaits_first || !is_java && may_close() {
            return ResponseError::NotLeaderOrFollower;
        }
    }
    errors::append(error)
}

/// KIP-951: names the current leaders of the `moved` partitions, which saves the client a metadata request. Versions
/// before 10 have no field for leaders.
pub(super) fn name_leaders(call: &KafkaCall, response: &mut ProduceResponse, moved: &[Target]) {
    if call.version < 10 || moved.is_empty() {
        return;
    }
    let state = call.view();
    let mut leaders = LeaderLookup::new(call, &state);
    for target in moved {
        if let Some((broker, epoch)) = leaders.of(target.range()) {
            target.partition_response(response).current_leader = LeaderIdAndEpoch::default()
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
        .with_rack(broker.rack.clone().map(StrBytes::from_string))
        .with_port(i32::from(broker.port))
}
