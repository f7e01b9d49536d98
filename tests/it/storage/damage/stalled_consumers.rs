//! A consumer gets the bytes that were checked, however long it takes to read them.

use super::store::{files, flip};
use crate::support::requests::{batches, create, large, produce_one};
use bytes::Bytes;
use harness::connection::request_frame;
use harness::process::Process;
use harness::requests::{fetch_partition, fetch_request, fetch_topic};
use harness::wait::{TIMEOUT, until, until_some};
use harness::wire::Wire;
use kafka_protocol::messages::{ApiKey, FetchResponse};
use kafka_protocol::protocol::Decodable;
use std::io::{Read, Write};
use std::net::TcpStream;

const BUFFERS: &str = r#"tessaridb_memory_used_bytes{budget="read_buffers"}"#;
const UNWRITTEN: &str = r#"tessaridb_memory_used_bytes{budget="unwritten_records"}"#;
/// Far more than the buffers of a socket take.
const LOG_BYTES: usize = 24_000_000;
const COPIED_BATCH: usize = 60_000;
const EXTENT: usize = 600_000;

/// A consumer that has asked for the whole log, and has read only the length of the response.
struct StalledConsumer {
    stream: Box<dyn Read>,
    length: usize,
}

impl StalledConsumer {
    fn start(node: &Process, has_tls: bool) -> Self {
        if has_tls {
            return Self::over(node.certificates().connect(node.kafka).expect("a handshake"), 50 << 20);
        }
        Self::asking_for(node, 50 << 20)
    }

    fn asking_for(node: &Process, bytes: i32) -> Self {
        let stream = TcpStream::connect(node.bootstrap()).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        Self::over(stream, bytes)
    }

    fn over(mut stream: impl Read + Write + 'static, bytes: i32) -> Self {
        let request = fetch_request(vec![fetch_topic("t", vec![fetch_partition(0, 0, bytes)])]);
        let frame = request_frame(ApiKey::Fetch, 11, 1, &request).expect("a request");
        stream.write_all(&frame).expect("the request is sent");
        let mut length = [0; 4];
        stream.read_exact(&mut length).expect("the response begins");
        Self {
            stream: Box::new(stream),
            length: u32::from_be_bytes(length) as usize,
        }
    }

    /// Reads the rest, and verifies the checksums. Returns the number of batches, or `None` if the connection closes.
    fn resume(mut self) -> Option<usize> {
        let mut frame = vec![0; self.length];
        self.stream.read_exact(&mut frame).ok()?;
        let response = FetchResponse::decode(&mut Bytes::from(frame).split_off(4), 11).expect("a response");
        Some(batches(response.responses[0].partitions[0].records.as_ref()?).len())
    }
}

/// A node whose topic `t` is only in files.
fn node_with_backlog(batch_bytes: usize, has_tls: bool) -> Process {
    node_with_flags(batch_bytes, has_tls, &[])
}

fn node_with_flags(batch_bytes: usize, has_tls: bool, flags: &[&str]) -> Process {
    let start = if has_tls { Process::start_tls } else { Process::start };
    let node = start(&[&["--kafka-database", "shop.orders"], flags].concat());
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders;");
    let mut wire = match has_tls {
        true => Wire::over(node.certificates().connect(node.kafka).expect("a handshake")),
        false => Wire::connect(node.kafka),
    };
    create(&mut wire, "t", 1, &[]);
    let batch = large(batch_bytes);
    for offset in 0..(LOG_BYTES / batch_bytes) as i64 {
        assert_eq!(produce_one(&mut wire, "t", batch.clone()), (0, offset));
    }
    until("all records are in files", || node.metric(UNWRITTEN) == 0);
    node
}

/// Changes a byte near the end of the last batch, in each file that may have it.
fn damage_the_end(node: &Process, batch_bytes: usize) {
    let batch = large(batch_bytes);
    let end = &batch[batch.len() - 64..];
    for file in [".log", ".wal", ".data"]
        .iter()
        .flat_map(|suffix| files(&node.data(), suffix))
    {
        let bytes = std::fs::read(&file).expect("a file");
        if let Some(position) = bytes.windows(end.len()).rposition(|found| found == end) {
            flip(&file, position as u64);
        }
    }
}

fn assert_damage_is_not_sent(batch_bytes: usize, has_tls: bool) {
    let node = node_with_backlog(batch_bytes, has_tls);
    // A response ends before an extent that the kernel has evicted. The node then loads that extent for the next fetch.
    let [patient, unlucky] = [(); 2].map(|()| {
        until_some("a response has the whole log", || {
            Some(StalledConsumer::start(&node, has_tls)).filter(|consumer| consumer.length > LOG_BYTES)
        })
    });
    until("the buffers are given back", || {
        node.try_metric(BUFFERS).unwrap_or(0) == 0
    });
    assert_eq!(patient.resume(), Some(LOG_BYTES / batch_bytes));
    damage_the_end(&node, batch_bytes);
    assert_eq!(unlucky.resume(), None);
    node.until_logged("have changed since they were checked");
}

#[test]
fn a_byte_that_changes_after_its_check_is_not_sent() {
    assert_damage_is_not_sent(COPIED_BATCH, false);
}

#[test]
#[ignore = "slow"]
fn a_byte_of_an_extent_that_changes_after_its_check_is_not_sent() {
    assert_damage_is_not_sent(EXTENT, false);
}

#[test]
#[ignore = "slow"]
fn a_byte_that_changes_after_its_check_is_not_sent_under_tls() {
    assert_damage_is_not_sent(COPIED_BATCH, true);
    assert_damage_is_not_sent(EXTENT, true);
}

#[test]
#[ignore = "slow"]
fn hundreds_of_stalled_consumers_shorten_no_response_and_keep_their_connections() {
    let node = node_with_backlog(COPIED_BATCH, false);
    let stalled = Vec::from_iter((0..200).map(|_| StalledConsumer::start(&node, false)));
    let whole_log = Some(LOG_BYTES / COPIED_BATCH);
    assert_eq!(StalledConsumer::start(&node, false).resume(), whole_log);
    let peak_mib = node.peak_memory_kib() >> 10;
    assert!(peak_mib < 500, "{peak_mib} MiB for 4.8 GB of responses");
    for consumer in stalled.into_iter().step_by(40) {
        assert_eq!(consumer.resume(), whole_log);
    }
}

#[test]
#[ignore = "slow"]
fn slow_consumers_of_a_backlog_stay_within_the_read_buffers_and_delay_no_other() {
    const LIMIT: u64 = 4 << 20;
    const STEP: usize = 200_000;
    let node = node_with_flags(COPIED_BATCH, false, &["--max-inflight-bytes", &(4 * LIMIT).to_string()]);
    let mut slow = Vec::from_iter((0..500).map(|_| StalledConsumer::asking_for(&node, 2 << 20)));
    let before_mib = node.peak_memory_kib() >> 10;
    let mut most_buffered = 0;
    for _ in 0..4 {
        for consumer in &mut slow {
            consumer.stream.read_exact(&mut vec![0; STEP]).expect("records");
        }
        most_buffered = most_buffered.max(node.metric(BUFFERS));
    }
    assert!((1..4 * LIMIT).contains(&most_buffered), "{most_buffered} bytes");
    let grown_mib = (node.peak_memory_kib() >> 10) - before_mib;
    assert!(grown_mib < 40, "{grown_mib} MiB more than {before_mib}");
    let whole_log = Some(LOG_BYTES / COPIED_BATCH);
    assert_eq!(StalledConsumer::start(&node, false).resume(), whole_log);
}
