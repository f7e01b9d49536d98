//! The versions and the fields of each served request.

use super::{Api, NEVER_FLEXIBLE, api};
use crate::schema::{array, bytes, int8, int8s, int16, int32, int32s, int64, string, strings, structure, uuid};
use kafka_protocol::messages::ApiKey;

/// All served requests. The fields have the order and the names of Kafka's message definitions.
#[rustfmt::skip]
pub const TABLE: &[Api] = &[
    Api { decoded_from: 3, ..api(ApiKey::Produce, 0, 13, 9, &[
        string("transactional_id").nullable(), int16("acks"), int32("timeout_ms"),
        array("topic_data", &[
            string("name").until(12), uuid("topic_id").since(13),
            array("partition_data", &[int32("index"), bytes("records").nullable()]),
        ]),
    ]) },
    api(ApiKey::Fetch, 4, 17, 12, &[
        string("cluster_id").since(12).nullable().tagged(0), int32("replica_id").until(14),
        structure("replica_state", &[int32("replica_id"), int64("replica_epoch")]).since(15).tagged(1),
        int32("max_wait_ms"), int32("min_bytes"), int32("max_bytes"), int8("isolation_level"),
        int32("session_id").since(7), int32("session_epoch").since(7),
        array("topics", &[
            string("topic").until(12), uuid("topic_id").since(13),
            array("partitions", &[
                int32("partition"), int32("current_leader_epoch").since(9), int64("fetch_offset"),
                int32("last_fetched_epoch").since(12), int64("log_start_offset").since(5), int32("partition_max_bytes"),
                uuid("replica_directory_id").since(17).tagged(0), int64("high_watermark").since(18).tagged(1),
            ]),
        ]),
        array("forgotten_topics_data", &[
            string("topic").until(12), uuid("topic_id").since(13), int32s("partitions"),
        ]).since(7),
        string("rack_id").since(11),
    ]),
    api(ApiKey::ListOffsets, 1, 10, 6, &[
        int32("replica_id"), int8("isolation_level").since(2),
        array("topics", &[
            string("name"),
            array("partitions", &[
                int32("partition_index"), int32("current_leader_epoch").since(4), int64("timestamp"),
            ]),
        ]),
        int32("timeout_ms").since(10),
    ]),
    api(ApiKey::Metadata, 0, 13, 9, &[
        array("topics", &[uuid("topic_id").since(10), string("name").nullable_since(10)]).nullable_since(1),
        int8("allow_auto_topic_creation").since(4), int8("include_cluster_authorized_operations").since(8).until(10),
        int8("include_topic_authorized_operations").since(8),
    ]),
    api(ApiKey::OffsetCommit, 2, 10, 8, &[
        string("group_id"), int32("generation_id_or_member_epoch"), string("member_id"),
        string("group_instance_id").since(7).nullable(), int64("retention_time_ms").until(4),
        array("topics", &[
            string("name").until(9), uuid("topic_id").since(10),
            array("partitions", &[
                int32("partition_index"), int64("committed_offset"), int32("committed_leader_epoch").since(6),
                string("committed_metadata").nullable(),
            ]),
        ]),
    ]),
    api(ApiKey::OffsetFetch, 1, 10, 6, &[
        string("group_id").until(7),
        array("topics", &[string("name"), int32s("partition_indexes")]).until(7).nullable_since(2),
        array("groups", &[
            string("group_id"), string("member_id").since(9).nullable(), int32("member_epoch").since(9),
            array("topics", &[
                string("name").until(9), uuid("topic_id").since(10), int32s("partition_indexes"),
            ]).nullable(),
        ]).since(8),
        int8("require_stable").since(7),
    ]),
    api(ApiKey::FindCoordinator, 0, 6, 3, &[
        string("key").until(3), int8("key_type").since(1), strings("coordinator_keys").since(4),
    ]),
    api(ApiKey::JoinGroup, 0, 9, 6, &[
        string("group_id"), int32("session_timeout_ms"), int32("rebalance_timeout_ms").since(1), string("member_id"),
        string("group_instance_id").since(5).nullable(), string("protocol_type"),
        array("protocols", &[string("name"), bytes("metadata")]),
        string("reason").since(8).nullable(),
    ]),
    api(ApiKey::Heartbeat, 0, 4, 4, &[
        string("group_id"), int32("generation_id"), string("member_id"),
        string("group_instance_id").since(3).nullable(),
    ]),
    api(ApiKey::LeaveGroup, 0, 5, 4, &[
        string("group_id"), string("member_id").until(2),
        array("members", &[
            string("member_id"), string("group_instance_id").nullable(), string("reason").since(5).nullable(),
        ]).since(3),
    ]),
    api(ApiKey::SyncGroup, 0, 5, 4, &[
        string("group_id"), int32("generation_id"), string("member_id"),
        string("group_instance_id").since(3).nullable(), string("protocol_type").since(5).nullable(),
        string("protocol_name").since(5).nullable(),
        array("assignments", &[string("member_id"), bytes("assignment")]),
    ]),
    api(ApiKey::DescribeGroups, 0, 6, 5, &[strings("groups"), int8("include_authorized_operations").since(3)]),
    api(ApiKey::ListGroups, 0, 5, 3, &[strings("states_filter").since(4), strings("types_filter").since(5)]),
    api(ApiKey::SaslHandshake, 0, 1, NEVER_FLEXIBLE, &[string("mechanism")]),
    api(ApiKey::ApiVersions, 0, 4, 3, &[
        string("client_software_name").since(3), string("client_software_version").since(3),
    ]),
    api(ApiKey::CreateTopics, 2, 7, 5, &[
        array("topics", &[
            string("name"), int32("num_partitions"), int16("replication_factor"),
            array("assignments", &[int32("partition_index"), int32s("broker_ids")]),
            array("configs", &[string("name"), string("value").nullable()]),
        ]),
        int32("timeout_ms"), int8("validate_only"),
    ]),
    api(ApiKey::DeleteTopics, 1, 6, 4, &[
        array("topics", &[string("name").nullable(), uuid("topic_id")]).since(6),
        strings("topic_names").until(5), int32("timeout_ms"),
    ]),
    api(ApiKey::DeleteRecords, 0, 2, 2, &[
        array("topics", &[
            string("name"),
            array("partitions", &[int32("partition_index"), int64("offset")]),
        ]),
        int32("timeout_ms"),
    ]),
    api(ApiKey::InitProducerId, 0, 5, 2, &[
        string("transactional_id").nullable(), int32("transaction_timeout_ms"), int64("producer_id").since(3),
        int16("producer_epoch").since(3),
    ]),
    api(ApiKey::OffsetForLeaderEpoch, 2, 4, 4, &[
        int32("replica_id").since(3),
        array("topics", &[
            string("topic"),
            array("partitions", &[int32("partition"), int32("current_leader_epoch"), int32("leader_epoch")]),
        ]),
    ]),
    api(ApiKey::DescribeAcls, 1, 3, 2, &[
        int8("resource_type_filter"), string("resource_name_filter").nullable(), int8("pattern_type_filter"),
        string("principal_filter").nullable(), string("host_filter").nullable(), int8("operation"),
        int8("permission_type"),
    ]),
    api(ApiKey::CreateAcls, 1, 3, 2, &[
        array("creations", &[
            int8("resource_type"), string("resource_name"), int8("resource_pattern_type"), string("principal"),
            string("host"), int8("operation"), int8("permission_type"),
        ]),
    ]),
    api(ApiKey::DeleteAcls, 1, 3, 2, &[
        array("filters", &[
            int8("resource_type_filter"), string("resource_name_filter").nullable(), int8("pattern_type_filter"),
            string("principal_filter").nullable(), string("host_filter").nullable(), int8("operation"),
            int8("permission_type"),
        ]),
    ]),
    api(ApiKey::DescribeConfigs, 1, 4, 4, &[
        array("resources", &[int8("resource_type"), string("resource_name"), strings("configuration_keys").nullable()]),
        int8("include_synonyms"), int8("include_documentation").since(3),
    ]),
    api(ApiKey::AlterConfigs, 0, 2, 2, &[
        array("resources", &[
            int8("resource_type"), string("resource_name"),
            array("configs", &[string("name"), string("value").nullable()]),
        ]),
        int8("validate_only"),
    ]),
    api(ApiKey::DescribeLogDirs, 1, 4, 2, &[array("topics", &[string("topic"), int32s("partitions")]).nullable()]),
    api(ApiKey::SaslAuthenticate, 0, 2, 2, &[bytes("auth_bytes")]),
    api(ApiKey::CreatePartitions, 0, 3, 2, &[
        array("topics", &[
            string("name"), int32("count"),
            array("assignments", &[int32s("broker_ids")]).nullable(),
        ]),
        int32("timeout_ms"), int8("validate_only"),
    ]),
    api(ApiKey::DeleteGroups, 0, 2, 2, &[strings("groups_names")]),
    api(ApiKey::ElectLeaders, 0, 2, 2, &[
        int8("election_type").since(1),
        array("topic_partitions", &[string("topic"), int32s("partitions")]).nullable(),
        int32("timeout_ms"),
    ]),
    api(ApiKey::IncrementalAlterConfigs, 0, 1, 1, &[
        array("resources", &[
            int8("resource_type"), string("resource_name"),
            array("configs", &[string("name"), int8("config_operation"), string("value").nullable()]),
        ]),
        int8("validate_only"),
    ]),
    api(ApiKey::ListPartitionReassignments, 0, 0, 0, &[
        int32("timeout_ms"),
        array("topics", &[string("name"), int32s("partition_indexes")]).nullable(),
    ]),
    api(ApiKey::OffsetDelete, 0, 0, NEVER_FLEXIBLE, &[
        string("group_id"),
        array("topics", &[
            string("name"),
            array("partitions", &[int32("partition_index")]),
        ]),
    ]),
    api(ApiKey::DescribeClientQuotas, 0, 1, 1, &[
        array("components", &[string("entity_type"), int8("match_type"), string("match").nullable()]),
        int8("strict"),
    ]),
    api(ApiKey::AlterClientQuotas, 0, 1, 1, &[
        array("entries", &[
            array("entity", &[string("entity_type"), string("entity_name").nullable()]),
            array("ops", &[string("key"), int64("value"), int8("remove")]),
        ]),
        int8("validate_only"),
    ]),
    api(ApiKey::DescribeUserScramCredentials, 0, 0, 0, &[array("users", &[string("name")]).nullable()]),
    api(ApiKey::DescribeQuorum, 0, 2, 0, &[
        array("topics", &[
            string("topic_name"),
            array("partitions", &[int32("partition_index")]),
        ]),
    ]),
    api(ApiKey::DescribeCluster, 0, 2, 0, &[
        int8("include_cluster_authorized_operations"), int8("endpoint_type").since(1),
        int8("include_fenced_brokers").since(2),
    ]),
    api(ApiKey::ConsumerGroupHeartbeat, 0, 1, 0, &[
        string("group_id"), string("member_id"), int32("member_epoch"), string("instance_id").nullable(),
        string("rack_id").nullable(), int32("rebalance_timeout_ms"), strings("subscribed_topic_names").nullable(),
        string("subscribed_topic_regex").since(1).nullable(), string("server_assignor").nullable(),
        array("topic_partitions", &[uuid("topic_id"), int32s("partitions")]).nullable(),
    ]),
    api(ApiKey::ConsumerGroupDescribe, 0, 1, 0, &[strings("group_ids"), int8("include_authorized_operations")]),
    api(ApiKey::ShareGroupHeartbeat, 1, 1, 0, &[
        string("group_id"), string("member_id"), int32("member_epoch"), string("rack_id").nullable(),
        strings("subscribed_topic_names").nullable(),
    ]),
    api(ApiKey::ShareGroupDescribe, 1, 1, 0, &[strings("group_ids"), int8("include_authorized_operations")]),
    api(ApiKey::ShareFetch, 1, 2, 0, &[
        string("group_id").nullable(), string("member_id").nullable(), int32("share_session_epoch"),
        int32("max_wait_ms"), int32("min_bytes"), int32("max_bytes"), int32("max_records"), int32("batch_size"),
        int8("share_acquire_mode").since(2), int8("is_renew_ack").since(2),
        array("topics", &[
            uuid("topic_id"),
            array("partitions", &[
                int32("partition_index"),
                array("acknowledgement_batches", &[
                    int64("first_offset"), int64("last_offset"), int8s("acknowledge_types"),
                ]),
            ]),
        ]),
        array("forgotten_topics_data", &[uuid("topic_id"), int32s("partitions")]),
    ]),
    api(ApiKey::ShareAcknowledge, 1, 2, 0, &[
        string("group_id").nullable(), string("member_id").nullable(), int32("share_session_epoch"),
        int8("is_renew_ack").since(2),
        array("topics", &[
            uuid("topic_id"),
            array("partitions", &[
                int32("partition_index"),
                array("acknowledgement_batches", &[
                    int64("first_offset"), int64("last_offset"), int8s("acknowledge_types"),
                ]),
            ]),
        ]),
    ]),
    api(ApiKey::DescribeShareGroupOffsets, 0, 1, 0, &[
        array("groups", &[
            string("group_id"),
            array("topics", &[string("topic_name"), int32s("partitions")]).nullable(),
        ]),
    ]),
    api(ApiKey::AlterShareGroupOffsets, 0, 0, 0, &[
        string("group_id"),
        array("topics", &[
            string("topic_name"),
            array("partitions", &[int32("partition_index"), int64("start_offset")]),
        ]),
    ]),
    api(ApiKey::DeleteShareGroupOffsets, 0, 0, 0, &[string("group_id"), array("topics", &[string("topic_name")])]),
];
