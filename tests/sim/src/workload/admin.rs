//! Administrators. Each changes one object, repeats the request until it is acknowledged, and reads the object back.

use super::{Clients, groups, producer};
use crate::client::{Client, Failure, ModelRequest, Route, group_id, topic_name};
use crate::invariants::ledger::Register;
use crate::invariants::registers;
use kafka_protocol::ResponseError::{
    self, GroupIdNotFound, InvalidPartitions, TopicAlreadyExists, UnknownTopicOrPartition,
};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use kafka_protocol::messages::*;
use record::BatchBuilder;
use std::time::Duration;
use tokio::time::sleep;

/// The resource type of topics.
const TOPIC: i8 = 2;
pub const RETENTION: &str = "retention.ms";
/// Values count from here. As a retention it is years, so no wrong clock lets records expire.
pub const FIRST_VALUE: i64 = 100_000_000_000;
const TEMPORARY_TOPIC: &str = "shop.orders.temporary";
const GROUP: &str = "administered";
const SHARE_GROUP: &str = "reset";
/// The records between which the share group is moved.
const SHARED_RECORDS: i64 = 7;

/// What an administrator changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
pub enum Object {
    Retention,
    Quota,
    /// It is created and deleted in turn. Its value is its retention.
    Topic,
    /// It is committed and deleted in turn.
    Offset,
    /// The start of a share group. It is set and deleted in turn.
    ShareOffset,
}

impl Object {
    fn register(self) -> Register {
        let topic = "administered";
        match self {
            Self::Retention => Register::Retention(topic),
            Self::Quota => Register::Quota,
            Self::Topic => Register::Retention("temporary"),
            Self::Offset => Register::CommittedOffset { topic, group: GROUP },
            Self::ShareOffset => Register::QueueStart(topic),
        }
    }
}

/// Works until the faults are over.
pub async fn run(clients: Clients, object: Object) {
    let endpoints = &clients.endpoints;
    let mut client = Client::new(&clients, format!("admin{object:?}"));
    let mut previous = None;
    let mut value = None;
    let mut shared_end = 0;
    if object == Object::ShareOffset {
        let batch = producer::batch(BatchBuilder::new(), 0, 0..SHARED_RECORDS as u64);
        let request = producer::request(&client, &clients.administered, 1, batch);
        let route = Route::leader(&clients.administered, 1);
        let response = client.complete(&route, &request).await;
        // The producer is not idempotent, so an attempt without a response may have stored the batch too.
        shared_end = response.responses[0].partition_responses[0].base_offset + SHARED_RECORDS;
    }
    for fresh in (FIRST_VALUE..).take_while(|_| !clients.is_over()) {
        let next = match object {
            Object::Topic | Object::Offset | Object::ShareOffset if value.is_some() => None,
            Object::ShareOffset => Some(fresh % SHARED_RECORDS),
            // A member that lags takes a return to the previous value for no change.
            _ => endpoints.pick(&[previous, None]).or(Some(fresh)),
        };
        previous = std::mem::replace(&mut value, next);
        endpoints
            .history
            .note(format_args!("{}: writes {value:?}", client.name));
        if object == Object::ShareOffset && value.is_some() {
            // The request first declares the queue at the end of the partition, and then moves it.
            let history = &endpoints.history;
            history.record(|i| i.ledger.attempt(object.register(), shared_end, history.now()));
        }
        let request = Box::pin(write(&mut client, object, value));
        clients.write(object.register(), value.unwrap_or(0), request).await;
        client.may_restart(5);
        endpoints.pause(clients.plan.admin_pause()).await;
        let found = read(&mut client, object).await;
        endpoints
            .history
            .report(|_| registers::read(&format!("{object:?}"), value, found));
        endpoints.pause(clients.plan.admin_pause()).await;
    }
}

/// Changes the retention through a member of the majority. Then tries to change it back through the member `absent`,
/// which is away from `at` milliseconds on. If that fails, continues at the majority. The last acknowledged value must
/// remain in effect.
pub async fn alter_around_absence(clients: Clients, absent: usize, at: u64) {
    let topic = topic_name(&clients.administered);
    let request = |value: i64| config_request(topic.clone(), RETENTION, value.to_string());
    let [mut at_absent, mut at_majority] = [absent, (absent + 1) % clients.plan.nodes].map(|node| {
        let mut client = Client::new(&clients, format!("adminRetention{node}"));
        client.pinned = Some(node);
        client
    });
    let absence = sleep(Duration::from_millis(at));
    let mut value = FIRST_VALUE;
    at_absent.complete(&Route::Any, &request(value)).await;
    absence.await;
    at_majority.complete(&Route::Any, &request(value + 1)).await;
    // The member may have closed the first connection.
    let mut outcome = at_absent.send(&Route::Any, &request(value), &[]).await;
    if let Err(Failure::NotSent) = outcome {
        outcome = at_absent.send(&Route::Any, &request(value), &[]).await;
    }
    if outcome.is_err() {
        value += 2;
        at_majority.complete(&Route::Any, &request(value)).await;
    }
    while !clients.is_over() {
        clients.endpoints.pause(clients.plan.admin_pause()).await;
        let found = retention(&mut at_majority, topic.clone()).await;
        clients
            .endpoints
            .history
            .report(|_| registers::read("Retention", Some(value), found));
    }
}

async fn write(client: &mut Client, object: Object, value: Option<i64>) {
    let topic = client.clients.administered.clone();
    let group = group_id(GROUP);
    let coordinator = Route::Coordinator(group.clone());
    let takes_first_way = client.clients.endpoints.any(2) == 0;
    match (object, value) {
        (Object::Retention, _) if takes_first_way => {
            set_config(client, topic_name(&topic), RETENTION, value.unwrap_or(-1).to_string()).await;
        }
        (Object::Retention, _) => {
            let config = alter_configs_request::AlterableConfig::default()
                .with_name(RETENTION.into())
                .with_value(value.map(|value| value.to_string().into()));
            let resource = alter_configs_request::AlterConfigsResource::default()
                .with_resource_type(TOPIC)
                .with_resource_name(topic_name(&topic).0)
                .with_configs(vec![config]);
            client
                .complete(
                    &Route::Any,
                    &AlterConfigsRequest::default().with_resources(vec![resource]),
                )
                .await;
        }
        (Object::Quota, _) => {
            let entity = EntityData::default()
                .with_entity_type("client-id".into())
                .with_entity_name(Some("limited".into()));
            let change = OpData::default()
                .with_key("producer_byte_rate".into())
                .with_value(value.unwrap_or(1) as f64);
            let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![change]);
            client
                .complete(
                    &Route::Any,
                    &AlterClientQuotasRequest::default().with_entries(vec![entry]),
                )
                .await;
        }
        (Object::ShareOffset, _) => set_share_offset(client, topic_name(&topic), value).await,
        (Object::Topic, Some(retention)) => create_topic(client, retention).await,
        (Object::Topic, None) => delete_topic(client, TopicName(TEMPORARY_TOPIC.into())).await,
        (Object::Offset, Some(offset)) => drop(
            client
                .complete(&coordinator, &groups::commit(&group, &topic, 0, offset))
                .await,
        ),
        (Object::Offset, None) if takes_first_way => {
            let request = DeleteGroupsRequest::default().with_groups_names(vec![group]);
            change_once(client, &coordinator, &request, &[GroupIdNotFound]).await;
        }
        (Object::Offset, None) => {
            let topic = OffsetDeleteRequestTopic::default()
                .with_name(topic_name(&topic))
                .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
            let request = OffsetDeleteRequest::default()
                .with_group_id(group)
                .with_topics(vec![topic]);
            change_once(client, &coordinator, &request, &[GroupIdNotFound]).await;
        }
    }
}

async fn read(client: &mut Client, object: Object) -> Option<i64> {
    let topic = client.clients.administered.clone();
    let group = group_id(GROUP);
    match object {
        Object::Retention => retention(client, topic_name(&topic)).await,
        Object::Topic => retention(client, TopicName(TEMPORARY_TOPIC.into())).await,
        Object::ShareOffset => {
            let query = DescribeShareGroupOffsetsRequestGroup::default()
                .with_group_id(group_id(SHARE_GROUP))
                .with_topics(None);
            let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![query]);
            let response = client
                .complete(&Route::Coordinator(group_id(SHARE_GROUP)), &request)
                .await;
            Some(response.groups[0].topics.first()?.partitions[1].start_offset)
        }
        Object::Quota => {
            let response = client
                .complete(&Route::Any, &DescribeClientQuotasRequest::default())
                .await;
            Some(response.entries?.first()?.values[0].value as i64)
        }
        Object::Offset => {
            let request = groups::fetch(&group, &topic, 0);
            let response = client.complete(&Route::Coordinator(group), &request).await;
            Some(response.topics[0].partitions[0].committed_offset).filter(|offset| *offset >= 0)
        }
    }
}

async fn set_share_offset(client: &mut Client, topic: TopicName, offset: Option<i64>) {
    let group = group_id(SHARE_GROUP);
    let route = Route::Coordinator(group_id(SHARE_GROUP));
    let Some(offset) = offset else {
        let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic);
        let request = DeleteShareGroupOffsetsRequest::default()
            .with_group_id(group)
            .with_topics(vec![topic]);
        return change_once(client, &route, &request, &[UnknownTopicOrPartition, GroupIdNotFound]).await;
    };
    let partition = AlterShareGroupOffsetsRequestPartition::default()
        .with_partition_index(1)
        .with_start_offset(offset);
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic)
        .with_partitions(vec![partition]);
    client
        .complete(
            &route,
            &AlterShareGroupOffsetsRequest::default()
                .with_group_id(group)
                .with_topics(vec![topic]),
        )
        .await;
}

pub async fn set_config(client: &mut Client, topic: TopicName, key: &'static str, value: String) {
    client.complete(&Route::Any, &config_request(topic, key, value)).await;
}

pub fn config_request(topic: TopicName, key: &'static str, value: String) -> IncrementalAlterConfigsRequest {
    let config = incremental_alter_configs_request::AlterableConfig::default()
        .with_name(key.into())
        .with_value(Some(value.into()));
    let resource = incremental_alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(topic.0)
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// `None` if the topic does not exist.
async fn retention(client: &mut Client, topic: TopicName) -> Option<i64> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(topic.0)
        .with_configuration_keys(Some(vec![RETENTION.into()]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response = client
        .complete_or(&Route::Any, &request, &[UnknownTopicOrPartition])
        .await
        .ok()?;
    response.results[0].configs[0].value.as_ref()?.parse().ok()
}

/// Creates the topic with one partition, and adds a second one.
async fn create_topic(client: &mut Client, retention: i64) {
    let name = TopicName(TEMPORARY_TOPIC.into());
    let timeout = client.broker_timeout_ms();
    let config = CreatableTopicConfig::default()
        .with_name(RETENTION.into())
        .with_value(Some(retention.to_string().into()));
    let topic = CreatableTopic::default()
        .with_name(name.clone())
        .with_num_partitions(1)
        .with_replication_factor(-1)
        .with_configs(vec![config]);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(timeout);
    change_once(client, &Route::Any, &request, &[TopicAlreadyExists]).await;
    let topic = CreatePartitionsTopic::default()
        .with_name(name)
        .with_count(2)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(timeout);
    change_once(client, &Route::Any, &request, &[InvalidPartitions]).await;
    let again = request.with_validate_only(true);
    if client
        .complete_or(&Route::Any, &again, &[InvalidPartitions])
        .await
        .is_ok()
    {
        client.wrong("an added partition is missing".into());
    }
}

pub async fn delete_topic(client: &mut Client, topic: TopicName) {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic])
        .with_timeout_ms(client.broker_timeout_ms());
    change_once(client, &Route::Any, &request, &[UnknownTopicOrPartition]).await;
}

/// Repeats a request that succeeds only once. The errors in `repeated` are correct only after an unknown outcome.
async fn change_once<R: ModelRequest>(client: &mut Client, route: &Route, request: &R, repeated: &[ResponseError]) {
    let mut may_be_done = false;
    while let Err(failure) = client.send(route, request, repeated).await {
        if let Failure::Error(error) = failure
            && repeated.contains(&error)
        {
            if !may_be_done {
                client.wrong(format!(
                    "{:?} gets {error:?}, but no earlier attempt can have run",
                    R::API
                ));
            }
            return;
        }
        may_be_done |= failure.is_unknown();
    }
}
