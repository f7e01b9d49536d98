//! The requests of the model clients. Most name one partition, group or other object, so their response has one error.

use cluster::catalog::Topic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;

pub trait ModelRequest: Request {
    const API: ApiKey;
    const VERSION: i16;

    fn error_code(response: &Self::Response) -> i16;
}

/// A row lists the places of the error code, from the outside in. The first one with an error counts.
macro_rules! requests {
    ($($api:ident, $request:ty, $version:literal, |$response:ident| $($code:expr),+;)+) => {$(
        impl ModelRequest for $request {
            const API: ApiKey = ApiKey::$api;
            const VERSION: i16 = $version;

            fn error_code($response: &Self::Response) -> i16 {
                $(if $code != 0 {
                    return $code;
                })+
                0
            }
        }
    )+};
}

requests! {
    Produce, ProduceRequest, 10, |r| r.responses[0].partition_responses[0].error_code;
    Fetch, FetchRequest, 12, |r| r.error_code, single_fetch_error(r);
    ListOffsets, ListOffsetsRequest, 7, |r| r.topics[0].partitions[0].error_code;
    Metadata, MetadataRequest, 12, |r| r.topics[0].error_code;
    OffsetCommit, OffsetCommitRequest, 9, |r| r.topics[0].partitions[0].error_code;
    OffsetFetch, OffsetFetchRequest, 7, |r| r.error_code, r.topics[0].partitions[0].error_code;
    FindCoordinator, FindCoordinatorRequest, 4, |r| r.coordinators[0].error_code;
    JoinGroup, JoinGroupRequest, 7, |r| r.error_code;
    Heartbeat, HeartbeatRequest, 4, |r| r.error_code;
    LeaveGroup, LeaveGroupRequest, 1, |r| r.error_code;
    SyncGroup, SyncGroupRequest, 4, |r| r.error_code;
    ApiVersions, ApiVersionsRequest, 3, |r| r.error_code;
    CreateTopics, CreateTopicsRequest, 7, |r| r.topics[0].error_code;
    DeleteTopics, DeleteTopicsRequest, 5, |r| r.responses[0].error_code;
    DeleteRecords, DeleteRecordsRequest, 2, |r| r.topics[0].partitions[0].error_code;
    InitProducerId, InitProducerIdRequest, 4, |r| r.error_code;
    OffsetForLeaderEpoch, OffsetForLeaderEpochRequest, 4, |r| r.topics[0].partitions[0].error_code;
    DescribeConfigs, DescribeConfigsRequest, 4, |r| r.results[0].error_code;
    AlterConfigs, AlterConfigsRequest, 2, |r| r.responses[0].error_code;
    CreatePartitions, CreatePartitionsRequest, 3, |r| r.results[0].error_code;
    DeleteGroups, DeleteGroupsRequest, 2, |r| r.results[0].error_code;
    IncrementalAlterConfigs, IncrementalAlterConfigsRequest, 1, |r| r.responses[0].error_code;
    OffsetDelete, OffsetDeleteRequest, 0, |r| r.error_code, r.topics[0].partitions[0].error_code;
    DescribeClientQuotas, DescribeClientQuotasRequest, 1, |r| r.error_code;
    AlterClientQuotas, AlterClientQuotasRequest, 1, |r| r.entries[0].error_code;
    ConsumerGroupHeartbeat, ConsumerGroupHeartbeatRequest, 1, |r| r.error_code;
    ShareGroupHeartbeat, ShareGroupHeartbeatRequest, 1, |r| r.error_code;
    ShareFetch, ShareFetchRequest, 1, |r| r.error_code, r.responses[0].partitions[0].error_code;
    ShareAcknowledge, ShareAcknowledgeRequest, 1, |r| r.error_code, r.responses[0].partitions[0].error_code;
    DescribeShareGroupOffsets, DescribeShareGroupOffsetsRequest, 0, |r| r.groups[0].error_code;
    AlterShareGroupOffsets, AlterShareGroupOffsetsRequest, 0, |r| r.error_code, r.responses[0].partitions[0].error_code;
    DeleteShareGroupOffsets, DeleteShareGroupOffsetsRequest, 0, |r| r.error_code, r.responses[0].error_code;
}

/// A consumer with a session or with several partitions handles the errors of partitions itself.
fn single_fetch_error(response: &FetchResponse) -> i16 {
    match &response.responses[..] {
        [topic] if response.session_id == 0 && topic.partitions.len() == 1 => topic.partitions[0].error_code,
        _ => 0,
    }
}

pub fn topic_name(topic: &Topic) -> TopicName {
    TopicName(topic.full_name().into())
}

pub fn group_id(name: &str) -> GroupId {
    GroupId(name.to_owned().into())
}
