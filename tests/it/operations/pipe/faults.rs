//! What the commands repeat after a failure, and what they report.

use super::{fail, node, stored, succeed};
use crate::support::requests::{idempotent_batch, new_producer_id, produce_one};
use harness::cluster::Cluster;
use harness::wire::Wire;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

#[derive(Clone, Copy)]
enum Fault {
    /// The node does not get the request, and the client gets an error with this code.
    Error(&'static str),
    LostResponse,
    AboveQuota,
    /// A member of 0.2.0 gets the request, and does not know its statement.
    PreviousRelease,
}

/// Starts a proxy, and returns its port. The first `count` requests that contain `marker` suffer the fault.
fn proxy(target: u16, marker: &'static str, fault: Fault, mut count: usize) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let request = read_request(&client);
            let is_hit = count > 0 && String::from_utf8_lossy(&request).contains(marker);
            count -= usize::from(is_hit);
            let error = match fault {
                Fault::Error(code) => Some(("planted", code)),
                Fault::PreviousRelease => Some(("expected a value, found `NEW` (at 17..20)", "invalid")),
                Fault::AboveQuota => Some(("the client is too far above its quota", "unavailable")),
                Fault::LostResponse => None,
            };
            if is_hit && let Some((error, code)) = error {
                let body = format!(r#"{{"error":"{error}","code":"{code}"}}"#);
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
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
    let mut request = format!("{}\r\nconnection: close\r\n\r\n", head.join("\r\n")).into_bytes();
    reader
        .take(length.map_or(0, |length| length.parse().unwrap()))
        .read_to_end(&mut request)
        .unwrap();
    request
}

#[test]
fn produce_stores_each_line_once_although_responses_are_lost() {
    let node = node();
    // Each request has several batches for each partition.
    node.script("ALTER TOPIC three MAX BYTES 200");
    let input: String = (0..500).map(|n| format!("{n}:{n:03}\n")).collect();
    succeed(
        proxy(node.http, "$part0", Fault::LostResponse, 3),
        "produce three -K :",
        &input,
    );
    let output = stored(&node, "three -K :");
    let mut lines = Vec::from_iter(output.split_inclusive('\n'));
    lines.sort_by_key(|line| &line[line.len() - 4..]);
    assert_eq!(lines.concat(), input);
}

#[test]
fn a_refusal_after_a_lost_response_leaves_the_outcome_unknown() {
    let node = node();
    for fault in [Fault::Error("forbidden"), Fault::PreviousRelease] {
        let refusing = proxy(node.http, "$part0", fault, usize::MAX);
        let port = proxy(refusing, "$part0", Fault::LostResponse, 1);
        fail(port, "produce one --timeout-seconds 1", "a\n", "unknown: line 1");
    }
}

#[test]
fn an_older_member_does_not_end_the_retries_of_a_lost_request() {
    let node = node();
    let lossy = proxy(node.http, "$part0", Fault::LostResponse, 1);
    let older = proxy(node.http, "$part0", Fault::PreviousRelease, usize::MAX);
    succeed(
        format!("{lossy},localhost:{older},localhost:{}", node.http),
        "produce one",
        "a\n",
    );
    assert_eq!(stored(&node, "one"), "a\n");
}

#[test]
fn the_timeout_of_produce_also_holds_above_a_quota() {
    let node = node();
    let port = proxy(node.http, "$part0", Fault::AboveQuota, usize::MAX);
    fail(
        port,
        "produce one --timeout-seconds 1",
        "a\n",
        "not stored: from line 1 on",
    );
}

#[test]
fn a_writer_that_guesses_the_producer_id_makes_no_line_vanish() {
    let node = node();
    let mut wire = Wire::connect(node.kafka);
    let next_id = new_producer_id(&mut wire) + 1;
    assert_eq!(produce_one(&mut wire, "one", idempotent_batch(next_id, 0, 0)), (0, 0));
    succeed(node.http, "produce one", "a\n");
    assert_eq!(stored(&node, "one"), "\na\n");
}

#[test]
fn no_other_statement_is_repeated_after_a_lost_response() {
    let node = node();
    let at = format!(
        "localhost:{},localhost:{}",
        proxy(node.http, "CREATE", Fault::LostResponse, 1),
        node.http
    );
    // A slow proxy may lose the choice of the member. The statement then simply succeeds.
    let (status, _, error) = harness::process::run(&["--at", &at, "-e", "CREATE one = {}"], ".".as_ref());
    assert!(status == Some(0) || error.contains("not known whether"), "{error}");
    assert_eq!(stored(&node, "one"), "{}\n");
}

#[test]
fn at_the_previous_release_produce_repeats_only_what_was_certainly_not_done() {
    let node = node();
    let old = proxy(node.http, "NEW PRODUCER", Fault::PreviousRelease, usize::MAX);
    let port = |fault, count| proxy(old, "$part0", fault, count);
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
        let port = proxy(node.http, marker, Fault::LostResponse, 1);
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
