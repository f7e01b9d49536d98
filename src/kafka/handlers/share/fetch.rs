//! Handles ShareFetch. Acquiring a record locks it for the worker, so the response must include every acquired record.

use super::acknowledge::RequestedAcknowledgements;
use super::{ShareAccess, group_id, no_leader};
use crate::call::KafkaCall;
use crate::share_sessions::{CLOSE_EPOCH, OPEN_EPOCH, SharePartition, ShareSession};
use crate::{errors, throttle};
use broker::queues::{AcquireLimits, QueueError, QueuePartition, Records, WakePermit};
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_fetch_response::{AcquiredRecords, PartitionData, ShareFetchableTopicResponse};
use kafka_protocol::messages::{ShareFetchRequest, ShareFetchResponse};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Once a response has this many bytes, no further batch is added. The limit is low because the response's records are
/// held in memory.
const MAX_BYTES: usize = 1 << 20;

/// The maximum wait of a fetch in which a partition has an error. With no wait at all, clients would repeat the fetch
/// in a busy loop.
const ERROR_WAIT: Duration = Duration::from_millis(100);

/// The `ShareAcquireMode` in which a fetch never acquires more than `MaxRecords`, not even to complete a batch
/// (KIP-1206).
const RECORD_LIMIT_MODE: i8 = 1;

/// The records that were acquired from each partition, or its error. Partitions with neither are left out.
type Acquired = BTreeMap<SharePartition, Result<Records, ResponseError>>;

pub(crate) async fn share_fetch(call: &KafkaCall, request: ShareFetchRequest) -> ShareFetchResponse {
    fetch(call, &request)
        .await
        .unwrap_or_else(|error| ShareFetchResponse::default().with_error_code(error.code()))
}

async fn fetch(call: &KafkaCall, request: &ShareFetchRequest) -> Result<ShareFetchResponse, ResponseError> {
    let state = call.view();
    let group = ShareAccess::new(call, &state, group_id(request.group_id.as_ref())?)?;
    let epoch = request.share_session_epoch;
    let (named, requested) = named_partitions(request);
    let wants_records = [
        request.max_wait_ms,
        request.min_bytes,
        request.max_bytes,
        request.max_records,
    ] != [0; 4];
    if epoch == OPEN_EPOCH && !requested.partitions.is_empty() || request.is_renew_ack && wants_records {
        return Err(ResponseError::InvalidRequest);
    }
    let mut session = group.session(call, request.member_id.as_ref(), epoch)?;
    let mut responses: BTreeMap<SharePartition, PartitionData> = BTreeMap::new();
    for partition in named {
        if session.partitions.insert(partition) {
            responses.entry(partition).or_default();
        }
    }
    for topic in &request.forgotten_topics_data {
        for index in &topic.partitions {
            session.partitions.remove(&(topic.topic_id, *index));
        }
    }
    call.peer.share_sessions.reserve(
        &mut session,
        &call.shared.share_session_capacity,
        call.shared.auth.account(&call.subject),
    )?;
    for (partition, code) in requested.apply(call, &group, &session.worker).await {
        responses.entry(partition).or_default().acknowledge_error_code = code;
    }
    let mut bytes = 0;
    if epoch != CLOSE_EPOCH && request.max_records > 0 {
        for (partition, result) in acquire(call, request, &mut session).await {
            bytes += result.as_ref().map_or(0, Records::bytes);
            fill(responses.entry(partition).or_default(), result);
        }
    }
    call.peer.share_sessions.put_back(session).await;
    Ok(response(responses)
        .with_acquisition_lock_timeout_ms(group.lock_ms())
        .with_throttle_time_ms(throttle::millis(call.charge_fetch(bytes))))
}

/// The partitions of a request, and its acknowledgements.
fn named_partitions(request: &ShareFetchRequest) -> (Vec<SharePartition>, RequestedAcknowledgements<'_>) {
    let mut named = Vec::new();
    let mut requested = RequestedAcknowledgements {
        partitions: BTreeMap::new(),
        is_renewal: request.is_renew_ack,
    };
    for topic in &request.topics {
        for partition in &topic.partitions {
            let id = (topic.topic_id, partition.partition_index);
            named.push(id);
            for batch in &partition.acknowledgement_batches {
                requested.partitions.entry(id).or_default().push((
                    batch.first_offset,
                    batch.last_offset,
                    &batch.acknowledge_types,
                ));
            }
        }
    }
    (named, requested)
}

/// Acquires records for a ShareFetch request. If there are none, waits for some until `max_wait_ms` has passed, the
/// client disconnects, or the node stops.
async fn acquire(call: &KafkaCall, request: &ShareFetchRequest, session: &mut ShareSession) -> Acquired {
    let mut deadline = Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64);
    let Some(allowed_bytes) = call.fetch_quota().await else {
        return Acquired::new();
    };
    let max_bytes = (request.max_bytes.max(0) as usize)
        .min(allowed_bytes)
        .clamp(1, MAX_BYTES);
    let mut limits = AcquireLimits::new(request.max_records as usize, max_bytes);
    limits.completes_batch = request.share_acquire_mode != RECORD_LIMIT_MODE;
    let mut permit = WakePermit::default();
    while !call.peer.disconnected.is_cancelled() && !call.shared.stopping.is_cancelled() {
        if call.reservation.reserve(2 * max_bytes).await.is_err() {
            break;
        }
        let (acquired, empty) = acquire_once(call, session, limits).await;
        drop(permit);
        // Release the memory that was reserved for the largest possible response. Encoding the response later reserves
        // the real size, and may have to wait for it. A request must not hold memory while it waits for more.
        call.reservation.shrink_to(0);
        if acquired.values().any(Result::is_ok) || Instant::now() >= deadline {
            return acquired;
        }
        if !acquired.is_empty() || empty.is_empty() {
            deadline = deadline.min(Instant::now() + ERROR_WAIT);
        }
        let queues = &call.broker().queues;
        permit = tokio::select! {
            permit = queues.wait(&session.worker, &empty, limits.records as usize, deadline - Instant::now()) => permit,
            () = call.peer.disconnected.cancelled() => break,
            () = call.shared.stopping.cancelled() => break,
        };
    }
    Acquired::new()
}

/// Tries once to acquire records. Also returns the partitions that had neither records nor an error. The permissions
/// are checked on each call, so a revocation takes effect during a wait.
async fn acquire_once(
    call: &KafkaCall,
    session: &mut ShareSession,
    limits: AcquireLimits,
) -> (Acquired, Vec<QueuePartition>) {
    let state = call.view();
    let mut acquired = Acquired::new();
    let Ok(group) = ShareAccess::new(call, &state, &session.group) else {
        return (acquired, Vec::new());
    };
    let mut found = Vec::with_capacity(session.partitions.len());
    for &partition in &session.partitions {
        match group.find(partition) {
            Ok((topic, target))
                if call.remote_leader(topic, target.index)
                    == call.broker().ranges.remote_leader(topic, target.index) =>
            {
                found.push((partition, target))
            }
            Ok(_) => drop(acquired.insert(partition, Err(ResponseError::NotLeaderOrFollower))),
            Err(error) => drop(acquired.insert(partition, Err(error))),
        }
    }
    // Begin at a random partition, so that a busy partition does not starve the rest.
    let first = rand::random_range(0..found.len().max(1));
    found.rotate_left(first);
    let targets: Vec<_> = found.iter().map(|(_, target)| *target).collect();
    session.note_use(&targets);
    let results = call.broker().queues.acquire(&session.worker, &targets, limits).await;
    let mut empty = Vec::new();
    for ((partition, target), result) in found.into_iter().zip(results) {
        match result.map(|acquired| acquired.records) {
            Ok(records) if records.is_empty() => empty.push(target),
            // Report an unknown outcome as NOT_LEADER_OR_FOLLOWER, because Java's share consumer fails on
            // REQUEST_TIMED_OUT.
            Err(QueueError::Unknown) => drop(acquired.insert(partition, Err(ResponseError::NotLeaderOrFollower))),
            result => drop(acquired.insert(partition, result.map_err(errors::queue))),
        }
    }
    (acquired, empty)
}

fn fill(partition: &mut PartitionData, result: Result<Records, ResponseError>) {
    partition.error_code = result.as_ref().map_or_else(|error| error.code(), |_| 0);
    let Ok(records) = result else { return };
    partition.records = Some(match &records.batches[..] {
        [batch] => batch.bytes.clone(),
        batches => batches
            .iter()
            .map(|batch| &batch.bytes[..])
            .collect_vec()
            .concat()
            .into(),
    });
    for span in records.spans {
        let deliveries = span.deliveries.try_into().unwrap_or(i16::MAX);
        match partition.acquired_records.last_mut() {
            Some(last) if last.last_offset + 1 == span.start && last.delivery_count == deliveries => {
                last.last_offset = span.end - 1
            }
            _ => partition.acquired_records.push(
                AcquiredRecords::default()
                    .with_first_offset(span.start)
                    .with_last_offset(span.end - 1)
                    .with_delivery_count(deliveries),
            ),
        }
    }
}

fn response(responses: BTreeMap<SharePartition, PartitionData>) -> ShareFetchResponse {
    let mut response = ShareFetchResponse::default();
    for (id, responses) in &responses.into_iter().chunk_by(|((id, _), _)| *id) {
        let partitions = responses.map(|((_, index), mut partition)| {
            let unknown = no_leader(partition.error_code).min(no_leader(partition.acknowledge_error_code));
            partition.current_leader.leader_id = unknown;
            partition.current_leader.leader_epoch = unknown;
            partition.with_partition_index(index)
        });
        response.responses.push(
            ShareFetchableTopicResponse::default()
                .with_topic_id(id)
                .with_partitions(partitions.collect()),
        );
    }
    response
}
