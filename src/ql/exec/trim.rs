//! TRIM TOPIC: deletes the oldest messages of a topic, by the rules of Kafka's DeleteRecords.

use super::check_writable;
use super::leader_retry::{retry_in_topic, with_commit_timeout};
use super::permissions::StatementPermissions;
use super::reset::{PartitionTarget, resolve_target};
use crate::ast::TrimTopic;
use crate::error::ErrorKind;
use crate::value::Value;
use crate::{Exports, MessagePosition};
use auth::Action;
use broker::Broker;
use cluster::catalog::CleanupPolicy;
use futures::future::join_all;
use partition_log::Offset;
use storage::ids::{PartitionId, TopicId};

/// The number of partitions that are trimmed at the same time.
const CONCURRENT_TRIMS: usize = 256;

/// Runs TRIM TOPIC. Returns, for each partition, the number of deleted messages and the first remaining position.
pub(super) async fn trim(
    broker: &Broker,
    trim: &TrimTopic,
    exports: &Exports,
    permissions: &StatementPermissions<'_>,
) -> Result<Value, ErrorKind> {
    let action = if trim.preview { Action::Describe } else { Action::Delete };
    let topic = permissions.topic(&trim.topic, action)?;
    if topic.cleanup.policy == CleanupPolicy::Compact {
        return Err(ErrorKind::InvalidValue(format!(
            "the topic {} is compacted and has no retention, so it can't be trimmed; give it a retention or turn \
             off compaction first",
            topic.name
        )));
    }
    // The offsets are fixed here, so that a retry never deletes messages that were written meanwhile.
    let resolve = || resolve_target(broker, topic, trim.partition, trim.to, permissions);
    let mut targets = retry_in_topic(broker, topic.id, resolve).await?;
    for target in targets.iter_mut().filter(|_| trim.stops_at_export()) {
        if let Some(end) = exports.end(topic.uuid, target.index) {
            target.to = target.to.min(end.next_offset()).max(target.offsets.log_start);
        }
    }
    let mut counts = Vec::with_capacity(targets.len());
    for target in &targets {
        let offsets = target.offsets.log_start..target.to;
        let count = || async {
            Ok(broker
                .queries
                .count_records(topic, target.index, offsets.clone())
                .await?)
        };
        counts.push(retry_in_topic(broker, topic.id, count).await?);
    }
    if !trim.preview {
        check_writable(broker)?;
        trim_partitions(broker, topic.id, &targets).await?;
    }
    let rows = targets.into_iter().zip(counts).map(|(target, count)| {
        Value::object([
            ("deleted", count.into()),
            ("first", MessagePosition::of(target.to).into()),
            ("partition", target.index.into()),
        ])
    });
    Ok(Value::Array(rows.collect()))
}

/// Fails with `OutcomeUnknown` unless all partitions, or certainly none, were trimmed.
async fn trim_partitions(broker: &Broker, topic: TopicId, targets: &[PartitionTarget]) -> Result<(), ErrorKind> {
    let mut trimmed = 0;
    for chunk in targets.chunks(CONCURRENT_TRIMS) {
        let mut trims = Vec::new();
        for &PartitionTarget { index, to, .. } in chunk {
            trims.push(trim_partition(broker, PartitionId { topic, index }, to));
        }
        let errors: Vec<_> = join_all(trims).await.into_iter().filter_map(Result::err).collect();
        trimmed += chunk.len() - errors.len();
        let is_unknown = |error: &ErrorKind| matches!(error, ErrorKind::OutcomeUnknown(_));
        match errors.into_iter().max_by_key(is_unknown) {
            None => {}
            Some(error) if trimmed == 0 => return Err(error),
            Some(error) => {
                return Err(error.after(format_args!("{trimmed} of {} partitions were trimmed", targets.len())));
            }
        }
    }
    Ok(())
}

async fn trim_partition(broker: &Broker, partition: PartitionId, to: Offset) -> Result<(), ErrorKind> {
    retry_in_topic(broker, partition.topic, || async {
        with_commit_timeout(broker, broker.deleter.delete_below(partition, to)).await??;
        Ok(())
    })
    .await
}
