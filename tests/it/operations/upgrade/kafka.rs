//! The Kafka requests of a [transcript](super::transcript). Those about a topic use its first partition.

use super::{PASSWORD, checksum};
use crate::security::authorization::calls::{group, join_request};
use crate::security::tenants::share_worker::ShareWorker;
use crate::support::requests::{batch_of, fetch_one, list_offset, produce_one, records, topic_id};
use bytes::Bytes;
use differential::batch::Codec;
use harness::process::Process;
use harness::requests::{text, topic_name};
use harness::wire::Wire;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use record::{BatchBuilder, BatchHeader, NewRecord};
use serde_json::{Value, json};

type Outcome = Result<Value, String>;

/// The longest session timeout. No member expires while a test runs.
const SESSION_MS: i32 = 1_800_000;
const EARLIEST: i64 = -2;

/// Sends the request that the words name. The error is an error code of the node.
pub fn send(node: &Process, user: &str, words: &[&str]) -> Outcome {
    let mut connection = Wire::connect(node.kafka);
    let wire = &mut connection;
    check(wire.authenticate(user, PASSWORD).error_code)?;
    match *words {
        ["produce", topic, count, "x", bytes] => {
            let batch = zeros(BatchBuilder::new(), bytes.parse().expect("a size"));
            (0..count.parse::<u32>().expect("a count"))
                .map(|_| produce(wire, topic, batch.clone()))
                .collect()
        }
        ["produce-all-codecs", topic] => Codec::ALL
            .into_iter()
            .map(|codec| produce(wire, topic, batch_of(&[1, 2], codec)))
            .collect(),
        ["begin-producer", topic] => begin_producer(wire, topic),
        ["continue-producer", topic] => continue_producer(wire, topic),
        ["fetch", topic] => fetch(wire, topic),
        ["configure", kind, name, ref settings @ ..] => configure(wire, kind, name, settings),
        ["settings", kind, name] => settings(wire, kind, name),
        ["commit", id, topic] => commit(wire, id, topic, 2),
        ["commit", id, topic, offset] => commit(wire, id, topic, offset.parse().expect("an offset")),
        ["commit-for-ms", id, topic, ms] => commit_for(wire, id, topic, ms.parse().expect("a time")),
        ["committed", id] => committed(wire, id),
        ["join-classic", id, topic] => join_classic(wire, id, topic),
        ["classic-members", id] => classic_members(wire, id),
        ["join-consumer", id, topic] => join_consumer(wire, id, topic),
        ["share-reject-first", topic] => {
            let mut worker = ShareWorker::join(connection, &[topic]);
            assert!(worker.take(topic) > 0);
            worker.reject_first(topic);
            Ok(Value::Null)
        }
        _ => panic!("there is no Kafka request {words:?}"),
    }
}

fn check(error_code: i16) -> Outcome {
    match error_code {
        0 => Ok(Value::Null),
        _ => Err(format!("error code {error_code}")),
    }
}

/// A batch with one record, whose value takes no space in an archive.
fn zeros(mut builder: BatchBuilder, bytes: usize) -> Bytes {
    let record = NewRecord {
        timestamp: 1,
        value: Some(&vec![0; bytes]),
        ..NewRecord::default()
    };
    builder.push(record).expect("a record");
    builder.build().expect("a batch")
}

fn produce(wire: &mut Wire, topic: &str, batch: Bytes) -> Outcome {
    let (error_code, offset) = produce_one(wire, topic, batch);
    check(error_code)?;
    Ok(json!(offset))
}

fn begin_producer(wire: &mut Wire, topic: &str) -> Outcome {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let response: InitProducerIdResponse = wire.call(ApiKey::InitProducerId, 2, &request);
    check(response.error_code)?;
    produce(
        wire,
        topic,
        zeros(BatchBuilder::new().producer(response.producer_id.0, 0, 0), 1),
    )
}

/// Sends the second batch of the producer that wrote offset 0. A partition that has lost the producer refuses it.
/// A duplicate of the first batch would be recognised only until the producer expires.
fn continue_producer(wire: &mut Wire, topic: &str) -> Outcome {
    let fetched = fetch_one(wire, topic, 0);
    check(fetched.error_code)?;
    let first = BatchHeader::parse(records(&fetched)).expect("a batch");
    produce(
        wire,
        topic,
        zeros(BatchBuilder::new().producer(first.producer_id, 0, 1), 1),
    )
}

fn fetch(wire: &mut Wire, topic: &str) -> Outcome {
    let (error_code, start, _) = list_offset(wire, topic, EARLIEST);
    check(error_code)?;
    let mut next = start;
    let mut batches = Vec::new();
    loop {
        let fetched = fetch_one(wire, topic, next);
        check(fetched.error_code)?;
        if next == fetched.high_watermark {
            return Ok(json!({ "id": topic_id(wire, topic), "start": start, "end": next, "checksums": batches }));
        }
        let header = BatchHeader::parse(records(&fetched)).map_err(|error| error.to_string())?;
        batches.push(checksum(&records(&fetched)[..header.batch_len() as usize]));
        next = header.base_offset.0 + i64::from(header.last_offset_delta) + 1;
    }
}

fn resource_type(kind: &str) -> i8 {
    match kind {
        "topic" => 2,
        "group" => 32,
        _ => panic!("a {kind} has no settings"),
    }
}

fn configure(wire: &mut Wire, kind: &str, name: &str, settings: &[&str]) -> Outcome {
    let configs = settings.iter().map(|setting| {
        let (key, value) = setting.split_once('=').expect("a key and a value");
        AlterableConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(resource_type(kind))
        .with_resource_name(text(name))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse = wire.call(ApiKey::IncrementalAlterConfigs, 1, &request);
    check(response.responses[0].error_code)
}

/// The settings that were made. A later build may have other defaults.
fn settings(wire: &mut Wire, kind: &str, name: &str) -> Outcome {
    const SET_ON_TOPIC_OR_GROUP: [i8; 2] = [1, 8];
    let resource = DescribeConfigsResource::default()
        .with_resource_type(resource_type(kind))
        .with_resource_name(text(name))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response: DescribeConfigsResponse = wire.call(ApiKey::DescribeConfigs, 4, &request);
    check(response.results[0].error_code)?;
    let configs = response.results[0].configs.iter();
    let set = configs.filter(|config| SET_ON_TOPIC_OR_GROUP.contains(&config.config_source));
    Ok(set
        .map(|config| (config.name.to_string(), json!(config.value.as_deref())))
        .collect())
}

fn commit_request(id: &str, topic: &str, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_leader_epoch(1)
        .with_committed_metadata(Some(text("a note")));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(group(id))
        .with_topics(vec![topic])
}

fn commit(wire: &mut Wire, id: &str, topic: &str, offset: i64) -> Outcome {
    let response: OffsetCommitResponse = wire.call(ApiKey::OffsetCommit, 8, &commit_request(id, topic, offset));
    check(response.topics[0].partitions[0].error_code)
}

/// Commits with a retention time. Version 4 is the last that has one.
fn commit_for(wire: &mut Wire, id: &str, topic: &str, retention_ms: i64) -> Outcome {
    let request = commit_request(id, topic, 2).with_retention_time_ms(retention_ms);
    let response: OffsetCommitResponse = wire.call(ApiKey::OffsetCommit, 4, &request);
    check(response.topics[0].partitions[0].error_code)
}

fn committed(wire: &mut Wire, id: &str) -> Outcome {
    let request = OffsetFetchRequest::default().with_group_id(group(id)).with_topics(None);
    let response: OffsetFetchResponse = wire.call(ApiKey::OffsetFetch, 7, &request);
    check(response.error_code)?;
    let offsets = response.topics.iter().map(|topic| {
        let first = &topic.partitions[0];
        let offset = json!([
            first.committed_offset,
            first.committed_leader_epoch,
            first.metadata.as_deref()
        ]);
        (topic.name.to_string(), offset)
    });
    Ok(offsets.collect())
}

/// Joins as a static member, which leads the group and assigns the first partition to itself.
fn join_classic(wire: &mut Wire, id: &str, topic: &str) -> Outcome {
    let instance = Some(text("instance-1"));
    let request = join_request(id, topic, "")
        .with_group_instance_id(instance.clone())
        .with_session_timeout_ms(SESSION_MS);
    let joined: JoinGroupResponse = wire.call(ApiKey::JoinGroup, 5, &request);
    check(joined.error_code)?;

    let partitions = consumer_protocol_assignment::TopicPartition::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![0]);
    let assigned = ConsumerProtocolAssignment::default().with_assigned_partitions(vec![partitions]);
    // An assignment begins with its version.
    let mut encoded = vec![0, 0];
    kafka_protocol::protocol::Encodable::encode(&assigned, &mut encoded, 0).expect("an assignment");
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(encoded.into());
    let request = SyncGroupRequest::default()
        .with_group_id(group(id))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id)
        .with_group_instance_id(instance)
        .with_assignments(vec![assignment]);
    let synced: SyncGroupResponse = wire.call(ApiKey::SyncGroup, 3, &request);
    check(synced.error_code)
}

fn classic_members(wire: &mut Wire, id: &str) -> Outcome {
    let request = DescribeGroupsRequest::default().with_groups(vec![group(id)]);
    let response: DescribeGroupsResponse = wire.call(ApiKey::DescribeGroups, 5, &request);
    check(response.groups[0].error_code)?;
    let members = response.groups[0].members.iter().map(|member| {
        json!({
            "instance": member.group_instance_id.as_deref(),
            "subscription": checksum(&member.member_metadata),
            "assignment": checksum(&member.member_assignment),
        })
    });
    Ok(members.collect())
}

/// Joins with the protocol of KIP-848. Fails until the member gets partitions.
fn join_consumer(wire: &mut Wire, id: &str, topic: &str) -> Outcome {
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group(id))
        .with_member_id(text("member-1"))
        .with_rack_id(Some(text("a")))
        .with_rebalance_timeout_ms(SESSION_MS)
        .with_subscribed_topic_names(Some(vec![topic_name(topic)]))
        .with_topic_partitions(Some(Vec::new()));
    let response: ConsumerGroupHeartbeatResponse = wire.call(ApiKey::ConsumerGroupHeartbeat, 1, &request);
    check(response.error_code)?;
    match response.assignment {
        Some(assignment) if !assignment.topic_partitions.is_empty() => Ok(Value::Null),
        _ => Err("no partitions yet".to_owned()),
    }
}
