//! ACLs and grants are one model.

use super::*;
use Operation::{All, Alter, IdempotentWrite, Read, Write};
use ResourceKind::{Group, Store, Topic};

/// A node with the database `shop.orders`, and the user `app` without permissions. Returns the owner's connection.
fn start(arguments: &[&str]) -> (Process, Wire) {
    let node = Process::start(arguments);
    node.script("DEFINE NAMESPACE shop; USE NAMESPACE shop; DEFINE DATABASE orders");
    node.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    node.script_as(
        "owner",
        PASSWORD,
        &format!("DEFINE USER app ROLE none PASSWORD '{PASSWORD}'"),
    );
    let wire = Wire::authenticated(node.kafka, "owner", PASSWORD);
    (node, wire)
}

fn described(wire: &mut Wire) -> Vec<AclCreation> {
    let response: DescribeAclsResponse = wire.call(ApiKey::DescribeAcls, 3, &describe_acls_request());
    let all = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|one| {
            AclCreation::default()
                .with_principal(one.principal.clone())
                .with_host(one.host.clone())
                .with_operation(one.operation)
                .with_permission_type(one.permission_type)
                .with_resource_type(resource.resource_type)
                .with_resource_pattern_type(resource.pattern_type)
                .with_resource_name(resource.resource_name.clone())
        })
    });
    all.collect()
}

#[test]
fn acls_read_back_as_they_were_set_with_each_kind_of_names() {
    for (arguments, name) in [
        (&[][..], "shop.orders.paid"),
        (&["--kafka-database", "shop.orders"], "unpaid"),
        (&["--kafka-plain-names"], "unpaid.v1"),
    ] {
        let (_node, mut owner) = start(arguments);
        let acls = vec![
            acl("app", Write, Topic, LITERAL, "*"),
            acl("app", All, Topic, PREFIXED, "app-"),
            acl("app", Read, Topic, PREFIXED, "shop.orders.a"),
            acl("app", Read, Topic, LITERAL, name),
            acl("app", Read, Group, LITERAL, "*"),
            acl("app", Read, Group, PREFIXED, "app-"),
            acl("app", IdempotentWrite, Store, LITERAL, "kafka-cluster"),
        ];
        for _ in 0..2 {
            assert_eq!(create_acls(&mut owner, acls.clone()), 0);
        }
        assert_eq!(described(&mut owner), acls, "{arguments:?}");
        assert_eq!(delete_acls(&mut owner, "app-1"), 0);
        assert_eq!(described(&mut owner), [2, 3, 6].map(|at| acls[at].clone()));
    }
}

#[test]
fn statements_and_acls_change_the_same_grants() {
    let (node, mut owner) = start(&["--kafka-plain-names"]);
    let own = |script| node.script_as("owner", PASSWORD, script);
    own("GRANT read ON PREFIX 'app-' TO app");
    assert_eq!(
        create_acls(&mut owner, vec![acl("app", Read, Group, LITERAL, "billing")]),
        0
    );
    assert!(own("INFO FOR USER app").contains("billing"));
    own("REVOKE read ON GROUP 'billing' FROM app");
    assert_eq!(described(&mut owner), [acl("app", Read, Topic, PREFIXED, "app-")]);
}

#[test]
fn what_no_grant_can_express_is_refused_with_a_reason() {
    let (_node, mut owner) = start(&[]);
    let good = || acl("app", Read, Topic, LITERAL, TOPIC);
    let (mut acls, reasons): (Vec<_>, Vec<_>) = [
        (good().with_permission_type(2), "DENY"),
        (good().with_host(text("10.0.0.1")), "all hosts"),
        (good().with_resource_type(5), "no transactions"),
        (good().with_principal(text("User:*")), "not a user that you manage"),
        (
            acl("app", Alter, Store, LITERAL, "kafka-cluster"),
            "alter can't be granted",
        ),
        (acl("app", Read, Topic, LITERAL, "orders"), "<namespace>"),
    ]
    .into_iter()
    .unzip();
    acls.push(good());
    let response: CreateAclsResponse = owner.call(
        ApiKey::CreateAcls,
        3,
        &CreateAclsRequest::default().with_creations(acls),
    );
    for (result, reason) in response.results.iter().zip(reasons) {
        assert!(
            result.error_code == 42 && result.error_message.as_ref().is_some_and(|why| why.contains(reason)),
            "{result:?}"
        );
    }
    assert_eq!(described(&mut owner), [good()]);
}

#[test]
fn the_owner_of_a_database_manages_only_its_own_users_and_topics() {
    let (node, mut owner) = start(&[]);
    for user in ["boss ON shop.orders ROLE owner", "clerk ON shop.orders ROLE none"] {
        node.script_as("owner", PASSWORD, &format!("DEFINE USER {user} PASSWORD '{PASSWORD}'"));
    }
    assert_eq!(
        create_acls(&mut owner, vec![acl("app", Read, Topic, LITERAL, TOPIC)]),
        0
    );
    let mut boss = Wire::authenticated(node.kafka, "boss", PASSWORD);
    assert_eq!(
        create_acls(&mut boss, vec![acl("app", Write, Topic, LITERAL, TOPIC)]),
        42
    );
    assert_eq!(
        create_acls(&mut boss, vec![acl("clerk", Read, Topic, PREFIXED, "bank.")]),
        42
    );
    assert_eq!(create_acls(&mut boss, vec![acl("clerk", All, Topic, LITERAL, "*")]), 0);
    let mut clerk = Wire::authenticated(node.kafka, "clerk", PASSWORD);
    assert_eq!([TOPIC, "bank.db.t"].map(|name| create_topic(&mut clerk, name)), [0, 29]);
    assert_eq!(delete_acls(&mut boss, TOPIC), 0);
    assert_eq!((described(&mut boss).len(), described(&mut owner).len()), (0, 1));
}
