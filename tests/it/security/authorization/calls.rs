//! A minimal request of each kind. Each function returns the error code.

use super::*;
use harness::requests::{self, fetch_partition, fetch_topic};

pub use harness::requests::text;

pub fn topic(s: &str) -> TopicName {
    TopicName(text(s))
}

pub fn group(s: &str) -> GroupId {
    GroupId(text(s))
}

pub fn batch() -> Bytes {
    let mut builder = BatchBuilder::new();
    builder
        .push(NewRecord {
            timestamp: 1,
            value: Some(b"value"),
            ..Default::default()
        })
        .expect("a record");
    builder.build().expect("a batch")
}

pub fn produce_request(name: &str, id: Uuid) -> ProduceRequest {
    let mut request = requests::produce_request(-1, name, &[(0, batch())]);
    request.topic_data[0].topic_id = id;
    request
}

pub fn fetch_request(name: &str, id: Uuid, offset: i64, wait_ms: i32) -> FetchRequest {
    let topic = fetch_topic(name, vec![fetch_partition(0, offset, 1 << 20)]).with_topic_id(id);
    requests::fetch_request(vec![topic]).with_max_wait_ms(wait_ms)
}

pub fn produce(wire: &mut Wire, name: &str) -> i16 {
    let response: Option<ProduceResponse> = wire.ask(ApiKey::Produce, 9, &produce_request(name, Uuid::nil()));
    response.map_or(CLOSED, |a| a.responses[0].partition_responses[0].error_code)
}

pub fn fetch(wire: &mut Wire, name: &str) -> i16 {
    let response: Option<FetchResponse> = wire.ask(ApiKey::Fetch, 12, &fetch_request(name, Uuid::nil(), 0, 0));
    response.map_or(CLOSED, |a| a.responses[0].partitions[0].error_code)
}

pub fn list_offsets(wire: &mut Wire, name: &str) -> i16 {
    let partition = ListOffsetsPartition::default().with_timestamp(-1);
    let request = ListOffsetsRequest::default().with_topics(vec![
        ListOffsetsTopic::default()
            .with_name(topic(name))
            .with_partitions(vec![partition]),
    ]);
    let response: Option<ListOffsetsResponse> = wire.ask(ApiKey::ListOffsets, 7, &request);
    response.map_or(CLOSED, |a| a.topics[0].partitions[0].error_code)
}

pub fn metadata(wire: &mut Wire, name: Option<&str>, id: Uuid) -> i16 {
    let requested = MetadataRequestTopic::default()
        .with_name(name.map(topic))
        .with_topic_id(id);
    let request = MetadataRequest::default().with_topics(Some(vec![requested]));
    let response: Option<MetadataResponse> = wire.ask(ApiKey::Metadata, 12, &request);
    response.map_or(CLOSED, |a| a.topics[0].error_code)
}

pub fn offset_commit(wire: &mut Wire, of: &str, name: &str) -> i16 {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(1);
    let request = OffsetCommitRequest::default()
        .with_group_id(group(of))
        .with_topics(vec![
            OffsetCommitRequestTopic::default()
                .with_name(topic(name))
                .with_partitions(vec![partition]),
        ]);
    let response: Option<OffsetCommitResponse> = wire.ask(ApiKey::OffsetCommit, 8, &request);
    response.map_or(CLOSED, |a| a.topics[0].partitions[0].error_code)
}

/// The error code of the group or, if there is none, of the partition.
pub fn offset_fetch(wire: &mut Wire, of: &str, name: &str) -> i16 {
    let topics = vec![
        OffsetFetchRequestTopics::default()
            .with_name(topic(name))
            .with_partition_indexes(vec![0]),
    ];
    let requested = OffsetFetchRequestGroup::default()
        .with_group_id(group(of))
        .with_topics(Some(topics));
    let request = OffsetFetchRequest::default().with_groups(vec![requested]);
    let response: Option<OffsetFetchResponse> = wire.ask(ApiKey::OffsetFetch, 8, &request);
    response.map_or(CLOSED, |a| match a.groups[0].error_code {
        0 => a.groups[0].topics[0].partitions[0].error_code,
        error => error,
    })
}

pub fn join(wire: &mut Wire, of: &str, name: &str) -> i16 {
    let response: Option<JoinGroupResponse> = wire.ask(ApiKey::JoinGroup, 3, &join_request(of, name, ""));
    response.map_or(CLOSED, |a| a.error_code)
}

pub fn join_request(of: &str, name: &str, member: &str) -> JoinGroupRequest {
    let mut subscription = vec![0, 1, 0, 0, 0, 1];
    subscription.extend((name.len() as i16).to_be_bytes());
    subscription.extend(name.as_bytes());
    subscription.extend((-1i32).to_be_bytes());
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(subscription.into());
    JoinGroupRequest::default()
        .with_group_id(group(of))
        .with_member_id(text(member))
        .with_session_timeout_ms(300_000)
        .with_rebalance_timeout_ms(300_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol])
}

pub fn create_topic(wire: &mut Wire, name: &str) -> i16 {
    let requested = CreatableTopic::default()
        .with_name(topic(name))
        .with_num_partitions(1)
        .with_replication_factor(-1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![requested])
        .with_timeout_ms(30_000);
    let response: Option<CreateTopicsResponse> = wire.ask(ApiKey::CreateTopics, 7, &request);
    response.map_or(CLOSED, |a| a.topics[0].error_code)
}

pub fn delete_topic(wire: &mut Wire, name: Option<&str>, id: Uuid) -> i16 {
    let requested = DeleteTopicState::default().with_name(name.map(topic)).with_topic_id(id);
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![requested])
        .with_timeout_ms(30_000);
    let response: Option<DeleteTopicsResponse> = wire.ask(ApiKey::DeleteTopics, 6, &request);
    response.map_or(CLOSED, |a| a.responses[0].error_code)
}

pub fn delete_records(wire: &mut Wire, name: &str) -> i16 {
    let partition = DeleteRecordsPartition::default().with_offset(0);
    let request = DeleteRecordsRequest::default()
        .with_timeout_ms(30_000)
        .with_topics(vec![
            DeleteRecordsTopic::default()
                .with_name(topic(name))
                .with_partitions(vec![partition]),
        ]);
    let response: Option<DeleteRecordsResponse> = wire.ask(ApiKey::DeleteRecords, 2, &request);
    response.map_or(CLOSED, |a| a.topics[0].partitions[0].error_code)
}

pub fn epoch_end(wire: &mut Wire, name: &str) -> i16 {
    let partition = OffsetForLeaderPartition::default()
        .with_current_leader_epoch(-1)
        .with_leader_epoch(0);
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![
            OffsetForLeaderTopic::default()
                .with_topic(topic(name))
                .with_partitions(vec![partition]),
        ]);
    let response: Option<OffsetForLeaderEpochResponse> = wire.ask(ApiKey::OffsetForLeaderEpoch, 4, &request);
    response.map_or(CLOSED, |a| a.topics[0].partitions[0].error_code)
}

pub const OF_TOPIC: i8 = 2;
pub const OF_BROKER: i8 = 4;
pub const OF_GROUP: i8 = 32;

pub fn describe_configs(wire: &mut Wire, kind: i8, name: &str) -> i16 {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response: Option<DescribeConfigsResponse> = wire.ask(ApiKey::DescribeConfigs, 4, &request);
    response.map_or(CLOSED, |a| a.results[0].error_code)
}

pub fn alter_configs(wire: &mut Wire, kind: i8, name: &str) -> i16 {
    let config = WholeConfig::default()
        .with_name(text("retention.ms"))
        .with_value(Some(text("86400000")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(vec![config]);
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    let response: Option<AlterConfigsResponse> = wire.ask(ApiKey::AlterConfigs, 2, &request);
    response.map_or(CLOSED, |a| a.responses[0].error_code)
}

pub fn incremental_alter_configs(wire: &mut Wire, kind: i8, name: &str) -> i16 {
    let config = AlterableConfig::default()
        .with_name(text("retention.ms"))
        .with_value(Some(text("86400000")));
    let resource = OneByOne::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: Option<IncrementalAlterConfigsResponse> = wire.ask(ApiKey::IncrementalAlterConfigs, 1, &request);
    response.map_or(CLOSED, |a| a.responses[0].error_code)
}

pub fn create_partitions(wire: &mut Wire, name: &str) -> i16 {
    let requested = CreatePartitionsTopic::default()
        .with_name(topic(name))
        .with_count(5)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![requested])
        .with_timeout_ms(30_000)
        .with_validate_only(true);
    let response: Option<CreatePartitionsResponse> = wire.ask(ApiKey::CreatePartitions, 3, &request);
    response.map_or(CLOSED, |a| a.results[0].error_code)
}

pub fn offset_delete(wire: &mut Wire, of: &str, name: &str) -> i16 {
    let partition = OffsetDeleteRequestPartition::default();
    let request = OffsetDeleteRequest::default()
        .with_group_id(group(of))
        .with_topics(vec![
            OffsetDeleteRequestTopic::default()
                .with_name(topic(name))
                .with_partitions(vec![partition]),
        ]);
    let response: Option<OffsetDeleteResponse> = wire.ask(ApiKey::OffsetDelete, 0, &request);
    response.map_or(CLOSED, |a| match a.error_code {
        0 => a.topics[0].partitions[0].error_code,
        error => error,
    })
}

pub fn describe_acls_request() -> DescribeAclsRequest {
    DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_pattern_type_filter(1)
        .with_resource_name_filter(None)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1)
}

pub const LITERAL: i8 = 3;
pub const PREFIXED: i8 = 4;

/// An ACL that allows.
pub fn acl(user: &str, operation: Operation, kind: ResourceKind, pattern: i8, name: &str) -> AclCreation {
    AclCreation::default()
        .with_principal(text(&format!("User:{user}")))
        .with_host(text("*"))
        .with_operation(operation as i8)
        .with_permission_type(3)
        .with_resource_type(kind as i8)
        .with_resource_pattern_type(pattern)
        .with_resource_name(text(name))
}

/// The highest error code of all.
pub fn create_acls(wire: &mut Wire, acls: Vec<AclCreation>) -> i16 {
    let response: Option<CreateAclsResponse> = wire.ask(
        ApiKey::CreateAcls,
        3,
        &CreateAclsRequest::default().with_creations(acls),
    );
    response
        .and_then(|a| a.results.iter().map(|result| result.error_code).max())
        .unwrap_or(CLOSED)
}

/// Deletes all ACLs that apply to a name.
pub fn delete_acls(wire: &mut Wire, name: &str) -> i16 {
    let filter = delete_acls_request::DeleteAclsFilter::default()
        .with_resource_type_filter(1)
        .with_pattern_type_filter(2)
        .with_resource_name_filter(Some(text(name)))
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    let response: Option<DeleteAclsResponse> = wire.ask(
        ApiKey::DeleteAcls,
        3,
        &DeleteAclsRequest::default().with_filters(vec![filter]),
    );
    response.map_or(CLOSED, |a| a.filter_results[0].error_code)
}

pub fn delete_group(wire: &mut Wire, id: &str) -> i16 {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group(id)]);
    let response: Option<DeleteGroupsResponse> = wire.ask(ApiKey::DeleteGroups, 2, &request);
    response.map_or(CLOSED, |a| a.results[0].error_code)
}
