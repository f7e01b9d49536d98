//! ElectLeaders (43, KIP-183 and KIP-460): transfers the leadership of partitions to their preferred leaders now.
//!
//! Without this request, leadership also returns to the preferred member. But a member that has lost a leadership must
//! first stay connected for a while (its hold-down period).
//!
//! All partitions of a range have one leader, so partitions that the request does not name may change their leader,
//! too.

use crate::access::Access;
use crate::call::KafkaCall;
use crate::errors::AdminError;
use crate::partitions;
use auth::Action;
use connections::NoMemory;
use futures::future::join_all;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use std::collections::BTreeMap;
use storage::ids::RangeId;

/// The election type that moves leadership to the preferred replica.
const PREFERRED: i8 = 0;
/// The election type that would accept a replica that is not in sync. Such an election never succeeds here.
const UNCLEAN: i8 = 1;

/// A topic, and the range of each requested partition.
type ResolvedTopic = (TopicName, Vec<(i32, Result<RangeId, ResponseError>)>);

pub(crate) async fn elect_leaders(
    call: &KafkaCall,
    request: ElectLeadersRequest,
) -> Result<ElectLeadersResponse, NoMemory> {
    let state = call.view();
    let access = Access::new(call, &state);
    let allowed = access.store(Action::Administer).and(match request.election_type {
        PREFERRED | UNCLEAN => Ok(()),
        _ => Err(ResponseError::InvalidRequest),
    });
    let is_for_all = request.topic_partitions.is_none();
    if is_for_all && allowed.is_ok() {
        call.reservation
            .reserve(partitions::listing_bytes(access.named_topics()))
            .await?;
    }
    let topics: Vec<ResolvedTopic> = match request.topic_partitions {
        Some(named) => named
            .into_iter()
            .map(|topic| resolve(&access, allowed, topic))
            .collect(),
        None if allowed.is_ok() => all_topics(&access),
        None => Vec::new(),
    };
    let partitions = topics.iter().flat_map(|(_, partitions)| partitions);
    let ranges: Vec<RangeId> = partitions.filter_map(|(_, range)| range.ok()).unique().collect();
    let outcomes = join_all(ranges.iter().map(|range| elect(call, *range, request.election_type))).await;
    let outcomes: BTreeMap<_, _> = ranges
        .into_iter()
        .zip(outcomes.into_iter().map(AdminError::fields))
        .collect();

    let response = |(index, range): (i32, Result<RangeId, ResponseError>)| {
        let (code, message) = range.map_or_else(|error| (error.code(), None), |range| outcomes[&range].clone());
        let result = PartitionResult::default()
            .with_partition_id(index)
            .with_error_code(code)
            .with_error_message(message);
        // As in Kafka, if the request is for all partitions, the response leaves out those that need no election.
        (!is_for_all || code != ResponseError::ElectionNotNeeded.code()).then_some(result)
    };
    let results = topics.into_iter().map(|(name, partitions)| {
        ReplicaElectionResult::default()
            .with_topic(name)
            .with_partition_result(partitions.into_iter().filter_map(response).collect())
    });
    // Report an authorization failure in the response's top-level error code, which exists only from version 1 on.
    let error = allowed.err().filter(|_| call.version >= 1);
    Ok(ElectLeadersResponse::default()
        .with_error_code(error.map_or(0, |error| error.code()))
        .with_replica_election_results(results.collect()))
}

fn resolve(access: &Access<'_>, allowed: Result<(), ResponseError>, named: TopicPartitions) -> ResolvedTopic {
    let topic = allowed.and_then(|()| access.topic(Action::Describe, &named.topic));
    let range = |index| topic.and_then(|topic| Ok(topic.partitions[partitions::index(topic, index)? as usize]));
    let partitions = named.partitions.into_iter().unique().map(|index| (index, range(index)));
    (named.topic, partitions.collect())
}

fn all_topics(access: &Access<'_>) -> Vec<ResolvedTopic> {
    let topics = access.state().topics().filter_map(|topic| {
        let partitions = (0..).zip(topic.partitions.iter().copied().map(Ok));
        Some((access.listed_name(topic)?, partitions.collect()))
    });
    topics.collect()
}

async fn elect(call: &KafkaCall, range: RangeId, election_type: i8) -> Result<(), AdminError> {
    let state = call.view();
    let table = call.broker().routes().table();
    let leader = table.range(range).map(|leader| leader.node);
    let preferred = state.range(range).and_then(|row| row.leader).or(leader);
    let unavailable = |why: String| AdminError::new(ResponseError::PreferredLeaderNotAvailable, why);
    match (leader, preferred) {
        (None, _) if election_type == UNCLEAN => Err(AdminError::new(
            ResponseError::EligibleLeadersNotAvailable,
            "a leader needs a majority of the replicas; to continue without one, see `tessaridb unsafe-recover`",
        )),
        (None, _) => Err(unavailable(
            "the partition has no leader that could transfer its leadership".into(),
        )),
        (Some(leader), Some(preferred)) if leader != preferred && election_type == PREFERRED => {
            if !table.members().is_in_sync(range, preferred) {
                return Err(unavailable(format!("{} is not in sync", state.member_name(preferred))));
            }
            let transfer = call.broker().forward().hand_over(range, preferred).await;
            transfer.map_err(|error| unavailable(error.to_string()))
        }
        (Some(_), _) => Err(AdminError::new(
            ResponseError::ElectionNotNeeded,
            "the partition needs no leader election",
        )),
    }
}
