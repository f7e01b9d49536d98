//! A client that stops reading its responses holds up no validation or conversion of other clients.

use crate::support::requests::{create, large, list_offset, produce_one};
use differential::batch::{Batch, Codec};
use harness::process::Process;
use harness::requests::{produce_request, topic_name};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

const PAID: &str = "shop.orders.paid";

/// A node that closes no stalled connection during a test.
fn patient_node() -> (Process, Wire) {
    let node = Process::start(&["--stall-seconds", "600"]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    let wire = Wire::connect(node.kafka);
    (node, wire)
}

#[test]
fn a_produce_behind_an_unread_response_releases_its_validation() {
    let (node, mut wire) = patient_node();
    create(&mut wire, "paid", 1, &[]);
    // A node validates only one such batch at a time.
    let expanding = Batch::of(1, &[&"a".repeat(120 << 20)]).codec(Codec::Zstd);
    let expanding = expanding.encode().unwrap();
    let second = produce_request(-1, PAID, &[(0, expanding.clone())]);
    // The response repeats these names, and so exceeds the socket's buffers.
    let unknown = TopicProduceData::default()
        .with_name(topic_name(&"x".repeat(32_000)))
        .with_partition_data(vec![PartitionProduceData::default()]);
    // These batches take a while to store, so the second produce begins before the response is written.
    let mut first = produce_request(-1, PAID, &vec![(0, large(900_000)); 2]);
    first.topic_data.extend(second.topic_data.clone());
    first.topic_data.extend(vec![unknown; 300]);
    let mut silent = Wire::connect(node.kafka);
    silent.send(ApiKey::Produce, 9, &first);
    silent.send(ApiKey::Produce, 9, &second);
    until("the first request is stored", || list_offset(&mut wire, PAID, -1).1 > 0);
    assert_eq!(produce_one(&mut wire, PAID, expanding).0, 0);
}

#[test]
#[ignore = "slow"]
fn an_xadd_behind_an_unread_reply_releases_its_conversion() {
    let (node, mut wire) = patient_node();
    create(&mut wire, "paid", 1, &[("compression.type", "gzip")]);
    let xadd = |id| format!("*5\r\n$4\r\nXADD\r\n$16\r\n{PAID}\r\n$1\r\n{id}\r\n$1\r\nk\r\n$1\r\nv\r\n");
    // The errors for the invalid ids are sent while the last entry is converted.
    let commands = (xadd('?').repeat(10) + &xadd('*')).repeat(100);
    let mut silent = TcpStream::connect(("127.0.0.1", node.resp)).unwrap();
    silent.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
    while silent.write_all(commands.as_bytes()).is_ok() {}
    until("no conversion holds memory", || {
        node.metric(r#"tessaridb_memory_used_bytes{budget="responses"}"#) == 0
    });
}
