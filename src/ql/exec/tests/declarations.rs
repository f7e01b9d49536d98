//! Namespaces, databases and topics, and the information about them.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn info_shows_objects_as_declared() {
    let store = Store::with_topic().await;
    store
        .text("DEFINE TOPIC t RETAIN 7d RETAIN BYTES 5000 MAX BYTES 1000 PARTITIONS 2 BY 'two words'")
        .await;
    assert_eq!(
        store.text("INFO FOR DATABASE; INFO FOR NAMESPACE; INFO FOR TOPIC plain; INFO FOR TOPIC t").await,
        "{ name: 'orders', namespace: 'shop', topics: ['orders', 'plain', 't'] }
{ acknowledge: 'majority', databases: ['orders'], name: 'shop' }
{ each: [{ bytes: 0, consumers: {}, first: 1, last: 0, partition: 0 }], max_bytes: 1048576, name: \
'plain', partitions: 1 }
{ by: 'two words', each: [{ bytes: 0, consumers: {}, first: 1, last: 0, partition: 0 }, { bytes: 0, consumers: \
{}, first: 1, last: 0, partition: 1 }], max_bytes: 1000, name: 't', partitions: 2, retain: 168h, retain_bytes: 5000 }\n"
    );
    let version = env!("CARGO_PKG_VERSION");
    let node = NODE.to_string();
    assert_eq!(
        store.text("INFO FOR STORE; INFO FOR NODE").await,
        format!(
            "{{ namespaces: ['shop'], node: '{node}', version: '{version}' }}
{{ broker: 1, members: [{{ broker: 1, node: '{node}', roles: ['serving', 'writable', 'coordinating'], state: \
'voting' }}], node: '{node}', store_version: 0, version: '{version}' }}\n"
        )
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_altered_one_thing_at_a_time() {
    let store = Store::with_topic().await;
    store
        .text(
            "ALTER TOPIC plain RETAIN 1h; ALTER TOPIC plain RETAIN BYTES 9; ALTER TOPIC plain MAX BYTES 5; \
            ALTER TOPIC orders PARTITIONS 4",
        )
        .await;
    let plain = store.topic("plain");
    assert_eq!(
        (plain.retain_ms, plain.retain_bytes, plain.max_bytes),
        (Some(3_600_000), Some(9), Some(5))
    );
    assert_eq!(store.topic("orders").partitions.len(), 4);
    store
        .text("ALTER TOPIC plain RETAIN NONE; ALTER TOPIC plain RETAIN BYTES NONE; ALTER TOPIC plain MAX BYTES NONE")
        .await;
    let plain = store.topic("plain");
    assert_eq!(
        (plain.retain_ms, plain.retain_bytes, plain.max_bytes),
        (None, None, None)
    );
    store.text("CREATE orders = {}").await;
    assert_eq!(
        store.refusal("ALTER TOPIC orders PARTITIONS 3").await,
        "3 partitions: the count can only grow, and the topic has 4"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_names_and_non_empty_drops_are_refused() {
    let store = Store::with_topic().await;
    for (script, message) in [
        ("DEFINE NAMESPACE shop", "the namespace shop already exists"),
        ("DEFINE DATABASE orders", "the database orders already exists"),
        ("DEFINE TOPIC orders", "the topic orders already exists"),
        ("USE NAMESPACE nowhere", "the namespace nowhere does not exist"),
        ("USE DATABASE nowhere", "the database nowhere does not exist"),
        ("DROP TOPIC nowhere", "the topic nowhere does not exist"),
        (
            "DROP NAMESPACE shop",
            "the namespace shop still holds 1 database, first orders; drop its contents first",
        ),
        (
            "DROP DATABASE orders",
            "the database orders still holds 2 topics, first orders; drop its contents first",
        ),
        (
            "USE NAMESPACE shop; READ FROM orders",
            "no database is selected; USE DATABASE selects one",
        ),
    ] {
        assert_eq!(store.refusal(script).await, message, "{script}");
    }
    let none = store.run("DEFINE DATABASE d").await.unwrap_err();
    assert_eq!(
        none.to_string(),
        "no namespace is selected; USE NAMESPACE selects one (at 0..17)"
    );
    store
        .text(
            "DEFINE NAMESPACE IF NOT EXISTS shop; DEFINE DATABASE IF NOT EXISTS orders; \
            DEFINE TOPIC IF NOT EXISTS orders",
        )
        .await;
    assert_eq!(store.topic("orders").partitions.len(), 3);
    store
        .text("DROP TOPIC orders; DROP TOPIC plain; DROP DATABASE orders; DROP NAMESPACE shop")
        .await;
    assert_eq!(store.broker.catalog().view().namespaces().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_topic_comes_back_empty() {
    let store = Store::with_topic().await;
    store
        .text("CREATE plain = {}; READ FROM plain FOR CONSUMER 'c'; DROP TOPIC plain; DEFINE TOPIC plain")
        .await;
    let read =
        store.text("READ FROM plain FOR CONSUMER 'c'; CREATE plain = { a: 1 }; READ FROM plain FOR CONSUMER 'c'");
    let message = "1: { appended: T, position: 1, value: { a: 1 } }\n";
    assert_eq!(read.await, format!("{message}{message}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_stops_where_it_fails_and_what_came_before_stays() {
    let store = Store::with_topic().await;
    assert_eq!(
        store.refusal("DEFINE TOPIC a; DROP TOPIC b; DEFINE TOPIC c").await,
        "the topic b does not exist"
    );
    assert_eq!(
        store.text("INFO FOR DATABASE").await,
        "{ name: 'orders', namespace: 'shop', topics: ['a', 'orders', 'plain'] }\n"
    );
    // A script with a syntax error has no effect.
    assert!(store.run("DEFINE NAMESPACE other; DEFINE").await.is_err());
    assert!(store.broker.catalog().view().namespace("other").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn declarations_between_begin_and_commit_are_applied_together() {
    let store = Store::new().await;
    store
        .done(
            "BEGIN; DEFINE NAMESPACE a; USE NAMESPACE a; DEFINE DATABASE d; USE DATABASE d; \
            DEFINE TOPIC t PARTITIONS 2 BY f; COMMIT; CREATE t = { f: 1 }",
        )
        .await;
    let version = store.broker.catalog().view().version();
    let names = || {
        let view = store.broker.catalog().view();
        view.topics().map(|topic| topic.name.clone()).collect::<Vec<_>>()
    };
    for (script, message) in [
        (
            "BEGIN; DEFINE TOPIC u; DEFINE TOPIC t; COMMIT",
            "the topic t already exists",
        ),
        (
            "BEGIN; DEFINE TOPIC u; DEFINE TOPIC u; COMMIT",
            "the topic u already exists",
        ),
        (
            "BEGIN; DEFINE TOPIC u; ALTER TOPIC u RETAIN 1h; COMMIT",
            "a topic declared since BEGIN cannot be altered or dropped before COMMIT",
        ),
        (
            "BEGIN; DEFINE TOPIC u; READ FROM t; COMMIT",
            "only USE and declarations are allowed between BEGIN and COMMIT",
        ),
        (
            "BEGIN; USE DATABASE nowhere; COMMIT",
            "the database nowhere does not exist",
        ),
    ] {
        let error = store
            .run(&format!("USE NAMESPACE a DATABASE d; {script}"))
            .await
            .unwrap_err();
        assert_eq!(error.kind.to_string(), message, "{script}");
    }
    store
        .done("USE NAMESPACE a DATABASE d; BEGIN; DEFINE TOPIC u; CANCEL; BEGIN; COMMIT")
        .await;
    assert_eq!(
        (names(), store.broker.catalog().view().version()),
        (vec!["t".to_owned()], version)
    );
    store
        .done(
            "USE NAMESPACE a DATABASE d; BEGIN; DROP TOPIC t; DEFINE TOPIC v; \
            ALTER NAMESPACE a ACKNOWLEDGE LEADER; COMMIT",
        )
        .await;
    assert_eq!(names(), ["v"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_named_with_its_database_where_none_is_selected() {
    let store = Store::with_topic().await;
    store
        .done(
            "USE NAMESPACE shop; DEFINE DATABASE `orders-eu`; DEFINE TOPIC shop.`orders-eu`.`user`;
             BEGIN; DEFINE DATABASE d; DEFINE TOPIC shop.d.t; COMMIT; DROP TOPIC shop.d.t",
        )
        .await;
    let outcomes = store
        .run(
            "ALTER TOPIC shop.`orders-eu`.`user` MAX BYTES 1000; CREATE shop.`orders-eu`.`user` = { a: 1 };
             INSERT INTO shop.`orders-eu`.`user` (a) VALUES (2); READ FROM shop.`orders-eu`.`user` AFTER 1;
             INFO FOR TOPIC shop.`orders-eu`.`user`",
        )
        .await
        .unwrap();
    let printed: Vec<String> = outcomes.iter().map(|one| timeless(&one.to_string())).collect();
    assert_eq!(printed[3], "2: { appended: T, position: 2, value: { a: 2 } }\n");
    assert!(printed[4].contains("max_bytes: 1000, name: 'user'"), "{}", printed[4]);
    for (name, message) in [
        ("nowhere.orders.orders", "the namespace nowhere does not exist"),
        ("shop.nowhere.orders", "the database nowhere does not exist"),
        ("shop.orders.nowhere", "the topic shop.orders.nowhere does not exist"),
    ] {
        let error = store.run(&format!("READ FROM {name}")).await.unwrap_err();
        assert_eq!(error.kind.to_string(), message);
    }
}
