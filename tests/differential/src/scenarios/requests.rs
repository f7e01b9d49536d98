//! Requests in their simplest form, to be modified by scenarios.

use bytes::Bytes;
use harness::requests::{fetch_partition, fetch_request, fetch_topic, produce_request};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    CreateTopicsRequest, FetchRequest, HeartbeatRequest, InitProducerIdRequest, JoinGroupRequest, LeaveGroupRequest,
    ListOffsetsRequest, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest, ProducerId,
    SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

pub use harness::requests::{text, topic_name};

/// A topic in requests: by name in older versions, by id in newer ones.
#[derive(Clone, Debug)]
pub struct Topic {
    /// Name.
    pub name: TopicName,
    /// Id.
    pub id: Uuid,
}

/// One batch for one partition.
pub fn produce(topic: &Topic, partition: i32, records: Bytes) -> ProduceRequest {
    produce_all(topic, &[(partition, records)])
}

/// Bytes for several partitions, with acks=all.
pub fn produce_all(topic: &Topic, partitions: &[(i32, Bytes)]) -> ProduceRequest {
    let mut request = produce_request(-1, &topic.name, partitions).with_timeout_ms(10_000);
    request.topic_data[0].topic_id = topic.id;
    request
}

/// A fetch of at most 1 MiB from one partition, without waiting.
pub fn fetch(topic: &Topic, partition: i32, offset: i64) -> FetchRequest {
    fetch_all(topic, &[(partition, offset)])
}

/// A fetch from several partitions of a topic, without waiting.
pub fn fetch_all(topic: &Topic, partitions: &[(i32, i64)]) -> FetchRequest {
    let partitions = partitions
        .iter()
        .map(|(partition, offset)| fetch_partition(*partition, *offset, 1 << 20));
    let topic = fetch_topic(&topic.name, partitions.collect()).with_topic_id(topic.id);
    fetch_request(vec![topic]).with_min_bytes(0).with_max_bytes(8 << 20)
}

/// ListOffsets for pairs of partition and timestamp; -1: latest, -2: earliest.
pub fn list_offsets(topic: &TopicName, wanted: &[(i32, i64)]) -> ListOffsetsRequest {
    let partitions = wanted
        .iter()
        .map(|(index, time)| {
            ListOffsetsPartition::default()
                .with_partition_index(*index)
                .with_timestamp(*time)
        })
        .collect();
    let topic = ListOffsetsTopic::default()
        .with_name(topic.clone())
        .with_partitions(partitions);
    ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![topic])
}

/// Metadata for these topics.
pub fn metadata(names: &[TopicName]) -> MetadataRequest {
    let topics = names
        .iter()
        .map(|name| MetadataRequestTopic::default().with_name(Some(name.clone())))
        .collect();
    MetadataRequest::default()
        .with_topics(Some(topics))
        .with_allow_auto_topic_creation(false)
}

/// CreateTopics for one topic with one replica.
pub fn create_topic(name: &TopicName, partitions: i32) -> CreateTopicsRequest {
    let topic = CreatableTopic::default()
        .with_name(name.clone())
        .with_num_partitions(partitions)
        .with_replication_factor(1);
    CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(10_000)
}

/// InitProducerId for a new idempotent producer.
pub fn init_producer() -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_transaction_timeout_ms(60_000)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1)
}

/// JoinGroup of a consumer with the protocol `range`, no topics and this user data.
pub fn join(group: &StrBytes, member: &StrBytes, user_data: &[u8]) -> JoinGroupRequest {
    join_with(group, member, &[("range", &subscription(&[], user_data))])
}

/// A consumer's subscription, version 0. Kafka decodes it if the protocol type is `consumer`.
pub fn subscription(topics: &[&TopicName], user_data: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0, 0];
    bytes.extend((topics.len() as i32).to_be_bytes());
    for topic in topics {
        bytes.extend((topic.len() as i16).to_be_bytes());
        bytes.extend(topic.as_bytes());
    }
    bytes.extend((user_data.len() as i32).to_be_bytes());
    bytes.extend(user_data);
    bytes
}

/// JoinGroup of a consumer with these protocols, in order of preference.
pub fn join_with(group: &StrBytes, member: &StrBytes, protocols: &[(&str, &[u8])]) -> JoinGroupRequest {
    let protocols = protocols
        .iter()
        .map(|(name, metadata)| {
            JoinGroupRequestProtocol::default()
                .with_name(text(name))
                .with_metadata(Bytes::copy_from_slice(metadata))
        })
        .collect();
    JoinGroupRequest::default()
        .with_group_id(group.clone().into())
        .with_session_timeout_ms(30_000)
        .with_rebalance_timeout_ms(10_000)
        .with_member_id(member.clone())
        .with_protocol_type(text("consumer"))
        .with_protocols(protocols)
}

/// SyncGroup with these assignments. Only the leader sends any.
pub fn sync(
    group: &StrBytes,
    member: &StrBytes,
    generation: i32,
    assignments: &[(&StrBytes, &[u8])],
) -> SyncGroupRequest {
    let assignments = assignments
        .iter()
        .map(|(member, assignment)| {
            SyncGroupRequestAssignment::default()
                .with_member_id((*member).clone())
                .with_assignment(Bytes::copy_from_slice(assignment))
        })
        .collect();
    SyncGroupRequest::default()
        .with_group_id(group.clone().into())
        .with_generation_id(generation)
        .with_member_id(member.clone())
        .with_protocol_type(Some(text("consumer")))
        .with_protocol_name(Some(text("range")))
        .with_assignments(assignments)
}

/// Removes protocol type and name in versions without them.
pub fn for_version(request: SyncGroupRequest, version: i16) -> SyncGroupRequest {
    if version >= 5 {
        request
    } else {
        request.with_protocol_type(None).with_protocol_name(None)
    }
}

/// A heartbeat.
pub fn heartbeat(group: &StrBytes, member: &StrBytes, generation: i32) -> HeartbeatRequest {
    HeartbeatRequest::default()
        .with_group_id(group.clone().into())
        .with_member_id(member.clone())
        .with_generation_id(generation)
}

/// LeaveGroup of a member, in the form of `version`.
pub fn leave(group: &StrBytes, member: &StrBytes, version: i16) -> LeaveGroupRequest {
    let request = LeaveGroupRequest::default().with_group_id(group.clone().into());
    if version < 3 {
        return request.with_member_id(member.clone());
    }
    request.with_members(vec![MemberIdentity::default().with_member_id(member.clone())])
}

/// OffsetCommit for one topic, without a generation.
pub fn commit(group: &StrBytes, topic: &TopicName, offsets: &[(i32, i64)]) -> OffsetCommitRequest {
    let partitions = offsets
        .iter()
        .map(|(index, offset)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(*offset)
                .with_committed_metadata(Some(text("note")))
        })
        .collect();
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic.clone())
        .with_partitions(partitions);
    OffsetCommitRequest::default()
        .with_group_id(group.clone().into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}

/// OffsetFetch for a group, in the form of `version`; `None`: all its topics.
pub fn offsets(group: &StrBytes, topics: Option<&[(TopicName, Vec<i32>)]>, version: i16) -> OffsetFetchRequest {
    if version < 8 {
        let topics = topics.map(|topics| {
            topics
                .iter()
                .map(|(name, partitions)| {
                    OffsetFetchRequestTopic::default()
                        .with_name(name.clone())
                        .with_partition_indexes(partitions.clone())
                })
                .collect()
        });
        return OffsetFetchRequest::default()
            .with_group_id(group.clone().into())
            .with_topics(topics);
    }
    let topics = topics.map(|topics| {
        topics
            .iter()
            .map(|(name, partitions)| {
                OffsetFetchRequestTopics::default()
                    .with_name(name.clone())
                    .with_partition_indexes(partitions.clone())
            })
            .collect()
    });
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(group.clone().into())
        .with_topics(topics);
    OffsetFetchRequest::default().with_groups(vec![group])
}
