//! Which users may migrate topics, and which permissions a migration carries over.

use super::{Migrator, PASSWORD, assert_has, scope, source, start, with_committed_offset};
use harness::process::Process;
use harness::wait::until;
use migration_api::{Findings, MigrationRequest, Source, SourceAcl};

/// A store with an owner, and the user `billing` without permissions.
fn secured() -> (Process, Migrator) {
    let (node, migrator) = start();
    node.script(&format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
    as_root(&node, &format!("DEFINE USER billing ROLE none PASSWORD '{PASSWORD}'"));
    (node, migrator)
}

fn as_root(node: &Process, script: &str) -> String {
    node.script_as("root", PASSWORD, script)
}

/// The topic `paid` with one ACL. Unless it is changed, it lets `billing` read the topic.
fn with_acl(change: fn(&mut SourceAcl)) -> Source {
    let mut acl = SourceAcl {
        resource_type: 2,
        resource_name: "paid".to_owned(),
        pattern_type: 3,
        principal: "User:billing".to_owned(),
        host: "*".to_owned(),
        operation: 3,
        permission: 3,
    };
    change(&mut acl);
    Source {
        acls: vec![acl],
        ..source("paid", 0..0)
    }
}

#[test]
fn only_an_owner_of_the_store_may_migrate_topics() {
    let (node, migrator) = secured();
    migrator.declare(&source("paid", 0..0));
    as_root(
        &node,
        &format!("DEFINE USER team ON main.main ROLE owner PASSWORD '{PASSWORD}'"),
    );
    for (user, status) in [("billing", 403), ("team", 403), ("stranger", 401)] {
        assert_eq!(
            Migrator { user, ..migrator }
                .send(&MigrationRequest::Status(scope()), &[])
                .0,
            status
        );
    }
    until("the change is audited", || {
        node.log().contains("declare the migration of main.main.paid")
    });
}

#[test]
fn grants_appear_with_their_topics_and_only_once() {
    let (node, migrator) = secured();
    let kafka = with_acl(|_| {});
    let read = || {
        node.try_script_as(Some(("billing", PASSWORD)), "READ FROM main.main.paid")
            .0
    };
    migrator.declare(&kafka);
    assert_eq!(read(), 403);
    migrator.finish(&kafka);
    assert_eq!(read(), 200);
    as_root(&node, "REVOKE read ON main.main.paid FROM billing");
    migrator.finish(&kafka);
    assert_eq!(read(), 403);
}

#[test]
fn the_acls_of_a_certificate_become_grants_of_the_user_with_its_subject() {
    let (node, migrator) = secured();
    let kafka = with_acl(|acl| acl.principal = r"User:CN=billing,O=Bob's\, Inc".into());
    migrator.declare(&source("paid", 0..0));
    let blocks = migrator.findings(MigrationRequest::Finish, &kafka).blocks;
    let (_, advice) = blocks[0].split_once("Run: ").expect("a statement");
    as_root(&node, advice.split_inclusive(';').next().expect("a statement"));
    migrator.finish(&kafka);
    assert!(as_root(&node, "INFO FOR USER billing_2").contains("main.main.paid"));
    assert!(!as_root(&node, "INFO FOR USER billing").contains("main.main.paid"));
}

#[test]
fn an_acl_without_an_equal_grant_blocks_the_migration() {
    let (node, migrator) = secured();
    migrator.declare(&source("paid", 0..0));
    as_root(&node, "DEFINE TOPIC main.main.salaries");
    for (kafka, cause) in [
        (with_acl(|acl| acl.permission = 2), "instead of DENY"),
        (with_acl(|acl| acl.host = "10.0.0.1".into()), "all hosts"),
        (with_acl(|acl| acl.principal = "User:*".into()), "such a user"),
        (
            with_acl(|acl| acl.principal = "User:CN=app".into()),
            "DEFINE USER app ROLE none SUBJECT 'CN=app'",
        ),
        (
            with_acl(|acl| acl.principal = "User:a-b".into()),
            "DEFINE USER `a-b` ROLE none",
        ),
        (with_acl(|acl| acl.resource_name = "*".into()), "main.main.salaries"),
    ] {
        assert_has(&migrator.findings(MigrationRequest::Finish, &kafka).blocks, cause);
    }
    assert!(!migrator.status()[0].is_finished);

    let findings = migrator.findings(MigrationRequest::Finish, &with_acl(|acl| acl.resource_type = 5));
    assert_has(&findings.differs, "transactional-id paid");
    assert!(migrator.status()[0].is_finished);
}

#[test]
fn no_acl_silently_opens_the_topics_of_another_cluster() {
    let (node, migrator) = secured();
    let first = with_acl(|acl| acl.resource_name = "*".into());
    let mut second = source("salaries", 0..0);
    second.scope.cluster = "other".to_owned();
    migrator.findings(MigrationRequest::Declare, &second);
    assert_has(
        &migrator.findings(MigrationRequest::Plan, &first).blocks,
        "main.main.salaries",
    );

    as_root(&node, "CANCEL RESTORE");
    migrator.declare(&first);
    migrator.finish(&first);
    let findings = migrator.findings(MigrationRequest::Plan, &second);
    assert_has(&findings.differs, "read on main.main.salaries");
    second.acls = first.acls;
    assert_eq!(migrator.findings(MigrationRequest::Plan, &second), Findings::default());
}

#[test]
fn a_permission_to_create_topics_in_other_databases_is_named() {
    let (_node, migrator) = secured();
    let kafka = with_acl(|acl| {
        acl.resource_type = 4;
        acl.resource_name = "kafka-cluster".into();
        acl.operation = 5;
    });
    assert_has(
        &migrator.findings(MigrationRequest::Plan, &kafka).differs,
        "other databases",
    );
}

#[test]
fn a_comparison_names_offsets_settings_and_grants_that_differ() {
    let (_node, migrator) = secured();
    migrator.declare(&source("paid", 0..0));
    migrator.finish(&with_committed_offset(with_acl(|_| {}), "billing", 5));
    let earlier = with_committed_offset(with_acl(|_| {}), "billing", 4);
    assert_eq!(
        migrator.findings(MigrationRequest::Compare, &earlier),
        Findings::default()
    );

    let mut later = with_committed_offset(with_acl(|acl| acl.operation = 4), "billing", 6);
    later.topics[0]
        .settings
        .insert("retention.ms".to_owned(), "9".to_owned());
    let findings = migrator.findings(MigrationRequest::Compare, &later);
    assert_has(&findings.blocks, "6 in Kafka, and 5 in the store");
    assert_has(&findings.differs, "retention.ms is 9 in Kafka");
    assert_has(&findings.differs, "User:billing Write");
}
