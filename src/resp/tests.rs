//! Sends commands over a socket to one member, for streams whose leaders are spread over three members.

mod greedy;
mod transactions;

use super::{CommandLimits, RespConfig, RespServer};
use auth::{Auth, AuthConfig};
use broker::testing::member::until;
use broker::testing::spread::SpreadCluster;
use cluster::catalog::{CatalogCommand, MemberCommand, Roles};
use connections::PortLimits;
use consumer_groups::{Coordinator, GroupConfig};
use partition_log::Offset;
use ql::exec::{Engine, Settings};
use std::sync::Arc;
use std::time::Duration;
use storage::ids::NodeId;
use tls::Acceptor;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// Timeout for expected events.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Stands for the time of an id in an expected reply.
const TIME: &str = "#############";

/// Opens a RESP port on member 1.
async fn open(trio: &SpreadCluster, config: RespConfig) -> RespServer {
    let broker = trio.get(1).broker.clone();
    let auth = Arc::new(Auth::new(broker.catalog().clone(), AuthConfig::default()));
    let groups = Coordinator::new(broker.clone(), GroupConfig::default());
    let settings = Settings {
        node: NodeId(1),
        max_message_bytes: 1 << 20,
        kafka_names: auth::topic_names::TopicNames::new(None),
    };
    let engine = Arc::new(Engine::new(broker.clone(), auth.clone(), groups, settings));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    RespServer::start(listener, Acceptor::plain(), config, broker, engine.writer.clone(), auth)
}

struct Client(TcpStream);

impl Client {
    async fn new(server: &RespServer) -> Self {
        Self(TcpStream::connect(server.port.local_addr()).await.unwrap())
    }

    async fn send(&mut self, command: &str) {
        self.send_together(&[command]).await;
    }

    async fn send_together(&mut self, commands: &[&str]) {
        let mut out = String::new();
        for command in commands {
            out += &format!("*{}\r\n", command.split(' ').count());
            for word in command.split(' ') {
                out += &format!("${}\r\n{word}\r\n", word.len());
            }
        }
        self.0.write_all(out.as_bytes()).await.unwrap();
    }

    /// Reads as many bytes as expected and compares. Spaces in `expected` stand for line ends, and `#` for a digit.
    async fn expect_reply(&mut self, expected: &str) {
        let expected = expected.replace(' ', "\r\n") + "\r\n";
        let mut got: Vec<u8> = Vec::new();
        let read = async {
            while got.len() < expected.len() {
                let left = expected.len() - got.len();
                let mut part = vec![0; left];
                let n = self.0.read(&mut part).await.unwrap();
                if n == 0 {
                    break;
                }
                let pairs = part[..n].iter().zip(&expected.as_bytes()[got.len()..]);
                got.extend(pairs.map(|(byte, wanted)| {
                    if *wanted == b'#' && byte.is_ascii_digit() {
                        wanted
                    } else {
                        byte
                    }
                }));
                if !expected.as_bytes().starts_with(&got) {
                    break;
                }
            }
        };
        let in_time = tokio::time::timeout(TIMEOUT, read).await.is_ok();
        assert_eq!(String::from_utf8_lossy(&got), expected, "in time: {in_time}");
    }

    async fn ask(&mut self, command: &str, expected: &str) {
        self.send(command).await;
        self.expect_reply(expected).await;
    }

    async fn is_closed(&mut self) {
        let mut rest = Vec::new();
        let read = tokio::time::timeout(TIMEOUT, self.0.read_to_end(&mut rest)).await;
        // The error is a reset if the server closed with unread input.
        let _ = read.expect("closed");
        assert!(rest.is_empty(), "{}", rest.escape_ascii());
    }
}

fn entry(id: &str, value: &str) -> String {
    format!("*2 $15 {id} *2 $1 a ${} {value}", value.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_appends_to_and_reads_the_streams_of_all() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = open(&trio, RespConfig::default()).await;
    let mut client = Client::new(&server).await;
    let key = |index: u32| format!("{}/{index}", topic.full_name());
    for index in 0..6 {
        for (position, value) in [(1, "x"), (2, "y")] {
            let id = format!("{TIME}-{position}");
            client
                .ask(&format!("XADD {} * a {value}", key(index)), &format!("$15 {id}"))
                .await;
        }
        let two = [entry(&format!("{TIME}-1"), "x"), entry(&format!("{TIME}-2"), "y")];
        client
            .ask(
                &format!("XRANGE {} - +", key(index)),
                &format!("*2 {} {}", two[0], two[1]),
            )
            .await;
        client
            .ask(
                &format!("XREVRANGE {} + - COUNT 1", key(index)),
                &format!("*1 {}", two[1]),
            )
            .await;
        client
            .ask(
                &format!("XREAD STREAMS {} +", key(index)),
                &format!("*1 *2 ${} {} *1 {}", key(index).len(), key(index), two[1]),
            )
            .await;
    }
    client.ask(&format!("XLEN {}", topic.full_name()), ":12").await;
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_reads_wake_for_appends_on_any_member() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = open(&trio, RespConfig::default()).await;
    let mut reader = Client::new(&server).await;
    let mut writer = Client::new(&server).await;
    for member in 1..=3 {
        let index = trio.partition_of(&topic, member);
        let broker = &trio.get(member).broker;
        let keys = (0..6).map(|index| format!("{}/{index}", topic.full_name()));
        let keys = keys.collect::<Vec<_>>().join(" ");
        reader.send(&format!("XREAD BLOCK 0 STREAMS {keys} $ $ $ $ $ $")).await;
        // An append can wake the read only once the read waits at the partition's leader.
        until("the read waits at its leader", || broker.local.waiting() > 0).await;
        let id = format!("{TIME}-1");
        let key = format!("{}/{index}", topic.full_name());
        writer.ask(&format!("XADD {key} * a x"), &format!("$15 {id}")).await;
        let reported = format!("*1 *2 ${} {key} *1 {}", key.len(), entry(&id, "x"));
        reader.expect_reply(&reported).await;
        until("no client waits", || {
            (1..=3).all(|member| trio.get(member).broker.local.waiting() == 0)
        })
        .await;
    }
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_waits_ends_with_its_client_and_with_the_port() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = open(&trio, RespConfig::default()).await;
    let broker = &trio.get(1).broker;
    let wait = format!(
        "XREAD BLOCK 0 STREAMS {}/{} $",
        topic.full_name(),
        trio.partition_of(&topic, 1)
    );
    let mut gone = Client::new(&server).await;
    gone.send(&wait).await;
    until("it waits", || broker.local.waiting() > 0).await;
    drop(gone);
    until("it waits no more", || broker.local.waiting() == 0).await;
    let mut stays = Client::new(&server).await;
    stays.send(&wait).await;
    until("it waits", || broker.local.waiting() > 0).await;
    server.port.stop().await;
    stays.expect_reply("*-1").await;
    stays.is_closed().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_sent_together_are_stored_and_acknowledged_in_order() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let config = RespConfig {
        pipeline: 4,
        ..RespConfig::default()
    };
    let server = open(&trio, config).await;
    for member in [1, 2] {
        let mut client = Client::new(&server).await;
        let key = format!("{}/{}", topic.full_name(), trio.partition_of(&topic, member));
        for n in 1..=9 {
            client.send(&format!("XADD {key} * a {n}")).await;
        }
        // A failing command gets its reply in order, too. A read that follows the appends sees all of them.
        client.send(&format!("XADD {key} 5-1 a x")).await;
        client.send(&format!("XLEN {key}")).await;
        for n in 1..=9 {
            client.expect_reply(&format!("$15 {TIME}-{n}")).await;
        }
        let refusal = "-ERR the store assigns the ids: use * as the id of XADD\r\n";
        let mut reported = vec![0; refusal.len()];
        client.0.read_exact(&mut reported).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&reported), refusal);
        client.expect_reply(":9").await;
        client.ask(&format!("XRANGE {key} - +"), "*9").await;
        for n in 1..=9 {
            client
                .expect_reply(&entry(&format!("{TIME}-{n}"), &n.to_string()))
                .await;
        }
    }
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_becomes_one_batch_for_each_stream_and_each_reply_keeps_its_place() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = open(&trio, RespConfig::default()).await;
    let mut client = Client::new(&server).await;
    let partitions = [1, 2].map(|member| trio.partition_of(&topic, member));
    let keys = partitions.map(|partition| format!("{}/{partition}", topic.full_name()));
    let [here, there] = keys.each_ref().map(|key| format!("XADD {key} * a x"));
    let absent = format!("XADD {}x NOMKSTREAM * a x", topic.full_name());
    let pipeline = [&here, &there, "XADD", &here, &absent, &here, &there];
    client.send_together(&pipeline).await;
    client.expect_reply(&format!("$15 {TIME}-1 $15 {TIME}-1")).await;
    let refusal = b"-ERR wrong number of arguments for 'xadd' command\r\n";
    let mut reported = vec![0; refusal.len()];
    client.0.read_exact(&mut reported).await.unwrap();
    assert_eq!(reported, refusal);
    let rest = format!("$15 {TIME}-2 $-1 $15 {TIME}-3 $15 {TIME}-2");
    client.expect_reply(&rest).await;
    for partition in partitions {
        let queries = &trio.get(1).broker.queries;
        let run = queries.read_batches(&topic, partition, Offset(0), 1 << 20).await;
        assert_eq!(run.unwrap().batches.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_of_a_trim_applies_to_each_command_of_a_pipeline() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    let server = open(&trio, RespConfig::default()).await;
    let mut client = Client::new(&server).await;
    let key = format!("{}/{}", topic.full_name(), trio.partition_of(&topic, 1));
    // Enough for several batches.
    let add = format!("XADD {key} MAXLEN ~ 10 LIMIT 5 * a x");
    client.send_together(&[add.as_str(); 1000]).await;
    for n in 1..=1000 {
        let id = format!("{TIME}-{n}");
        client.expect_reply(&format!("${} {id}", id.len())).await;
    }
    client.ask(&format!("XLEN {key}"), ":10").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_command_closes_only_its_connection() {
    let trio = SpreadCluster::new().await;
    let config = RespConfig {
        limits: CommandLimits {
            bytes: 100,
            arguments: 5,
        },
        port: PortLimits {
            connections: 3,
            ..PortLimits::default()
        },
        ..RespConfig::default()
    };
    let server = open(&trio, config).await;
    for (bytes, says) in [
        (
            &b"*1\r\n$1000\r\n"[..],
            "the command is too large: it may have 100 bytes",
        ),
        (b"*6\r\n", "too many arguments: a command may have 5"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
    ] {
        let mut client = Client::new(&server).await;
        client.0.write_all(bytes).await.unwrap();
        let reported = format!("-ERR Protocol error: {says}\r\n");
        let mut got = vec![0; reported.len()];
        client.0.read_exact(&mut got).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&got), reported);
        client.is_closed().await;
    }
    until("their places are free", || server.port.connections() == 0).await;
    let mut open = Vec::new();
    for _ in 0..3 {
        let mut client = Client::new(&server).await;
        client.ask("PING", "+PONG").await;
        open.push(client);
    }
    let mut more = Client::new(&server).await;
    let reported = "-ERR max number of clients reached\r\n";
    let mut got = vec![0; reported.len()];
    more.0.read_exact(&mut got).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&got), reported);
    for client in &mut open {
        client.ask("PING", "+PONG").await;
    }
    server.port.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_not_writable_neither_appends_nor_trims() {
    let trio = SpreadCluster::new().await;
    let topic = trio.topic("t").await;
    trio.append(&topic, 0, &[1]).await;
    let roles = Roles {
        writable: false,
        ..Roles::ALL
    };
    let change = CatalogCommand::Member(MemberCommand::NodeRoles { node: NodeId(1), roles });
    trio.get(1).broker.catalog().propose(change).await.unwrap();
    let server = open(&trio, RespConfig::default()).await;
    let key = format!("{}/0", topic.full_name());
    for command in [format!("XADD {key} * a x"), format!("XTRIM {key} MAXLEN 0")] {
        let mut client = Client::new(&server).await;
        client.send(&command).await;
        let mut response = String::new();
        BufReader::new(client.0).read_line(&mut response).await.unwrap();
        assert!(response.starts_with("-READONLY"), "{command}: {response}");
    }
    Client::new(&server).await.ask(&format!("XLEN {key}"), ":1").await;
}
