//! What the commands repeat after a failure, and what they report.

use super::{fail, node, stored, succeed};
use crate::support::requests::{idempotent_batch, new_producer_id, produce_one};
use harness::cluster::Cluster;
use harness::wire::Wire;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Clone, Copy)]
enum Fault {
    /// The node does not get the request, and the client gets an error with this code.
    Error(&'static str),
    LostResponse,
    AboveQuota,
    /// Nothing fails, and the size of the request is added to this sum.
    Measured(&'static AtomicUsize),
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
                Fault::Error(code) => Some((code, "other")),
                Fault::AboveQuota => Some(("unavailable", "above_quota")),
                Fault::LostResponse | Fault::Measured(_) => None,
            };
            if is_hit && let Fault::Measured(sum) = fault {
                sum.fetch_add(request.len(), Ordering::Relaxed);
            }
            if is_hit && let Some((code, reason)) = error {
                let body = format!(r#"{{"error":"planted","message":"planted","code":"{code}","reason":"{reason}"}}"#);
                write!(client, "HTTP/1.1 409 Conflict\r\nconnection: close\r\n\r\n{body}").unwrap();
                continue;
            }
            let mut node = TcpStream::connect(("127.0.0.1", target)).unwrap();
            node.write_all(&request).unwrap();
            let mut response = Vec::new();
            node.read_to_end(&mut response).unwrap();
            if !(is_hit && matches!(fault, Fault::LostResponse)) {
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
    let refusing = proxy(node.http, "$part0", Fault::Error("forbidden"), usize::MAX);
    let port = proxy(refusing, "$part0", Fault::LostResponse, 1);
    fail(port, "produce one --timeout-seconds 1", "a\n", "unknown: line 1");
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
    assert_eq!(stored(&node, "one"), "null\na\n");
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
fn the_requests_of_consume_grow_no_faster_than_the_partitions() {
    static BYTES: AtomicUsize = AtomicUsize::new(0);
    const PARTITIONS: usize = 1000;
    let node = node();
    node.script(&format!("DEFINE TOPIC wide PARTITIONS {PARTITIONS}"));
    let lines = (0..PARTITIONS).map(|n| format!("{{\"partition\":{n},\"value\":\"\"}}\n"));
    succeed(node.http, "produce wide --format json", &String::from_iter(lines));
    let port = proxy(node.http, "READ BATCHES", Fault::Measured(&BYTES), usize::MAX);
    assert_eq!(succeed(port, "consume wide --from-beginning -e", "").len(), PARTITIONS);
    assert!(BYTES.load(Ordering::Relaxed) < 30 * PARTITIONS, "{BYTES:?}");

    // The first partitions are idle, and must not hide the last one.
    node.script("TRIM TOPIC wide TO LATEST; PRODUCE INTO wide { partition: 999, value: 'last' }");
    assert_eq!(succeed(node.http, "consume wide --from-beginning -n 1", ""), "last\n");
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
