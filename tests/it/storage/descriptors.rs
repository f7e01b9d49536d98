//! A node with few file descriptors.

use crate::support::requests::{batch, create, fetch_one, large, produce, produce_one, records};
use harness::process::Process;
use harness::requests::{fetch_partition, fetch_request, fetch_topic};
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

/// Writes a record to each partition, and waits for their files.
fn fill(node: &Process, wire: &mut Wire, partitions: i32) {
    let batches: Vec<_> = (0..partitions).map(|index| (index, batch(1))).collect();
    assert!(produce(wire, "t", &batches).iter().all(|result| result.error_code == 0));
    until("the segments are written", || files(node) >= partitions as usize);
}

fn files(node: &Process) -> usize {
    std::fs::read_dir(node.data().join("topics"))
        .expect("a directory")
        .count()
}

#[test]
fn leaked_connections_leave_descriptors_for_files() {
    node::descriptors::raise().expect("more descriptors");
    let (mut node, mut wire) = limited_node(20, &[]);
    let ports = [node.kafka, node.resp, node.http].repeat(200);
    let connect = |port| TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    let leaked: Vec<_> = ports.into_iter().map(connect).collect();
    until("the node refuses or fails", || {
        let log = node.log();
        log.contains("too many connections") || log.contains("Too many open files")
    });
    assert_eq!(node.get("/ready").expect("a response").0, 200);
    fill(&node, &mut wire, 20);
    drop(leaked);
    node.terminate();
    assert!(!node.log().contains("Too many open files"), "{}", node.log());
}

#[test]
fn a_fetch_may_read_more_files_than_the_node_can_keep_open() {
    const PARTITIONS: i32 = 600;
    let (node, mut wire) = limited_node(PARTITIONS, &[]);
    fill(&node, &mut wire, PARTITIONS);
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

/// Sets the soft limit on open files of a running node.
pub(super) fn set_limit(node: &Process, limit: u32) {
    let arguments = [format!("--pid={}", node.pid()), format!("--nofile={limit}:")];
    harness::install::run(std::process::Command::new("prlimit").args(arguments));
}

#[test]
fn a_shortage_of_descriptors_is_not_damage() {
    let (node, mut wire) = limited_node(2, &["--scrub-pause-seconds", "1"]);
    fill(&node, &mut wire, 1);
    until("the start is over", || {
        node.metric("tessaridb_data_dir_scrub_rounds_total") > 0
    });
    let mut redis = crate::resp::wire::Wire::connect(node.resp);
    let range = ["XRANGE", "t/0", "-", "+"];
    let entries = redis.ask(&range);
    set_limit(&node, 0);
    // The node fails to create the second partition's file, and then closes the cached files.
    assert_eq!(produce(&mut wire, "t", &[(1, batch(1))])[0].error_code, 0);
    until("a fetch fails", || fetch_one(&mut wire, "t", 0).error_code != 0);
    let refusal = redis.ask(&range);
    until("the data directory is scrubbed", || {
        node.log().contains("can't verify the data directory now")
    });
    set_limit(&node, 512);
    let log = node.log();
    assert!(
        !log.contains("damaged") && !log.contains("stored records can't be read"),
        "{log}"
    );
    assert!(refusal.starts_with("-TRYAGAIN"), "{refusal}");
    assert_eq!(redis.ask(&range), entries);
    assert_eq!(fetch_one(&mut wire, "t", 0).error_code, 0);
    until("the second segment is written", || files(&node) > 1);
}

#[test]
fn a_node_without_descriptors_waits_with_its_first_checkpoint_and_its_log() {
    let (mut node, mut wire) = limited_node(1, &["--checkpoint-seconds", "5"]);
    set_limit(&node, 0);
    // The first checkpoint records the store version in the file `node`.
    node.until_logged("a checkpoint waits for a free file descriptor");
    std::thread::scope(|scope| {
        let is_waiting = || {
            node.log()
                .contains("the write-ahead log waits for a free file descriptor")
        };
        scope.spawn(move || {
            while !is_waiting() {
                assert_eq!(produce_one(&mut wire, "t", large(900_000)).0, 0);
            }
        });
        until("the log needs a new file", is_waiting);
        set_limit(&node, 512);
    });
    assert!(node.terminate().success());
}
