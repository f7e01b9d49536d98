//! Publishing over HTTP and from standard input.

use super::file::{ConnectorFile, read};
use super::poison::framed;
use crate::support::http;
use harness::daemon::free_port;
use harness::process::Process;
use harness::registry::{Fault, RegistryServer};
use harness::wait::until_some;
use std::io::{BufRead, BufReader, Write};

const TOKEN: &str = "a token of the test";

/// An HTTP client that publishes through a connector.
struct Client {
    _file: ConnectorFile,
    address: String,
}

impl Client {
    /// Starts a connector that only publishes, and waits until it responds.
    fn start(node: &Process, kafka: &str) -> (Self, super::file::Running) {
        let port = free_port();
        let settings = format!(
            "{kafka}\n[produce]\nlisten = \"127.0.0.1:{port}\"\ntopics = [\"payments\", \"missing\"]\n\
             token = {{ file = \"token\" }}\n"
        );
        let connector = ConnectorFile::new(node, &settings);
        std::fs::write(connector.dir.path().join("token"), format!("{TOKEN}\n")).expect("a file");
        let running = connector.start("run", &[]);
        let client = Self {
            _file: connector,
            address: format!("http://127.0.0.1:{port}/topics"),
        };
        until_some("the endpoint responds", || http::post(&client.address, &[], "").ok());
        (client, running)
    }

    fn post(&self, topic: &str, headers: &[(&str, &str)], body: &str) -> (u16, String) {
        let bearer = format!("Bearer {TOKEN}");
        let headers = [&[("authorization", bearer.as_str())], headers].concat();
        let response = http::post(&format!("{}/{topic}", self.address), &headers, body.to_owned());
        let (status, body) = response.expect("a response");
        (status, String::from_utf8(body.into()).expect("text"))
    }
}

const JSON: (&str, &str) = ("content-type", "application/json");
const LINES: (&str, &str) = ("content-type", "application/x-ndjson");

fn node() -> Process {
    let node = Process::with_database();
    node.script("USE NAMESPACE shop DATABASE orders; DEFINE TOPIC payments PARTITIONS 3 BY customer");
    node
}

#[test]
fn a_key_goes_to_the_partition_that_java_clients_choose() {
    let node = node();
    let connector = ConnectorFile::new(&node, "[produce]\ntopics = [\"payments\"]");
    // The murmur2 hashes that Kafka's own tests expect.
    let hashes = [
        ("21", -973_932_308),
        ("foobar", -790_332_482),
        ("a-little-bit-long-string", -985_981_536),
        ("abc", 479_470_107),
    ];
    for (key, hash) in hashes {
        let response = connector
            .run(
                "produce",
                &["--topic", "payments"],
                &format!("{{\"key\": \"{key}\", \"value\": 1}}\n"),
            )
            .out;
        assert!(
            response.contains(&format!("\"partition\":{}", (hash & i32::MAX) % 3)),
            "{key}: {response}"
        );
    }
}

#[test]
fn records_and_events_are_published_over_http() {
    let node = node();
    let (client, running) = Client::start(&node, "");
    let record = r#"{"key":"a","value":{"amount":12.30},"headers":[["trace","x"]],"partition":1}"#;
    assert_eq!(
        client.post("payments", &[JSON], record),
        (200, "{\"topic\":\"payments\",\"partition\":1,\"offset\":0}\n".into())
    );
    let event = r#"{"specversion":"1.0","id":"1","source":"s","type":"t","partitionkey":"b","data":1}"#;
    let structured = ("content-type", "application/cloudevents+json");
    assert_eq!(client.post("payments", &[structured], event).0, 200);
    let binary = [
        ("ce-specversion", "1.0"),
        ("ce-id", "2"),
        ("ce-source", "s"),
        ("ce-type", "t"),
        ("ce-partitionkey", "c"),
        JSON,
    ];
    assert_eq!(client.post("payments", &binary, "[1]").0, 200);

    let mut stored = read(&node, "payments");
    stored.sort_by(|a, b| a.key.cmp(&b.key));
    let found: Vec<_> = stored.iter().map(|r| (r.key.as_deref(), r.value.as_deref())).collect();
    assert_eq!(
        found,
        [
            (Some("a"), Some(r#"{"amount":12.30}"#)),
            (Some("b"), Some(event)),
            (Some("c"), Some("[1]"))
        ]
    );
    assert_eq!(stored[0].partition, 1);
    assert_eq!(stored[0].headers, [("trace".into(), Some("x".into()))]);
    assert!(stored[2].headers.contains(&("ce_id".into(), Some("2".into()))));

    running.interrupt();
    assert_eq!(running.end().status, Some(0));
}

#[test]
fn each_refusal_has_its_status() {
    let node = node();
    let (client, _running) = Client::start(&node, "");
    let record = r#"{"value":1}"#;
    let post = |topic, kind, body: &str| client.post(topic, &[kind], body).0;
    assert_eq!(post("payments", JSON, "{"), 400);
    assert_eq!(post("others", JSON, record), 403);
    assert_eq!(post("missing", JSON, record), 404);
    let large = format!("{{\"value\":\"{}\"}}", "x".repeat(8 << 20));
    assert_eq!(post("payments", JSON, &large), 413);
    assert_eq!(post("payments", ("content-type", "text/plain"), record), 415);
    assert_eq!(post("payments", JSON, r#"{"value":1,"partition":3}"#), 422);
    let nested = format!("{{\"value\":{}{}}}", "[".repeat(200), "]".repeat(200));
    assert_eq!(post("payments", JSON, &nested), 422);

    let address = format!("{}/payments", client.address);
    assert_eq!(http::post(&address, &[JSON], record).expect("a response").0, 401);
    assert_eq!(read(&node, "payments").len(), 0);
}

#[test]
fn a_stream_gets_a_response_for_each_record_in_order() {
    const RECORDS: usize = 20_000;
    let node = node();
    let (client, _running) = Client::start(&node, "");
    let mut body: String = (0..RECORDS)
        .map(|i| format!("{{\"key\":\"k\",\"value\":{i}}}\n"))
        .collect();
    body.push_str("{\"value\":1,\"partition\":7}\n{\"key\":\"k\",\"value\":\"last\"}");
    let (status, responses) = client.post("payments", &[LINES], &body);
    let responses: Vec<serde_json::Value> = responses
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    assert_eq!((status, responses.len()), (200, RECORDS + 2));
    for (i, response) in responses[..RECORDS].iter().enumerate() {
        assert_eq!(response["offset"], i, "{response}");
    }
    assert_eq!(responses[RECORDS]["status"], 422);
    assert_eq!(responses[RECORDS]["line"], RECORDS + 1);
    assert_eq!(responses[RECORDS + 1]["offset"], RECORDS);
    let stored = read(&node, "payments");
    assert_eq!(stored[RECORDS - 1].value, Some((RECORDS - 1).to_string()));
}

/// Whether all threads of a process are stopped. That takes a moment after the signal.
fn is_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("a process");
    threads.flatten().all(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        status.contains("State:\tT")
    })
}

/// 503 means that the record was not written, 504 that it may have been.
#[test]
#[ignore = "slow"]
fn unknown_outcomes_are_distinguished_from_failures() {
    let mut node = node();
    let (client, _running) = Client::start(&node, "message.timeout.ms = 3000");
    let record = r#"{"key":"k","value":1}"#;
    let named = [JSON, ("idempotency-key", "1")];
    let stored = client.post("payments", &named, record);
    assert_eq!(stored.0, 200);
    assert_eq!(client.post("payments", &named, record), stored);
    // The node's kernel accepts the request, but the node does not respond.
    node.signal(libc::SIGSTOP);
    until_some("the node stands still", || is_stopped(node.pid()).then_some(()));
    let (status, response) = client.post("payments", &[JSON], record);
    node.signal(libc::SIGCONT);
    assert_eq!(status, 504, "{response}");

    until_some("the node responds again", || {
        (client.post("payments", &[JSON], record).0 == 200).then_some(())
    });
    node.kill();
    // The first request may be sent before the client notices.
    client.post("payments", &[JSON], record);
    let (status, response) = client.post("payments", &[JSON], record);
    assert_eq!(status, 503, "{response}");
}

#[test]
fn standard_input_is_published_line_by_line() {
    let node = node();
    let connector = ConnectorFile::new(&node, "[produce]\ntopics = [\"payments\"]\n");
    let input = "{\"key\":\"k\",\"value\":1}\n\nnonsense\n{\"key\":\"k\",\"value\":null}\n";
    let output = connector.run("produce", &["--topic", "payments"], input);
    let lines: Vec<&str> = output.out.lines().collect();
    assert_eq!((output.status, lines.len()), (Some(1), 3), "{}", output.errors);
    assert!(lines[1].contains("\"line\":3,\"status\":400"), "{}", lines[1]);
    assert!(output.errors.contains("2 records published to payments, 1 failed"));

    let output = connector.run("produce", &["--topic", "payments", "--quiet"], "{\"value\":2}");
    assert_eq!((output.status, output.out.as_str()), (Some(0), ""), "{}", output.errors);
    let values: Vec<_> = read(&node, "payments").into_iter().map(|r| r.value).collect();
    assert_eq!(values.len(), 3);
    assert!(values.contains(&None));
}

#[test]
fn an_interrupted_input_ends_after_its_last_whole_line() {
    let node = node();
    let connector = ConnectorFile::new(&node, "[produce]\ntopics = [\"payments\"]\n");
    let mut running = connector.start("produce", &["--topic", "payments"]);
    let mut input = running.child.stdin.take().expect("a pipe");
    input.write_all(b"{\"value\":1}\n{\"val").expect("it reads");
    // After the response to the first record, the connector reads the second one.
    let mut responses = BufReader::new(running.child.stdout.take().expect("a pipe"));
    let mut response = String::new();
    responses.read_line(&mut response).expect("a response");
    assert!(response.contains("\"offset\":0"), "{response}");
    running.interrupt();
    let status = running.child.wait().expect("an end");
    assert_eq!(status.code(), Some(130));
    response.clear();
    responses.read_line(&mut response).expect("the end");
    assert_eq!(response, "");
    drop(input);
}

#[test]
fn records_are_encoded_by_the_latest_schemas_of_their_topic() {
    let node = node();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    let key = registry.register("payments-key", "AVRO", "\"long\"", &[]);
    registry.register("payments-value", "AVRO", "\"long\"", &[]);
    let value = registry.register("payments-value", "AVRO", "\"string\"", &[]);
    let settings = "[produce]\ntopics = [\"payments\"]\nkey = \"registry\"\nvalue = \"registry\"";
    let connector = ConnectorFile::new(&node, &format!("{settings}\n[registry]\nurl = \"{}\"", registry.url()));
    let publish = |input| connector.run("produce", &["--topic", "payments", "--quiet"], input).out;
    let responses =
        publish("{\"key\": 1, \"value\": \"a\"}\n{\"key\": 1, \"value\": 2}\n{\"key\": 1, \"value\": null}");
    assert!(
        responses.starts_with("{\"line\":2,\"status\":422") && responses.lines().count() == 1,
        "{responses}"
    );
    registry.fail(Some(Fault::Status(500)));
    assert!(publish("{\"value\": \"a\"}").contains("\"status\":503"));

    let text = |id, payload| String::from_utf8(framed(id, payload)).ok();
    let stored: Vec<_> = read(&node, "payments").into_iter().map(|r| (r.key, r.value)).collect();
    assert_eq!(
        stored,
        [(text(key, b"\x02"), text(value, b"\x02a")), (text(key, b"\x02"), None)]
    );
}

#[test]
fn a_topic_with_a_small_size_limit_gets_all_records_in_order() {
    let node = node();
    let connector = ConnectorFile::new(&node, "[produce]\ntopics = [\"payments\"]\n");
    for (limit, count) in [(65_536, 3000), (4000, 100)] {
        let topic = format!("small{limit}");
        node.script(&format!(
            "USE NAMESPACE shop DATABASE orders; DEFINE TOPIC {topic} MAX BYTES {limit}"
        ));
        let noise = || String::from_iter((0..32).map(|_| format!("{:032x}", rand::random::<u128>())));
        let values = Vec::from_iter((0..count).map(|_| format!("\"{}\"", noise())));
        let input = String::from_iter(
            values
                .iter()
                .map(|value| format!("{{\"key\":\"k\",\"value\":{value}}}\n")),
        );
        let output = connector.run("produce", &["--topic", &topic, "--quiet"], &input);
        assert_eq!(output.status, Some(0), "{}", output.errors);
        assert!(
            read(&node, &topic)
                .into_iter()
                .filter_map(|record| record.value)
                .eq(values)
        );
    }
}

#[test]
fn a_stream_with_an_idempotency_key_is_refused() {
    let node = node();
    let (client, _running) = Client::start(&node, "");
    let (status, response) = client.post("payments", &[LINES, ("idempotency-key", "1")], "{\"value\":1}\n");
    assert!(status == 400 && response.contains("Idempotency-Key"), "{response}");
    assert_eq!(read(&node, "payments").len(), 0);
}

#[test]
fn a_new_encoding_removes_the_headers_that_described_the_old_one() {
    let node = node();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let registry = runtime.block_on(RegistryServer::start());
    registry.register("payments-value", "AVRO", "\"long\"", &[]);
    let settings = format!(
        "[produce]\ntopics = [\"payments\"]\nvalue = \"registry\"\n[registry]\nurl = \"{}\"",
        registry.url()
    );
    let headers = r#""key":"k","headers":[["__key_schema_id","k"],["__value_schema_id","v"],["own","x"]]"#;
    let input = format!("{{{headers},\"value\":1}}\n{{{headers},\"value_base64\":\"Ag==\"}}");
    let output = ConnectorFile::new(&node, &settings).run("produce", &["--topic", "payments"], &input);
    assert_eq!(output.status, Some(0), "{}", output.out);
    let names = |record: super::file::Read| Vec::from_iter(record.headers.into_iter().map(|(name, _)| name)).join(" ");
    assert_eq!(
        Vec::from_iter(read(&node, "payments").into_iter().map(names)),
        ["__key_schema_id own", "__key_schema_id __value_schema_id own"]
    );
}
