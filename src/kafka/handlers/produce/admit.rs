//! Decides which valid batches are submitted. It refuses unknown producers, and redirects clients that must connect to
//! the leader.
//!
//! A producer's first batch in a partition normally needs sequence number 0. This module allows another number if the
//! producer may be continuing an earlier sequence: from a dropped topic of the same name, or from a previous store at
//! the same address.

use super::results::{BatchError, name_leaders, refuse};
use super::{ReceivedBatch, Target};
use crate::call::KafkaCall;
use crate::redirect::Repeatable;
use crate::refused_batches::{Predecessor, Sequenced};
use broker::AppendBatch;
use cluster::catalog::CatalogState;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ProduceResponse;
use record::BatchHeader;

pub(super) struct SubmittedBatch {
    pub target: Target,
    pub sequenced: Option<Sequenced>,
    /// Whether a sequence gap before this batch gets a retriable error. Set if both of these hold:
    ///
    /// - The producer continues its sequence numbers from a dropped topic of this name, or from a replaced store.
    /// - Its preceding batches may still be in flight to other members.
    pub is_gap_retriable: bool,
}

/// Returns the batches to append, and the details that their responses will need. Writes the errors of refused batches
/// into `response`.
pub(super) async fn admit(
    call: &KafkaCall,
    state: &CatalogState,
    acks: i16,
    validated: Vec<(ReceivedBatch, Result<AppendBatch, BatchError>)>,
    response: &mut ProduceResponse,
) -> (Vec<AppendBatch>, Vec<SubmittedBatch>) {
    let is_refused = |outcome: &Result<AppendBatch, BatchError>, by: &CatalogState| {
        !outcome
            .as_ref()
            .is_ok_and(|batch| batch.header.producer_id < by.next_producer_id())
    };
    // Take a read barrier before refusing a batch. Producers take a refusal as final, but another member may have just
    // issued the producer id or changed the topic's limits.
    let confirmed = if validated.iter().any(|(_, outcome)| is_refused(outcome, state)) {
        Box::pin(call.catalog().confirm()).await.ok()
    } else {
        None
    };
    let newest = confirmed.as_deref().unwrap_or(state);
    let is_final = |target: &Target| confirmed.is_some() && newest.topic_by_id(target.topic.id) == Some(&target.topic);
    let mut batches = Vec::with_capacity(validated.len());
    let mut submitted = Vec::with_capacity(validated.len());
    let mut redirected = Vec::new();
    for (ReceivedBatch { target, sent, .. }, outcome) in validated {
        match outcome {
            _ if is_refused(&outcome, newest) && !is_final(&target) => {
                if let Ok(header) = BatchHeader::parse(&sent)
                    && let Some(batch) = Sequenced::new(&target.topic, target.partition, &header)
                {
                    call.peer.refused_batches.refused(batch);
                }
                refuse(call, response, &target, ResponseError::NotLeaderOrFollower.into());
            }
            Err(error) => refuse(call, response, &target, error),
            Ok(batch) if batch.header.producer_id >= newest.next_producer_id() => {
                // The store may have been restored to a state from before it issued the id. Clients react to the error
                // with a new epoch of the same id, which must then be accepted.
                Box::pin(call.broker().producer_ids.skip_forgotten()).await;
                refuse(call, response, &target, unknown_producer(&batch.header));
            }
            Ok(batch) if must_redirect(call, acks, &target, &batch) => {
                let sequenced = Sequenced::new(&target.topic, batch.partition, &batch.header).into_iter();
                sequenced.for_each(|batch| call.peer.refused_batches.refused(batch));
                refuse(call, response, &target, ResponseError::NotLeaderOrFollower.into());
                redirected.push(target);
            }
            Ok(mut batch) => {
                submitted.push(resume_earlier_producer(call, state, target, &mut batch));
                batches.push(batch);
            }
        }
    }
    name_leaders(call, response, &redirected);
    (batches, submitted)
}

fn must_redirect(call: &KafkaCall, acks: i16, target: &Target, batch: &AppendBatch) -> bool {
    let leader = call
        .broker()
        .ranges
        .remote_leader(&target.topic, target.partition.index);
    leader.is_some_and(|leader| {
        let repeats = acks != 0 && batch.header.producer_id >= 0;
        call.must_redirect(leader, repeats.then_some(Repeatable::Records(target.topic.id)))
    })
}

/// Handles a producer that may have written to a dropped topic of this name, to a log that was given up, or to a
/// store that this store has replaced. It continues its old sequence numbers. If `batch` may be its first batch in this
/// partition, sets `batch.resumes`, which lets it start at any sequence number.
fn resume_earlier_producer(
    call: &KafkaCall,
    state: &CatalogState,
    target: Target,
    batch: &mut AppendBatch,
) -> SubmittedBatch {
    let producer = batch.header.producer_id;
    let predecessor = match target.topic.previous {
        Some(previous) if producer < previous.producers => Some(Predecessor::Topic(previous.topic)),
        _ if target.topic.gaps.may_resume(batch.partition.index, producer) => Some(Predecessor::Lost),
        _ => (producer < state.first_producer_id()).then_some(Predecessor::Lost),
    };
    let sequenced = Sequenced::new(&target.topic, batch.partition, &batch.header);
    let mut is_gap_retriable = false;
    if let Some((sequenced, predecessor)) = sequenced.zip(predecessor) {
        let refused_batches = &call.peer.refused_batches;
        let has_peers = call.broker().forward().has_peers();
        batch.resumes = refused_batches.may_begin(sequenced, predecessor, has_peers);
        is_gap_retriable = has_peers && !batch.resumes && refused_batches.may_be_in_flight(sequenced);
    }
    SubmittedBatch {
        target,
        sequenced,
        is_gap_retriable,
    }
}

/// The error for a producer id that this store never issued. If such ids were accepted, they would fill the producer
/// tables and collide with ids issued later.
fn unknown_producer(header: &BatchHeader) -> BatchError {
    let why = format!(
        "producer id {} was never issued by this store: restart the producer",
        header.producer_id
    );
    BatchError::new(ResponseError::UnknownProducerId, why)
}
