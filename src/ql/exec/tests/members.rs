//! `DEFINE REPLICA` and the roles of members.

use super::*;
use cluster::catalog::{KafkaAddress, Roles};

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_shown_as_declared() {
    let store = Store::with_topic().await;
    store
        .done(
            "DEFINE REPLICA first AT 'db-1.internal:9180' NODE '00000000000000000000000000000007';
             DEFINE REPLICA second AT 'db-2.internal:9180' CLIENTS AT 'db-2.example:9080' KAFKA AT 'db-2.example:9092'
                 NODE '9f2c4e1a70bb43d5a1c6e2f480937d55' ROLES serving, coordinating;
             ALTER REPLICA first KAFKA AT '[fd00::1]:9092'; ALTER REPLICA first LEADS 3;
             ALTER REPLICA first HTTP AT 'https://db-1.example'",
        )
        .await;
    let node = NODE.to_string();
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(
        store.text("INFO FOR NODE").await,
        format!(
            "{{ broker: 1, members: [{{ at: 'db-1.internal:9180', broker: 1, http_at: \
             'https://db-1.example', kafka_at: '[fd00::1]:9092', leads: 3, name: 'first', node: '{node}', roles: \
             ['serving', 'writable', 'coordinating'], state: 'voting' }}, {{ at: 'db-2.internal:9180', broker: \
             2, clients_at: 'db-2.example:9080', kafka_at: 'db-2.example:9092', name: 'second', node: \
             '9f2c4e1a70bb43d5a1c6e2f480937d55', roles: ['serving', 'coordinating'], state: 'joining' }}], \
             moves: {{ bytes: 0, bytes_left: 0, paused: false, ranges: 0, rate: 100000000, replace_after: 15m }}, \
             node: '{node}', store_version: 0, version: '{version}' }}\n"
        )
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_an_address_for_kafka_clients_is_shown_so() {
    let store = Store::with_topic().await;
    store
        .done(&format!("DEFINE REPLICA first AT 'a:1' NODE '{NODE}'"))
        .await;
    let reported = store.text("INFO FOR NODE").await;
    assert!(reported.contains("kafka_at: NULL"), "{reported}");
    store.done("ALTER REPLICA first KAFKA NONE").await;
    let reported = store.text("INFO FOR NODE").await;
    assert!(!reported.contains("kafka_at"), "{reported}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_declared_without_an_address_for_kafka_clients_and_its_roles_are_taken() {
    let store = Store::with_topic().await;
    store
        .done("DEFINE REPLICA second AT 'b:1' KAFKA NONE; ALTER REPLICA second ROLES NONE")
        .await;
    let view = store.broker.catalog().view();
    let second = view.member_named("second").unwrap();
    assert_eq!((&second.kafka, second.roles), (&KafkaAddress::Hidden, Roles::NONE));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_member_declarations_are_refused() {
    let store = Store::with_topic().await;
    store
        .done("DEFINE REPLICA a AT 'a:1' NODE '000000000000000000000000000000aa'; DROP REPLICA a")
        .await;
    for (script, says) in [
        ("DROP REPLICA b", "the replica b does not exist"),
        (
            "DEFINE REPLICA b AT 'b:1' NODE '000000000000000000000000000000aa'",
            "the node 000000000000000000000000000000aa was dropped and cannot come back",
        ),
        ("DEFINE REPLICA b AT '0.0.0.0:1'", "is not a usable address"),
        (
            "DEFINE NODE ROLES NONE",
            "no member would be left with the role coordinating",
        ),
    ] {
        let refused = store.refusal(script).await;
        assert!(refused.contains(says), "{script}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_not_writable_takes_no_changes_but_of_roles() {
    let store = Store::with_topic().await;
    store.done("DEFINE NODE ROLES serving, coordinating").await;
    for script in [
        "DEFINE NAMESPACE n",
        "CREATE orders = { customer: 'c' }",
        "READ FROM orders FOR CONSUMER 'c'",
    ] {
        let refused = store.refusal(script).await;
        assert!(refused.contains("does not accept writes"), "{script}: {refused}");
    }
    store.text("READ FROM orders; INFO FOR STORE").await;
    store
        .done("DEFINE NODE ROLES serving, writable, coordinating; DEFINE NAMESPACE n")
        .await;
}

/// The password is too long to hash, so the kind of error shows whether hashing was attempted.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_not_writable_hashes_no_password() {
    let store = Store::with_topic().await;
    let password = "x".repeat(auth::MAX_PASSWORD + 1);
    let script = format!("DEFINE USER root ROLE owner PASSWORD '{password}'");
    let refused = store.refusal(&script).await;
    assert!(!refused.contains("does not accept writes"), "{refused}");
    store.done("DEFINE NODE ROLES serving, coordinating").await;
    let refused = store.refusal(&script).await;
    assert!(refused.contains("does not accept writes"), "{refused}");
}
