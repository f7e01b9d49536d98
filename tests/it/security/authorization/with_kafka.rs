//! Sends every served request under each single permission to a node, and to Apache Kafka with its StandardAuthorizer.
//! `tests/differential/rights.md` lists the differences.

use super::matrix::MATRIX;
use super::*;
use crate::support::requests::{topic_id, until_led};
use differential::kafka::Kafka;
use differential::scenarios::Setup;
use harness::wait::until;
use std::collections::BTreeMap;

type Permission = (ResourceKind, Operation);

/// The permissions of each test user: none, and each single permission. Most requests about groups also name a topic,
/// so each permission on groups appears again together with the permission to read the topic.
fn users() -> Vec<Vec<Permission>> {
    let all = |kind: ResourceKind| kind.operations().iter().map(move |operation| (kind, *operation));
    let single = [ResourceKind::Topic, ResourceKind::Group, ResourceKind::Store]
        .into_iter()
        .flat_map(all)
        .map(|right| vec![right]);
    let pairs = all(ResourceKind::Group).map(|right| vec![right, (ResourceKind::Topic, Operation::Read)]);
    [Vec::new()].into_iter().chain(single).chain(pairs).collect()
}

fn user_name(permissions: &[Permission]) -> String {
    let names: Vec<String> = permissions
        .iter()
        .map(|(kind, operation)| format!("{kind}_{operation}"))
        .collect();
    if names.is_empty() {
        "nothing".to_owned()
    } else {
        names.join("_and_")
    }
}

/// Kafka with a further port for the users. On its own port, everybody is a super user.
fn start_kafka(port: u16) -> Kafka {
    let passwords: String = users()
        .iter()
        .map(|permissions| format!(" user_{}=\"{PASSWORD}\"", user_name(permissions)))
        .collect();
    let configure = |usual: String| {
        usual
            .replace(
                "listeners=PLAINTEXT",
                &format!("listeners=USERS://127.0.0.1:{port},PLAINTEXT"),
            )
            .replace("protocol.map=", "protocol.map=USERS:SASL_PLAINTEXT,")
            + "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n"
            + "super.users=User:ANONYMOUS\n"
            + "sasl.enabled.mechanisms=PLAIN\n"
            + "listener.name.users.plain.sasl.jaas.config="
            + &format!("org.apache.kafka.common.security.plain.PlainLoginModule required{passwords};\n")
    };
    Kafka::start_with(Setup::Declared, configure, &[]).expect("Kafka starts")
}

/// By request and user: how it is refused, or that it is not.
fn verdicts(mut admin: Wire, port: u16) -> BTreeMap<(String, String), &'static str> {
    for permissions in users() {
        let user = user_name(&permissions);
        for (kind, operation) in permissions {
            let (pattern, name) = match kind {
                ResourceKind::Topic => (PREFIXED, "shop.orders."),
                ResourceKind::Group => (LITERAL, "*"),
                ResourceKind::Store => (LITERAL, "kafka-cluster"),
            };
            assert_eq!(
                create_acls(&mut admin, vec![acl(&user, operation, kind, pattern, name)]),
                0
            );
        }
        assert_eq!(create_topic(&mut admin, &format!("shop.orders.gone_{user}")), 0);
    }
    // A broker that knows this topic knows all that came before.
    assert_eq!(create_topic(&mut admin, TOPIC), 0);
    until_led(&mut admin, TOPIC);
    until("the topic takes records", || produce(&mut admin, TOPIC) == 0);
    let id = topic_id(&mut admin, TOPIC);
    let mut verdicts = BTreeMap::new();
    for user in users().iter().map(|permissions| user_name(permissions)) {
        assert_eq!(offset_commit(&mut admin, &user, TOPIC), 0);
        let mut wire = Wire::authenticated(port, &user, PASSWORD);
        // The topic is still needed.
        for (key, what, ask, _) in MATRIX
            .iter()
            .filter(|(key, what, ..)| (*key, *what) != (ApiKey::DeleteTopics, "by id"))
        {
            let code = ask(&mut wire, id, &user);
            let verdict = match code {
                29 => "topic refused",
                30 => "group refused",
                31 => "cluster refused",
                53 => "transaction refused",
                100 => "unknown id",
                CLOSED => "closed",
                _ => "allowed",
            };
            verdicts.insert((format!("{key:?} {what}").trim().to_owned(), user.clone()), verdict);
            if code == CLOSED || matches!(key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) {
                wire = Wire::authenticated(port, &user, PASSWORD);
            }
        }
    }
    verdicts
}

#[test]
#[ignore = "needs Java"]
fn each_permission_allows_what_it_allows_in_kafka_or_differs_for_a_reason() {
    let node = Process::start(&["--kafka-plain-names"]);
    node.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    for permissions in users() {
        node.script_as(
            "owner",
            PASSWORD,
            &format!(
                "DEFINE USER {} ROLE none PASSWORD '{PASSWORD}'",
                user_name(&permissions)
            ),
        );
    }
    let ours = verdicts(Wire::authenticated(node.kafka, "owner", PASSWORD), node.kafka);
    let port = harness::daemon::free_port();
    let kafka = start_kafka(port);
    let mut differences: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (key, theirs) in verdicts(Wire::connect(kafka.address.port()), port) {
        if ours[&key] != theirs {
            differences
                .entry(format!("| {} | {theirs} | {} |", key.0, ours[&key]))
                .or_default()
                .push(key.1);
        }
    }
    let found: Vec<String> = differences
        .iter()
        .map(|(row, users)| format!("{row} {} |", users.join(", ")))
        .collect();
    let page = std::fs::read_to_string(harness::paths::root().join("tests/differential/rights.md")).expect("the list");
    let listed: BTreeSet<&str> = page
        .lines()
        .filter(|line| line.starts_with("| ") && !line.starts_with("| request"))
        .collect();
    assert!(found.iter().eq(listed), "these differ:\n{}", found.join("\n"));
}
