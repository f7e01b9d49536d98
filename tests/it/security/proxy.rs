//! The PROXY protocol on the client ports.

use harness::http::http;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use std::io::{Read, Write};
use std::net::TcpStream;

const READY: &str = "GET /ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

/// The headers for the client 192.0.2.`host`.
fn version_1(host: u8) -> String {
    format!("PROXY TCP4 192.0.2.{host} 198.51.100.1 4000 9092\r\n")
}

fn version_2(host: u8) -> Vec<u8> {
    [
        &b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c"[..],
        &[192, 0, 2, host, 198, 51, 100, 1, 15, 160, 35, 132],
    ]
    .concat()
}

fn behind_a_balancer() -> Process {
    let node = Process::start_unready(
        None,
        &["--proxy-protocol-from=127.0.0.0/8", "--max-connections-per-address=1"],
    );
    until("the node is ready", || {
        http(node.http, &(version_1(1) + READY)).is_some_and(|(status, _)| status == 200)
    });
    node
}

/// A Kafka connection, if the node serves it.
fn connect(node: &Process, header: &[u8]) -> Option<Wire> {
    let mut wire = Wire::connect(node.kafka);
    // With ApiVersions 0 in the same packet.
    wire.raw(&[header, &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0]].concat());
    wire.next_frame().map(|_| wire)
}

#[test]
fn limits_and_the_audit_log_see_the_real_client() {
    let node = behind_a_balancer();
    let _first = connect(&node, &version_2(1)).expect("within the limit");
    assert!(connect(&node, version_1(1).as_bytes()).is_none());

    let script = "DEFINE USER ada ROLE owner PASSWORD 'a long password'";
    let head = format!(
        "POST /script HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        script.len()
    );
    assert_eq!(
        http(node.http, &(version_1(2) + &head + script)).expect("a response").0,
        200
    );
    let mut kafka = connect(&node, &version_2(3)).expect("another client");
    assert_ne!(kafka.authenticate("ada", "wrong").error_code, 0);
    let mut redis = TcpStream::connect(("127.0.0.1", node.resp)).expect("the node listens");
    redis
        .write_all((version_1(4) + "*3\r\n$4\r\nAUTH\r\n$3\r\nbob\r\n$1\r\nx\r\n").as_bytes())
        .expect("sent");
    redis.read_exact(&mut [0]).expect("a response");
    for client in ["192.0.2.2", "192.0.2.3", "192.0.2.4"] {
        until(client, || {
            node.log()
                .lines()
                .any(|line| line.contains("audit") && line.contains(client))
        });
    }
}

#[test]
fn a_bad_header_closes_only_its_connection() {
    let node = behind_a_balancer();
    let mut slow = Wire::connect(node.kafka);
    let header = version_2(1);
    slow.raw(&header[..5]);
    let too_long = [&header[..14], &[0xff; 5000]].concat();
    for bad in [&b""[..], b"PROXY TCP4 192.0.2.300 x 1 2\r\n", &too_long] {
        assert!(connect(&node, bad).is_none());
    }
    header[5..].chunks(1).for_each(|byte| slow.raw(byte));
    let response: ApiVersionsResponse = slow.call(ApiKey::ApiVersions, 0, &ApiVersionsRequest::default());
    assert_eq!(response.error_code, 0);
}

#[test]
fn an_address_that_is_not_listed_can_name_no_client() {
    let node = Process::start(&["--proxy-protocol-from=192.0.2.9"]);
    assert!(connect(&node, &version_2(1)).is_none());
    assert!(http(node.http, &(version_1(1) + READY)).is_none_or(|(status, _)| status == 400));
    assert!(connect(&node, b"").is_some());
}
