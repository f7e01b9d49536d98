//! Errors and results tell nothing about objects that the user may not see.

use super::*;
use crate::ErrorKind;
use broker::AccessError;
use cluster::catalog::Scope;
use cluster::raft::ProposeError;
use consumer_groups::{AssignmentProtocol, GroupAddress, JoinRequest};
use partition_log::ReadError;

/// Statements that name the topic, database, namespace, queue or user `?`.
const PROBES: &[&str] = &[
    "USE NAMESPACE ?",
    "USE NAMESPACE shop DATABASE ?",
    "READ FROM shop.orders.?",
    "READ FROM shop.?.orders",
    "READ FROM ?.orders.orders",
    "CREATE shop.orders.? = {}",
    "INFO FOR TOPIC shop.orders.?",
    "DEFINE TOPIC shop.orders.?",
    "DROP TOPIC shop.orders.?",
    "DEFINE NAMESPACE ?",
    "DROP NAMESPACE ?",
    "USE NAMESPACE shop; DROP DATABASE ?",
    "INFO FOR USER ?",
    "DROP USER ?",
    "GRANT read ON shop.?.orders TO ?",
    "READ FROM shop.orders.plain FOR CONSUMER '?'",
    "READ FROM shop.orders.plain FOR CONSUMER '?' AFTER 0",
    "READ FROM shop.orders.plain FOR CONSUMER 'kafka:@shop.?:g'",
    "INFO FOR GROUP '@?:g'",
    "INFO FOR GROUP '@shop.?:g'",
    "DROP GROUP '@shop.?:g'",
    "COPY GROUP '@shop.?:g' TO 'mine'",
    "COPY GROUP 'mine' TO '@?:g'",
];

/// A store in which each kind of object has one that is named `secret`. The user `ada` has no permission on them.
async fn with_secrets(scope: &str) -> Store {
    let store = Store::with_root().await;
    store.define("ada", scope, "none").await;
    let declarations = "DEFINE NAMESPACE secret; USE NAMESPACE shop; DEFINE DATABASE secret; USE DATABASE orders; \
                        DEFINE TOPIC secret; DEFINE GROUP 'secret' ON TOPIC plain ACK DEADLINE 30s; \
                        GRANT read ON plain TO ada; GRANT read ON GROUP 'mine' TO ada";
    store.as_user("root", declarations).await;
    store.define("secret", "ON shop.secret", "viewer").await;
    store
}

/// The error of a script, with its hint.
async fn error(store: &Store, user: &str, script: &str) -> String {
    let error = store.run_as(store.subject(user), script).await.expect_err(script);
    assert!(
        !matches!(error.kind, ErrorKind::UnexpectedToken { .. }),
        "{script}: {error}"
    );
    error.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hidden_object_gives_the_error_of_a_missing_one() {
    let mut differing = Vec::new();
    for scope in ["", "ON NAMESPACE shop", "ON shop.orders"] {
        let store = with_secrets(scope).await;
        for probe in PROBES {
            let hidden = error(&store, "ada", &probe.replace('?', "secret")).await;
            // One typo apart, so that a hint would name the hidden object.
            let missing = error(&store, "ada", &probe.replace('?', "secrat")).await;
            if missing.contains("secret") || hidden != missing.replace("secrat", "secret") {
                differing.push(format!("{scope}: {hidden} | {missing}"));
            }
        }
    }
    assert_eq!(differing, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_does_not_reveal_whether_a_hidden_topic_exists() {
    let mut errors = Vec::new();
    for topic in ["secret", "secrat"] {
        let store = with_secrets("ON shop.orders").await;
        let address = GroupAddress::new("mine", Scope::Database(store.topic("plain").database));
        let subscription = [b"\0\0\0\0\0\x01\0\x06", topic.as_bytes()].concat();
        let request = JoinRequest {
            protocols: vec![AssignmentProtocol::new("range", subscription.into())],
            ..groups::join()
        };
        store.engine.groups.coordinator.join(&address, request).await;
        errors.push(error(&store, "ada", "INFO FOR GROUP 'mine'").await);
    }
    assert_eq!(errors[0], errors[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_does_not_name_a_hidden_topic_for_its_dead_letters() {
    let store = with_secrets("ON shop.orders").await;
    let queue = "DEFINE GROUP 'mine' ON TOPIC shop.orders.plain ACK DEADLINE 30s DELIVERIES 3 \
                 DEAD LETTER TO shop.orders.secret";
    store.as_user("root", queue).await;
    let shown = store.as_user("ada", "INFO FOR QUEUES").await;
    assert!(shown.contains("'mine'") && !shown.contains("secret"), "{shown}");
    let shown = store.as_user("root", "INFO FOR QUEUES").await;
    assert!(shown.contains("dead_letter_to: 'shop.orders.secret'"), "{shown}");
}

#[tokio::test]
async fn an_editor_does_not_learn_the_users_of_a_database() {
    let store = with_secrets("").await;
    store.define("bob", "ON shop.secret", "viewer").await;
    store.define("eve", "ON NAMESPACE shop", "editor").await;
    let refused = error(&store, "eve", "DROP DATABASE secret").await;
    assert!(refused.contains("2 users") && !refused.contains("bob"), "{refused}");
}

#[test]
fn no_error_names_the_files_of_a_member() {
    let path = || "/var/lib/secret".to_owned();
    let damaged = ReadError::Storage {
        file: path(),
        position: 0,
        why: path(),
    };
    let shortage = ReadError::Shortage {
        file: path(),
        why: path(),
    };
    for error in [
        ErrorKind::from(AccessError::Read(damaged)),
        AccessError::Read(shortage).into(),
        ProposeError::Fatal(path()).into(),
    ] {
        assert!(!error.to_string().contains("secret"), "{error}");
    }
}
