//! Reads the cluster's consumer groups, with their members and committed offsets.

use super::{Admin, PartitionOffset, Pending, ReportedAccess, check_option};
use crate::pointer::{Owned, c_string, list, partitions, text};
use rdkafka::bindings::rd_kafka_admin_op_t::*;
use rdkafka::bindings::rd_kafka_consumer_group_state_t::*;
use rdkafka::bindings::*;
use rdkafka::error::RDKafkaErrorCode;
use std::collections::BTreeSet;

/// The consumer groups of all brokers that have responded.
pub struct GroupList {
    pub ids: Vec<String>,
    /// The groups that are known to have no members. Brokers before Kafka 2.6 don't say (KIP-518).
    pub empty: BTreeSet<String>,
    /// One error code for each broker whose groups are missing.
    pub errors: Vec<RDKafkaErrorCode>,
}

/// A consumer group as its coordinator describes it.
pub struct GroupDescription {
    /// What the client's user may do with the group. `Refused` holds the error code if the group could not be
    /// described.
    pub access: ReportedAccess,
    pub members: Vec<GroupMember>,
    /// Whether the group has members, and no rebalance is in progress.
    pub is_stable: bool,
}

pub struct GroupMember {
    pub client_id: String,
    pub host: String,
    /// One topic name for each partition that is assigned to the member, so a name may repeat.
    pub topics: Vec<String>,
}

/// The committed offsets of a group, or the error code that its coordinator has returned instead.
pub struct GroupOffsets {
    pub code: RDKafkaErrorCode,
    pub offsets: Vec<PartitionOffset>,
}

impl<'c> Admin<'c> {
    /// Requests the consumer groups from each broker. Other kinds of group are left out.
    pub fn list_groups(self) -> Pending<'c, GroupList> {
        // SAFETY: the options and the queue are alive.
        unsafe {
            self.send(
                RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPS,
                decode_list,
                |client, options, queue| {
                    rd_kafka_ListConsumerGroups(client, options, queue);
                },
            )
        }
    }

    /// Requests the description of a group, which need not exist. A valid response has one description.
    pub fn describe_group(self, id: &str) -> Pending<'c, Vec<GroupDescription>> {
        let id = c_string(id);
        let kind = RD_KAFKA_ADMIN_OP_DESCRIBECONSUMERGROUPS;
        // SAFETY: librdkafka copies the group id into the request.
        unsafe {
            self.send(kind, decode_descriptions, |client, options, queue| {
                check_option(rd_kafka_AdminOptions_set_include_authorized_operations(options, 1));
                rd_kafka_DescribeConsumerGroups(client, &mut id.as_ptr(), 1, options, queue);
            })
        }
    }

    /// Requests all committed offsets of a group. If an open transaction is changing a partition's offset, that
    /// partition gets the error code `UnstableOffsetCommit` (KIP-447).
    pub fn group_offsets(self, id: &str) -> Pending<'c, Vec<GroupOffsets>> {
        let kind = RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPOFFSETS;
        // SAFETY: librdkafka copies `id` into `query`, and copies `query` into the request. The partition list may be
        // null, which selects all partitions.
        unsafe {
            let query = rd_kafka_ListConsumerGroupOffsets_new(c_string(id).as_ptr(), std::ptr::null());
            let query = Owned::new(query, rd_kafka_ListConsumerGroupOffsets_destroy);
            let query = query.expect("librdkafka accepts any id");
            self.send(kind, decode_offsets, |client, options, queue| {
                check_option(rd_kafka_AdminOptions_set_require_stable_offsets(options, 1));
                rd_kafka_ListConsumerGroupOffsets(client, &mut query.as_ptr(), 1, options, queue);
            })
        }
    }
}

unsafe fn decode_list(event: *const rd_kafka_event_t) -> GroupList {
    // SAFETY: every pointer that is read here points to memory that `event` owns.
    unsafe {
        let groups = list(rd_kafka_ListConsumerGroups_result_valid, event).iter();
        let errors = list(rd_kafka_ListConsumerGroups_result_errors, event).iter();
        let id = |&group| text(rd_kafka_ConsumerGroupListing_group_id(group));
        let (empty, others): (Vec<_>, Vec<_>) = groups
            .clone()
            .partition(|group| rd_kafka_ConsumerGroupListing_state(**group) == RD_KAFKA_CONSUMER_GROUP_STATE_EMPTY);
        // While its coordinator changes, two brokers may list a group, with different states.
        let others: BTreeSet<_> = others.into_iter().map(id).collect();
        GroupList {
            ids: groups.map(id).collect(),
            empty: empty.into_iter().map(id).filter(|id| !others.contains(id)).collect(),
            errors: errors.map(|&error| rd_kafka_error_code(error).into()).collect(),
        }
    }
}

unsafe fn decode_descriptions(event: *const rd_kafka_event_t) -> Vec<GroupDescription> {
    let mut groups = Vec::new();
    // SAFETY: every pointer that this block reads belongs to `event`.
    unsafe {
        for &group in list(rd_kafka_DescribeConsumerGroups_result_groups, event) {
            let mut members = Vec::new();
            for index in 0..rd_kafka_ConsumerGroupDescription_member_count(group) {
                let member = rd_kafka_ConsumerGroupDescription_member(group, index);
                let assigned = rd_kafka_MemberAssignment_partitions(rd_kafka_MemberDescription_assignment(member));
                members.push(GroupMember {
                    client_id: text(rd_kafka_MemberDescription_client_id(member)),
                    host: text(rd_kafka_MemberDescription_host(member)),
                    topics: partitions(assigned).iter().map(|entry| text(entry.topic)).collect(),
                });
            }
            let error = rd_kafka_ConsumerGroupDescription_error(group);
            groups.push(GroupDescription {
                access: ReportedAccess::read(error, rd_kafka_ConsumerGroupDescription_authorized_operations, group),
                members,
                is_stable: rd_kafka_ConsumerGroupDescription_state(group) == RD_KAFKA_CONSUMER_GROUP_STATE_STABLE,
            });
        }
    }
    groups
}

unsafe fn decode_offsets(event: *const rd_kafka_event_t) -> Vec<GroupOffsets> {
    let mut groups = Vec::new();
    // SAFETY: every pointer that is read here points to memory that `event` owns. librdkafka accepts a null error
    // pointer, and returns NO_ERROR for it.
    unsafe {
        for &group in list(rd_kafka_ListConsumerGroupOffsets_result_groups, event) {
            let entries = partitions(rd_kafka_group_result_partitions(group)).iter();
            groups.push(GroupOffsets {
                code: rd_kafka_error_code(rd_kafka_group_result_error(group)).into(),
                offsets: entries.map(|entry| PartitionOffset::read(entry)).collect(),
            });
        }
    }
    groups
}
