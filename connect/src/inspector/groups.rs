//! The cluster's groups, with their members and committed offsets.

use super::request::{AdminRequest, check_code, check_option, list};
use super::{Callbacks, ClusterInspector, QUERY_TIMEOUT};
use crate::config::{KafkaProperties, Purpose};
use crate::engine::EngineError;
use crate::librdkafka::{Owned, nullable_slice, text};
use migration_api::SourceOffset;
use rdkafka::bindings::rd_kafka_admin_op_t::*;
use rdkafka::bindings::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_STABLE as STABLE;
use rdkafka::bindings::rd_kafka_resp_err_t::*;
use rdkafka::bindings::*;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::producer::Producer;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::sync::Arc;

/// How many groups are queried concurrently.
const GROUPS_AT_ONCE: usize = 64;

/// A group, as the cluster describes it.
#[derive(Debug, Default)]
pub(crate) struct KafkaGroup {
    pub id: String,
    /// The protocol type, if the group is not a consumer group. The type is empty for share and streams groups.
    /// librdkafka cannot describe the members of such groups, and drops their states from the ListGroups response.
    pub other_protocol: Option<String>,
    /// The client id and host of each member.
    pub members: BTreeSet<String>,
    /// The topics that are assigned to members. Kafka may report none during a rebalance.
    pub assigned: BTreeSet<String>,
    pub is_rebalancing: bool,
    /// Sorted by topic and partition.
    pub committed_offsets: Vec<SourceOffset>,
    /// The topics in which an open transaction changes a committed offset. `committed_offsets` omits the affected
    /// offsets.
    pub unstable: BTreeSet<String>,
}

impl ClusterInspector {
    /// All groups, with only their ids and protocols.
    pub fn list_groups(&self) -> Result<Vec<KafkaGroup>, EngineError> {
        let client = self.client.client();
        // Two listings are merged. `fetch_group_list` includes all kinds of groups, but only ListConsumerGroups reports
        // every broker's error.
        let mut protocols = BTreeMap::new();
        for group in client.fetch_group_list(None, QUERY_TIMEOUT)?.groups() {
            protocols.insert(group.name().to_owned(), Some(group.protocol_type().to_owned()));
        }
        // SAFETY: all that is read belongs to the event, which outlives the reads.
        unsafe {
            let request = AdminRequest::send(
                client,
                RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPS,
                |client, options, queue| {
                    rd_kafka_ListConsumerGroups(client, options, queue);
                },
            );
            let event = request.response()?;
            for &error in list(rd_kafka_ListConsumerGroups_result_errors, event.0) {
                check_code(rd_kafka_error_code(error), "the list of groups", "DESCRIBE")?;
            }
            for &group in list(rd_kafka_ListConsumerGroups_result_valid, event.0) {
                protocols.insert(text(rd_kafka_ConsumerGroupListing_group_id(group)), None);
            }
        }
        let groups = protocols.into_iter().map(|(id, other_protocol)| KafkaGroup {
            id,
            other_protocol,
            ..KafkaGroup::default()
        });
        Ok(groups.collect())
    }
}

/// Reads the members and committed offsets of groups. The client caches group coordinators, so create a new inspector
/// after an error.
pub(crate) struct GroupInspector(Arc<BaseConsumer<Callbacks>>);

impl ConsumerContext for Callbacks {}

impl GroupInspector {
    pub fn new(kafka: &KafkaProperties) -> Result<Self, EngineError> {
        // librdkafka crashes in a client without `group.id` if OffsetFetch fails with NOT_COORDINATOR. The client never
        // joins this group.
        let consumer: BaseConsumer<_> = kafka
            .client(Purpose::Inspect)
            .set("group.id", "tessaridb-connect")
            .set("enable.auto.commit", "false")
            .create_with_context(Callbacks::default())?;
        Ok(Self(kafka.share(consumer, |consumer| consumer.client().native_ptr())))
    }

    /// Fills in the members and committed offsets of groups from `list_groups`. Members are read first, so the offsets
    /// include the last commit of any member that has left.
    pub fn describe(&self, groups: &mut [KafkaGroup]) -> Result<(), EngineError> {
        for chunk in groups.chunks_mut(GROUPS_AT_ONCE) {
            let consumers = chunk.iter_mut().filter(|group| group.other_protocol.is_none());
            let requests: Vec<_> = consumers
                .map(|group| (self.request_members(&group.id), group))
                .collect();
            for (request, group) in requests {
                group.read_members(request)?;
            }
            let requests: Vec<_> = chunk.iter().map(|group| self.request_offsets(&group.id)).collect();
            for (request, group) in requests.into_iter().zip(chunk) {
                group.read_offsets(request)?;
            }
        }
        Ok(())
    }

    fn request_members(&self, group: &str) -> AdminRequest<'_> {
        let id = CString::new(group).unwrap_or_default();
        let kind = RD_KAFKA_ADMIN_OP_DESCRIBECONSUMERGROUPS;
        // SAFETY: the request copies the id.
        AdminRequest::send(self.0.client(), kind, |client, options, queue| unsafe {
            rd_kafka_DescribeConsumerGroups(client, &mut id.as_ptr(), 1, options, queue);
        })
    }

    fn request_offsets(&self, group: &str) -> AdminRequest<'_> {
        let id = CString::new(group).unwrap_or_default();
        let kind = RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPOFFSETS;
        // SAFETY: the request copies the query. A query without partitions requests all.
        AdminRequest::send(self.0.client(), kind, |client, options, queue| unsafe {
            let query = rd_kafka_ListConsumerGroupOffsets_new(id.as_ptr(), std::ptr::null());
            let mut query = Owned(query, rd_kafka_ListConsumerGroupOffsets_destroy);
            check_option(rd_kafka_AdminOptions_set_require_stable_offsets(options, 1));
            rd_kafka_ListConsumerGroupOffsets(client, &raw mut query.0, 1, options, queue);
        })
    }
}

impl KafkaGroup {
    /// The topics that the group reads or has read. A topic may appear more than once.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        let committed = self.committed_offsets.iter().map(|offset| &offset.topic);
        committed
            .chain(&self.assigned)
            .chain(&self.unstable)
            .map(String::as_str)
    }

    /// Returns false for GROUP_ID_NOT_FOUND, which a share group or a group deleted since the listing causes. Any other
    /// error code becomes an error.
    fn is_found(&self, code: rd_kafka_resp_err_t) -> Result<bool, EngineError> {
        if code == RD_KAFKA_RESP_ERR_GROUP_ID_NOT_FOUND {
            return Ok(false);
        }
        check_code(
            code,
            &format!("group {}", self.id),
            "DESCRIBE on the group or on its topics",
        )
        .map(|()| true)
    }

    fn read_members(&mut self, request: AdminRequest<'_>) -> Result<(), EngineError> {
        let event = request.response()?;
        // SAFETY: all that is read belongs to the event. The code of a null error is NO_ERROR.
        unsafe {
            for &group in list(rd_kafka_DescribeConsumerGroups_result_groups, event.0) {
                if !self.is_found(rd_kafka_error_code(rd_kafka_ConsumerGroupDescription_error(group)))? {
                    continue;
                }
                for index in 0..rd_kafka_ConsumerGroupDescription_member_count(group) {
                    let member = rd_kafka_ConsumerGroupDescription_member(group, index);
                    let client = text(rd_kafka_MemberDescription_client_id(member));
                    let host = text(rd_kafka_MemberDescription_host(member));
                    self.members
                        .insert(format!("{client} at {}", host.trim_start_matches('/')));
                    let assigned = rd_kafka_MemberAssignment_partitions(rd_kafka_MemberDescription_assignment(member));
                    self.assigned
                        .extend(entries(assigned).iter().map(|entry| text(entry.topic)));
                }
                self.is_rebalancing =
                    !self.members.is_empty() && rd_kafka_ConsumerGroupDescription_state(group) != STABLE;
            }
        }
        Ok(())
    }

    fn read_offsets(&mut self, request: AdminRequest<'_>) -> Result<(), EngineError> {
        let event = request.event()?;
        // SAFETY: all that is read belongs to the event. The code of a null error is NO_ERROR.
        unsafe {
            if !self.is_found(rd_kafka_event_error(event.0))? {
                return Ok(());
            }
            for &group in list(rd_kafka_ListConsumerGroupOffsets_result_groups, event.0) {
                self.is_found(rd_kafka_error_code(rd_kafka_group_result_error(group)))?;
                for entry in entries(rd_kafka_group_result_partitions(group)) {
                    if entry.err == RD_KAFKA_RESP_ERR_UNSTABLE_OFFSET_COMMIT {
                        self.unstable.insert(text(entry.topic));
                    } else if self.is_found(entry.err)? && entry.offset >= 0 {
                        let metadata = nullable_slice(entry.metadata.cast::<u8>(), entry.metadata_size);
                        self.committed_offsets.push(SourceOffset {
                            topic: text(entry.topic),
                            partition: entry.partition.cast_unsigned(),
                            offset: entry.offset,
                            metadata: String::from_utf8_lossy(metadata.unwrap_or_default()).into_owned(),
                        });
                    }
                }
            }
        }
        self.committed_offsets
            .sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        Ok(())
    }
}

/// # Safety
/// `list` is null, or lives for `'a`.
unsafe fn entries<'a>(list: *const rd_kafka_topic_partition_list_t) -> &'a [rd_kafka_topic_partition_t] {
    // SAFETY: as the caller promises.
    unsafe {
        list.as_ref()
            .and_then(|list| nullable_slice(list.elems, list.cnt as usize))
    }
    .unwrap_or_default()
}
