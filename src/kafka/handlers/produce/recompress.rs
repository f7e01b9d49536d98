//! Converts the valid batches of a produce request to the codecs of their topics.

use super::ReceivedBatch;
use super::results::BatchError;
use crate::call::KafkaCall;
use crate::refused_batches::Sequenced;
use broker::AppendBatch;
use cluster::raft::MAX_COMMAND;
use connections::BytePermit;
use kafka_protocol::ResponseError;
use record::Recompression;

/// A request converts no further batch once its converted batches have this many bytes. They must fit into one command.
const MAX_CONVERTED_BYTES: usize = MAX_COMMAND / 4;

/// What the conversion of a request's batches has cost.
#[derive(Default)]
pub(super) struct Converted {
    /// The memory of the converted batches. Hold it until they are submitted.
    pub memory: Vec<BytePermit>,
    /// The bytes by which batches have grown.
    pub growth: usize,
    /// How many of the batches are done. The request had no memory left for the next one.
    pub count: usize,
}

/// Converts each valid batch that is not in its topic's codec. A batch that grows beyond the topic's limit is refused.
///
/// A small request can grow a thousandfold, so this ends once the request has used up its memory. The first conversion
/// always runs, so the producer makes progress.
pub(super) async fn recompress(
    call: &KafkaCall,
    validated: &mut [(ReceivedBatch, Result<AppendBatch, BatchError>)],
) -> Converted {
    let mut converted = Converted {
        count: validated.len(),
        ..Converted::default()
    };
    let mut converted_bytes = 0;
    for (index, (item, outcome)) in validated.iter_mut().enumerate() {
        let (Ok(batch), Some(target)) = (&mut *outcome, item.encoding) else {
            continue;
        };
        if converted_bytes >= MAX_CONVERTED_BYTES || converted.memory.last().is_some_and(BytePermit::has_overdraft) {
            converted.count = index;
            break;
        }
        let job = Recompression {
            header: batch.header,
            records_bytes: item.records_bytes,
            target,
            max_batch_bytes: item.limit,
        };
        let recompressor = &call.broker().recompressor;
        match recompressor.recompress(&item.target.topic, batch, job).await {
            Ok(memory) => {
                converted.memory.push(memory);
                converted.growth += batch.bytes.len().saturating_sub(item.sent.len());
                converted_bytes += batch.bytes.len();
            }
            Err(error) => *outcome = Err(error.into()),
        }
    }
    converted
}

/// Gives a retriable error to those of `rest` that need a conversion. Returns the ones of idempotent producers.
pub(super) fn defer(call: &KafkaCall, rest: &mut [(ReceivedBatch, Result<AppendBatch, BatchError>)]) -> Vec<Sequenced> {
    let mut deferred = Vec::new();
    for (item, outcome) in rest {
        let (Ok(batch), Some(_)) = (&*outcome, item.encoding) else {
            continue;
        };
        if let Some(sequenced) = Sequenced::new(&item.target.topic, batch.partition, &batch.header) {
            call.peer.refused_batches.refused(sequenced);
            deferred.push(sequenced);
        }
        let why = "the request's batches need too much memory in the codecs of their topics; send this one again";
        *outcome = Err(BatchError::new(ResponseError::NotLeaderOrFollower, why));
    }
    deferred
}
