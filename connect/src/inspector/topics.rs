//! The names, settings and offsets of many topics.

use super::request::{AdminRequest, check_code, check_option, list};
use super::{ClusterInspector, QUERY_TIMEOUT, c_strings};
use crate::engine::EngineError;
use crate::librdkafka::{Owned, text};
use rdkafka::bindings::rd_kafka_IsolationLevel_t::*;
use rdkafka::bindings::rd_kafka_admin_op_t::*;
use rdkafka::bindings::*;
use rdkafka::metadata::Metadata;
use rdkafka::producer::Producer;
use rdkafka::{Offset, TopicPartitionList};
use std::collections::BTreeMap;

/// Partitions or topics in one request. librdkafka's time grows with the square of this number.
const ITEMS_PER_REQUEST: usize = 500;

/// A map from setting names to values.
type Settings = BTreeMap<String, String>;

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
            OffsetKind::Start => (Offset::Beginning, RD_KAFKA_ISOLATION_LEVEL_READ_UNCOMMITTED),
            OffsetKind::LastStable => (Offset::End, RD_KAFKA_ISOLATION_LEVEL_READ_COMMITTED),
            OffsetKind::HighWatermark => (Offset::End, RD_KAFKA_ISOLATION_LEVEL_READ_UNCOMMITTED),
        };
        let mut found = BTreeMap::new();
        for chunk in partitions.chunks(ITEMS_PER_REQUEST) {
            let mut requested = TopicPartitionList::new();
            for (topic, partition) in chunk {
                requested.add_partition(topic, *partition as i32).set_offset(wanted)?;
            }
            // SAFETY: the request copies the list. All that is read belongs to the event, which outlives the reads.
            unsafe {
                let send = |client, options, queue| {
                    check_option(rd_kafka_AdminOptions_set_isolation_level(options, isolation));
                    rd_kafka_ListOffsets(client, requested.ptr(), options, queue);
                };
                let event = AdminRequest::send(self.client.client(), RD_KAFKA_ADMIN_OP_LISTOFFSETS, send).response()?;
                for info in list(rd_kafka_ListOffsets_result_infos, event.0) {
                    let entry = &*rd_kafka_ListOffsetsResultInfo_topic_partition(*info);
                    let topic = text(entry.topic);
                    check_code(entry.err, &format!("topic {topic}"), "DESCRIBE")?;
                    found.insert((topic, entry.partition as usize), entry.offset);
                }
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

    /// The effective settings of topics or brokers, by their names.
    pub fn settings(
        &self,
        kind: rd_kafka_ResourceType_t,
        names: &[&str],
    ) -> Result<BTreeMap<String, Settings>, EngineError> {
        let mut found = BTreeMap::new();
        for chunk in c_strings(names).chunks(ITEMS_PER_REQUEST) {
            // SAFETY: the request copies the resources. All that is read belongs to the event.
            unsafe {
                let resources = chunk
                    .iter()
                    .map(|name| rd_kafka_ConfigResource_new(kind, name.as_ptr()));
                let resources: Vec<_> = resources
                    .map(|new| Owned(new, rd_kafka_ConfigResource_destroy))
                    .collect();
                let mut pointers: Vec<_> = resources.iter().map(|resource| resource.0).collect();
                let request = AdminRequest::send(
                    self.client.client(),
                    RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS,
                    |client, options, queue| {
                        rd_kafka_DescribeConfigs(client, pointers.as_mut_ptr(), pointers.len(), options, queue);
                    },
                );
                let event = request.response()?;
                for &resource in list(rd_kafka_DescribeConfigs_result_resources, event.0) {
                    let name = text(rd_kafka_ConfigResource_name(resource));
                    check_code(rd_kafka_ConfigResource_error(resource), &name, "DESCRIBE_CONFIGS")?;
                    let settings: &mut Settings = found.entry(name).or_default();
                    for &entry in list(rd_kafka_ConfigResource_configs, resource) {
                        let value = rd_kafka_ConfigEntry_value(entry);
                        if !value.is_null() {
                            settings.insert(text(rd_kafka_ConfigEntry_name(entry)), text(value));
                        }
                    }
                }
            }
        }
        Ok(found)
    }
}
