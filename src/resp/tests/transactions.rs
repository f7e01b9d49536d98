//! MULTI, EXEC and DISCARD.

use super::*;

/// A transaction size limit that a test can reach, but that is large enough to need memory permits.
const MAX_BYTES: usize = 32 << 10;

async fn server(trio: &SpreadCluster) -> RespServer {
    let config = RespConfig {
        transaction_bytes: MAX_BYTES,
        ..RespConfig::default()
    };
    open(trio, config).await
}

impl Client {
    /// Reads one line.
    async fn line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let read = tokio::time::timeout(TIMEOUT, self.0.read_u8()).await;
            line.push(read.expect("a line in time").unwrap());
        }
        String::from_utf8(line).unwrap().trim_end().to_owned()
    }

    async fn refused(&mut self, command: &str, says: &str) {
        self.send(command).await;
        let line = self.line().await;
        assert!(line.starts_with(says), "{command}: {line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_commands_run_at_exec_in_order() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = server(&trio).await;
    let mut client = Client::new(&server).await;
    for member in [1, 2] {
        let index = trio.partition_of(&topic, member);
        let key = format!("{}/{index}", topic.full_name());
        client.ask("MULTI", "+OK").await;
        for command in [
            format!("XADD {key} * a 1"),
            format!("XADD {key} * a 2"),
            format!("XLEN {key}"),
            format!("XADD {key} 7-7 a 3"),
            format!("XREAD BLOCK 0 STREAMS {key} $"),
            format!("XADD {key} * a 4"),
            format!("XREVRANGE {key} + - COUNT 1"),
        ] {
            client.ask(&command, "+QUEUED").await;
        }
        // Nothing has run yet: the stream is empty for other clients.
        Client::new(&server).await.ask(&format!("XLEN {key}"), ":0").await;
        client.send("EXEC").await;
        client.expect_reply(&format!("*7 $15 {TIME}-1 $15 {TIME}-2 :2")).await;
        let failed = client.line().await;
        assert!(failed.starts_with("-ERR the store assigns the ids"), "{failed}");
        let last = entry(&format!("{TIME}-3"), "4");
        client.expect_reply(&format!("*-1 $15 {TIME}-3 *1 {last}")).await;
    }
    client.refused("EXEC", "-ERR EXEC without MULTI").await;
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_of_a_transaction_are_consecutive() {
    const EACH: usize = 8;
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = server(&trio).await;
    let index = trio.partition_of(&topic, 1);
    let key = format!("{}/{index}", topic.full_name());
    let write = || async {
        let mut client = Client::new(&server).await;
        for _ in 0..20 {
            client.ask("MULTI", "+OK").await;
            for _ in 0..EACH {
                client.ask(&format!("XADD {key} * a x"), "+QUEUED").await;
            }
            client.send("EXEC").await;
            client.expect_reply(&format!("*{EACH}")).await;
            let mut positions = Vec::new();
            for _ in 0..EACH {
                client.line().await;
                let id = client.line().await;
                positions.push(id.split_once('-').unwrap().1.parse::<usize>().unwrap());
            }
            let expected: Vec<usize> = (positions[0]..positions[0] + EACH).collect();
            assert_eq!(positions, expected);
        }
    };
    tokio::join!(write(), write(), write());
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_command_discards_the_transaction() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = server(&trio).await;
    let mut client = Client::new(&server).await;
    let key = format!("{}/0", topic.full_name());
    let add = format!("XADD {key} * a 1");
    for (command, says) in [
        ("GET x", "-ERR unknown command 'GET'"),
        ("XLEN", "-ERR wrong number of arguments for 'xlen' command"),
        ("XDEL a 1-0", "-ERR xdel is not supported"),
        ("HELLO 3", "-ERR Command not allowed inside a transaction"),
        ("WATCH a", "-ERR watch is not supported"),
    ] {
        client.ask("MULTI", "+OK").await;
        client.ask(&add, "+QUEUED").await;
        client.refused(command, says).await;
        client.ask(&add, "+QUEUED").await;
        client.refused("EXEC", "-EXECABORT Transaction discarded").await;
    }
    client.ask(&format!("XLEN {key}"), ":0").await;
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_of_a_discarded_transaction() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = server(&trio).await;
    let key = format!("{}/0", topic.full_name());
    let add = format!("XADD {key} * a 1");
    let mut client = Client::new(&server).await;
    client.refused("DISCARD", "-ERR DISCARD without MULTI").await;
    client.ask("MULTI", "+OK").await;
    client.refused("MULTI", "-ERR MULTI calls can not be nested").await;
    client.ask(&add, "+QUEUED").await;
    client.ask("DISCARD", "+OK").await;
    client.ask("MULTI", "+OK").await;
    client.ask(&add, "+QUEUED").await;
    client.ask("RESET", "+RESET").await;
    client.refused("EXEC", "-ERR EXEC without MULTI").await;
    client.ask("MULTI", "+OK").await;
    client.ask(&add, "+QUEUED").await;
    drop(client);
    until("its place is free", || server.port.connections() == 0).await;
    Client::new(&server).await.ask(&format!("XLEN {key}"), ":0").await;
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_bounded_and_gives_its_memory_back() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let budget = connections::MemoryBudget::new(1 << 20);
    let config = RespConfig {
        transaction_bytes: MAX_BYTES,
        port: connections::PortLimits {
            budget: budget.clone(),
            ..Default::default()
        },
        ..RespConfig::default()
    };
    let server = open(&trio, config).await;
    let mut client = Client::new(&server).await;
    let key = format!("{}/0", topic.full_name());
    let add = format!("XADD {key} * a {}", "x".repeat(10 << 10));
    let free = || budget.arriving.free();
    let all = free();
    client.ask("MULTI", "+OK").await;
    client.ask(&add, "+QUEUED").await;
    client.ask(&add, "+QUEUED").await;
    assert!(free() < all);
    client.ask(&add, "+QUEUED").await;
    client
        .refused(
            &add,
            "-ERR the transaction is too large: its commands may have 32768 bytes",
        )
        .await;
    assert_eq!(free(), all);
    client.refused("EXEC", "-EXECABORT").await;
    client.ask(&format!("XLEN {key}"), ":0").await;
    server.port.stop().await;
}
