//! Clients that read much, read slowly, or disconnect.

use super::super::call::RespPeer;
use super::super::decode::{Command, CommandDecoder, CommandLimits};
use super::super::dispatch::Request;
use super::super::reply::{Reply, RespVersion};
use super::super::xread::xread;
use super::super::{RespConfig, RespServer};
use super::{Client, SpreadCluster, TIME, entry, open, until};
use bytes::BytesMut;
use connections::{MemoryBudget, PortLimits};
use std::assert_matches;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;

/// Connects a client that has a small receive buffer and does not read.
async fn lazy(server: &RespServer) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    Client(socket.connect(server.port.local_addr()).await.unwrap())
}

fn metrics(server: &RespServer) -> String {
    metrics::print(&[server.collector()])
}

/// Opens member 1's port. Also returns a key with eight entries of 900,000 bytes.
async fn with_large_entries(trio: &SpreadCluster) -> (RespServer, String) {
    let topic = trio.topic("t").await;
    let config = RespConfig {
        port: PortLimits {
            budget: MemoryBudget::new(16 << 20),
            // Set the stall timeout so high that it plays no part.
            stall: Duration::from_secs(1000),
            ..PortLimits::default()
        },
        reply_bytes: 8 << 20,
        ..RespConfig::default()
    };
    let server = open(trio, config).await;
    let index = trio.partition_of(&topic, 1);
    let key = format!("{}/{index}", topic.full_name());
    let mut writer = Client::new(&server).await;
    let value = "x".repeat(900_000);
    for n in 1..=8 {
        writer
            .ask(&format!("XADD {key} * a {value}"), &format!("$15 {TIME}-{n}"))
            .await;
    }
    (server, key)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn slow_readers_do_not_block_others() {
    let trio = SpreadCluster::new().await;
    let (server, key) = with_large_entries(&trio).await;
    let mut greedy = Vec::new();
    for _ in 0..6 {
        let mut client = lazy(&server).await;
        client.send(&format!("XRANGE {key} - +")).await;
        greedy.push(client);
    }
    until("memory is used up", || server.shared.budget.responses.is_contended()).await;
    let value = "x".repeat(900_000);
    let mut all = "*8".to_owned();
    for n in 1..=8 {
        all += &format!(" {}", entry(&format!("{TIME}-{n}"), &value));
    }
    let mut honest = Client::new(&server).await;
    honest.ask(&format!("XREAD BLOCK 1 STREAMS {key} $"), "*-1").await;
    honest.ask(&format!("XRANGE {key} - +"), &all).await;
    until("those are closed that held it", || {
        let closed = "tessaridb_resp_connections_closed_total{reason=\"slow_reader\"} ";
        let metrics = metrics(&server);
        let count = metrics.lines().find_map(|line| line.strip_prefix(closed));
        count.is_some_and(|count| count != "0")
    })
    .await;
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_that_wait_hold_no_memory() {
    let trio = SpreadCluster::new().await;
    let (server, key) = with_large_entries(&trio).await;
    let broker = &trio.get(1).broker;
    let mut waiting = Vec::new();
    for _ in 0..40 {
        let mut client = Client::new(&server).await;
        client.send(&format!("XREAD BLOCK 0 STREAMS {key} $")).await;
        waiting.push(client);
    }
    until("all wait", || broker.local.waiting() == 40).await;
    let mut one = Client::new(&server).await;
    one.ask(&format!("XREAD STREAMS {key} $"), "*-1").await;
    assert!(!server.shared.budget.responses.is_contended());
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_read_in_a_transaction_keeps_the_memory_of_earlier_replies() {
    const EARLIER_BYTES: usize = 200_000;
    let trio = SpreadCluster::new().await;
    let (server, key) = with_large_entries(&trio).await;
    let peer = RespPeer::new(server.shared.clone(), ([127, 0, 0, 1], 1).into());
    let request = Request::new(command(&format!("XREAD STREAMS {key} $")));
    let mut call = request.admit(&peer).unwrap();
    call.reserve(EARLIER_BYTES).await;
    call.exec_bytes = Some(EARLIER_BYTES);
    let reply = xread(&call, &request.command, RespVersion::Two).await;
    assert_matches!(reply, Ok(Reply::NullArray));
    assert!(peer.reservation().shared_bytes() >= EARLIER_BYTES);
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disconnect_ends_the_reads_of_a_pipeline_and_of_a_transaction() {
    const READS: u64 = 300;
    let trio = SpreadCluster::new().await;
    let (server, key) = with_large_entries(&trio).await;
    let read_bytes = || trio.get(1).broker.metrics().read_bytes.get();
    // This command loads a batch of 900,000 bytes, and has an empty reply.
    let reads = format!("XCLAIM {key} g c 0 1-1\r\n").repeat(READS as usize);
    let create = format!("XGROUP CREATE {key} g 0");
    Client::new(&server).await.ask(&create, "+OK").await;
    for is_transaction in [false, true] {
        let before = read_bytes();
        let mut client = Client::new(&server).await;
        if is_transaction {
            client.ask("MULTI", "+OK").await;
        }
        client.0.write_all(reads.as_bytes()).await.unwrap();
        if is_transaction {
            client.expect_reply(&["+QUEUED"; READS as usize].join(" ")).await;
            client.send("EXEC").await;
        }
        drop(client);
        until("the reads have begun", || read_bytes() > before).await;
        until("the connection has ended", || server.port.connections() == 0).await;
        let batches = (read_bytes() - before) / 900_000;
        assert!(batches < READS / 10, "{is_transaction}: {batches}");
    }
    server.port.stop().await;
}

fn command(line: &str) -> Command {
    let limits = CommandLimits {
        bytes: 1 << 20,
        arguments: 10_000,
    };
    let mut buffer = BytesMut::from(format!("{line}\n").as_bytes());
    CommandDecoder::default().next(&mut buffer, limits).unwrap().unwrap()
}

/// Runs XREAD for a connected or disconnected client. Returns the encoded reply.
async fn xread_of(server: &RespServer, ended: bool, line: &str) -> String {
    let peer = RespPeer::new(server.shared.clone(), ([127, 0, 0, 1], 1).into());
    peer.has_ended.store(ended, Relaxed);
    let request = Request::new(command(line));
    let call = request.admit(&peer).unwrap();
    let reply = xread(&call, &request.command, RespVersion::Two).await;
    let mut out = Vec::new();
    reply.unwrap_or_else(Reply::Refused).write(RespVersion::Two, &mut out);
    String::from_utf8(out).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_many_streams_ends_when_its_reply_is_full() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let config = RespConfig {
        reply_bytes: 500,
        ..RespConfig::default()
    };
    let server = open(&trio, config).await;
    let index = trio.partition_of(&topic, 1);
    let broker = &trio.get(1).broker;
    let key = format!("{}/{index}", topic.full_name());
    let mut client = Client::new(&server).await;
    let value = "x".repeat(1000);
    client
        .ask(&format!("XADD {key} * a {value}"), &format!("$15 {TIME}-1"))
        .await;
    let read = || broker.metrics().read_bytes.get();
    let before = read();
    let keys = format!("{key} ").repeat(200);
    let ids = "0 ".repeat(200);
    let response = xread_of(&server, false, &format!("XREAD STREAMS {keys}{ids}")).await;
    assert!(response.starts_with("*1\r\n"), "{response}");
    let bytes = read() - before;
    assert!(bytes < 10 * 1000, "{bytes} bytes were read");
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_many_streams_ends_early_for_a_client_that_has_ended_and_for_a_stop() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = open(&trio, RespConfig::default()).await;
    let index = trio.partition_of(&topic, 1);
    let key = format!("{}/{index}", topic.full_name());
    let mut client = Client::new(&server).await;
    client.ask(&format!("XADD {key} * a x"), &format!("$15 {TIME}-1")).await;
    // The first stream has no new entries.
    let line = format!("XREAD STREAMS {key} {key} {key} $ 0 0");
    for (ended, streams) in [(false, "*2\r\n"), (true, "*1\r\n")] {
        let response = xread_of(&server, ended, &line).await;
        assert!(response.starts_with(streams), "{ended}: {response}");
    }
    // A client that only closed its sending side gets its reply.
    let reported = format!("*1 *2 ${} {key} *1 {}", key.len(), entry(&format!("{TIME}-1"), "x"));
    client.send(&format!("XREAD STREAMS {key} 0")).await;
    client.0.shutdown().await.unwrap();
    client.expect_reply(&reported).await;
    client.is_closed().await;
    server.shared.stopping.cancel();
    assert_eq!(xread_of(&server, false, &line).await, "*-1\r\n");
    server.port.stop().await;
}
