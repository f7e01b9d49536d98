//! What a node shows of connectors, and of records that have a schema.

use super::file::ConnectorFile;
use crate::support::http;
use base64::prelude::{BASE64_STANDARD, Engine};
use harness::install;
use harness::process::Process;
use harness::registry::RegistryServer;
use harness::wait::until_some;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

const PAYMENT: &str = r#"{"type": "record", "name": "Payment", "fields": [{"name": "cents", "type": "long"}]}"#;

/// A node with a registry, and the empty topic `payments`. Its schema has the id 1.
fn node(runtime: &Runtime) -> (Process, RegistryServer) {
    let registry = runtime.block_on(RegistryServer::start());
    registry.register("payments-value", "AVRO", PAYMENT, &[]);
    let node = Process::start(&["--kafka-database", "shop.orders", "--registry", &registry.url()]);
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; DEFINE TOPIC payments",
    );
    (node, registry)
}

fn info(node: &Process, subject: &str) -> Value {
    let url = format!("http://127.0.0.1:{}/script", node.http);
    let (_, body) = http::post(&url, &[], format!("INFO FOR {subject}")).expect("a response");
    serde_json::from_slice::<Value>(&body).expect("JSON")["results"][0]["value"].clone()
}

/// The status and the body of the response to `/decode`. `login` is a user's name and password.
fn request_decoding(node: &Process, login: &str, body: &Value) -> (u16, Value) {
    let url = format!("http://127.0.0.1:{}/decode", node.http);
    let basic = format!("Basic {}", BASE64_STANDARD.encode(login));
    let (status, body) = http::post(&url, &[("authorization", &basic)], body.to_string()).expect("a response");
    (status, serde_json::from_slice(&body).expect("JSON"))
}

/// Runs the connector `fraud` until the node knows it, and stops it. Then publishes a payment of 500 cents.
fn stop_a_connector(node: &Process, registry: &RegistryServer) {
    let connector = ConnectorFile::new(
        node,
        &format!(
            "group.id = \"fraud\"\n[source]\ntopics = [\"payments\"]\n[deliver]\nexec = [\"false\"]\n[registry]\n\
             url = \"{}\"\n\
             [produce]\nlisten = \"127.0.0.1:0\"\ntopics = [\"payments\"]\nvalue = \"registry\"",
            registry.url()
        ),
    );
    let running = connector.start("run", &[]);
    until_some("the node knows the connector", || {
        (info(node, "GROUPS")[0]["connector"] == true).then_some(())
    });
    running.interrupt();
    assert_eq!(running.end().status, Some(0));
    assert_eq!(group_problems(node), [""; 0], "no records are waiting");
    let published = connector.run("produce", &["--topic", "payments"], r#"{"value": {"cents": 500}}"#);
    assert_eq!(published.status, Some(0), "{}", published.errors);
}

fn group_problems(node: &Process) -> Vec<String> {
    let health = info(node, "HEALTH");
    let problems = health["problems"].as_array().expect("problems").iter();
    let of_group = problems.filter(|problem| problem["subject"] == "group fraud");
    of_group
        .map(|problem| problem["what"].as_str().expect("text").to_owned())
        .collect()
}

#[test]
fn health_names_a_stopped_connector_while_records_wait() {
    let runtime = Runtime::new().expect("a runtime");
    let (node, registry) = node(&runtime);
    stop_a_connector(&node, &registry);
    let problems = until_some("a problem", || {
        Some(group_problems(&node)).filter(|found| !found.is_empty())
    });
    assert_eq!(
        problems,
        ["the connector fraud has stopped, and 1 message is waiting for it"]
    );
}

#[test]
fn a_node_decodes_all_three_formats_for_the_readers_of_a_topic() {
    let runtime = Runtime::new().expect("a runtime");
    let (node, registry) = node(&runtime);
    registry.register(
        "payments-value",
        "PROTOBUF",
        "syntax = \"proto3\"; message M { int32 n = 1; }",
        &[],
    );
    registry.register("payments-key", "JSON", "{}", &[]);
    node.script("DEFINE USER owner ROLE owner PASSWORD 'correct horse'");
    for script in [
        "DEFINE USER other ROLE none PASSWORD 'correct horse'",
        "USE NAMESPACE shop DATABASE orders; DEFINE TOPIC others; GRANT read ON others TO other",
    ] {
        node.script_as("owner", "correct horse", script);
    }
    let decode = |user: &str| {
        let parts = json!([
            {"is_key": false, "bytes": "0000000001e807"},
            {"is_key": false, "bytes": "0000000002000807"},
            {"is_key": true, "bytes": "5b315d", "schema_header": "0000000003"},
            {"is_key": false, "bytes": "0000000009"},
        ]);
        let body = json!({"namespace": "shop", "database": "orders", "topic": "payments", "parts": parts});
        request_decoding(&node, &format!("{user}:correct horse"), &body)
    };
    let (_, response) = decode("owner");
    let parts = &response["parts"];
    assert_eq!(
        [0, 1, 2].map(|at| &parts[at]["json"]),
        [r#"{"cents":500}"#, r#"{"n":7}"#, "[1]"]
    );
    assert_eq!(parts[3]["error"], "schema 9: the registry does not know it");
    assert!(registry.requests()[0].contains("subject=payments-value"));
    assert_eq!(decode("other").0, 403);
    assert_eq!(decode("stranger").0, 401);
}

#[test]
fn consume_decodes_all_three_formats_on_request_and_commits_only_what_it_has_decoded() {
    let runtime = Runtime::new().expect("a runtime");
    let (node, registry) = node(&runtime);
    registry.register(
        "payments-value",
        "PROTOBUF",
        "syntax = \"proto3\"; message M { int32 n = 1; }",
        &[],
    );
    registry.register("payments-key", "JSON", "{}", &[]);
    let avro = ["{ key: 'k', value: 0x0000000001e807 }"; 1200].join(", ");
    node.script(&format!(
        "PRODUCE INTO shop.orders.payments [{avro}, {{ key: 'text', value: 'plain' }},
           {{ key: '[1,\\n2]', value: 0x0000000002000807,
              headers: [{{ key: '__key_schema_id', value: 0x0000000003 }}] }},
           {{ key: 0x0000000000000009, value: 0x0000000001e807 }}]"
    ));
    let consume = |flags: &str| {
        let line = format!("consume shop.orders.payments -e --at localhost:{} {flags}", node.http);
        harness::process::run(&Vec::from_iter(line.split(' ')), ".".as_ref())
    };
    let (status, output, errors) = consume("--decode -K | -g g");
    assert_eq!(
        output,
        "k|{\"cents\":500}\n".repeat(1200) + "text|plain\n[1, 2]|{\"n\":7}\n"
    );
    assert!(
        status == Some(1) && errors.contains("the key at offset 1202"),
        "{errors}"
    );
    let (status, output, errors) = consume("--decode=value --format json -g g");
    assert_eq!(status, Some(0), "{errors}");
    let last: Value = serde_json::from_str(output.lines().last().expect("a line")).expect("JSON");
    assert_eq!(
        (&last["offset"], &last["value"]),
        (&json!(1202), &json!({"cents": 500}))
    );
}

#[test]
fn a_team_gets_only_the_schemas_of_its_own_topics() {
    let runtime = Runtime::new().expect("a runtime");
    let (node, registry) = node(&runtime);
    let own = registry.register("shop.team.t-value", "AVRO", &PAYMENT.replace("cents", "mine"), &[]);
    // The team also has a topic with the name of the other team's.
    node.script(
        "USE NAMESPACE shop; DEFINE DATABASE team; DEFINE TOPIC shop.team.t; DEFINE TOPIC shop.team.payments; BEGIN;
         DEFINE USER owner ROLE owner PASSWORD 'p'; DEFINE USER team ON shop.team ROLE owner PASSWORD 'p'; COMMIT",
    );
    for topic in ["t", "payments"] {
        let parts = [own, 1, 9].map(|id| json!({"is_key": false, "bytes": format!("00{id:08x}e807")}));
        let body = json!({"namespace": "shop", "database": "team", "topic": topic, "parts": parts});
        let (_, response) = request_decoding(&node, "team:p", &body);
        let parts = &response["parts"];
        assert_eq!(parts[0]["json"], r#"{"mine":500}"#);
        for (at, id) in [(1, 1), (2, 9)] {
            assert_eq!(
                parts[at],
                json!({"error": format!("schema {id} is not registered for a topic of this user")})
            );
        }
    }
}

#[test]
#[ignore = "needs Node.js, Chromium"]
fn the_console_shows_typed_json_and_a_stopped_connector() {
    let runtime = Runtime::new().expect("a runtime");
    let (node, registry) = node(&runtime);
    stop_a_connector(&node, &registry);
    let mut checks = crate::operations::console::checks();
    install::run(
        checks
            .arg(format!("http://127.0.0.1:{}/", node.http))
            .env("CONSOLE_CONNECTOR", "1"),
    );
}
