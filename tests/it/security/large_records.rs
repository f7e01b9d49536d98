//! Records that are small in their batch, but large once they are decoded.

use crate::resp::wire::Wire as RedisWire;
use crate::support::requests::{batch, create, produce_one};
use crate::support::scripts::assert_fails;
use bytes::Bytes;
use differential::batch::Codec as Compression;
use harness::process::Process;
use harness::wait::until;
use harness::wire::Wire;
use record::{BatchBuilder, NewRecord};

fn batch_with(value: &[u8], headers: usize, compression: Compression) -> Bytes {
    let headers = vec![("", Some(&b""[..])); headers];
    let mut builder = BatchBuilder::new();
    let record = NewRecord {
        timestamp: 1,
        key: None,
        value: Some(value),
        headers: &headers,
    };
    builder.push(record).expect("a record");
    compression
        .compress_batch(&builder.build().expect("a batch"))
        .expect("small enough")
}

/// A node with 32 MiB for responses, whose topic `t` has these batches.
fn node_with(batches: &[Bytes]) -> Process {
    let node = Process::start(&[
        "--kafka-database=shop.orders",
        "--max-inflight-bytes=33554432",
        "--max-request-bytes=4194304",
    ]);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
    let mut wire = Wire::connect(node.kafka);
    create(&mut wire, "t", 1, &[]);
    for batch in batches {
        assert_eq!(produce_one(&mut wire, "t", batch.clone()).0, 0);
    }
    node
}

#[test]
#[ignore = "slow"]
fn memory_is_reserved_before_a_record_is_decompressed() {
    const RECORD_BYTES: usize = 20 << 20;
    let node = node_with(&[batch_with(&vec![b'x'; RECORD_BYTES], 0, Compression::Zstd)]);
    let mut redis = RedisWire::connect(node.resp);
    let groups: Vec<_> = (0..15).map(|number| format!("g{number}")).collect();
    for group in &groups {
        assert_eq!(redis.ask(&["XGROUP", "CREATE", "t", group, "0"]), "+OK");
    }
    let read = ["XREAD", "STREAMS", "t", "0"];
    let read_group = |group| ["XREADGROUP", "GROUP", group, "c", "STREAMS", "t", ">"];
    let before = node.peak_memory_kib();
    assert!(redis.ask(&read).len() > RECORD_BYTES);
    assert!(redis.ask(&read_group(&groups[0])).len() > RECORD_BYTES);
    let mut stalled = Vec::new();
    for group in &groups[1..] {
        for command in [&read[..], &read_group(group)] {
            let mut client = RedisWire::connect(node.resp);
            client.send(command).expect("sent");
            stalled.push(client);
        }
    }
    until("a stalled client is closed", || {
        node.metric("tessaridb_resp_connections_closed_total{reason=\"slow_reader\"}") > 0
    });
    let grown_mib = (node.peak_memory_kib() - before) >> 10;
    assert!(grown_mib < 350, "{grown_mib} MiB");
}

#[test]
fn a_reader_passes_a_record_that_fits_into_no_response() {
    let node = node_with(&[batch(1), batch_with(b"", 340_000, Compression::None), batch(1)]);
    let read = "READ FROM shop.orders.t FOR CONSUMER 'reader'";
    let response = node.script(read);
    assert_eq!(response.matches("appended").count(), 3, "{response}");
    assert!(response.contains("too large: the value at position 2 "), "{response}");
    assert!(!node.script(read).contains("appended"));

    assert_eq!(
        RedisWire::connect(node.resp).ask(&["XGROUP", "CREATE", "t", "g", "0"]),
        "+OK"
    );
    let work = "READ FROM shop.orders.t FOR CONSUMER 'g' LIMIT 1";
    node.script(work);
    assert_fails(&node, work, "too large: the value at position 2 ");
    assert!(node.script(work).contains("position: 3"));
}

#[test]
fn a_range_of_one_entry_may_exceed_the_limit_of_a_reply() {
    let node = node_with(&[batch_with(&vec![b'x'; 17 << 20], 0, Compression::Zstd)]);
    let reply = RedisWire::connect(node.resp).ask(&["XRANGE", "t", "-", "+", "COUNT", "1"]);
    assert!(reply.len() > 17 << 20, "{reply}");
}

#[test]
fn concurrent_reads_of_small_messages_succeed_in_a_topic_that_accepts_large_ones() {
    let node = node_with(&vec![batch_with(&[b'x'; 2_000], 0, Compression::None); 50]);
    node.script("ALTER TOPIC shop.orders.t MAX BYTES 16000000");
    std::thread::scope(|scope| {
        for _ in 0..10 {
            scope.spawn(|| {
                for _ in 0..10 {
                    node.script("READ FROM shop.orders.t LIMIT 50");
                }
            });
        }
    });
}
