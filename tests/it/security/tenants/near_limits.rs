//! Health warns before a tenant reaches a limit, and the limit then hits new groups first.

use super::*;
use harness::cluster::Cluster;
use harness::wait::{eventually, until_some};
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};

const INVALID_COMMIT_OFFSET_SIZE: i16 = 28;

fn run(node: &Process, user: &str, script: &str) -> String {
    eventually(script, || match node.try_script_as(Some((user, PASSWORD)), script) {
        (200, text) => Ok(text),
        other => Err(other),
    })
}

fn until_health_says(node: &Process, user: &str, expected: &str) {
    eventually(expected, || match run(node, user, "INFO FOR HEALTH") {
        health if health.contains(expected) => Ok(()),
        health => Err(health),
    });
}

/// Commits the first `partitions` of `shop.orders.t` as the user `app`. Returns whether there was capacity for that.
/// Each offset has much metadata, so that few groups fill a share.
fn commit(node: &Process, id: &str, partitions: i32) -> bool {
    let partition = |index| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_metadata(Some(text(&"x".repeat(4000))))
    };
    let offsets = OffsetCommitRequestTopic::default()
        .with_name(topic("shop.orders.t"))
        .with_partitions((0..partitions).map(partition).collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(group(id))
        .with_topics(vec![offsets]);
    until_some("the coordinator decides", || {
        let mut wire = Wire::authenticated(node.kafka, "app", PASSWORD);
        let response: OffsetCommitResponse = wire.ask(ApiKey::OffsetCommit, 8, &request)?;
        let code = response.topics[0].partitions.last()?.error_code;
        [0, INVALID_COMMIT_OFFSET_SIZE].contains(&code).then_some(code == 0)
    })
}

#[test]
#[ignore = "slow"]
fn new_groups_are_refused_first_and_each_member_warns() {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 200);
    let node = &cluster.nodes[0];
    cluster.anywhere(&[0], &format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
    run(
        node,
        "root",
        &format!("DEFINE USER app ON shop.orders ROLE editor PASSWORD '{PASSWORD}'"),
    );
    assert!(commit(node, "established", 200));
    let admitted = (0..50)
        .take_while(|number| commit(node, &format!("g{number}"), 200))
        .count();
    assert!((25..50).contains(&admitted), "{admitted}");

    run(node, "root", "ALTER TOPIC shop.orders.t PARTITIONS 500");
    assert!(commit(node, "established", 500));
    assert!(!commit(node, "new", 1));
    let mut wire = Wire::authenticated(node.kafka, "app", PASSWORD);
    assert_eq!(committed_topics(&mut wire, "g0"), ["shop.orders.t"]);
    for node in &cluster.nodes {
        until_health_says(
            node,
            "root",
            "shop.orders (user app) uses 102 % of its limit on committed offsets",
        );
    }
}

#[test]
#[ignore = "slow"]
fn health_warns_the_affected_tenant_before_a_limit_is_reached() {
    let store = SharedStore::start(&[]);
    store.user("app", "ON legacy.db ROLE editor");
    store.user("other", "ON shop.db ROLE editor");
    store.own("ALTER QUOTA FOR DATABASE legacy.db STORAGE 100000");
    store.own(&format!("CREATE legacy.db.t = {{ text: '{}' }}", "x".repeat(85_000)));
    until_health_says(&store.node, "app", "of its limit on stored records");
    assert!(store.own("INFO FOR HEALTH").contains("degraded"));
    assert!(!run(&store.node, "other", "INFO FOR HEALTH").contains("of its limit"));
    assert_served(&mut store.wire("app"), "legacy.db.t");
    store.own("ALTER QUOTA FOR DATABASE legacy.db STORAGE 1000000");
    until("the warning ends", || {
        !store.own("INFO FOR HEALTH").contains("of its limit")
    });

    store.own("DEFINE TOPIC shop.db.a PARTITIONS 100000; DEFINE TOPIC shop.db.b PARTITIONS 10000");
    until_health_says(&store.node, "other", "of its limit on declarations");
    store.own("DEFINE TOPIC shop.db.c");
}

#[test]
#[ignore = "slow"]
fn health_warns_before_connections_or_automatic_topics_are_refused() {
    let store = SharedStore::start(&[
        "--max-connections-per-address=20",
        "--kafka-auto-create",
        "--kafka-auto-create-limit=5",
    ]);
    store.user("app", "ON legacy.db ROLE editor");
    store.user("other", "ON shop.db ROLE editor");
    store.own("DEFINE TOPIC legacy.db.a; DEFINE TOPIC legacy.db.b; DEFINE TOPIC legacy.db.c");
    let connections: Vec<_> = (0..16).map(|_| store.wire("root")).collect();
    let port = store.node.kafka;
    let warning = format!("80 % of its limit on connections to this node (port {port}, from 127.0.0.1)");
    until_health_says(&store.node, "root", &warning);
    until_health_says(&store.node, "app", "legacy.db uses 80 % of its limit on topics");
    assert!(!run(&store.node, "other", "INFO FOR HEALTH").contains("of its limit"));

    drop(connections);
    store.own("DROP TOPIC legacy.db.c");
    until("the warnings end", || {
        !store.own("INFO FOR HEALTH").contains("of its limit")
    });
}
