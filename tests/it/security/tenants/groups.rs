//! A group's identity follows from its user and its id, never from its topics.

use super::share_worker::{ShareWorker, configure};
use super::*;
use harness::cluster::Cluster;

/// The topics of two teams.
const A: &str = "legacy.db.t";
const B: &str = "shop.db.t";
const EARLIEST: (&str, &str) = ("share.auto.offset.reset", "earliest");

fn hundred_jobs(name: &str) -> String {
    format!("INSERT INTO {name} (n) VALUES {}", ["(1)"; 100].join(", "))
}

#[test]
fn a_team_and_a_store_wide_application_have_separate_consumer_groups() {
    let store = SharedStore::start(&[]);
    let mut team = store.user("team", "ON legacy.db ROLE editor");
    let mut department = store.user("department", "ON NAMESPACE legacy ROLE editor");
    let mut app = store.user("app", "ROLE editor");
    assert_eq!([A, B].map(|name| offset_commit(&mut app, "g", name)), [0, 0]);
    for wire in [&mut team, &mut department] {
        assert_eq!(committed_topics(wire, "g"), [""; 0]);
    }
    for wire in [&mut team, &mut department, &mut app] {
        let joined: JoinGroupResponse = wire.call(ApiKey::JoinGroup, 3, &join_request("g", A, ""));
        assert_eq!((joined.error_code, joined.members.len()), (0, 1));
    }
}

#[test]
fn a_team_and_a_store_wide_application_have_separate_share_groups() {
    let store = SharedStore::start(&[]);
    let mut team = ShareWorker::join(store.user("team", "ON legacy.db ROLE editor"), &[A]);
    let mut app = ShareWorker::join(store.user("app", "ROLE editor"), &[A, B]);
    store.own(&hundred_jobs(A));
    store.own(&hundred_jobs(B));
    assert_eq!([team.take(A), app.take(A), app.take(B)], [100; 3]);
    assert!(store.own("INFO FOR QUEUES").contains("name: '@legacy.db:g'"));
}

#[test]
fn a_group_keeps_its_settings_when_the_database_of_its_first_topic_is_dropped() {
    let store = SharedStore::start(&[]);
    store.own("DEFINE TOPIC shop.db.dead");
    let mut app = ShareWorker::join(store.user("app", "ROLE editor"), &[A, B]);
    let dead_letters = ("errors.deadletterqueue.topic.name", "shop.db.dead");
    assert_eq!(configure(&mut store.wire("root"), "g", dead_letters), Ok(()));
    store.own("DROP TOPIC legacy.db.t; USE NAMESPACE legacy; DROP DATABASE db; DROP NAMESPACE legacy");
    store.own(&hundred_jobs(B));
    assert_eq!(app.take(B), 100);
    app.reject_first(B);
    assert_eq!(store.own("READ FROM shop.db.dead WAIT 20s").lines().count(), 1);
}

#[test]
#[ignore = "slow"]
fn a_group_outlives_the_only_replica_of_its_first_topic() {
    const LONE: &str = "shop.orders.lone";
    const SAFE: &str = "safe.orders.t";
    let mut cluster = Cluster::form(3);
    for (namespace, clause, name) in [("shop", "REPLICATION NONE", LONE), ("safe", "", SAFE)] {
        let script = format!(
            "DEFINE NAMESPACE IF NOT EXISTS {namespace} {clause}; USE NAMESPACE {namespace}; \
             DEFINE DATABASE IF NOT EXISTS orders; DEFINE TOPIC IF NOT EXISTS {name}"
        );
        cluster.anywhere(&[0], &script);
    }
    let holder = cluster.leading_members("lone")[0];
    let survivor = cluster.nodes[(holder + 1) % 3].kafka;
    let commits = |name| offset_commit(&mut Wire::connect(survivor), "consumers", name) == 0;
    until("the group commits", || commits(LONE));
    ShareWorker::join(Wire::connect(survivor), &[LONE]);

    cluster.nodes[holder].kill();
    until("the group commits in the intact topic", || commits(SAFE));
    assert_eq!(
        committed_topics(&mut Wire::connect(survivor), "consumers"),
        [SAFE, LONE]
    );
    ShareWorker::join(Wire::connect(survivor), &[SAFE]);
}

#[test]
fn an_owners_setting_for_a_teams_group_is_refused_until_it_names_the_group_in_full() {
    for (arguments, name) in [(&[][..], B), (PLAIN, "t")] {
        let store = SharedStore::start(arguments);
        let worker = store.user("worker", "ON shop.db ROLE editor");
        store.own(&hundred_jobs(B));
        let mut root = store.wire("root");
        let refusal = configure(&mut root, "g", EARLIEST).expect_err("the id is ambiguous");
        assert!(refusal.contains("@shop.db:g"), "{refusal}");
        assert!(configure(&mut root, "@shop.typo:g", EARLIEST).is_err());
        assert_eq!(configure(&mut root, "@shop.db:g", EARLIEST), Ok(()));
        assert_eq!(ShareWorker::join(worker, &[name]).take(name), 100);
    }
}

#[test]
fn a_setting_from_before_the_database_of_plain_names_applies() {
    let node = Process::start(PLAIN);
    let mut wire = Wire::connect(node.kafka);
    assert_eq!(configure(&mut wire, "g", EARLIEST), Ok(()));
    node.script(&format!("DEFINE TOPIC jobs; {}", hundred_jobs("jobs")));
    assert_eq!(ShareWorker::join(wire, &["jobs"]).take("jobs"), 100);
}

#[test]
fn no_offset_is_accepted_that_a_later_default_database_would_hide() {
    let store = SharedStore::start(&["--kafka-database", "shop.later"]);
    let mut root = store.wire("root");
    assert_eq!(offset_commit(&mut root, "g", B), 15);
    store.own("USE NAMESPACE shop; DEFINE DATABASE later");
    assert_eq!(offset_commit(&mut root, "g", B), 0);
}

#[test]
fn an_operator_reaches_a_teams_group_only_by_its_full_name() {
    const FULL: &str = "@shop.db:g";
    for arguments in [&[][..], &["--kafka-database", "shop.other"]] {
        let store = SharedStore::start(arguments);
        store.own(&format!("DEFINE TOPIC shop.db.u; {}", hundred_jobs(B)));
        let mut team = store.user("team", "ON shop.db ROLE editor");
        let mut root = store.wire("root");
        assert_eq!(offset_commit(&mut team, "g", B), 0);
        assert_eq!(listed_groups(&mut team), ["g"]);
        assert_eq!(listed_groups(&mut root), [FULL]);
        assert_eq!(delete_group(&mut root, "g"), 69);
        let (status, response) = store.try_as("root", "RESET GROUP 'g' ON shop.db.t TO LATEST");
        assert!(status != 200 && response.contains(FULL), "{response}");

        store.own(&format!("RESET GROUP '{FULL}' ON shop.db.t TO LATEST"));
        assert!(store.try_as("team", "INFO FOR GROUP 'g'").1.contains("position: 100"));
        assert_eq!(offset_commit(&mut root, FULL, "shop.db.u"), 0);
        assert_eq!(committed_topics(&mut team, "g"), [B, "shop.db.u"]);

        let mut stranger = store.user("stranger", "ON legacy.db ROLE owner");
        for name in [FULL, "@shop.missing:g", "@legacy:g", "@:g"] {
            assert_eq!(delete_group(&mut stranger, name), 30, "{name}");
        }
        assert_eq!(delete_group(&mut root, FULL), 0);
        assert_eq!(committed_topics(&mut team, "g"), [""; 0]);
    }
}
