//! Kafka requests that many tests send on a [`Wire`].

use bytes::Bytes;
use differential::batch::Codec as Compression;
use harness::connection::request_frame;
use harness::process::Process;
use harness::requests::{fetch_partition, fetch_request, fetch_topic, produce_request, text, topic_name};
use harness::wait::{eventually, until};
use harness::wire::Wire;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable};
use record::{BatchBuilder, NewRecord, batch_crc};
use uuid::Uuid;

pub const DATABASE: &str = "shop.orders";

pub fn node() -> (Process, Wire) {
    let node = Process::with_database();
    let wire = Wire::connect(node.kafka);
    (node, wire)
}

/// Declares `shop.orders.<name>` and returns its id.
pub fn create(wire: &mut Wire, name: &str, partitions: i32, configs: &[(&str, &str)]) -> Uuid {
    let configs = configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(topic_name(&format!("{DATABASE}.{name}")))
        .with_num_partitions(partitions)
        .with_replication_factor(-1)
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(10_000);
    let response: CreateTopicsResponse = wire.call(ApiKey::CreateTopics, 7, &request);
    assert_eq!(
        response.topics[0].error_code, 0,
        "{:?}",
        response.topics[0].error_message
    );
    until_led(wire, &format!("{DATABASE}.{name}"));
    response.topics[0].topic_id
}

/// Waits until each partition of a topic has a leader, like clients do. On a busy machine, the ranges of a new node may
/// still be electing theirs.
pub fn until_led(wire: &mut Wire, name: &str) {
    let topic = metadata_request::MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    eventually("each partition has a leader", || {
        let mut response: MetadataResponse = wire.call(ApiKey::Metadata, 9, &request);
        let topic = response.topics.remove(0);
        let is_led = topic.error_code == 0 && topic.partitions.iter().all(|partition| partition.error_code == 0);
        is_led.then_some(()).ok_or(topic)
    });
}

/// The leader epoch of each partition. It rises with each election.
pub fn leader_epochs(node: &Process, topic: &str) -> Vec<i32> {
    let partitions = harness::cluster::metadata(&mut Wire::connect(node.kafka), topic).partitions;
    partitions.iter().map(|partition| partition.leader_epoch).collect()
}

/// Gives each partition to its preferred leader, even if that member is held down.
pub fn elect_preferred_leaders(node: &Process) {
    let request = ElectLeadersRequest::default().with_topic_partitions(None);
    until("the preferred members lead", || {
        let response = Wire::connect(node.kafka).ask(ApiKey::ElectLeaders, 2, &request);
        response.is_some_and(|response: ElectLeadersResponse| {
            let mut topics = response.replica_election_results.iter();
            response.error_code == 0 && topics.all(|topic| topic.partition_result.is_empty())
        })
    });
}

pub fn batch_of(timestamps: &[i64], compression: Compression) -> Bytes {
    let mut builder = BatchBuilder::new();
    for timestamp in timestamps {
        builder
            .push(NewRecord {
                timestamp: *timestamp,
                key: Some(b"k"),
                value: Some(b"value"),
                headers: &[],
            })
            .expect("a record");
    }
    let batch = builder.build().expect("a batch");
    compression.compress_batch(&batch).expect("small enough")
}

/// A batch of `records` records with timestamp 1.
pub fn batch(records: usize) -> Bytes {
    batch_of(&vec![1; records], Compression::None)
}

pub fn new_producer_id(wire: &mut Wire) -> i64 {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let mut id = -1;
    until("a producer id is issued", || {
        let response: InitProducerIdResponse = wire.call(ApiKey::InitProducerId, 4, &request);
        id = response.producer_id.0;
        response.error_code == 0
    });
    id
}

/// A batch with one record of an idempotent producer.
pub fn idempotent_batch(producer: i64, epoch: i16, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new().producer(producer, epoch, sequence);
    builder.push(NewRecord::default()).expect("a record");
    builder.build().expect("a batch")
}

/// A batch with one incompressible record of about `bytes` bytes.
pub fn large(bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new();
    let value: Vec<u8> = (0..bytes).map(|i| ((i * 2_654_435_761) >> 11) as u8).collect();
    builder
        .push(NewRecord {
            timestamp: 1,
            value: Some(&value),
            ..Default::default()
        })
        .expect("a record");
    builder.build().expect("a batch")
}

/// Produces with acks=all and returns the responses for the partitions.
pub fn produce(wire: &mut Wire, topic: &str, batches: &[(i32, Bytes)]) -> Vec<PartitionProduceResponse> {
    let mut response: ProduceResponse = wire.call(ApiKey::Produce, 9, &produce_request(-1, topic, batches));
    assert_eq!(response.responses.len(), 1);
    response.responses.remove(0).partition_responses
}

/// Produces one batch and returns (error, base offset).
pub fn produce_one(wire: &mut Wire, topic: &str, bytes: Bytes) -> (i16, i64) {
    let response = &produce(wire, topic, &[(0, bytes)])[0];
    (response.error_code, response.base_offset)
}

pub fn fetch_one(wire: &mut Wire, topic: &str, offset: i64) -> PartitionData {
    fetch_from(wire, topic, 0, offset)
}

pub fn fetch_from(wire: &mut Wire, topic: &str, partition: i32, offset: i64) -> PartitionData {
    let request = fetch_request(vec![fetch_topic(
        topic,
        vec![fetch_partition(partition, offset, 1 << 20)],
    )]);
    let mut response: FetchResponse = wire.call(ApiKey::Fetch, 11, &request);
    response.responses.remove(0).partitions.remove(0)
}

/// (base offset, last offset) of every batch.
pub fn batches(mut records: &[u8]) -> Vec<(i64, i64)> {
    let mut out = Vec::new();
    while !records.is_empty() {
        let header = record::BatchHeader::parse(records).expect("a whole header");
        let len = header.batch_len() as usize;
        assert_eq!(batch_crc(&records[..len]), header.crc);
        let base = header.base_offset.0;
        out.push((base, base + i64::from(header.last_offset_delta)));
        records = &records[len..];
    }
    out
}

pub fn records(partition: &PartitionData) -> &[u8] {
    partition.records.as_deref().expect("records are never null")
}

pub fn list_offset(wire: &mut Wire, topic: &str, timestamp: i64) -> (i16, i64, i64) {
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![
            ListOffsetsTopic::default()
                .with_name(topic_name(topic))
                .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(timestamp)]),
        ]);
    let response: ListOffsetsResponse = wire.call(ApiKey::ListOffsets, 9, &request);
    let partition = &response.topics[0].partitions[0];
    (partition.error_code, partition.offset, partition.timestamp)
}

pub fn memory_kib(node: &Process) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("status");
    let line = status
        .lines()
        .find(|l| l.starts_with("VmRSS:"))
        .expect("a resident size");
    line.split_whitespace()
        .nth(1)
        .and_then(|n| n.parse().ok())
        .expect("a number")
}

pub fn topic_id(wire: &mut Wire, name: &str) -> Uuid {
    let requested = metadata_request::MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let request = MetadataRequest::default().with_topics(Some(vec![requested]));
    let response: MetadataResponse = wire.call(ApiKey::Metadata, 12, &request);
    response.topics[0].topic_id
}

/// The name that [`call_in_latin1`] sends as the bytes `caf\xe9`.
pub const LATIN1: &str = "caf\x7f";

/// Sends `request` with each [`LATIN1`] in it replaced by bytes that are not UTF-8, and receives the response.
pub fn call_in_latin1<R: Decodable>(wire: &mut Wire, key: ApiKey, version: i16, request: &impl Encodable) -> R {
    let mut frame = request_frame(key, version, 0, request).expect("a request");
    for end in LATIN1.len()..=frame.len() {
        if frame[..end].ends_with(LATIN1.as_bytes()) {
            frame[end - 1] = 0xe9;
        }
    }
    wire.raw(&frame);
    wire.receive(key, version, 0)
}
