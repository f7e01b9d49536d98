//! Keeps the progress of redrives while a connector runs. Kafka expires the offsets of a group without members, by
//! default after seven days, and the next redrive would then repeat all accepted dead letters.

use super::progress::PREFIX;
use crate::config::{ConnectorConfig, KafkaProperties};
use crate::engine::EngineError;
use crate::inspector::{ClusterInspector, Operation, PartitionReader};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_hours(1);

/// Commits the progress in the dead-letter topic again: once before this returns, and then at intervals.
///
/// Call this before the connector joins its group. A running redrive commits when it sees that member, and so corrects
/// an outdated renewal.
pub fn keep_progress(config: &ConnectorConfig, topic: &str) {
    let kafka = config.kafka.clone();
    let group = super::group(config);
    let topic = topic.to_owned();
    let renew = move || {
        if let Err(e) = tokio::task::block_in_place(|| renew(&kafka, &group, &topic)) {
            tracing::info!("cannot renew the progress of redrives in the group {group}: {e}");
        }
    };
    renew();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            renew();
        }
    });
}

fn renew(kafka: &KafkaProperties, group: &str, topic: &str) -> Result<(), EngineError> {
    // A user that may not read the topic can't redrive, and its refused requests would appear in the audit log.
    let topics = ClusterInspector::new(kafka)?.topics(&[topic])?;
    if (topics.values()).any(|topic| !topic.access.lacking(&[Operation::Read]).is_empty()) {
        return Ok(());
    }
    let prefixed = |metadata: &str| Some(if metadata.is_empty() { PREFIX } else { metadata }.to_owned());
    PartitionReader::new(kafka, group)?.commit_again(topic, prefixed)
}
