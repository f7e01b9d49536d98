//! Client libraries with SASL: the permissions of each user, and the exception that a missing permission causes.

use harness::install;
use harness::process::Process;
use harness::program::piped;
use std::process::Command;

pub(crate) const PASSWORD: &str = "correct horse";
const TOPIC: &str = "shop.orders.orders";

/// A closed store. `orders` is granted to `reader` and `writer`; `tenant` belongs to another namespace.
fn node(arguments: &[&str]) -> Process {
    closed(Process::start(arguments))
}

fn closed(process: Process) -> Process {
    process.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    process.script_as(
        "owner",
        PASSWORD,
        &format!(
            "DEFINE NAMESPACE bank; USE NAMESPACE bank; DEFINE DATABASE accounts;
             DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders; USE DATABASE orders; \
             DEFINE TOPIC orders;
             DEFINE USER tenant ON NAMESPACE bank ROLE editor PASSWORD '{PASSWORD}';
             DEFINE USER guest ROLE viewer PASSWORD '{PASSWORD}';
             DEFINE USER reader ROLE none PASSWORD '{PASSWORD}'; GRANT read ON orders TO reader;
             GRANT read ON GROUP PREFIX '' TO reader;
             DEFINE USER writer ROLE none PASSWORD '{PASSWORD}'; GRANT write ON orders TO writer;"
        ),
    );
    process
}

/// An action of a user, and its expected result.
pub(crate) struct Step {
    action: &'static str,
    user: &'static str,
    password: &'static str,
    mechanism: &'static str,
    topic: &'static str,
    group: &'static str,
    outcome: &'static str,
}

pub(crate) fn step(
    action: &'static str,
    user: &'static str,
    topic: &'static str,
    group: &'static str,
    outcome: &'static str,
) -> Step {
    Step {
        action,
        user,
        password: PASSWORD,
        mechanism: "PLAIN",
        topic,
        group,
        outcome,
    }
}

pub(crate) fn check(command: &mut Command, steps: &[Step]) {
    let mut tasks = String::new();
    for s in steps {
        let fields = [s.action, s.user, s.password, s.mechanism, s.topic, s.group];
        tasks.push_str(&fields.join("\t"));
        tasks.push('\n');
    }
    let response = String::from_utf8(piped(command, tasks.as_bytes())).expect("text");
    let outcomes: Vec<&str> = response.lines().collect();
    assert_eq!(outcomes.len(), steps.len(), "{response}");
    for (step, outcome) in steps.iter().zip(outcomes) {
        assert_eq!(
            outcome, step.outcome,
            "{} of {} by {} in {:?}",
            step.action, step.topic, step.user, step.group
        );
    }
}

fn java(node: &Process) -> Command {
    let mut command = install::java();
    command
        .arg(install::program("java/Authenticate.java"))
        .arg(node.bootstrap());
    command
}

#[test]
#[ignore = "needs Java"]
fn java_clients_do_what_they_may_and_see_the_usual_exceptions() {
    let node = node(&[]);
    let mut java = java(&node);
    let steps = [
        Step {
            password: "wrong",
            ..step("describe-cluster", "guest", "", "", "SaslAuthenticationException")
        },
        Step {
            mechanism: "SCRAM-SHA-256",
            ..step("describe-cluster", "owner", "", "", "UnsupportedSaslMechanismException")
        },
        step("describe-cluster", "owner", "", "", "ok 1 nodes"),
        step("create-topic", "owner", "shop.orders.made", "", "ok"),
        step("create-topic", "owner", "shop.orders.made", "", "TopicExistsException"),
        step(
            "list-topics",
            "owner",
            "",
            "",
            "ok [shop.orders.made, shop.orders.orders]",
        ),
        step("describe-acls", "owner", "", "", "ok [User:reader, User:writer]"),
        // Writers.
        step("produce", "writer", TOPIC, "", "ok offset 0"),
        step("produce-plainly", "writer", TOPIC, "", "ok offset 1"),
        step("describe-configs", "owner", TOPIC, "", "ok delete"),
        step("describe-configs", "writer", TOPIC, "", "TopicAuthorizationException"),
        step("consume", "writer", TOPIC, "", "TopicAuthorizationException"),
        step("subscribe", "writer", TOPIC, "billing", "GroupAuthorizationException"),
        step("describe-group", "writer", "", "billing", "GroupAuthorizationException"),
        step("delete-topic", "writer", TOPIC, "", "TopicAuthorizationException"),
        step(
            "create-topic",
            "writer",
            "shop.orders.more",
            "",
            "TopicAuthorizationException",
        ),
        step("describe-acls", "writer", "", "", "ClusterAuthorizationException"),
        // Readers.
        step("consume", "reader", TOPIC, "", "ok value"),
        step("subscribe", "reader", TOPIC, "billing", "ok value"),
        step("list-topics", "reader", "", "", "ok [shop.orders.orders]"),
        step("produce-plainly", "reader", TOPIC, "", "TopicAuthorizationException"),
        step("produce", "reader", TOPIC, "", "ClusterAuthorizationException"),
        // A user of another namespace.
        step("list-topics", "tenant", "", "", "ok []"),
        step("describe-topic", "tenant", TOPIC, "", "TopicAuthorizationException"),
        step(
            "describe-topic",
            "tenant",
            "shop.orders.none",
            "",
            "TopicAuthorizationException",
        ),
        step("list-offsets", "tenant", TOPIC, "", "TopicAuthorizationException"),
        step("produce", "tenant", TOPIC, "", "TopicAuthorizationException"),
        step("subscribe", "tenant", TOPIC, "billing", "TopicAuthorizationException"),
        step("delete-topic", "owner", "shop.orders.made", "", "ok"),
    ];
    check(&mut java, &steps);
}

#[test]
#[ignore = "needs Java"]
fn a_java_producer_reauthenticates_while_it_produces() {
    let node = node(&["--kafka-session-seconds", "2"]);
    let mut java = java(&node);
    check(
        &mut java,
        &[step("keep-producing", "writer", TOPIC, "2", "ok reauthenticated")],
    );
}

pub(crate) fn python(node: &Process, client: &str) -> Command {
    let mut command = Command::new(install::python());
    command
        .arg(install::program("authenticate.py"))
        .args([client, &node.bootstrap()]);
    command
}

#[test]
#[ignore = "needs Python"]
fn python_clients_do_what_they_may_and_say_why_not() {
    for (client, refused, mechanism, topic, group) in [
        (
            "confluent-kafka",
            "_AUTHENTICATION",
            "_AUTHENTICATION",
            "TOPIC_AUTHORIZATION_FAILED",
            "GROUP_AUTHORIZATION_FAILED",
        ),
        (
            "kafka-python",
            "KafkaTimeoutError",
            "KafkaTimeoutError",
            "TopicAuthorizationFailedError",
            "GroupAuthorizationFailedError",
        ),
        (
            "aiokafka",
            "KafkaConnectionError",
            "KafkaConnectionError",
            "TopicAuthorizationFailedError",
            "GroupAuthorizationFailedError",
        ),
    ] {
        let node = node(&[]);
        let steps = [
            Step {
                password: "wrong",
                ..step("try", "guest", TOPIC, "", refused)
            },
            Step {
                mechanism: "SCRAM-SHA-256",
                ..step("try", "owner", TOPIC, "", mechanism)
            },
            step("produce", "writer", TOPIC, "", "ok"),
            step("consume", "reader", TOPIC, "billing", "ok value"),
            step("produce", "reader", TOPIC, "", topic),
            step("consume", "writer", TOPIC, "billing", group),
            step("consume", "tenant", TOPIC, "billing", topic),
        ];
        // kafka-python only logs that it may not read the topic, and keeps polling.
        let tried = if client == "kafka-python" {
            steps.len() - 1
        } else {
            steps.len()
        };
        eprintln!("{client}");
        check(&mut python(&node, client), &steps[..tried]);
    }
}

#[test]
#[ignore = "needs Python, Java"]
fn clients_authenticate_under_tls() {
    let node = closed(Process::start_tls(&["--require-client-tls"]));
    let ca = node.certificates().path("ca.pem");
    let steps = |refused, topic| {
        [
            Step {
                password: "wrong",
                ..step("try", "guest", TOPIC, "", refused)
            },
            step("produce", "writer", TOPIC, "", "ok"),
            step("consume", "reader", TOPIC, "billing", "ok value"),
            step("produce", "reader", TOPIC, "", topic),
        ]
    };
    for (client, refused, topic) in [
        ("confluent-kafka", "_AUTHENTICATION", "TOPIC_AUTHORIZATION_FAILED"),
        ("kafka-python", "KafkaTimeoutError", "TopicAuthorizationFailedError"),
        ("aiokafka", "KafkaConnectionError", "TopicAuthorizationFailedError"),
    ] {
        // The group resumes where the previous client stopped.
        eprintln!("{client}");
        check(python(&node, client).arg(&ca), &steps(refused, topic));
    }
    let steps = [
        Step {
            password: "wrong",
            ..step("describe-cluster", "owner", "", "", "SaslAuthenticationException")
        },
        step("describe-cluster", "owner", "", "", "ok 1 nodes"),
        step("produce", "writer", TOPIC, "", "ok offset 3"),
        step("subscribe", "reader", TOPIC, "billing", "ok value"),
        step("produce-plainly", "reader", TOPIC, "", "TopicAuthorizationException"),
    ];
    let mut java = java(&node);
    check(java.arg(&ca), &steps);
}
