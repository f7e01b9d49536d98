//! DescribeQuorum (55, KIP-595 and KIP-836): the catalog's range, shown as Kafka's metadata quorum.
//!
//! The offset that is shown for a member is the catalog version that the member last reported.

use crate::access::Access;
use crate::call::KafkaCall;
use crate::partitions;
use auth::Action;
use cluster::catalog::{CatalogState, Member};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_quorum_response::{Node, PartitionData, ReplicaState, TopicData};
use kafka_protocol::messages::{BrokerId, DescribeQuorumRequest, DescribeQuorumResponse, describe_quorum_request};
use storage::ids::{NodeId, SYSTEM_RANGE};

/// The topic of Kafka's metadata log. It has one partition.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// An offset or a time that is not known.
const UNKNOWN: i64 = -1;

pub(crate) async fn describe_quorum(call: &KafkaCall, request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    let state = call.view();
    let response = DescribeQuorumResponse::default();
    if let Err(error) = Access::new(call, &state).store(Action::Describe) {
        return response.with_error_code(error.code());
    }
    let requested = match &request.topics[..] {
        [topic] => matches!(&topic.partitions[..], [only] if only.partition_index == 0).then_some(&topic.topic_name),
        _ => None,
    };
    // As in Kafka, a request for anything but the one partition fails for all that it names.
    let Some(name) = requested.filter(|name| name.as_str() == METADATA_TOPIC) else {
        return response.with_topics(request.topics.into_iter().map(unknown).collect());
    };
    let partition = describe(call, &state)
        .unwrap_or_else(|| PartitionData::default().with_error_code(ResponseError::NotLeaderOrFollower.code()));
    // List each voter by its id only, without addresses: members have no controller listeners that a client could use.
    let voters = partition.current_voters.iter().filter(|_| call.version >= 2);
    let nodes = voters
        .map(|voter| Node::default().with_node_id(voter.replica_id))
        .collect();
    let topic = TopicData::default()
        .with_topic_name(name.clone())
        .with_partitions(vec![partition]);
    response.with_topics(vec![topic]).with_nodes(nodes)
}

fn unknown(requested: describe_quorum_request::TopicData) -> TopicData {
    let partitions = requested.partitions.iter().map(|partition| {
        PartitionData::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(ResponseError::UnknownTopicOrPartition.code())
    });
    TopicData::default()
        .with_topic_name(requested.topic_name)
        .with_partitions(partitions.collect())
}

/// Describes the voters and observers of the catalog's range. `None` if the catalog has no leader.
fn describe(call: &KafkaCall, state: &CatalogState) -> Option<PartitionData> {
    let table = call.broker().routes().table();
    let leader = table.range(SYSTEM_RANGE)?;
    let members = table.members();
    let reported = |node: NodeId| members.catalog_versions.get(&node).copied();
    let now = call.broker().now_ms();
    let end = reported(leader.node)
        .map_or(0, |(version, _)| version)
        .max(state.version());
    let replica = |member: &Member, node: NodeId| {
        let (version, at) = if node == leader.node {
            Some((end, now))
        } else {
            reported(node)
        }
        .unzip();
        let at = at.map_or(UNKNOWN, |at| at.min(now));
        ReplicaState::default()
            .with_replica_id(BrokerId(member.broker.0))
            .with_log_end_offset(version.map_or(UNKNOWN, |version| version.min(end) as i64))
            .with_last_fetch_timestamp(at)
            .with_last_caught_up_timestamp(if version >= Some(end) { at } else { UNKNOWN })
    };
    let mut quorum = PartitionData::default()
        .with_leader_id(BrokerId(state.member(leader.node)?.broker.0))
        .with_leader_epoch(partitions::epoch(leader.epoch))
        .with_high_watermark(end as i64);
    for member in state.members() {
        let Some(node) = member.node else { continue };
        if node == leader.node || members.catalog_voters.contains(&node) {
            quorum.current_voters.push(replica(member, node));
        } else {
            quorum.observers.push(replica(member, node));
        }
    }
    Some(quorum)
}
