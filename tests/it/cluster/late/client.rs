//! A Kafka client of one member. It has one request in flight, and repeats it on a new connection until it succeeds.

use anyhow::{Context, Result, ensure};
use harness::process::Process;
use harness::requests::{fetch_partition, fetch_request, fetch_topic, produce_request, text, topic_name};
use harness::wait::eventually;
use harness::wire::Wire;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use kafka_protocol::records::RecordBatchDecoder;
use record::{BatchBuilder, NewRecord};
use std::time::UNIX_EPOCH;

pub const TOPIC: &str = "shop.orders.late";
pub const GROUP: &str = "billing";
/// The resource type of a topic's settings.
const TOPIC_RESOURCE: i8 = 2;
/// Kafka's numbers for the ends of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// The key of a request, and the version that this client uses.
pub fn api<Q: Request>() -> (ApiKey, i16) {
    let key = ApiKey::try_from(Q::KEY).expect("a known request");
    let version = match key {
        ApiKey::Produce | ApiKey::Fetch => 9,
        ApiKey::OffsetCommit | ApiKey::OffsetFetch | ApiKey::ListOffsets => 5,
        _ => 1,
    };
    (key, version)
}

/// Sends a request once. `code` finds the error code in the response.
fn attempt<Q: Request>(node: &Process, request: &Q, code: fn(&Q::Response) -> i16) -> Result<Q::Response> {
    let (key, version) = api::<Q>();
    let response = Wire::connect(node.kafka).ask(key, version, request).context("closed")?;
    ensure!(code(&response) == 0, "{key:?}: error {}", code(&response));
    Ok(response)
}

fn call<Q: Request>(node: &Process, request: &Q, code: fn(&Q::Response) -> i16) -> Q::Response {
    eventually("the request succeeds", || attempt(node, request, code))
}

/// The value of a record. Its number can also be found in the JSON that the other ports store.
pub fn value(number: u64) -> String {
    format!("#{number}#")
}

pub fn append_request(number: u64) -> ProduceRequest {
    let mut builder = BatchBuilder::new();
    let value = value(number);
    let record = NewRecord {
        timestamp: UNIX_EPOCH.elapsed().expect("a clock").as_millis() as i64,
        value: Some(value.as_bytes()),
        ..NewRecord::default()
    };
    builder.push(record).expect("a small record");
    produce_request(-1, TOPIC, &[(0, builder.build().expect("a small batch"))])
}

pub fn try_append(node: &Process, request: &ProduceRequest) -> Result<()> {
    attempt(node, request, |response| {
        response.responses[0].partition_responses[0].error_code
    })
    .map(drop)
}

pub fn append(node: &Process, number: u64) {
    eventually("the record is stored", || try_append(node, &append_request(number)));
}

/// Appends a last record, and returns the numbers of all records. Adjacent duplicates count once, since a retry may
/// cause them.
pub fn append_and_read(node: &Process, last: u64) -> Vec<u64> {
    append(node, last);
    let start = ListOffsetsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(EARLIEST)]);
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![start]);
    let response = call(node, &request, |response| response.topics[0].partitions[0].error_code);
    let start = response.topics[0].partitions[0].offset;
    let mut numbers = Vec::new();
    eventually("the last record is read", || {
        let next = fetch_partition(0, start + numbers.len() as i64, 1 << 20);
        let request = fetch_request(vec![fetch_topic(TOPIC, vec![next])]);
        let mut response = attempt(node, &request, |response| {
            response.responses[0].partitions[0].error_code
        })?;
        let mut batches = response.responses[0].partitions[0].records.take().unwrap_or_default();
        for record in RecordBatchDecoder::decode_all(&mut batches)?
            .into_iter()
            .flat_map(|set| set.records)
        {
            let value = String::from_utf8(record.value.unwrap_or_default().into())?;
            numbers.push(value.split('#').nth(1).context("no number")?.parse::<u64>()?);
        }
        ensure!(numbers.contains(&last), "only {numbers:?}");
        Ok(())
    });
    numbers.dedup();
    numbers
}

/// Deletes all records up to the end.
pub fn purge_request() -> DeleteRecordsRequest {
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(LATEST)]);
    DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000)
}

pub fn purge(node: &Process) {
    call(node, &purge_request(), |response| {
        response.topics[0].partitions[0].error_code
    });
}

pub fn commit_request(offset: i64) -> OffsetCommitRequest {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![
            OffsetCommitRequestPartition::default().with_committed_offset(offset),
        ]);
    OffsetCommitRequest::default()
        .with_group_id(text(GROUP).into())
        .with_topics(vec![topic])
}

pub fn commit(node: &Process, offset: i64) {
    call(node, &commit_request(offset), |response| {
        response.topics[0].partitions[0].error_code
    });
}

pub fn committed(node: &Process) -> i64 {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(text(GROUP).into())
        .with_topics(Some(vec![topic]));
    call(node, &request, |response| response.error_code).topics[0].partitions[0].committed_offset
}

pub fn coordinator_port(node: &Process) -> Option<i32> {
    let request = FindCoordinatorRequest::default().with_key(text(GROUP));
    Some(attempt(node, &request, |response| response.error_code).ok()?.port)
}

pub fn alter_request(name: &str, value: &str) -> IncrementalAlterConfigsRequest {
    let setting = AlterableConfig::default()
        .with_name(text(name))
        .with_value(Some(text(value)));
    let topic = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(TOPIC))
        .with_configs(vec![setting]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![topic])
}

pub fn alter(node: &Process, name: &str, value: &str) {
    call(node, &alter_request(name, value), |response| {
        response.responses[0].error_code
    });
}

pub fn setting(node: &Process, name: &str) -> String {
    let topic = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(TOPIC))
        .with_configuration_keys(Some(vec![text(name)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![topic]);
    let response = call(node, &request, |response| response.results[0].error_code);
    response.results[0].configs[0]
        .value
        .as_deref()
        .expect("a value")
        .to_owned()
}
