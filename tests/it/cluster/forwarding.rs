//! Any member serves any request. The clients in these tests know only one of the three members.

use crate::support::acknowledged::next;
use bytes::Bytes;
use harness::cluster::Cluster;
use harness::install;
use harness::program::try_piped;
use harness::requests::produce_request;
use harness::wait::{TIMEOUT, eventually};
use harness::wire::Wire;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{Message, Offset, TopicPartitionList};
use record::{BatchBuilder, NewRecord};
use serde::Deserialize;
use std::process::Command;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
const PARTITIONS: usize = 6;
const RECORDS: i64 = 300;

/// A client's view of a topic: [partition, offset, number].
#[derive(Debug, Deserialize)]
struct Seen {
    produced: Vec<(i32, i64, i64)>,
    read: Vec<(i32, i64, i64)>,
    committed: Vec<(i32, i64, i64)>,
}

const CLIENTS: [&str; 3] = ["confluent-kafka", "aiokafka", "java"];

/// A client that produces, consumes and joins a group: tests/clients/through.py and its Java counterpart.
fn through(client: &str) -> Command {
    match client {
        "java" => {
            let mut command = install::java();
            command.arg(install::program("java/Through.java"));
            command
        }
        _ => {
            let mut command = Command::new(install::python());
            command.arg(install::program("through.py")).arg(client);
            command
        }
    }
}

/// Runs all steps of a client with its own topic. On a busy machine a leader may change meanwhile. Its groups then
/// rebalance: a member reads uncommitted records again, or its commit fails. In this case the client starts over.
fn all_of_it(cluster: &Cluster, client: &str, bootstrap: usize, topic: &str) {
    for attempt in 0.. {
        let topic = format!("{topic}_{attempt}");
        cluster.define_topic(&topic, PARTITIONS);
        let before = agreed(cluster, &topic);
        match try_all_of_it(cluster, client, bootstrap, &topic) {
            Ok(()) => return,
            Err(why) => assert!(
                attempt < 9 && agreed(cluster, &topic) != before,
                "{client} at {bootstrap}: {why}"
            ),
        }
    }
}

fn try_all_of_it(cluster: &Cluster, client: &str, bootstrap: usize, topic: &str) -> Result<(), String> {
    let mut command = through(client);
    command
        .arg(cluster.nodes[bootstrap].bootstrap())
        .args([&format!("shop.orders.{topic}"), topic])
        .args([PARTITIONS.to_string(), RECORDS.to_string()]);
    let seen: Seen = serde_json::from_slice(&try_piped(&mut command, b"")?).expect("what it saw");
    let each = PARTITIONS as i64;
    let expected: Vec<Vec<(i32, i64, i64)>> = (0..each)
        .map(|partition| {
            (0..RECORDS / each)
                .map(|offset| (partition as i32, offset, offset * each + partition))
                .collect()
        })
        .collect();
    let by_partition = |records: &[(i32, i64, i64)]| -> Vec<Vec<(i32, i64, i64)>> {
        let of = |partition: i32| records.iter().filter(|(p, ..)| *p == partition).copied().collect();
        (0..PARTITIONS as i32).map(of).collect()
    };
    for (what, records) in [
        ("produced", &seen.produced),
        ("read", &seen.read),
        ("committed", &seen.committed),
    ] {
        if by_partition(records) != expected {
            return Err(format!("{what}: {records:?}"));
        }
    }
    // Every member knows the group's offset.
    let all: Vec<usize> = (0..MEMBERS).collect();
    let position = format!("'kafka:{topic}': {{ lag: 0, position: {} }}", RECORDS / each);
    cluster.wait_for("the group is at the end", &all, &cluster.topic(topic), |reported| {
        reported.matches(&position).count() == PARTITIONS
    });
    Ok(())
}

#[test]
#[ignore = "needs Python, Java"]
fn clients_need_only_one_member() {
    let cluster = Cluster::form(MEMBERS);
    for bootstrap in 0..MEMBERS {
        for (number, client) in CLIENTS.into_iter().enumerate() {
            all_of_it(&cluster, client, bootstrap, &format!("by_{number}_at_{bootstrap}"));
        }
    }
    // Hide the other members, so that clients can reach only one.
    for hidden in 1..MEMBERS {
        cluster.anywhere(&[0], &format!("ALTER REPLICA m{hidden} KAFKA NONE"));
    }
    for (number, client) in CLIENTS.into_iter().enumerate() {
        all_of_it(&cluster, client, 0, &format!("by_{number}_through_one"));
    }
}

fn name(topic: &str) -> String {
    format!("shop.orders.{topic}")
}

fn numbered(producer: i64, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new().producer(producer, 0, sequence);
    builder
        .push(NewRecord {
            timestamp: 1,
            value: Some(&sequence.to_le_bytes()),
            ..Default::default()
        })
        .expect("a record");
    builder.build().expect("a batch")
}

/// The first refusal: member, partition, sequence, error.
type Refused = (usize, usize, i32, i16);

const ONE_BY_ONE: i32 = 20;
const PIPELINED: i32 = 80;
const IN_FLIGHT: i32 = 50;

/// Produces to every partition through the members that don't lead it.
fn produce_to_followers(cluster: &Cluster, topic: &str, leaders: &[usize]) -> Result<(), Refused> {
    let mut wires: Vec<Wire> = cluster.nodes.iter().map(|node| Wire::connect(node.kafka)).collect();
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let reported: InitProducerIdResponse = wires[0].call(ApiKey::InitProducerId, 4, &init);
    assert_eq!(reported.error_code, 0);
    let producer = reported.producer_id.0;
    let request = |acks, partition: usize, sequence| {
        produce_request(acks, &name(topic), &[(partition as i32, numbered(producer, sequence))])
    };
    let judge = |response: ProduceResponse, at: usize, partition: usize, sequence: i32| {
        let response = &response.responses[0].partition_responses[0];
        match response.error_code {
            0 => {
                assert_eq!(
                    response.base_offset,
                    i64::from(sequence),
                    "order of partition {partition}"
                );
                Ok(())
            }
            error => Err((at, partition, sequence, error)),
        }
    };
    for (partition, leader) in leaders.iter().enumerate() {
        let wrong: Vec<usize> = (0..MEMBERS).filter(|member| member != leader).collect();
        let mut sequences = 0..;
        // One at a time, through alternating members.
        for (sequence, at) in sequences.by_ref().zip(wrong.iter().cycle()).take(ONE_BY_ONE as usize) {
            let response = wires[*at].call(ApiKey::Produce, 9, &request(-1, partition, sequence));
            judge(response, *at, partition, sequence)?;
        }
        let at = wrong[partition % wrong.len()];
        let first = ONE_BY_ONE;
        // Many at once.
        let sent: Vec<(i32, i32)> = (first..first + PIPELINED)
            .map(|sequence| {
                let request = request(-1, partition, sequence);
                (sequence, wires[at].send(ApiKey::Produce, 9, &request))
            })
            .collect();
        let mut outcome = Ok(());
        for (sequence, correlation) in sent {
            let response = wires[at].receive(ApiKey::Produce, 9, correlation);
            outcome = outcome.and_then(|()| judge(response, at, partition, sequence));
        }
        outcome?;
        // Many without responses. An error would close the connection.
        let first = first + PIPELINED;
        for sequence in first..first + IN_FLIGHT {
            wires[at].send(ApiKey::Produce, 9, &request(0, partition, sequence));
        }
        let end: Option<MetadataResponse> =
            wires[at].ask(ApiKey::Metadata, 9, &MetadataRequest::default().with_topics(None));
        if end.is_none() {
            return Err((at, partition, first, -1));
        }
        let end = i64::from(first + IN_FLIGHT);
        assert_eq!(
            log_end(&mut wires[at], topic, partition),
            (0, end),
            "acks=0 at member {at}"
        );
    }
    Ok(())
}

fn log_end(wire: &mut Wire, topic: &str, partition: usize) -> (i16, i64) {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(partition as i32)
        .with_timestamp(-1);
    let topic = ListOffsetsTopic::default()
        .with_name(TopicName(StrBytes::from_string(name(topic))))
        .with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![topic]);
    let response: ListOffsetsResponse = wire.call(ApiKey::ListOffsets, 6, &request);
    let response = &response.topics[0].partitions[0];
    (response.error_code, response.offset)
}

/// Leader and epoch of each partition, as reported by each member.
fn leaders(cluster: &Cluster, topic: &str) -> Vec<Vec<(i32, i32)>> {
    cluster
        .nodes
        .iter()
        .map(|node| leaders_reported(node.kafka, topic))
        .collect()
}

/// Leaders and epochs, once all members report the same.
fn agreed(cluster: &Cluster, topic: &str) -> Vec<(i32, i32)> {
    eventually("the members agree", || {
        let reported = leaders(cluster, topic);
        let first = reported[0].clone();
        let is_agreed = reported.iter().all(|one| *one == first) && first.iter().all(|(leader, _)| *leader >= 0);
        is_agreed.then_some(first).ok_or(reported)
    })
}

fn leaders_reported(port: u16, topic: &str) -> Vec<(i32, i32)> {
    let mut wire = Wire::connect(port);
    let requested = metadata_request::MetadataRequestTopic::default()
        .with_name(Some(TopicName(StrBytes::from_string(name(topic)))));
    let request = MetadataRequest::default().with_topics(Some(vec![requested]));
    let response: MetadataResponse = wire.call(ApiKey::Metadata, 9, &request);
    let mut partitions = response.topics[0].partitions.clone();
    partitions.sort_by_key(|partition| partition.partition_index);
    partitions.iter().map(|p| (p.leader_id.0, p.leader_epoch)).collect()
}

#[test]
#[ignore = "slow"]
fn forwarded_produces_keep_their_order() {
    let cluster = Cluster::form(MEMBERS);
    let start = Instant::now();
    for attempt in 0.. {
        let topic = format!("elsewhere{attempt}");
        cluster.define_topic(&topic, PARTITIONS);
        let before = agreed(&cluster, &topic);
        let led = cluster.leading_members(&topic);
        assert_eq!(led.len(), PARTITIONS);
        match produce_to_followers(&cluster, &topic, &led) {
            Ok(()) => {
                for member in &cluster.nodes {
                    read_back(&member.bootstrap(), &name(&topic));
                }
                return;
            }
            // On a busy machine the leader may have changed. Then the refusal was correct, and every member soon
            // reports another leader or epoch. Otherwise it was wrong.
            Err(refused) => {
                while leaders(&cluster, &topic).contains(&before) {
                    assert!(
                        start.elapsed() < 2 * TIMEOUT,
                        "refused: {refused:?}, {before:?}\n{}",
                        cluster.logs()
                    );
                    std::thread::sleep(Duration::from_millis(20));
                }
                assert!(start.elapsed() < 5 * TIMEOUT, "leaders never stay: {refused:?}");
            }
        }
    }
}

fn read_back(bootstrap: &str, topic: &str) {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "unused")
        .set("enable.auto.commit", "false")
        // The default would jump to the end after an error, and hide it.
        .set("auto.offset.reset", "error")
        .set("check.crcs", "true")
        .create()
        .expect("a consumer");
    for partition in 0..PARTITIONS as i32 {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(topic, partition, Offset::Beginning)
            .expect("an offset");
        consumer.assign(&list).expect("assigned");
        for sequence in 0..ONE_BY_ONE + PIPELINED + IN_FLIGHT {
            let message = next(&consumer);
            assert_eq!(message.payload(), Some(&sequence.to_le_bytes()[..]));
            assert_eq!(message.offset(), i64::from(sequence));
        }
    }
}
