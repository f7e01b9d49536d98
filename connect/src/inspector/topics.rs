//! Queries a cluster for the names, settings and offsets of its topics.

use super::{ClusterInspector, Operation, QUERY_TIMEOUT, check_code};
use crate::engine::EngineError;
use librdkafka::admin::{Isolation, ResourceKind, ResourceSettings, pipelined};
use rdkafka::metadata::Metadata;
use rdkafka::producer::Producer;
use rdkafka::{Offset, TopicPartitionList};
use std::collections::BTreeMap;

/// The maximum number of partitions or topics in one request. The time that librdkafka needs for a request grows with
/// the square of this number.
const ITEMS_PER_REQUEST: usize = 500;
/// How many such requests are in flight at a time.
const REQUESTS_AT_ONCE: usize = 8;

/// Which offset of a partition to query.
#[derive(Clone, Copy)]
pub(crate) enum OffsetKind {
    Start,
    LastStable,
    HighWatermark,
}

impl ClusterInspector {
    /// The brokers, and all topics that the user may describe.
    pub fn metadata(&self) -> Result<Metadata, EngineError> {
        Ok(self.client.client().fetch_metadata(None, QUERY_TIMEOUT)?)
    }

    /// Queries one offset for each of `partitions`, and returns the offsets in the same order.
    pub fn offsets(&self, partitions: &[(&str, usize)], kind: OffsetKind) -> Result<Vec<i64>, EngineError> {
        let (wanted, isolation) = match kind {
            OffsetKind::Start => (Offset::Beginning, Isolation::ReadUncommitted),
            OffsetKind::LastStable => (Offset::End, Isolation::ReadCommitted),
            OffsetKind::HighWatermark => (Offset::End, Isolation::ReadUncommitted),
        };
        let mut lists = Vec::new();
        for chunk in partitions.chunks(ITEMS_PER_REQUEST) {
            let mut requested = TopicPartitionList::new();
            for (topic, partition) in chunk {
                requested.add_partition(topic, *partition as i32).set_offset(wanted)?;
            }
            lists.push(requested);
        }
        let mut found = BTreeMap::new();
        let requests = lists.iter().map(|list| self.admin().list_offsets(list, isolation));
        for response in pipelined(REQUESTS_AT_ONCE, requests) {
            for listed in response? {
                check_code(listed.code, &format!("topic {}", listed.topic), "DESCRIBE")?;
                found.insert((listed.topic, listed.partition as usize), listed.offset);
            }
        }
        let offsets = partitions
            .iter()
            .map(|&(topic, partition)| match found.get(&(topic.to_owned(), partition)) {
                Some(&offset) if offset >= 0 => Ok(offset),
                _ => Err(EngineError::Client(format!(
                    "topic {topic}: partition {partition} has no leader"
                ))),
            });
        offsets.collect()
    }

    /// One setting of a topic, if it can be read. First checks that the user may read it, because a refused request
    /// would appear in the cluster's audit log.
    pub fn topic_setting(&self, topic: &str, name: &str) -> Option<String> {
        let described = self.topics(&[topic]).ok()?.remove(topic)?;
        if !described.access.lacking(&[Operation::DescribeConfigs]).is_empty() {
            return None;
        }
        let settings = self.settings(ResourceKind::Topic, &[topic]).ok()?;
        settings.get(topic)?.values.get(name).cloned()
    }

    /// The effective settings of topics or brokers, by their names.
    pub fn settings(
        &self,
        kind: ResourceKind,
        names: &[&str],
    ) -> Result<BTreeMap<String, ResourceSettings>, EngineError> {
        let mut found = BTreeMap::new();
        let requests = names
            .chunks(ITEMS_PER_REQUEST)
            .map(|chunk| self.admin().describe_configs(kind, chunk));
        for response in pipelined(REQUESTS_AT_ONCE, requests) {
            for resource in response? {
                check_code(resource.code, &resource.name, "DESCRIBE_CONFIGS")?;
                found.insert(resource.name.clone(), resource);
            }
        }
        Ok(found)
    }
}
