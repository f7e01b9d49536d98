//! The settings of `ALTER STORE` that a single node has, too.

use harness::cluster::metadata;
use harness::process::{Process, run};
use harness::wire::Wire;
use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, ApiKey, CreateTopicsRequest, CreateTopicsResponse, TopicName,
};

#[test]
fn only_new_topics_without_a_setting_take_the_default_retention() {
    let mut node = Process::start(&["--kafka-plain-names", "--kafka-auto-create"]);
    metadata(&mut Wire::connect(node.kafka), "before");
    node.script("ALTER STORE DEFAULT RETAIN 7h");
    node.terminate();
    node.restart();
    let mut wire = Wire::connect(node.kafka);
    metadata(&mut wire, "used");
    let no_limit = CreatableTopicConfig::default()
        .with_name("retention.ms".into())
        .with_value(Some("-1".into()));
    let topic = CreatableTopic::default()
        .with_name(TopicName("unlimited".into()))
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(vec![no_limit]);
    let _: CreateTopicsResponse = wire.call(
        ApiKey::CreateTopics,
        7,
        &CreateTopicsRequest::default().with_topics(vec![topic]),
    );
    node.script(
        "USE main.main; DEFINE TOPIC own RETAIN 1h; DEFINE TOPIC compacted COMPACT;
         ALTER NAMESPACE main DEFAULT RETAIN 2h; DEFINE TOPIC of_namespace;
         ALTER NAMESPACE main DEFAULT RETAIN NONE; DEFINE TOPIC of_store;
         DEFINE TOPIC compacted_later; ALTER TOPIC compacted_later COMPACT; DEFINE TOPIC reset",
    );
    let topic = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name("reset".into());
    let reset = AlterConfigsRequest::default().with_resources(vec![topic]);
    let response: AlterConfigsResponse = wire.call(ApiKey::AlterConfigs, 2, &reset);
    assert_eq!(response.responses[0].error_code, 0);
    for (topic, expected) in [
        ("before", None),
        ("used", Some("7h")),
        ("unlimited", None),
        ("own", Some("1h")),
        ("compacted", None),
        ("compacted_later", None),
        ("reset", Some("7h")),
        ("of_namespace", Some("2h")),
        ("of_store", Some("7h")),
    ] {
        let info = node.script(&format!("INFO FOR TOPIC main.main.{topic}"));
        let retain = info.split_once("retain: ").map(|(_, rest)| &rest[..2]);
        assert_eq!(retain, expected, "{info}");
    }
}

#[test]
fn the_status_shows_a_held_version_after_a_restart() {
    let mut node = Process::start(&[]);
    node.script("ALTER STORE HOLD VERSION");
    node.terminate();
    node.restart();
    let status = || run(&["status", "--at", &format!("127.0.0.1:{}", node.http)], &node.data()).1;
    let version = format!("store version {}", storage::version::SUPPORTED_STORE_VERSION);
    assert!(status().contains(&format!("{version}, held\n")), "{}", status());
    node.script("ALTER STORE RELEASE VERSION");
    assert!(status().contains(&format!("{version}\n")), "{}", status());
}
