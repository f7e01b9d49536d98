//! Handles the acknowledgements in ShareAcknowledge and ShareFetch requests.

use super::{ShareAccess, group_id, no_leader};
use crate::call::KafkaCall;
use crate::errors;
use crate::share_sessions::{OPEN_EPOCH, SharePartition};
use broker::queues::{Acknowledgement, Acknowledgements, MAX_RECORDS, Worker};
use cluster::catalog::GroupSetting;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::share_acknowledge_response::{PartitionData, ShareAcknowledgeTopicResponse};
use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use std::collections::BTreeMap;

/// The first and the last offset of a batch of acknowledgements, and their types: one type for all offsets, or one for
/// each.
pub(super) type AcknowledgedBatch<'r> = (i64, i64, &'r [i8]);

/// The acknowledgements of a request.
pub(super) struct RequestedAcknowledgements<'r> {
    pub partitions: BTreeMap<SharePartition, Vec<AcknowledgedBatch<'r>>>,
    /// Whether the request says that it renews locks.
    pub is_renewal: bool,
}

impl RequestedAcknowledgements<'_> {
    /// Applies the acknowledgements, atomically for each partition. Returns the error code of each partition.
    pub async fn apply(
        self,
        call: &KafkaCall,
        group: &ShareAccess<'_>,
        worker: &Worker,
    ) -> BTreeMap<SharePartition, i16> {
        let renewal = match group.settings().flag(GroupSetting::AllowsRenewal) {
            _ if !self.is_renewal => Err(ResponseError::InvalidRequest),
            Some(false) => Err(ResponseError::InvalidRecordState),
            Some(true) | None => Ok(Acknowledgement::Renew),
        };
        let mut codes = BTreeMap::new();
        let mut changed = Vec::new();
        let mut changes = Vec::new();
        for (partition, batches) in self.partitions {
            let change = group
                .find(partition)
                .and_then(|(_, target)| Ok((target, parse(&batches, renewal)?)));
            codes.insert(partition, change.as_ref().map_or_else(|error| error.code(), |_| 0));
            if let Some(change) = change.ok().filter(|_| !batches.is_empty()) {
                changed.push(partition);
                changes.push(change);
            }
        }
        for (partition, result) in changed
            .into_iter()
            .zip(call.broker().queues.acknowledge_as(worker, changes).await)
        {
            codes.insert(
                partition,
                result.map_or_else(|error| errors::queue(error).code(), |_| 0),
            );
        }
        codes
    }
}

/// Decodes the acknowledgements of one partition from Kafka's type codes. The code RENEW (4) decodes to `renewal`. Pass
/// an error there if the request may not renew locks.
fn parse(
    batches: &[AcknowledgedBatch<'_>],
    renewal: Result<Acknowledgement, ResponseError>,
) -> Result<Acknowledgements, ResponseError> {
    let invalid = ResponseError::InvalidRequest;
    let outcome = |code: i8| match code {
        // Type 0 marks a gap, an offset without a record. It is treated like an acceptance (1).
        0 | 1 => Ok(Acknowledgement::Accept),
        2 => Ok(Acknowledgement::Release),
        3 => Ok(Acknowledgement::Reject),
        4 => renewal,
        _ => Err(invalid),
    };
    // Limit the number of acknowledgements for one partition, so that a request can't cause unbounded work. The limit
    // is twice the number of records that one fetch can acquire.
    if batches.iter().map(|(_, _, types)| types.len()).sum::<usize>() > 2 * MAX_RECORDS {
        return Err(invalid);
    }
    let mut all = Acknowledgements::default();
    let mut end = 0;
    for &(first, last, types) in batches {
        if first < end || last < first {
            return Err(invalid);
        }
        end = last.checked_add(1).ok_or(invalid)?;
        match types {
            [code] => all.push(outcome(*code)?, first..end),
            _ if types.len() as i64 != end - first => return Err(invalid),
            _ => {
                for (offset, code) in (first..end).zip(types) {
                    all.push(outcome(*code)?, offset..offset + 1);
                }
            }
        }
    }
    Ok(all)
}

pub(crate) async fn share_acknowledge(call: &KafkaCall, request: ShareAcknowledgeRequest) -> ShareAcknowledgeResponse {
    acknowledge(call, &request)
        .await
        .unwrap_or_else(|error| ShareAcknowledgeResponse::default().with_error_code(error.code()))
}

async fn acknowledge(
    call: &KafkaCall,
    request: &ShareAcknowledgeRequest,
) -> Result<ShareAcknowledgeResponse, ResponseError> {
    let state = call.view();
    let group = ShareAccess::new(call, &state, group_id(request.group_id.as_ref())?)?;
    if request.share_session_epoch == OPEN_EPOCH {
        return Err(ResponseError::InvalidShareSessionEpoch);
    }
    let session = group.session(call, request.member_id.as_ref(), request.share_session_epoch)?;
    let mut requested = RequestedAcknowledgements {
        partitions: BTreeMap::new(),
        is_renewal: request.is_renew_ack,
    };
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let known = requested
                .partitions
                .entry((topic.topic_id, partition.partition_index))
                .or_default();
            known.extend(batches.map(|batch| (batch.first_offset, batch.last_offset, &batch.acknowledge_types[..])));
        }
    }
    let codes = requested.apply(call, &group, &session.worker).await;
    call.peer.share_sessions.put_back(session).await;
    let mut response = ShareAcknowledgeResponse::default().with_acquisition_lock_timeout_ms(group.lock_ms());
    for (id, codes) in &codes.into_iter().chunk_by(|((id, _), _)| *id) {
        let partitions = codes.map(|((_, index), code)| {
            let mut partition = PartitionData::default()
                .with_partition_index(index)
                .with_error_code(code);
            partition.current_leader.leader_id = no_leader(code);
            partition.current_leader.leader_epoch = no_leader(code);
            partition
        });
        response.responses.push(
            ShareAcknowledgeTopicResponse::default()
                .with_topic_id(id)
                .with_partitions(partitions.collect()),
        );
    }
    Ok(response)
}
