//! A node with few file descriptors.

use crate::support::requests::{
    batch, create, fetch_partition, fetch_request, fetch_topic, produce, records, until_led,
};
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, FetchResponse};
use std::net::TcpStream;

/// A node with a limit of 512 open files, and the topic `t`.
fn limited_node(partitions: i32, arguments: &[&str]) -> (Process, Wire) {
    let arguments = [&["--kafka-database", "shop.orders"], arguments].concat();
    let node = Process::start_by("ulimit -n 512; exec \"$0\" \"$@\"", &arguments);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "t", partitions, &[]);
    (node, wire)
}

/// Writes a record to each partition, and stops the node, which then writes all their files.
fn fill_and_stop(node: &mut Process, wire: &mut Wire, partitions: i32) {
    let batches: Vec<_> = (0..partitions).map(|index| (index, batch(1))).collect();
    assert!(produce(wire, "t", &batches).iter().all(|result| result.error_code == 0));
    assert!(node.terminate().success(), "{}", node.log());
}

fn restart(node: &mut Process) -> Wire {
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    until_led(&mut wire, "shop.orders.t");
    wire
}

#[test]
fn leaked_connections_leave_descriptors_for_files() {
    node::descriptors::raise().expect("more descriptors");
    let (mut node, mut wire) = limited_node(20, &[]);
    let ports = [node.kafka, node.resp, node.http].repeat(200);
    let connect = |port| TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    let _leaked: Vec<_> = ports.into_iter().map(connect).collect();
    until("the node refuses or fails", || {
        let log = node.log();
        log.contains("too many connections") || log.contains("Too many open files")
    });
    assert_eq!(node.get("/ready").expect("a response").0, 200);
    fill_and_stop(&mut node, &mut wire, 20);
    assert!(!node.log().contains("Too many open files"), "{}", node.log());
}

#[test]
fn a_fetch_may_read_more_files_than_the_node_can_keep_open() {
    const PARTITIONS: i32 = 600;
    let (mut node, mut wire) = limited_node(PARTITIONS, &[]);
    fill_and_stop(&mut node, &mut wire, PARTITIONS);
    let mut wire = restart(&mut node);
    let partitions = (0..PARTITIONS).map(|index| fetch_partition(index, 0, 1024));
    let request = fetch_request(vec![fetch_topic("t", partitions.collect())]);
    let response: FetchResponse = wire.call(ApiKey::Fetch, 12, &request);
    for partition in &response.responses[0].partitions {
        assert!(
            partition.error_code == 0 && !records(partition).is_empty(),
            "{partition:?}"
        );
    }
}
