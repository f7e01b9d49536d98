//! What the commands repeat after a failure, and what they report.

use super::{fail, node, stored, succeed};
use harness::cluster::Cluster;
use harness::process::Process;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

#[derive(Clone, Copy)]
enum Fault {
    /// The node does not get the request, and the client gets an error with this code.
    Error(&'static str),
    LostResponse,
}

/// Starts a proxy, and returns its port. The first `count` requests that contain `marker` suffer the fault.
fn proxy(node: &Process, marker: &'static str, fault: Fault, mut count: usize) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let target = node.http;
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let request = read_request(&client);
            let is_hit = count > 0 && String::from_utf8_lossy(&request).contains(marker);
            count -= usize::from(is_hit);
            if is_hit && let Fault::Error(code) = fault {
                let body = format!(r#"{{"error":"planted","code":"{code}"}}"#);
                write!(client, "HTTP/1.1 409 Conflict\r\nconnection: close\r\n\r\n{body}").unwrap();
                continue;
            }
            let mut node = TcpStream::connect(("127.0.0.1", target)).unwrap();
            node.write_all(&request).unwrap();
            let mut response = Vec::new();
            node.read_to_end(&mut response).unwrap();
            if !is_hit {
                client.write_all(&response).unwrap();
            }
        }
    });
    port
}

/// Reads a request, and makes it the last one of its connection.
fn read_request(client: &TcpStream) -> Vec<u8> {
    let mut reader = BufReader::new(client);
    let lines = reader.by_ref().lines().map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: "))
        .unwrap();
    let mut request = format!("{}\r\nconnection: close\r\n\r\n", head.join("\r\n")).into_bytes();
    reader.take(length.parse().unwrap()).read_to_end(&mut request).unwrap();
    request
}

#[test]
fn produce_repeats_only_what_was_certainly_not_done() {
    let node = node();
    let port = |fault, count| proxy(&node, "$part0", fault, count);
    succeed(port(Fault::Error("retry"), 2), "produce one", "a\n");
    fail(
        port(Fault::LostResponse, 1),
        "produce one",
        "b\nc\n",
        "unknown: lines 1 to 2",
    );
    for code in ["unknown", "internal"] {
        fail(port(Fault::Error(code), 1), "produce one", "d\n", "unknown: line 1");
    }
    fail(
        port(Fault::Error("retry"), usize::MAX),
        "produce one --timeout-seconds 1",
        "e\n",
        "not stored: from line 1 on",
    );
    assert_eq!(stored(&node, "one"), "a\nb\nc\n");
}

#[test]
fn consume_survives_lost_responses() {
    let node = node();
    succeed(node.http, "produce one", "a\nb\nc\n");
    for (marker, line) in [("READ BATCHES", "a\n"), ("COMMIT GROUP", "b\n")] {
        let port = proxy(&node, marker, Fault::LostResponse, 1);
        assert_eq!(succeed(port, "consume one -g g -n 1", ""), line);
    }
}

#[test]
#[ignore = "slow"]
fn a_write_that_no_majority_confirms_has_the_code_unknown() {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    let script = "PRODUCE INTO shop.orders.t {}";
    cluster.anywhere(&[0], script);
    let leader = cluster.leading_members("t")[0];
    for step in [1, 2] {
        cluster.nodes[(leader + step) % 3].freeze();
    }
    let (status, error) = cluster.nodes[leader].try_script(script);
    assert!(status == 409 && error.contains(r#""code":"unknown""#), "{error}");
}
