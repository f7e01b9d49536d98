//! Connection floods, incomplete requests and decompression bombs: memory stays bounded, and well-behaved clients are
//! served.
//!
//! Latencies are printed, not checked: `cargo test --test it abuse -- --include-ignored --nocapture` shows them.

use crate::support::requests::{batch, create, produce_one};
use harness::http::http;
use harness::process::Process;
use harness::wait::{TIMEOUT, eventually, until};
use harness::wire::Wire;
use record::{BatchBuilder, HEADER_LEN, NewRecord, batch_crc};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// Maximal peak memory of the node, in KiB: the default of `--max-inflight-bytes`, and 64 MiB for the program.
const MOST: u64 = (256 + 64) << 10;
/// Number of requests of the well-behaved client during an attack.
const REQUESTS: usize = 300;

/// A node that accepts all connections of a test, and a well-behaved client.
fn node() -> (Process, Wire) {
    // The test's own ends of the connections need file descriptors, too.
    node::descriptors::raise().expect("more descriptors");
    let node = Process::start(&[
        "--kafka-database",
        "shop.orders",
        "--max-connections",
        "12000",
        "--max-connections-per-address",
        "12000",
        // A long timeout, because the machine may be busy.
        "--authentication-seconds",
        "300",
    ]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
    let mut good = Wire::connect(node.kafka);
    create(&mut good, "t", 1, &[]);
    (node, good)
}

/// Produces records one by one and prints the latencies.
fn measure(what: &str, good: &mut Wire) {
    let mut times: Vec<Duration> = (0..REQUESTS)
        .map(|_| {
            let start = Instant::now();
            assert_eq!(produce_one(good, "t", batch(1)).0, 0, "{what}");
            start.elapsed()
        })
        .collect();
    times.sort();
    let at = |part: f64| times[((times.len() - 1) as f64 * part) as usize].as_secs_f64() * 1000.0;
    println!("{what}: p50 {:.2} ms, p99 {:.2} ms", at(0.5), at(0.99));
}

fn check_memory(what: &str, node: &Process) {
    let peak = node.peak_memory_kib();
    println!("{what}: peak memory {:.0} MB", peak as f64 * 1024.0 / 1e6);
    assert!(peak < MOST, "{what}: {peak} KiB");
}

fn connect(port: u16) -> TcpStream {
    // The listener's queue may be full for a moment.
    eventually("a connection", || TcpStream::connect(("127.0.0.1", port)))
}

/// Sends as much as the socket accepts without blocking.
fn push(stream: &mut TcpStream, bytes: &[u8]) {
    stream.set_nonblocking(true).expect("nonblocking");
    let mut rest = bytes;
    while !rest.is_empty() {
        match stream.write(rest) {
            Ok(n) => rest = &rest[n..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}

#[test]
#[ignore = "slow"]
fn ten_thousand_silent_connections_take_little() {
    let (node, mut good) = node();
    measure("quiet", &mut good);
    let silent: Vec<_> = (0..10_000).map(|_| connect(node.kafka)).collect();
    until("all are accepted", || {
        node.metric("tessaridb_kafka_connections") > 10_000
    });
    measure("10,000 silent connections", &mut good);
    check_memory("10,000 silent connections", &node);
    // One byte per connection, so that the node begins to read each of them.
    for mut stream in &silent {
        stream.write_all(&[0]).expect("a byte");
    }
    measure("10,000 connections of one byte", &mut good);
    check_memory("10,000 connections of one byte", &node);
}

#[test]
#[ignore = "slow"]
fn a_thousand_half_requests_do_not_starve_a_whole_one() {
    let (node, mut good) = node();
    measure("quiet", &mut good);
    // Each claims a frame of 100 MB. Some send nothing more, some a little, and some more than the node accepts in all.
    let mut half: Vec<_> = (0..1000).map(|_| connect(node.kafka)).collect();
    let mut bytes = 104_000_000i32.to_be_bytes().to_vec();
    // The beginning of a produce request's header.
    bytes.extend_from_slice(&[0, 0, 0, 9, 0, 0, 0, 1, 0, 1, b'x', 0]);
    bytes.resize(2 << 20, 7);
    for (n, stream) in half.iter_mut().enumerate() {
        let length = match n % 4 {
            0 => 4,
            1 => 1000,
            2 => 100_000,
            _ => bytes.len(),
        };
        push(stream, &bytes[..length]);
    }
    measure("1,000 half requests", &mut good);
    // Once the stalled connections are closed, large requests get memory again.
    let large = crate::support::requests::large(1_000_000);
    assert_eq!(produce_one(&mut good, "t", large).0, 0);
    assert!(node.metric("tessaridb_kafka_connections_closed_total{reason=\"half_frame\"}") > 0);
    measure("1,000 half requests, given up in part", &mut good);
    check_memory("1,000 half requests", &node);
}

#[test]
#[ignore = "slow"]
fn a_bomb_of_two_gibibytes_is_refused_in_little_memory() {
    let (node, mut good) = node();
    measure("quiet", &mut good);
    let bomb = bomb();
    assert!(bomb.len() < 100_000, "{}", bomb.len());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let bomb = bomb.clone();
            let port = node.kafka;
            scope.spawn(move || {
                let mut wire = Wire::connect(port);
                for _ in 0..3 {
                    let (error, offset) = produce_one(&mut wire, "t", bomb.clone().into());
                    assert_eq!((error, offset), (87, -1));
                }
            });
        }
        measure("12 bombs by 4 clients", &mut good);
    });
    check_memory("12 bombs by 4 clients", &node);
}

/// A batch with a record of nearly 2 GiB in a zstd frame: runs of 128 KiB in four bytes each (RFC 8878).
fn bomb() -> Vec<u8> {
    const BLOCK: usize = 128 << 10;
    const BLOCKS: usize = 16_383;
    let block = |out: &mut Vec<u8>, kind: usize, size: usize, last: bool| {
        let header = (size << 3) | (kind << 1) | usize::from(last);
        out.extend_from_slice(&header.to_le_bytes()[..3]);
    };
    // The start of the record: length, attributes, timestamp and offset delta, no key, and the value's length.
    let value = BLOCK * BLOCKS - 1;
    let mut fields = vec![0, 0, 0, 1];
    varint(&mut fields, value as i64);
    let mut head = Vec::new();
    varint(&mut head, (fields.len() + value + 1) as i64);
    head.append(&mut fields);
    // Magic, no content size or checksum, a window of 128 MiB.
    let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0x00, 17 << 3];
    block(&mut frame, 0, head.len(), false);
    frame.append(&mut head);
    for n in 0..BLOCKS {
        block(&mut frame, 1, BLOCK, n + 1 == BLOCKS);
        frame.push(0);
    }
    let mut builder = BatchBuilder::new();
    let record = NewRecord {
        timestamp: 1,
        value: Some(b"v"),
        ..Default::default()
    };
    builder.push(record).expect("a record");
    let mut batch = builder.build().expect("a batch")[..HEADER_LEN].to_vec();
    batch.append(&mut frame);
    let length = (batch.len() - 12) as u32;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] = 4;
    let crc = batch_crc(&batch);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

/// Appends a zigzag varint, as in records.
fn varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)) as u64;
    while rest > 0x7f {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// A slow machine can't check all passwords of the flood in time. It disconnects the rest, because Kafka clients retry
/// after a disconnect, but give up after an error.
#[test]
#[ignore = "slow"]
fn a_flood_of_wrong_passwords_does_not_block_other_users() {
    let (node, open) = node();
    drop(open);
    let password = "correct horse";
    node.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{password}'"));
    for late in ["late", "later"] {
        let define = format!("DEFINE USER {late} ROLE viewer PASSWORD '{password}'");
        node.script_as("owner", password, &define);
    }
    let mut good = Wire::authenticated(node.kafka, "owner", password);
    measure("quiet", &mut good);
    let (sender, begun) = std::sync::mpsc::channel();
    let reported = std::thread::scope(|scope| {
        let flood: Vec<_> = (0..500)
            .map(|n| {
                let port = node.kafka;
                let sender = sender.clone();
                scope.spawn(move || {
                    let mut wire = Wire::connect(port);
                    // Different names, so that the throttle does not skip the password check.
                    let response = wire.authenticate_or_close(&format!("user{n}"), "wrong")?;
                    assert_eq!(response.error_code, 58);
                    assert!(wire.is_closed());
                    let _ = sender.send(());
                    Some(response.error_message.expect("a sentence").to_string())
                })
            })
            .collect();
        begun.recv_timeout(TIMEOUT).expect("a response to the flood");
        // From the same address: a user that authenticated before, and a new one.
        for user in ["owner", "late"] {
            let start = Instant::now();
            let mut wire = Wire::authenticated(node.kafka, user, password);
            println!("{user} authenticates during the flood: {:.0?}", start.elapsed());
            assert_eq!(
                produce_one(&mut wire, "t", batch(1)).0,
                if user == "owner" { 0 } else { 29 }
            );
        }
        let start = Instant::now();
        node.script_as("owner", password, "INFO FOR STORE");
        node.script_as("later", password, "INFO FOR STORE");
        println!("two over HTTP: {:.0?}", start.elapsed());
        measure("500 wrong passwords at once", &mut good);
        let reported = flood.into_iter().filter_map(|one| one.join().expect("a client"));
        reported.collect::<Vec<String>>()
    });
    assert!(reported.iter().all(|why| why.contains("wrong")), "{reported:?}");
    // Only an attempt that the queue of password checks has refused may end without a response.
    let disconnected = 500 - reported.len();
    // The header has `owner` and its password.
    let request = "GET /metrics HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\
                   Authorization: Basic b3duZXI6Y29ycmVjdCBob3JzZQ==\r\n\r\n";
    let (_, metrics) = http(node.http, request).expect("a response");
    let busy = format!("tessaridb_authentications_total{{outcome=\"busy\"}} {disconnected}\n");
    assert!(disconnected == 0 || metrics.contains(&busy), "{busy} in {metrics}");
    println!("{} were checked, the others were disconnected", reported.len());
    check_memory("500 wrong passwords at once", &node);
}

#[test]
fn excess_http_connections_get_an_error() {
    let node = Process::start(&["--max-http-connections", "2"]);
    until("the connection of the readiness check is closed", || {
        node.metric("tessaridb_http_connections") <= 1
    });
    let response = eventually("the oldest connection is refused", || {
        let mut oldest = connect(node.http);
        // After this response, the node serves the earlier connection, too.
        node.get("/health");
        let _newer = [connect(node.http), connect(node.http)];
        oldest
            .set_read_timeout(Some(Duration::from_millis(200)))
            .expect("timeout");
        let mut response = String::new();
        let _ = oldest.read_to_string(&mut response);
        if response.starts_with("HTTP/1.1 503") {
            Ok(response)
        } else {
            Err(response)
        }
    });
    assert!(response.contains("too many connections"), "{response}");
    until("it serves again", || {
        node.get("/health").is_some_and(|(status, _)| status == 200)
    });
    let refused = node.metric("tessaridb_http_connections_closed_total{reason=\"connections\"}");
    assert!(refused > 0);
}

#[test]
fn a_node_takes_as_many_descriptors_as_it_may_have() {
    let node = Process::start_by("ulimit -Sn 256; exec \"$0\" \"$@\"", &[]);
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.pid())).expect("limits");
    let line = limits
        .lines()
        .find(|l| l.starts_with("Max open files"))
        .expect("a line");
    let numbers: Vec<&str> = line["Max open files".len()..].split_whitespace().collect();
    assert_eq!(numbers[0], numbers[1], "{line}");
    assert_ne!(numbers[0], "256");
}

#[test]
fn counters_show_what_clients_do() {
    let (node, mut good) = node();
    for _ in 0..5 {
        assert_eq!(produce_one(&mut good, "t", batch(1)).0, 0);
    }
    // A request is counted after its response is sent, so the client may see the response first.
    until("all are counted", || {
        node.metric("tessaridb_kafka_request_seconds_count{api=\"Produce\"}") >= 5
    });
    assert_eq!(
        node.metric("tessaridb_kafka_request_seconds_bucket{le=\"+Inf\",api=\"Produce\"}"),
        5
    );
    assert!(node.metric("tessaridb_kafka_received_bytes_total") > 5 * batch(1).len() as u64);
    assert!(node.metric("tessaridb_kafka_sent_bytes_total") > 5 * 40);
    assert_eq!(node.metric("tessaridb_kafka_connections"), 1);
}

#[test]
fn a_page_whose_name_was_pointed_at_an_open_store_runs_nothing() {
    let node = Process::start(&["--serve-names", "store.example"]);
    let status = |name: &str| {
        let head =
            format!("POST /script HTTP/1.1\r\nHost: {name}:9080\r\nOrigin: http://{name}:9080\r\nConnection: close");
        let response = http(node.http, &format!("{head}\r\nContent-Length: 13\r\n\r\nINFO FOR NODE"));
        response.expect("a response").0
    };
    assert_eq!(
        ["attacker.example", "store.example", "localhost"].map(status),
        [403, 200, 200]
    );
}
