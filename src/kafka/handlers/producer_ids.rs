//! InitProducerId (22): ids for idempotent producers.

use crate::access::Access;
use crate::call::KafkaCall;
use auth::Action;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};

/// Issues a new id with epoch 0, even if the producer sends its current id (KIP-360, version 3). In Kafka, too, only
/// transactional producers keep their ids. Transactions are refused.
pub(crate) async fn init_producer_id(call: &KafkaCall, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let failed = |error: ResponseError| {
        InitProducerIdResponse::default()
            .with_error_code(error.code())
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1)
    };
    match request.transactional_id {
        // Kafka returns INVALID_REQUEST for an empty transactional id.
        Some(id) if id.is_empty() => return failed(ResponseError::InvalidRequest),
        Some(_) => return failed(ResponseError::TransactionalIdAuthorizationFailed),
        None => {}
    }
    if (request.producer_id.0 == -1) != (request.producer_epoch == -1) {
        return failed(ResponseError::InvalidRequest);
    }
    // As in Kafka, the caller needs the permission to write to at least one topic.
    let state = call.view();
    let access = Access::new(call, &state);
    if !access.may_somewhere(Action::Write) {
        return failed(access.refused(
            Action::Write,
            "a producer id",
            ResponseError::ClusterAuthorizationFailed,
        ));
    }
    match call.broker().producer_ids.issue().await {
        Ok(id) => InitProducerIdResponse::default()
            .with_producer_id(ProducerId(id))
            .with_producer_epoch(0),
        // Return COORDINATOR_LOAD_IN_PROGRESS, which all clients retry. A retry is safe, as no id is issued twice.
        Err(error) => {
            tracing::warn!(%error, "can't issue a producer id");
            failed(ResponseError::CoordinatorLoadInProgress)
        }
    }
}
