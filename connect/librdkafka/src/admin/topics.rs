//! Reads the ids, offsets and settings of topics.

use super::{Admin, Pending, ReportedAccess, check_option};
use crate::pointer::{Owned, c_string, list, nullable_slice, text};
use rdkafka::TopicPartitionList;
use rdkafka::bindings::rd_kafka_ConfigSource_t::RD_KAFKA_CONFIG_SOURCE_DYNAMIC_TOPIC_CONFIG;
use rdkafka::bindings::rd_kafka_IsolationLevel_t::*;
use rdkafka::bindings::rd_kafka_ResourceType_t::*;
use rdkafka::bindings::rd_kafka_admin_op_t::*;
use rdkafka::bindings::*;
use rdkafka::error::RDKafkaErrorCode;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CString, c_char};

/// A topic as the cluster describes it.
pub struct TopicDescription {
    /// The id that the topic got when it was created (KIP-516). `None` if the topic does not exist, or the cluster has
    /// no topic ids.
    pub id: Option<u128>,
    /// The number of partitions.
    pub partitions: usize,
    pub access: ReportedAccess,
}

/// Kafka's `isolation.level`. It selects what counts as the end of a partition: the last stable offset or the high
/// watermark.
#[derive(Clone, Copy)]
pub enum Isolation {
    ReadCommitted,
    ReadUncommitted,
}

/// An offset of one partition, or the error code that the cluster has returned instead.
pub struct PartitionOffset {
    pub topic: String,
    pub partition: i32,
    pub code: RDKafkaErrorCode,
    /// The requested offset. Negative if the partition has no such offset.
    pub offset: i64,
    /// The metadata of a committed offset. Empty for other offsets.
    pub metadata: String,
}

/// A kind of resource that has settings.
#[derive(Clone, Copy)]
pub enum ResourceKind {
    Topic,
    Broker,
}

/// The effective settings of a topic or a broker, or the error code that the cluster has returned instead.
pub struct ResourceSettings {
    pub name: String,
    pub code: RDKafkaErrorCode,
    /// Values by the names of their settings. Settings without a value are left out.
    pub values: BTreeMap<String, String>,
    /// The names of the settings that a topic does not inherit from the broker.
    pub own: BTreeSet<String>,
}

impl PartitionOffset {
    /// # Safety
    /// The pointers in `entry` are valid.
    pub(super) unsafe fn read(entry: &rd_kafka_topic_partition_t) -> Self {
        // SAFETY: the caller guarantees that the pointers in `entry` are valid.
        unsafe {
            let metadata = nullable_slice(entry.metadata.cast::<u8>(), entry.metadata_size);
            Self {
                topic: text(entry.topic),
                partition: entry.partition,
                code: entry.err.into(),
                offset: entry.offset,
                metadata: String::from_utf8_lossy(metadata.unwrap_or_default()).into_owned(),
            }
        }
    }
}

impl<'c> Admin<'c> {
    /// Requests the descriptions of topics, by their names.
    pub fn describe_topics(self, names: &[&str]) -> Pending<'c, BTreeMap<String, TopicDescription>> {
        let names: Vec<CString> = names.iter().map(|name| c_string(name)).collect();
        let mut pointers: Vec<*const c_char> = names.iter().map(|name| name.as_ptr()).collect();
        // SAFETY: librdkafka copies the topic names, first into its topic collection and then into the request. They
        // need not outlive this block.
        unsafe {
            let topics = rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
            let topics = Owned::new(topics, rd_kafka_TopicCollection_destroy).expect("librdkafka accepts any names");
            self.send(
                RD_KAFKA_ADMIN_OP_DESCRIBETOPICS,
                decode_topics,
                |client, options, queue| {
                    check_option(rd_kafka_AdminOptions_set_include_authorized_operations(options, 1));
                    rd_kafka_DescribeTopics(client, topics.as_ptr(), options, queue);
                },
            )
        }
    }

    /// Requests the start or end offset of each partition. The offset field of each entry in `partitions` selects which
    /// of the two.
    pub fn list_offsets(
        self,
        partitions: &TopicPartitionList,
        isolation: Isolation,
    ) -> Pending<'c, Vec<PartitionOffset>> {
        let level = match isolation {
            Isolation::ReadCommitted => RD_KAFKA_ISOLATION_LEVEL_READ_COMMITTED,
            Isolation::ReadUncommitted => RD_KAFKA_ISOLATION_LEVEL_READ_UNCOMMITTED,
        };
        // SAFETY: librdkafka copies `partitions` into the request, so the list need not outlive the call.
        unsafe {
            self.send(
                RD_KAFKA_ADMIN_OP_LISTOFFSETS,
                decode_offsets,
                |client, options, queue| {
                    check_option(rd_kafka_AdminOptions_set_isolation_level(options, level));
                    rd_kafka_ListOffsets(client, partitions.ptr(), options, queue);
                },
            )
        }
    }

    /// Requests the settings of topics or brokers. Empty names are left out.
    pub fn describe_configs(self, kind: ResourceKind, names: &[&str]) -> Pending<'c, Vec<ResourceSettings>> {
        let kind = match kind {
            ResourceKind::Topic => RD_KAFKA_RESOURCE_TOPIC,
            ResourceKind::Broker => RD_KAFKA_RESOURCE_BROKER,
        };
        // SAFETY: librdkafka copies the names, first into its `ConfigResource` objects and then into the request. They
        // need not outlive this block.
        unsafe {
            let resource = |name: &&str| {
                let resource = rd_kafka_ConfigResource_new(kind, c_string(name).as_ptr());
                Owned::new(resource, rd_kafka_ConfigResource_destroy)
            };
            let resources: Vec<_> = names.iter().filter_map(resource).collect();
            let mut pointers: Vec<_> = resources.iter().map(Owned::as_ptr).collect();
            self.send(
                RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS,
                decode_settings,
                |client, options, queue| {
                    rd_kafka_DescribeConfigs(client, pointers.as_mut_ptr(), pointers.len(), options, queue);
                },
            )
        }
    }
}

unsafe fn decode_topics(event: *const rd_kafka_event_t) -> BTreeMap<String, TopicDescription> {
    let mut topics = BTreeMap::new();
    // SAFETY: every pointer that is read here points to memory that `event` owns.
    unsafe {
        for &topic in list(rd_kafka_DescribeTopics_result_topics, event) {
            let uuid = rd_kafka_TopicDescription_topic_id(topic);
            let high = rd_kafka_Uuid_most_significant_bits(uuid).cast_unsigned();
            let low = rd_kafka_Uuid_least_significant_bits(uuid).cast_unsigned();
            let error = rd_kafka_TopicDescription_error(topic);
            let description = TopicDescription {
                id: Some(u128::from(high) << 64 | u128::from(low)).filter(|id| *id != 0),
                partitions: list(rd_kafka_TopicDescription_partitions, topic).len(),
                access: ReportedAccess::read(error, rd_kafka_TopicDescription_authorized_operations, topic),
            };
            topics.insert(text(rd_kafka_TopicDescription_name(topic)), description);
        }
    }
    topics
}

unsafe fn decode_offsets(event: *const rd_kafka_event_t) -> Vec<PartitionOffset> {
    // SAFETY: every pointer that this block reads belongs to `event`, and is valid as long as the event is.
    unsafe {
        let infos = list(rd_kafka_ListOffsets_result_infos, event).iter();
        let offsets = infos.map(|&info| PartitionOffset::read(&*rd_kafka_ListOffsetsResultInfo_topic_partition(info)));
        offsets.collect()
    }
}

unsafe fn decode_settings(event: *const rd_kafka_event_t) -> Vec<ResourceSettings> {
    let mut resources = Vec::new();
    // SAFETY: every pointer that is read here points to memory that `event` owns.
    unsafe {
        for &resource in list(rd_kafka_DescribeConfigs_result_resources, event) {
            let mut values = BTreeMap::new();
            let mut own = BTreeSet::new();
            for &entry in list(rd_kafka_ConfigResource_configs, resource) {
                let value = rd_kafka_ConfigEntry_value(entry);
                if !value.is_null() {
                    values.insert(text(rd_kafka_ConfigEntry_name(entry)), text(value));
                }
                if rd_kafka_ConfigEntry_source(entry) == RD_KAFKA_CONFIG_SOURCE_DYNAMIC_TOPIC_CONFIG {
                    own.insert(text(rd_kafka_ConfigEntry_name(entry)));
                }
            }
            resources.push(ResourceSettings {
                name: text(rd_kafka_ConfigResource_name(resource)),
                code: rd_kafka_ConfigResource_error(resource).into(),
                values,
                own,
            });
        }
    }
    resources
}
