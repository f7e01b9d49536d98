//! `--kafka-plain-names` and `--kafka-auto-create`: what each flag allows to which user. The differential suite
//! compares the responses with Kafka's.

use crate::support::requests::{batch, produce_one, topic_id};
use differential::scenarios::requests::{commit, create_topic, metadata, offsets};
use harness::cluster::Cluster;
use harness::process::Process;
use harness::requests::{text, topic_name};
use harness::wait::until;
use harness::wire::Wire;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

const NO_NAMESPACES: &str = "namespaces: []";

const PLAIN: &str = "--kafka-plain-names";
const AUTO_CREATE: &str = "--kafka-auto-create";
const PASSWORD: &str = "correct horse";
const BANK: &str =
    "DEFINE NAMESPACE bank; USE NAMESPACE bank; DEFINE DATABASE accounts; DEFINE TOPIC bank.accounts.loans";

const UNKNOWN: i16 = 3;
const INVALID: i16 = 17;
const FORBIDDEN: i16 = 29;
const POLICY_VIOLATION: i16 = 44;

/// Asks for topics like a producer. Returns their error codes.
fn first_use<const N: usize>(wire: &mut Wire, names: [&str; N]) -> [i16; N] {
    let request = metadata(&names.map(topic_name)).with_allow_auto_topic_creation(true);
    let response: MetadataResponse = wire.call(ApiKey::Metadata, 12, &request);
    std::array::from_fn(|at| response.topics[at].error_code)
}

/// The error code and message of CreateTopics.
fn create(wire: &mut Wire, name: &str, partitions: i32) -> (i16, String) {
    let response: CreateTopicsResponse =
        wire.call(ApiKey::CreateTopics, 7, &create_topic(&topic_name(name), partitions));
    let topic = &response.topics[0];
    (
        topic.error_code,
        topic.error_message.as_deref().unwrap_or_default().to_owned(),
    )
}

fn listed(wire: &mut Wire) -> Vec<String> {
    let response: MetadataResponse = wire.call(ApiKey::Metadata, 12, &metadata(&[]).with_topics(None));
    let names = response.topics.into_iter().filter_map(|topic| topic.name);
    names.map(|name| name.to_string()).collect()
}

/// The first line of the response to an inline Redis command.
fn redis(node: &Process, command: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", node.resp)).expect("a connection");
    stream.write_all(format!("{command}\r\n").as_bytes()).expect("sent");
    BufReader::new(stream)
        .lines()
        .next()
        .expect("a response")
        .expect("text")
}

#[test]
fn without_the_flags_dots_are_refused_and_nothing_is_created() {
    let node = Process::with_database();
    let mut wire = Wire::connect(node.kafka);
    let names = ["payments", "shop.orders.payments", "orders.v1", "shop.orders.a.b"];
    assert_eq!(first_use(&mut wire, names), [UNKNOWN, UNKNOWN, INVALID, INVALID]);
    for name in ["orders.v1", "dbserver1.inventory.customers"] {
        let (code, why) = create(&mut wire, name, 1);
        assert!(code == INVALID && why.contains(PLAIN), "{code} {why}");
    }
    let (status, why) = node.try_script("DEFINE TOPIC shop.orders.`orders.v1`");
    assert!(status == 400 && why.contains(PLAIN), "{status} {why}");
    assert_eq!(listed(&mut wire), [""; 0]);
    node.until_logged(PLAIN);
    node.until_logged(AUTO_CREATE);
}

#[test]
fn each_flag_allows_only_its_own_part() {
    let node = Process::start(&[PLAIN]);
    let mut wire = Wire::connect(node.kafka);
    assert_eq!(first_use(&mut wire, ["orders.v1"]), [UNKNOWN]);
    // A refused topic declares no database.
    assert_ne!(create(&mut wire, "orders.v1", 0).0, 0);
    assert!(node.script("INFO FOR STORE").contains(NO_NAMESPACES));
    assert_eq!(create(&mut wire, "orders.v1", 1).0, 0);

    let node = Process::start(&[AUTO_CREATE]);
    node.script(BANK);
    let names = ["bank.accounts.cards", "bank.other.cards", "cards", "bank.accounts.a.b"];
    assert_eq!(
        first_use(&mut Wire::connect(node.kafka), names),
        [0, UNKNOWN, INVALID, INVALID]
    );
}

#[test]
fn other_databases_are_in_no_list_and_plain_topics_are_on_all_ports() {
    let mut node = Process::start(&[AUTO_CREATE]);
    node.script(BANK);
    node.script("DEFINE NAMESPACE main; USE NAMESPACE main; DEFINE DATABASE other; DEFINE TOPIC main.other.t");
    node.script("USE NAMESPACE main; DEFINE DATABASE main");
    let mut wire = Wire::connect(node.kafka);
    let id = topic_id(&mut wire, "bank.accounts.loans");
    node.kill();
    node.add_argument(PLAIN);
    node.restart();

    let mut wire = Wire::connect(node.kafka);
    let by_id = MetadataRequestTopic::default().with_name(None).with_topic_id(id);
    let response: MetadataResponse = wire.call(ApiKey::Metadata, 12, &metadata(&[]).with_topics(Some(vec![by_id])));
    assert_eq!(response.topics[0].name, Some(topic_name("bank.accounts.loans")));
    assert_eq!(listed(&mut wire), [""; 0]);
    assert_eq!(first_use(&mut wire, ["bank.accounts.loans", "orders.v1"]), [0, 0]);
    assert_eq!(listed(&mut wire), ["orders.v1"]);
    assert_eq!(produce_one(&mut wire, "bank.accounts.loans", batch(2)), (0, 0));
    assert_eq!(produce_one(&mut wire, "orders.v1", batch(3)), (0, 0));

    node.script("CREATE main.main.`orders.v1` = { total: 1 }; DEFINE TOPIC main.main.`orders.v2`");
    assert_eq!(redis(&node, "XLEN orders.v1"), ":4");
    assert_eq!(redis(&node, "XLEN bank.accounts.loans"), ":2");
    assert_eq!(redis(&node, "XLEN main.main.orders.v1"), ":4");
    assert!(node.get("/metrics").expect("metrics").1.contains("main.main.orders.v1"));

    // No name reaches these topics without the flag, so no list has them.
    node.kill();
    node.remove_argument(PLAIN);
    node.restart();
    assert_eq!(
        listed(&mut Wire::connect(node.kafka)),
        ["bank.accounts.loans", "main.other.t"]
    );
}

#[test]
fn the_flags_add_no_permissions() {
    let node = Process::start(&[PLAIN, AUTO_CREATE]);
    node.script(&format!("{BANK}; DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    let script = |script: &str| node.script_as("owner", PASSWORD, script);
    script(&format!(
        "DEFINE USER tenant ON NAMESPACE bank ROLE owner PASSWORD '{PASSWORD}';
         DEFINE USER guest ROLE viewer PASSWORD '{PASSWORD}';
         DEFINE USER granted ROLE none PASSWORD '{PASSWORD}'; GRANT write ON bank.accounts.loans TO granted"
    ));
    let wire = |user| Wire::authenticated(node.kafka, user, PASSWORD);
    let creates_nothing = || {
        for user in ["tenant", "guest", "granted"] {
            assert_eq!(
                first_use(&mut wire(user), ["bank.accounts.cards"]),
                [FORBIDDEN],
                "{user}"
            );
            assert_eq!(create(&mut wire(user), "a.b", 1).0, FORBIDDEN, "{user}");
        }
    };
    creates_nothing();
    assert!(script("INFO FOR STORE").contains("namespaces: ['bank']"));

    assert_eq!(first_use(&mut wire("owner"), ["orders.v1", "orders.v2"]), [0, 0]);
    script("GRANT write ON main.main.`orders.v1` TO granted");
    creates_nothing();
    assert_eq!(listed(&mut wire("tenant")), [""; 0]);
    assert_eq!(listed(&mut wire("granted")), ["bank.accounts.loans", "orders.v1"]);
    assert_eq!(listed(&mut wire("guest")), ["orders.v1", "orders.v2"]);
    assert_eq!(produce_one(&mut wire("granted"), "orders.v1", batch(1)).0, 0);
    assert_eq!(produce_one(&mut wire("granted"), "orders.v2", batch(1)).0, FORBIDDEN);
}

#[test]
fn first_uses_create_topics_up_to_the_limit() {
    let node = Process::start(&[
        PLAIN,
        AUTO_CREATE,
        "--kafka-auto-create-limit=5",
        "--kafka-partitions=2",
    ]);
    std::thread::scope(|scope| {
        for client in 0..8 {
            let names = ["a", "b", "c"].map(|name| format!("{name}.{client}"));
            let mut wire = Wire::connect(node.kafka);
            scope.spawn(move || {
                let mut ask = || first_use(&mut wire, [&names[0], &names[1], &names[2]]);
                until("each topic is created or refused", || !ask().contains(&UNKNOWN));
            });
        }
    });
    let mut wire = Wire::connect(node.kafka);
    let names = listed(&mut wire);
    assert_eq!(names.len(), 5);
    assert_eq!(harness::cluster::metadata(&mut wire, &names[0]).partitions.len(), 2);
    assert_eq!(
        first_use(&mut wire, ["more", "__consumer_offsets"]),
        [POLICY_VIOLATION, UNKNOWN]
    );
    node.until_logged("--kafka-auto-create-limit");
}

/// Tools that copy or list topics skip the topics that are marked as internal.
#[test]
fn a_topic_with_one_of_kafkas_internal_names_is_marked_as_internal() {
    let node = Process::start(&[PLAIN]);
    let mut wire = Wire::connect(node.kafka);
    for (name, is_internal) in [("__consumer_offsets", true), ("__mine", false)] {
        assert_eq!(create(&mut wire, name, 1).0, 0);
        let topic = harness::cluster::metadata(&mut wire, name);
        assert_eq!(topic.is_internal, is_internal, "{name}");
    }
}

/// Regression: OffsetFetch named a topic as the members' subscription did, and by its full name if the group had no
/// members. Kafka's tool then found no offset for the short name, and `--to-current` skipped unread records.
#[test]
fn offsets_keep_the_name_of_their_commit() {
    let mut node = Process::with_database();
    node.script("DEFINE TOPIC shop.orders.orders PARTITIONS 3");
    let group = text("billing");
    let names = |node: &Process| -> Vec<String> {
        let all: OffsetFetchResponse =
            Wire::connect(node.kafka).call(ApiKey::OffsetFetch, 7, &offsets(&group, None, 7));
        all.topics.iter().map(|topic| topic.name.to_string()).collect()
    };
    for (name, partition) in [("orders", 0), ("shop.orders.orders", 1)] {
        let request = commit(&group, &topic_name(name), &[(partition, 0)]);
        let response: OffsetCommitResponse = Wire::connect(node.kafka).call(ApiKey::OffsetCommit, 8, &request);
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
        assert_eq!(names(&node), [name]);
    }
    let request = commit(&group, &topic_name("orders"), &[(0, 0)]);
    let _: OffsetCommitResponse = Wire::connect(node.kafka).call(ApiKey::OffsetCommit, 8, &request);
    node.script("RESET GROUP 'billing' ON shop.orders.orders TO EARLIEST");
    node.terminate();
    node.restart();
    until("the name has stayed", || names(&node) == ["orders"]);
}

/// A consumer subscribes before there is any topic or database.
fn a_pattern_picks_up_new_topics(bootstrap: &str) {
    let mut config = ClientConfig::new();
    let producer: BaseProducer = config.set("bootstrap.servers", bootstrap).create().expect("a producer");
    let consumer: BaseConsumer = config
        .set("group.id", "audit")
        .set("auto.offset.reset", "earliest")
        .set("topic.metadata.refresh.interval.ms", "200")
        .set("heartbeat.interval.ms", "200")
        .create()
        .expect("a consumer");
    consumer.subscribe(&[r"^orders\..*"]).expect("a subscription");
    for topic in ["orders.eu", "orders.us.v2"] {
        let record = BaseRecord::<(), _>::to(topic).payload("1");
        producer.send(record).expect("space in the queue");
        until(topic, || {
            producer.poll(Duration::ZERO);
            let polled = consumer.poll(Duration::from_millis(50));
            polled.is_some_and(|polled| polled.is_ok_and(|message| message.topic() == topic))
        });
    }
    producer.flush(harness::wait::TIMEOUT).expect("responses");
}

#[test]
#[ignore = "slow"]
fn three_members_serve_a_pattern_and_health_names_one_with_other_flags() {
    let mut cluster = Cluster::form_with_arguments(3, &[PLAIN, AUTO_CREATE]);
    a_pattern_picks_up_new_topics(&cluster.nodes[1].bootstrap());
    cluster.nodes[0].terminate();
    cluster.nodes[0].remove_argument(AUTO_CREATE);
    cluster.nodes[0].restart();
    cluster.wait_for("the member is named", &[0, 2], "INFO FOR HEALTH", |health| {
        health.contains("m0 runs with --kafka-plain-names for main.main, but m1 with")
    });
    cluster.nodes[0].terminate();
    cluster.nodes[0].add_argument(AUTO_CREATE);
    cluster.nodes[0].restart();
    cluster.until_whole();
}

#[test]
fn scripts_begin_in_the_database_of_plain_names_on_a_new_store() {
    let node = Process::start(&["--kafka-plain-names"]);
    assert!(node.script("USE main.main; INFO FOR DATABASE").contains("topics: []"));
    assert!(node.try_script("READ FROM orders.v1").1.contains("orders.v1"));
    assert!(
        node.script("INFO FOR STORE").contains("namespaces: []"),
        "reading declares nothing"
    );
    node.script("DEFINE TOPIC orders.v1; CREATE orders.v1 = { total: 7 }");
    for name in ["orders.v1", "main.main.`orders.v1`"] {
        assert!(node.script(&format!("READ FROM {name}")).contains("total: 7"));
    }
    let (_, error) = node.try_script("READ FROM eu.orders.v1");
    assert!(error.contains("backticks: `eu.orders.v1`"), "{error}");
    node.script(
        "DEFINE TOPIC `eu.orders.v1`; BEGIN; DEFINE USER root ROLE owner PASSWORD 'a long password';
         DEFINE USER app ON main.main ROLE viewer PASSWORD 'a long password'; COMMIT",
    );
    let (_, error) = node.try_script_as(Some(("app", "a long password")), "READ FROM eu.orders.v1");
    assert!(error.contains("backticks: `eu.orders.v1`"), "{error}");
}
