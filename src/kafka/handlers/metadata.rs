//! Metadata (3): brokers, topics and partition leaders.

use crate::access::Access;
use crate::call::KafkaCall;
use crate::failover::{departed_brokers, wait_for_leaders};
use crate::new_topics::{NotCreated, create_missing};
use crate::partitions::listing_bytes;
use crate::partitions::{LeaderLookup, NO_BROKER, NO_EPOCH};
use crate::response::RequestError;
use auth::topic_names::INTERNAL_TOPICS;
use auth::{AccessTarget, Action};
use cluster::catalog::Topic;
use itertools::Itertools;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use storage::ids::RangeId;

pub(crate) async fn metadata(call: &KafkaCall, request: MetadataRequest) -> Result<MetadataResponse, RequestError> {
    if let Some(refused) = refused_whole(call, &request) {
        return Ok(refused);
    }
    let is_in_doubt = confirm_absences(call, &request).await?;
    let named = request.topics.iter().flatten().filter(|topic| topic.topic_id.is_nil());
    let not_created = if request.allow_auto_topic_creation && !is_in_doubt {
        create_missing(call, named.filter_map(|topic| topic.name.as_ref()).collect()).await
    } else {
        NotCreated::new()
    };
    wait_for_leaders(call, || named_ranges(call, &request)).await;
    let state = call.view();
    let access = Access::new(call, &state);
    let needs_aliases = call
        .peer
        .library
        .get()
        .is_some_and(|library| library.needs_aliases(&request));
    // Version 0 asks for all topics with an empty list, and later versions with null. Map both to `None`.
    let requested = request
        .topics
        .filter(|topics| !topics.is_empty() || call.version > 0)
        .map(distinct);
    call.reservation
        .reserve(response_bytes(&access, requested.as_deref()))
        .await?;
    let mut leaders = LeaderLookup::new(call, &state);
    let controller = leaders.controller();
    let aliases = leaders.brokers().aliases().iter().filter(|_| needs_aliases);
    // A request that names no topics comes from an admin client, which may call any listed broker.
    let departed = match requested.as_deref() {
        None | Some([]) => Vec::new(),
        Some(_) => departed_brokers(call, &state, leaders.brokers().listed()),
    };
    let brokers = leaders
        .brokers()
        .listed()
        .iter()
        .chain(aliases)
        .chain(&departed)
        .map(|e| {
            MetadataResponseBroker::default()
                .with_node_id(BrokerId(e.broker))
                .with_host(StrBytes::from_string(e.host.clone()))
                .with_rack(e.rack.clone().map(StrBytes::from_string))
                .with_port(i32::from(e.port))
        })
        .collect();

    let mut topics = Topics {
        access: &access,
        leaders,
        not_created,
        is_in_doubt,
        operations: request.include_topic_authorized_operations,
    };
    let topics = match requested {
        Some(requested) => requested.into_iter().map(|topic| topics.one(topic)).collect(),
        None => topics.all(),
    };
    let mut response = MetadataResponse::default()
        .with_brokers(brokers)
        .with_cluster_id(Some(StrBytes::from_string(call.shared.config.cluster_id.clone())))
        .with_controller_id(BrokerId(controller))
        .with_topics(topics);
    if (8..=10).contains(&call.version) && request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = access.cluster_operations();
    }
    Ok(response)
}

/// Takes a read barrier if the response would say or imply that a topic does not exist, because admin clients take that
/// as final. Returns true if the barrier failed: a missing topic may then in fact exist.
///
/// A request for all topics always needs the barrier, and returns an error if it fails. Its response has no way to say
/// that the list may be incomplete.
async fn confirm_absences(call: &KafkaCall, request: &MetadataRequest) -> Result<bool, RequestError> {
    let Some(named) = request
        .topics
        .as_ref()
        .filter(|topics| !topics.is_empty() || call.version > 0)
    else {
        call.catalog().confirm().await?;
        return Ok(false);
    };
    let state = call.view();
    let access = Access::new(call, &state);
    let is_visible = |topic: &Arc<Topic>| access.may(Action::Describe, AccessTarget::Topic(topic));
    let knows_all = named.iter().all(|topic| find(&access, topic).is_some_and(is_visible));
    Ok(!knows_all && call.catalog().confirm().await.is_err())
}

/// The ranges of the topics that the request names, and that the caller may describe.
fn named_ranges(call: &KafkaCall, request: &MetadataRequest) -> BTreeSet<RangeId> {
    let state = call.view();
    let access = Access::new(call, &state);
    let named = request.topics.iter().flatten().filter_map(|topic| find(&access, topic));
    named
        .unique_by(|topic| topic.id)
        .filter(|topic| access.may(Action::Describe, AccessTarget::Topic(topic)))
        .flat_map(|topic| topic.partitions.iter().copied())
        .collect()
}

fn find<'s>(access: &Access<'s>, topic: &MetadataRequestTopic) -> Option<&'s Arc<Topic>> {
    match &topic.name {
        Some(name) if topic.topic_id.is_nil() => access.names.topic(access.state(), name).ok(),
        _ => access.state().topic_by_uuid(topic.topic_id),
    }
}

/// The approximate memory that the response needs for the requested topics that exist. If `requested` is `None`, all
/// topics are requested.
fn response_bytes(access: &Access<'_>, requested: Option<&[MetadataRequestTopic]>) -> usize {
    let is_visible = |topic: &&Arc<Topic>| access.may(Action::Describe, AccessTarget::Topic(topic));
    let find = |topic| find(access, topic);
    match requested {
        Some(requested) => listing_bytes(requested.iter().filter_map(find).filter(is_visible)),
        None => listing_bytes(access.named_topics().filter(is_visible)),
    }
}

/// Removes repeated topics from a request. An entry with both a topic id and a name is identified by its id.
fn distinct(requested: Vec<MetadataRequestTopic>) -> Vec<MetadataRequestTopic> {
    let key = |topic: &MetadataRequestTopic| (topic.name.clone().filter(|_| topic.topic_id.is_nil()), topic.topic_id);
    requested.into_iter().unique_by(key).collect()
}

/// The response that refuses a whole request, if the request gives topic ids before version 12. Versions 10 and 11 have
/// topic id fields but can't use them (KAFKA-12701).
fn refused_whole(call: &KafkaCall, request: &MetadataRequest) -> Option<MetadataResponse> {
    let requested = request.topics.as_ref()?;
    if call.version >= 12 || requested.iter().all(|t| t.name.is_some() && t.topic_id.is_nil()) {
        return None;
    }
    let refuse = |t: &MetadataRequestTopic| {
        failed(Some(t.name.clone().unwrap_or_default()), ResponseError::InvalidRequest).with_topic_id(t.topic_id)
    };
    Some(MetadataResponse::default().with_topics(requested.iter().map(refuse).collect()))
}

struct Topics<'a> {
    access: &'a Access<'a>,
    leaders: LeaderLookup<'a>,
    not_created: NotCreated,
    /// Whether this member's catalog may be outdated, so that a missing topic may in fact exist.
    is_in_doubt: bool,
    operations: bool,
}

impl Topics<'_> {
    fn all(&mut self) -> Vec<MetadataResponseTopic> {
        let access = self.access;
        let topics = access.state().topics();
        let topics = topics.filter(|topic| access.may(Action::Describe, AccessTarget::Topic(topic)));
        topics
            .filter_map(|topic| Some(self.describe(topic, Some(access.listed_name(topic)?))))
            .collect()
    }

    fn one(&mut self, requested: MetadataRequestTopic) -> MetadataResponseTopic {
        if !requested.topic_id.is_nil() {
            // A topic that the caller may not describe is reported as unknown.
            return match self.access.topic_by_id(Action::Describe, requested.topic_id) {
                Ok(topic) => self.describe(topic, self.access.subscribed_name(topic)),
                Err(_) if self.is_in_doubt => {
                    failed(None, ResponseError::LeaderNotAvailable).with_topic_id(requested.topic_id)
                }
                Err(_) => failed(None, ResponseError::UnknownTopicId).with_topic_id(requested.topic_id),
            };
        }
        let Some(name) = requested.name else {
            return failed(None, ResponseError::InvalidRequest);
        };
        match self.access.topic(Action::Describe, &name) {
            Ok(topic) => self.describe(topic, Some(name)),
            Err(ResponseError::UnknownTopicOrPartition) if self.is_in_doubt => {
                failed(Some(name), ResponseError::LeaderNotAvailable)
            }
            Err(error) => {
                let error = self.not_created.get(&name).copied().unwrap_or(error);
                failed(Some(name), error)
            }
        }
    }

    /// Describes a topic under `name`, the name in the request. A client that asks for `orders` expects `orders`, not
    /// `shop.orders.orders`.
    fn describe(&mut self, topic: &Topic, name: Option<TopicName>) -> MetadataResponseTopic {
        let partitions = topic.partitions.iter().zip(0..).map(|(range, index)| {
            let ids = |brokers: Vec<i32>| brokers.into_iter().map(BrokerId).collect();
            let replicas = self.leaders.replicas(*range);
            let partition = MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_replica_nodes(ids(replicas.all))
                .with_isr_nodes(ids(replicas.in_sync))
                .with_offline_replicas(ids(replicas.offline));
            match self.leaders.of(*range) {
                Some((broker, epoch)) => partition.with_leader_id(BrokerId(broker)).with_leader_epoch(epoch),
                None => partition
                    .with_error_code(ResponseError::LeaderNotAvailable.code())
                    .with_leader_id(BrokerId(NO_BROKER))
                    .with_leader_epoch(NO_EPOCH),
            }
        });
        let response = MetadataResponseTopic::default()
            .with_is_internal(
                name.as_ref()
                    .is_some_and(|name| INTERNAL_TOPICS.contains(&name.as_str())),
            )
            .with_name(name)
            .with_topic_id(topic.uuid)
            .with_partitions(partitions.collect());
        if self.operations {
            response.with_topic_authorized_operations(self.access.topic_operations(topic))
        } else {
            response
        }
    }
}

fn failed(name: Option<TopicName>, error: ResponseError) -> MetadataResponseTopic {
    MetadataResponseTopic::default()
        .with_name(name)
        .with_error_code(error.code())
}
