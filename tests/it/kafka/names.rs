//! Names with hyphens, on every port and with stock clients.

use crate::clients::authentication::{PASSWORD, check, python, step};
use crate::resp::python::Python;
use futures::executor::block_on;
use harness::process::Process;
use harness::wait::TIMEOUT;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use serde_json::json;

/// Created with Kafka's CreateTopics, by its bare name.
const CREATED: &str = "payment-events";
/// Declared with TessariQL, by its full name.
const DEFINED: &str = "my-shop.2026-archive.payment-events";
const SERVICE: &str = "payment.service";

/// Creates the topic and reads its configuration, like Kafka's tools.
fn create(node: &Process) {
    let admin: AdminClient<DefaultClientContext> = ClientConfig::new()
        .set("bootstrap.servers", node.bootstrap())
        .create()
        .expect("an admin client");
    let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
    let topic = NewTopic::new(CREATED, 1, TopicReplication::Fixed(1));
    let created = block_on(admin.create_topics(&[topic], &options)).expect("a response");
    assert_eq!(created, [Ok(CREATED.to_owned())]);
    let described = block_on(admin.describe_configs(&[ResourceSpecifier::Topic(CREATED)], &options));
    let described = described.expect("a response").remove(0).expect("the topic's settings");
    assert!(described.get("retention.ms").is_some());
}

#[test]
#[ignore = "needs Python"]
fn payment_events_is_a_topic_on_every_port() {
    let node = Process::start(&["--kafka-database", "my-shop.orders-eu"]);
    node.script(
        "DEFINE NAMESPACE `my-shop`; USE NAMESPACE `my-shop`; DEFINE DATABASE `orders-eu`; \
         DEFINE DATABASE `2026-archive`;
         DEFINE TOPIC `my-shop`.`2026-archive`.`payment-events`;",
    );
    create(&node);

    node.script(&format!("DEFINE USER `store-owner` ROLE owner PASSWORD '{PASSWORD}'"));
    let script = |script: &str| node.script_as("store-owner", PASSWORD, script);
    script(&format!(
        "USE NAMESPACE `my-shop` DATABASE `orders-eu`;
         DEFINE USER `{SERVICE}` ROLE viewer PASSWORD '{PASSWORD}';
         GRANT read, write ON `payment-events` TO `{SERVICE}`;
         GRANT read, write ON `my-shop`.`2026-archive`.`payment-events` TO `{SERVICE}`;"
    ));
    assert!(script("INFO FOR USERS").contains(
        "{ grants: { '`my-shop`.`2026-archive`.`payment-events`': ['read', 'write'], \
         '`my-shop`.`orders-eu`.`payment-events`': ['read', 'write'] }, name: 'payment.service', role: 'viewer' }"
    ));
    script(&format!("GRANT read ON GROUP 'payment-group' TO `{SERVICE}`"));

    for client in ["confluent-kafka", "kafka-python", "aiokafka"] {
        let steps = [CREATED, DEFINED].map(|topic| {
            [
                step("produce", SERVICE, topic, "", "ok"),
                step("consume", SERVICE, topic, "payment-group", "ok value"),
            ]
        });
        check(&mut python(&node, client), steps.as_flattened());
    }

    let mut redis = Python::start(&node, None);
    let authenticated = redis.connect("r", json!({"username": SERVICE, "password": PASSWORD}));
    assert_eq!(authenticated, json!({"ok": true}));
    for topic in [CREATED, DEFINED] {
        let id = redis.ok("r", "xadd", json!([topic, {"total": "1"}]));
        assert_eq!(
            redis.ok("r", "xrange", json!([topic, id, "+"])),
            json!([[id, {"total": "1"}]])
        );
    }

    // The records of Kafka and Redis clients, and the group's offset.
    let service = |script: &str| node.script_as(SERVICE, PASSWORD, script);
    for topic in [
        "`my-shop`.`orders-eu`.`payment-events`",
        "`my-shop`.`2026-archive`.`payment-events`",
    ] {
        let read = service(&format!("READ FROM {topic}"));
        assert_eq!(read.matches("value: 0x76616c7565").count(), 3, "{read}");
        assert!(read.contains("value: { total: '1' }"), "{read}");
        let info = service(&format!("INFO FOR TOPIC {topic}"));
        assert!(
            info.contains("'kafka:payment-group': { lag: 1, position: 3 }"),
            "{info}"
        );
        assert!(info.contains("name: 'payment-events'"), "{info}");
    }
    assert_eq!(
        script("USE NAMESPACE `my-shop` DATABASE `2026-archive`; INFO FOR DATABASE"),
        "{ name: '2026-archive', namespace: 'my-shop', topics: ['payment-events'] }\n"
    );
}

/// Most clients show their users only INVALID_TOPIC_EXCEPTION, so the log explains the fix.
#[test]
fn the_log_says_once_how_to_allow_short_names() {
    let mut node = Process::start(&[]);
    let admin: AdminClient<DefaultClientContext> = ClientConfig::new()
        .set("bootstrap.servers", node.bootstrap())
        .create()
        .expect("an admin client");
    for name in [CREATED, "my-shop.payment-events"] {
        let topic = NewTopic::new(name, 1, TopicReplication::Fixed(1));
        let created = block_on(admin.create_topics(&[topic], &AdminOptions::new())).expect("a response");
        let refused = (name.to_owned(), rdkafka::types::RDKafkaErrorCode::InvalidTopic);
        assert_eq!(created, [Err(refused)]);
    }
    node.terminate();
    let log = node.until_logged("invalid topic name");
    let reported: Vec<&str> = log.lines().filter(|line| line.contains("invalid topic name")).collect();
    let [reported] = reported[..] else { panic!("{log}") };
    for part in ["payment-events", "<namespace>.<database>.<topic>", "--kafka-database"] {
        assert!(reported.contains(part), "{reported}");
    }
}
