//! A healthy node stores all produces with `acks=0` that it has received.

use super::recompression::{encode, letters};
use crate::support::requests::{batch, create, large, list_offset, produce_one};
use differential::batch::Codec;
use harness::cluster::Cluster;
use harness::process::Process;
use harness::requests::{fetch_partition, fetch_request, fetch_topic, produce_request};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::ApiKey;

const TOPIC: &str = "shop.orders.t";

fn node_with_topic(flags: &[&str], configs: &[(&str, &str)]) -> (Process, Wire) {
    let node = Process::start(flags);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "t", 1, configs);
    (node, wire)
}

fn until_stored(node: &Process, records: i64) {
    let mut wire = Wire::connect(node.kafka);
    until("all records are stored", || {
        list_offset(&mut wire, TOPIC, -1).1 >= records
    });
    assert_eq!(list_offset(&mut wire, TOPIC, -1).1, records);
}

#[test]
fn batches_that_outgrow_the_memory_of_their_request_are_all_stored() {
    let flags = ["--max-inflight-bytes", "16777216"];
    let (node, mut wire) = node_with_topic(&flags, &[("compression.type", "uncompressed")]);
    let batches = vec![(0, encode(&"a".repeat(1_000_000), Codec::Zstd)); 30];
    wire.send(ApiKey::Produce, 9, &produce_request(0, TOPIC, &batches));
    assert_eq!(list_offset(&mut wire, TOPIC, -1).1, 30);
    assert_eq!(node.metric(r#"tessaridb_memory_used_bytes{budget="responses"}"#), 0);
}

/// The fetch holds back all later requests for longer than a closed connection may wait for responses.
#[test]
#[ignore = "slow"]
fn after_a_close_only_the_requests_that_expect_a_response_are_given_up() {
    let configs = [("compression.type", "zstd"), ("compression.zstd.level", "19")];
    let (node, mut wire) = node_with_topic(&[], &configs);
    let fetch = fetch_request(vec![fetch_topic(TOPIC, vec![fetch_partition(0, 0, 1 << 20)])]);
    wire.send(ApiKey::Fetch, 11, &fetch.with_max_wait_ms(600_000));
    wire.send(ApiKey::Produce, 9, &produce_request(-1, TOPIC, &[(0, batch(100))]));
    let request = produce_request(0, TOPIC, &[(0, encode(&letters(10_000), Codec::None))]);
    for version in 3..=12 {
        wire.send(ApiKey::Produce, version, &request.clone().with_timeout_ms(0));
    }
    drop(wire);
    until_stored(&node, 10);
}

#[test]
#[ignore = "slow"]
fn a_close_after_a_failed_health_check_loses_nothing() {
    // The lease outlasts the outage and the test, so every disconnect counts as a failover.
    let mut cluster = Cluster::form_with_arguments(3, &["--lease-ms", "20000"]);
    cluster.define_topic("t", 1);
    cluster.nodes[1..].iter_mut().for_each(Process::kill);
    until("the probe fails", || !cluster.nodes[0].api().is_ready());
    cluster.nodes[1..].iter_mut().for_each(Process::begin);
    cluster.nodes.iter_mut().for_each(Process::until_ready);
    cluster.until_in_sync();
    let node = &cluster.nodes[0];
    let mut wire = Wire::connect(node.kafka);
    until("a record is stored", || produce_one(&mut wire, TOPIC, batch(1)).0 == 0);
    let before = list_offset(&mut wire, TOPIC, -1).1;
    let request = produce_request(0, TOPIC, &[(0, large(20_000))]);
    for _ in 0..200 {
        wire.send(ApiKey::Produce, 9, &request);
    }
    drop(wire);
    until_stored(node, before + 200);
}
