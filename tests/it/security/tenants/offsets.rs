//! Offsets end with their group or their topic, and only then.

use super::share_worker::ShareWorker;
use super::*;
use harness::cluster::Cluster;
use harness::wait::until_some;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};

#[test]
fn another_namespace_can_neither_delete_nor_drop_the_offsets_of_a_group() {
    let mut store = SharedStore::start(&[]);
    let mut app = store.user("app", "ROLE editor");
    assert_eq!(
        ["legacy.db.t", "shop.db.t"].map(|name| offset_commit(&mut app, "g", name)),
        [0, 0]
    );
    assert_eq!(
        delete_group(&mut store.user("old", "ON NAMESPACE legacy ROLE editor"), "@:g"),
        30
    );
    store.own("DROP USER old; DROP TOPIC legacy.db.t; USE NAMESPACE legacy; DROP DATABASE db; DROP NAMESPACE legacy");
    assert_eq!(committed_topics(&mut app, "g"), ["shop.db.t"]);

    store.node.kill();
    store.node.restart();
    let mut app = store.wire("app");
    assert_eq!(committed_topics(&mut app, "g"), ["shop.db.t"]);
    assert_eq!(offset_commit(&mut app, "g", "shop.other.t"), 0);
    assert!(store.own("INFO FOR TOPIC shop.other.t").contains("kafka:g"));
    assert_eq!(delete_group(&mut store.wire("root"), "g"), 0);
    assert_eq!(offset_commit(&mut app, "g", "shop.db.t"), 0);
    assert!(store.own("USE NAMESPACE shop; INFO FOR GROUPS").contains("name: 'g'"));
}

#[test]
fn no_flag_hides_offsets_from_a_team_or_from_a_full_name() {
    let mut store = SharedStore::start(&["--kafka-database", "legacy.db"]);
    assert_eq!(offset_commit(&mut store.wire("root"), "g", "shop.db.t"), 0);
    assert_eq!(
        offset_commit(
            &mut store.user("tenant", "ON shop.other ROLE editor"),
            "g",
            "shop.other.t"
        ),
        0
    );
    let mut check_with = |change: fn(&mut Process)| {
        store.node.terminate();
        change(&mut store.node);
        store.node.restart();
        assert_eq!(
            [("root", "@legacy.db:g"), ("tenant", "g")].map(|(user, name)| committed_topics(
                &mut store.wire(user),
                name
            )
            .concat()),
            ["shop.db.t", "shop.other.t"]
        );
    };
    check_with(|node| node.set_argument("--kafka-database", "shop.db"));
    check_with(|node| node.add_argument("--kafka-plain-names"));
    check_with(|node| {
        node.remove_argument("--kafka-plain-names");
        node.remove_flags("--kafka-database");
    });
}

#[test]
fn a_grant_deletes_no_group_of_another_tenant() {
    let store = SharedStore::start(&[]);
    let mut tenant = store.user("tenant", "ON shop.db ROLE editor");
    assert_eq!(offset_commit(&mut tenant, "app-1", "shop.db.t"), 0);
    let mut app = store.user("app", "ROLE none");
    store.own("GRANT all ON GROUP PREFIX 'app-' TO app");
    assert_eq!(delete_group(&mut app, "app-1"), 69);
    assert_eq!(delete_group(&mut app, "@shop.db:app-1"), 30);
}

#[test]
fn kafka_clients_find_the_committed_offsets_that_statements_set() {
    let store = SharedStore::start(&["--kafka-database", "legacy.db"]);
    let topics = ["shop.db.t", "shop.other.t"];
    for name in topics {
        store.own(&format!(
            "CREATE {name} = {{}}; READ FROM {name} FOR CONSUMER 'kafka:g'"
        ));
    }
    assert_eq!(committed_topics(&mut store.wire("root"), "g"), topics);
}

#[test]
fn a_read_begins_no_second_group_where_the_group_of_a_team_may_be_meant() {
    let store = SharedStore::start(&[]);
    store.own("INSERT INTO shop.db.t (n) VALUES (1), (2), (3)");
    let mut team = store.user("team", "ON shop.db ROLE editor");
    assert_eq!(offset_commit(&mut team, "billing", "shop.db.t"), 0);
    let read = |group| format!("READ FROM shop.db.t FOR CONSUMER 'kafka:{group}'");
    let (status, response) = store.try_as("root", &read("billing"));
    assert!(
        status == 400 && response.contains("kafka:@shop.db:billing"),
        "{response}"
    );
    assert_eq!(listed_groups(&mut store.wire("root")), ["@shop.db:billing"]);

    // The team's group does not count in another topic, or for a user who may not see it.
    store.own("READ FROM shop.other.t FOR CONSUMER 'kafka:billing'");
    store.user("app", "ON NAMESPACE shop ROLE none");
    store.own("GRANT read ON shop.db.t TO app; GRANT read ON GROUP 'billing' TO app");
    assert_eq!(store.try_as("app", &read("billing")).0, 200);

    let count = |group| store.own(&read(group)).matches("position:").count();
    assert_eq!(["@shop.db:billing", "@:billing", "billing"].map(count), [2, 3, 0]);
}

#[test]
fn a_change_of_users_names_the_groups_that_it_detaches_and_one_statement_copies_them() {
    let store = SharedStore::start(&[]);
    let mut root = store.wire("root");
    for (id, name) in [
        ("a", "shop.db.t"),
        ("a", "legacy.db.t"),
        ("b", "shop.db.t"),
        ("c", "shop.other.t"),
    ] {
        assert_eq!(offset_commit(&mut root, id, name), 0);
    }
    let define = |name| {
        store.own(&format!(
            "DEFINE USER {name} ON shop.db ROLE owner PASSWORD '{PASSWORD}'"
        ))
    };
    let note = define("app").replace('\\', "");
    let copy = "COPY GROUP '@:a' TO '@shop.db:a', '@:b' TO '@shop.db:b'";
    assert!(note.contains(copy) && !note.contains("@:c"), "{note}");

    store.user("viewer", "ROLE viewer");
    assert_eq!(["app", "viewer"].map(|user| store.try_as(user, copy).0), [400, 403]);
    let copied = store.own(copy);
    assert!(copied.contains("left_out: ['legacy.db.t']"), "{copied}");
    assert_eq!(store.own(copy), copied);
    let mut app = store.wire("app");
    assert_eq!(["a", "b"].map(|id| committed_topics(&mut app, id)), [["shop.db.t"]; 2]);
    assert!(!define("second").contains("note"));

    store.own("RESET GROUP '@shop.db:b' ON shop.db.t TO EARLIEST");
    assert_eq!(store.try_as("root", copy).0, 409);
    store.own(&format!("{copy} REPLACE"));
    assert!(store.own("INFO FOR GROUP '@shop.db:b'").contains("position: 1"));
    join_with_much_metadata(&mut app, "a", "shop.db.t");
    assert!(store.try_as("root", copy).1.contains("has members"));

    assert!(!store.own("DROP USER second").contains("note"));
    assert!(store.own("DROP USER app").contains("@shop.db:b"));
}

#[test]
fn a_share_group_continues_in_the_scope_that_it_is_copied_to() {
    let store = SharedStore::start(&[]);
    for _ in 0..3 {
        store.own("CREATE shop.db.t = {}");
    }
    for (id, start) in [("g", 1), ("ahead", 3)] {
        let start = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(start);
        let starts = AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(topic("shop.db.t"))
            .with_partitions(vec![start]);
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(group(id))
            .with_topics(vec![starts]);
        let response: AlterShareGroupOffsetsResponse =
            store.wire("root").call(ApiKey::AlterShareGroupOffsets, 0, &request);
        assert_eq!(response.error_code, 0);
    }
    let note = store.own(&format!(
        "BEGIN; DEFINE USER app ON shop.db ROLE editor PASSWORD '{PASSWORD}'; COMMIT"
    ));
    assert!(note.contains("@shop.db:g"), "{note}");
    store.own("COPY GROUP 'ahead' TO '@shop.db:g'");
    assert_eq!(store.try_as("root", "COPY GROUP 'g' TO '@shop.db:g'").0, 409);
    store.own("COPY GROUP 'g' TO '@shop.db:g' REPLACE");
    assert_eq!(
        ShareWorker::join(store.wire("app"), &["shop.db.t"]).take("shop.db.t"),
        2
    );
}

#[test]
fn each_member_finds_and_copies_the_groups_of_other_scopes() {
    let cluster = Cluster::form(3);
    cluster.define_topic("t", 1);
    cluster.anywhere(&[0], "INSERT INTO shop.orders.t (id) VALUES (1), (2), (3)");
    cluster.anywhere(&[0], &format!("DEFINE USER root ROLE owner PASSWORD '{PASSWORD}'"));
    for (number, node) in cluster.nodes.iter().enumerate() {
        let run = |script: String| {
            until_some("the member responds", || {
                let (status, response) = node.try_script_as(Some(("root", PASSWORD)), &script);
                matches!(status, 200 | 400).then_some(response)
            })
        };
        let old = format!("@shop:g{number}");
        let new = format!("@shop.orders:g{number}");
        let read = "READ FROM shop.orders.t FOR CONSUMER";
        run(format!("{read} 'kafka:{old}' AFTER 2 LIMIT 0"));
        assert!(run(format!("{read} 'kafka:g{number}'")).contains(&old));
        let note = run(format!(
            "DEFINE USER u{number} ON shop.orders ROLE editor PASSWORD '{PASSWORD}'"
        ));
        assert!(note.contains(&old), "{note}");
        run(format!("COPY GROUP '{old}' TO '{new}'"));
        assert!(run(format!("INFO FOR GROUP '{new}'")).contains("position: 2"));
    }
}
