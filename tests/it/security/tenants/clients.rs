//! `INFO FOR CLIENTS`, and its view in the console.

use super::{PASSWORD, SharedStore};
use crate::operations::console::PLAYWRIGHT;
use crate::security::authorization::calls::offset_commit;
use crate::support::requests;
use harness::cluster::Cluster;
use harness::http::http;
use harness::process::Process;
use harness::requests::{produce_request, text};
use harness::wait::until;
use harness::wire::Wire;
use harness::{install, paths};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ProduceResponse, RequestHeader};
use kafka_protocol::protocol::Encodable;
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn info(node: &Process, user: &str, clauses: &str) -> Value {
    let script = format!("INFO FOR CLIENTS {clauses}");
    let (status, body) = node.ask_for_json((user, PASSWORD), &script).unwrap();
    assert_eq!(status, 200, "{body}");
    serde_json::from_str::<Value>(&body).unwrap()["results"][0]["value"].take()
}

fn rows(info: &Value) -> &[Value] {
    info["clients"].as_array().unwrap()
}

/// The only row with these fields.
#[track_caller]
fn row(info: &Value, fields: Value) -> &Value {
    let wanted = fields.as_object().unwrap();
    let matches = |row: &&Value| wanted.iter().all(|(name, value)| row[name] == *value);
    let found: Vec<_> = rows(info).iter().filter(matches).collect();
    assert_eq!(found.len(), 1, "{fields} in {info}");
    found[0]
}

/// Sends version 3 of a request with a client id.
fn send_as(wire: &mut Wire, id: &str, key: ApiKey, request: &impl Encodable) {
    let header = RequestHeader::default()
        .with_request_api_key(key as i16)
        .with_request_api_version(3)
        .with_client_id(Some(text(id)));
    let mut frame = bytes::BytesMut::new();
    header.encode(&mut frame, key.request_header_version(3)).unwrap();
    request.encode(&mut frame, 3).unwrap();
    wire.frame(&frame);
}

fn greet_as(wire: &mut Wire, id: &str) {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("handmade"))
        .with_client_software_version(text("1.2"));
    send_as(wire, id, ApiKey::ApiVersions, &request);
    wire.next_frame().expect("a response");
}

/// Returns the error code.
fn write_as(wire: &mut Wire, id: &str, topic: &str) -> i16 {
    let request = produce_request(-1, topic, &[(0, requests::large(500_000))]);
    send_as(wire, id, ApiKey::Produce, &request);
    let response: ProduceResponse = wire.receive(ApiKey::Produce, 3, 0);
    response.responses[0].partition_responses[0].error_code
}

#[test]
fn clients_of_all_ports_are_listed_with_their_errors_and_throttling() {
    let store = SharedStore::start(&[]);
    let mut reader = store.user("ada", "ON shop.db ROLE editor");
    for topic in ["shop.db.t", "legacy.db.t", "shop.db.t", "legacy.db.t"] {
        let mut wire = store.wire("ada");
        greet_as(&mut wire, "it's me");
        write_as(&mut wire, "it's me", topic);
    }
    requests::fetch_one(&mut reader, "shop.db.t", 0);
    let mut redis = store.try_redis("ada").unwrap();
    for command in ["SETINFO LIB-VER 5", "SETINFO LIB-NAME py", "SETNAME worker"] {
        assert_eq!(redis.run(&format!("CLIENT {command}")), "+OK");
    }
    redis.run("NONSENSE");
    store.try_as("ada", "NONSENSE");

    let listed = info(&store.node, "root", "");
    let writer = row(&listed, json!({"client_id": "it's me", "user": "ada", "errors": 2}));
    assert_eq!(writer, &rows(&listed)[0]);
    assert_eq!(writer["address"], "127.0.0.1");
    assert_eq!(writer["library"], "handmade 1.2");
    assert_eq!(writer["last_error"], "TOPIC_AUTHORIZATION_FAILED");
    assert!((66_000..410_000).contains(&writer["received_per_second"].as_u64().unwrap()));
    assert!(row(&listed, json!({"client_id": "wire"}))["sent_per_second"].as_u64() > Some(16_000));
    let worker = row(&listed, json!({"protocol": "redis"}));
    assert_eq!(
        worker,
        row(&listed, json!({"client_id": "worker", "library": "py 5", "errors": 1}))
    );
    row(&listed, json!({"user": "ada", "last_error": "400 Bad Request"}));
    assert_eq!(listed["throttled"], 0);

    for client in [writer, worker] {
        store.own(&format!(
            "ALTER QUOTA FOR {} WRITE 10000",
            client["quota_for"].as_str().unwrap()
        ));
    }
    write_as(&mut store.wire("ada"), "it's me", "shop.db.t");
    let text = "x".repeat(11_000);
    store.try_as("ada", &format!("CREATE t = {{ v: '{text}' }}"));
    redis.run(&format!("XADD shop.db.t * v {text}"));
    let listed = info(&store.node, "root", "LIMIT 1");
    assert_eq!(listed["throttled"], 3);
    assert!(row(&listed, json!({}))["throttled_ms"].as_u64() > Some(40_000));
}

#[test]
fn a_tenant_sees_only_its_own_clients() {
    let store = SharedStore::start(&[]);
    let users = [
        ("a", "ON NAMESPACE shop ROLE viewer", "abcd"),
        ("b", "ON shop.db ROLE owner", "bc"),
        ("c", "ON shop.db ROLE none", "c"),
        ("d", "ON shop.other ROLE editor", "d"),
        ("e", "ROLE none", "e"),
    ];
    for (user, permissions, _) in users {
        greet_as(&mut store.user(user, permissions), "app");
    }
    for (user, _, expected) in users {
        let listed = info(&store.node, user, "");
        let mut seen: Vec<_> = rows(&listed).iter().map(|row| row["user"].as_str().unwrap()).collect();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.concat(), expected);
        assert_eq!(listed["omitted"], 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_flood_of_client_ids_takes_no_memory_and_hides_no_client() {
    let store = SharedStore::start(&[]);
    let mut flood = store.user("mallory", "ON shop.db ROLE editor");
    let mut quiet = store.user("ada", "ON legacy.db ROLE viewer");
    let padding = "x".repeat(10_000);
    let before = requests::memory_kib(&store.node);
    for round in 0..3 {
        greet_as(&mut quiet, "quiet");
        write_as(&mut flood, "busy", "shop.db.t");
        for number in 0..4200 {
            greet_as(&mut flood, &format!("{round}-{number}-{padding}"));
        }
    }
    assert!(requests::memory_kib(&store.node) < before + (25 << 10));
    let listed = info(&store.node, "root", "LIMIT 2");
    row(&listed, json!({"client_id": "busy"}));
    row(
        &listed,
        json!({"others": true, "user": "mallory", "address": "127.0.0.1"}),
    );
    assert!(listed["omitted"].as_u64().unwrap() < 4096);
    row(&info(&store.node, "ada", ""), json!({"client_id": "quiet"}));
}

#[test]
fn hostile_names_are_replaced_and_not_offered_for_a_quota() {
    let node = Process::start(&[]);
    let mut wire = Wire::connect(node.kafka);
    greet_as(&mut wire, "\u{1b}[2J\n\u{9b}\u{202e}é");
    greet_as(&mut wire, &"é".repeat(10_000));
    let request = "GET /metrics HTTP/1.0\r\nHost: localhost\r\nUser-Agent: a\u{9b}b\r\n\r\n";
    http(node.http, request).unwrap();
    let listed = info(&node, "", "");
    for id in ["?[2J???é".to_owned(), "é".repeat(127) + "?"] {
        let id = id.replace('?', "\u{fffd}");
        row(&listed, json!({"client_id": id, "quota_for": "USER ANONYMOUS"}));
    }
    row(&listed, json!({"library": "a\u{fffd}b"}));
}

#[test]
fn a_client_behind_a_balancer_has_its_own_address() {
    let node = Process::start(&["--proxy-protocol-from", "127.0.0.2"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let requests = [
        (node.kafka, "kafka", "\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0"),
        (node.resp, "redis", "*1\r\n$4\r\nPING\r\n"),
        (node.http, "http", "GET /nothing HTTP/1.0\r\n\r\n"),
    ];
    for (port, protocol, request) in requests {
        runtime.block_on(async {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
            let mut stream = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
            let proxied = format!("PROXY TCP4 203.0.113.7 127.0.0.1 4000 {port}\r\n{request}");
            stream.write_all(proxied.as_bytes()).await.unwrap();
            stream.read_u8().await.unwrap();
        });
        row(
            &info(&node, "", ""),
            json!({"protocol": protocol, "address": "203.0.113.7"}),
        );
    }
}

#[test]
#[ignore = "slow"]
fn forwarded_requests_count_once_and_silent_members_are_named() {
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    // A new cluster still balances its leaders, and refuses a write that meets a transfer.
    let mut refusals = [0; 3];
    for (number, node) in cluster.nodes.iter().enumerate() {
        let mut wire = Wire::connect(node.kafka);
        until("the member commits", || {
            offset_commit(&mut wire, "g", "shop.orders.t") == 0
        });
        until("the member takes a write", || {
            let error = write_as(&mut wire, &format!("at-{number}"), "shop.orders.t");
            refusals[number] += u64::from(error != 0);
            error == 0
        });
    }
    let listed = info(&cluster.nodes[0], "", "");
    assert_eq!(listed["missing"], json!([]));
    for (number, refusals) in refusals.into_iter().enumerate() {
        let writer = row(&listed, json!({"client_id": format!("at-{number}")}));
        assert_eq!(writer["member"], format!("m{number}"));
        assert_eq!(writer["errors"], refusals, "{writer}");
    }

    cluster.nodes[1].freeze();
    cluster.nodes[2].kill();
    let listed = info(&cluster.nodes[0], "", "");
    row(&listed, json!({"client_id": "at-0"}));
    assert_eq!(listed["missing"][0]["member"], "m1");
    assert_eq!(listed["missing"][1]["member"], "m2");
}

#[test]
#[ignore = "needs Node.js, Chromium"]
fn the_console_finds_a_flooding_client_and_sets_its_quota() {
    let id = "<img src=x onerror=alert(1)>'; DROP TOPIC t; --\\";
    let modules = install::npm_package(PLAYWRIGHT).join("node_modules");
    let mut cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    cluster.nodes[2].terminate();
    let mut browser = Command::new("node");
    browser
        .env("NODE_PATH", modules)
        .arg(paths::root().join("tests/console/clients.mjs"))
        .arg(format!("http://127.0.0.1:{}/", cluster.nodes[0].http))
        .arg(id);
    let browser = std::thread::spawn(move || install::run(&mut browser));
    let mut wire = Wire::connect(cluster.nodes[1].kafka);
    while !browser.is_finished() {
        write_as(&mut wire, id, "shop.orders.t");
        std::thread::sleep(Duration::from_millis(200));
    }
    browser.join().unwrap();
}
