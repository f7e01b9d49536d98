//! DeleteRecords (21): raises the log start offset of partitions (KIP-107).

use super::admin_topics::in_batches;
use crate::access::Access;
use crate::call::KafkaCall;
use crate::{errors, partitions};
use auth::Action;
use cluster::catalog::{CleanupPolicy, Topic};
use futures::TryFutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use partition_log::Offset;
use std::sync::Arc;

pub(crate) async fn delete_records(call: &KafkaCall, mut request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let state = call.view();
    let access = Access::new(call, &state);
    request.topics.retain(|topic| !topic.partitions.is_empty());
    let mut trims = Vec::new();
    for requested in &request.topics {
        let topic = access.topic(Action::Delete, &requested.name);
        trims.extend(
            requested
                .partitions
                .iter()
                .map(|one| (topic.cloned(), one.partition_index, one.offset)),
        );
    }
    let trims = trims.into_iter().map(|(topic, index, offset)| async move {
        let result = DeleteRecordsPartitionResult::default().with_partition_index(index);
        match trim(call, topic, index, offset).await {
            Ok(low) => result.with_low_watermark(low),
            Err(error) => result.with_low_watermark(-1).with_error_code(error.code()),
        }
    });
    let mut results = in_batches(trims).await.into_iter();
    let topics = request.topics.into_iter().map(|requested| {
        DeleteRecordsTopicResult::default()
            .with_partitions(results.by_ref().take(requested.partitions.len()).collect())
            .with_name(requested.name)
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}

/// Raises the log start offset of a partition to `offset`, and returns the new log start. An `offset` of -1 means the
/// high watermark.
async fn trim(
    call: &KafkaCall,
    topic: Result<Arc<Topic>, ResponseError>,
    partition: i32,
    offset: i64,
) -> Result<i64, ResponseError> {
    let topic = &topic?;
    let index = partitions::index(topic, partition)?;
    if topic.cleanup.policy == CleanupPolicy::Compact {
        return Err(ResponseError::PolicyViolation);
    }
    let to = match offset {
        -1 => None,
        0.. => Some(Offset(offset)),
        _ => return Err(ResponseError::OffsetOutOfRange),
    };
    let end = to.map_or_else(|| "its end".to_owned(), |offset| format!("offset {offset}"));
    let what = format!("{} partition {index} up to {end}", topic.full_name());
    let trimmed = call
        .broker()
        .deleter
        .delete_records(topic, index, to)
        .map_err(|error| errors::delete(&error));
    call.audited(what, trimmed)
        .await
        .map(|log_start| log_start.0)
        .map_err(|error| error.code)
}
