//! One name means one topic or group, on every port.

use super::share_worker::ShareWorker;
use super::*;
use harness::wait::until_some;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message};
use std::time::Duration;

const QUICKSTART: &[&str] = &["--kafka-plain-names", "--kafka-auto-create"];
const TOPIC: &str = "shop.db.t";
const TOPIC_FORBIDDEN: i16 = 29;
const GROUP_FORBIDDEN: i16 = 30;

/// Asks for a topic like a producer, and returns the error code.
fn first_use(wire: &mut Wire, name: &str) -> i16 {
    let asked = metadata_request::MetadataRequestTopic::default().with_name(Some(topic(name)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![asked]))
        .with_allow_auto_topic_creation(true);
    let response: MetadataResponse = wire.call(ApiKey::Metadata, 12, &request);
    response.topics[0].error_code
}

fn listed_topics(wire: &mut Wire) -> Vec<String> {
    let all: MetadataResponse = wire.call(ApiKey::Metadata, 12, &MetadataRequest::default().with_topics(None));
    let names = all.topics.into_iter().filter_map(|topic| topic.name);
    names.map(|name| name.to_string()).collect()
}

#[test]
fn a_stock_client_reaches_a_declared_topic_by_its_full_name_with_and_without_plain_names() {
    for arguments in [QUICKSTART, &[]] {
        let store = SharedStore::start(arguments);
        for (user, scope) in [
            ("wide", ""),
            ("department", "ON NAMESPACE shop"),
            ("team", "ON shop.db"),
        ] {
            store.user(user, &format!("{scope} ROLE editor"));
            let mut config = ClientConfig::new();
            config
                .set("bootstrap.servers", store.node.bootstrap())
                .set("security.protocol", "SASL_PLAINTEXT")
                .set("sasl.mechanism", "PLAIN")
                .set("sasl.username", user)
                .set("sasl.password", PASSWORD);
            let producer: BaseProducer = config.create().unwrap();
            producer.send(BaseRecord::<(), _>::to(TOPIC).payload(user)).unwrap();
            producer.flush(harness::wait::TIMEOUT).unwrap();
            let found = store.own(&format!("READ FROM {TOPIC} WHERE VALUE CONTAINS '{user}'"));
            assert!(found.contains("position"), "{user}: {found}");

            config.set("group.id", user).set("auto.offset.reset", "earliest");
            let consumer: BaseConsumer = config.create().unwrap();
            consumer.subscribe(&[TOPIC]).unwrap();
            let message = until_some("a record arrives", || consumer.poll(Duration::from_millis(50))).unwrap();
            assert_eq!((message.topic(), message.offset()), (TOPIC, 0));
            consumer.commit_message(&message, CommitMode::Sync).unwrap();
            assert_eq!(committed_topics(&mut store.wire(user), user).len(), 1);
        }
        assert!(store.own("INFO FOR STORE").contains("namespaces: ['legacy', 'shop']"));
    }
}

#[test]
fn lists_have_a_topic_of_another_database_only_where_a_grant_names_it() {
    let store = SharedStore::start(PLAIN);
    let mut app = store.user("app", "ROLE none");
    assert_eq!(fetch(&mut app, TOPIC), TOPIC_FORBIDDEN);
    store.own("GRANT read ON shop.db.t TO app; GRANT read ON GROUP 'g' TO app");
    assert_eq!([fetch(&mut app, TOPIC), offset_commit(&mut app, "g", TOPIC)], [0, 0]);
    assert_eq!(committed_topics(&mut app, "g"), [TOPIC]);
    assert_eq!(listed_topics(&mut app), [TOPIC]);

    let mut root = store.wire("root");
    assert_eq!(fetch(&mut root, TOPIC), 0);
    assert_eq!(listed_topics(&mut root), [""; 0]);
}

#[test]
fn declaring_the_default_database_moves_no_group() {
    let mut store = SharedStore::start(PLAIN);
    let mut root = store.wire("root");
    assert_eq!(offset_commit(&mut root, "g", TOPIC), 0);
    assert_eq!(create_topic(&mut root, "plain"), 0);
    assert_eq!(committed_topics(&mut root, "g"), [TOPIC]);
    until("the group commits", || offset_commit(&mut root, "g", "plain") == 0);
    store.node.terminate();
    store.node.restart();
    assert_eq!(committed_topics(&mut store.wire("root"), "g"), ["plain", TOPIC]);
}

#[test]
fn nothing_creates_a_topic_that_would_hide_another() {
    let store = SharedStore::start(QUICKSTART);
    store.user("blind", "ROLE none");
    store.own("DEFINE TOPIC plain; GRANT all ON PREFIX '' IN main.main TO blind");
    let mut blind = store.wire("blind");
    assert_eq!(create_topic(&mut blind, TOPIC), 17);
    assert_eq!(first_use(&mut blind, TOPIC), TOPIC_FORBIDDEN);
    let reply = store.try_redis("blind").unwrap().run("XADD shop.db.t * a 1");
    assert!(reply.contains("full name of another topic"), "{reply}");
    for name in ["main.main.`shop.db.t`", "shop.other.`shop.db.t`"] {
        assert_eq!(store.try_as("root", &format!("DEFINE TOPIC {name}")).0, 400, "{name}");
    }
    assert_eq!(listed_topics(&mut blind), ["plain"]);

    // A team learns nothing of another team's topics, so it may use any name.
    let mut team = store.user("team", "ON legacy.db ROLE editor");
    assert_eq!(create_topic(&mut team, TOPIC), 0);
    until("the topic takes records", || produce(&mut team, TOPIC) == 0);
    assert_eq!(store.own("READ FROM shop.db.t"), "");
}

#[test]
fn a_later_namespace_or_topic_takes_no_plain_name_away() {
    let node = Process::start(QUICKSTART);
    let mut redis = RespWire::connect(node.resp);
    redis.run("XADD eu.orders.v1 * a 1");
    for script in [
        "DEFINE NAMESPACE eu",
        "USE NAMESPACE eu; DEFINE DATABASE orders",
        "USE eu.orders; DEFINE TOPIC v1",
    ] {
        node.script(script);
        assert_eq!(redis.run("XLEN eu.orders.v1"), ":1", "{script}");
        let end = crate::support::requests::list_offset(&mut Wire::connect(node.kafka), "eu.orders.v1", -1);
        assert_eq!((end.0, end.1), (0, 1), "{script}");
    }
    let health = node.script("INFO FOR HEALTH");
    assert!(
        health.contains("name_ambiguous") && health.contains("main.main.eu.orders.v1"),
        "{health}"
    );
}

#[test]
fn a_consumer_that_gets_a_user_is_refused_until_its_offsets_are_copied() {
    let node = Process::start(&[]);
    node.script(
        "DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE db; USE shop.db; DEFINE TOPIC t; DEFINE TOPIC u",
    );
    assert_eq!(offset_commit(&mut Wire::connect(node.kafka), "billing", TOPIC), 0);
    assert_eq!(offset_commit(&mut Wire::connect(node.kafka), "wide", "shop.db.u"), 0);
    ShareWorker::join(Wire::connect(node.kafka), &[TOPIC]);
    node.script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
    let store = SharedStore { node };
    let mut app = store.user("app", "ON shop.db ROLE editor");
    assert_eq!(offset_fetch(&mut app, "billing", TOPIC), GROUP_FORBIDDEN);
    let remedy = "COPY GROUP '@:billing' TO '@shop.db:billing'";
    store.node.until_logged(remedy);
    let (status, response) = store.try_as("app", "READ FROM t FOR CONSUMER 'kafka:billing'");
    assert!(status == 400 && response.contains(remedy), "{response}");
    let share = ShareGroupHeartbeatRequest::default()
        .with_group_id(group("g"))
        .with_member_id(text("m"))
        .with_subscribed_topic_names(Some(vec![topic(TOPIC)]));
    let response: ShareGroupHeartbeatResponse = app.call(ApiKey::ShareGroupHeartbeat, 1, &share);
    assert_eq!(response.error_code, GROUP_FORBIDDEN);
    assert_eq!(offset_fetch(&mut app, "new", TOPIC), 0);

    store.own(remedy);
    assert_eq!(offset_fetch(&mut app, "billing", TOPIC), 0);
    assert_eq!(committed_topics(&mut app, "billing"), [TOPIC]);

    // A group that has begun is not stopped by what the old group has in another topic.
    assert_eq!(offset_fetch(&mut app, "wide", TOPIC), GROUP_FORBIDDEN);
    store.own("RESET NEW GROUP '@shop.db:wide' ON shop.db.t TO LATEST");
    assert_eq!(offset_fetch(&mut app, "wide", "shop.db.u"), 0);
}

#[test]
fn a_teams_group_gets_no_offset_in_another_database() {
    const GROUP: &str = "@shop.db:g";
    let store = SharedStore::start(&[]);
    let mut team = store.user("team", "ON shop.db ROLE editor");
    assert_eq!(offset_commit(&mut team, "g", TOPIC), 0);
    assert_eq!(
        offset_commit(&mut store.wire("root"), GROUP, "legacy.db.t"),
        TOPIC_FORBIDDEN
    );
    for script in [
        format!("READ FROM legacy.db.t FOR CONSUMER 'kafka:{GROUP}'"),
        format!("COMMIT GROUP '{GROUP}' ON legacy.db.t OFFSETS [[0, NONE, 0]]"),
        format!("RESET GROUP '{GROUP}' ON legacy.db.t TO LATEST"),
    ] {
        assert_eq!(store.try_as("root", &script).0, 400, "{script}");
    }
    assert_eq!(delete_group(&mut team, "g"), 0);
}

#[test]
fn a_group_that_plain_names_have_moved_is_refused_until_its_offsets_are_copied() {
    let mut store = SharedStore::start(&[]);
    assert_eq!(offset_commit(&mut store.wire("root"), "g", TOPIC), 0);
    store.node.terminate();
    store.node.add_argument("--kafka-plain-names");
    store.node.restart();
    store.own("DEFINE TOPIC plain");
    let mut root = store.wire("root");
    until("the consumer is refused", || {
        offset_fetch(&mut root, "g", TOPIC) == GROUP_FORBIDDEN
    });
    store.own("COPY GROUP '@:g' TO '@main.main:g'");
    assert_eq!(committed_topics(&mut root, "g"), [TOPIC]);
}

#[test]
fn a_first_use_creates_no_plain_topic_under_a_name_in_an_existing_database() {
    let store = SharedStore::start(QUICKSTART);
    let mut root = store.wire("root");
    assert_eq!(first_use(&mut root, "shop.db.late"), 3);
    store.own("DEFINE TOPIC shop.db.late");
    until("the topic takes records", || produce(&mut root, "shop.db.late") == 0);
    store.try_redis("root").unwrap().run("XADD shop.db.stream * a 1");
    for name in ["shop.db.late", "shop.db.stream"] {
        assert!(
            store.own(&format!("READ FROM {name}")).contains("position: 1"),
            "{name}"
        );
    }
}

#[test]
fn a_plain_topic_outside_a_users_scope_hides_nothing_from_that_user() {
    let store = SharedStore::start(PLAIN);
    store.own("DEFINE TOPIC `shop.db.p`; DEFINE TOPIC shop.db.p");
    assert_eq!(
        fetch(
            &mut store.user("department", "ON NAMESPACE shop ROLE viewer"),
            "shop.db.p"
        ),
        0
    );
}
