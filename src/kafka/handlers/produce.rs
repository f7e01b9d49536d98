//! Produce (0): appends batches and returns their offsets.
//!
//! ```text
//!   at once:  resolve names -> validate -> recompress -> admit producers -> Appender::append (order fixed here)
//!   later:    durable and applied -> offsets, in request order
//! ```
//!
//! An error affects a single partition. The batches of the other partitions are still stored.

mod admit;
mod recompress;
mod results;
mod validate;

use crate::access::Access;
use crate::barrier;
use crate::call::KafkaCall;
use crate::partitions;
use crate::response::{KafkaResponse, RequestError};
use crate::table::Api;
use crate::throttle;
use admit::admit;
use auth::Action;
use broker::{AppendBatch, AppendError, Appended, topic_encoding};
use bytes::Bytes;
use cluster::catalog::{CatalogState, Topic};
use cluster::lease::{Origin, renew_tickets_until};
use futures::FutureExt;
use futures::future::BoxFuture;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use recompress::{defer, recompress};
use record::{BatchHeader, Encoding};
use results::{BatchError, fill};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use storage::ids::{PartitionId, RangeId};
use tokio::time::{Instant, timeout_at};
use validate::validate;

/// Minimum wait for the result, whatever `timeout_ms` says, because each write needs a disk sync.
const MIN_WAIT: Duration = Duration::from_secs(1);
/// The same for `acks=0`. Kafka ignores `timeout_ms` then, so a producer may send any value.
const MIN_UNACKNOWLEDGED_WAIT: Duration = Duration::from_secs(30);
/// From this `timeout_ms` on, the fence may take more than half of the time. It is the default of several Go clients.
const FENCED_TIMEOUT: Duration = Duration::from_secs(10);

/// A partition of the produce request. `entry` locates its result in the response: the index of the topic, and then
/// that of the partition.
struct Target {
    entry: (usize, usize),
    topic: Arc<Topic>,
    partition: PartitionId,
}

impl Target {
    fn range(&self) -> RangeId {
        self.topic.partitions[self.partition.index as usize]
    }

    fn partition_response<'r>(&self, response: &'r mut ProduceResponse) -> &'r mut PartitionProduceResponse {
        let (topic, partition) = self.entry;
        &mut response.responses[topic].partition_responses[partition]
    }
}

struct ReceivedBatch {
    target: Target,
    sent: Bytes,
    limit: usize,
    /// The topic's codec, if the batch must be converted to it.
    encoding: Option<Encoding>,
    /// The size of the records without compression, once they are validated.
    records_bytes: usize,
}

/// Validates the request's batches, and submits them for appending. When this function returns, batches of later
/// requests can no longer overtake them. The returned future yields the response.
pub(crate) async fn submit(
    call: KafkaCall,
    request: ProduceRequest,
) -> Result<BoxFuture<'static, KafkaResponse>, RequestError> {
    let acks = request.acks;
    let timeout = Duration::from_millis(request.timeout_ms.max(0) as u64).max(MIN_WAIT);
    let state = call.view();
    let mut response = ProduceResponse::default();
    let received = resolve(&call, &state, request, &mut response);
    let is_local = leads_all(&call, &received);
    barrier::after(&call).await?;
    let mut validated = validate(&call, received).await;
    if acks == 0 {
        let timeout = timeout.max(MIN_UNACKNOWLEDGED_WAIT);
        let origin = Origin::current().unacknowledged();
        let submitting = submit_unacknowledged(call, &state, validated, response, timeout);
        let completion = Box::pin(origin.clone().scope(submitting)).await;
        return Ok(origin.scope(completion).boxed());
    }
    let converted = recompress(&call, &mut validated).await;
    let deferred = defer(&call, &mut validated[converted.count..]);
    response.throttle_time_ms = throttle::millis(call.charge_growth(converted.growth));
    let (batches, submitted) = admit(&call, &state, acks, validated, &mut response).await;
    let begun = Instant::now();
    let fence = call.broker().timing().ticket_validity();
    // Local batches need this limit too, because the leadership may move.
    let renewed_until = call.arrived + proposal_wait(timeout, fence, begun - call.arrived);
    let deadline = if is_local { begun + timeout } else { renewed_until };
    let results = append(&call, batches, renewed_until, deadline, begun + timeout).await;
    // From here on, the batches count towards their ranges' bytes in flight.
    drop(converted.memory);
    let completion = async move {
        fill(&call, &mut response, submitted, results.await);
        // Note these batches again: an earlier batch of their producer, once stored, has cleared the first note.
        for batch in deferred {
            call.peer.refused_batches.refused(batch);
        }
        match call.encode(&response) {
            Ok(bytes) => KafkaResponse::Whole(bytes),
            Err(refusal) => KafkaResponse::Close(refusal),
        }
    };
    Ok(completion.boxed())
}

/// Whether the body of a produce request has `acks=0`, and no transactional id.
pub(crate) fn is_unacknowledged(api: &Api, version: i16, body: &[u8]) -> bool {
    // The id comes first. It may be null or empty.
    if api.is_flexible(version) {
        matches!(body, [0 | 1, 0, 0, ..])
    } else {
        matches!(body, [0xff, 0xff, 0, 0, ..] | [0, 0, 0, 0, ..])
    }
}

/// Submits the batches of a request with `acks=0`. Its producer never retries, so no batch needs a fence, and none may
/// be deferred. If their conversion needs too much memory, they are submitted in several rounds.
async fn submit_unacknowledged(
    call: KafkaCall,
    state: &CatalogState,
    mut validated: Vec<(ReceivedBatch, Result<AppendBatch, BatchError>)>,
    mut response: ProduceResponse,
    timeout: Duration,
) -> impl Future<Output = KafkaResponse> + use<> {
    let (submitted, results) = loop {
        let converted = recompress(&call, &mut validated).await;
        let rest = validated.split_off(converted.count);
        let throttle = call.charge_growth(converted.growth);
        let (batches, submitted) = admit(&call, state, 0, validated, &mut response).await;
        let deadline = Instant::now() + timeout;
        let results = append(&call, batches, deadline, deadline, deadline).await;
        drop(converted.memory);
        if rest.is_empty() {
            break (submitted, results);
        }
        fill(&call, &mut response, submitted, results.await);
        if !throttle.is_zero() {
            tokio::time::sleep(throttle).await;
        }
        validated = rest;
    };
    async move {
        fill(&call, &mut response, submitted, results.await);
        without_response(&response)
    }
}

/// Submits `batches` before `submitted_by`, and lets their leaders propose them until `renewed_until`. The returned
/// future yields their results, or none if these are not ready by `finished_by`.
async fn append(
    call: &KafkaCall,
    batches: Vec<AppendBatch>,
    renewed_until: Instant,
    submitted_by: Instant,
    finished_by: Instant,
) -> impl Future<Output = Option<Vec<Result<Appended, AppendError>>>> + use<> {
    let pending = if batches.is_empty() {
        None
    } else {
        // Pinned, because each wrapper would copy this large future.
        let append = pin!(call.broker().appender.append(batches));
        let appended = renew_tickets_until(renewed_until, append);
        timeout_at(submitted_by, appended).await.ok()
    };
    async move { timeout_at(finished_by, pending?).await.ok() }
}

/// Whether this member leads the partitions of all `batches` now.
fn leads_all(call: &KafkaCall, batches: &[ReceivedBatch]) -> bool {
    let ranges = &call.broker().ranges;
    let mut targets = batches.iter().map(|batch| &batch.target);
    targets.all(|target| ranges.led_term(&target.topic, target.partition.index).is_some())
}

/// How long after its arrival a batch may be proposed by its leader. It has spent `queued` behind earlier requests. A
/// batch that was proposed has all of `timeout` to commit.
///
/// After `timeout` without a response, a producer retries at another member. By then, the leader must no longer accept
/// the batch that this member forwarded. Revoking that batch takes up to `fence`, so it begins that much earlier. If
/// the timeout is too short for that, the batch gets half of it, and is revoked in time only if the leader responds.
fn proposal_wait(timeout: Duration, fence: Duration, queued: Duration) -> Duration {
    let fenced = timeout.saturating_sub(fence);
    if fenced >= MIN_WAIT && (timeout >= FENCED_TIMEOUT || fenced >= timeout / 2) {
        fenced
    } else {
        (timeout / 2).max(queued + MIN_WAIT)
    }
}

/// Finishes a produce request with acks=0, which gets no response. If any partition has failed, closes the connection
/// as Kafka does, so that the client refreshes its metadata.
fn without_response(response: &ProduceResponse) -> KafkaResponse {
    let failed = response
        .responses
        .iter()
        .flat_map(|t| &t.partition_responses)
        .any(|p| p.error_code != 0);
    if failed {
        KafkaResponse::Close(RequestError::Unacknowledged)
    } else {
        KafkaResponse::Nothing
    }
}

/// Adds an entry to `response` for each partition in the request. Returns the batches for the partitions that exist and
/// that the caller may write to.
fn resolve(
    call: &KafkaCall,
    state: &CatalogState,
    request: ProduceRequest,
    response: &mut ProduceResponse,
) -> Vec<ReceivedBatch> {
    let access = Access::new(call, state);
    let whole = if !(-1..=1).contains(&request.acks) {
        Err(ResponseError::InvalidRequiredAcks)
    } else if request.transactional_id.is_some_and(|id| !id.is_empty()) {
        // An empty id counts as none. The Erlang clients brod and wolff send it instead of null.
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
            let mut partition_response = PartitionProduceResponse::default()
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
                    let has_codec = |codec| BatchHeader::parse(&sent).is_ok_and(|h| h.compression() == Some(codec));
                    received.push(ReceivedBatch {
                        encoding: topic_encoding(state, topic).filter(|encoding| !has_codec(encoding.codec)),
                        records_bytes: 0,
                        limit: topic.max_bytes.unwrap_or(call.shared.config.max_message_bytes) as usize,
                        sent,
                        target,
                    });
                }
                Err(error) => partition_response.error_code = error.code(),
            }
            partitions.push(partition_response);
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a batch that was stuck between two members was stored behind its producer's next one.
    #[test]
    fn a_forwarded_batch_is_fenced_before_its_producer_gives_up() {
        let waits = |fence_ms| {
            let fence = Duration::from_millis(fence_ms);
            let wait = |ms| proposal_wait(Duration::from_millis(ms), fence, Duration::ZERO).as_millis();
            [30_000, 10_000, 5000, 3000, 1000].map(wait)
        };
        assert_eq!(waits(1500), [28_500, 8500, 3500, 1500, 1000]);
        assert_eq!(waits(6000), [24_000, 4000, 2500, 1500, 1000]);
        assert_eq!(waits(21_000), [9000, 5000, 2500, 1500, 1000]);
    }

    #[test]
    fn time_in_the_queue_does_not_postpone_a_fence() {
        let seconds = Duration::from_secs;
        assert_eq!(proposal_wait(seconds(10), seconds(6), seconds(8)), seconds(4));
        // This timeout is too short for a fence anyway, so the batch still gets its chance.
        assert_eq!(proposal_wait(seconds(2), seconds(6), seconds(8)), seconds(9));
    }
}
