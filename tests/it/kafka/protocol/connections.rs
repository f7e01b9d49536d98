//! Connections: their limits, and shutdown.

use super::*;
use harness::wait::until;

/// An idle connection is closed, but a connection that waits for a response stays open.
#[test]
fn an_idle_connection_is_closed() {
    let node = Process::start(&["--kafka-database", "shop.orders", "--idle-seconds", "1"]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
    let mut busy = Wire::connect(node.kafka);
    create(&mut busy, "t", 1, &[]);
    let request = fetch_request(vec![fetch_topic("t", vec![fetch_partition(0, 0, 1000)])]).with_max_wait_ms(3000);
    let waiting = busy.send(ApiKey::Fetch, 11, &request);
    let mut silent = Wire::connect(node.kafka);
    assert!(silent.is_closed());
    let _: FetchResponse = busy.receive(ApiKey::Fetch, 11, waiting);
}

#[test]
fn the_log_names_each_client_from_before_kafka_0_11_once() {
    let node = Process::start(&[]);
    let clients = [("old\nshop", ApiKey::Produce, 2), ("older", ApiKey::Fetch, 3)];
    let named = clients.map(|(id, key, version)| format!("client {id:?} sent {key:?} version {version}"));
    harness::wait::until("both clients are named", || {
        for (id, key, version) in clients {
            let header = [0, key as u8, 0, version, 0, 0, 0, 1, 0, id.len() as u8];
            let mut wire = Wire::connect(node.kafka);
            wire.frame(&[&header, id.as_bytes()].concat());
            assert!(wire.is_closed());
        }
        named.iter().all(|text| node.log().contains(text))
    });
    let log = node.log();
    for text in named {
        let lines = Vec::from_iter(log.lines().filter(|line| line.contains(&text)));
        assert_eq!(lines.len(), 1, "{log}");
        assert!(lines[0].contains("127.0.0.1:") && lines[0].contains("before Kafka 0.11"));
    }
}

#[test]
fn connections_from_one_address_are_limited() {
    let node = Process::start(&["--max-connections-per-address", "2"]);
    let ask =
        |wire: &mut Wire| -> ApiVersionsResponse { wire.call(ApiKey::ApiVersions, 0, &ApiVersionsRequest::default()) };
    let mut first = Wire::connect(node.kafka);
    let mut second = Wire::connect(node.kafka);
    ask(&mut first);
    ask(&mut second);
    assert!(Wire::connect(node.kafka).is_closed());
    drop(first);
    // The slot is free once the node notices the closed connection.
    until("a new connection is served", || {
        let response = Wire::connect(node.kafka).ask(ApiKey::ApiVersions, 0, &ApiVersionsRequest::default());
        response.is_some_and(|response: ApiVersionsResponse| response.error_code == 0)
    });
    ask(&mut second);
}

/// When the node stops, it first responds to the waiting requests.
#[test]
fn a_stop_completes_what_waits() {
    let (mut node, mut wire) = node();
    create(&mut wire, "t", 1, &[]);
    let request = fetch_request(vec![fetch_topic("t", vec![fetch_partition(0, 0, 1000)])]).with_max_wait_ms(600_000);
    let received = || node.metric("tessaridb_kafka_received_bytes_total");
    let before = received();
    let waiting = wire.send(ApiKey::Fetch, 11, &request);
    // The node need not respond to a request that it has not read yet, so wait until it has read the request.
    until("the node reads the request", || received() != before);
    let status = node.terminate();
    assert!(status.success(), "{status:?}");
    let response: FetchResponse = wire.receive(ApiKey::Fetch, 11, waiting);
    assert!(records(&response.responses[0].partitions[0]).is_empty());
    assert!(wire.is_closed());
}

/// A client that requests much but reads nothing uses little memory.
#[test]
#[ignore = "slow"]
fn a_slow_reader_takes_no_memory() {
    let (node, mut wire) = node();
    create(&mut wire, "t", 1, &[("max.message.bytes", "4000000")]);
    for offset in 0..8 {
        assert_eq!(produce_one(&mut wire, "t", large(3 << 20)), (0, offset));
    }
    let before = memory_kib(&node);
    let mut slow = Wire::connect(node.kafka);
    let sent: Vec<i32> = (0..40)
        .map(|_| {
            let request = fetch_request(vec![fetch_topic("t", vec![fetch_partition(0, 0, 20 << 20)])]);
            slow.send(ApiKey::Fetch, 11, &request)
        })
        .collect();
    // Other clients are served meanwhile.
    assert_eq!(list_offset(&mut wire, "t", -1), (0, 8, -1));
    let grown = memory_kib(&node).saturating_sub(before);
    assert!(grown < 64 << 10, "{grown} KiB for 40 responses of 3 to 18 MiB");
    for correlation in sent {
        let response: FetchResponse = slow.receive(ApiKey::Fetch, 11, correlation);
        // A response ends early at a batch that must be read from the disk.
        let count = batches(records(&response.responses[0].partitions[0])).len();
        assert!((1..=6).contains(&count), "{count} batches");
    }
}
