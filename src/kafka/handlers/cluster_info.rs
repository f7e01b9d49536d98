//! Cluster information for tools: DescribeCluster (60), DescribeLogDirs (35), ListPartitionReassignments (46).

use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::AdminError;
use crate::partitions::listing_bytes;
use crate::partitions::{self, LeaderLookup};
use auth::{AccessTarget, Action};
use cluster::catalog::Topic;
use connections::NoMemory;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use storage::ids::NodeId;

/// The endpoint type with which DescribeCluster asks for brokers (KIP-919). It is the only type that is served,
/// although each member is also a controller.
const BROKERS: i8 = 1;
/// The endpoint type for controllers (KIP-919).
const CONTROLLERS: i8 = 2;

pub(crate) async fn describe_cluster(call: &KafkaCall, request: DescribeClusterRequest) -> DescribeClusterResponse {
    if call.version >= 1 && request.endpoint_type != BROKERS {
        let error = match request.endpoint_type {
            CONTROLLERS => ResponseError::MismatchedEndpointType,
            _ => ResponseError::UnsupportedEndpointType,
        };
        return DescribeClusterResponse::default()
            .with_error_code(error.code())
            .with_error_message(Some(StrBytes::from_static_str(
                "this endpoint is a broker, not a controller",
            )));
    }
    let state = call.view();
    let mut leaders = LeaderLookup::new(call, &state);
    let controller = leaders.controller();
    let brokers = leaders.brokers().listed().iter().map(|e| {
        DescribeClusterBroker::default()
            .with_broker_id(BrokerId(e.broker))
            .with_host(StrBytes::from_string(e.host.clone()))
            .with_rack(e.rack.clone().map(StrBytes::from_string))
            .with_port(i32::from(e.port))
    });
    let mut response = DescribeClusterResponse::default()
        .with_cluster_id(StrBytes::from_string(call.shared.config.cluster_id.clone()))
        .with_controller_id(BrokerId(controller))
        .with_brokers(brokers.collect());
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = Access::new(call, &state).cluster_operations();
    }
    response
}

/// Reports one log directory with the replicas of this member, whether it leads them or not. So the sum over all
/// members counts each replica once, as in Kafka. Missing topics are omitted.
pub(crate) async fn describe_log_dirs(
    call: &KafkaCall,
    request: DescribeLogDirsRequest,
) -> Result<DescribeLogDirsResponse, NoMemory> {
    let state = call.view();
    let access = Access::new(call, &state);
    if let Err(error) = access.cluster(Action::Describe) {
        let refused = DescribeLogDirsResponse::default();
        // Before version 3 the response has no error code, so the client gets an empty list.
        return Ok(match call.version {
            3.. => refused.with_error_code(error.code()),
            _ => refused,
        });
    }
    if request.topics.is_none() {
        call.reservation.reserve(listing_bytes(access.named_topics())).await?;
    }
    let describe = |(topic, name, all): (&Topic, TopicName, Vec<i32>)| {
        let partitions = all.into_iter().filter_map(|partition| {
            let index = partitions::index(topic, partition).ok()?;
            let size = call.broker().local.replica_size(topic, index)?;
            Some(
                DescribeLogDirsPartition::default()
                    .with_partition_index(partition)
                    .with_partition_size(i64::try_from(size).unwrap_or(i64::MAX)),
            )
        });
        DescribeLogDirsTopic::default()
            .with_name(name)
            .with_partitions(partitions.collect())
    };
    let requested = request
        .topics
        .map(|topics| topics.into_iter().map(|one| (one.topic, one.partitions)));
    let topics = selected(&access, requested).into_iter().map(describe);
    let mut directory = DescribeLogDirsResult::default()
        .with_log_dir(StrBytes::from_string(call.shared.config.log_dir.clone()))
        .with_topics(topics.filter(|t| !t.partitions.is_empty()).collect());
    // KIP-827. The free space shows what other tenants write, so a user of one database does not get it.
    if call.version >= 4 && access.may(Action::Describe, AccessTarget::Store) {
        let space = call.catalog().disk_space();
        directory.total_bytes = i64::try_from(space.size).unwrap_or(i64::MAX);
        directory.usable_bytes = i64::try_from(space.free).unwrap_or(i64::MAX);
    }
    Ok(DescribeLogDirsResponse::default().with_results(vec![directory]))
}

/// Lists the partitions whose ranges are being reassigned to other members (KIP-455).
pub(crate) async fn list_partition_reassignments(
    call: &KafkaCall,
    request: ListPartitionReassignmentsRequest,
) -> Result<ListPartitionReassignmentsResponse, NoMemory> {
    let state = call.view();
    let members = call.broker().routes().members();
    let access = Access::new(call, &state);
    let allowed = access.cluster(Action::Describe);
    if allowed.is_ok() && request.topics.is_none() && !members.reassignments.is_empty() {
        call.reservation.reserve(listing_bytes(access.named_topics())).await?;
    }
    let brokers = |nodes: &[NodeId]| {
        let rows = nodes.iter().filter_map(|node| state.member(*node));
        rows.map(|member| BrokerId(member.broker.0)).collect()
    };
    let reassignment = |topic: &Topic, partition: i32| {
        let row = state.range(topic.partitions[partitions::index(topic, partition).ok()? as usize])?;
        let reassignment = members.reassignments.get(&row.id)?;
        Some(
            OngoingPartitionReassignment::default()
                .with_partition_index(partition)
                .with_replicas(brokers(&members.replicas(row.id, &row.voters)))
                .with_adding_replicas(brokers(&reassignment.adding))
                .with_removing_replicas(brokers(&reassignment.removing)),
        )
    };
    let requested = request
        .topics
        .map(|topics| topics.into_iter().map(|one| (one.name, one.partition_indexes)));
    let topics = selected(&access, requested).into_iter().filter(|_| allowed.is_ok());
    let topics = topics.map(|(topic, name, partitions)| {
        let reassignment = partitions
            .into_iter()
            .filter_map(|partition| reassignment(topic, partition));
        OngoingTopicReassignment::default()
            .with_name(name)
            .with_partitions(reassignment.collect())
    });
    let topics = topics.filter(|topic| !topic.partitions.is_empty()).collect();
    let (code, message) = AdminError::fields(allowed.map_err(AdminError::from));
    Ok(ListPartitionReassignmentsResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_topics(topics))
}

/// The requested topics that exist, with their names and partitions. If `requested` is `None`, returns all topics that
/// this client can address by name.
fn selected<'s>(
    access: &Access<'s>,
    requested: Option<impl Iterator<Item = (TopicName, Vec<i32>)>>,
) -> Vec<(&'s Topic, TopicName, Vec<i32>)> {
    let state = access.state();
    let all_partitions = |topic: &Topic| (0..topic.partitions.len() as i32).collect();
    let whole = |topic: &'s Arc<Topic>| Some((&**topic, access.listed_name(topic)?, all_partitions(topic)));
    let named =
        |(name, partitions): (TopicName, _)| Some((&**access.names.topic(state, &name).ok()?, name, partitions));
    match requested {
        None => state.topics().filter_map(whole).collect(),
        Some(requested) => requested.filter_map(named).collect(),
    }
}
