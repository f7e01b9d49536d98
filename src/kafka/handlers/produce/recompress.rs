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
    /// The batches of idempotent producers that must be sent again, because the request had no memory left for them.
    pub deferred: Vec<Sequenced>,
}

/// Converts each valid batch that is not in its topic's codec. A batch that grows beyond the topic's limit is refused.
///
/// A small request can grow a thousandfold. Once it has used up its memory, its remaining conversions get a retriable
/// error. The first conversion always runs, so the producer makes progress.
pub(super) async fn recompress(
    call: &KafkaCall,
    validated: &mut [(ReceivedBatch, Result<AppendBatch, BatchError>)],
) -> Converted {
    let mut converted = Converted::default();
    let mut converted_bytes = 0;
    for (item, outcome) in validated {
        let (Ok(batch), Some(target), Some(records_bytes)) = (&mut *outcome, item.encoding, item.records_bytes) else {
            continue;
        };
        if converted_bytes >= MAX_CONVERTED_BYTES || converted.memory.last().is_some_and(BytePermit::has_overdraft) {
            if let Some(sequenced) = Sequenced::new(batch.partition, &batch.header) {
                call.peer.refused_batches.refused(sequenced);
                converted.deferred.push(sequenced);
            }
            let why = "the request's batches need too much memory in the codecs of their topics; send this one again";
            *outcome = Err(BatchError::new(ResponseError::NotLeaderOrFollower, why));
            continue;
        }
        let job = Recompression {
            header: batch.header,
            records_bytes,
            target,
            max_batch_bytes: item.limit,
        };
        match Box::pin(call.broker().recompressor.recompress(&item.target.topic, batch, job)).await {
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
