//! INFO FOR TOPICS, GROUPS and HEALTH, and the names that errors suggest.

use super::groups::settle;
use super::*;
use broker::{CommittedOffset, ReaderChange};
use cluster::catalog::Scope;
use consumer_groups::GroupAddress;

/// The result of the last statement.
fn last(outcomes: Vec<Outcome>) -> String {
    timeless(&outcomes.last().unwrap().to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_are_listed_as_far_as_the_caller_sees_them() {
    let store = Store::with_root().await;
    for index in [1, 2] {
        store.produce("orders", index, values("v", 3, Compression::None)).await;
    }
    let bytes = 2 * values("v", 3, Compression::None).len();
    let orders = format!(
        "{{ bytes: {bytes}, database: 'orders', leaderless: 0, messages: 6, name: 'orders', namespace: \
         'shop', partitions: 3, \
         replication: 1, under_replicated: 0, written: 6 }}"
    );
    let empty = |namespace: &str, database: &str, name: &str| {
        format!(
            "{{ bytes: 0, database: '{database}', leaderless: 0, messages: 0, name: '{name}', namespace: \
             '{namespace}', partitions: 1, replication: 1, under_replicated: 0, written: 0 }}"
        )
    };
    let plain = empty("shop", "orders", "plain");
    let listed = store
        .as_user("root", "USE NAMESPACE shop DATABASE orders; INFO FOR TOPICS")
        .await;
    assert_eq!(listed, format!("[{orders}, {plain}]\n"));
    let listed = store.as_user("root", "USE NAMESPACE other; INFO FOR TOPICS").await;
    assert_eq!(listed, format!("[{}]\n", empty("other", "orders", "orders")));
    let listed = store.as_user("root", "INFO FOR TOPICS").await;
    assert_eq!(listed.matches("name: ").count(), 4, "{listed}");
    store.define("ada", "", "none").await;
    store.as_user("root", "GRANT read ON shop.orders.plain TO ada").await;
    assert_eq!(store.as_user("ada", "INFO FOR TOPICS").await, format!("[{plain}]\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_listed_with_what_they_have_not_read() {
    let store = Store::with_topic().await;
    store.produce("orders", 2, values("v", 3, Compression::None)).await;
    let topic = store.topic("orders");
    let address = GroupAddress::new("billing", Scope::Database(topic.database));
    settle(&store, &address).await;
    for (reader, offset) in [("kafka:billing", 1), ("kafka:reports", 3), ("no-group", 0)] {
        let id = PartitionId {
            topic: topic.id,
            index: 2,
        };
        let position = CommittedOffset {
            offset,
            ..CommittedOffset::default()
        };
        let change = vec![ReaderChange::Set(id, position)];
        let changed = store
            .broker
            .committed_offsets
            .change(topic.database.into(), reader, change);
        changed.await.unwrap();
    }
    let listed = store.text("INFO FOR GROUPS").await;
    assert_eq!(
        listed,
        "[{ behind_since: T, lag: 2, members: 1, name: 'billing', namespace: 'shop', state: 'Stable', topics: \
         ['shop.orders.orders'], type: 'classic' }, { lag: 0, members: 0, name: 'reports', namespace: 'shop', state: \
         'Empty', topics: ['shop.orders.orders'], type: 'classic' }]\n"
    );
    store.done("DEFINE NAMESPACE other").await;
    assert_eq!(last(store.run("INFO FOR GROUPS").await.unwrap()), listed);
    assert_eq!(
        last(store.run("USE NAMESPACE other; INFO FOR GROUPS").await.unwrap()),
        "[]\n"
    );
    // A user who can't see the group's topics can't see the group.
    let users = "USE NAMESPACE shop; DEFINE DATABASE hr; BEGIN; DEFINE USER root ROLE owner PASSWORD 'a long one'; \
                 DEFINE USER eve ON shop.hr ROLE viewer PASSWORD 'another'; COMMIT";
    store.done(users).await;
    let eve = Subject::User(store.auth.authenticate("eve", b"another", &ORIGIN).await.unwrap());
    let listed = last(store.run_as(eve, "INFO FOR GROUPS").await.unwrap());
    assert!(!listed.contains("billing"), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_partitions_without_a_leader_to_those_who_see_them() {
    let store = Store::with_root().await;
    let well = "{ problems: [], state: 'ok' }\n";
    assert_eq!(store.as_user("root", "INFO FOR HEALTH").await, well);
    store.as_user("root", "USE NAMESPACE shop; DEFINE DATABASE hr").await;
    store.define("ada", "ON shop.hr", "viewer").await;
    // Report another leader and then an election, so that the topic's partitions are leaderless.
    for range in &store.topic("plain").partitions {
        store
            .broker
            .routes()
            .hear(*range, 999_999, Some(storage::ids::NodeId(99)));
        store.broker.routes().hear(*range, 1_000_000, None);
    }
    let reported = store.as_user("root", "INFO FOR HEALTH").await;
    let problem = "severity: 'critical', subject: 'partitions', what: '";
    assert!(
        reported.contains(problem) && reported.contains("state: 'degraded'"),
        "{reported}"
    );
    assert_eq!(store.as_user("ada", "INFO FOR HEALTH").await, well);
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_a_stuck_operation() {
    let store = Store::with_topic().await;
    let split = cluster::routes::Operation::Split(storage::ids::RangeId(2));
    store.broker.routes().set_members(cluster::routes::MemberStatus {
        stuck: [(split, std::time::Duration::from_secs(310))].into(),
        ..Default::default()
    });
    let health = store.text("INFO FOR HEALTH").await;
    for part in [
        "the split of range 2 [",
        "] has made no progress for 5 minutes",
        "code: 'operation_stuck', ranges: [2], severity: 'warning', subject: 'range 2'",
        "degraded",
    ] {
        assert!(health.contains(part), "{health}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_a_bounded_number_of_the_topics_that_the_caller_sees() {
    let store = Store::with_root().await;
    store.as_user("root", "USE NAMESPACE shop; DEFINE DATABASE hr").await;
    store.define("ada", "ON shop.hr", "viewer").await;
    for number in 0..7 {
        store.as_user("root", &format!("DEFINE TOPIC shop.hr.t{number}")).await;
    }
    for row in store.broker.catalog().view().ranges() {
        store
            .broker
            .routes()
            .hear(row.id, 999_999, Some(storage::ids::NodeId(99)));
        store.broker.routes().hear(row.id, 1_000_000, None);
    }
    let health = store.as_user("ada", "INFO FOR HEALTH").await;
    let named = "7 partitions (shop.hr.t0, shop.hr.t1, shop.hr.t2, shop.hr.t3, shop.hr.t4, and 2 more) without";
    assert!(health.contains(named), "{health}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_leader_counts_as_none() {
    let store = Store::with_topic().await;
    let routes = store.broker.routes();
    let away = storage::ids::NodeId(99);
    for range in &store.topic("orders").partitions {
        routes.hear(*range, 1_000_000, Some(away));
    }
    let health = store.text("INFO FOR HEALTH").await;
    assert!(!health.contains("without a leader"), "{health}");
    routes.set_members(cluster::routes::MemberStatus {
        unreachable: [away].into(),
        ..Default::default()
    });
    let health = store.text("INFO FOR HEALTH").await;
    assert!(health.contains("without a leader"), "{health}");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_suggest_the_nearest_name_that_the_caller_sees() {
    let store = Store::with_root().await;
    let topic = store.topic("orders");
    let id = PartitionId {
        topic: topic.id,
        index: 0,
    };
    let change = vec![ReaderChange::Set(id, CommittedOffset::default())];
    let changed = store
        .broker
        .committed_offsets
        .change(topic.database.into(), "kafka:billing", change);
    changed.await.unwrap();
    store.define("ada", "", "none").await;
    store.as_user("root", "GRANT read ON shop.orders.plain TO ada").await;
    for (user, script, meant) in [
        (
            "root",
            "USE NAMESPACE shop DATABASE orders; READ FROM ordes",
            Some("orders"),
        ),
        ("root", "READ FROM shop.stock.ordesr", Some("shop.stock.orders")),
        ("root", "USE NAMESPACE shpo", Some("shop")),
        ("root", "USE NAMESPACE shop DATABASE stok", Some("stock")),
        ("root", "DROP USER adda", Some("ada")),
        ("root", "INFO FOR GROUP 'kafka:biling'", Some("billing")),
        ("root", "READ FROM shop.orders.invoices", None),
        (
            "ada",
            "USE NAMESPACE shop DATABASE orders; READ FROM plian",
            Some("plain"),
        ),
        ("ada", "USE NAMESPACE shop DATABASE orders; READ FROM ordes", None),
        // The name is correct, but the user lacks the permission, so nothing is suggested.
        ("ada", "USE NAMESPACE shop DATABASE orders; CREATE plain = {}", None),
    ] {
        let error = store.run_as(store.subject(user), script).await.unwrap_err();
        assert_eq!(error.suggestion.as_deref(), meant, "{script}: {error}");
    }
}
